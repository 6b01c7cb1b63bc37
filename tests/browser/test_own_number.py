"""The page "My number": a key, its certificate, a call that is refused, and the receipt of another one."""

import json
from pathlib import Path

from playwright.async_api import Page, expect

from ledgerd import check_receipt
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.setup.free_ports import free_ports
from tests.browser.kit import BROWSER, DevNode, running_node
from tests.kits.waiting import wait_until

pytestmark = BROWSER

NUMBER, FRIEND, NUISANCE = "+442071838750", "+442079460000", "+447700900123"


def call(node: DevNode, caller: str) -> str:
    told = json.dumps({"caller": caller, "callee": NUMBER}).encode()
    return str(node.client.post("/v1/calls", told, content_type="application/json")["id"])


def verdict(node: DevNode, caller: str, call_id: str) -> tuple[str, bool]:
    answer = node.client.get(f"/v1/calls/verdict?caller=%2B{caller[1:]}&callee=%2B{NUMBER[1:]}&id={call_id}")
    return answer["verdict"], answer["refused"]


def certify(node, public_key):
    return node.ctl("numbers", "certificate", NUMBER, public_key, "--submit-key", node.home / "submit.pem")


async def test_number_page_declines_blocked_callers_and_offers_receipts(
    page: Page, node: DevNode, tmp_path: Path
) -> None:
    node.ctl("numbers", "grant", "dev", "+44", "--governance-key", node.home / "govern.pem")
    await page.goto(f"{node.url}/#/number")
    await page.get_by_label("My number").fill(NUMBER)
    public_key = await page.locator("[data-public-key]").inner_text()
    await page.get_by_label("Number certificate").fill("{}")
    await page.get_by_label("My SIP address").fill("sip:anna@192.0.2.7")
    await page.get_by_role("button", name="Listen for calls").click()
    await expect(page.get_by_role("alert")).to_contain_text("Invalid number certificate")
    await page.get_by_label("Number certificate").fill(certify(node, public_key))
    await page.get_by_label("Block numbers").fill("+4477")
    await page.get_by_role("button", name="Listen for calls").click()
    await expect(page.locator("[data-said]")).to_contain_text("Listening")

    refused = call(node, NUISANCE)
    state = page.locator(f"[data-call='{refused}']")
    await expect(state).to_contain_text(f"{NUISANCE} · announced by dev")
    await expect(state.locator("[data-state]")).to_have_text("declining")
    wait_until("the refusal", lambda: verdict(node, NUISANCE, refused) == ("announced", True))
    node.client.get(f"/v1/calls/{refused}/ended?sip_code=403")
    history = page.locator(".history > li")
    await expect(history).to_contain_text([f"{NUISANCE} · Blocked"])

    taken = call(node, FRIEND)
    state = page.locator(f"[data-call='{taken}']")
    await expect(state).to_be_visible()
    assert verdict(node, FRIEND, taken) == ("announced", False)
    node.client.get(f"/v1/calls/{taken}/answered")
    await page.reload()
    await expect(page.locator("[data-said]")).to_contain_text("Listening while this page is open. Blocked: +4477.")
    await expect(page.get_by_label("My SIP address")).to_have_value("sip:anna@192.0.2.7")
    node.client.get(f"/v1/calls/{taken}/ended?sip_code=200")
    await expect(history.first).to_contain_text("proven")
    await page.get_by_role("link", name="Blocks").first.click()
    await page.get_by_role("link", name="My number").click()
    await expect(page.get_by_label("Block numbers")).to_have_value("+4477")
    await expect(history).to_contain_text([f"{FRIEND} · Incoming", f"{NUISANCE} · Blocked"])
    await page.get_by_label("Search by number").fill("+44 (0)20 7946")
    await expect(history).to_have_count(1)
    await history.locator("summary").click()
    link = history.get_by_role("button", name="Save the receipt")
    async with page.expect_download() as waiting:
        await link.click()
    await (await waiting.value).save_as(tmp_path / "receipt.json")
    data = (tmp_path / "receipt.json").read_bytes()
    assert verify_receipt(data, node.genesis()).record.answer_ms > 0
    shown = check_receipt(data, (node.home / "genesis.json").read_bytes()).revealed
    assert shown == {"caller": FRIEND, "callee": NUMBER, "call_id": taken}


async def test_ringing_call_can_be_declined_manually(page: Page, node: DevNode) -> None:
    node.ctl("numbers", "grant", "dev", "+4420", "--governance-key", node.home / "govern.pem")
    await page.goto(f"{node.url}/#/number")
    await page.get_by_label("My number").fill(NUMBER)
    public_key = await page.locator("[data-public-key]").inner_text()
    await page.get_by_label("Number certificate").fill(certify(node, public_key))
    await page.get_by_label("My SIP address").fill("sip:anna@192.0.2.7")
    await page.get_by_role("button", name="Listen for calls").click()
    await expect(page.locator("[data-said]")).to_contain_text("Listening")
    ringing = call(node, FRIEND)
    state = page.locator(f"[data-call='{ringing}']")
    await expect(state).to_be_visible()
    assert verdict(node, FRIEND, ringing) == ("announced", False)
    await expect(state.locator("[data-state]")).to_have_text("ringing or answered \u00b7 announced")
    await state.get_by_role("button", name="Decline").click()
    await expect(state.locator("[data-state]")).to_have_text("declining \u00b7 announced")
    wait_until("the refusal", lambda: verdict(node, FRIEND, ringing) == ("announced", True))
    node.client.get(f"/v1/calls/{ringing}/ended?sip_code=487")
    await expect(page.locator(".history > li")).to_contain_text([f"{FRIEND} · Declined by you"])


