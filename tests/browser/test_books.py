"""A bookkeeper closes the period for all partners, and keeps a supplier's account."""

import asyncio
from datetime import UTC, datetime

import pytest
from playwright.async_api import expect

from ledgerd.backup.books_gap import open_books_gap
from tests.browser.kit import BROWSER
from tests.browser.month_kit import Analyst
from tests.integration.service.books_kit import carrier_with_open_periods, check_invoice, periods_before
from tests.virtual.dates import PRESENT

FIRST, SECOND, LAST_MONTH = periods_before(PRESENT)
INVOICED = SECOND if SECOND.endswith("-01") else FIRST
"""Not a month's last day, whose invoice would include last month's fee, and so refuse it."""
pytestmark = BROWSER
MARKUP = "<img src=x>"


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with carrier_with_open_periods(tmp_path, monkeypatch) as service:
        yield service


async def enter(page, button, result, **values):
    await page.get_by_role("button", name=button, exact=True).first.click()
    form = page.locator("form", has=page.get_by_role("button", name="Cancel"))
    for name, value in values.items():
        control = form.locator(f"[name={name}]")
        is_select = await control.evaluate("control => control.tagName") == "SELECT"
        await (control.select_option(value) if is_select else control.fill(value))
    for box in await form.get_by_role("checkbox").all():
        await box.check()
    await form.locator("button.primary").click()
    await form.wait_for(state="detached")
    await expect(page.get_by_role("main")).to_contain_text(result)


async def test_period_is_closed_and_the_account_is_kept(alpha, page, faults):
    analyst = Analyst(page)
    open_books_gap(alpha.carrier.path, 1_767_225_600_000, 1_767_229_200_000)
    await page.goto(alpha.carrier.api_url)
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await analyst.sees("Balance")
    faults[:] = [fault for fault in faults if "401" not in fault]
    await analyst.sees("from 2026-01-01 00:00:00 UTC to 2026-01-01 01:00:00 UTC")
    await page.get_by_role("link", name="Closing").click()
    await analyst.sees("get new IDs")
    await analyst.press("Confirm the books")
    await page.get_by_label("Periods that end").fill(SECOND)
    await analyst.press("Check all partners")
    await analyst.press("Close 4 periods")
    await page.get_by_role("button", name="Close 4 periods").wait_for(state="detached")
    await expect(page.get_by_role("cell", name="closed")).to_have_count(4)
    await analyst.sees("Some calls with delta have no rate", "111 JPY")

    await page.get_by_role("link", name="Partners", exact=True).click()
    await page.get_by_role("link", name="You owe gamma 20.00").click()
    invoice = {"period": INVOICED, "amount": "14", "dispute": "difference", "reference": MARKUP}
    await enter(page, "Supplier's invoice", MARKUP, **invoice)
    await enter(page, "Enter the credit note", "1.50 EUR", amount="2,50", reference="C1")
    await enter(page, "Release", "You owe gamma 21.50", reference="Agreed")
    await enter(page, "Payment", "0.02 EUR is on account", direction="sent", amount="21.52", reference="T1")
    await enter(page, "Write-off", "Nothing is owed", amount="0.02", reference="Rounding")
    opening = {"creditor": "partner", "amount": "100", "date": "2020-01-01", "reference": "Old books"}
    await enter(page, "Opening balance", "You owe gamma 100.00", **opening)
    fee = {"creditor": "partner", "amount": "25", "reference": "Trunk"}
    await enter(page, "Monthly fee", "You owe gamma 125.00", first_month=LAST_MONTH, **fee)
    await enter(page, "End", "The fee ends with", last_month=LAST_MONTH)
    await enter(page, "Note or fee", "You owe gamma 150.00", kind="fee", **fee)
    await expect(page.get_by_role("dialog")).to_contain_text("has the same amount")
    await page.get_by_role("dialog").get_by_role("button").click()
    await enter(page, "Undo the entry", "You owe gamma 50.00", reason="Wrong partner")
    assert (await analyst.download("Download as CSV")).endswith(b",-50.00\r\n")

    await page.get_by_role("link", name="Overview").click()
    await analyst.sees("Last agreed")
    await expect(page.locator(".tile", has_text="Agreed, unpaid")).to_contain_text("You owe gamma")
    await page.go_back()
    await page.get_by_role("link", name="Due dates").click()
    await enter(page, "Account names", "names were saved", partner="70001")
    await page.get_by_label("First day").fill(FIRST)
    await page.get_by_label("Last day").fill(f"{datetime.now(UTC):%F}")
    await page.get_by_label("Format").select_option("By month of the calls: plain text, for the program hledger")
    assert b"    70001  " in await analyst.download("Download the journal")


