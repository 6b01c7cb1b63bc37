"""Calls, their quality, and two records side by side, as an analyst or an operator uses them."""

import csv
import json
import re
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Page, Route, expect

from tests.browser.explorer_kit import show
from tests.browser.kit import BROWSER, DevNode, change_answers, serve_modules

pytestmark = BROWSER

RECORD = re.compile(r"#/record/([0-9a-f]{64})/(\d+)")


async def places(page: Page) -> list[tuple[str, int]]:
    """Return the records that a table shows, in its order."""
    links = await page.locator(".calls-table tbody a").evaluate_all("(all) => all.map((one) => one.hash)")
    return [(found[1], int(found[2])) for found in map(RECORD.match, links) if found]


def found_by(node: DevNode, query: str) -> list[tuple[str, int]]:
    return [(record["tx_id"], record["index"]) for record in node.client.get(f"/v1/records?{query}")["records"]]


async def test_filter_is_stored_in_the_url_and_restored_from_it(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    await show(page, node, "calls")
    assert await places(page) == found_by(node, "")
    await page.get_by_label("Leg").select_option("originating")
    await page.get_by_label("SIP response").fill("4xx")
    await page.get_by_text("More filters: quality, codec").click()
    await page.get_by_label("Codec").select_option("unknown")
    await page.get_by_role("button", name="Show", exact=True).click()
    await expect(page.locator(".filter-words")).to_have_text("originating · SIP 4xx · unknown")
    query = "leg=originating&sip=4xx&codec=unknown"
    assert page.url.endswith(f"#/calls?{query}")
    wanted = found_by(node, query)
    assert wanted
    assert await places(page) == wanted
    address = page.url
    await page.goto("about:blank")
    await page.goto(address)
    await expect(page.get_by_label("SIP response")).to_have_value("4xx")
    await expect(page.get_by_label("Codec")).to_have_value("unknown")
    assert await places(page) == wanted
    await page.get_by_role("link", name="Clear").click()
    await expect(page.locator(".filter-words")).to_have_text("all calls")


async def test_a_chain_with_older_calls_shows_its_last_week(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    newest = node.client.get("/v1/records?limit=1")
    # The node has no call that is older than a week, so the page is told of one.
    await page.route(re.compile(r"/v1/records\?until=[^&]+&limit=1$"), lambda route: route.fulfill(json=newest))
    first_day = datetime.fromtimestamp(newest["records"][0]["setup_ms"] / 1000, UTC).date() - timedelta(days=6)
    for view in ("quality", "calls"):
        async with page.expect_request(f"**/v1/records/figures?from={first_day}*"):
            await show(page, node, view)
        await expect(page.locator(".filter-words")).to_have_text(f"since {first_day}")
    await expect(page.get_by_role("link", name="CSV")).to_have_attribute(
        "href", f"v1/records/calls.csv?from={first_day}"
    )
    await page.get_by_role("link", name="All time").click()
    await expect(page.locator(".filter-words")).to_have_text("all calls")


async def test_a_query_over_the_time_limit_leaves_the_filter_usable(
    page: Page, node: DevNode, tx_ids: list[str], faults: list[str]
) -> None:
    problem = {"status": 503, "detail": "the query exceeded the time limit of 20 seconds. Choose a shorter period"}
    await page.route(
        re.compile(r"/v1/records/figures|mos_below"),
        lambda route: route.fulfill(status=503, json=problem, content_type="application/problem+json"),
    )
    await show(page, node, "calls")
    await expect(page.locator(".calls .sum")).to_contain_text("Totals are not available: the query exceeded")
    await show(page, node, "calls?mos_below=2")
    await expect(page.get_by_role("alert")).to_contain_text("Choose a shorter period")
    await expect(page.get_by_role("link", name="Last hour")).to_be_visible()
    faults.clear()


async def test_every_filter_of_the_node_is_in_the_form(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    parameters = node.client.get("/openapi.json")["paths"]["/v1/records"]["get"]["parameters"]
    names = {one["name"] for one in parameters} - {"order", "limit", "page"}
    await show(page, node, "calls")
    fields = await page.locator("form.filters [name]").evaluate_all("(all) => all.map((one) => one.name)")
    assert {name.removesuffix("_day").removesuffix("_hour") for name in fields} == names


async def test_date_filter_includes_the_whole_end_day_unless_a_time_is_given(
    page: Page, node: DevNode, tx_ids: list[str]
) -> None:
    """The end of a span is the beginning of the next day for the node; nobody writes it so."""
    await show(page, node, "calls")
    await page.get_by_label("From: day").fill("2026-11-21")
    await page.get_by_label("To: day").fill("2026-11-21")
    await page.get_by_role("button", name="Show", exact=True).click()
    await expect(page.locator(".filter-words")).to_have_text("2026-11-21")
    assert page.url.endswith("#/calls?from=2026-11-21&until=2026-11-22")
    await expect(page.get_by_label("To: day")).to_have_value("2026-11-21")
    await page.get_by_label("To: time").fill("18:30")
    await page.get_by_role("button", name="Show", exact=True).click()
    await expect(page.locator(".filter-words")).to_have_text("since 2026-11-21 until 2026-11-21 18:30")
    assert page.url.endswith("#/calls?from=2026-11-21&until=2026-11-21T18:30Z")
    await expect(page.locator("main")).to_contain_text("No final records match this filter.")


async def test_call_list_is_sorted_and_paged_like_the_api(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    await show(page, node, "calls")
    for name, order in (("Oldest", "oldest"), ("Worst MOS", "worst"), ("Newest", "newest")):
        await page.get_by_role("link", name=name).click()
        await expect(page.locator(".calls .choice [aria-current]")).to_have_text(name)
        assert await places(page) == found_by(node, f"order={order}")
    first = await places(page)
    await page.get_by_role("link", name="Next page").click()
    await expect(page.get_by_role("link", name="First page")).to_be_visible()
    assert await places(page) == found_by(node, "limit=1000")[100:200]
    await page.go_back()
    await expect(page.get_by_role("link", name="First page")).to_have_count(0)
    assert await places(page) == first


async def test_invalid_filter_shows_an_error_beside_it(
    page: Page, node: DevNode, tx_ids: list[str], faults: list[str]
) -> None:
    for view in ("calls", "quality"):
        await show(page, node, f"{view}?sip=9xx&zone=GB")
        await expect(page.get_by_role("alert")).to_contain_text("invalid SIP response code")
        await expect(page.get_by_label("SIP response")).to_have_attribute("aria-invalid", "true")
        await expect(page.get_by_label("SIP response")).to_have_accessible_description(re.compile("such as 4xx"))
        await expect(page.get_by_label("Grid zone")).to_have_value("GB")
    faults.clear()


async def test_download_uses_the_search_filter(page: Page, node: DevNode, tx_ids: list[str], tmp_path: Path) -> None:
    await show(page, node, "calls?leg=terminating")
    wanted = sorted(found_by(node, "leg=terminating&limit=1000"))
    for kind in ("CSV", "JSON lines"):
        async with page.expect_download() as download:
            await page.get_by_role("link", name=kind).click()
        path = tmp_path / (await download.value).suggested_filename
        await (await download.value).save_as(path)
        with path.open(newline="") as file:
            rows = list(csv.DictReader(file)) if kind == "CSV" else [json.loads(line) for line in file]
        assert sorted((row["tx_id"], int(row["index"])) for row in rows) == wanted


async def test_cells_that_look_like_formulas_stay_text(page: Page) -> None:
    await serve_modules(page)
    cells = ["=1+1", "+49", "-x", "@a", 'say "a, b"', "two\nlines", "a-b", "\t=1"]
    script = "async (cells) => (await import('./lib/components.js')).toCsv(cells.map((text) => ({ text, number: -5 })))"
    text = await page.evaluate(script, cells)
    rows = list(csv.DictReader(text.splitlines(keepends=True)))
    assert [row["text"] for row in rows] == ["'=1+1", "'+49", "'-x", "'@a", *cells[4:7], "'\t=1"]
    assert {row["number"] for row in rows} == {"-5"}


async def test_back_button_restores_scroll_position_and_focus(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    """It led to the top of the list, and whoever went through it began anew after each call."""
    await show(page, node, "calls")
    link = page.locator(".calls-table tbody a").nth(60)
    await link.scroll_into_view_if_needed()
    top = "(link) => link.getBoundingClientRect().top"
    before = await link.evaluate(top)
    assert await page.evaluate("scrollY") > 500
    await link.click()
    await expect(page.get_by_role("heading", level=1)).to_contain_text("Call record")
    assert await page.evaluate("scrollY") == 0
    await page.go_back()
    await expect(page.get_by_role("heading", level=1)).to_have_text("Calls")
    await expect(link).to_be_focused()
    await expect(page.locator(".calls .sum")).to_contain_text("records")
    assert abs(await link.evaluate(top) - before) <= 2
    await page.go_forward()
    await expect(page.get_by_role("heading", level=1)).to_contain_text("Call record")


async def test_quality_by_route_leads_to_its_hours_and_calls(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    await show(page, node, "quality?scale=g107,cq,narrowband")
    routes = node.client.get("/v1/records/figures?by=route")["groups"]["route"]["rows"]
    one = next(row for row in routes if row["leg"] == "originating")
    mos = next(mos for mos in one["mos"] if mos["method"] == "g107")
    row = page.get_by_role("row").filter(has=page.get_by_role("link", name="dev, originating"))
    cells = await row.get_by_role("cell").all_inner_texts()
    assert cells[1:6] == [
        f"{one['records']:,}",
        f"{100 * one['answered'] / one['records']:.0f}\N{NO-BREAK SPACE}%",
        f"{mos['count']:,}",
        f"{mos['sum_milli'] / mos['count'] / 1000:.2f}",
        f"{100 * mos['poor'] / mos['count']:.1f}\N{NO-BREAK SPACE}%",
    ]
    await row.get_by_role("link", name="dev, originating").click()
    await expect(page.get_by_role("columnheader", name="Hour, UTC")).to_be_visible()
    await expect(page.locator(".filter-words")).to_have_text("dev · originating")
    await page.go_back()
    await row.get_by_role("link", name=cells[4]).click()
    await expect(page.locator(".calls .choice [aria-current]")).to_have_text("Worst MOS")
    assert await places(page) == found_by(node, "carrier=dev&leg=originating&mos_method=g107&order=worst")


@pytest.mark.parametrize("by", ["carrier", "codec", "hour", "day"])
async def test_quality_table_is_shown_and_downloadable_for_each_grouping(
    page: Page, node: DevNode, tx_ids: list[str], by: str
) -> None:
    await show(page, node, "quality")
    await page.get_by_role("link", name=f"By {by}").click()
    table = page.get_by_role("table", name=f"Quality by {by}")
    await expect(table).to_be_visible()
    rows = node.client.get(f"/v1/records/figures?by={by}")["groups"][by]["rows"]
    assert await table.locator("tbody tr").count() == len(rows)
    async with page.expect_download() as download:
        await page.get_by_role("button", name="CSV").click()
    assert (await download.value).suggested_filename == f"quality-by-{by}.csv"


def answered(node: DevNode) -> dict[str, Any]:
    records: list[dict[str, Any]] = node.client.get("/v1/records?talk_above=60&limit=1")["records"]
    return records[0]


async def test_comparison_shows_differing_fields_and_billed_seconds(
    page: Page, node: DevNode, tx_ids: list[str], tmp_path: Path
) -> None:
    """The other carrier's clock is 3 s ahead, and it has the call 7 s longer."""
    mine = answered(node)
    path = f"/v1/records/{mine['tx_id']}/{mine['index']}"
    talk_ms = mine["end_ms"] - mine["answer_ms"]

    async def other(route: Route) -> None:
        found = node.client.get(path)
        found |= {"member_id": "=beta", "tx_id": "a" * 64, "index": 0}
        found["record"]["leg"] = "terminating"
        for name, later_ms in (("setup_ms", 3_000), ("answer_ms", 3_000), ("end_ms", 10_000)):
            found["record"][name] += later_ms
        await route.fulfill(json=found)

    await page.route(f"**/v1/records/{'a' * 64}/0", other)
    await show(page, node, f"compare/{mine['tx_id']}/{mine['index']}/{'a' * 64}/0")
    billed = [-(-talk_ms // 1000), -(-(talk_ms + 7_000) // 1000)]
    assert await page.locator(".bill .value").all_inner_texts() == [
        f"{billed[0]} s billed",
        f"{billed[1]} s billed",
        "7 s",
    ]
    differing = await page.locator("tr.differs th").all_inner_texts()
    assert [name.partition(" differs")[0] for name in differing] == ["Duration", "Ended, UTC"]
    await expect(page.locator("main")).to_contain_text("=beta's clock is 3\N{NO-BREAK SPACE}s ahead of dev's.")
    await page.get_by_role("link", name="Per minute").click()
    minutes = [-(-seconds // 60) * 60 for seconds in billed]
    await expect(page.locator(".bill .value").first).to_have_text(f"{minutes[0]:,} s billed")
    async with page.expect_download() as download:
        await page.get_by_role("button", name="CSV").click()
    path_here = tmp_path / "sides.csv"
    await (await download.value).save_as(path_here)
    assert path_here.read_text().partition("\n")[0] == "field,dev,'=beta,differs"


async def test_the_other_record_is_found_by_its_place_its_receipt_or_its_time(
    page: Page, node: DevNode, tx_ids: list[str], tmp_path: Path
) -> None:
    mine = answered(node)
    here = f"compare/{mine['tx_id']}/{mine['index']}"

    def be_of_another(found: Any) -> Any:
        return found | {"records": [record | {"member_id": "beta", "leg": "transit"} for record in found["records"]]}

    await page.route(re.compile(r"/v1/records\?"), lambda route: _changed(route, be_of_another))
    await show(page, node, f"record/{mine['tx_id']}/{mine['index']}")
    await page.get_by_role("link", name="Compare with the other carrier's record").click()
    # What is most like it is the very same record, given another name on its way.
    await page.get_by_role("link", name="Side by side").first.click()
    await expect(page.get_by_role("heading", level=1)).to_have_text("Two records, side by side")
    assert page.url.endswith(f"#/{here}/{mine['tx_id']}/{mine['index']}")
    await expect(page.locator("main")).to_contain_text("No relevant differences.")
    place = f"{tx_ids[1]}/3"
    await show(page, node, here)
    await page.get_by_label("Transaction ID").fill("my record")
    await page.get_by_role("button", name="Compare").click()
    await expect(page.get_by_role("alert")).to_contain_text("64 hexadecimal digits, a slash and a number")
    await page.get_by_label("Transaction ID").fill(f"at {place}.")
    await page.get_by_role("button", name="Compare").click()
    await expect(page).to_have_url(re.compile(f"{here}/{place}$"))
    (tmp_path / "receipt.json").write_bytes(node.client.get_bytes(f"/v1/records/{place}/receipt"))
    await show(page, node, here)
    await page.get_by_label("or the receipt").set_input_files(tmp_path / "receipt.json")
    await expect(page).to_have_url(re.compile(f"{here}/{place}$"))


async def _changed(route: Route, change: Any) -> None:
    response = await route.fetch()
    await route.fulfill(response=response, json=change(await response.json()))


async def test_billed_seconds_are_rounded_up_to_the_billing_increment(page: Page) -> None:
    await serve_modules(page)
    script = """async (cases) => {
        const { billedIn, readBilling } = await import("./calls/compare.js");
        return cases.map(([ms, name]) => billedIn(ms, readBilling(name)));
    }"""
    cases = [
        *[(0, "60/60", 0), (1, "1/1", 1), (1_000, "1/1", 1), (1_001, "1/1", 2), (2_000, "6/6", 6)],
        *[
            (30_000, "30/6", 30),
            (30_001, "30/6", 36),
            (59_000, "60/1", 60),
            (61_500, "60/1", 62),
            (60_001, "60/60", 120),
        ],
    ]
    assert await page.evaluate(script, [case[:2] for case in cases]) == [case[2] for case in cases]


STANDING: list[tuple[dict[str, Any], str]] = [
    ({"sync": {"state": "stalled"}, "pool_records": 12}, "This node has stalled. No new final block since"),
    ({"sync": {"state": "alone"}}, "too few producers are connected"),
    ({"final_age_ms": 3_600_000}, "This node has stalled. No new final block since"),
    ({"sync": {"state": "syncing", "behind_blocks": 1200}}, "This node is catching up. It is 1,200 blocks behind"),
    ({"is_disk_full": True}, "This node's disk is full."),
    ({"is_store_damaged": True}, "This node's data is corrupted."),
    ({"head_ahead_ms": 86_400_000}, "ahead of this node's clock"),
    ({"has_second_node": True}, "A second node is using this node's key."),
    ({"oldest_call_age_ms": 900_000}, "Calls are stuck."),
    ({"bans": [{"member_id": "beta", "remaining_ms": 540_000}]}, "beta sent invalid messages, and is banned for"),
    ({"banned_by": ["beta"], "sync": {"state": "alone"}}, "This node is banned by beta"),
    ({"full_links": ["beta"]}, "A network link is full. Data to or from beta is queued"),
    (
        {"slow_votes": {"round_ms": 3_100, "slots_per_block": 4, "cause": "network"}},
        "Votes are slow. They take 3,100 ms",
    ),
    ({"disk_sync_ms": 1_500}, "This node's disk is slow."),
]


@pytest.mark.parametrize(("change", "said"), STANDING)
async def test_unhealthy_node_shows_a_warning_on_every_view(
    page: Page, node: DevNode, tx_ids: list[str], change: dict[str, Any], said: str
) -> None:
    def worsen(status: Any) -> Any:
        sync = status["sync"] | change.get("sync", {})
        return status | change | {"sync": sync}

    await change_answers(page, worsen, "/v1/status")
    for path in ("", "calls", "members"):
        await show(page, node, path)
        await expect(page.locator("#standing")).to_contain_text(said)
        await expect(page.locator("#live")).to_have_text("fault")


async def test_idle_chain_has_not_stalled_while_its_first_blocks_after_a_stop_await_finality(page, node, tx_ids):
    unfinal_blocks = 10

    def after_a_stop(status):
        slot = status["final"]["slot"] + 1_000_000
        head = status["head"] | {"slot": slot, "height": status["final"]["height"] + unfinal_blocks}
        return status | {"slot": slot, "head": head, "final_age_ms": 3_600_000, "pool_records": 0}

    await change_answers(page, after_a_stop, "/v1/status")
    await show(page, node, "calls")
    await expect(page.locator("#standing")).to_contain_text("This node has stalled.")
    unfinal_blocks = 3
    await expect(page.locator("#standing")).to_be_empty(timeout=30_000)


async def test_synced_node_shows_no_warning(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    async with page.expect_response("**/v1/status"):
        await show(page, node, "calls")
    await expect(page.locator("#live")).to_have_text("live")
    await expect(page.locator("#standing")).to_be_empty()


async def test_unreachable_node_is_reported_and_recovers(
    page: Page, node: DevNode, tx_ids: list[str], faults: list[str]
) -> None:
    await show(page, node, "calls")
    await expect(page.locator("#live")).to_have_text("live")
    await page.route("**/v1/**", lambda route: route.abort("connectionrefused"))
    look = "document.dispatchEvent(new Event('visibilitychange'))"
    await page.evaluate(look)
    await expect(page.locator("#standing")).to_contain_text("This node cannot be reached. Showing data as of")
    # What was there is still to be read.
    await expect(page.locator(".calls-table")).to_be_visible()
    await page.unroute("**/v1/**")
    await page.evaluate(look)
    await expect(page.locator("#standing")).to_be_empty()
    faults.clear()


DATES = [
    ("2026-11-21", "from=2026-11-21&until=2026-11-22"),
    ("21.11.2026", "from=2026-11-21&until=2026-11-22"),
    ("21/11/2026", "from=2026-11-21&until=2026-11-22"),
    ("21 Nov 2026", "from=2026-11-21&until=2026-11-22"),
    ("November 21, 2026", "from=2026-11-21&until=2026-11-22"),
    ("2026-11", "from=2026-11-01&until=2026-12-01"),
    ("2026-11-21 18:30", "from=2026-11-21T18:30Z&until=2026-11-21T18:31Z"),
]


async def test_searching_for_a_date_opens_the_calls_of_that_date(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    """It "looked like a telephone number"."""
    await show(page, node)
    for text, query in DATES:
        await page.get_by_role("searchbox").fill(text)
        await page.keyboard.press("Enter")
        await expect(page).to_have_url(f"{node.url}/#/calls?{query}")
    await page.get_by_role("searchbox").fill("10/12/2026")
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("link", name="Calls on 10 December 2026")).to_be_visible()
    await page.get_by_role("link", name="Calls on 12 October 2026").click()
    await expect(page).to_have_url(f"{node.url}/#/calls?from=2026-10-12&until=2026-10-13")


async def test_offline_carrier_is_not_shown_as_voting(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    """The carrier was in the voting set, so "Votes: yes" stood beside it, though its node had been down for hours."""
    final = node.client.get("/v1/head")["final"]["height"]

    def be_silent(found: Any) -> Any:
        one = found["turns"]["producers"][0]
        heights = {"down": 1, "new": None, "up": found["final"]["height"]}
        found["turns"]["producers"] = [
            one | {"member_id": name, "last_vote_height": height, "missed": 77} for name, height in heights.items()
        ]
        return found | {"final": found["final"] | {"height": final + 10}}

    await change_answers(page, be_silent, "/v1/explore")
    await show(page, node)
    rows = page.locator("[aria-labelledby=turns] tbody tr")
    await expect(rows.nth(0)).to_contain_text("no votes since block 2")
    await expect(rows.nth(1)).to_contain_text("none seen yet")
    await expect(rows.nth(0)).to_contain_text("77")
    await expect(page.locator("[aria-labelledby=turns]")).to_contain_text("Elections do not reset these counts")


async def test_member_views_show_when_a_producer_stopped_voting(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    def be_silent(found: Any) -> Any:
        found["at"]["height"] += 10
        return found

    await change_answers(page, be_silent, "/v1/producers")
    for path in ("members", "member/dev"):
        await show(page, node, path)
        await expect(page.locator("main")).to_contain_text("no votes since block")


async def test_overview_loads_when_call_statistics_are_unavailable(
    page: Page, node: DevNode, tx_ids: list[str], faults: list[str]
) -> None:
    """An operator needs the rest of it all the more."""
    problem = {"status": 503, "detail": "the table of records is damaged, and made anew"}
    await page.route(
        "**/v1/records/figures*",
        lambda route: route.fulfill(status=503, json=problem, content_type="application/problem+json"),
    )
    await show(page, node)
    await expect(page.locator(".tile").first).to_be_visible()
    await expect(page.get_by_text("Call statistics are not available: the table of records is damaged")).to_be_visible()
    await page.unroute("**/v1/records/figures*")
    await page.get_by_role("button", name="All", exact=True).click()
    await expect(page.locator("dl.stats")).to_contain_text("all calls")
    faults.clear()
