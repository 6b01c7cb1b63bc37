"""An analyst fixes the one cause that stops several periods, closes them, and records their payment."""

import asyncio
import re
from datetime import timedelta

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.month_kit import CHAIN_MS, Analyst
from tests.integration.legs.kit import CENTS_A_MINUTE, REAL_DAY, Carrier, amounts_of, deck, make_calls
from tests.integration.service.whole_way_kit import Service, speed_up, until_equal

pytestmark = BROWSER
UNKNOWN, DELTA = "192.0.2.11", "192.0.2.20"
EARLIER_DAY = REAL_DAY - timedelta(1)
EARLIER = [call._replace(serial=100 + call.serial) for call in make_calls(2, EARLIER_DAY)]
CALLS = make_calls(6, REAL_DAY)
BETAS, DELTAS, HELD = CALLS[:2], CALLS[2:4], CALLS[4:]


def states(service):
    report = service.request("POST", "/v1/books/closing", {"last_day": str(REAL_DAY), "is_preview": True})
    return [row["state"] for row in report["periods"]]


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    speed_up(monkeypatch)
    service = Service(tmp_path, "alpha")
    service.start()
    try:
        Carrier.add_partners(service, EARLIER_DAY)
        terms = {"first_day": str(REAL_DAY), "cycle": "day"}
        delta = {"partner": "delta", "prices": deck(CENTS_A_MINUTE["beta"]), "trunks": [DELTA], "terms": terms}
        service.request("POST", "/v1/partners", delta)
        service.request("POST", "/v1/partners/beta/settings", {"title": "<b>Beta</b> Ltd"})
        cdrs = [call.cdr() for call in EARLIER + BETAS]
        cdrs += [call.cdr() | {"src_ip": DELTA} for call in DELTAS]
        service.send(cdrs + [call.cdr() | {"src_ip": UNKNOWN} for call in HELD])
        until_equal(lambda: states(service), ["ready", "blocked", "blocked", "ready", "ready"])
        yield service
    finally:
        service.stop()


async def check(analyst):
    await analyst.page.get_by_label("Periods that end").fill(str(REAL_DAY))
    await analyst.press("Check all partners")


async def test_a_cause_is_shown_once_and_its_button_leads_to_the_fix(alpha, page, faults):
    analyst = Analyst(page)
    await page.goto(alpha.carrier.api_url)
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await analyst.sees(f"{UNKNOWN} is not a known trunk")
    faults[:] = [fault for fault in faults if "401" not in fault]
    await expect(page.get_by_role("row", name="delta")).to_be_in_viewport()
    await page.get_by_role("main").get_by_role("link", name="Close ").click()
    await check(analyst)
    causes = analyst.region("What stops the closing").get_by_role("listitem")
    text = rf"^{UNKNOWN} is not a known trunk. Assign the calls to a partner."
    text += r"2 calls, about [\d.]+\sEUR, 2 periods \(<b>Beta</b> Ltd, delta\).Assign$"
    await expect(causes).to_have_text([re.compile(text)], timeout=CHAIN_MS)

    await causes.get_by_role("link", name="Assign").click()
    await page.get_by_label(f"Partner for {UNKNOWN}").select_option(label="<b>Beta</b> Ltd")
    await analyst.press("Assign")
    await asyncio.to_thread(until_equal, lambda: states(alpha), ["ready"] * 5)
    await expect(page.get_by_role("link", name="Go to Closing")).to_be_focused()
    await page.keyboard.press("Enter")
    await check(analyst)
    await analyst.press("Close 5 periods")
    await analyst.sees("beta-0002")
    await expect(page.get_by_role("button", name="Download the statements")).to_be_focused()
    revenue, cost = amounts_of(EARLIER + CALLS).values()
    totals = f"Total in EUR{revenue:.2f} EUR{cost:.2f} EUR"
    await expect(page.get_by_role("row", name="Total")).to_have_text(totals)
    # One who comes back later can still see the result.
    await page.reload()
    await page.get_by_text("closed 5 periods").click()
    await expect(page.get_by_role("group").get_by_role("row", name="Total")).to_have_text(totals)

    await page.goto(f"{alpha.carrier.api_url}/#/account?partner=beta")
    await analyst.press("Payment")
    for number in ("beta-0001", "beta-0002"):
        await page.get_by_label(number).check()
    owed = amounts_of(EARLIER + BETAS + HELD)["beta"]
    await page.get_by_label("Reference").fill("TR-1")
    await analyst.press("Save the payment")
    await analyst.sees(f"{owed:.2f} EUR received from <b>Beta</b> Ltd", "Nothing is owed")

    await page.get_by_role("navigation", name="Partner").get_by_role("link", name="Rates").click()
    await expect(page.get_by_label("Direction")).to_have_value("incoming")
    amendment = f"Prefix,Rate (EUR),Increment,Effective\n44,0.05,60/60,{REAL_DAY}\n"
    file = {"name": "amendment.csv", "mimeType": "text/csv", "buffer": amendment.encode()}
    await page.get_by_label("Rate deck (CSV").set_input_files(file)
    await page.get_by_label("Type of deck").select_option("amend")
    await analyst.press("Preview")
    await analyst.press("Apply the rates")
    await analyst.sees(f"From {REAL_DAY}")

    header = "Setup Time,Answer Time,Calling Number,Called Number,Billsec,Orig IP,Term IP\n"
    rows = "".join(call.row() for call in make_calls(3, REAL_DAY + timedelta(1))).replace("198.51.100.", "203.0.113.")
    await page.get_by_role("link", name="Import", exact=True).click()
    await page.get_by_label("Call files", exact=True).set_input_files(file | {"buffer": (header + rows).encode()})
    await page.get_by_label("Time zone").select_option("UTC")
    await analyst.press("Update the preview")
    await page.get_by_role("button", name="Import", exact=True).click()
    await analyst.sees("rates are set up: 3 rows")
    await expect(page.get_by_role("link", name="assign the trunks")).to_be_focused()
    await page.goto("about:blank")
