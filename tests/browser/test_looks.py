"""The explorer on a phone, at 200 % zoom, in dark mode, by keyboard and in other locales."""

import asyncio
import json
import re
from typing import Any

import pytest
from playwright.async_api import Browser, Page, Route, expect

from tests.browser.explorer_kit import show, views
from tests.browser.kit import BROWSER, HIDDEN_CELLS, LONG, DevNode, change_answers, close_page, serve_modules

pytestmark = BROWSER

BELOW_THE_BAR = """
() => {
    const bar = document.querySelector(".top");
    if (bar.contains(document.activeElement)) return null;
    return document.activeElement.getBoundingClientRect().top - bar.getBoundingClientRect().bottom;
}
"""


@pytest.mark.parametrize("width", [320, 360, 640])
async def test_tables_and_tabs_fit_narrow_viewports(page: Page, node: DevNode, tx_ids: list[str], width: int) -> None:
    """Of seven columns a phone showed three, the others by scrolling within the table; 640 is a laptop at 200 %."""
    await page.set_viewport_size({"width": width, "height": 780})
    await change_answers(page, lambda found: json.loads(json.dumps(found).replace('"dev"', f'"{LONG}"')))
    for path in [*views(tx_ids), "own", "verify", "call"]:
        await show(page, node, path)
        assert await page.evaluate(HIDDEN_CELLS) == [], path
        assert await page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0, path
        tabs = page.locator(".tabs")
        assert await tabs.evaluate("(tabs) => tabs.scrollWidth - tabs.clientWidth") <= 0, path


