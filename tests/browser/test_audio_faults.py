"""The page of a call names one-way audio and dead air, and the Quality page lists the worst calls of each band."""

import time

from playwright.async_api import Page, expect

import ledgerd
from ledger.readable_json import to_readable
from tests.browser.kit import BROWSER, DevNode
from tests.ledgerd.cdr.captures.impaired_calls import G711, OPUS, Script, Way, record_of

pytestmark = BROWSER


async def test_faults_of_captured_calls_are_named(page: Page, node: DevNode) -> None:
    start_ms = time.time_ns() // 1_000_000 - 60_000
    for codec, outage, text in (
        (G711, (0, 20), "One-way audio. No audio was seen to reach the callee."),
        (OPUS, (5, 9), "Dead air. The audio stopped 6.9 s after setup."),
    ):
        script = Script(codec, to_callee=Way(outage=outage), start_ms=start_ms, name=codec.rtpmap)
        with ledgerd.Client(node.url, token=node.token) as ledger:
            (handed,) = ledger.submit([to_readable(record_of(script.captured()))])
            ledger.wait_for(handed, "final")
        await page.goto(f"{node.url}/#/record/{handed.tx_id}/{handed.index}")
        panel = page.locator("section.panel", has=page.get_by_role("heading", name="Voice quality", exact=True))
        await expect(panel).to_contain_text(text)
        await expect(panel).to_contain_text("round trip not measured")
        await expect(panel.get_by_text("This MOS is an estimate")).to_have_count(int(codec is OPUS))
    await page.goto(f"{node.url}/#/calls")
    await expect(page.locator("p.lead")).to_contain_text("measured (fullband)")
    await page.goto(f"{node.url}/#/quality")
    for band, codec in (("fullband", "opus"), ("narrowband", "PCM")):
        await page.get_by_role("link", name=f"(measured), {band}").click()
        worst = page.locator("section.calls tbody tr")
        await expect(worst).to_contain_text([codec])
        await expect(worst).to_have_count(1)
    await page.get_by_title("List these calls").click()
    await expect(page.locator("p.lead")).to_contain_text("1 record")
