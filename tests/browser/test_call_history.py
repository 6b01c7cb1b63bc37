"""The calls that a browser keeps: each with a receipt that the page checks, in files that go to other devices."""

import asyncio
import json
import re
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Browser, Error, Locator, Page, expect

from ledger.genesis import chain_id_of
from tests.browser.history_calls import OWN, Call, make_receipts
from tests.browser.kit import BROWSER, MODULES_URL, DevNode, serve_modules

pytestmark = BROWSER
VECTORS = Path(__file__).parent.parent / "vectors"

OTHER_GENESIS = json.loads((VECTORS / "receipts.json").read_text())["genesis"]["audit-test"]
FRIEND, OFFICE, STRANGER = "+442079460000", "+4930901820", "+33199000000"
SHOW = """async () => {
    const style = document.createElement("link");
    Object.assign(style, { rel: "stylesheet", href: "/styles/app.css" });
    document.head.append(style);
    window.saved = await import("/phone/call_history.js");
    await saved.showHistory(document.querySelector("main"));
}"""
SAVE = "([chain, calls]) => Promise.all(calls.map((call) => saved.saveReceipt(chain, call)))"
SAVE_TOGETHER = """async ([chain, calls]) => {
    const { saveCalls } = await import("/phone/history_store.js");
    await saveCalls(calls.map((call) => ({ ...call, chain })));
}"""

IMPORT_FILM = """async () => {
    const { importFile } = await import("/phone/history_file.js");
    await importFile(new File([new Uint8Array(100 << 20)], "film.mp4"), {});
}"""


CALLS = (
    Call(FRIEND, signers=("caller", "callee")),
    Call(OFFICE, is_outgoing=True, signers=("caller", "callee"), impostor="callee"),
    Call(OFFICE, is_outgoing=True, talk_ms=0),
    Call(FRIEND, own=STRANGER),
)


@pytest.fixture(scope="session")
def receipts(node: DevNode) -> list[str]:
    """The receipt of each of CALLS."""
    return make_receipts(node, CALLS)


async def open_history(page: Page, genesis: bytes) -> Locator:
    """Open the history as a page of a node with this genesis file shows it; return the calls in it."""
    await serve_modules(page)
    await page.route(f"{MODULES_URL}v1/genesis", lambda route: route.fulfill(body=genesis))
    await page.evaluate(SHOW)
    return page.get_by_role("list", name="Calls").locator("> li")


def genesis_of(node: DevNode) -> bytes:
    return (node.home / "genesis.json").read_bytes()


def chain_of(node: DevNode) -> str:
    return chain_id_of(node.genesis()).hex()


def call(number: int, **more: Any) -> dict[str, Any]:
    """Return a call as the telephone saves it: a missed one, unless ``more`` says otherwise."""
    made = {"id": f"{number:032x}", "receipt": None, "at_ms": 1_700_000_000_000 + number, "other": FRIEND}
    return {**made, "direction": "in", "outcome": "missed", **more}


async def choose(page: Page, name: str, content: str | bytes) -> None:
    """Import a file."""
    data = content.encode() if isinstance(content, str) else content
    await page.get_by_label("Import calls or a receipt").set_input_files(
        {"name": name, "mimeType": "application/json", "buffer": data}
    )


async def answer(page: Page, question: str, button: str) -> None:
    """Answer a question that the page asks."""
    dialog = page.get_by_role("dialog")
    await expect(dialog).to_contain_text(question)
    await dialog.get_by_role("button", name=button).click()
    await expect(dialog).to_have_count(0)