async def test_rows_on_a_phone_label_their_cells(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    await page.set_viewport_size({"width": 360, "height": 780})
    await show(page, node, "blocks")
    cells = page.get_by_role("table").get_by_role("row").last.get_by_role("cell")
    script = "(cells) => cells.map((cell) => getComputedStyle(cell, '::before').content.slice(1, -1))"
    await expect(cells).to_have_count(7)
    heads = await page.get_by_role("columnheader").all_inner_texts()
    assert await cells.evaluate_all(script) == heads


async def test_long_word_does_not_widen_the_page(page: Page, node: DevNode, faults: list[str]) -> None:
    await page.set_viewport_size({"width": 360, "height": 780})
    await show(page, node, f"member/{'a' * 200}")
    await expect(page.get_by_role("alert")).to_contain_text("a" * 200)
    assert await page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0
    faults.clear()


async def test_file_inputs_are_wide_enough_to_show_the_file_name(page: Page, node: DevNode) -> None:
    """On a tablet there was room for "N…n"."""
    await show(page, node, "verify")
    for width in (360, 768, 1001):
        await page.set_viewport_size({"width": width, "height": 780})
        widths = await page.locator("[type=file]").evaluate_all("(fields) => fields.map((field) => field.offsetWidth)")
        assert min(widths) > 210


async def test_panels_appear_only_after_their_data_has_loaded(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    """Empty ones were there first, and pushed one another down the page as they filled."""
    may_come = asyncio.Event()

    async def be_late(route: Route) -> None:
        await may_come.wait()
        await route.continue_()

    await page.route("**/v1/explore", be_late)
    async with page.expect_request("**/v1/explore"):
        await page.goto(node.url)
    await expect(page.locator("main")).to_contain_text("Loading")
    await expect(page.locator(".panel")).to_have_count(0)
    may_come.set()
    await expect(page.locator(".panel")).to_have_count(6)


async def test_selection_causes_no_layout_shift(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    await show(page, node)
    places = "(all) => all.map((one) => Math.round(10 * one.getBoundingClientRect().left))"
    for group, chosen in ((".tabs a", "Governance"), (".choice button", "Last 24 hours")):
        before = await page.locator(group).evaluate_all(places)
        await page.locator(group).get_by_text(chosen).click()
        assert await page.locator(group).evaluate_all(places) == before
        await show(page, node)


async def test_zone_share_bars_add_up_to_100_percent(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    """The first zone's bar was full, whatever its share."""
    await show(page, node)
    await page.get_by_role("button", name="All", exact=True).click()
    await expect(page.locator(".share")).not_to_have_count(0)
    shares = await page.locator(".share > span").evaluate_all(
        "(bars) => bars.map((bar) => parseFloat(bar.style.width))"
    )
    assert len(shares) > 1
    assert sum(shares) == pytest.approx(100, abs=0.1 * len(shares))


@pytest.mark.parametrize(("producers", "colours"), [(8, 8), (21, 1)])
async def test_no_two_producers_share_a_colour(
    page: Page, node: DevNode, tx_ids: list[str], producers: int, colours: int
) -> None:
    """The ninth had that of the first. Where there are too few, no colour says whose a slot is."""

    def be_many(found: Any) -> Any:
        names = [f"member-{place}" for place in range(producers)]
        for seats in (found, found["turns"]):
            seats["producers"] = [seats["producers"][0] | {"member_id": name} for name in names]
        found["slots"] = [{"slot": place, "member_id": name, "height": 1} for place, name in enumerate(names)]
        return found

    await change_answers(page, be_many, "/v1/explore")
    await show(page, node)
    script = "(all) => new Set(all.map((one) => getComputedStyle(one).backgroundColor)).size"
    assert await page.locator(".slots li").evaluate_all(script) == colours
    await expect(page.locator("td .key")).to_have_count(producers if producers == colours else 0)


async def test_current_minute_looks_different_from_past_ones(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    """It has begun only: as a bar like the others it said, each minute anew, that there were hardly any calls left."""
    await show(page, node)
    bars = page.locator(".chart.rate g")
    await expect(bars).to_have_count(60)
    await expect(bars.last.locator("title")).to_have_text(re.compile(r"^\d\d:\d\d UTC: [\d,]+ records? so far$"))
    fills = await page.locator(".chart.rate .bar").evaluate_all(
        "(bars) => bars.map((bar) => getComputedStyle(bar).fill)"
    )
    assert fills.count(fills[-1]) == 1


async def test_an_empty_chain_shows_no_empty_figures(page: Page, node: DevNode) -> None:
    def be_empty(found: Any) -> Any:
        for bucket in found["minutes"] + found["hours"]:
            bucket |= {"records": 0, "void": 0}
        return found | {"slots": [], "blocks": []}

    await change_answers(page, be_empty, "/v1/explore")
    await show(page, node)
    await expect(page.locator("main")).to_contain_text("0 in the last hour")
    await expect(page.locator("main")).not_to_contain_text("Last 0 slots")
    await expect(page.locator(".chart.rate, .slots")).to_have_count(0)
    await expect(page.get_by_text("By hour")).to_have_count(0)


async def test_count_of_one_is_singular(page: Page, node: DevNode) -> None:
    [tx_id] = node.submit_records(1, seed=91)
    await show(page, node, f"tx/{tx_id}")
    await expect(page.locator("dl.facts")).to_contain_text(re.compile(r"1 record(?!s)"))


async def test_durations_do_not_round_up_to_the_next_unit(page: Page) -> None:
    """There were 1000 ms and 60.0 s."""
    await serve_modules(page)
    script = (
        "async (all) => { const { duration } = await import('./lib/format.js'); return all.map((ms) => duration(ms)); }"
    )
    told = await page.evaluate(script, [0, 999.7, 1000, 59_990, 60_000, 3_599_999, 3_600_000])
    expected = ["0 s", "999 ms", "1.0 s", "59.9 s", "1 min 00 s", "59 min 59 s", "1 h 00 min"]
    assert [text.replace("\N{NO-BREAK SPACE}", " ") for text in told] == expected


async def test_table_times_are_in_utc_regardless_of_the_browser_time_zone(
    browser: Browser, node: DevNode, tx_ids: list[str]
) -> None:
    """They were in the reader's, beside charts in UTC, and a block of last week had the time of day alone."""
    context = await browser.new_context(timezone_id="America/New_York")
    page = await context.new_page()

    def be_old(found: Any) -> Any:
        found["blocks"][-1]["time_ms"] = 1_700_000_000_000
        return found

    await page.route("**/v1/events", lambda route: route.abort())
    await change_answers(page, be_old, "/v1/explore/blocks?count=50")
    await show(page, node, "blocks")
    await expect(page.get_by_role("columnheader").nth(1)).to_have_text("Time, UTC")
    newest, *_, oldest = await page.locator("tbody time").all()
    moment = str(await newest.get_attribute("datetime"))
    await expect(newest).to_contain_text(moment[11:19])
    await expect(oldest).to_have_text("2023-11-14 22:13:20")
    await close_page(page)


async def test_latest_block_has_no_next_link_until_a_new_block_arrives(
    page: Page, node: DevNode, tx_ids: list[str]
) -> None:
    head = node.client.get("/v1/head")["head"]["height"]
    await show(page, node, f"block/{head}")
    neighbours = page.get_by_role("navigation", name="Adjacent blocks")
    await expect(neighbours).to_contain_text("latest block")
    await expect(neighbours.get_by_role("link")).to_have_count(1)
    # It comes by itself.
    node.submit_records(1, seed=92)
    await expect(neighbours.get_by_role("link", name=f"{head + 1:,}", exact=True)).to_be_visible()


async def test_proof_requested_by_keyboard_receives_focus(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    """The button went, and the focus with it: nothing was read to whoever does not see the proof."""
    await show(page, node, f"record/{tx_ids[0]}/0")
    await page.get_by_role("button", name="Verify in this browser").focus()
    await page.keyboard.press("Enter")
    await expect(page.locator(".proof .said")).to_be_visible()
    await expect(page.get_by_role("button", name="Verify in this browser")).to_have_count(0)
    await expect(page.locator(".proof")).to_be_focused()
    await page.keyboard.press("Tab")
    await expect(page.get_by_label("Trusted genesis hash")).to_be_focused()


async def test_focused_element_is_not_hidden_by_the_bar(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    await show(page, node)
    await page.get_by_role("link", name="Metrics").focus()
    found = []
    while found[-1:] != [None]:
        await page.keyboard.press("Shift+Tab")
        found.append(await page.evaluate(BELOW_THE_BAR))
    assert min(found[:-1]) >= 0


async def test_dark_theme_applies_before_the_modules_load(page: Page, node: DevNode, faults: list[str]) -> None:
    """It was light until the modules had come, one after another."""
    await page.emulate_media(color_scheme="dark")
    await page.route("**/explorer/app.js", lambda route: route.abort())
    await page.goto(node.url)
    assert await page.evaluate("getComputedStyle(document.body).backgroundColor") == "rgb(12, 19, 26)"
    faults.clear()


async def test_dark_page_prints_with_dark_text(page: Page, node: DevNode) -> None:
    """Browsers print no backgrounds: the letters were light, on white."""
    await page.emulate_media(color_scheme="dark", media="print")
    await show(page, node)
    assert await page.evaluate("getComputedStyle(document.body).color") == "rgb(23, 32, 43)"


async def test_slots_stay_visible_in_forced_colours_mode(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    await page.emulate_media(forced_colors="active")
    await show(page, node)
    script = "(all) => new Set(all.map((one) => getComputedStyle(one).backgroundColor)).size"
    assert await page.locator(".slots li:not(.empty), .panel").evaluate_all(script) == 2


async def test_unreachable_node_shows_a_readable_error(page: Page, node: DevNode, faults: list[str]) -> None:
    await page.route("**/v1/**", lambda route: route.abort("connectionrefused"))
    await show(page, node, "blocks")
    alert = page.get_by_role("alert")
    await expect(alert).to_have_text("The node is not responding.Retrying automatically.")
    faults.clear()


@pytest.mark.parametrize("scheme", ["light", "dark"])
async def test_fields_contrast_with_their_background(page: Page, node: DevNode, scheme: Any) -> None:
    """WCAG 2.2, 1.4.11: the edge of a field has a contrast of 3 to 1."""

    def light(colour: str) -> float:
        parts = [int(part) / 255 for part in re.findall(r"\d+", colour)[:3]]
        red, green, blue = (part / 12.92 if part <= 0.04045 else ((part + 0.055) / 1.055) ** 2.4 for part in parts)
        return 0.2126 * red + 0.7152 * green + 0.0722 * blue

    await page.emulate_media(color_scheme=scheme)
    await show(page, node, "verify")
    for field in await page.locator("input").all():
        edge, around = await field.evaluate(
            "(field) => [getComputedStyle(field).borderTopColor,"
            " getComputedStyle(field.closest('.panel, .top')).backgroundColor]"
        )
        dark, bright = sorted([light(edge), light(around)])
        assert (bright + 0.05) / (dark + 0.05) >= 3
