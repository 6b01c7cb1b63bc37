"""The controls that all pages share."""

from zoneinfo import available_timezones

from playwright.async_api import expect

from tests.browser.kit import BROWSER, serve_modules

pytestmark = BROWSER


async def test_listed_zones_are_known_and_an_unlisted_one_is_kept(page):
    await serve_modules(page)
    await page.evaluate("""async () => {
        const { zoneSelect } = await import("/lib/controls.js");
        document.body.append(zoneSelect("zone", { value: "US/Eastern" }));
    }""")
    control = page.get_by_role("combobox")
    await expect(control).to_have_value("US/Eastern")
    zones = await control.evaluate("list => [...list.options].slice(1).map((option) => option.value)")
    assert set(zones) - available_timezones() == set()
    assert await control.select_option(label="Kolkata") == ["Asia/Kolkata"]
    assert await control.select_option(label="UTC+1") == ["Etc/GMT-1"]


async def test_refused_undo_shows_its_error_and_can_be_retried(page):
    await serve_modules(page)
    await page.evaluate("""async () => {
        const { reasonField, undoButton } = await import("/lib/controls.js");
        window.reasons = [];
        const undo = async ({ reason }) => {
            if (reasons.push(reason) === 1) throw new Error("A closing is running.");
        };
        const onDone = () => document.body.append("It was undone.");
        document.body.append(undoButton({ subject: "upload 2", effect: "", fields: reasonField, undo, onDone }));
    }""")
    await page.get_by_role("button", name="Undo upload 2").click()
    dialog = page.get_by_role("dialog")
    await page.keyboard.type("Wrong deck\n")
    await expect(dialog).to_contain_text("A closing is running.")
    await dialog.get_by_role("button", name="Undo").click()
    await expect(page.locator("body")).to_have_text("UndoIt was undone.")
    assert await page.evaluate("reasons") == ["Wrong deck"] * 2
