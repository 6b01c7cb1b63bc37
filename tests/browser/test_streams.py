"""A streaming session in the explorer: what was shown, its stalls, and how good it was."""

import json
import time
from pathlib import Path
from typing import Any

from playwright.async_api import Page, expect

import ledgerd
from tests.browser.kit import BROWSER, DevNode

pytestmark = BROWSER
VECTORS = Path(__file__).parents[2] / "ledger" / "rules" / "vectors" / "streaming-1.json"


def session() -> dict[str, Any]:
    """Return the session of the conformance vectors, as if it had just ended."""
    record: dict[str, Any] = json.loads(VECTORS.read_text())["base"]
    later_ms = time.time_ns() // 1_000_000 - 60_000 - record["end_ms"]
    return record | {name: record[name] + later_ms for name in ("setup_ms", "answer_ms", "end_ms")}


async def test_a_session_is_found_and_shown(page: Page, node: DevNode) -> None:
    with ledgerd.Client(node.url, token=node.token) as ledger:
        (handed,) = ledger.submit([session()])
        ledger.wait_for(handed, "final")
    await page.goto(f"{node.url}/#/calls?service=streaming")
    row = page.locator(".calls-table tbody tr").first
    await expect(row).to_contain_text("4.29 summary-1")
    await row.get_by_role("link").click()
    await expect(page.locator(".lead")).to_contain_text("Streaming session, 54.0 s played, 1 stall")
    for heading, text in (
        ("Session", "1 · 1.5 s in total, longest 1.5 s"),
        ("Media", "AAC-LC · 128 kbit/s"),
        ("Viewing quality", "4.29 MOS by summary-1"),
        ("Renditions played", "H.264 · 25 frames/s"),
        ("Renditions played", "81.5 %"),
    ):
        panel = page.locator("section.panel", has=page.get_by_role("heading", name=heading, exact=True))
        await expect(panel).to_contain_text(text)
    # The record is hashed anew in the browser, by its own list of the fields.
    await page.get_by_role("button", name="Verify in this browser").click()
    await expect(page.locator(".said strong")).to_have_text("Proven, provided that you trust this genesis.")
