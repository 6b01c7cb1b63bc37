"""Three carriers settle a month in their browsers. beta carries alpha's calls to gamma."""

import csv
import json
import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from io import BytesIO

import pdfplumber
import pytest
from playwright.async_api import expect
from python_calamine import CalamineWorkbook

from tests.browser.kit import BROWSER, HIDDEN_CELLS
from tests.browser.month_kit import (
    CALLS,
    CHAIN_MS,
    RATES,
    Analyst,
    Call,
    last_month,
    post_calls,
    three_carriers,
    write_deck,
)
from tests.kits.waiting import wait_out_month_end
from tests.ledgerd.carrier.billing.statements.files.test_balance_pdf import text_of

pytestmark = [*BROWSER, pytest.mark.timeout(900)]
COMMENT = "Your switch <b>missed</b> the end of these calls, see ticket 20270104"
SHORTER_FOR_ALPHA = {call: replace(call, minutes=1) for call in (CALLS[3], CALLS[6])}
LONGER_FOR_GAMMA = {CALLS[9]: replace(CALLS[9], minutes=120)}
TEST_CALL = Call(61, "331", 3)
LATE = Call(60, "4477", 10)
CLAIM = sum(call.charge("beta") - short.charge("beta") for call, short in SHORTER_FOR_ALPHA.items())
OFFER, NOTE = Decimal("2.00"), Decimal("1.50")


def total(carrier):
    return sum(call.charge(carrier) for call in CALLS)


@pytest.fixture
def month():
    """Last month. It must stay so, because a rate notice shows its effect on the month before it."""
    wait_out_month_end()
    return last_month()


@pytest.fixture
def network(tmp_path, month):
    with three_carriers(tmp_path, month) as network:
        for name, recorded in (("alpha", SHORTER_FOR_ALPHA), ("beta", {}), ("gamma", LONGER_FOR_GAMMA)):
            post_calls(network.carriers[name], [recorded.get(call, call) for call in CALLS], month)
        post_calls(network.carriers["gamma"], [TEST_CALL], month)
        yield network


async def test_a_month_with_a_transit_carrier(browser, network, month, tmp_path):
    analysts, faults = [], []
    for name, carrier in network.carriers.items():
        page = await browser.new_page(viewport={"width": 1280, "height": 800})
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("dialog", lambda dialog: faults.append(f"pop-up: {dialog.message}"))
        analysts.append(Analyst(page))
        await page.goto(f"{carrier.node.url}/#/settlement")
        await analysts[-1].sign_in(network.tokens[f"billing-{name}"])
    alpha, beta, gamma = analysts
    try:
        await beta.take_task("2 calls with gamma have no price")
        await beta.sees("Signed in as billing-beta", "No rate", "+2340 (2)")
        await correct_a_call(gamma, beta)
        await withdraw_by_file(gamma, tmp_path)
        await agree_on_a_note(gamma, beta, month)
        await settle_with_a_gap(gamma, beta)
        await settle_a_dispute(alpha, beta)
        digest = await settle_after_the_dispute(alpha, beta)
        await check_the_documents(alpha, beta)
        await check_the_margin(beta)
        await raise_a_rate(gamma, beta, tmp_path)
        for name in ("alpha", "beta"):
            post_calls(network.carriers[name], [LATE], month)
        await alpha.take_task(re.compile(f"Late calls.*{LATE.charge('beta')}"))
        await alpha.sees("On the next statement", f"{LATE.charge('beta')}\xa0EUR")
        await audit(alpha, network.tokens["audit-alpha"], digest, month)
        assert faults == []
    finally:
        for analyst in analysts:
            await analyst.page.context.close()


async def correct_a_call(gamma, beta):
    await gamma.go("Calls")
    row = gamma.page.get_by_role("table", name="Calls that differ").get_by_role("row", name="duration differs")
    await gamma.reload_until(row)
    await row.get_by_role("link").first.click()
    await gamma.sees("+447700900009", "+442079460123", "9@alpha.example")
    await gamma.page.get_by_label("Duration, seconds").fill(str(60 * CALLS[9].minutes - 5))
    await gamma.page.get_by_label("Reason for the correction").fill("BYE was lost")
    await gamma.press("Send the correction")
    await gamma.sees("Correction by gamma")
    await beta.take_task("gamma corrected 1 record")
    await beta.sees("BYE was lost", "billing-gamma", "UK mobile")


async def withdraw_by_file(gamma, folder):
    await gamma.go("Corrections")
    form = gamma.page.get_by_role("form", name="Correct your records")
    await form.get_by_label("Change").select_option("withdraw")
    await form.get_by_label("Reason").fill("Test call")
    for rows, outcome in (
        ("number\n1", "calls.csv"),
        (f"Call-ID\n{TEST_CALL.number}@alpha.example", "Withdrawn: 1"),
    ):
        (folder / "calls.csv").write_text(f"{rows}\n")
        await form.get_by_label("File of calls").set_input_files(folder / "calls.csv")
        await gamma.press("Send the corrections")
        await gamma.sees(outcome)


