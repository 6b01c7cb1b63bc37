"""A count leads to exactly the calls that it counts, also if they are older than the default period."""

import random
import re
import time
from datetime import UTC, datetime
from urllib.parse import parse_qsl

import pytest
from playwright.async_api import expect

from tests.browser.chain.test_fresh_pages import govern
from tests.browser.explorer_kit import show
from tests.browser.kit import BROWSER, running_node
from tests.kits.waiting import wait_out_month_end, wait_until

pytestmark = BROWSER
DAY_S = 86_400
CALLS = 60
MOS_VALUES = [None, "2.5", "3.597", "3.6", "4.3"]
LINKS = "(links) => links.map((link) => [link.getAttribute('href').slice(2), link.textContent])"
ROWS = """(rows) => rows.map((row) => ({
    links: [...row.querySelectorAll("a")].map((link) => link.getAttribute("href").slice(2)),
    cells: [...row.cells].map((cell) => cell.textContent),
}))"""


@pytest.fixture(scope="module")
def chain(tmp_path_factory):
    """A node with a service level, and the start and MOS of each of its calls, which span 20 days."""
    wait_out_month_end()
    chance = random.Random(1)
    now_s = int(time.time())
    calls = [
        (
            now_s - 60 - chance.choice([0, 1, 9, 20]) * DAY_S - chance.randrange(7_200) * (number > 9),
            MOS_VALUES[number % 5],
        )
        for number in range(CALLS)
    ]
    cdrs = [
        {
            "call_id": str(number),
            "from_tag": "1",
            "sip_code": "200",
            "start_time": str(start_s),
            "end_time": str(start_s + 30),
        }
        | ({"mos_avg": mos} if mos else {})
        for number, (start_s, mos) in enumerate(calls)
    ]
    with running_node(tmp_path_factory.mktemp("counts") / "data") as node:
        govern(
            node.url, node.token, node.home, "level", "propose", "good", "mos < 3.6", "--max", "2%", "--after-days", "0"
        )
        wait_until("the level applies", lambda: node.client.get("/v1/governance")["levels"])
        node.client.submit(cdrs, path="/v1/ingest/kamailio")
        wait_until("final", lambda: node.client.get("/v1/records/figures")["total"]["records"] == CALLS)
        yield node, calls


async def count_listed(page, node, path):
    await show(page, node, path)
    return await page.locator("main tbody tr").count()


async def test_totals_of_the_overview_and_a_member_list_all_their_calls(page, chain):
    node, _ = chain
    for period in ("Last hour", "Last 24 hours", "All"):
        await show(page, node)
        await page.get_by_role("button", name=period, exact=True).click()
        await expect(page.locator("dl.stats dd").first).to_contain_text(period.lower().replace("all", "all calls"))
        counted = await page.locator("dl.stats a").first.get_attribute("href")
        await expect(page.get_by_role("link", name="Show calls")).to_have_attribute("href", counted)
        for path, text in await page.locator("dl.stats a").evaluate_all(LINKS):
            assert await count_listed(page, node, path) == int(text)
    assert int(text) == CALLS
    await show(page, node, "member/dev")
    ((path, _),) = await page.get_by_role("link", name="recorded calls").evaluate_all(LINKS)
    days = await page.get_by_role("region", name="Calls by day").locator("tbody tr").evaluate_all(ROWS)
    assert await count_listed(page, node, path) == CALLS == sum(int(day["cells"][1]) for day in days)
    for day in days:
        assert await count_listed(page, node, day["links"][0]) == int(day["cells"][1])


@pytest.mark.parametrize("by", ["day", "hour", "carrier", "codec"])
async def test_groups_lead_to_their_calls_even_if_the_period_cuts_them(page, chain, by):
    node, calls = chain
    starts = sorted(start_s for start_s, _ in calls)
    period = f"from={starts[5] * 1000}&until={starts[-9] * 1000}"
    for view, table in (("quality", "Quality by"), ("energy", "Energy by")):
        await show(page, node, f"{view}?{period}&by={by}")
        rows = await page.get_by_role("region", name=table).locator("tbody tr").evaluate_all(ROWS)
        assert sum(int(row["cells"][1]) for row in rows) == sum(starts[5] <= start_s < starts[-9] for start_s in starts)
        for row in (rows[0], rows[-1]):
            query = row["links"][0].partition("?")[2]
            filters = "&".join(f"{name}={value}" for name, value in parse_qsl(query) if name != "by")
            assert await count_listed(page, node, f"calls?{filters}") == int(row["cells"][1])
            for path in row["links"][1:]:
                assert await count_listed(page, node, path) == int(row["cells"][3])


async def test_counts_of_service_levels_and_rules_list_their_calls(page, chain):
    node, _ = chain
    for view in ("governance?view=levels", "governance?rule=mos%3C3.6&month=all"):
        await show(page, node, view)
        links = page.get_by_title("List these calls")
        await expect(links.first).to_be_visible()
        for path, text in await links.evaluate_all(LINKS):
            assert await count_listed(page, node, path) == int(text)


async def test_level_page_ranks_own_calls_for_a_private_token(page, chain, faults):
    """The level's page asks for a token with the private role, and then has every covered call in each ranking."""
    node, _ = chain
    await show(page, node, "governance?view=levels")
    covered = await page.get_by_title("List these calls").first.inner_text()
    await page.get_by_role("link", name="Find the cause of your own bad calls").click()
    await page.get_by_label("Token with the private role").fill(node.token)
    await page.get_by_role("button", name="Analyse").click()
    await expect(page.get_by_role("heading", name="Gateways")).to_be_visible()
    for name in ("Gateways", "Codecs", "Days"):
        rows = await page.get_by_role("region", name=name).locator("tbody tr").evaluate_all(ROWS)
        assert sum(int(row["cells"][1]) for row in rows) == int(covered)
    assert "401" in faults.pop()


async def test_worst_order_says_what_it_leaves_out_and_shows_exact_figures(page, chain):
    node, _ = chain
    assert await count_listed(page, node, "calls?from=1970-01-01&order=worst") == 48
    assert {text.split()[0] for text in await page.locator("td:last-child").all_inner_texts()} == {
        "2.50", "3.597", "3.60", "4.30",
    }  # fmt: skip
    await expect(page.locator("td:last-child").first).to_contain_text("band")
    await expect(page.locator("td[data-column=Energy]").first).to_contain_text("Wh")
    await expect(page.locator(".sum")).to_contain_text("leaves out 12 calls without a MOS.")
    ((path, _),) = await page.locator(".sum .note a").evaluate_all(LINKS)
    assert await count_listed(page, node, path) == 12
    await show(page, node, "quality?from=1970-01-01")
    ((path, _),) = await page.get_by_title("List these calls").evaluate_all(LINKS)
    assert await count_listed(page, node, path) == 24


async def test_time_without_a_day_is_on_the_other_day_or_today(page, node):
    now = datetime.now(UTC)
    await page.clock.set_fixed_time(now)
    for query, day in (("", f"{now:%Y-%m-%d}"), ("?until=2026-11-22", "2026-11-21")):
        await show(page, node, f"calls{query}")
        await page.get_by_label("From: time").fill("10:15")
        await page.get_by_role("button", name="Show", exact=True).click()
        await expect(page).to_have_url(re.compile(f"from={day}T10:15Z"))
