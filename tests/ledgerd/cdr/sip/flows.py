"""Generates the SIP messages of calls whose true records are known, and damages them as a mirror does."""

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from ledgerd.cdr.sip.messages import Endpoint

START_MS = 1_798_000_000_000


def host(last: int, port: int = 5060) -> Endpoint:
    return Endpoint(bytes([192, 0, 2, last]), port)


PROXY, SECOND_PROXY, PBX, SBC_OUTSIDE = host(10), host(11), host(12), host(13)
CUSTOMER, STRANGER = host(101), host(102)
GATEWAYS = host(201), host(202), host(203)


def is_server(endpoint: Endpoint) -> bool:
    return endpoint.address[3] < 32


class Packet(NamedTuple):
    time_ms: int
    source: Endpoint
    destination: Endpoint
    payload: bytes


class Truth(NamedTuple):
    """The record of a call. Times are in milliseconds since 1970."""

    caller: str
    callee: str
    sip_code: int
    answer_ms: int = 0
    end_ms: int = 0
    ended_by: str = ""


@dataclass(frozen=True)
class Request:
    """A request on one hop. Its responses repeat the headers."""

    method: str
    source: Endpoint
    destination: Endpoint
    call_id: str
    tags: tuple[str, str]
    numbers: tuple[str, str]
    cseq: int
    branches: tuple[str, ...]
    headers: str = ""


@dataclass
class Flow:
    """The messages of one scenario. A *route* is an INVITE on each hop from the caller to a callee."""

    rng: random.Random
    now_ms: int = START_MS
    packets: list[Packet] = field(default_factory=list)
    truths: list[Truth] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.caller, self.callee = self.number("+44207"), self.number("+1212")
        self.hides_topology = self.rng.random() < 0.2

    def number(self, prefix: str) -> str:
        return f"{prefix}{self.rng.randrange(10**7):07d}"

    def token(self) -> str:
        return f"{self.rng.getrandbits(40):010x}"

    def wait(self, least_s: float, most_s: float) -> None:
        self.now_ms += round(1000 * self.rng.uniform(least_s, most_s))

    def emit(self, request: Request, code: int = 0, to_tag: str = "") -> Request:
        """Send a request, or a response to it."""
        self.now_ms += self.rng.randint(1, 8)
        way = (request.destination, request.source) if code else (request.source, request.destination)
        to_tag = request.tags[1] or to_tag
        has_sdp = request.method == "INVITE" and code in {0, 200}
        body = f"v=0\r\nc=IN IP4 {way[0].host()}\r\nm=audio 20000 RTP/AVP 8\r\n" if has_sdp else ""
        lines = [
            f"SIP/2.0 {code} Status" if code else f"{request.method} sip:{request.numbers[1]}@example.com SIP/2.0",
            *(f"Via: SIP/2.0/UDP example.com;branch=z9hG4bK{branch}" for branch in request.branches),
            f"From: <sip:{request.numbers[0]}@example.com>;tag={request.tags[0]}",
            f"To: <sip:{request.numbers[1]}@example.com>{to_tag and ';tag='}{to_tag}",
            f"Call-ID: {request.call_id}",
            f"CSeq: {request.cseq} {request.method}",
            f"{'' if code else request.headers}Content-Length: {len(body)}\r\n\r\n{body}",
        ]
        self.packets.append(Packet(self.now_ms, *way, "\r\n".join(lines).encode()))
        return request

    def invite(self, source: Endpoint, destination: Endpoint, callee: str = "", headers: str = "") -> list[Request]:
        """Begin a leg."""
        names = self.token(), (self.token(), ""), (self.caller, callee or self.callee)
        return [self.emit(Request("INVITE", source, destination, *names, 1, (self.token(),), headers))]

    def forward(self, route: list[Request], *destinations: Endpoint) -> list[Request]:
        for destination in destinations:
            self.emit(route[-1], 100)
            route = [*route, self._relay(route[-1], destination)]
        return route

    def retry(self, route: list[Request], destination: Endpoint, step: int) -> list[Request]:
        first = route[0]
        return [self.emit(replace(first, destination=destination, cseq=first.cseq + step, branches=(self.token(),)))]

    def refuse(self, hops: list[Request], code: int) -> None:
        tag = self.token()
        for hop in reversed(hops):
            self.emit(hop, code, tag)
            self.emit(replace(hop, method="ACK", tags=(hop.tags[0], tag), branches=hop.branches[:1]))

    def cancel(self, hops: list[Request]) -> None:
        for hop in hops:
            self.emit(self.emit(replace(hop, method="CANCEL", branches=hop.branches[:1])), 200)

    def answer(self, route: list[Request]) -> tuple[list[Request], int]:
        """Ring and answer; return the dialog, which is the route with the callee's tag, and the time."""
        tag = self.token()
        for code in (180, 200):
            for hop in reversed(route):
                self.emit(hop, code, tag)
        dialog, answer_ms = [replace(hop, tags=(hop.tags[0], tag), headers="") for hop in route], self.now_ms
        self.within(dialog, "ACK", step=0, code=0)
        return dialog, answer_ms

    def within(self, dialog: list[Request], method: str, *, step: int, code: int = 200, back: bool = False) -> int:
        """Send a request along a dialog, and a response back; return the time of the request."""
        stations = [dialog[0].source, *(hop.destination for hop in dialog)][:: -1 if back else 1]
        first = replace(dialog[0], method=method, cseq=dialog[0].cseq + step, branches=(self.token(),))
        if back:
            first = replace(first, tags=first.tags[::-1], numbers=first.numbers[::-1])
        hops, sent_ms = [self.emit(replace(first, source=stations[0], destination=stations[1]))], self.now_ms
        for station in stations[2:]:
            hops.append(self._relay(hops[-1], station))
        for hop in reversed(hops) if code else ():
            self.emit(hop, code)
        return sent_ms

    def talk(self, dialog: list[Request], answer_ms: int, *behind: list[Request]) -> None:
        """Talk and hang up. behind: the dialogs of the further legs of the call."""
        self.wait(5, 60)
        if self.rng.random() < 0.3:
            self.within(dialog, "INVITE", step=1, code=self.rng.choice([200, 491]), back=self.rng.random() < 0.5)
        self.wait(5, 60)
        back = self.rng.random() < 0.5
        if not back and self.rng.random() < 0.2:
            self.within(dialog[:1], "BYE", step=2, code=407)
        times = [self.within(leg, "BYE", step=3, back=back) for leg in [dialog, *behind][:: -1 if back else 1]]
        if self.rng.random() < 0.2:
            crossing = dialog[:1] if back else dialog[-1:]
            self.within(crossing, "BYE", step=3, code=self.rng.choice([404, 481]), back=not back)
        self.truths.append(Truth(self.caller, self.callee, 200, answer_ms, times[0], "CALLEE" if back else "CALLER"))

    def _relay(self, request: Request, destination: Endpoint) -> Request:
        branches = (self.token(), *(() if self.hides_topology else request.branches))
        return self.emit(replace(request, source=request.destination, destination=destination, branches=branches))