async def test_history_shows_the_proof_status_of_each_call(page: Page, node: DevNode, receipts: list[str]) -> None:
    calls = await open_history(page, genesis_of(node))
    await expect(page.get_by_text("No calls yet.")).to_be_visible()
    in_call, out_call, unanswered, _ = receipts
    forged = in_call.replace(FRIEND, "+442079460001")
    await page.evaluate(
        SAVE,
        [
            chain_of(node),
            [
                call(1, receipt=in_call, outcome="answered"),
                call(2, receipt=out_call, direction="out", outcome="answered", other=OFFICE),
                call(3, receipt=unanswered, direction="out", outcome="busy", other=OFFICE),
                call(4, receipt=forged, outcome="answered"),
                call(5, other="", outcome="refused"),
                call(5, other="", outcome="refused"),
                call(6, other="", outcome="answered", talk_ms=5_000),
            ],
        ],
    )
    # As if the page had been closed before the receipt was there, and the telephone then saved the call once more.
    await page.evaluate(SAVE, [chain_of(node), [call(1, outcome="answered")]])
    texts = {
        f"{FRIEND} · Incoming · ": "3 min 05 s proven, both ends signed",
        f"{OFFICE} · Outgoing · ": "3 min 05 s proven, one end signed",
        f"{OFFICE} · Busy · ": "proven, signed by the carrier",
        f"{FRIEND} · Incoming": "not proven",
        "Withheld · Declined by you · ": "no receipt",
        "Withheld · Incoming · ": "5.0 s no receipt",
    }
    await expect(calls).to_have_count(len(texts))
    for begin, end in texts.items():
        await expect(calls.filter(has_text=begin).filter(has_text=end)).to_have_count(1)
    await calls.filter(has_text="Outgoing").locator("summary").click()
    await expect(calls.get_by_text("the number certificate was not checked")).to_be_visible()
    await page.get_by_label("Search by number").fill("020 7946")
    await expect(page.get_by_text("2 of 6 calls")).to_be_visible()
    await page.keyboard.press("Tab")
    await page.keyboard.press("Enter")
    reason = calls.get_by_text("the numbers or names shown do not belong to this call")
    await expect(reason).to_be_visible()
    await calls.filter(has_text="3 min 05 s").locator("summary").click()
    await expect(calls.get_by_text(OWN, exact=True)).to_be_visible()
    await expect(calls.get_by_role("row", name="Lost")).to_have_text("Lost7710")


async def test_calls_on_a_new_chain_are_unproven_until_the_user_trusts_it(
    page: Page, node: DevNode, receipts: list[str]
) -> None:
    """The calls of before stay proven, and new ones are not before the owner trusts the new chain."""
    await open_history(page, OTHER_GENESIS.encode())
    calls = await open_history(page, genesis_of(node))
    await page.evaluate(SAVE, [chain_of(node), [call(1, receipt=receipts[0], outcome="answered")]])
    await expect(page.get_by_role("alert")).to_contain_text("This node has switched to a different chain.")
    await expect(page.get_by_role("alert")).to_contain_text(chain_of(node))
    await expect(calls).to_contain_text("chain not trusted")
    await page.get_by_role("button", name="Trust the new chain as well").click()
    await answer(page, chain_of(node), "Cancel")
    await page.get_by_role("button", name="Trust the new chain as well").click()
    await answer(page, chain_of(node), "Trust this chain")
    await expect(page.get_by_role("alert")).to_have_count(0)
    await expect(calls).to_contain_text("proven, both ends signed")


async def test_history_of_a_thousand_calls_is_paged_searched_and_deleted(
    page: Page, node: DevNode, receipts: list[str]
) -> None:
    """Few are on the page, and only these are checked; all are searched, and deleted after a question."""
    calls = await open_history(page, genesis_of(node))
    made = [call(number, receipt=receipts[0], other=f"+4420{79460000 + number}") for number in range(1_000)]
    await page.evaluate(SAVE_TOGETHER, [chain_of(node), made])
    await expect(page.get_by_text("1,000 calls")).to_be_visible()
    await expect(calls).to_have_count(50)
    await page.get_by_role("button", name="Show more").click()
    await expect(calls).to_have_count(100)
    await expect(calls.nth(50).locator("summary")).to_be_focused()
    await page.set_viewport_size({"width": 360, "height": 780})
    assert await page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0
    await page.get_by_label("Search by number").fill("79460007")
    await expect(calls).to_have_count(1)
    # The buttons of a call are replaced once its receipt has been checked.
    await expect(calls).to_contain_text("proven")
    await calls.locator("summary").click()
    await calls.get_by_role("button", name="Delete").click()
    await answer(page, "Delete the call with +442079460007?", "Delete")
    await expect(page.get_by_text("0 of 999 calls")).to_be_visible()
    await page.get_by_text("Save, import, delete").click()
    await page.get_by_role("button", name="Delete all calls").click()
    await answer(page, "Delete all 999 calls?", "Cancel")
    await page.get_by_role("button", name="Delete all calls").click()
    await page.keyboard.press("Tab")
    await page.keyboard.press("Enter")
    await expect(page.get_by_text("No calls yet.")).to_be_visible()


