"""What the telephone in the browser needs of a node: the link, an account at the SIP proxy, and receipts of calls."""

import json
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest
from playwright.async_api import Page, expect

from ledger.cdr import Leg
from ledger.crypto import PrivateKey
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.base.runtime.keyfile import write_key
from ledgerd.cli.verify.verify_joint_call import describe_signatures
from tests.browser.kit import BROWSER, DevNode, running_node

pytestmark = BROWSER

ANNA, BERT = "+442071838750", "+442079460000"


@pytest.fixture(scope="module")
def carrier(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevNode]:
    """A carrier that serves the numbers of Britain, with a SIP proxy for browsers.

    It certifies numbers with a key that it has added since genesis.
    """
    folder = tmp_path_factory.mktemp("phone")
    key = PrivateKey.generate()
    write_key(folder / "numbers.pem", key)
    (folder / "phone.secret").write_text("0" * 64)
    options = ("--phone-url", "ws://127.0.0.1:9", "--phone-address", "sip.dev.example:5060")
    options += ("--certificate-keys", key.key_id.hex())
    with running_node(folder / "data", *options, "--phone-secret", str(folder / "phone.secret")) as node:
        node.ctl("key", "add", key.public_key.hex(), "--role", "submit", "--governance-key", node.home / "govern.pem")
        node.ctl("numbers", "grant", "dev", "+44", "--governance-key", node.home / "govern.pem")
        yield node


OPEN = """async (fragment) => {
    const { readPhoneLink } = await import("/explorer/phone/phone_link.js");
    const { OwnNumber } = await import("/explorer/phone/own_number.js");
    const { readGenesis } = await import("/explorer/protocol/genesis.js");
    const { chainId } = await readGenesis(await (await fetch("v1/genesis")).text());
    const given = await readPhoneLink(`#${fragment}`);
    window.me = new OwnNumber({ chainId, address: "sip:anna@192.0.2.7", ...given });
}"""
"""Takes the link that a carrier gives a customer; the page then has ``me``, an OwnNumber."""


def link_for(node: DevNode, number: str) -> str:
    key = node.home.parent.parent / "numbers.pem"
    return node.ctl("numbers", "certificate", number, "--link", f"{node.url}/", "--submit-key", key).splitlines()[0]


async def open_link(page: Page, node: DevNode, number: str) -> None:
    address, fragment = link_for(node, number).split("#")
    await page.goto(address)
    await page.evaluate(OPEN, fragment)


async def test_phone_link_provides_a_key_and_sip_credentials(page: Page, carrier: DevNode) -> None:
    await open_link(page, carrier, ANNA)
    script = """async () => {
        const until = await me.register();
        const { readPhoneLink } = await import("/explorer/phone/phone_link.js");
        const damaged = await readPhoneLink("#/phone/take/k6w0").catch((error) => error.message);
        return [me.pair.privateKey.extractable, until, me.phone, damaged, await readPhoneLink("#/number")];
    }"""
    is_extractable, until_ms, phone, damaged, other = await page.evaluate(script)
    assert (is_extractable, other) == (False, None)
    assert damaged.startswith("This link is incomplete.")
    assert (phone["username"], phone["until_ms"]) == (f"{until_ms // 1000}:{ANNA}", until_ms)
    told = carrier.client.get("/v1/registrations/own/challenge")["phone"]
    assert told == {"url": "ws://127.0.0.1:9", "address": "sip.dev.example:5060"}
    headers = (await page.request.get(carrier.url)).headers
    assert "connect-src 'self' ws://127.0.0.1:9;" in headers["content-security-policy"]


