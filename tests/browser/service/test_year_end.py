"""An analyst disputes a rental, accepts the invoice, and gets the figures for the year's end."""

import asyncio
import io
from zipfile import ZipFile

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.month_kit import Analyst
from tests.integration.service.books_kit import carrier_with_open_periods, periods_before
from tests.ledgerd.carrier.billing.statements.files.test_balance_pdf import text_of
from tests.virtual.dates import PRESENT

pytestmark = BROWSER
FIRST, SECOND, _ = periods_before(PRESENT)
INVOICE = f"""Billing period: {FIRST} to {FIRST}

Destination,Calls,Minutes,Rate,Amount EUR
France,1,100,0.10,10.00
Trunk rental <b>,,,,250.00
"""


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with carrier_with_open_periods(tmp_path, monkeypatch) as service:
        fee = {"kind": "fee", "partner": "gamma", "creditor": "partner", "amount": "25", "reference": "Trunk"}
        service.request("POST", "/v1/books/entries", fee | {"period": FIRST, "date": FIRST})
        service.request("POST", "/v1/books/closing", {"last_day": FIRST, "partner": "gamma"})
        yield service


async def test_a_rental_is_disputed_and_the_year_is_closed(alpha, page, faults):
    """The focus stays with the work after an answer and after each download."""
    analyst = Analyst(page)
    await page.goto(f"{alpha.carrier.api_url}/chains/gamma-own/#/settlement/invoices")
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    file = {"name": "invoice.csv", "mimeType": "text/csv", "buffer": INVOICE.encode()}
    await page.get_by_label("Invoice or call file", exact=True).set_input_files(file)
    await analyst.sees("225.00 EUR more than the 25.00 EUR of fees in your books. Was that agreed?", "rental <b>")
    faults[:] = [fault for fault in faults if "401" not in fault]
    await page.get_by_role("button", name="It was not agreed").press("Enter")
    await analyst.sees("The letter disputes 225.00 EUR for other charges. No invoice number")
    await expect(page.get_by_role("heading", name="Invoice from gamma")).to_be_focused()
    await page.get_by_text("Read the file differently", exact=True).click()
    await page.get_by_label("Invoice number").fill("G 2026/77 & <b>")
    await analyst.press("Check again")
    await expect(page.get_by_role("main")).not_to_contain_text("No invoice number", timeout=60_000)
    package = ZipFile(io.BytesIO(await analyst.download("Download the dispute package")))
    assert "Dispute of invoice G 2026/77 & <b>" in await asyncio.to_thread(text_of, package.read("letter.pdf"))
    await expect(page.get_by_role("button", name="Download the dispute package")).to_be_focused()

    await page.get_by_role("link", name="Accept the invoice").click()
    await analyst.sees("Your own figure is 35.00 EUR: 10.00 EUR for calls and 25.00 EUR for fees", "225.00 EUR more")
    await page.get_by_label("Decision").select_option("difference")
    await expect(page.get_by_label("Reference")).to_have_value("G 2026/77 & <b>")
    await analyst.press("Save the entry")
    await analyst.sees("less 225.00 held back")

    await page.goto(f"{alpha.carrier.api_url}/#/payments")
    await page.get_by_label("At the end of").fill(SECOND)
    await analyst.press("Show the balances")
    balances = analyst.region(f"Balances on {SECOND}")
    await expect(balances.get_by_role("row", name="gamma")).to_contain_text("gammaEUR\u221235.00\u221235.000.00")
    assert f"{SECOND},gamma,EUR,-35.00,-35.00,".encode() in await analyst.download("Download the balances as CSV")
    await page.get_by_label("First day").fill(FIRST)
    await page.get_by_label("Last day").fill(SECOND)
    await analyst.download("Download the journal")
    rows = analyst.region("Calls on no statement").get_by_role("row")
    await expect(rows).to_contain_text(["betaCall revenue222 JPY0 JPY222 JPY", "gammaCall costs10.00 EUR0.00 EUR"])
    await expect(page.get_by_role("button", name="Download the journal")).to_be_focused()
