"""Pages follow the chain without a reload, and say when their data is from."""

import re
import time
from collections import Counter
from datetime import UTC, datetime

from harness.local_processes import stop_all
from harness.warm_start import run_program
from playwright.async_api import expect

from tests.browser.explorer_kit import show
from tests.browser.kit import BROWSER, running_node
from tests.integration.cluster_kit import Feeder, running_cluster
from tests.kits.waiting import wait_out_month_end
from tests.ledgerd.governance.levels.rated_calls import post_rated_calls

pytestmark = BROWSER
CHECK_NOW = "document.dispatchEvent(new Event('visibilitychange'))"


def govern(url, token, home, *arguments):
    access = ["--node", url, "--token", token, "--governance-key", home / "govern.pem"]
    done = run_program("ledgerd.cli.ledgerctl", *arguments, *access)
    assert done.returncode == 0, done.stderr


async def test_votes_and_a_stall_appear_without_a_reload(page, faults, tmp_path):
    with running_cluster(tmp_path / "net") as (cluster, nodes):

        def sign(number, *arguments):
            govern(nodes[number].url, nodes[number].place.token, nodes[number].place.home, *arguments)

        await show(page, nodes[0])
        sign(1, "rule", "propose", "poor", "mos < 3.6", "--flag", "--after-days", "7")
        await expect(page.get_by_text("1 vote awaits the approval of alpha")).to_be_visible()
        await page.get_by_role("link", name="Review").click()
        await page.get_by_label("Condition").fill("mos <")
        vote = page.locator("article").filter(has_text="Decision")
        vote_id = await vote.locator("h3 code").inner_text()
        sign(2, "approve", vote_id)
        await expect(vote).to_contain_text("Approved bybeta, gamma")
        sign(0, "approve", vote_id)
        await expect(vote).to_contain_text("Waiting forits earliest dateNot before")
        await expect(page.get_by_label("Condition")).to_have_value("mos <")
        await expect(page.get_by_label("Condition")).to_be_focused()

        stop_all(nodes[2:])
        Feeder(cluster).send(nodes[0])
        stalled = re.compile(r"This node has stalled\..*(gamma and delta|delta and gamma) are not connected")
        await expect(page.locator("#standing")).to_contain_text(stalled, timeout=60_000)
        await page.goto("about:blank")


async def test_overview_and_service_levels_follow_new_calls(page, tmp_path):
    wait_out_month_end()
    with running_node(tmp_path / "data") as node:
        terms = "good-calls", "mos < 3.6", "--max", "2%", "--after-days", "0"
        govern(node.url, node.token, node.home, "level", "propose", *terms)
        await show(page, node)
        post_rated_calls(node.client, good=17, bad=8)
        await expect(page.locator(".tile").nth(3).locator(".value")).to_have_text("25")
        await expect(page.locator("dl.stats dd a").first).to_have_text("25", timeout=8_000)
        await page.get_by_role("link", name="Show service levels").click()
        await page.get_by_text("dev by day", exact=True).click()
        post_rated_calls(node.client, good=0, bad=5)
        row = page.get_by_role("region", name="good-calls by member").locator("tbody tr")
        await expect(row).to_have_text(re.compile(r"dev\s*30\s*13\s*43.33"))
        await expect(page.get_by_role("region", name="good-calls of dev by day")).to_be_visible()
        await page.goto("about:blank")


async def test_banner_gives_the_time_of_the_data_not_of_the_last_status(page, node, tx_ids, faults):
    loaded_s = int(time.time())
    loaded = f"{datetime.fromtimestamp(loaded_s, UTC):%H:%M:%S} UTC"
    await page.clock.set_fixed_time(loaded_s)
    await show(page, node, "calls")
    await expect(page.locator("#as-of")).to_contain_text(loaded)
    await page.clock.set_fixed_time(loaded_s + 600)
    async with page.expect_response("**/v1/producers"):
        await page.evaluate(CHECK_NOW)
    await page.route("**/v1/**", lambda route: route.abort("connectionrefused"))
    await page.evaluate(CHECK_NOW)
    await expect(page.locator("#standing")).to_contain_text(re.compile(f"Showing data as of .*{loaded}"))
    await page.unroute("**/v1/**")
    await page.get_by_role("button", name="Refresh").click()
    await expect(page.locator("#as-of")).to_contain_text(f"{datetime.fromtimestamp(loaded_s + 600, UTC):%H:%M:%S}")
    faults.clear()


async def test_first_load_sends_each_request_once(page, node, tx_ids):
    requests = Counter()
    page.on("request", lambda request: requests.update([request.url.removeprefix(node.url)]))
    # A stream that is open and silent, and timers that stand still: nothing gives a reason to ask again.
    await page.add_init_script("""
        const original = fetch;
        window.fetch = async (path, options) =>
            path === "v1/events" ? new Response(new ReadableStream()) : original(path, options);""")
    await page.clock.install(time=0)
    await page.clock.pause_at(time.time())
    async with page.expect_response("**/v1/producers"):
        await show(page, node)
    await expect(page.locator("#live")).to_have_text("live")
    await page.clock.run_for(3_000)
    await page.evaluate("fetch('v1/head')")
    assert {"/v1/explore", "/v1/status", "/v1/peers", "/v1/producers", "/v1/governance"} <= requests.keys()
    assert [path for path, count in requests.items() if count > 1] == []
