"""Runs Kamailio with the configuration in docs/kamailio, rtpengine, two phones and a CDR receiver."""

import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.cdr.platforms.parsed_calls import SourceCall

sys.path.insert(0, str(Path(__file__).parents[2] / "scripts"))

from siplab.calls import ANSWERS, CALLER, Exchange, ask_rtpengine
from siplab.lab import CONFIG, ping_proxy, until
from siplab.media import MediaSession
from siplab.places import Place
from siplab.programs import PRIVATE_MIB, free_udp_port, missing_packages, start_kamailio, start_rtpengine
from siplab.sink import Sink
from siplab.sip import Callee, Caller, Dialog, Endpoint, Message, new_branch, reply, sdp, sdp_port, tag_of, uri_of

from tests.kits import waiting

MISSING = missing_packages()
NEEDS_PROGRAMS = [
    pytest.mark.system,
    pytest.mark.skipif(bool(MISSING), reason=f"Debian packages missing: {' '.join(MISSING)}"),
    pytest.mark.xdist_group("sip-lab"),
]

ASKS_PASSWORD, FORKS = "+12025550407", "+12025550183"
DROP_EVERY = 10
"""The caller hears a tenth less than the callee, so that the two cannot be taken for one another."""


def phone_at(address: str, proxy: Proxy) -> Caller:
    """Return a phone that has this address, of loopback, for calls by way of a proxy."""
    return Caller(proxy.exchange.caller.proxy, Place(address))


class AskedAgain(Endpoint):
    """Agrees to every re-INVITE and UPDATE, with the media that it has."""

    ports: dict[str, int]
    offered = ""
    """What came with the last of them."""

    def handle_request(self, request: Message, addr: tuple[str, int]) -> None:
        if request.start.startswith(("INVITE", "UPDATE")) and tag_of(request.one("To")):
            self.offered = request.body
            body = sdp(self.ports[request.one("Call-ID")])
            self.send(reply(request, 200, "OK", body=body, contact=self.contact), addr)
        else:
            super().handle_request(request, addr)


class NearPhone(AskedAgain, Caller):
    """The caller's."""


class FarPhone(AskedAgain, Callee):
    """The callee's; it asks one number for a password, and has two branches ring with media for another."""

    def __init__(self, proxy: tuple[str, int], decide: object) -> None:
        super().__init__(proxy, decide)
        self.acknowledged: dict[str, Message] = {}
        self.deaf_to_bye = 0
        self._asked: set[str] = set()

    def handle_request(self, request: Message, addr: tuple[str, int]) -> None:
        call_id = request.one("Call-ID")
        is_new = request.start.startswith("INVITE") and not tag_of(request.one("To"))
        if is_new and f":{ASKS_PASSWORD}@" in request.start and call_id not in self._asked:
            self._asked.add(call_id)
            self.send(reply(request, 407, "Proxy Authentication Required", tag="gate"), addr)
            return
        if is_new and self.invites.get(call_id, request).start != request.start:
            # The same call, sent on to another number.
            del self.invites[call_id], self._answers[call_id]
        if is_new and f":{FORKS}@" in request.start:
            self.send(reply(request, 183, "Session Progress", tag="other", body=sdp(9), contact=self.contact), addr)
        if request.start.startswith("ACK"):
            self.acknowledged[call_id] = request
        if request.start.startswith("BYE") and self.deaf_to_bye:
            self.deaf_to_bye -= 1
            return
        super().handle_request(request, addr)


class Proxy:
    """Kamailio with its rtpengine, two phones, and a sink for the CDRs."""

    private_mib = PRIVATE_MIB

    def __init__(self, folder: Path, settings: dict[str, str], config: Path = CONFIG, **rtpengine: int) -> None:
        self.sink = Sink("token", lambda _cdr: None)
        self.media: list[MediaSession] = []
        self._folder, self._settings, self._config, self._rtpengine_options = folder, settings, config, rtpengine
        self._ending = AsyncExitStack()

    async def open(self) -> None:
        """Start all of it."""
        self.sink.start()
        self._ending.push_async_callback(self.sink.stop)
        self._rtpengine, self._control = await start_rtpengine(self._folder, **self._rtpengine_options)
        self._ending.push_async_callback(self._rtpengine.stop)
        await until(lambda: ask_rtpengine(self._control, timeout_s=0.2), self._rtpengine, "rtpengine to answer")
        address = ("127.0.0.1", free_udp_port())
        self.exchange = Exchange(address, self._control)
        self.near = self.exchange.caller = NearPhone(address)
        self.far = self.exchange.callee = FarPhone(address, self.exchange._decide)
        self.near.ports, self.far.ports = {}, {}
        for phone in (self.near, self.far):
            await phone.open()
            self._ending.callback(phone.close)
        self._settings |= {
            "LISTEN_ON": f"udp:127.0.0.1:{address[1]}",
            "DOWNSTREAM": f'"sip:127.0.0.1:{self.far.port}"',
            "RTPENGINE_SOCK": f'"udp:127.0.0.1:{self._control}"',
            "INGEST_URL": f'"{self.sink.url}"',
            "INGEST_TOKEN": '"token"',
        }
        await self.start()

    async def start(self) -> None:
        """Start Kamailio and wait until it answers."""
        self._kamailio = await start_kamailio(self._folder, self._config, self._settings, private_mib=self.private_mib)
        self._ending.push_async_callback(self._kamailio.stop)
        await ping_proxy(self.exchange, self._kamailio)

    async def restart(self) -> None:
        """Stop Kamailio as systemd does, and start it again."""
        await self._kamailio.stop()
        await self.start()

    async def stop_relay(self) -> None:
        """Stop rtpengine."""
        await self._rtpengine.stop()

    async def close(self) -> None:
        """End whatever has begun, also where something did not start."""
        for session in self.media:
            await session.stop()
        await self._ending.aclose()

    async def talk(self, dialog: Dialog) -> None:
        """Return once rtpengine has a MOS of both directions."""
        answer = await self.exchange._both_measured(dialog.call_id)
        assert sum("average MOS" in heard for heard in answer["SSRC"].values()) == 2

    async def cdr(self, dialog: Dialog) -> SourceCall:
        """Return what the only CDR of a call that has ended says."""
        await waiting.until(
            lambda: any((c["call_id"], c.get("sip_code")) == (dialog.call_id, "200") for c in self.sink.cdrs)
        )
        # The agent drops the report of an unknown BYE, such as that of a second phone, once it has the CDR.
        calls = (cdr for cdr in self.sink.cdrs if not cdr.keys() & {"failed_attempt", "lost_at_restart"})
        (cdr,) = [cdr for cdr in calls if cdr["call_id"] == dialog.call_id]
        return parse_cdr(cdr)