TWO_ENDS = """async ([id, times]) => {
    const joint = await import("/explorer/protocol/joint_call.js");
    const { chainId } = me;
    const call = { id, caller: other.digits, callee: me.digits, ...times, sip_code: 200, released_by: "caller",
        caller_measured: null, callee_measured: null };
    const sign = (who, side) => joint.signJointCall(call, { side, chainId, ...who });
    const signatures = [await sign(other, "caller"), await sign(me, "callee")];
    // Somebody who claims to be the caller, with a certificate of his own making.
    const forged = structuredClone(signatures[0]);
    forged.certificate.signature = "11".repeat(64);
    const states = [], made = [];
    const receipts = await Promise.all([
        other.proveCall({ id, leg: "originating", call, signatures, onState: (state) => states.push(state),
            onMade: (one) => made.push(JSON.stringify(one)) }),
        me.proveCall({ id, leg: "terminating", call, signatures: [forged, signatures[1]] }),
    ]);
    // As if the page had been closed before the carrier answered, and after that.
    const later = await Promise.all(made.map((one) => other.proveCall({ id, made: JSON.parse(one) })));
    return [receipts, states.at(-1), later];
}"""


async def test_joint_call_receipt_has_both_signatures_unless_one_is_forged(page: Page, carrier: DevNode) -> None:
    """The callee's has one signature: somebody forged the caller's, and the page leaves it out."""
    await open_link(page, carrier, ANNA)
    await page.evaluate("window.other = me")
    await page.evaluate(OPEN, urlsplit(link_for(carrier, BERT)).fragment)
    script = """() => {
        window.events = [];
        const listen = async (who, name) => {
            for await (const event of who.calls()) events.push([name, event]);
        };
        window.heard = async (name) => {
            while (events.filter(([, event]) => event.event === name).length < 2) {
                await new Promise((resolve) => setTimeout(resolve, 50));
            }
        };
        listen(other, "anna");
        listen(me, "bert");
        return heard("listening");
    }"""
    await page.evaluate(script)
    told = json.dumps({"caller": ANNA, "callee": BERT}).encode()
    call_id = carrier.client.post("/v1/calls", told, content_type="application/json")["id"]
    carrier.client.get(f"/v1/calls/verdict?caller=%2B{ANNA[1:]}&callee=%2B{BERT[1:]}&id={call_id}")
    carrier.client.get(f"/v1/calls/{call_id}/answered")
    carrier.client.get(f"/v1/calls/{call_id}/ended?sip_code=200")
    await page.evaluate("heard('ended')")
    events = await page.evaluate("events.map(([name, event]) => `${name} ${event.event}`).sort()")
    assert events == [
        *("anna ended", "anna listening", "anna placed"),
        *("bert arrived", "bert call", "bert ended", "bert listening"),
    ]
    ended = await page.evaluate("events.find(([, event]) => event.event === 'ended')[1]")
    times = {"setup_ms": ended["answer_ms"] - 5, "answer_ms": ended["answer_ms"], "end_ms": ended["end_ms"]}
    receipts, state, later = await page.evaluate(TWO_ENDS, [call_id, times])
    assert state == "final"
    places = [(json.loads(one)["tx_id"], json.loads(one)["index"]) for one in (receipts[0], *later)]
    assert (len(places), len(set(places))) == (3, 1)
    found = []
    for receipt in receipts:
        verdict = verify_receipt(receipt.encode(), carrier.genesis())
        found.append((verdict.record.leg, describe_signatures(verdict, carrier.genesis())))
    callee = f"the callee signed the call; a key of dev certified {BERT}"
    assert found == [
        (Leg.ORIGINATING, [f"the caller signed the call; a key of dev certified {ANNA}", callee]),
        (Leg.TERMINATING, ["the caller did not sign the call", callee]),
    ]
    await page.goto(f"{carrier.url}/#/verify")
    file = {"name": "receipt.json", "mimeType": "application/json", "buffer": receipts[0].encode()}
    await page.get_by_label("Receipt", exact=False).last.set_input_files(file)  # type: ignore[arg-type]
    await expect(page.locator(".verdict")).to_contain_text(f"{ANNA} signed; a key of dev certified the number")
