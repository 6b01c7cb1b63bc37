"""Two ends of a call sign one record of it; what came out is checked by the Python client, not by the page."""

import json
from typing import Any

import pytest
import pytest_asyncio
from playwright.async_api import Page

from ledgerd.client.joint_call import check_signature, read_joint_call
from tests.browser.kit import BROWSER, serve_modules

pytestmark = BROWSER
CHAIN_ID = bytes(range(32))
HOUR_MS = 3_600_000

# Two ends of a call of a minute, connected by a network that tests can change. `run(hangUp, change, network)` returns
# the result of both, how long each took, and the texts that were sent.
ENDS = """async (chain) => {
    const { SigningExchange } = await import("/phone/signing_exchange.js");
    const joint = await import("/protocol/joint_call.js");
    const p256 = await import("/protocol/p256.js");
    const { hashOf, fromHex, toHex } = await import("/protocol/wire.js");
    const chainId = fromHex(chain);
    const numbers = { caller: "442071838750", callee: "4930901820" };
    window.identities = {};
    for (const [side, digits] of Object.entries(numbers)) {
        const pair = await p256.generateKey();
        identities[side] = { side, pair, chainId, certificate: {
            number: toHex((await hashOf("number", [chainId, digits])).slice(0, 16)),
            public_key: toHex(await p256.publicKeyOf(pair)),
            until_ms: Date.now() + 3_600_000, key_id: "00".repeat(20), signature: "00".repeat(64),
        } };
    }
    window.run = async (hangUp, { change = (message) => message, network = () => true, end = 0 } = {}) => {
        const sent = [], ends = {}, now = Date.now();
        const other = { caller: "callee", callee: "caller" };
        for (const side of ["caller", "callee"]) {
            const shift = side === "caller" ? 0 : 40;
            const times = { answer_ms: now - 60_000 + shift, end_ms: now + shift };
            ends[side] = new SigningExchange({
                side,
                observe: async () => ({
                    ...numbers, setup_ms: now - 65_000, ...times, sip_code: 200, released_by: side,
                    measured: {
                        codec: "opus", ...times, packets_sent: 3000 + shift, packets_received: 2990,
                        packets_lost: 10, jitter_us: 2000, rtt_us: 30_000, mos_milli: null,
                    },
                }),
                sign: (call) => joint.signJointCall(call, identities[side]),
                check: (call, entry) => joint.checkSignature(call, entry, { chainId }),
                send: async (text) => {
                    const given = network(side);
                    if (given !== true) return given;
                    sent.push([side, JSON.parse(text).step]);
                    const changed = await change(JSON.parse(text), side);
                    ends[other[side]].receive(typeof changed === "string" ? changed : JSON.stringify(changed));
                    return true;
                },
            });
        }
        const started = performance.now();
        await Promise.all(hangUp.map((side) => ends[side].hangUp()));
        const tookMs = performance.now() - started;
        const found = {};
        for (const side of ["caller", "callee"]) {
            const { call, signatures, problem } = await ends[side].result();
            found[side] = { text: joint.jointCallText(call, signatures), problem };
        }
        return { ...found, sent, tookMs };
    };
}"""


@pytest_asyncio.fixture(loop_scope="session")
async def ends(page: Page) -> Page:
    """A page with two ends of a call."""
    await serve_modules(page)
    await page.evaluate(ENDS, CHAIN_ID.hex())
    return page


def signers(found: dict[str, Any]) -> list[str]:
    """Return whose valid signatures a record has. Raises InvalidReceipt for an invalid one."""
    signed = read_joint_call(found["text"])
    assert signed is not None
    for one in signed.signatures:
        check_signature(signed.call, one, chain_id=CHAIN_ID)
    return [one.side for one in signed.signatures]


@pytest.mark.parametrize("hang_up", [["caller"], ["callee"], ["caller", "callee"]])
async def test_both_ends_sign_the_same_record(ends: Page, hang_up: list[str]) -> None:
    found = await ends.evaluate("(hangUp) => run(hangUp)", hang_up)
    assert found["caller"]["text"] == found["callee"]["text"]
    assert signers(found["caller"]) == ["caller", "callee"]
    call = json.loads(found["caller"]["text"])["joint_call"]["call"]
    assert call["released_by"] == hang_up[0]
    assert [call[f"{side}_measured"]["packets_sent"] for side in ("caller", "callee")] == [3000, 3040]