async def test_a_credit_note_for_a_disputed_invoice_cancels_only_its_excess(alpha, page, faults):
    await asyncio.to_thread(alpha.request, "POST", "/v1/books/closing", {"last_day": SECOND, "partner": "gamma"})
    await asyncio.to_thread(check_invoice, alpha, SECOND)
    await page.goto(f"{alpha.carrier.api_url}/#/account?partner=gamma")
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await Analyst(page).press("Sign in")
    note = {"creditor": "partner", "credited": "0", "amount": "4", "reference": "C1"}
    await enter(page, "Note or fee", "The balance is unchanged", **note)
    faults[:] = [fault for fault in faults if "401" not in fault]
    await expect(page.get_by_role("main")).to_contain_text("You owe gamma 20.00")
    statement = await asyncio.to_thread(alpha.request, "GET", "/v1/books/accounts/gamma")
    assert (statement["held"], statement["disputed_invoices"]) == ([], [])


async def test_a_second_invoice_new_terms_and_a_repeated_payment_are_questions(alpha, page, faults):
    analyst, url, main = Analyst(page), alpha.carrier.api_url, page.get_by_role("main")
    await asyncio.to_thread(alpha.request, "POST", "/v1/books/closing", {"last_day": SECOND, "partner": "gamma"})
    await page.goto(f"{url}/#/account?partner=gamma")
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await enter(page, "Supplier's invoice", "gamma 22.00", period=SECOND, amount="12", dispute="none", reference="G-1")
    faults[:] = [fault for fault in faults if "401" not in fault]
    await asyncio.to_thread(check_invoice, alpha, SECOND)
    await page.goto(f"{url}/chains/gamma-own/#/settlement/invoices")
    await page.get_by_role("table", name="Checked files").get_by_role("link").click()
    await analyst.sees("The books already have invoice G-1 of 12.00", "Download the dispute package")
    await page.get_by_role("link", name="Accept the invoice").click()
    await page.get_by_label("This invoice").select_option(label="Replaces invoice G-1")
    await page.get_by_label("Decision").select_option("none")
    await page.get_by_label("Reference").fill("G-2")
    await analyst.sees("Invoice G-1 will be reversed")
    await analyst.press("Save the entry")
    await expect(main).to_contain_text("You owe gamma 24.00")
    rental = {"period": SECOND, "place": "additional", "amount": "3", "dispute": "none", "reference": "G-3"}
    await enter(page, "Supplier's invoice", "You owe gamma 27.00", **rental)
    await enter(page, "Note or fee", "You owe gamma 25.00", creditor="partner", amount="2", reference="CN-1")

    await enter(page, "Payment", "You owe gamma 24.00", direction="sent", amount="1", reference="TR-1")
    await analyst.press("Payment")
    await page.get_by_label("Direction").select_option("sent")
    await page.get_by_label("Amount").fill("1")
    await page.get_by_label("Reference").fill("TR-1")
    for box in await page.get_by_role("checkbox").all():
        await box.check()
    await analyst.press("Save the payment")
    await expect(page.get_by_role("dialog")).to_contain_text("second payment")
    await page.get_by_role("dialog").get_by_role("button", name="Record a second payment").click()
    await expect(main).to_contain_text("You owe gamma 23.00")

    await page.get_by_role("link", name="Due dates").click()
    await analyst.sees("settled by credit note CN-1")
    await page.get_by_label("Payment days").fill("0")
    await analyst.press("Save the terms")
    await analyst.sees("Closed periods keep their due dates")
    await expect(main).not_to_contain_text("overdue")
    await page.get_by_label("Statement gamma-0002").check()
    await analyst.press("Change the selected due dates")
    await analyst.sees(f"is now due on {SECOND}")
    await page.goto(f"{url}/chains/gamma-own/#/settlement/statement/gamma/{SECOND}")
    await analyst.sees("Outstanding now: You owe gamma 17.00", "which was due on")