def _to_gateway(flow: Flow, route: list[Request]) -> list[Request]:
    return flow.forward(route, *flow.rng.choice([(), GATEWAYS[:1], (SECOND_PROXY, GATEWAYS[0])]))


def plain(flow: Flow) -> None:
    route = _to_gateway(flow, flow.invite(CUSTOMER, PROXY))
    flow.wait(1, 20)
    flow.talk(*flow.answer(route))


def refused(flow: Flow) -> None:
    route, code = _to_gateway(flow, flow.invite(CUSTOMER, PROXY)), flow.rng.choice([403, 404, 486, 503, 603])
    flow.wait(0, 10)
    flow.refuse(route, code)
    if flow.rng.random() < 0.5:
        flow.within([replace(route[0], tags=(route[0].tags[0], "x"))], "BYE", step=1)
    flow.truths.append(Truth(flow.caller, flow.callee, code))


def cancelled(flow: Flow) -> None:
    route = _to_gateway(flow, flow.invite(CUSTOMER, PROXY))
    flow.wait(1, 20)
    if flow.rng.random() < 0.5:
        flow.cancel(route)
    else:
        flow.within([replace(hop, tags=(hop.tags[0], "early")) for hop in route], "BYE", step=1)
    flow.refuse(route, 487)
    flow.truths.append(Truth(flow.caller, flow.callee, 487))


def cancel_crosses_answer(flow: Flow) -> None:
    route = _to_gateway(flow, flow.invite(CUSTOMER, PROXY))
    flow.wait(1, 20)
    flow.cancel(route[:1])
    dialog, answer_ms = flow.answer(route)
    flow.truths.append(Truth(flow.caller, flow.callee, 200, answer_ms, flow.within(dialog, "BYE", step=1), "CALLER"))


def challenged(flow: Flow) -> None:
    route = flow.invite(CUSTOMER, PROXY)
    flow.refuse(route, flow.rng.choice([401, 407, 302, 422]))
    route = _to_gateway(flow, flow.retry(route, PROXY, step=1))
    flow.wait(1, 20)
    flow.talk(*flow.answer(route))


def client_fails_over(flow: Flow) -> None:
    source, first, second = flow.rng.choice([(CUSTOMER, PROXY, SECOND_PROXY), (PBX, *GATEWAYS[:2])])
    route = flow.invite(source, first)
    if flow.rng.random() < 0.7:
        flow.refuse(route, 503)
    flow.wait(0, 3)
    route = flow.retry(route, second, step=flow.rng.randint(0, 1))
    flow.wait(1, 20)
    flow.talk(*flow.answer(route))


def proxy_fails_over(flow: Flow) -> None:
    first = flow.invite(CUSTOMER, PROXY)
    for gateway in GATEWAYS[: flow.rng.randint(1, 2)]:
        flow.refuse(flow.forward(first, gateway)[1:], flow.rng.choice([408, 480, 503]))
    route = flow.forward(first, GATEWAYS[2])
    flow.wait(1, 20)
    flow.talk(*flow.answer(route))