async def test_history_import_skips_duplicates_and_reports_invalid_lines(
    page: Page, browser: Browser, node: DevNode, receipts: list[str]
) -> None:
    """A file with all calls: read right however often, and what is wrong in it is refused with its line and reason."""
    await open_history(page, genesis_of(node))
    mine = [call(1, receipt=receipts[0], outcome="answered"), call(2, outcome="refused")]
    await page.evaluate(SAVE, [chain_of(node), mine])
    await page.get_by_text("Save, import, delete").click()
    async with page.expect_download() as download:
        await page.get_by_role("button", name="Save all calls").click()
    text = await asyncio.to_thread((await (await download.value).path()).read_text)
    head, refused, answered = text.splitlines()
    forged = json.dumps(json.loads(answered) | {"receipt": receipts[0].replace(FRIEND, OFFICE), "id": "other"})
    foreign = json.dumps(json.loads(refused) | {"chain": "00" * 32})
    wrong = json.dumps(json.loads(refused) | {"other": "<b>bold</b>", "id": "wrong"})
    context = await browser.new_context()
    try:
        other = await context.new_page()
        calls = await open_history(other, genesis_of(node))
        await other.get_by_text("Save, import, delete").click()
        status = other.get_by_role("status").last
        lines = [head, answered, refused, answered, forged, foreign, wrong, "[1]", answered[:99]]
        await choose(other, "calls.jsonl", "\r\n".join(lines))
        await expect(status).to_contain_text("calls.jsonl: 2 calls added, 1 already present.")
        await expect(status.get_by_role("listitem")).to_have_text(
            [
                re.compile(r"^Line 5: The record is genuine, but the numbers or names"),
                re.compile(r"^Line 6: This call belongs to an unknown chain"),
                re.compile(r"^Line 7: Invalid call: a field is missing or damaged"),
                re.compile(r"^Line 8: Invalid call"),
                re.compile(r"^Line 9: Invalid call"),
            ]
        )
        await choose(other, "again.jsonl", text)
        await expect(status).to_have_text("again.jsonl: 0 calls added, 2 already present.")
        await expect(calls.first).to_contain_text("proven")
        await expect(calls).to_have_count(2)
    finally:
        await context.close()


async def test_import_accepts_receipts_and_genesis_files_and_rejects_others(
    page: Page, node: DevNode, receipts: list[str]
) -> None:
    """Single receipts and genesis files are read, and whatever else somebody chooses is refused with the reason."""
    calls = await open_history(page, OTHER_GENESIS.encode())
    await page.get_by_text("Save, import, delete").click()
    status = page.get_by_role("status").last
    genesis = genesis_of(node).decode()
    refused = {
        "empty.json": ("", "The file is empty."),
        "photo.jpg": (b"\xff\xd8\xff\xe0\n" * 9, "This is neither a saved call history nor a receipt."),
        "newer.jsonl": ('{"call_history": 2}\n', "This file was created by a newer release."),
        "early.json": (receipts[0], "This call belongs to an unknown chain."),
    }
    for name, (content, reason) in refused.items():
        await choose(page, name, content)
        await expect(status).to_contain_text(f"{name}: {reason}")
    with pytest.raises(Error, match="Line 1 is too long"):
        await page.evaluate(IMPORT_FILM)
    await choose(page, "genesis.json", genesis)
    await answer(page, chain_of(node), "Trust this chain")
    await choose(page, "older.json", receipts[0].replace('"version":3', '"version":2'))
    await expect(status).to_contain_text("older.json: This is not a valid receipt")
    await choose(page, "receipt.json", receipts[0])
    await expect(status).to_have_text("receipt.json: 1 call added.")
    await choose(page, "not-mine.json", receipts[3])
    await answer(page, f"Is {STRANGER} also your number?", "Cancel")
    await expect(status).to_have_text(f"not-mine.json: 0 calls added.Calls for {STRANGER} were skipped.")
    await expect(calls).to_contain_text([f"{FRIEND} · Incoming"])
    await expect(calls).to_contain_text(["proven, both ends signed"])
