"""The chain's pages name what the node lacks: a producer, earlier blocks, or figures that no call reported."""

import time
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Page, expect

from tests.browser.explorer_kit import show
from tests.browser.kit import BROWSER, DevNode, change_answers, running_node
from tests.kits.waiting import wait_until

pytestmark = BROWSER


@pytest.mark.parametrize(
    ("voters", "quorum", "absent", "text"),
    [
        (4, 3, ["delta"], "delta is not connected to this node. Without it, one more failure would stop the chain."),
        (7, 5, ["delta"], "delta is not connected to this node. Without it, the chain tolerates 1 more failure."),
        (7, 5, ["beta", "delta"], "beta and delta are not connected to this node. Without them, one more failure"),
    ],
)
async def test_absent_producer_is_named_until_it_connects(
    page: Page, node: DevNode, *, voters: int, quorum: int, absent: list[str], text: str
) -> None:
    others = [f"member-{number}" for number in range(voters - len(absent) - 1)]
    connected = list(others)

    def enlarge(producers: Any) -> Any:
        (own,) = producers["voting"]["producers"]
        producers["voting"]["producers"] += [own | {"member_id": name} for name in (*others, *absent)]
        return producers | {"quorum": quorum}

    await change_answers(page, enlarge, "/v1/producers")
    await change_answers(page, lambda _: {"peers": [{"member_id": name} for name in connected]}, "/v1/peers")
    await show(page, node, "blocks")
    await expect(page.locator("#standing")).to_contain_text(text)
    await expect(page.locator("#live")).to_have_text("fault")
    await show(page, node, "governance")
    await expect(page.get_by_role("table", name="All members")).not_to_contain_text("not connected")
    await change_answers(page, lambda status: status | {"member_id": "another"}, "/v1/status")
    await show(page, node, "member/dev")
    await expect(page.locator(".facts > div").filter(has_text="Votes")).to_contain_text("not connected")
    connected += [*absent, "dev"]
    await page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    await expect(page.locator("#live")).to_have_text("live")
    await expect(page.locator("#standing")).to_be_empty()


async def test_overview_marks_a_producer_that_is_not_connected(page: Page, node: DevNode) -> None:
    def add_absent(overview: Any) -> Any:
        (own,) = overview["turns"]["producers"]
        overview["turns"]["producers"].append(own | {"member_id": "delta", "is_connected": False})
        return overview

    await change_answers(page, add_absent, "/v1/explore")
    await show(page, node)
    marked = page.get_by_role("table", name="Producers").get_by_role("row").filter(has_text="not connected")
    await expect(marked).to_contain_text(["delta"])
    await expect(marked).to_have_count(1)


@pytest.mark.parametrize(
    ("problem", "text"),
    [
        ("", "Fetching earlier blocks 1 to 5,119 (40 % done). Older calls may be missing from searches until then."),
        (
            "no peer has <b>them</b>",
            (
                "Cannot fetch earlier blocks 1 to 5,119 (40 % done) at present: no peer has <b>them</b>. "
                "Older calls may be missing from searches."
            ),
        ),
    ],
)
async def test_overview_has_one_notice_during_a_backfill(page: Page, node: DevNode, problem: str, text: str) -> None:
    await show(page, node)
    await expect(page.locator("main .banner")).to_have_count(0)
    backfill = {"missing_from_height": 1, "missing_to_height": 5_119, "done_percent": 40, "problem": problem}

    def begin_backfill(answer: Any) -> Any:
        if "groups" in answer:
            return answer | {"from_height": 5_120}
        return answer | {"node": answer["node"] | {"backfill": backfill}} if "turns" in answer else answer

    await change_answers(page, begin_backfill)
    await page.reload()
    await expect(page.locator("main .banner")).to_have_text([text])


async def test_quality_has_dashes_for_calls_that_reported_only_a_mos(page: Page, tmp_path: Path) -> None:
    now_s = int(time.time())
    call = {"from_tag": "1", "sip_code": "200", "start_time": str(now_s - 65), "end_time": str(now_s - 5)}
    measured = {"mos_avg": "4.3", "loss_avg": "0", "jitter_avg": "2", "rtt_avg": "20000", "leg": "terminating"}
    with running_node(tmp_path / "data") as node:
        cdrs = [call | {"call_id": "1", "mos_avg": "4.3"}, call | {"call_id": "2"} | measured]
        node.client.submit(cdrs, path="/v1/ingest/kamailio")
        wait_until("final", lambda: node.client.get("/v1/records/figures")["total"]["records"] == 2)
        await show(page, node, "quality")
        rows = page.get_by_role("table", name="Quality by route").get_by_role("row")
        for leg, cells in (("originating", ["\N{EN DASH}"] * 3), ("terminating", ["0 %", "2 ms", "20 ms"])):
            await expect(rows.filter(has_text=leg).locator("td:nth-last-child(-n + 3)")).to_have_text(cells)
        await expect(page.locator("main")).to_contain_text("In a mixed group, calls that reported none count as 0.")
        await page.goto("about:blank")