def forked(flow: Flow) -> None:
    first = flow.invite(CUSTOMER, PROXY)
    routes = [flow.forward(first, gateway) for gateway in GATEWAYS]
    flow.rng.shuffle(routes)
    flow.wait(1, 20)
    answers = [flow.answer(route) for route in routes[: flow.rng.randint(1, 2)]]
    for route in routes[len(answers) :]:
        flow.cancel(route[1:])
        flow.refuse(route[1:], 487)
    flow.rng.shuffle(answers)
    for dialog, _ in answers[1:]:
        flow.within(dialog, "BYE", step=1)
    flow.talk(*answers[0])


def _enter_pbx(flow: Flow) -> list[Request]:
    return flow.forward(flow.invite(CUSTOMER, PROXY), PBX) if flow.rng.random() < 0.3 else flow.invite(CUSTOMER, PBX)


def back_to_back(flow: Flow) -> None:
    inbound = _enter_pbx(flow)
    source = flow.rng.choice([PBX, host(12, 5080), SBC_OUTSIDE])
    headers = f"X-cid: {inbound[0].call_id}\r\n" if flow.rng.random() < 0.5 else ""
    callee = flow.rng.choice([flow.callee, "00" + flow.callee[1:]])
    if flow.rng.random() < 0.3:
        flow.refuse(flow.invite(source, GATEWAYS[1], callee, headers), 503)
    outbound = flow.invite(source, GATEWAYS[0], callee, headers)
    flow.wait(1, 20)
    if flow.rng.random() < 0.3:
        flow.refuse(outbound, 486)
        flow.refuse(inbound, 486)
        flow.truths.append(Truth(flow.caller, flow.callee, 486))
    else:
        behind, _ = flow.answer(outbound)
        flow.talk(*flow.answer(inbound), behind)


def transferred(flow: Flow) -> None:
    inbound = _enter_pbx(flow)
    headers, target = f"X-cid: {inbound[0].call_id}\r\n", flow.number("+4930")
    first, first_ms = flow.answer(flow.invite(PBX, GATEWAYS[0], headers=headers))
    dialog, _ = flow.answer(inbound)
    flow.wait(10, 60)
    flow.within(
        [replace(first[0], headers=f"Refer-To: <sip:{target}@example.com>\r\n")], "REFER", step=1, code=202, back=True
    )
    flow.truths.append(Truth(flow.caller, flow.callee, 200, first_ms, flow.within(first, "BYE", step=1)))
    route = flow.invite(PBX, GATEWAYS[1], target, headers)
    flow.wait(3, 10)
    second, second_ms = flow.answer(route)
    flow.wait(10, 60)
    flow.within(dialog, "BYE", step=1)
    flow.truths.append(Truth(flow.caller, target, 200, second_ms, flow.within(second, "BYE", step=1)))


def forged_answer(flow: Flow) -> None:
    """A refused caller answers his own INVITE."""
    (invite,) = flow.invite(STRANGER, PROXY)
    flow.refuse([invite], 403)
    flow.emit(replace(invite, source=PROXY, destination=STRANGER), 200, "forged")
    dialog = [replace(invite, tags=(invite.tags[0], "forged"))]
    flow.within(dialog, "ACK", step=0, code=0)
    flow.wait(1, 60)
    flow.within(dialog, "BYE", step=1, code=481)
    flow.truths.append(Truth(flow.caller, flow.callee, 403))


SCENARIOS: tuple[Callable[[Flow], None], ...] = (
    plain,
    refused,
    cancelled,
    cancel_crosses_answer,
    challenged,
    client_fails_over,
    proxy_fails_over,
    forked,
    back_to_back,
    transferred,
    forged_answer,
)


def generate(scenario: Callable[[Flow], None], seed: int, start_ms: int = START_MS) -> Flow:
    flow = Flow(random.Random(f"{scenario.__name__} {seed}"), start_ms)
    scenario(flow)
    return flow


def mirror(packets: list[Packet], rng: random.Random, *, lost: int = 0) -> list[tuple[int, Packet]]:
    """Return packets with their times of arrival, in that order: some lost, some repeated, all delayed a little."""
    kept = rng.sample(packets, max(len(packets) - lost, 0))
    copies = [(packet.time_ms + rng.randrange(500), packet) for packet in kept for _ in range(rng.choice([1, 1, 1, 2]))]
    return sorted(copies)


def cut(packets: list[Packet], rng: random.Random) -> Iterator[Packet]:
    """Yield the packets as TCP segments: cut anywhere, and joined with the next message if that follows at once."""
    rest = b""
    for packet, following in zip(packets, [*packets[1:], None], strict=True):
        data = rest + rng.choice([b"", b"", b"\r\n\r\n"]) + packet.payload
        ends = sorted(rng.sample(range(1, len(data)), rng.randrange(4)))
        segments = [data[start:end] for start, end in zip([0, *ends], [*ends, len(data)], strict=True)]
        is_joined = following is not None and following[1:3] == packet[1:3] and following[0] - packet[0] < 20
        rest = segments.pop() if is_joined else b""
        yield from (packet._replace(payload=segment) for segment in segments)
