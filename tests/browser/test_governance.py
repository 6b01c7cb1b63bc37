"""The Governance page of a plain node and of the service."""

import asyncio
import json
import re
from datetime import UTC, datetime
from itertools import combinations
from pathlib import Path

import pytest
from harness.warm_start import run_program
from playwright.async_api import Page, expect

from ledger.crypto import PrivateKey
from ledgerd.base.runtime.keyfile import write_key
from tests.browser.explorer_kit import CONTRAST, show
from tests.browser.kit import BROWSER, DevNode, running_node
from tests.integration.service.whole_way_kit import TwoServices, until
from tests.kits.waiting import wait_out_month_end, wait_until
from tests.ledgerd.governance.levels.rated_calls import post_rated_calls

pytestmark = BROWSER

RULE = "answered and duration > 10s and (not has(mos) or mos < 3.6)"
TRANSITIONS_ENDED = """Promise.allSettled(
    document.getAnimations().filter((each) => each instanceof CSSTransition).map((each) => each.finished))"""


def sign(node: DevNode, key: Path, *arguments: object) -> None:
    access = ["--node", node.url, "--token", node.token, "--governance-key", key]
    done = run_program("ledgerd.cli.ledgerctl", *arguments, *access)
    assert done.returncode == 0, done.stderr


def expected_rows(node: DevNode, tx_ids: list[str]) -> list[list[str]]:
    """Return member, month, answered and matched calls, counted from the records' JSON."""
    matches: dict[str, list[bool]] = {}
    for record in (each for tx_id in tx_ids for each in node.client.get(f"/v1/transactions/{tx_id}")["records"]):
        if record["answer_ms"]:
            is_poor = record["quality"] is None or record["quality"]["mean"]["mos_milli"] < 3_600
            month = f"{datetime.fromtimestamp(record['setup_ms'] // 1_000, UTC):%Y-%m}"
            matches.setdefault(month, []).append(is_poor and record["end_ms"] - record["answer_ms"] > 10_000)
    return [["dev", month, str(len(calls)), str(sum(calls))] for month, calls in sorted(matches.items())]


async def test_page_and_audit_give_the_shares_of_an_adopted_rule(page: Page, tmp_path: Path) -> None:
    with running_node(tmp_path / "data") as node:
        sign(node, node.home / "govern.pem", "rule", "propose", "poor", RULE, "--flag", "--after-days", "0")
        wait_until("the rule applies", lambda: node.client.get("/v1/governance")["written"])
        expected = expected_rows(node, node.submit_records(150, per_transaction=50))
        first_month = f"{datetime.now(UTC):%Y-%m}"
        may_finish = asyncio.Event()
        may_finish.set()

        async def in_small_parts(route) -> None:
            """Answer as a node does whose chain is too long for one request."""
            part = await (await route.fetch()).json()
            if "from=" not in route.request.url:
                part |= {"to_height": 0, "shares": [share | {"answered": 0, "matched": 0} for share in part["shares"]]}
            else:
                await may_finish.wait()
            await route.fulfill(json=part)

        await page.route("**/v1/governance/shares*", in_small_parts)
        await show(page, node, "governance")
        await expect(page.get_by_text("its MOS is missing or its MOS is below 3.6")).to_be_visible()
        month = page.get_by_label("Month (UTC; empty for all)")
        assert await month.input_value() in {first_month, f"{datetime.now(UTC):%Y-%m}"}
        await month.fill("2001-02")
        await page.get_by_role("button", name="Show shares for poor").click()
        await expect(page.get_by_text("There are no final records for 2001-02.")).to_be_visible()
        await month.fill("")
        may_finish.clear()
        await page.get_by_role("button", name="Count", exact=True).click()
        rows = page.get_by_role("region", name="Shares by member and month").locator("tbody tr")
        await expect(page.get_by_text("The figures are not complete yet.")).to_be_visible()
        await expect(rows).to_have_count(len(expected))
        may_finish.set()
        await expect(page.get_by_text("Counted up to block")).to_be_visible()
        assert [text.split()[:4] for text in await rows.all_inner_texts()] == expected
        assert (await page.evaluate(CONTRAST))["faults"] == []
        await rows.first.get_by_title("List these calls").click()
        listed = page.get_by_role("region", name="Matching calls").locator("tbody tr")
        await expect(listed).to_have_count(int(expected[0][3]))
        await page.go_back()
        await expect(page.get_by_label("Condition")).to_have_value(
            node.client.get("/v1/governance")["written"][0]["text"]
        )
        await expect(month).to_have_value("")
        await expect(page.get_by_text("Counted up to block")).to_be_visible()
        assert [text.split()[:4] for text in await rows.all_inner_texts()] == expected
        await page.go_forward()
        await listed.last.get_by_role("link").click()
        await expect(page.get_by_text("Flagged by the members' rules: poor")).to_be_visible()
        await page.get_by_role("link", name="poor", exact=True).click()
        await month.fill("")
        await page.get_by_role("button", name="Show shares for poor").click()
        await page.get_by_role("link", name="call 1").first.click()
        await expect(page.get_by_text("Flagged by the members' rules: poor")).to_be_visible()

        report = tmp_path / "shares.json"
        options = ["--genesis", node.home / "genesis.json", "--max-share", "0%", "--json", report]
        assert run_program("ledgerd.cli.verify.verify", "rule", node.url, RULE, *options).returncode == 1
        names = ("member_id", "month", "answered", "matched")
        assert [[str(share[name]) for name in names] for share in json.loads(report.read_bytes())["shares"]] == expected


