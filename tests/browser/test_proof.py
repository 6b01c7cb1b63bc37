"""Checking a receipt in the explorer against a trusted source."""

import json
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Locator, Page, Route, expect

from ledger.errors import InvalidProof
from ledger.genesis import chain_id_of, genesis_to_json
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.audit.receipts.revealed_fields import printable_value
from tests.browser.explorer_kit import CONTRAST
from tests.browser.kit import BROWSER, ROOT, DevNode
from tests.ledgerd.audit.receipts.made_chain import PRIVATE, World

pytestmark = BROWSER
VECTORS = Path(__file__).parent.parent / "vectors"
PHONE = {"width": 360, "height": 780}


def verdict(page: Page) -> Locator:
    return page.locator(".said strong")


async def open_proof(page: Page, node: DevNode, tx_id: str) -> None:
    await page.goto(f"{node.url}/#/record/{tx_id}/3")
    await page.get_by_role("button", name="Verify in this browser").click()


async def test_a_record_is_proven_against_the_hash_that_a_person_trusts(
    page: Page, node: DevNode, tx_ids: list[str]
) -> None:
    await open_proof(page, node, tx_ids[0])
    await expect(verdict(page)).to_have_text("Proven, provided that you trust this genesis.")
    steps = page.locator("[data-step]")
    await expect(steps).to_have_count(10)
    assert await steps.locator("summary .tag").all_inner_texts() == ["passed"] * 10

    trusted = page.get_by_label("Trusted genesis hash")
    chain_id = chain_id_of(node.genesis()).hex()
    await trusted.fill(f" {chain_id.upper()}\n")
    await expect(verdict(page)).to_have_text("Proven.")
    await trusted.fill("0" + chain_id[1:] if chain_id[0] != "0" else "1" + chain_id[1:])
    await expect(verdict(page)).to_have_text("Not proven.")
    await expect(page.locator(".said")).to_contain_text(f"Found: {chain_id}")
    await expect(steps).to_have_count(1)
    await trusted.fill(chain_id[:-1])
    await expect(verdict(page)).to_have_text("Invalid genesis hash.")


async def test_chosen_or_dropped_receipt_files_are_verified(page: Page, node: DevNode, tmp_path: Path) -> None:
    """A stranger's receipt with its genesis file: a true one, a forged one, and one that was dropped on the page."""
    known = json.loads((VECTORS / "receipt_forgeries.json").read_text())
    forgery = next(one for one in known["forgeries"] if "file" in one)
    for name, text in (("genesis", known["genesis"]), ("good", known["good"]), ("<b>forged</b>", forgery["file"])):
        (tmp_path / name.replace("/", "")).write_text(text)
    await page.goto(f"{node.url}/#/verify")
    await page.get_by_label("or its genesis file").set_input_files(tmp_path / "genesis")
    receipt = page.get_by_label("Receipt")
    await receipt.set_input_files(tmp_path / "good")
    await expect(verdict(page)).to_have_text("good: Proven.")
    # The file is all that there is to see: what it proves is shown beside the verdict.
    said = page.locator(".proof, main").filter(has_text="Proven record").last
    packets = f"{json.loads(known['good'])['record']['packets_sent']:,}"
    await expect(said).to_contain_text(packets)
    await receipt.set_input_files(tmp_path / "<b>forged<b>")
    await expect(verdict(page)).to_have_text("<b>forged<b>: Not proven.")
    await expect(page.get_by_text("Proven record")).to_have_count(0)
    await expect(page.locator(".said")).to_contain_text(f"{forgery['where']}: ")

    script = """(text) => {
        const files = new DataTransfer();
        files.items.add(new File([text], "dropped"));
        document.querySelector(".said").dispatchEvent(
            new DragEvent("drop", { dataTransfer: files, bubbles: true, cancelable: true }));
    }"""
    await page.evaluate(script, known["good"])
    await expect(verdict(page)).to_have_text("dropped: Proven.")