async def agree_on_a_note(gamma, beta, month):
    await gamma.go("Corrections")
    form = gamma.page.get_by_role("form", name="Propose a note")
    await form.get_by_label("Period").select_option(month)
    await form.get_by_label("Amount").fill(str(NOTE))
    await form.get_by_label("Reason").fill("Outage, INC-20270104")
    await gamma.press("Propose the note")
    await gamma.sees("Credit note from gamma", "Waiting for beta")
    await beta.take_task("gamma proposes a note")
    await beta.press(f"Accept {NOTE}", confirm=True)
    await beta.sees("billing-beta for beta accepted", "Outage, INC-20270104")


async def settle_with_a_gap(gamma, beta):
    """Neither side can sign without accepting the unpriced calls, and the signature says so."""
    amount = total("gamma") - NOTE
    await gamma.take_task("with beta has no statement for")
    await gamma.reload_until(gamma.page.get_by_role("button", name=f"Send: beta pays you {amount}"))
    await gamma.page.get_by_label("Continue without 2 unpriced calls").check()
    await gamma.press(f"Send: beta pays you {amount}")
    await gamma.sees("awaiting approval")
    await beta.take_task("gamma sent a statement")
    await beta.sees("The amounts agree")
    await beta.press(f"Approve: you pay gamma {amount}")
    await expect(beta.page.get_by_label("Continue without 2 unpriced calls")).to_be_focused()
    await beta.page.keyboard.press("Space")
    await beta.press("Approve")
    await beta.sees(f"billing-beta for beta approved the statement: beta pays gamma {amount}")
    await expect(beta.region("Signatures")).to_contain_text("2 calls")
    await gamma.sees("billing-beta for beta approved")


async def settle_a_dispute(alpha, beta):
    await beta.take_task("with alpha has no statement for")
    await beta.press(f"Send: alpha pays you {total('beta')}")
    await beta.sees("awaiting approval")
    await alpha.take_task("beta sent a statement")
    await alpha.sees(f"Accept differences of up to {CLAIM}", "In beta's favour")
    await alpha.page.get_by_role("link", name="Open a dispute").click()
    await alpha.sees(f"+{CLAIM}\xa0EUR for 2 calls", "only the claim is sent")
    await alpha.page.get_by_label("Claim the call").first.uncheck()
    await alpha.press("Select all")
    await alpha.sees(f"+{CLAIM}\xa0EUR for 2 calls")
    await alpha.page.get_by_label("Comment").fill(COMMENT)
    await alpha.press("Open the dispute")
    await alpha.sees("Waiting for beta")
    await beta.go("To do")
    await beta.sees("Respond by", "29 days left")
    await beta.take_task(f"alpha claims {CLAIM}")
    await beta.sees(COMMENT, "billing-alpha for alpha claims")
    await expect(beta.region("Calls in this dispute").locator("tbody tr")).to_have_count(2)
    await beta.press("Reject")
    await beta.sees("No further response is required")
    await alpha.sees(f"beta rejected your claim of {CLAIM}")
    await alpha.page.get_by_label("Your offer").fill("4.00")
    await alpha.press("Make a lower offer", confirm=True)
    await alpha.sees("claims 4.00", "Waiting for beta", "This lower offer replaces dispute")
    await alpha.press("Withdraw")
    await expect(alpha.page.get_by_role("dialog")).to_contain_text("billed according to beta's records")
    await alpha.page.get_by_role("dialog").get_by_role("button", name="Cancel").click()
    await beta.go("To do")
    await beta.take_task("alpha claims 4.00")
    await beta.page.get_by_label("Your offer").fill(str(OFFER))
    await beta.press("Make an offer")
    # Nothing is reloaded: the offer appears by itself. A page that still showed another amount could not accept it.
    await alpha.sees(f"billing-beta for beta offers {OFFER}")
    stale = """async (id) => (await import("./explorer/settlement/forms.js"))
        .submitStep(`/disputes/${id}`, { step: "accept", amount: "2.50" }).then(() => "", (error) => error.message)"""
    assert "2.00" in await alpha.page.evaluate(stale, alpha.page.url.rpartition("/")[2])
    await alpha.press(f"Accept {OFFER}", confirm=True)
    for analyst in (alpha, beta):
        await analyst.sees("credited to")
    assert json.loads(await alpha.download("Download the evidence"))["dispute_id"] == alpha.page.url.rpartition("/")[2]


async def settle_after_the_dispute(alpha, beta):
    amount = total("beta") - OFFER
    await beta.page.get_by_text("Period:").get_by_role("link").click()
    await beta.page.get_by_role("link", name="Prepare a new statement").click()
    await beta.press(f"Send: alpha pays you {amount}")
    await beta.sees("awaiting approval")
    await alpha.take_task(f"You pay beta {amount}")
    await alpha.press(f"Approve: you pay beta {amount}")
    for analyst in (alpha, beta):
        await analyst.sees("billing-alpha for alpha approved the statement")
    return await alpha.region("Signatures").locator("code").inner_text()


