"""Stand-ins for a carrier's node and SIP proxy, which tests can make forge messages, refuse or disconnect.

They relay what two pages say to each other. The real ones are in the test with two carriers.
"""

import asyncio
import json
import re
import secrets
import time
from base64 import urlsafe_b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from aiohttp import WSMsgType, web
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from ledger.codec import encode
from ledger.crypto import hash_of
from ledgerd.node.api.explorer.page import CONTENT_SECURITY_POLICY, HEADERS, page_files
from tests.browser.kit import vectors

DAY_MS = 86_400_000
RTCP_TYPES = range(192, 224)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def header(message: str, name: str) -> str:
    """Return the value of a SIP header, "" if it is missing."""
    found = re.search(rf"(?im)^{name}:\s*(.*?)\r$", message)
    return found[1] if found else ""


def user_in(value: str) -> str:
    """Return the user of the SIP address in a header."""
    found = re.search(r"sip:([^@;>]+)@", value)
    return found[1] if found else ""


def response(request: str, status: int, *headers: str) -> str:
    """Return a SIP response to ``request``."""
    copied = re.findall(r"(?im)^(?:via|from|to|call-id|cseq):.*?(?=\r)", request)
    lines = [f"{line};tag=proxy" if line.lower().startswith("to:") and ";tag=" not in line else line for line in copied]
    return "\r\n".join([f"SIP/2.0 {status} Status", *lines, *headers, "Content-Length: 0", "", ""])


class _LossyEnd(asyncio.DatagramProtocol):
    """The address at which one browser reaches the other."""

    other: _LossyEnd
    browser: tuple[str, int] | None = None
    """The browser that sends to this end."""

    def __init__(self, loss_percent: int) -> None:
        self.loss_percent = loss_percent
        self.owed_percent = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self.browser = self.browser or addr
        is_rtp = data[0] >> 6 == 2 and data[1] not in RTCP_TYPES
        self.owed_percent += self.loss_percent * is_rtp
        if self.owed_percent >= 100:
            self.owed_percent -= 100
        elif addr == self.browser and self.other.browser:
            self.other.transport.sendto(data, self.other.browser)


@asynccontextmanager
async def lossy_path(loss_percent: int) -> AsyncIterator[tuple[int, int]]:
    """Give two loopback ports that pass each other's packets on, except for a share of the RTP."""
    ends = _LossyEnd(loss_percent), _LossyEnd(loss_percent)
    ends[0].other, ends[1].other = ends[1], ends[0]
    for end in ends:
        await asyncio.get_running_loop().create_datagram_endpoint(lambda end=end: end, local_addr=("127.0.0.1", 0))
    try:
        yield tuple(end.transport.get_extra_info("sockname")[1] for end in ends)
    finally:
        for end in ends:
            end.transport.close()


def with_only_candidate(message: str, port: int) -> str:
    """Return a SIP message whose session description names only a loopback port for its media."""
    head, _, body = message.partition("\r\n\r\n")
    if "a=ice-ufrag" not in body:
        return message
    body = re.sub(r"a=candidate:.*\r\n", "", body)
    body = body.replace("a=ice-ufrag", f"a=candidate:1 1 udp 2122260223 127.0.0.1 {port} typ host\r\na=ice-ufrag")
    return re.sub(r"(?im)^(content-length:) *\d+", rf"\1 {len(body)}", head) + "\r\n\r\n" + body


