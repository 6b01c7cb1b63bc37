"""An analyst answers the four questions of the Traffic page, and gets its figures as files and from the command."""

import asyncio
import base64
import csv
import io
import json
import re
from datetime import UTC, datetime, time, timedelta

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.month_kit import Analyst
from tests.integration.service.test_traffic import ENERGY
from tests.integration.service.whole_way_kit import Service, speed_up, until_equal
from tests.ledgerd.cdr.platforms.quality.relayed_calls import relayed_cdr

pytestmark = BROWSER
TODAY = datetime.now(UTC).date()
NAME = "=UK <b>Mobile</b> & 'more'"
ADDRESSES = {"buyer": "198.51.100.1", "cheap": "198.51.100.2", "dear": "198.51.100.3"}


def deck(file, name, rate, currency):
    text = f"prefix,destination,rate,currency,increment\n447,{name},{rate},{currency},1/1\n"
    return {"name": file, "data": base64.b64encode(text.encode()).decode()}


def cdr(number, days_ago, supplier, **fields):
    start_s = datetime.combine(TODAY - timedelta(days_ago), time(12, number), UTC).timestamp()
    times = {"setup_time": start_s, "start_time": start_s + 2, "end_time": start_s + (2 if fields else 602)}
    media = (
        {}
        if fields
        else {"codec_a": "PCMA/8000", "mos_avg": "4.3", "rtt_avg": "60000", "jitter_avg": "5", "loss_avg": "0"}
    )
    return {name: f"{value:.3f}" for name, value in times.items()} | {
        "call_id": f"{number}@sbc",
        "from_tag": "a",
        "sip_code": "200",
        "from": "sip:+33199001234@sbc",
        "pdd_ms": "1200",
        "to": f"sip:+44770090000{number}@sbc",
        "src_ip": ADDRESSES["buyer"],
        "dst_ip": ADDRESSES[supplier],
        **media,
        **fields,
    }


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    speed_up(monkeypatch)
    service = Service(tmp_path, "alpha")
    service.carrier.agent_config.write_text(ENERGY)
    service.start()
    try:
        for partner, direction, prices in (
            ("buyer", "incoming", {"prices": deck("ours.csv", NAME, "0.10", "EUR")}),
            ("cheap", "outgoing", {"their_prices": deck("old.csv", "GB cell", "0.10", "USD")}),
            ("dear", "outgoing", {"their_prices": deck("dear.csv", "Britain", "0.09", "EUR")}),
        ):
            service.request(
                "POST", "/v1/partners", {"partner": partner, "terms": {"first_day": str(TODAY - timedelta(9))}} | prices
            )
            trunk = {"partner": partner, "direction": direction, "address": [ADDRESSES[partner]]}
            service.request("POST", f"/v1/declared-trunks/{partner}-1", trunk)
        service.send(
            [
                cdr(1, 5, "cheap"),
                cdr(2, 1, "cheap"),
                cdr(3, 1, "dear"),
                cdr(3, 1, "cheap", sip_code="503", failed_attempt="1"),
            ]
        )
        until_equal(lambda: service.request("GET", "/v1/traffic?currency=USD")["total"]["cost"], "2.00")
        for days_ago, rate in ((3, "0.30"), (2, "0.40")):
            change = {
                "first_day": str(TODAY - timedelta(days_ago)),
                "their_prices": deck(f"{rate}.csv", "GB cell", rate, "USD"),
            }
            service.request("POST", "/v1/partners/cheap/rates", change | {"mode": "amend"})
        until_equal(lambda: service.request("GET", "/v1/traffic?currency=USD")["total"]["cost"], "5.00")
        yield service
    finally:
        service.stop()


async def test_the_four_questions(alpha, page, faults, tmp_path):
    analyst = Analyst(page)

    async def click(name):
        await page.get_by_role("link", name=name, exact=True).first.click()

    await page.goto(alpha.carrier.api_url)
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await analyst.sees("Balance")
    faults[:] = [fault for fault in faults if "401" not in fault]
    await click("Traffic")
    await analyst.sees("The cost excludes 5.00 USD", "excludes 2 of 3 answered calls")
    await click("Add exchange rates")
    (file := tmp_path / "eurofxref.csv").write_text(f"Date, USD, \n{TODAY - timedelta(8):%d %B %Y}, 2.0, \n")
    await page.get_by_label("eurofxref").set_input_files(file)
    await analyst.press("Import")
    await analyst.sees("1 EUR = 2.0 USD")

    await click("Traffic")
    await analyst.sees("\u22120.40\xa0EUR", "Energy by method")
    (row,) = csv.DictReader(io.StringIO((await analyst.download("CSV")).decode()))
    assert [row[name] for name in ("destination", "revenue", "cost", "margin")] == [f"'{NAME}", "3.00", "3.40", "-0.40"]
    assert (await analyst.download("Excel")).startswith(b"PK")
    await page.route("**/v1/traffic/losses*", lambda _: None, times=1)
    await click("Losses")
    await expect(page.get_by_role("link", name="Yesterday")).to_have_attribute("href", re.compile("view=losses"))
    await click("Yesterday")
    await analyst.sees("cheap's rate for +447 went from 0.1 to 0.3 USD", f"{TODAY - timedelta(3)} 00:00 UTC, 0.30.csv")
    await click("Last 7 days")
    await expect(page.get_by_label("Last day")).to_have_value(str(TODAY))
    await click(NAME)
    await expect(analyst.region("By supplier")).to_contain_text(
        re.compile(r"cheap3.*66\.7.*0\.12500.*dear1.*100\.0.*0\.09000")
    )

    await click("Calls")
    await expect(page.get_by_role("link", name="Today")).to_have_attribute("href", re.compile("view=calls"))
    await click("Today")
    await expect(page.get_by_label("First day")).to_have_value(str(TODAY))
    await page.get_by_label("Called or calling number").fill("+44 7700 900003")
    await analyst.press("Search")
    await analyst.sees(f"This number has no attempts on {TODAY.day} {TODAY:%b}")
    await analyst.press("Search all days")
    await analyst.sees("These are the attempts on any day that match the filters")
    await expect(page.locator("tbody tr")).to_have_count(2)
    await analyst.sees("503 Service Unavailable", "Answered, 600")
    assert "900003" not in page.url
    await page.get_by_role("row", name="Answered, 600").get_by_role("link", name="Details").first.click()
    await expect(page.get_by_role("heading", level=1)).to_contain_text("Call with")
    await analyst.sees("+447700900003", "503 Service Unavailable", "Answered, 600", "Rate per minute", "Voice quality")
    await expect(page.get_by_role("region", name="Calls").locator("tbody tr")).to_have_count(2)

    assert re.search(r"total +30.0 +3.00 +3.40 +-0.40", alpha.command("traffic", "--by", "supplier-trunk"))
    assert json.loads(alpha.command("traffic", "--json")) == alpha.request("GET", "/v1/traffic?by=destination")


