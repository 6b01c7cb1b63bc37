"""An analyst chooses the columns of an unknown table beside their values, and sees the switch's own charges."""

from decimal import Decimal

import pytest
from playwright.async_api import expect

from ledgerd.file_checks.verdict.profiles import read_profile
from tests.browser.kit import BROWSER
from tests.browser.service.test_import import as_file, sign_in
from tests.integration.service.history_kit import day, newcomer
from tests.integration.service.whole_way_kit import until_equal

pytestmark = BROWSER


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with newcomer(tmp_path, monkeypatch) as service:
        service.add_supplier("beta", trunks=["192.0.2.1"])
        yield service


def table(age):
    """Our rate is a cent a second, and the switch charges twice that for the first call."""
    rows = (
        f"{day(age)} 12:0{n}:07,+44207946000{n},+44131496000{n},{60 + n},192.0.2.9,192.0.2.1,{cost}\n"
        for n, cost in enumerate(("1.20", "0.61", "0.62", "0.63"))
    )
    return as_file(f"When,Party 1,Party 2,Billsec,Orig IP,Term IP,Vendor cost\n{''.join(rows)}")


async def test_columns_are_confirmed_once_and_become_a_profile(alpha, page, faults):
    await sign_in(alpha, page, faults)
    await page.get_by_role("link", name="Import", exact=True).click()
    files, form = page.get_by_label("Call files", exact=True), page.get_by_role("form", name="calls.csv").first
    await files.set_input_files(table(3))
    called = form.get_by_label("Called number", exact=True)
    await form.get_by_text("Columns", exact=True).first.click()
    await called.select_option("Party 1")
    await expect(form.get_by_role("row").filter(has=page.get_by_label("Called number", exact=True))).to_contain_text(
        "+442079460000, +442079460001"
    )
    await form.get_by_label("Time zone").select_option("Europe/Berlin")
    await form.get_by_role("button", name="Update the preview").click()
    await expect(form.get_by_role("table", name="Charges by day")).to_contain_text(f"{day(3)}413.06 EUR2.46 EUR")
    async with page.expect_download() as download:
        await form.get_by_role("button", name="Download the profile").click()
    choices = read_profile(await (await download.value).path()).choices
    assert (choices.timezone, choices.columns["called"]) == ("Europe/Berlin", "Party 1")
    await form.get_by_role("button", name="Import", exact=True).click()
    await expect(page.get_by_role("dialog")).to_contain_text("differ from ours for 1 call with beta")
    await page.get_by_role("button", name="Import anyway").click()
    await expect(form).to_contain_text("The file was imported")

    await files.set_input_files(table(5))
    await expect(form).to_contain_text("The profile from an earlier import was used, with the time zone Europe/Berlin")
    await expect(form.get_by_role("table", name="First calls")).to_contain_text("+442079460003")
    await page.goto("about:blank")


async def test_the_answer_about_a_direction_is_kept_for_the_import(alpha, page, faults):
    rows = (
        f"{day(3)} 12:0{n}:07,+44207946000{n},{60 + n},{kind}\n"
        for n, kind in enumerate(("Termination", "Origination", "Termination", "Termination"))
    )
    await sign_in(alpha, page, faults)
    await page.get_by_role("link", name="Import", exact=True).click()
    files, form = page.get_by_label("Call files", exact=True), page.get_by_role("form", name="calls.csv").first
    await files.set_input_files(as_file(f"Start time,B number,Billsec,CallType\n{''.join(rows)}"))
    await form.get_by_label("Partner", exact=True).fill("beta")
    await form.get_by_label("Time zone").select_option("UTC")
    await form.get_by_role("button", name="Origination means inbound").click()
    await expect(form).not_to_contain_text("may give the direction")
    await form.get_by_role("button", name="Update the preview").click()
    await form.get_by_role("button", name="Import", exact=True).click()
    await expect(form).to_contain_text("The file was imported")
    until_equal(lambda: alpha.owed_to("beta"), Decimal("1.85"))


async def test_a_separated_file_is_offered_the_time_zone_of_the_other(alpha, page, faults):
    def export(number):
        row = f"c{number}@sbc1,{day(number)} 12:00:07,+442079460001,60,192.0.2.9,192.0.2.1"
        return as_file(f"Call ID,Start time,Called number,Billsec,Source IP,Destination IP\n{row}\n") | {
            "name": f"cdr{number}.csv"
        }

    await sign_in(alpha, page, faults)
    await page.get_by_role("link", name="Import", exact=True).click()
    await page.get_by_label("Call files", exact=True).set_input_files([export(10), export(11)])
    await page.get_by_role("button", name="Separate cdr11.csv").click()
    first, second = (page.get_by_role("form", name=f"cdr{number}.csv") for number in (10, 11))
    await expect(second.get_by_label("Time zone")).to_have_value("")
    await first.get_by_label("Time zone").select_option("Europe/Berlin")
    await expect(first).to_contain_text("are replaced by generated IDs")
    await first.get_by_role("button", name="Import", exact=True).click()
    await expect(second.get_by_label("Time zone")).to_have_value("Europe/Berlin")
    await page.goto("about:blank")