@dataclass
class StandIn:
    """A carrier of two customers.

    Attributes:
        verdict: of all calls.
        is_ordinary: each page takes the other one for an ordinary telephone.
        can_record: otherwise the node is busy.
        media_ports: of a ``lossy_path`` that the audio must take.
        records: that pages handed in.
    """

    url: str = ""
    verdict: str = "announced"
    is_ordinary: bool = False
    can_record: bool = True
    media_ports: tuple[int, int] | None = None
    records: asyncio.Queue[dict[str, Any]] = field(default_factory=asyncio.Queue)
    refused: set[str] = field(default_factory=set)
    sockets: dict[str, web.WebSocketResponse] = field(default_factory=dict)
    senders: dict[str, web.WebSocketResponse] = field(default_factory=dict)
    streams: dict[str, asyncio.Queue[dict[str, Any]]] = field(default_factory=dict)
    states: dict[tuple[str, str], dict[str, Any]] = field(default_factory=dict)
    genesis: str = vectors("genesis.json")["json"]

    def link(self, digits: str, lifetime_ms: int = 30 * DAY_MS) -> str:
        """Return the link with which a browser gets a number."""
        key = ec.generate_private_key(ec.SECP256R1())
        private = key.private_bytes(
            serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        public = key.public_key().public_bytes(serialization.Encoding.X962, serialization.PublicFormat.CompressedPoint)
        number = hash_of("number", [bytes.fromhex(json.loads(self.genesis)["chain_id"]), digits])[:16]
        certificate = [number, public, now_ms() + lifetime_ms, bytes(20), bytes(64)]
        payload = urlsafe_b64encode(encode([digits, private, certificate])).decode().rstrip("=")
        return f"{self.url}#/phone/take/{payload}"

    # -- the node

    async def get_file(self, request: web.Request) -> web.Response:
        file = page_files()[request.match_info.get("file", "customers.html")]
        server = self.url[:-1].replace("http", "ws")
        policy = CONTENT_SECURITY_POLICY.replace("connect-src 'self'", f"connect-src 'self' {server}")
        headers = {**HEADERS, "Content-Security-Policy": policy, "Content-Type": file.content_type}
        return web.Response(body=file.body, headers=headers)

    async def get_challenge(self, _: web.Request) -> web.Response:
        phone = {"url": f"{self.url.replace('http', 'ws')}sip", "address": "127.0.0.1:5060"}
        return web.json_response({"challenge": "00" * 32, "now_ms": now_ms(), "member_id": "alpha", "phone": phone})

    async def register(self, _: web.Request) -> web.Response:
        until_ms = now_ms() + DAY_MS
        phone = {"username": "user", "password": "secret", "until_ms": until_ms}
        return web.json_response({"until_ms": until_ms, "phone": phone})

    async def stream_events(self, request: web.Request) -> web.StreamResponse:
        events = self.streams[(await request.json())["number"]] = asyncio.Queue()
        events.put_nowait({"event": "snapshot", "now_ms": now_ms(), "calls": []})
        stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await stream.prepare(request)
        while True:
            await stream.write(f"data: {json.dumps(await events.get())}\n\n".encode())

    async def answer(self, request: web.Request) -> web.Response:
        told = await request.json()
        if told["refused"]:
            self.refused.add(told["id"])
        return web.json_response({"in_time": True})

    async def record(self, request: web.Request) -> web.Response:
        if not self.can_record:
            return web.json_response({"title": "busy"}, status=503)
        self.records.put_nowait((await request.json())["record"])
        return web.json_response({"title": "enough", "detail": "Not on a ledger."}, status=422)

    async def next_records(self, count: int) -> list[dict[str, Any]]:
        """Return the next records that pages hand in."""
        async with asyncio.timeout(60):
            return [await self.records.get() for _ in range(count)]

    def tell(self, number: str, call_id: str, **changes: Any) -> None:
        """Change the state of a customer's call, and send it."""
        state = self.states.setdefault((number, call_id), {"id": call_id, "direction": "in", "at_ms": now_ms()})
        state |= changes
        if number in self.streams:
            self.streams[number].put_nowait({"event": "state", "call": dict(state)})

    # -- the proxy

    async def relay(self, request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse(protocols=["sip"])
        await socket.prepare(request)
        async for message in socket:
            if message.type == WSMsgType.TEXT and message.data.strip():
                await self.pass_on(socket, message.data)
        return socket

    async def pass_on(self, socket: web.WebSocketResponse, message: str) -> None:
        """Pass a message to the other page."""
        branch = header(message, "Via").partition("branch=")[2]
        method, address, _ = message.split(" ", 2)
        if method == "SIP/2.0":
            target = self.senders.get(branch)
        else:
            self.senders[branch] = socket
            target = self.sockets.get(user_in(address))
        if method == "REGISTER":
            self.sockets[user_in(header(message, "To"))] = self.sockets[user_in(header(message, "Contact"))] = socket
            await socket.send_str(response(message, 200, f"Contact: {header(message, 'Contact')}"))
            return
        if self.media_ports:
            message = with_only_candidate(message, self.media_ports[method == "INVITE"])
        if self.is_ordinary:
            message = re.sub("(?im)^recv-info:.*?\r\n", "", message)
        if method == "INVITE" and "tag=" not in header(message, "To"):
            call_id = await self.announce(user_in(header(message, "From")), user_in(address))
            if call_id in self.refused:
                await socket.send_str(response(message, 603))
                return
            headers = f"X-Call-Announcement: {call_id}\r\nX-Call-Verdict: {self.verdict}\r\n"
            message = message.replace("\r\n", f"\r\n{headers}", 1)
        if target is not None and not target.closed:
            await target.send_str(message)
        elif method not in {"ACK", "SIP/2.0"}:
            await socket.send_str(response(message, 404 if method == "INVITE" else 481))

    async def announce(self, caller: str, callee: str) -> str:
        """Tell both ends of a call; return its id."""
        call_id = secrets.token_hex(16)
        self.tell(caller, call_id, direction="out", other=callee)
        self.tell(callee, call_id, other=caller, carrier="alpha", decline_until_ms=now_ms() + 30_000)
        await asyncio.sleep(0.3)
        self.tell(callee, call_id, verdict=self.verdict, refused=call_id in self.refused)
        return call_id


@asynccontextmanager
async def running_stand_in() -> AsyncIterator[StandIn]:
    """Serve the customers' page with its stand-ins on a free port."""
    carrier = StandIn()

    async def get_genesis(_: web.Request) -> web.Response:
        return web.Response(text=carrier.genesis)

    async def get_keys(_: web.Request) -> web.Response:
        return web.json_response({"keys": []})

    app = web.Application()
    own = "/v1/registrations/own"
    app.add_routes(
        [
            web.get("/", carrier.get_file),
            web.get("/explorer/{file:.+}", carrier.get_file),
            web.get("/sip", carrier.relay),
            web.get("/v1/genesis", get_genesis),
            web.get("/v1/keys", get_keys),
            web.get(f"{own}/challenge", carrier.get_challenge),
            web.post(own, carrier.register),
            web.post(f"{own}/calls", carrier.stream_events),
            web.post(f"{own}/answer", carrier.answer),
            web.post(f"{own}/record", carrier.record),
        ]
    )
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    carrier.url = f"http://127.0.0.1:{runner.addresses[0][1]}/"
    try:
        yield carrier
    finally:
        await runner.cleanup()
