"""Calls between browsers of two carriers: how soon it rings, and how soon the record of a call is final."""

import asyncio
import sys
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.report import Figure
from benchmarks.rigs.chromium import Page, find_chromium, running_chromium
from benchmarks.scale import scaled

sys.path.insert(0, str(Path(__file__).parents[2]))

from demos.demo.phone import BEN, make_phone_cluster, phone_carriers
from siplab.programs import NEEDED_MODULES, PHONE_MODULES, missing_packages

RINGS: Final = scaled(15, 1)
RECORDS: Final = scaled(5, 1)
WARM_UP: Final = scaled(2, 0)
TALK_S: Final = 1.0
MICROPHONE: Final = ("--use-fake-device-for-media-stream", "--use-fake-ui-for-media-stream")
SEE: Final = """
    // When each element first appeared, by its selector.
    const seen = {};
    const selectors = {
        ready: "[data-line=ready]", link: ".phone-buttons .primary", ringing: "[data-verdict]", talking: ".clock",
        final: "[data-state=final][aria-current]", idle: "[name=number]",
    };
    const look = () => {
        for (const [name, selector] of Object.entries(selectors)) {
            if (!document.querySelector(selector)) delete seen[name];
            else seen[name] ??= Date.now();
        }
    };
    new MutationObserver(look).observe(document, { attributes: true, childList: true, subtree: true });
    const wait = () => new Promise((next) => setTimeout(next, 10));
    const appeared = async (name) => { while (!seen[name]) await wait(); return seen[name]; };
    const gone = async (name) => { while (seen[name]) await wait(); };
    const press = (selector) => { const now = Date.now(); document.querySelector(selector).click(); return now; };
"""


def run() -> list[Figure]:
    """Measure calls between the customers of two carriers; no figure where a program is missing."""
    path, packages = find_chromium(), missing_packages(NEEDED_MODULES | PHONE_MODULES)
    if path is None or packages:
        print(f"browser_calls: needs {' '.join([*packages, *(['chromium'] if path is None else [])])}", file=sys.stderr)
        return []
    rings, records = asyncio.run(_measure(path))
    return [
        Figure(
            "browser_ring_ms",
            "from Call in one browser to ringing in another carrier's, median",
            median(rings),
            "ms",
            target=300,
            at_most=True,
            note=f"{len(rings)} calls, slowest {max(rings):.0f} ms",
        ),
        Figure(
            "browser_final_ms",
            "from hanging up to a final record of both ends, median",
            median(records),
            "ms",
            target=2_000,
            at_most=True,
            note=f"{len(records)} calls, slowest {max(records):,.0f} ms",
        ),
    ]


async def _measure(path: str) -> tuple[list[int], list[int]]:
    """Return the milliseconds until it rang, and those until the record was final."""
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="ledgerd-bench-"))
        carriers = await stack.enter_async_context(phone_carriers(make_phone_cluster(Path(folder) / "network").nodes))
        browser = await stack.enter_async_context(running_chromium(path, MICROPHONE))
        pages = [await stack.enter_async_context(browser.page(SEE)) for _ in carriers]
        for page, carrier in zip(pages, carriers, strict=True):
            await page.go(await asyncio.to_thread(carrier.link))
            await page.evaluate("appeared('link')")
            await page.evaluate("press('.phone-buttons .primary')")
        for page in pages:
            await page.evaluate("appeared('ready')")
        rings = [await _ring(*pages) for _ in range(WARM_UP + RINGS)][WARM_UP:]
        return rings, [await _record(*pages) for _ in range(RECORDS)]


async def _dial(anna: Page, ben: Page) -> int:
    """Call, and return after how many milliseconds it rang."""
    for page in (anna, ben):
        await page.evaluate("appeared('idle')")
    await anna.evaluate(f"document.querySelector('[name=number]').value = '{BEN.number}'")
    pressed_ms: int = await anna.evaluate("press('.dial .primary')")
    return await ben.evaluate("appeared('ringing')") - pressed_ms


async def _ring(anna: Page, ben: Page) -> int:
    """Call somebody who refuses."""
    took_ms = await _dial(anna, ben)
    await ben.evaluate("press('.hang-up')")
    await ben.evaluate("gone('ringing')")
    await asyncio.sleep(0.3)
    return took_ms


async def _record(anna: Page, ben: Page) -> int:
    """Call somebody who answers, hang up, and return after how many milliseconds both ends have a final record."""
    await _dial(anna, ben)
    await ben.evaluate("press('.phone-buttons .primary')")
    await anna.evaluate("appeared('talking')")
    await asyncio.sleep(TALK_S)
    pressed_ms: int = await anna.evaluate("press('.hang-up')")
    return max([await page.evaluate("appeared('final')") for page in (anna, ben)]) - pressed_ms
