"""The review and the closing page show notices with their value, and still close the period."""

import asyncio
from datetime import timedelta

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.month_kit import CHAIN_MS, Analyst
from tests.integration.legs.kit import CENTS_A_MINUTE, REAL_DAY, amounts_of, deck, declare_trunk, make_calls
from tests.integration.service.whole_way_kit import Service, speed_up, until_equal

pytestmark = BROWSER
CALLS = make_calls(4, REAL_DAY)
REMOVED = "on a trunk that has since been removed"


def states(service):
    report = service.request("POST", "/v1/books/closing", {"last_day": str(REAL_DAY), "is_preview": True})
    return [row["state"] for row in report["periods"]]


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    speed_up(monkeypatch)
    service = Service(tmp_path, "alpha")
    service.start()
    try:
        terms = {"first_day": str(REAL_DAY), "cycle": "day"}
        for name, side in (("beta", "prices"), ("gamma", "their_prices")):
            service.request("POST", "/v1/partners", {"partner": name, side: deck(CENTS_A_MINUTE[name]), "terms": terms})
            declare_trunk(service, name)
        service.send([call.cdr() for call in CALLS])
        until_equal(lambda: states(service), ["ready", "ready"])
        service.command("trunks", "remove", "beta")
        yield service
    finally:
        service.stop()


async def repeat_a_notice(route):
    """Answer for each partner with two periods that have the same notice, whose value differs."""
    partner = route.request.post_data_json["partner"]
    periods = [{"partner": partner, "chain": "any", "period": str(day)} for day in (REAL_DAY - timedelta(1), REAL_DAY)]
    cause = {"id": "1", "kind": "silent_days", "text": "One day had few calls", "is_shared": True, "periods": periods}
    cause["fix"] = {"page": "import", "action": "Review", "is_on_chain": False, "unknown_sides": []}
    cause["remedy"] = "Import them, e.g. from a backup. Or do nothing"
    cause |= {"calls": len(partner), "worth": [{"amount": str(len(partner)), "currency": "EUR"}]}
    await route.fulfill(json={"periods": [], "problems": [], "causes": [cause]})


async def test_notices_are_shown_before_and_at_the_closing(alpha, page, faults):
    analyst = Analyst(page)
    url = alpha.carrier.api_url
    value = f"{amounts_of(CALLS)['beta']:.2f} EUR"
    notice = page.locator(".banner").filter(has_text=REMOVED)
    await page.goto(url)
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await expect(page.get_by_role("link", name="Partners", exact=True)).to_be_visible()
    faults[:] = [fault for fault in faults if "401" not in fault]

    await page.goto(f"{url}/chains/beta-own/#/settlement/statement/beta/{REAL_DAY}")
    await expect(notice).to_contain_text(value, timeout=CHAIN_MS)
    await expect(notice.get_by_role("link")).to_have_count(0)

    await page.goto(f"{url}/#/closing")
    await page.get_by_label("Periods that end").fill(str(REAL_DAY))
    await analyst.press("Check all partners")
    notice = analyst.region("Notices").get_by_role("listitem")
    await expect(notice).to_contain_text(value, timeout=CHAIN_MS)
    await analyst.press("Close 2 periods")
    await expect(page.get_by_role("cell", name="closed", exact=True)).to_have_count(2, timeout=CHAIN_MS)
    await expect(notice.locator("strong")).to_contain_text(REMOVED)
    await expect(notice.locator(".note")).to_contain_text(f"4 calls, about {value}, 1 period (beta)")

    await page.route("**/v1/books/closing", repeat_a_notice)
    await analyst.press("Check all partners")
    await expect(notice.locator("p")).to_have_text(
        [
            "One day had few calls. Import them, e.g. from a backup.",
            "5 calls, about 5.00 EUR, 4 periods (beta, gamma). Or do nothing.",
        ]
    )

    fee = {"kind": "fee", "partner": "beta", "amount": "4", "reference": "Porting", "creditor": "us"}
    await asyncio.to_thread(
        alpha.request, "POST", "/v1/books/entries", fee | {"period": str(REAL_DAY), "date": str(REAL_DAY)}
    )
    await page.goto(f"{url}/#/payments")
    await expect(page.get_by_role("table", name="Fees and notes on no statement yet")).to_contain_text("4.00")
