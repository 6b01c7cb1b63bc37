"""The Calls page shows a closed month as it was billed, and a late call as an adjustment."""

import asyncio
import re
from datetime import UTC, datetime, timedelta

from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.integration.legs.kit import ADDRESSES, Call, deck
from tests.integration.service.whole_way_kit import until
from tests.integration.service.wholesaler_kit import running_wholesaler

pytestmark = BROWSER
NOON = datetime.now(UTC).replace(day=1, hour=12, minute=0) - timedelta(1)
MONTH, ACCOUNT, ADDRESS = f"{NOON:%Y-%m}", "/chains/delta-own/v1/settlement", "192.0.2.77"


def close_before_a_late_call(alpha):
    """Close the month with 10 minutes at 0.50 EUR, and then add 3 minutes."""

    def call(serial, minutes, total):
        cdr = Call(serial, NOON.timestamp() + 900 * serial, 60 * minutes, "+442079460123").cdr()
        alpha.send([cdr | {"src_ip": ADDRESS, "dst_ip": ADDRESSES["gamma"]}])
        path = f"{ACCOUNT}?period={MONTH}"
        until(lambda: [row["ours"]["we_charge"] for row in alpha.request("GET", path)["owed"]] == [total])

    terms = {"first_day": f"{MONTH}-01", "cycle": "month"}
    alpha.request("POST", "/v1/partners", {"partner": "delta", "prices": deck({"44": 50}), "terms": terms})
    alpha.declare("delta", partner="delta", direction="incoming", address=[ADDRESS], number_format="international")
    call(1, 10, "5.00")
    step = {"partner": "delta", "period": MONTH, "step": "send", "missing": 9}
    until(lambda: alpha.request("POST", f"{ACCOUNT}/balances", step))
    call(2, 3, "6.50")
    until(lambda: alpha.request("GET", f"{ACCOUNT}/accounts")["accounts"][0]["adjustments"])


async def test_a_closed_month_keeps_its_amount(tmp_path, monkeypatch, page, faults):
    with running_wholesaler(tmp_path, monkeypatch) as alpha:
        await asyncio.to_thread(close_before_a_late_call, alpha)
        await page.goto(alpha.carrier.api_url)
        await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
        await page.keyboard.press("Enter")
        await expect(page.get_by_text("Signed in as")).to_be_visible()
        await page.goto(f"{alpha.carrier.api_url}/chains/delta-own/#/settlement?period={MONTH}")
        for region, text in (
            ("Charges by month", r"delta pays 5\.00\sEUR\s*closed; adjustments: \+1\.50\sEUR\s*5\.00"),
            ("Charges by destination", r"600\s*5\.00\sEUR.*Owed to you\s*5\.00\sEUR"),
            ("Adjustments", rf"Late calls for {MONTH}\s*the next statement\s*\+1\.50\sEUR"),
        ):
            await expect(page.get_by_role("region", name=region, exact=True)).to_contain_text(re.compile(text))
        await expect(page.get_by_role("main")).not_to_contain_text("6.50")
        await page.goto("about:blank")
        faults[:] = [fault for fault in faults if "401" not in fault]