async def test_three_clicks_lead_to_the_worst_call_and_its_cause(alpha, page, faults):
    noon_s = datetime.combine(TODAY - timedelta(1), time(13), UTC).timestamp()
    ends = {"to": "sip:+447700900009@sbc", "src_ip": ADDRESSES["buyer"], "dst_ip": ADDRESSES["dear"]}
    alpha.send([relayed_cdr(noon_s + 100 * loss, to_supplier=loss) | ends for loss in (10, 25, 15, 0)])
    until_equal(lambda: alpha.request("GET", "/v1/traffic")["total"]["answered"], 7)
    analyst = Analyst(page)
    await page.goto(alpha.carrier.api_url)
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await analyst.sees("Balance")
    faults[:] = [fault for fault in faults if "401" not in fault]

    await page.get_by_role("link", name="Traffic", exact=True).click()
    await page.get_by_role("region", name="Totals").get_by_role("link", name="% bad").click()
    rows = page.get_by_role("region", name="Calls", exact=True).locator("tbody tr")
    await expect(rows).to_contain_text(["loss 25", "loss 15", "loss 10"])
    await expect(rows).to_have_count(3)
    await rows.first.get_by_role("link", name="Details").last.click()
    await analyst.sees("Call with dear", "loss 25", "on the customer's account")

    # The loss was on the supplier's side, and one more call has no audio from it.
    mute = {"packets_b": "0", "octets_b": "0", "last_rtp_b": "1000", "last_rtp_a": "1060"}
    alpha.send([relayed_cdr(noon_s + 300) | ends | mute | {"on_hold_a": "0", "on_hold_b": "0"}])
    until_equal(lambda: alpha.request("GET", "/v1/traffic")["total"]["answered"], 8)
    for partner, figure, bad_calls in (("dear", "%", 4), ("dear", re.compile("^1$"), 4), ("buyer", "%", 1)):
        await page.goto(f"{alpha.carrier.api_url}/chains/{partner}-own/#/settlement?period={TODAY - timedelta(1)}")
        await page.get_by_role("table", name="Voice quality by partner").get_by_role("link", name=figure).click()
        await expect(rows).to_have_count(bad_calls)
        await expect(rows.first).to_contain_text("One-way audio")

    await page.goto(f"{alpha.carrier.api_url}/chains/dear-own/#/")
    await page.get_by_role("button", name="All", exact=True).click()
    await analyst.sees("not in these records")
    await analyst.sees("on the customer's account")
    await expect(page.get_by_role("main")).not_to_contain_text(re.compile(r"\b0\sWh"))
    await page.goto(f"{alpha.carrier.api_url}/#/energy")
    await page.get_by_role("link", name=str(TODAY.year - 1), exact=True).click()
    await analyst.sees(f"which have no reading: {TODAY.year - 1}-01, ")
    await expect(page.get_by_role("region", name="Energy by month").locator("tbody tr")).to_have_count(12)


async def test_filters_take_the_names_that_the_page_shows(alpha, page, faults):
    await asyncio.to_thread(alpha.request, "POST", "/v1/partners/dear/settings", {"title": "Dear Telecom Ltd"})
    analyst = Analyst(page)
    await page.goto(f"{alpha.carrier.api_url}/#/traffic?by=supplier")
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await analyst.sees("Dear Telecom Ltd")
    faults[:] = [fault for fault in faults if "401" not in fault]
    await page.locator("input[name=supplier]").fill("dear telecom")
    await page.locator("input[name=destination]").fill("mobile")
    await analyst.press("Apply")
    await expect(page.get_by_role("navigation", name="Active filters")).to_contain_text("Supplier: Dear Telecom Ltd")
    await expect(analyst.region("By supplier").locator("tbody tr")).to_contain_text(["Dear Telecom Ltd"])
    await expect(analyst.region("By supplier")).not_to_contain_text("cheap")
    await page.goto(f"{alpha.carrier.api_url}/#/add-partner")
    await page.get_by_role("link", name="invite it").click()
    await page.get_by_label("Invitation code").fill("ledgerd1abc")
    await analyst.press("Join")
    await expect(page.get_by_role("alert")).to_contain_text(
        re.compile("^(the )?(invalid )?invitation code", re.IGNORECASE)
    )
    faults[:] = [fault for fault in faults if "400" not in fault]
