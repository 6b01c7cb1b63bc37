"""Two people call each other from browsers, each a customer of a carrier with its own node, Kamailio and rtpengine."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
import pytest_asyncio
from harness.warm_start import run_program
from playwright.async_api import Browser, Page, expect

from tests.browser.conftest import PATIENCE_MS
from tests.browser.kit import BROWSER
from tests.integration.proxy_kit import NEEDS_PROGRAMS

from demos.demo.phone import ANNA, BEN, Customer, PhoneCarrier, make_phone_cluster, phone_carriers  # isort: skip - see proxy_kit
from siplab.programs import NEEDED_MODULES, PHONE_MODULES, missing_packages  # isort: skip
from siplab.sip import Caller  # isort: skip

pytestmark = [
    *BROWSER,
    *(mark for mark in NEEDS_PROGRAMS if mark.name != "xdist_group"),
    pytest.mark.skipif(bool(missing_packages(NEEDED_MODULES | PHONE_MODULES)), reason="Kamailio lacks modules"),
]
TALK_S = 5.0
OTHER_CUSTOMER = "+442079460102"
"""Of Anna's carrier."""
WATCH_FOR_RINGING = """() => {
    window.hasRung = false;
    const look = () => { window.hasRung ||= Boolean(document.querySelector(".phone .hang-up")); };
    new MutationObserver(look).observe(document.querySelector(".phone"), { childList: true, subtree: true });
}"""


class Phones(NamedTuple):
    """The two carriers, and the telephone of a customer of each."""

    alpha: PhoneCarrier
    beta: PhoneCarrier
    anna: Page
    ben: Page
    genesis: Path


@asynccontextmanager
async def telephone(browser: Browser, carrier: PhoneCarrier) -> AsyncIterator[Page]:
    """Open the link that a customer got, in a window with a profile of its own."""
    context = await browser.new_context(permissions=["microphone"])
    try:
        page = await context.new_page()
        page.set_default_timeout(PATIENCE_MS)
        await page.goto(await asyncio.to_thread(carrier.link))
        await page.get_by_role("button", name="Use this number").click()
        yield page
    finally:
        await context.close()


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def phones(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Phones]:
    cluster = make_phone_cluster(tmp_path_factory.mktemp("phones") / "network")
    async with (
        phone_carriers(cluster.nodes) as (alpha, beta),
        telephone(browser, alpha) as anna,
        telephone(browser, beta) as ben,
    ):
        for page in (anna, ben):
            await expect(page.locator("[data-line=ready]")).to_be_visible(timeout=3 * PATIENCE_MS)
        yield Phones(alpha, beta, anna, ben, cluster.genesis_file)


async def dial(page: Page, callee: Customer) -> None:
    """Call somebody."""
    await page.get_by_label("Number to call").fill(callee.number)
    await page.get_by_role("button", name="Call", exact=True).click()


async def receipt_of(page: Page, phones: Phones, folder: Path) -> str:
    """Save the receipt of the newest call; return what ``ledger-verify`` says of it."""
    call = page.locator(".history > li").first
    await expect(call).to_contain_text("proven")
    await call.locator("summary").click()
    async with page.expect_download() as download:
        await call.get_by_role("button", name="Save the receipt").click()
    await (await download.value).save_as(folder / "receipt.json")
    arguments = ("ledgerd.cli.verify.verify", "receipt", folder / "receipt.json", "--genesis", phones.genesis)
    done = await asyncio.to_thread(run_program, *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


async def test_both_parties_sign_the_call_duration(phones: Phones, tmp_path: Path) -> None:
    anna, ben = phones.anna, phones.ben
    await dial(anna, BEN)
    await expect(ben.locator("[data-verdict=announced]")).to_contain_text(
        "alpha has confirmed that the call is from this number."
    )
    await ben.get_by_role("button", name="Accept").click()
    await expect(anna.locator(".clock")).to_be_visible()
    await asyncio.sleep(TALK_S)
    await anna.get_by_role("button", name="Hang up").click()
    hung_up_s = time.monotonic()
    for page in (anna, ben):
        await expect(page.locator("[data-state=final][aria-current]")).to_be_visible()
    print(f"final {time.monotonic() - hung_up_s:.1f} s after hanging up")
    for page in (anna, ben):
        said = await receipt_of(page, phones, tmp_path)
        assert f"the caller signed the call; a key of alpha certified {ANNA.number}\n" in said
        assert f"the callee signed the call; a key of beta certified {BEN.number}\n" in said


async def test_a_forged_caller_is_labelled(phones: Phones) -> None:
    """Somebody behind Anna's carrier announces a call with a number of his own, and then shows Anna's."""
    ben = phones.ben
    told = json.dumps({"caller": OTHER_CUSTOMER, "callee": BEN.number}).encode()
    answer = await asyncio.to_thread(phones.alpha.node.client.post, "/v1/calls", told, content_type="application/json")
    forger = Caller(phones.beta.border.address, phones.alpha.border.place)
    await forger.open()
    try:
        headers = [("X-Call-Announcement", str(answer["id"]))]
        calling = asyncio.create_task(forger.invite(ANNA.number, BEN.number, 9, headers=headers))
        await expect(ben.locator("[data-verdict=altered]")).to_contain_text("Suspicious caller")
        await ben.get_by_role("button", name="Decline").click()
        assert (await calling)[1].status == 603
    finally:
        forger.close()


async def test_blocked_caller_does_not_ring(phones: Phones) -> None:
    anna, ben = phones.anna, phones.ben
    await ben.get_by_text("Settings").click()
    await ben.get_by_label("Block numbers").fill(ANNA.prefix)
    await ben.get_by_role("button", name="Save", exact=True).click()
    await expect(ben.get_by_text("Saved.")).to_be_visible()
    await ben.reload()
    await expect(ben.locator("[data-line=ready]")).to_be_visible()
    await ben.evaluate(WATCH_FOR_RINGING)
    await dial(anna, BEN)
    await expect(anna.get_by_label("Last call")).to_contain_text(f"{BEN.number} declined the call.")
    await expect(ben.locator(".history > li").first).to_contain_text(f"{ANNA.number} · Blocked")
    assert not await ben.evaluate("hasRung")


async def test_closing_the_window_mid_call_leaves_records_with_one_signature(phones: Phones, tmp_path: Path) -> None:
    """Each end has a record with its own signature alone, and the record says so."""
    anna, ben = phones.anna, phones.ben
    await dial(ben, ANNA)
    await anna.get_by_role("button", name="Accept").click()
    await expect(ben.locator(".clock")).to_be_visible()
    await asyncio.sleep(1)
    await anna.close()
    # Her browser may have had time to hang up. Otherwise he is told that she seems to be gone.
    final = ben.locator("[data-state=final][aria-current]")
    gone = ben.get_by_text("may have disconnected")
    await expect(final.or_(gone)).to_be_visible()
    if await gone.is_visible():
        await ben.get_by_role("button", name="Hang up").click()
    await expect(final).to_be_visible()
    await expect(ben.get_by_text("Signed by you only")).to_be_visible()
    said = await receipt_of(ben, phones, tmp_path)
    assert f"the caller signed the call; a key of beta certified {BEN.number}\n" in said
    assert "the callee did not sign the call\n" in said
    again = await anna.context.new_page()
    await again.goto(f"{phones.alpha.node.url}/#/phone")
    call = again.locator(".history > li").first
    await expect(call).to_contain_text(f"{BEN.number} · Incoming")
    await expect(call).to_contain_text("proven, one end signed")
