"""An analyst drops several exports together, answers one question, and imports them with one click."""

from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.service.test_import import alpha, as_file, sign_in  # noqa: F401 - the fixture
from tests.integration.service.history_kit import export
from tests.integration.service.whole_way_kit import until_equal

pytestmark = BROWSER


async def drop(page, texts):
    await page.get_by_role("link", name="Import", exact=True).click()
    files = [as_file(text) | {"name": name} for name, text in texts.items()]
    await page.get_by_label("Call files", exact=True).set_input_files(files)


async def test_three_months_are_imported_with_one_click(alpha, page, faults):  # noqa: F811 - the fixture
    """A second costs a cent. The second file repeats a call of the first, and the last is no export."""
    alpha.declare("out", "beta")
    months = {"1.csv": {90: 100, 70: 200}, "2.csv": {70: 200, 40: 400}, "3.csv": {20: 800, 500: 50}}
    await sign_in(alpha, page, faults)
    await drop(page, {name: export(calls, trunk="out") for name, calls in months.items()} | {"notes.txt": "Hello"})
    form = page.get_by_role("form", name="3 files with the same columns")
    await expect(form.locator("select:visible, input:visible")).to_have_count(1)
    await expect(page.get_by_role("form", name="notes.txt").get_by_role("alert")).to_be_visible()
    await form.get_by_label("Time zone").select_option("Asia/Tokyo")
    button = form.get_by_role("button", name="Import 3 files")
    await expect(button).to_be_in_viewport()
    await button.dblclick()
    await expect(form).to_contain_text("All 3 files were imported")
    await expect(form.get_by_role("row", name="3.csv")).to_contain_text("importedToo old: 1 call")
    until_equal(lambda: alpha.owed_to("beta"), 15)
    assert sorted(file["name"] for file in alpha.request("GET", "/v1/sources")["files"]) == list(months)
    await page.goto("about:blank")


async def test_a_failed_file_stays_open_and_is_retried_alone(alpha, page, faults):  # noqa: F811 - the fixture
    imports = []

    async def fail_first_import(route):
        if not route.request.post_data_json["is_preview"]:
            imports.append(route.request.url)
            if len(imports) == 1:
                await route.abort()
                return
        await route.continue_()

    await sign_in(alpha, page, faults)
    await page.route("**/v1/uploads/*/import", fail_first_import)
    await drop(page, {"1.csv": export({60: 100}), "2.csv": export({30: 200})})
    await page.get_by_label("Partner of all 2 files").fill("beta")
    await page.get_by_label("Time zone").select_option("UTC")
    await page.get_by_role("button", name="Import 2 files").click()
    await expect(page.get_by_role("main")).to_contain_text("Imported 1 of 2 files")
    await expect(page.get_by_role("table", name="Dropped files").locator(".tag")).to_have_text(["failed", "imported"])
    await page.get_by_role("button", name="Update the preview").click()
    await page.get_by_role("button", name="Import 1 of 2 files").click()
    await expect(page.get_by_role("main")).to_contain_text("All 2 files were imported")
    until_equal(lambda: alpha.owed_to("beta"), 3)
    assert [url == imports[0] for url in imports] == [True, False, True]
    faults[:] = [fault for fault in faults if "ERR_FAILED" not in fault]
    await page.goto("about:blank")


async def test_files_of_the_same_days_get_one_partner_only_if_confirmed(alpha, page, faults):  # noqa: F811 - the fixture
    await sign_in(alpha, page, faults)
    await drop(page, {"beta.csv": export({9: 100, 5: 100}), "gamma.csv": export({8: 200, 4: 200})})
    await page.get_by_label("Partner of all 2 files").fill("beta")
    await page.get_by_label("Time zone").select_option("UTC")
    await page.get_by_role("button", name="Import 2 files").click()
    await expect(page.get_by_role("dialog")).to_contain_text("beta.csv and gamma.csv cover the same hours")
    await page.get_by_role("button", name="Cancel").click()
    await page.get_by_role("button", name="Separate gamma.csv").click()
    await page.get_by_role("form", name="gamma.csv").get_by_label("Partner", exact=True).fill("gamma")
    await page.keyboard.press("Enter")
    for partner in ("gamma", "beta"):
        form = page.get_by_role("form", name=f"{partner}.csv")
        await expect(form).to_contain_text(f"2 calls with {partner}")
        await form.get_by_role("button", name="Import", exact=True).click()
        await expect(form).to_contain_text("The file was imported")
    until_equal(lambda: [alpha.owed_to("beta"), alpha.owed_to("gamma")], [2, 4])
    await page.goto("about:blank")