async def test_breach_leads_from_the_overview_to_its_calls_and_the_report(page: Page, tmp_path: Path) -> None:
    wait_out_month_end()
    with running_node(tmp_path / "data") as node:
        terms = "good-calls", "mos < 3.6", "--max", "2%", "--after-days", "0"
        sign(node, node.home / "govern.pem", "level", "propose", *terms)
        post_rated_calls(node.client, good=17, bad=8)
        wait_until("the breach", lambda: node.client.get("/v1/governance")["breaches"])
        await show(page, node)
        await expect(page.get_by_text("dev is in breach of good-calls")).to_be_visible()
        await page.get_by_role("link", name="Show service levels").click()
        row = page.get_by_role("region", name="good-calls by member").locator("tbody tr")
        await expect(row).to_have_text(re.compile(r"dev\s*25\s*8\s*32.00\s%\s*0\s*breached"))
        await page.evaluate(TRANSITIONS_ENDED)
        assert (await page.evaluate(CONTRAST))["faults"] == []
        async with page.expect_download() as download:
            await page.get_by_role("button", name="PDF of dev").click()
        assert (await asyncio.to_thread((await (await download.value).path()).read_bytes)).startswith(b"%PDF")
        await page.get_by_text("dev by day", exact=True).click()
        await page.get_by_role("region", name="good-calls of dev by day").get_by_role("link", name="8").click()
        listed = page.get_by_role("region", name="Matching calls").locator("tbody tr")
        await expect(listed).to_have_count(8)
        await listed.last.get_by_role("link").click()
        await page.get_by_role("link", name="good-calls", exact=True).click()
        await expect(page.get_by_text("A covered call is bad if its MOS is missing")).to_be_visible()
        assert "max-2" not in await page.locator("main").inner_text()


async def test_fields_and_button_of_the_counter_do_not_overlap(page: Page, node: DevNode) -> None:
    await show(page, node, "governance")
    controls = page.locator(".governance form").locator("input, button")
    await expect(controls).to_have_count(3)
    for width in (320, 390, 480, 600, 1280):
        await page.set_viewport_size({"width": width, "height": 780})
        boxes = await controls.evaluate_all("all => all.map((each) => each.getBoundingClientRect().toJSON())")
        for first, second in combinations(boxes, 2):
            assert first["right"] <= second["left"] or first["bottom"] <= second["top"], width
        assert max(box["right"] for box in boxes) <= width


async def test_plain_node_shows_the_votes_that_await_its_member(page: Page, tmp_path: Path) -> None:
    key = PrivateKey.generate()
    write_key(tmp_path / "other.pem", key)
    with running_node(tmp_path / "data") as node:
        weight = node.client.get("/v1/members")["weight"]
        admission = ["propose", "admit", "other", "--weight", weight, "--new-node-key", key.public_key.hex()]
        sign(node, node.home / "govern.pem", *admission)
        sign(node, tmp_path / "other.pem", "rule", "propose", "zone", 'energy.grid_zone == "<b>GB</b>"', "--refuse")
        sign(node, tmp_path / "other.pem", "upgrade", "propose", "--set", "heartbeat_slots=77", "--anyway")
        sign(node, tmp_path / "other.pem", "propose", "weight", "other", "7")
        await show(page, node)
        await expect(page.get_by_text("3 votes await the approval of dev")).to_be_visible()
        await page.get_by_role("link", name="Review").click()
        await expect(page.get_by_text("awaits your approval")).to_have_count(3)
        rule = page.locator("article").filter(has_text='energy.grid_zone is "<b>GB</b>"')
        upgrade = page.locator("article").filter(has_text="heartbeat_slots 77")
        await expect(rule).to_contain_text(f"Would cancel{await upgrade.locator('h3 code').inner_text()}")
        await expect(rule).to_contain_text("Waiting fordev")
        await expect(page.get_by_role("region", name="All members")).to_contain_text(f"dev {weight}")


async def test_vote_is_a_task_that_leads_to_the_page(
    page: Page, faults: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with TwoServices(tmp_path, monkeypatch) as pair:
        alpha, beta = pair.both
        until(lambda: all(chain["peers"] for chain in beta.request("GET", "/v1/chains")["chains"]))
        beta.command("rule", "propose", "low-pue", "pue > 1.5", "--flag")
        until(lambda: any(task["kind"] == "vote" for task in alpha.request("GET", "/v1/chains")["tasks"]))
        await page.goto(alpha.carrier.api_url)
        await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
        await page.get_by_role("button", name="Sign in").click()
        await page.locator(".tasks li").filter(has_text="rule low-pue").get_by_role("link", name="Review").click()
        await expect(page.get_by_text("A call is flagged if its PUE is above 1.5.")).to_be_visible()
        await page.get_by_label("Condition").fill("mos < 3.6")
        await page.get_by_role("button", name="Count").click()
        await expect(page.get_by_text("There are no final records for 2")).to_be_visible()
        await page.goto("about:blank")
    faults[:] = [fault for fault in faults if "401" not in fault]
