"""Calls of browsers through a real proxy and relay: with an ordinary telephone, and with one another."""

import http.server
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from playwright.async_api import Browser, Page

from ledger.cdr import Leg, Observer, ReleasedBy
from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from tests.browser.kit import BROWSER, ROOT
from tests.integration.proxy_kit import ANSWERS, CALLER, DROP_EVERY, Proxy, sdp_port
from tests.integration.sip.test_phone_proxy import ANNA, BEN, credentials, phone_proxy
from tests.integration.sip.test_phone_proxy import pytestmark as needs_programs
from tests.kits.waiting import until

pytestmark = [*BROWSER, *(mark for mark in needs_programs if mark.name != "xdist_group")]

REGISTER = """async ({ url, number, username, password }) => {
    const { default: JsSIP } = await import("/vendor/jssip.js");
    const sockets = [new JsSIP.WebSocketInterface(url)];
    const phone = new JsSIP.UA({ sockets, uri: `sip:${number}@lab.test`, authorization_user: username, password });
    const audio = { mediaConstraints: { audio: true, video: false } };
    phone.on("newRTCSession", ({ originator, session }) => {
        window.session = session;
        session.on("sdp", (description) => window.change?.(description));
        if (originator === "remote") session.answer(audio);
    });
    window.call = (number) => phone.call(`sip:${number}@lab.test`, audio);
    await new Promise((resolve, reject) => {
        phone.on("registered", resolve);
        phone.on("registrationFailed", ({ cause }) => reject(new Error(cause)));
        phone.start();
    });
}"""
HEARD = """async () => {
    if (!window.session?.connection) return 0;
    const reports = [...(await session.connection.getStats()).values()];
    return reports.find(({ type }) => type === "inbound-rtp")?.packetsReceived ?? 0;
}"""
UNTIL_HEARD = f"""async () => {{
    while (await ({HEARD})() < 50) await new Promise((resolve) => setTimeout(resolve, 100));
}}"""
ONLY_RELAY = """() => {
    window.change = (description) => {
        if (description.originator !== "remote") return;
        const isKept = (line) => !line.startsWith("a=candidate") || line.includes("typ relay");
        description.sdp = description.sdp.split("\\r\\n").filter(isKept).join("\\r\\n");
    };
}"""
"""Has a page know no other address of the other end than the relay's."""
HOLD_AND_RESUME = """async () => {
    await new Promise((resolve) => { session.hold({}, resolve); });
    await new Promise((resolve) => { session.unhold({}, resolve); });
}"""


class _Files(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        """Say nothing."""


@pytest.fixture
def explorer() -> Iterator[str]:
    """The explorer's files at an address of this machine: from another one, Chromium connects to no WebSocket here."""
    handler = partial(_Files, directory=str(ROOT / "ledgerd" / "explorer"))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


async def check_heard(page: Page, proxy: Proxy, call_id: str) -> None:
    """Return once both sides have heard each other, and the relay has measured what they heard."""
    answer = await proxy.exchange._both_measured(call_id)
    assert sum("average MOS" in heard for heard in answer["SSRC"].values()) == 2
    assert await page.evaluate(HEARD) > 50


async def register(page: Page, explorer: str, url: str, number: str) -> None:
    """Register a number from a page."""
    await page.goto(f"{explorer}/vendor/jssip.js")
    username, password = credentials(number)
    who = {"url": url.replace("http", "ws"), "number": number, "username": username, "password": password}
    await page.evaluate(REGISTER, who)


async def test_calls_between_a_browser_and_a_sip_phone_work_in_both_directions(
    page: Page, explorer: str, tmp_path: Path
) -> None:
    async with phone_proxy(tmp_path, explorer) as (proxy, url):
        await register(page, explorer, url, ANNA)
        await page.evaluate("(number) => { call(number); }", ANSWERS)
        await until(lambda: proxy.far.acknowledged)
        (call_id,) = proxy.far.invites
        offered = proxy.far.invites[call_id].body
        assert " RTP/AVP " in offered
        assert not any(line.startswith(("a=ice", "a=fingerprint", "a=candidate")) for line in offered.splitlines())
        far = proxy.exchange._media[call_id]
        proxy.far.ports[call_id] = far.port
        far.start(sdp_port(offered), with_rtcp=True)
        await page.evaluate(HOLD_AND_RESUME)
        await check_heard(page, proxy, call_id)
        await page.evaluate("session.terminate()")

        near = await proxy.exchange.open_media(DROP_EVERY)
        proxy.media.append(near)
        dialog, answer = await proxy.near.invite(CALLER, ANNA, near.port)
        assert answer.status == 200
        near.start(sdp_port(answer.body), with_rtcp=True)
        proxy.near.ports[dialog.call_id] = near.port
        await page.evaluate(HOLD_AND_RESUME)
        await check_heard(page, proxy, dialog.call_id)
        await proxy.near.bye(dialog)

        await until(lambda: len(proxy.sink.cdrs) == 2)
        parties = [(cdr["from"], cdr["ruri"]) for cdr in proxy.sink.cdrs]
        assert parties == [
            (f"sip:{ANNA}@lab.test", f"sip:{ANSWERS}@lab.test"),
            (f"sip:{CALLER}@lab.test", f"sip:{ANNA}@lab.test"),
        ]
        for call, leg in zip(map(parse_cdr, proxy.sink.cdrs), (Leg.ORIGINATING, Leg.TERMINATING), strict=True):
            assert (call.sip_code, call.released_by, call.leg, call.codec) == (200, ReleasedBy.CALLER, leg, "PCMA")
            assert min(call.caller_packets or 0, call.callee_packets or 0) > 50
            assert {quality.observer for quality in call.qualities} >= {Observer.CALLER, Observer.CALLEE}


async def test_relayed_browser_call_has_a_cdr_without_media_statistics(
    page: Page, browser: Browser, explorer: str, tmp_path: Path
) -> None:
    """Their sound passes the relay encrypted, so the CDR has nothing of it, and all else."""
    async with phone_proxy(tmp_path, explorer) as (proxy, url), await browser.new_context() as context:
        other = await context.new_page()
        for one, number in ((page, ANNA), (other, BEN)):
            await register(one, explorer, url, number)
            await one.evaluate(ONLY_RELAY)
        await page.evaluate("(number) => { call(number); }", BEN)
        for one in (page, other):
            await one.evaluate(UNTIL_HEARD)
        await other.evaluate("session.terminate()")
        await until(lambda: proxy.sink.cdrs)
    call = parse_cdr(proxy.sink.cdrs[0])
    assert (call.sip_code, call.released_by, call.leg) == (200, ReleasedBy.CALLEE, Leg.ORIGINATING)
    assert (call.caller_packets, call.callee_packets, call.qualities) == (None, None, ())
