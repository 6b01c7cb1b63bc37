"""The whole way of a browser user: a key, its admission, a WebRTC call, its record final, the proof in the page."""

import json
import re
from pathlib import Path

from playwright.async_api import Page, expect

from ledger.cdr import CallRecord
from ledger.models.tables import CODECS
from ledger.readable_json import from_readable
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledgerd.audit.receipts.receipt import verify_receipt
from tests.browser.kit import BROWSER, DevNode, serve_modules

pytestmark = BROWSER


async def test_browser_call_is_recorded_signed_and_proven(
    page: Page, node: DevNode, faults: list[str], tmp_path: Path
) -> None:
    await page.goto(f"{node.url}/#/call")
    await page.get_by_role("button", name="Create a key").press("Enter")
    public_key = await page.locator("[data-public-key]").inner_text()
    assert re.fullmatch(r"0[23][0-9a-f]{64}", public_key)

    await page.get_by_role("button", name="Start the call").press("Enter")
    await expect(page.get_by_role("button", name="Hang up")).to_be_focused()
    node.ctl("key", "add", public_key, "--role", "submit", "--governance-key", node.home / "govern.pem")
    await expect(page.locator("[data-standing]")).to_have_text("active, belongs to dev")
    await page.wait_for_selector("[data-packets]")
    at_least_250 = re.compile(r"^(2[5-9]|[3-9]\d|\d{3,})\d$")
    await expect(page.locator("[data-packets]")).to_have_attribute("data-packets", at_least_250)
    await page.keyboard.press("Enter")

    shown = json.loads(await page.locator("[data-record]").text_content() or "")
    assert await page.evaluate("document.activeElement.contains(document.querySelector('[data-record]'))")
    record = from_readable(shown, CallRecord)
    assert (record.service.name, record.codec, record.quality is None) == ("WEBRTC", 2, False)
    token = page.get_by_label("Token from your carrier")
    await token.fill("lt_of-another-node")
    await page.get_by_role("button", name="Sign and submit").click()
    await expect(page.get_by_role("alert")).to_contain_text("This token is not valid here")
    await expect(page.locator(".kept li")).to_contain_text("not on the chain")
    await page.reload()
    await expect(page.get_by_role("button", name="Remove")).to_be_visible()
    await page.get_by_role("button", name="Submit again").click()
    assert [fault for fault in faults if "401" not in fault] == []
    faults.clear()

    await token.fill(node.token)
    await token.press("Enter")
    await expect(page.locator("[data-state=final]")).to_have_class("tag good")
    await expect(page.locator("[data-proof-of] [data-step]")).to_have_count(10)
    await expect(page.locator("[data-proof-of] .said strong")).to_have_text(
        "Proven, provided that you trust this genesis."
    )
    await expect(page.locator(".kept li .tag")).to_have_text(["final"])
    await the_key_stays_and_cannot_be_taken_out(page, public_key)
    await some_of_it_is_shown_to_somebody(page, node, record, tmp_path)


async def the_key_stays_and_cannot_be_taken_out(page: Page, public_key: str) -> None:
    await page.reload()
    await expect(page.locator("[data-public-key]")).to_have_text(public_key)
    await expect(page.locator("[data-standing]")).to_have_text("active, belongs to dev")
    script = """async () => {
        const { loadKeys } = await import("./explorer/phone/browser_storage.js");
        const { chain_id: chainId } = await (await fetch("v1/genesis")).json();
        const { pair, recordKey } = await loadKeys(chainId);
        const tries = [["pkcs8", pair.privateKey], ["jwk", pair.privateKey], ["raw", recordKey]];
        return Promise.all(tries.map(([form, key]) =>
            crypto.subtle.exportKey(form, key).then(() => "taken", (error) => error.name)));
    }"""
    assert await page.evaluate(script) == ["InvalidAccessError"] * 3


async def some_of_it_is_shown_to_somebody(page: Page, node: DevNode, record: CallRecord, tmp_path: Path) -> None:
    """The receipt that the browser makes is one for ledger-verify."""
    kept = page.locator(".kept li")
    await kept.get_by_text("Disclose selected fields").click()
    await kept.get_by_role("button", name="Create the receipt").click()
    await expect(kept.get_by_role("status")).to_have_text("Select the fields to disclose.")
    await kept.get_by_label("caller").check()
    await kept.get_by_role("button", name="Create the receipt").click()
    async with page.expect_download() as waiting:
        await kept.get_by_role("link", name="receipt with caller").click()
    await (await waiting.value).save_as(tmp_path / "receipt.json")
    verdict = verify_receipt((tmp_path / "receipt.json").read_bytes(), node.genesis())
    assert verdict.record == record
    assert [(field.name, field.value) for field in verdict.revealed] == [("caller", b"sip:me@browser.invalid")]


