"""Calls between two phones that follow a script, so that what each side heard is known."""

import asyncio
import re
import secrets
from contextlib import AsyncExitStack, ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from siplab.media import TELEPHONE_EVENT
from siplab.phone import press_keys, start_baresip
from siplab.places import Place
from siplab.programs import free_udp_port
from siplab.scripted_audio import CODECS, COMFORT_NOISE, VIDEO, AudioScript, Codec, ScriptedAudio, Span
from siplab.sip import Dialog, Endpoint, Message, new_branch, reply, sdp_address, uri_of

CALLER = "+442079460101"
CALLEE = "+12125550199"
RINGING_S = 0.5
RINGBACK_S = 2
NO_ADDRESS = "0.0.0.0"  # noqa: S104 - only in session descriptions
_SRTP_KEY = "a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:" + "A" * 40
_ANSWERING_MODES = {"sendonly": "recvonly", "inactive": "inactive"}


class OtherGateway(NamedTuple):
    """A gateway that sends ringback, but does not answer. It is in the Request-URI, and the callee in a header."""

    is_parallel: bool = False
    """Both get the INVITE at once (``X-Also``). Otherwise the callee gets it after this one has failed (``X-Next``)."""
    ringback_s: float = RINGBACK_S
    """0 if it fails at once."""
    callee_rings: str = ""
    """When the callee begins ringback of its own: ``before`` or ``after`` this gateway; empty for never."""
    lingers_s: float = 0
    """For how long its ringback goes on after the callee's answer."""


@dataclass(frozen=True)
class CallScript:
    """One call to make."""

    caller: AudioScript = AudioScript()  # noqa: RUF009 - frozen
    callee: AudioScript = AudioScript()  # noqa: RUF009
    codec: Codec = CODECS[0]
    """The answer chooses it from an offer that prefers another."""
    talk_s: float = 22
    report_s: float = 2.5
    """The interval of RTCP reports."""
    is_muxed: bool = False
    """RTCP uses the port of RTP."""
    is_late_offer: bool = False
    is_forked: bool = False
    """Another phone, which does not answer, first sends ringback."""
    early_media_s: float = 0
    """For how long both phones send audio before the answer."""
    other_gateway: OtherGateway | None = None
    video: str = ""
    """The position of a video line: ``first``, ``second``, or ``declined`` for a first one that is refused."""
    offers_srtp: bool = False
    """The offer has an audio line with SRTP before the plain one, and the answer refuses it."""
    hold: Span | None = None
    """When the caller holds the call."""
    hold_mode: str = "sendonly"
    """``sendonly`` with music, ``inactive``, or ``0.0.0.0`` for music and the address that older phones use."""
    fax_s: float | None = None
    """When the call changes to T.38."""
    is_ended_by_callee: bool = False
    is_from_baresip: bool = False
    """The caller is baresip, which keys in a number just before the callee hangs up."""


class HeardCall(NamedTuple):
    """What the phones counted."""

    call_id: str
    caller_missed_percent: float
    callee_missed_percent: float
    stalled_s: float
    """The most audio that one of them has left out because this process was stalled."""


