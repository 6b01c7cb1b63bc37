"""An analyst of a carrier's service, from an invitation to a payment. Beta runs its service; gamma is down."""

import asyncio
import base64
import re
from datetime import UTC, datetime, timedelta

import pytest
from playwright.async_api import expect
from typer.testing import CliRunner

from ledgerd.carrier.mediation.trunks.trunks_file import parse_trunk, write_trunks
from ledgerd.cli.carrier.payments import payments_app
from tests.browser.kit import BROWSER, HIDDEN_CELLS
from tests.browser.month_kit import CHAIN_MS, MONTH, Analyst
from tests.kits.carrier_kit import make_carrier, make_chain
from tests.kits.service_kit import kamailio_cdr, serving

pytestmark = [*BROWSER, pytest.mark.timeout(600)]
ALPHA, BETA, CUSTOMER = "192.0.2.1", "192.0.2.2", "10.0.0.7"
DECK = {"name": "deck.csv", "data": base64.b64encode(b"prefix,rate,currency\n33,0.60,EUR\n").decode()}
MARKUP = "<img src=x>"
EARLIER = datetime.now(UTC).replace(hour=12) - timedelta(days=3)


@pytest.fixture
def services(tmp_path):
    alpha, beta, gamma = (make_carrier(tmp_path, name) for name in ("alpha", "beta", "gamma"))
    write_trunks(beta, "alpha", [parse_trunk(ALPHA)])
    make_chain(alpha, gamma)
    with serving(alpha) as ours, serving(beta) as theirs:
        ours.post_cdrs([kamailio_cdr(f"call-{n}", CUSTOMER, BETA, trunk=MARKUP) for n in range(3)])
        theirs.post_cdrs([kamailio_cdr(f"call-{n}", ALPHA, "10.0.0.8") for n in range(3)])
        earlier = {"talk_s": 600, "end_ms": round(1000 * EARLIER.timestamp())}
        ours.post_cdrs([kamailio_cdr("earlier", BETA, CUSTOMER, **earlier)])
        theirs.post_cdrs([kamailio_cdr("earlier", "10.0.0.8", ALPHA, **earlier)])
        yield ours, theirs


def propose(beta):
    path = "/chains/alpha/v1/settlement/agreements"
    beta.until(lambda: beta.get(path)["partners"][0]["has_mailbox"])
    terms = {"first_day": f"{MONTH}-01"}
    status, body = beta.request(
        "POST", path, {"partner": "alpha", "prices": DECK, "their_prices": DECK, "terms": terms}
    )
    assert status == 200, body


async def open_setting(page, title):
    await page.get_by_role("link", name="Settings").click()
    await page.get_by_role("link", name=title, exact=True).click()


async def pair_with(analyst, beta):
    """Invite beta, whose analyst joins in a second tab."""
    page, guest = analyst.page, Analyst(await analyst.page.context.new_page())
    await open_setting(page, "Invite or join")
    await page.get_by_label("Partner's name").fill("beta")
    await analyst.press("Create an invitation")
    code = await page.locator("code.id").inner_text()
    await guest.page.goto(f"{beta.carrier.api_url}/#/invite")
    await guest.page.get_by_label("Token").fill(beta.carrier.read_admin_token())
    await guest.press("Sign in")
    await guest.page.get_by_label("Invitation code").fill(code)
    await guest.press("Join")
    fingerprints = {await each.page.locator(".fingerprint").inner_text() for each in (analyst, guest)}
    assert [len(digits.split()) for digits in fingerprints] == [6]
    wrong = {"code": code, "answer": "confirm", "fingerprint": "0" * 24}
    assert (await asyncio.to_thread(beta.request, "POST", "/v1/join", wrong))[1]["field"] == "fingerprint"
    for each in (analyst, guest):
        await each.page.get_by_label("the same 24 digits").check()
        await each.press("Confirm")
    for each in (analyst, guest):
        await each.sees("You have a private chain with")
    await guest.page.close()
    await page.get_by_role("link", name="Partners").click()