async def test_customer_page_works_on_the_public_api_port(page: Page, tmp_path: Path) -> None:
    """At an address that has nothing else: the page asks for nothing that is not there."""
    (port,) = free_ports(1)
    with running_node(tmp_path / "data", "--public-api", f"127.0.0.1:{port}") as node:
        await page.goto(f"http://127.0.0.1:{port}/")
        await expect(page.get_by_role("heading", name="My number")).to_be_visible()
        node.ctl("numbers", "grant", "dev", "+4420", "--governance-key", node.home / "govern.pem")
        await page.get_by_label("My number").fill(NUMBER)
        public_key = await page.locator("[data-public-key]").inner_text()
        await page.get_by_label("Number certificate").fill(certify(node, public_key))
        await page.get_by_label("My SIP address").fill("sip:anna@192.0.2.7")
        await page.get_by_role("button", name="Listen for calls").click()
        await expect(page.locator("[data-said]")).to_contain_text("Listening")
        await expect(page.locator(f"[data-call='{call(node, FRIEND)}']")).to_be_visible()
        await page.get_by_role("link", name="Verify a receipt").click()
        await expect(page.get_by_role("heading", name="Verify a receipt")).to_be_visible()


async def test_page_rebuilds_its_calls_from_the_node(page: Page, node: DevNode) -> None:
    """Calls that begin, go on or end while the page is not loaded are shown as the node knows them."""
    node.ctl("numbers", "grant", "dev", "+4420718", "--governance-key", node.home / "govern.pem")
    await page.clock.install()
    await page.goto(f"{node.url}/#/number")
    await page.get_by_label("My number").fill(NUMBER)
    public_key = await page.locator("[data-public-key]").inner_text()
    await page.get_by_label("Number certificate").fill(certify(node, public_key))
    await page.get_by_label("My SIP address").fill("anna@192.0.2.7")
    await page.get_by_role("button", name="Listen for calls").click()
    await expect(page.locator("[data-said]")).to_contain_text("Listening")
    await expect(page.get_by_label("My SIP address")).to_have_value("sip:anna@192.0.2.7")

    # A page of release 1.9 stored this call, which the node does not know.
    announced = {"id": "5f" * 16, "caller": NUISANCE, "carrier": "dev", "at_ms": 1}
    key = f"ledgerd-number/{node.client.get('/v1/head')['chain_id']}/{NUMBER[1:]}"
    stored = json.dumps([{"announced": announced, "ended": None, "refusal": None}])
    await page.evaluate("([key, calls]) => localStorage.setItem(key, calls)", [key, stored])
    await page.goto("about:blank")
    declined, ringing = call(node, FRIEND), call(node, NUISANCE)
    verdict(node, FRIEND, declined)
    verdict(node, NUISANCE, ringing)
    node.client.get(f"/v1/calls/{declined}/ended?sip_code=603")
    await page.goto(f"{node.url}/#/number")
    history = page.locator(".history > li")
    await expect(history).to_contain_text([f"{FRIEND} · Declined", f"{NUISANCE} · Outcome unknown"])
    await expect(history.first).to_contain_text("proven")
    row = page.locator(f"[data-call='{ringing}']")
    await expect(row.get_by_role("button", name="Decline")).to_be_in_viewport()
    await page.clock.fast_forward(30_000)
    await expect(row).to_contain_text(f"{NUISANCE} · announced by dev · ringing or answered")
    await expect(row.get_by_role("button")).to_have_count(0)

    await history.first.locator("summary").click()
    await history.first.get_by_role("button", name="Delete").click()
    await page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    await expect(history).to_have_count(1)
    await page.reload()
    await expect(row).to_be_visible()
    node.client.get(f"/v1/calls/{ringing}/ended?sip_code=487")
    await expect(history).to_contain_text([f"{NUISANCE} · Missed", f"{NUISANCE} · Outcome unknown"])
    await expect(history.first).to_contain_text("proven")
    await expect(history).to_have_count(2)
    assert await page.evaluate("Object.keys(localStorage)") == []


async def test_key_stays_selected_while_my_call_waits_for_the_carrier(page: Page, node: DevNode) -> None:
    await page.goto(f"{node.url}/#/call")
    await page.get_by_role("button", name="Create a key").click()
    key = page.locator("[data-public-key]")
    await key.select_text()
    for _ in range(2):
        await page.wait_for_event("response", lambda response: response.url.endswith("/v1/keys"))
    assert await page.evaluate("String(getSelection())") == await key.inner_text()