class _Phone(Endpoint):
    """One side of one call."""

    def __init__(self, proxy: tuple[str, int], place: Place, script: CallScript, own: AudioScript, stack: ExitStack):
        super().__init__(proxy, place)
        self.script = script
        options = {"report_s": script.report_s, "is_muxed": script.is_muxed}
        self.audio = stack.enter_context(closing(ScriptedAudio(place, script.codec, own, **options)))
        self.video = stack.enter_context(closing(ScriptedAudio(place, VIDEO, AudioScript(), **options)))
        self.is_behind_nat = own.is_behind_nat
        self.tag = f"{secrets.token_hex(16)}.lab"
        self._requests: asyncio.Queue[Message] = asyncio.Queue()
        self._seen: set[str] = set()
        self._version = 0
        self.early_answer = asyncio.get_running_loop().create_future()

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        if data.startswith(b"SIP/2.0 183") and not self.early_answer.done():
            self.early_answer.set_result(Message.parse(data).body)
        super().datagram_received(data, addr)

    def handle_request(self, request: Message, _addr: tuple[str, int]) -> None:
        if request.one("CSeq") not in self._seen:
            self._seen.add(request.one("CSeq"))
            self._requests.put_nowait(request)

    async def next_request(self) -> Message:
        async with asyncio.timeout(20):
            return await self._requests.get()

    def respond(self, request: Message, status: int, body: str = "", tag: str = "") -> None:
        self.send(reply(request, status, "Status", tag=tag or self.tag, body=body, contact=self.contact))

    def describe(self, *, is_offer: bool, mode: str = "sendrecv") -> str:
        """Return its session description."""
        script = self.script
        preferred = CODECS[CODECS.index(script.codec) - 1]
        codecs = [preferred, script.codec] if is_offer else [script.codec]
        types = " ".join(str(codec.payload_type) for codec in codecs)
        shared = ["a=sendrecv" if mode == NO_ADDRESS else f"a={mode}", *(["a=rtcp-mux"] if script.is_muxed else [])]
        types += f" {COMFORT_NOISE} {TELEPHONE_EVENT}"
        events = f"a=rtpmap:{TELEPHONE_EVENT} telephone-event/{script.codec.clock_hz}"
        names = [*(codec.rtpmap for codec in codecs), events]
        audio = [f"m=audio {self.audio.port} RTP/AVP {types}", *names]
        if script.offers_srtp:
            # Such a call has no video, so that port is free.
            offered = [f"m=audio {self.video.port} RTP/SAVP {types}", *names, _SRTP_KEY, *shared]
            audio = [*(offered if is_offer else [f"m=audio 0 RTP/SAVP {preferred.payload_type}"]), *audio]
        video_port = 0 if script.video == "declined" and not is_offer else self.video.port
        video = [f"m=video {video_port} RTP/AVP {VIDEO.payload_type}", VIDEO.rtpmap, *shared]
        if mode == "fax":
            media = [f"m=image {self.audio.port} udptl t38", "a=T38FaxVersion:0"]
        elif script.video == "second":
            media = [*audio, *shared, *video]
        else:
            media = [*(video if script.video else []), *audio, *shared]
        self._version += 1
        host = private_host(self.place) if self.is_behind_nat else self.host
        address = mode if mode == NO_ADDRESS else host
        session = ["v=0", f"o=- 1 {self._version} IN IP4 {self.host}", "s=-", f"c=IN IP4 {address}", "t=0 0"]
        return "\r\n".join([*session, *media, ""])

    def aim_at(self, description: str) -> None:
        """Send media to where the other side's session description wants it."""
        session, *media = re.split(r"(?m)^(?=m=)", description)
        # An address in the audio's own section takes precedence.
        self.audio.peer = sdp_address([section for section in media if section.startswith("m=audio")][-1] + session)
        if video := re.search(r"^m=video (\d+)", description, re.MULTILINE):
            self.video.peer = (self.audio.peer[0], int(video[1]))

    async def play(self) -> None:
        streams = [self.audio, self.video] if self.script.video in {"first", "second"} else [self.audio]
        await asyncio.gather(*(stream.play(self.script.talk_s) for stream in streams))


def private_host(place: Place) -> str:
    """Return the address that a phone behind NAT names: the next but one, which no phone has."""
    network, _, number = place.host.rpartition(".")
    return f"{network}.{int(number) + 2}"