async def test_receipt_file_that_is_empty_or_not_utf_8_is_not_proven(
    page: Page, node: DevNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What ledger-verify refuses is not mended: bytes that are no text, another encoding, and nothing at all."""
    monkeypatch.setitem(PRIVATE, "from_tag", "\ufffd")
    world = World()
    good, genesis = world.receipt(["from_tag"]), genesis_to_json(world.genesis)
    (tmp_path / "genesis").write_bytes(genesis)
    await page.goto(f"{node.url}/#/verify")
    await page.get_by_label("or its genesis file").set_input_files(tmp_path / "genesis")
    files = {
        "good": (good, True),
        "marked": (b"\xef\xbb\xbf" + good, True),
        "mended": (good.replace("\ufffd".encode(), b"\xff"), False),
        "wide": (good.decode().encode("utf-16"), False),
        "empty": (b"", False),
    }
    for name, (data, holds) in files.items():
        (tmp_path / name).write_bytes(data)
        await page.get_by_label("Receipt").set_input_files(tmp_path / name)
        await expect(verdict(page)).to_have_text(f"{name}: {'Proven' if holds else 'Not proven'}.")
        with nullcontext() if holds else pytest.raises(InvalidProof, match=r"^receipt: invalid JSON"):
            verify_receipt(data, world.genesis)


async def test_private_fields_are_shown_with_their_proof(page: Page, node: DevNode, tmp_path: Path) -> None:
    receipts = json.loads((VECTORS / "receipts.json").read_text())
    one = next(one for one in receipts["receipts"] if one["name"] == "caller and call id shown")
    (tmp_path / "receipt").write_text(one["file"])
    (tmp_path / "genesis").write_text(receipts["genesis"][one["genesis"]])
    await page.goto(f"{node.url}/#/verify")
    await page.get_by_label("or its genesis file").set_input_files(tmp_path / "genesis")
    await page.get_by_label("Receipt").set_input_files(tmp_path / "receipt")
    await expect(verdict(page)).to_have_text("receipt: Proven.")
    step = page.locator("[data-step=revealed]")
    await step.locator("summary").click()
    expected = [bytes.fromhex(field["value_hex"]).decode() for field in one["expected"]["revealed"]]
    assert await step.locator("dd").all_inner_texts() == expected


async def test_invisible_characters_in_revealed_values_are_escaped(
    page: Page, node: DevNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A carrier that wants another number to be read has marks of direction committed to with it."""
    values = {
        "caller": "+44\u202e0010 555",
        "callee": "J\u00f6rg\u00a0\\'\n",
        "call_id": "\ufeff\U0001f4de",
        "to_tag": "J\u00f6rg",
    }
    for name, value in values.items():
        monkeypatch.setitem(PRIVATE, name, value)
    world = World()
    (tmp_path / "genesis").write_bytes(genesis_to_json(world.genesis))
    (tmp_path / "receipt").write_bytes(world.receipt(list(values)))
    await page.goto(f"{node.url}/#/verify")
    await page.get_by_label("or its genesis file").set_input_files(tmp_path / "genesis")
    await page.get_by_label("Receipt").set_input_files(tmp_path / "receipt")
    await expect(verdict(page)).to_have_text("receipt: Proven.")
    found = await page.locator("[data-step=revealed] dd").all_text_contents()
    shown = verify_receipt((tmp_path / "receipt").read_bytes(), world.genesis).revealed
    assert found == [printable_value(field) for field in shown]
    assert found[0] == r"+44\u202e0010 555"


async def test_void_record_is_labelled_as_void(page: Page, node: DevNode, tmp_path: Path) -> None:
    receipts = json.loads((VECTORS / "receipts.json").read_text())
    one = next(one for one in receipts["receipts"] if one["name"] == "a void record")
    (tmp_path / "receipt").write_text(one["file"])
    (tmp_path / "genesis").write_text(receipts["genesis"][one["genesis"]])
    await page.goto(f"{node.url}/#/verify")
    await page.get_by_label("or its genesis file").set_input_files(tmp_path / "genesis")
    await page.get_by_label("Receipt").set_input_files(tmp_path / "receipt")
    await expect(verdict(page)).to_have_text("receipt: Proven, but void.")
    await expect(page.locator(".said")).to_contain_text("it does not count")


async def test_node_error_is_shown_when_no_receipt_is_returned(
    page: Page, node: DevNode, faults: list[str], tx_ids: list[str]
) -> None:
    """What the node says instead of a receipt is told."""

    async def refuse(route: Route) -> None:
        problem = {"status": 404, "title": "There is no such thing", "detail": "not final yet", "hint": "Ask again"}
        await route.fulfill(status=404, json=problem, content_type="application/problem+json")

    await page.route("**/receipt", refuse)
    await open_proof(page, node, tx_ids[0])
    await expect(verdict(page)).to_have_text("The node did not return a proof.")
    await expect(page.locator(".said")).to_contain_text("not final yetAsk again")
    assert len(faults) == 1
    faults.clear()


async def test_without_a_secure_context_the_page_says_what_to_do(page: Page) -> None:
    """Browsers keep WebCrypto from pages over plain HTTP from elsewhere."""

    async def answer(route: Route) -> None:
        name = route.request.url.removeprefix("http://node.example/")
        if name:
            await route.fulfill(path=ROOT / "ledgerd" / "explorer" / name)
        else:
            await route.fulfill(body="<!doctype html><main></main>", content_type="text/html")

    await page.route("http://node.example/**", answer)
    await page.goto("http://node.example/")
    for module, mount in (("chain/proof", "mountProof"), ("phone/my_call", "mountCall")):
        script = f"async () => (await import('/{module}.js')).{mount}(document.querySelector('main'))"
        await page.evaluate(script)
        said = page.get_by_role("alert")
        await expect(said).to_contain_text("Open it over HTTPS")
        await page.evaluate("document.querySelector('main').replaceChildren()")


@pytest.mark.parametrize("scheme", ["light", "dark"])
async def test_proof_and_call_views_have_enough_contrast(
    page: Page, node: DevNode, tx_ids: list[str], scheme: Any
) -> None:
    """Contrast of at least 4.5 everywhere, whatever the verdict is."""
    await page.emulate_media(color_scheme=scheme, reduced_motion="reduce")
    await open_proof(page, node, tx_ids[0])
    for text, said in (
        ("", "Proven, provided"),
        ("0" * 64, "Not proven"),
        (chain_id_of(node.genesis()).hex(), "Proven."),
    ):
        await page.get_by_label("Trusted genesis hash").fill(text)
        await expect(verdict(page)).to_contain_text(said)
        await page.locator("[data-step] summary").first.click()
        assert (await page.evaluate(CONTRAST))["faults"] == []
    await page.goto(f"{node.url}/#/call")
    await page.get_by_role("button", name="Create a key").click()
    await expect(page.locator("[data-public-key]")).to_be_visible()
    assert (await page.evaluate(CONTRAST))["faults"] == []


async def test_proof_and_call_views_fit_a_phone_screen(page: Page, node: DevNode, tx_ids: list[str]) -> None:
    await page.set_viewport_size(PHONE)  # type: ignore[arg-type]
    await open_proof(page, node, tx_ids[0])
    await expect(page.locator("[data-step]")).to_have_count(10)
    for summary in await page.locator("[data-step] summary").all():
        await summary.click()
    assert await page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]
    await page.goto(f"{node.url}/#/call")
    await page.get_by_role("button", name="Create a key").click()
    await expect(page.locator("[data-public-key]")).to_be_visible()
    assert await page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]


@pytest.mark.parametrize("lie", ["another record's receipt", "another record shown", "quality left out"])
async def test_valid_receipt_for_a_different_record_is_reported_as_a_mismatch(
    page: Page, node: DevNode, tx_ids: list[str], lie: str
) -> None:
    """A node shows a record and proves another: the person looks at the one, and must not read that it is proven."""

    async def other_receipt(route: Route) -> None:
        await route.fulfill(json=node.client.get(f"/v1/records/{tx_ids[1]}/4/receipt"))

    async def other_record(route: Route) -> None:
        shown = node.client.get(f"/v1/records/{tx_ids[0]}/3")
        if lie == "quality left out":
            del shown["record"]["quality"]
        else:
            shown["record"]["end_ms"] += 60_000
        await route.fulfill(json=shown)

    if lie == "another record's receipt":
        await page.route("**/receipt", other_receipt)
    else:
        await page.route(f"**/v1/records/{tx_ids[0]}/3", other_record)
    await open_proof(page, node, tx_ids[0])
    await page.get_by_label("Trusted genesis hash").fill(chain_id_of(node.genesis()).hex())
    await expect(verdict(page)).to_have_text("The proof is for a different record.")
    await expect(page.locator(".said.bad")).to_be_visible()
