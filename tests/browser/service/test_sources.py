"""An analyst sees the sources of calls, confirms that none are missing, and undoes an import."""

from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.service.test_import import alpha, sign_in  # noqa: F401 - a fixture
from tests.integration.service.history_kit import day
from tests.integration.service.whole_way_kit import until, until_equal

pytestmark = BROWSER


def export_with_a_gap():
    hours = [(age, hour) for age in (1, 2, 8, 9) for hour in range(24)]
    rows = (
        f"{day(age)} {hour:02}:{minute:02}:00,+33199000{age}{hour:02},+4420794600{minute:02},{30 + hour + minute}\n"
        for age, hour in hours
        for minute in range(0, 60, 20)
    )
    return "Answer Time,Calling Number,Called Number,Billsec\n" + "".join(rows)


async def test_a_gap_is_confirmed_and_an_import_is_undone(alpha, page, faults):  # noqa: F811 - the fixture
    alpha.run_job(alpha.upload(export_with_a_gap()), "import", choices={"timezone": "UTC"}, partner="beta")
    until(lambda: alpha.request("GET", "/v1/sources")["questions"])
    await sign_in(alpha, page, faults)
    await page.get_by_role("link", name="Import", exact=True).click()
    question = page.get_by_role("form", name="Calls may be missing").filter(
        has_text=f"No calls of {day(7)} to {day(3)}"
    )
    await expect(question).to_contain_text("About 360 calls")
    await page.get_by_role("button", name="Undo the import of calls.csv").click()
    await page.get_by_role("button", name="Cancel").click()
    await question.get_by_role("button", name="No calls are missing").click()
    await page.get_by_role("button", name="Confirm").click()
    await expect(question).to_have_count(0)
    await page.get_by_role("button", name="Undo the import of calls.csv").click()
    await page.get_by_label("Reason").fill("Wrong time zone")
    await page.get_by_role("dialog").get_by_role("button", name="Undo").click()
    until_equal(lambda: [file["state"] for file in alpha.request("GET", "/v1/sources")["files"]], ["undone"])
    await expect(page.get_by_role("table", name="Files")).to_contain_text("288 records withdrawn")


async def test_ringing_and_sources_in_parallel_are_confirmed(alpha, page, faults):  # noqa: F811 - the fixture
    answered = (f"{day(2)} 12:{minute:02}:00,+331990001{minute:02},+4420794601{minute:02},40\n" for minute in (1, 9))
    ringing = (
        f"{day(2)} 12:{minute:02}:30,{day(2)} 12:{minute + 2:02}:10,+331990002{minute:02},+4420794602{minute:02}\n"
        for minute in (0, 5)
    )
    for name, text in (
        ("a.csv", "Answer Time,Calling Number,Called Number,Billsec\n" + "".join(answered)),
        ("b.csv", "Start Time,End Time,Calling Number,Called Number\n" + "".join(ringing)),
    ):
        alpha.run_job(alpha.upload(text, name), "import", choices={"timezone": "UTC"}, partner="beta")
    until_equal(lambda: len(alpha.request("GET", "/v1/sources")["questions"]), 2)
    await sign_in(alpha, page, faults)
    await page.get_by_role("listitem").filter(has_text="are in doubt").get_by_role("link").click()
    for title, answer in (
        ("Notice: calls may be billed twice", "The calls are separate"),
        ("Calls may be billed wrongly", "The calls are correct"),
    ):
        question = page.get_by_role("form", name=title, exact=True)
        await question.get_by_role("button", name=answer).click()
        await page.get_by_role("button", name="Confirm").click()
        await expect(question).to_have_count(0)
    assert alpha.request("GET", "/v1/sources")["questions"] == []