async def place_baresip_call(
    proxy: tuple[str, int], places: tuple[Place, Place], script: CallScript, folder: Path
) -> HeardCall:
    """Like ``place_call``, with baresip as the caller. Only the callee counts what it hears."""
    async with AsyncExitStack() as stack:
        callee = _Phone(proxy, places[1], script, script.callee, stack.enter_context(ExitStack()))
        await callee.open()
        stack.callback(callee.close)
        console_port = free_udp_port()
        target = f"{callee.host}:{callee.port}"
        baresip = await start_baresip(
            folder, proxy, CALLEE, domain=target, host=places[0].host, console_port=console_port
        )
        stack.push_async_callback(baresip.stop)
        invite = await callee.next_request()
        callee.respond(invite, 180)
        await asyncio.sleep(RINGING_S)
        callee.respond(invite, 200, callee.describe(is_offer=False))
        ack = await callee.next_request()
        callee.aim_at(invite.body)
        await asyncio.gather(callee.play(), press_keys(console_port, script.talk_s - 4, script.talk_s - 0.3))
        call_id = invite.one("Call-ID")
        contact = uri_of(invite.one("Contact"))
        await callee.bye(Dialog(call_id, ack.one("To"), ack.one("From"), contact, invite.all("Record-Route")))
        callee.audio.read(script.talk_s)
        return HeardCall(call_id, 0, callee.audio.skipped_percent(), callee.audio.stalled_s)


async def place_call(
    proxy: tuple[str, int], places: tuple[Place, Place], script: CallScript, callee_proxy: tuple[str, int] | None = None
) -> HeardCall:
    """Make a call through a proxy that routes by the Request-URI.

    places: those of the caller and the callee. callee_proxy: the last proxy, if the call passes several.
    """
    with ExitStack() as stack:
        caller = _Phone(proxy, places[0], script, script.caller, stack)
        callee = _Phone(callee_proxy or proxy, places[1], script, script.callee, stack)
        for phone in (caller, callee):
            await phone.open()
            stack.callback(phone.close)
        near, far = await _connect(caller, callee, stack)
        await asyncio.gather(caller.play(), callee.play(), _change_media(caller, callee, near))
        ending, other, dialog = (callee, caller, far) if script.is_ended_by_callee else (caller, callee, near)
        hanging_up = asyncio.create_task(ending.bye(dialog))
        other.respond(await other.next_request(), 200)
        await hanging_up
        stalled_s = max(caller.audio.stalled_s, callee.audio.stalled_s)
        return HeardCall(near.call_id, _missed_percent(caller, callee), _missed_percent(callee, caller), stalled_s)


def _missed_percent(listener: _Phone, speaker: _Phone) -> float:
    listener.audio.read(listener.script.talk_s)
    if listener.is_behind_nat:
        # Nothing can reach it before the relay has learnt its address.
        return max(0, listener.audio.skipped_percent())
    return max(0, 100 - 100 * listener.audio.received / speaker.audio.sent)


async def _connect(caller: _Phone, callee: _Phone, stack: ExitStack) -> tuple[Dialog, Dialog]:
    """Set the call up, and return the dialog of each side."""
    is_late = caller.script.is_late_offer
    target = f"sip:{CALLEE}@{callee.host}:{callee.port}"
    call_id = f"{secrets.token_hex(8)}@lab.test"
    near = Dialog(call_id, f"<sip:{CALLER}@lab.test>;tag={caller.tag}", f"<sip:{CALLEE}@lab.test>", target, [])
    branch = new_branch()
    offer = "" if is_late else caller.describe(is_offer=True)
    request = caller.request("INVITE", near, branch, offer)
    if caller.script.other_gateway:
        gateway = _Phone(callee.proxy, callee.place, caller.script, AudioScript(), stack)
        await gateway.open()
        stack.callback(gateway.close)
        caller.audio.ignored.add(gateway.audio.source)
        request.start = f"INVITE sip:{CALLEE}@{gateway.host}:{gateway.port} SIP/2.0"
        request.headers.append(("X-Also" if caller.script.other_gateway.is_parallel else "X-Next", target))
    inviting = asyncio.create_task(caller.final(request, branch))
    if caller.script.other_gateway:
        invite = await _ring_back(caller.script.other_gateway, gateway, callee, stack)
    else:
        invite = await callee.next_request()
    if caller.script.is_forked:
        other = _Phone(callee.proxy, callee.place, caller.script, AudioScript(), stack)
        callee.respond(invite, 183, other.describe(is_offer=False), tag=other.tag)
        other.aim_at(invite.body)
        await other.audio.play(RINGBACK_S)
    if caller.script.early_media_s:
        await _play_early_media(caller, callee, invite)
    else:
        callee.respond(invite, 180)
        await asyncio.sleep(RINGING_S)
    caller.audio.read(0)
    caller.audio.received = 0
    callee.audio.sent = 0
    callee.respond(invite, 200, callee.describe(is_offer=is_late))
    answer = await inviting
    near.remote = answer.one("To")
    near.target = uri_of(answer.one("Contact"))
    near.routes = answer.all("Record-Route")[::-1]
    caller.send(caller.request("ACK", near, new_branch(), caller.describe(is_offer=False) if is_late else ""))
    ack = await callee.next_request()
    caller.aim_at(answer.body)
    callee.aim_at(ack.body or invite.body)
    return near, Dialog(call_id, near.remote, near.local, uri_of(invite.one("Contact")), invite.all("Record-Route"))