async def settle_and_pay(analyst, ours, theirs):
    """Settle the earlier day by its dates, and record a part of its 6.00 EUR."""
    page, day, today = analyst.page, f"{EARLIER:%Y-%m-%d}", f"{datetime.now(UTC):%Y-%m-%d}"
    menu, tabs = (page.get_by_role("navigation", name=name).get_by_role("link") for name in ("Views", "Partner"))
    await expect(tabs).to_have_text(
        ["Overview", "Balance", "Statements", "Calls", "Disputes", "Rates", "Trunks", "Terms"]
    )
    await expect(menu).to_contain_text(["Partners", "Traffic", "Import", "Settings"])
    for hidden in (page.get_by_role("searchbox"), page.get_by_role("link", name="Genesis")):
        await expect(hidden).to_have_count(0)
    await tabs.get_by_text("Statements").click()
    for label in ("First day", "Last day"):
        await page.get_by_label(label).fill(day)
    await analyst.press("Show the statement")
    await analyst.press("Send: beta pays you 6.00")
    await analyst.sees("Waiting for beta")
    await page.get_by_role("link", name="Partners", exact=True).click()
    await expect(analyst.region("Total in EUR")).to_contain_text("Awaiting their approval", timeout=CHAIN_MS)
    await expect(analyst.region("Total in EUR").locator(".receivable.awaiting_partner")).to_have_text("6.00")
    step = {"partner": "alpha", "period": day, "step": "agree"}
    path = "/chains/alpha/v1/settlement/balances?wait=30"
    await asyncio.to_thread(theirs.until, lambda: theirs.request("POST", path, step)[0] == 200)
    await asyncio.to_thread(ours.until, lambda: ours.get("/v1/payments")["periods"])

    await page.go_back()
    await page.get_by_role("link", name="Calls by destination").click()
    await expect(analyst.region("Charges by destination")).to_contain_text(re.compile(r"closed.*Owed to you\s*6\.00"))
    await tabs.get_by_text("Calls").click()
    await expect(analyst.region("Charges by destination")).not_to_contain_text("closed")
    await expect(page.get_by_role("heading", level=1)).to_have_text("Calls with beta")
    await page.get_by_role("link", name=f"{EARLIER:%B %Y}").first.click()
    await expect(analyst.region("Closed periods")).to_contain_text("6.00\xa0EUR")
    for _ in range(3):
        await page.go_back()
    await page.get_by_role("link", name="Due date and payments").click()
    await page.get_by_label("Payment days").fill("1")
    await analyst.press("Save the terms")
    await page.get_by_label(re.compile("^Statement ")).check()
    await analyst.press("Change the selected due dates")
    await analyst.sees("overdue")
    await analyst.press("Record a payment")
    await page.get_by_label("Amount").fill("7.0001")
    await page.get_by_label("Reference").fill(MARKUP)
    await analyst.press("Save the payment")
    await analyst.sees("Amount: must be positive, with at most two decimal places")
    await page.get_by_label("Amount").fill("2,50")
    await analyst.press("Save the payment")
    await analyst.sees("beta owes you 3.50", MARKUP)

    def run(*arguments):
        result = CliRunner().invoke(payments_app, [*arguments, "--home", str(ours.carrier.path)])
        assert result.exit_code == 0, result.exception
        return result.output

    record = ("record", "beta", day, "--date", today, "--reference", "TR-2")
    assert [run(*record).split()[0] for _ in range(2)] == ["Recorded", "Already"]
    assert "TR-2" in run("list")
    await page.reload()
    await page.get_by_role("row", name="TR-2").get_by_role("button", name="Undo").click()
    await page.get_by_label("Reason").fill("bounced")
    await page.get_by_role("dialog").get_by_role("button", name="Undo").click()
    await analyst.sees("Reversed: 3.50")
    await page.get_by_label("First day").fill(day)
    await page.get_by_label("Last day").fill(today)
    await page.get_by_label("Format").select_option("By day of booking: CSV")
    run("journal", f"{day}..{today}", str(file := ours.carrier.path.parent / "journal.csv"))
    assert await analyst.download("Download the journal") == file.read_bytes()
    assert len(file.read_text().splitlines()) == 5
    await page.get_by_role("link", name="Partners", exact=True).click()
    await expect(analyst.region("Needs action").get_by_role("listitem").first).to_contain_text("beta owes you 3.50")