@pytest.mark.parametrize(
    ("network", "least_ms", "most_ms"),
    [
        ("() => false", 0, 4_900),  # an ordinary telephone: 415 or 501
        ("() => new Promise(() => {})", 4_900, 15_000),  # one that does not answer requests
        ("(side) => side === 'caller' || new Promise(() => {})", 4_900, 15_000),  # received, but never signed
    ],
)
async def test_caller_signs_alone_within_the_timeout_if_the_callee_is_silent(
    ends: Page, network: str, least_ms: int, most_ms: int
) -> None:
    found = await ends.evaluate(f"() => run(['caller'], {{ network: {network} }})")
    assert least_ms <= found["tookMs"] <= most_ms
    assert signers(found["caller"]) == ["caller"]
    assert found["caller"]["problem"] != ""


FORGED_OFFERS = {
    "caller": "4420",
    "callee": "442071838750",
    "sip_code": 486,
    "released_by": "callee",
    "setup_ms": HOUR_MS,
    "answer_ms": -HOUR_MS,
    "end_ms": 10_000,
    "caller_measured": None,
    "caller_measured.packets_sent": 10**12,
    "caller_measured.packets_lost": -1,
    "caller_measured.packets_received": "3000",
    "caller_measured.end_ms": HOUR_MS,
    "caller_measured.jitter_us": 2**32 - 1,
    "caller_measured.codec": "x" * 33,
    "caller_measured.more": 1,
    "id": "short",
}


async def test_callee_refuses_to_sign_an_altered_offer(ends: Page) -> None:
    """The caller asks for a signature of another call: wrong people, times, sizes, types."""
    script = """async (forged) => {
        const all = [];
        for (const [path, value] of Object.entries(forged)) {
            const answers = [];
            const found = await run(["caller"], { change: (message, side) => {
                if (side === "callee") answers.push(message.step);
                if (message.step !== "offer") return message;
                const names = path.split("."), last = names.pop();
                const place = names.reduce((at, name) => at[name], message.call);
                place[last] = last.endsWith("_ms") ? place[last] + value : value;
                return message;
            } });
            all.push([path, answers, found.callee]);
        }
        return all;
    }"""
    for path, answers, callee in await ends.evaluate(script, FORGED_OFFERS):
        assert answers == ["refusal"], path
        assert signers(callee) == ["callee"], path
        call = json.loads(callee["text"])["joint_call"]["call"]
        assert (call["callee"], call["caller_measured"]) == ("4930901820", None), path


async def test_forged_answer_leaves_only_the_callers_signature(ends: Page) -> None:
    """The callee signs something else, sends somebody's signature, or what is no message."""
    changes = [
        "{ ...message, measured: { ...message.measured, packets_sent: 5 } }",
        "{ ...message, signature: { ...message.signature, side: 'caller' } }",
        "{ ...message, signature: { ...message.signature, certificate: identities.caller.certificate } }",
        "{ ...message, signature: null }",
        "{ ...message, measured: null }",
        "JSON.stringify(message) + ' '.repeat(5000)",
        "'no JSON'",
    ]
    for change in changes:
        script = f"() => run(['caller'], {{ change: (message) => message.step === 'answer' ? {change} : message }})"
        found = await ends.evaluate(script)
        assert signers(found["caller"]) == ["caller"], change


async def test_a_second_offer_is_not_signed(ends: Page) -> None:
    """One signature for a call: otherwise the other end could choose among several."""
    script = """async () => {
        const answers = [];
        let offer = null;
        const found = await run(["caller"], { change: (message, side) => {
            if (message.step === "offer") offer = message;
            if (side === "callee") answers.push(message.step);
            // In the place of its signature, the caller sends another offer.
            return message.step === "signature" ? { ...offer, call: { ...offer.call, id: "ff".repeat(16) } } : message;
        } });
        return [answers, found.callee];
    }"""
    answers, callee = await ends.evaluate(script)
    assert answers == ["answer"]
    assert signers(callee) == ["callee"]