async def check_the_documents(alpha, beta):
    """Page, PDF, workbook and export have the same lines and the same total."""
    amount = total("beta") - OFFER
    *cells, _ = await alpha.region("Lines").locator("tbody td:first-child").all_inner_texts()
    amounts = await alpha.region("Lines").locator("tbody td:last-child").all_inner_texts()
    assert amounts == [f"{total('beta')}\xa0EUR", f"\u2212{OFFER}\xa0EUR", f"{amount}\xa0EUR"]
    pdf = await alpha.download("PDF")
    # Each carrier states the emissions in its own records.
    ours, theirs = (re.subn(r"[\d.]+ g CO2e", "", text_of(each)) for each in (pdf, await beta.download("PDF")))
    assert ours == theirs == (ours[0], 1)
    with pdfplumber.open(BytesIO(pdf)) as document:
        text = document.pages[0].extract_text()
    for wanted in (*cells, f"{amount} EUR", "alpha pays beta", "billing-alpha", "billing-beta", "Accepted dispute"):
        assert wanted in text
    with CalamineWorkbook.from_filelike(BytesIO(await alpha.download("Excel"))) as book:
        _, *lines, last = book.get_sheet_by_name("Amount to pay", load_merged_cells=False).to_python()
        assert len(book.get_sheet_by_name("Differences", load_merged_cells=False).to_python()) == 1 + len(
            SHORTER_FOR_ALPHA
        )
    assert [line[3] for line in lines] == cells
    assert sum(Decimal(str(line[7])) for line in lines) == Decimal(str(last[7])) == amount
    for analyst in (alpha, beta):
        rows = list(csv.DictReader((await analyst.download("All calls (CSV)")).decode().splitlines()))
        assert [row["kind"] for row in rows] == ["call"] * len(CALLS) + ["adjustment"]
        assert sum(Decimal(row["amount"]) for row in rows) == amount
    await alpha.page.get_by_text("Names, addresses and bank details").click()
    await alpha.page.get_by_label("Yours").fill("Ålpha Télécom\n1 Main Street")
    with pdfplumber.open(BytesIO(await alpha.download("PDF"))) as document:
        assert "Ålpha Télécom" in document.pages[0].extract_text()


async def check_the_margin(beta):
    priced = [call for call in CALLS if call.prefix in RATES["gamma"]]
    margin = sum(call.charge("beta") - call.charge("gamma") for call in priced)
    await beta.go("Transit")
    await expect(beta.region("Totals")).to_contain_text(f"+{margin}\xa0EUR")
    await beta.sees("The margin excludes 2 calls")
    await expect(beta.page.locator("tbody tr").first).to_contain_text(re.compile("alphagammaGermany Berlin.*\u2212"))


async def raise_a_rate(gamma, beta, folder):
    await gamma.go("Rates")
    await gamma.page.get_by_label("Your rates").set_input_files(write_deck(folder / "new.csv", {"4477": "0.10"}))
    effective = gamma.page.get_by_label("Effective from")
    suggested = await effective.input_value()
    await effective.fill(f"{datetime.now(UTC) + timedelta(days=2):%Y-%m-%d}")
    await gamma.press("Preview")
    await gamma.sees("require 7 days' notice")
    await expect(gamma.page.get_by_role("button", name="Send the notice")).to_have_count(0)
    await effective.fill(suggested)
    await gamma.press("Preview")
    await gamma.press("Send the notice to beta")
    await gamma.sees("Rate notice to beta")
    await beta.take_task("gamma is changing its rates")
    extra = Decimal("0.01") * sum(call.minutes for call in CALLS if call.prefix == "4477")
    await beta.sees("billing-gamma", "0.0900", "0.1000", f"+{extra}\xa0EUR")


async def audit(alpha, token, digest, month):
    """A read-only user finds the statement by its digest, but sees no numbers and can sign nothing."""
    await alpha.press("Sign out")
    await expect(alpha.page.get_by_role("button", name="Sign in")).to_be_visible(timeout=CHAIN_MS)
    await alpha.page.get_by_role("searchbox").fill(digest)
    await alpha.page.keyboard.press("Enter")
    await alpha.sees("agreed between alpha and beta")
    await alpha.page.get_by_role("link", name=digest).click()
    await alpha.sign_in(token)
    await alpha.page.get_by_role("searchbox").fill(f"0x{digest[:12]}")
    await alpha.page.keyboard.press("Enter")
    await alpha.sees("audit-alpha for alpha (read-only)", "Statement with beta", digest)
    await alpha.region("Lines").get_by_role("link", name="Dispute").click()
    await alpha.region("Calls in this dispute").get_by_role("link").first.click()
    await alpha.sees("use a token with the settle and private roles")
    await alpha.page.set_viewport_size({"width": 360, "height": 780})
    for section in ("To do", "Statements", "Disputes", "Corrections", "Rates", "Transit"):
        await alpha.go(section)
        await expect(alpha.page.get_by_role("main").get_by_role("form")).to_have_count(0)
        assert await alpha.page.evaluate(HIDDEN_CELLS) == []
        assert await alpha.page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0
    await alpha.page.goto(f"{alpha.page.url.partition('#')[0]}#/settlement/statement/betta/{month}")
    await alpha.sees("no such partner")