@asynccontextmanager
async def proxy_with(
    folder: Path, settings: dict[str, str] | None = None, config: Path = CONFIG, **rtpengine: int
) -> AsyncIterator[Proxy]:
    """Run a proxy. rtpengine: options of ``start_rtpengine``."""
    proxy = Proxy(folder, settings or {}, config, **rtpengine)
    try:
        await proxy.open()
        yield proxy
    finally:
        await proxy.close()


async def ask_again(phone: AskedAgain, dialog: Dialog, body: str, method: str = "INVITE") -> Message:
    """Send a re-INVITE, or an UPDATE, and acknowledge its answer, which is returned."""
    dialog.cseq += 1
    branch = new_branch()
    answer = await phone.final(phone.request(method, dialog, branch, body), branch)
    if method == "INVITE":
        own = "" if body else sdp(phone.ports[dialog.call_id])
        phone.send(phone.request("ACK", dialog, new_branch(), own))
    return answer


def browser_offer() -> str:
    """Return an offer of Chromium, shortened. It refuses an answer without ICE, fingerprint and rtcp-mux (RFC 8829)."""
    keys = ("ice-ufrag:8hhY", "ice-pwd:asd88fgpdd777uzjYhagZg0123", "rtcp-mux", "setup:actpass")
    fingerprint = "fingerprint:sha-256 " + ":".join(["4A"] * 32)
    return sdp(9).replace("RTP/AVP", "UDP/TLS/RTP/SAVPF") + "".join(f"a={key}\r\n" for key in (*keys, fingerprint))


def check_browser_call(offered: str, answer: str) -> None:
    """Check that a telephone was offered plain RTP, and that the browser can use the answer."""
    keys = {"a=ice-ufrag", "a=fingerprint", "a=rtcp-mux"}
    lines = [{line.partition(":")[0] for line in body.splitlines()} for body in (offered, answer)]
    assert " RTP/AVP 8" in offered
    assert not {*keys, "a=crypto"} & lines[0]
    assert " UDP/TLS/RTP/SAVPF 8" in answer
    assert keys <= lines[1]


def dialog_to(number: str, tag: str = "") -> Dialog:
    """Return what a call to ``number`` begins with."""
    own, target = new_branch()[-8:], f"sip:{number}@lab.test"
    return Dialog(f"{own}@127.0.0.1", f"<sip:{CALLER}@lab.test>;tag={tag or own}", f"<{target}>", target, [])


async def begin(proxy: Proxy, number: str = ANSWERS, *, offers: bool = True, dialog: Dialog | None = None) -> Dialog:
    """Call ``number`` and return the dialog once it is answered, with media under way.

    offers: send the session description in the INVITE, else in the ACK.
    dialog: to begin with; by default a fresh one.
    """
    near = await proxy.exchange.open_media(DROP_EVERY)
    proxy.media.append(near)
    dialog = dialog or dialog_to(number)
    proxy.near.ended[dialog.call_id] = dialog.ended
    proxy.near.ports[dialog.call_id] = near.port
    branch = new_branch()
    body = sdp(near.port) if offers else ""
    answer = await proxy.near.final(proxy.near.request("INVITE", dialog, branch, body), branch)
    if answer.status == 407:
        proxy.near.send(proxy.near.request("ACK", dialog, branch))
        dialog.cseq += 1
        return await begin(proxy, number, offers=offers, dialog=dialog)
    assert answer.status == 200
    dialog.remote, dialog.target = answer.one("To"), uri_of(answer.one("Contact"))
    dialog.routes = [route.strip() for route in reversed(",".join(answer.all("Record-Route")).split(","))]
    proxy.near.send(proxy.near.request("ACK", dialog, new_branch(), "" if offers else sdp(near.port)))
    far: MediaSession = proxy.exchange._media[dialog.call_id]
    proxy.media.append(far)
    proxy.far.ports[dialog.call_id] = far.port
    await waiting.until(lambda: dialog.call_id in proxy.far.acknowledged)
    offered = proxy.far.invites[dialog.call_id].body or proxy.far.acknowledged[dialog.call_id].body
    assert {sdp_port(answer.body), sdp_port(offered)} & {near.port, far.port} == set(), "media goes past rtpengine"
    near.start(sdp_port(answer.body), with_rtcp=True)
    far.start(sdp_port(offered), with_rtcp=True)
    return dialog
