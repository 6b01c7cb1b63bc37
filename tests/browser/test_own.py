"""Searching a carrier's own calls by number needs a token, and leaves no number in a log."""

import csv
import re
import time
from pathlib import Path

from playwright.async_api import Page, expect

from tests.browser.explorer_kit import show
from tests.browser.kit import BROWSER, DevNode
from tests.integration.api_node import NOW_MS
from tests.integration.node.api.api_kit import with_private
from tests.kits.waiting import wait_until

pytestmark = BROWSER

CALLER = "+442071838750"


def take_in(node: DevNode) -> None:
    """Hand in a call of today whose numbers the node's vault keeps."""
    body = with_private(1, CALLER)
    later_ms = time.time_ns() // 1_000_000 - NOW_MS
    for name in ("setup_ms", "answer_ms", "end_ms"):
        body["record"][name] += later_ms
    (handed,) = node.client.submit([body])
    assert handed.outcome in {"stored", "already stored"}, handed
    wait_until("final", lambda: node.state_of(handed.tx_id) == "final")


async def test_own_calls_are_found_by_number_without_exposing_it_in_urls(
    page: Page, node: DevNode, tmp_path: Path, faults: list[str]
) -> None:
    take_in(node)
    asked: list[str] = []
    page.on("request", lambda request: asked.append(request.url))
    await show(page, node)
    await page.get_by_role("searchbox").fill(CALLER)
    await page.keyboard.press("Enter")
    await page.get_by_role("link", name="Own calls by number").click()
    await page.get_by_label("Calling or called number").fill("+44 20 7183 8750")
    await page.get_by_label("Token with the private role").fill("lt_wrong")
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("alert")).to_contain_text("This token is not valid here")
    assert len(faults) == 1  # the browser's own word for a 401
    faults.clear()
    await page.get_by_label("Token with the private role").fill(node.token)
    await page.keyboard.press("Enter")
    table = page.get_by_role("table", name="Own calls")
    await expect(table).to_contain_text(CALLER)
    await expect(table.get_by_role("link", name="Compare").first).to_have_attribute("href", re.compile("#/compare/"))
    async with page.expect_download() as download:
        await page.get_by_role("button", name="CSV").click()
    path = tmp_path / "own.csv"
    await (await download.value).save_as(path)
    with path.open(newline="") as file:
        assert next(csv.DictReader(file))["caller"] == f"'{CALLER}"
    assert [url for url in [*asked, page.url] if re.search(r"7183.{0,3}8750|lt_", url)] == []
    # Until the tab is closed.
    await page.reload()
    await expect(page.get_by_label("Token with the private role")).to_have_value(node.token)


async def test_unknown_number_shows_that_no_calls_were_found(page: Page, node: DevNode) -> None:
    await show(page, node, "own")
    await page.get_by_label("Calling or called number").fill("+44 20 7183 0000")
    await page.get_by_label("Token with the private role").fill(node.token)
    await page.get_by_role("button", name="Find").click()
    await expect(page.get_by_text("No calls were found on this node.")).to_be_visible()