async def _play_early_media(caller: _Phone, callee: _Phone, invite: Message) -> None:
    callee.respond(invite, 183, callee.describe(is_offer=False))
    callee.aim_at(invite.body)
    async with asyncio.timeout(20):
        caller.aim_at(await caller.early_answer)
    await asyncio.gather(*(phone.audio.play(caller.script.early_media_s) for phone in (caller, callee)))


async def _ring_back(script: OtherGateway, gateway: _Phone, callee: _Phone, stack: ExitStack) -> Message:
    """Play the part of a gateway that does not answer, and return the INVITE that the callee has received."""
    is_late = callee.script.is_late_offer

    async def ring(phone: _Phone, invite: Message, seconds: float) -> None:
        phone.respond(invite, 183, phone.describe(is_offer=is_late))
        # Without an offer, it does not know where to send audio.
        if invite.body:
            phone.aim_at(invite.body)
        await (phone.audio.play(seconds) if invite.body else asyncio.sleep(seconds))

    first = await gateway.next_request()
    if not script.is_parallel:
        if script.ringback_s:
            await ring(gateway, first, script.ringback_s)
        gateway.respond(first, 503)
        return await callee.next_request()
    invite = await callee.next_request()
    own_ringback = None
    if script.callee_rings == "before":
        own_ringback = asyncio.create_task(ring(callee, invite, script.ringback_s))
        await asyncio.sleep(RINGING_S)
    until_answer_s = script.ringback_s + (0 if own_ringback else RINGING_S)
    ringback = asyncio.create_task(ring(gateway, first, until_answer_s + script.lingers_s))
    stack.callback(ringback.cancel)
    if script.callee_rings == "after":
        await asyncio.sleep(RINGING_S)
        own_ringback = asyncio.create_task(ring(callee, invite, script.ringback_s - RINGING_S))
    await (own_ringback or asyncio.sleep(script.ringback_s))
    return invite


async def _change_media(caller: _Phone, callee: _Phone, dialog: Dialog) -> None:
    """Send the re-INVITEs of the script."""
    script = caller.script
    changes = [] if script.fax_s is None else [(script.fax_s, "fax")]
    if script.hold:
        changes += [(script.hold.start_s, script.hold_mode), (script.hold.end_s, "sendrecv")]
    loop = asyncio.get_running_loop()
    started_s = loop.time()
    for at_s, mode in changes:
        if at_s >= script.talk_s:
            return
        await asyncio.sleep(started_s + at_s - loop.time())
        callee.audio.is_held = True
        caller.audio.is_held = True
        dialog.cseq += 1
        branch = new_branch()
        request = caller.request("INVITE", dialog, branch, caller.describe(is_offer=False, mode=mode))
        inviting = asyncio.create_task(caller.final(request, branch))
        offer = await callee.next_request()
        answering_mode = "fax" if mode == "fax" else _ANSWERING_MODES.get(mode, "sendrecv")
        callee.respond(offer, 200, callee.describe(is_offer=False, mode=answering_mode))
        answer = await inviting
        caller.send(caller.request("ACK", dialog, new_branch()))
        await callee.next_request()
        if mode not in {"inactive", "fax"}:
            caller.aim_at(answer.body)
            caller.audio.is_held = False
        if mode == "sendrecv":
            callee.aim_at(offer.body)
            callee.audio.is_held = False