async def test_one_page_covers_all_partners(page, faults, services):
    ours, theirs = services
    analyst = Analyst(page)
    await page.goto(ours.carrier.api_url)
    await page.get_by_label("Token").fill("lt_wrong")
    await analyst.press("Sign in")
    await expect(page.get_by_role("alert")).to_contain_text("token")
    await page.get_by_label("Token").fill(ours.carrier.read_admin_token())
    await analyst.press("Sign in")
    await pair_with(analyst, theirs)
    await asyncio.to_thread(propose, theirs)
    await analyst.sees("beta proposes an agreement", "No trunk is assigned to beta", "Offer pending")
    await expect(page.get_by_role("row", name="gamma")).to_contain_text("offline", timeout=CHAIN_MS)
    # The page asks for the new chain until it has started.
    assert all("401" in fault or fault.endswith("/beta/v1/settlement/agreements)") for fault in faults)
    faults.clear()

    await page.get_by_role("link", name="Review").click()
    await analyst.press("Accept the offer", confirm=True)
    await expect(page.locator("#live")).to_have_text("live", timeout=CHAIN_MS)
    await page.get_by_role("link", name="Check the trunks assigned to beta").click()
    await analyst.sees("4 calls with no partner are being held")
    await page.get_by_label("Also show the other addresses").check()
    await analyst.sees(MARKUP)
    await analyst.assign(BETA, "beta")
    await analyst.assign(CUSTOMER, "Not a partner")

    await page.get_by_role("link", name="Partners").click()
    beta = analyst.region("Accounts").get_by_role("row", name="beta")
    # Early in a month, the earlier call is in another period.
    await expect(beta).to_contain_text(re.compile("beta owes you (4.20|6.00)\xa0EUR"), timeout=CHAIN_MS)
    await analyst.sees("connected")
    await page.set_viewport_size({"width": 360, "height": 740})
    assert await page.evaluate(HIDDEN_CELLS) == []
    await page.set_viewport_size({"width": 1280, "height": 800})

    await beta.get_by_role("link", name="beta", exact=True).click()
    await settle_and_pay(analyst, ours, theirs)
    await expect(beta).to_contain_text("You owe beta 1.80\xa0EUR")
    await beta.get_by_role("link", name="beta", exact=True).click()
    await open_setting(page, "Ledger")
    await analyst.region("Chains").first.get_by_role("link", name="beta", exact=True).click()
    await page.get_by_role("navigation", name="Ledger").get_by_role("link", name="Records").click()
    # A plain link cannot send the token that this service requires.
    async with page.expect_download() as download:
        await page.get_by_role("link", name="CSV").click()
    assert (await (await download.value).path()).read_text().count("alpha") == 4
    await page.get_by_role("link", name="Partners", exact=True).click()

    await open_setting(page, "Erasure")
    await page.get_by_label("Telephone number").fill(kamailio_cdr("", CUSTOMER, BETA)["to"])
    await page.get_by_label("Reason").fill("letter")
    await analyst.press("Find data")
    await expect(page.get_by_role("row", name="Chain beta")).to_contain_text("4", timeout=CHAIN_MS)
    await analyst.press("Erase", confirm=True)
    await analyst.sees("Verified in 3 vaults")
    await analyst.press("Sign out")
    await analyst.sees("Sign in with your access token")
    await page.goto(f"{ours.carrier.api_url}/chains/beta/#/blocks")
    await analyst.sees("Sign in with your access token")
    await page.close()
    assert all("401" in fault or ("400" in fault and fault.endswith("/v1/payments)")) for fault in faults)
    faults.clear()