async def test_short_calls_give_valid_unrated_records_for_each_codec(page: Page) -> None:
    """Short calls: too short for a MOS, and records of them hold all the same."""
    await serve_modules(page)
    script = """async (codec) => {
        const { LoopbackCall } = await import("/phone/loopback_call.js");
        const { readableRecord, recordFromStats } = await import("/protocol/callrecord.js");
        const { promise: hasSound, resolve } = Promise.withResolvers();
        const onStats = (report) => {
            const packets = (type, name) => report.find((one) => one.type === type)?.[name] ?? 0;
            const least = Math.min(packets("outbound-rtp", "packetsSent"), packets("inbound-rtp", "packetsReceived"));
            if (least >= 30) resolve();
        };
        const call = new LoopbackCall({ codec, source: "microphone", onStats });
        await call.start();
        await hasSound;
        const stats = await call.end();
        return readableRecord(recordFromStats(stats, {
            leg: "originating", released_by: "caller",
            setup_ms: call.setupMs, answer_ms: call.answerMs, end_ms: call.endMs,
            party_commitment: new Uint8Array(32), call_commitment: new Uint8Array(16),
        }));
    }"""
    rules = RuleSet(default_rule_set_pin("lifecycle"), carbon_basis="lifecycle")
    found = []
    for codec in ("PCMA", "opus", "G722"):
        record = from_readable(await page.evaluate(script, codec), CallRecord)
        assert rules.check_record(record) is None
        assert min(record.packets_sent, record.packets_received, record.octets_sent) > 10
        found.append((CODECS[record.codec].name, record.quality))
    assert found == [("PCMA", None), ("opus", None), ("G722", None)]


async def test_deleting_the_key_during_a_call_stops_the_microphone(page: Page, node: DevNode) -> None:
    await page.goto(f"{node.url}/#/call")
    await page.evaluate("""() => {
        const ask = navigator.mediaDevices.getUserMedia.bind(navigator.mediaDevices);
        navigator.mediaDevices.getUserMedia = async (wanted) => (window.microphone = await ask(wanted));
    }""")
    await page.get_by_role("button", name="Create a key").click()
    await page.get_by_label("Audio").select_option("microphone")
    await page.get_by_role("button", name="Start the call").click()
    await expect(page.get_by_role("button", name="Hang up")).to_be_visible()
    assert await page.evaluate("microphone.active")
    await page.get_by_role("button", name="Delete this key").click()
    await page.get_by_role("button", name="Delete the key").click()
    await expect(page.get_by_text("Create a key first.")).to_be_visible()
    assert not await page.evaluate("microphone.active")


async def test_opus_call_names_its_own_method_and_a_refused_record_can_be_removed(
    page: Page, node: DevNode, faults: list[str]
) -> None:
    await page.goto(f"{node.url}/#/call")
    await page.get_by_role("button", name="Create a key").click()
    public_key = await page.locator("[data-public-key]").inner_text()
    await page.get_by_label("Codec").select_option("opus")
    await page.get_by_role("button", name="Start the call").click()
    node.ctl("key", "add", public_key, "--role", "submit", "--governance-key", node.home / "govern.pem")
    await expect(page.locator("[data-packets]")).to_have_attribute("data-packets", re.compile(r"^([3-9]|\d\d+)\d\d$"))
    await page.get_by_role("button", name="Hang up").click()
    await expect(page.get_by_text("(measured, fullband)")).to_be_visible()
    await page.get_by_label("Token from your carrier").fill("lt_wrong")
    await page.get_by_role("button", name="Sign and submit").click()
    await page.get_by_role("button", name="Remove").click()
    await page.get_by_role("dialog").get_by_role("button", name="Remove").click()
    await expect(page.get_by_text("No records yet.")).to_be_visible()
    assert "lt_wrong" not in await page.evaluate("JSON.stringify(sessionStorage)")
    faults[:] = [fault for fault in faults if "401" not in fault]
