"""Real calls pass two members' Kamailio and rtpengine, and lose packets in one place each."""

import asyncio
import re
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

from siplab.calls import ask_rtpengine
from siplab.lab import ping_proxy, until
from siplab.places import Place
from siplab.programs import free_udp_port, free_udp_range, start_kamailio, start_rtpengine
from siplab.relay import Path as NetworkPath
from siplab.relay import Relay
from siplab.scripted_audio import AudioScript, Span
from siplab.scripted_calls import CallScript, place_call
from siplab.sip import Caller

from ledgerd.governance.levels.tally import date_of
from tests.integration.cluster_kit import running_cluster, wall_ms
from tests.integration.node.api.pairs.pairs_kit import KAMAILIO, ctl, wait_for_setup
from tests.integration.proxy_kit import NEEDS_PROGRAMS
from tests.integration.sip.heard_calls_kit import own_places
from tests.kits import waiting

pytestmark = NEEDS_PROGRAMS

PROXY = Path(__file__).with_name("plain_proxy.cfg")
LOOPBACK = "127.0.0.1"
LOSS_PERCENT = 12
STALL_MAX_S = 0.2
"""After a longer stall, a relay lacks more packets than the loss explains, and the side is rightly unknown."""
ATTEMPTS = 4
SENDS_BADLY = AudioScript(loss_before_percent=LOSS_PERCENT)
HEARS_BADLY = AudioScript(loss_after_percent=LOSS_PERCENT)
ALPHA, BETWEEN, BETA, UNKNOWN = "our_side", "between", "their_side", "unknown_side"


class Case(NamedTuple):
    script: CallScript
    allowed: set[str | None]
    is_lossy_between: bool = False


CASES = {
    "no loss": Case(CallScript(), {None}),
    "from the caller": Case(CallScript(caller=SENDS_BADLY), {ALPHA}),
    "to the caller": Case(CallScript(caller=HEARS_BADLY), {ALPHA}),
    "between": Case(CallScript(), {BETWEEN}, is_lossy_between=True),
    "from the callee": Case(CallScript(callee=SENDS_BADLY), {BETA}),
    "to the callee": Case(CallScript(callee=HEARS_BADLY), {BETA}),
    "hold": Case(CallScript(hold=Span(6, 9)), {None, UNKNOWN}),
    "silent hold": Case(CallScript(hold=Span(6, 9), hold_mode="inactive"), {None, UNKNOWN}),
    "hold and loss to the callee": Case(
        CallScript(callee=HEARS_BADLY, hold=Span(6, 9), hold_mode="inactive"), {UNKNOWN}
    ),
    "early media": Case(CallScript(early_media_s=3), {None}),
    # The early media makes up for the loss, so both counters fit the talk time.
    "early media and loss from the callee": Case(CallScript(callee=SENDS_BADLY, early_media_s=3), {BETA, UNKNOWN}),
    "early media and loss from the caller": Case(CallScript(caller=SENDS_BADLY, early_media_s=3), {ALPHA, UNKNOWN}),
    "early media and loss to the caller": Case(CallScript(caller=HEARS_BADLY, early_media_s=6), {ALPHA, UNKNOWN}),
    "silence suppression": Case(
        CallScript(caller=AudioScript(suppresses_silence=True), callee=HEARS_BADLY), {BETA, UNKNOWN}
    ),
}


class Interconnect(asyncio.DatagramProtocol):
    """Passes a call's first transaction from one proxy to the next. Calls to one host get a lossy path for media."""

    def __init__(self, sender, receiver, lossy_host, relay):
        self._sender = sender
        self._receiver = receiver
        self._lossy_host = lossy_host.encode()
        self._open_relay = relay
        self._relays = {}
        self._queue = asyncio.Queue()

    def connection_made(self, transport):
        self._transport = transport
        self._via = b"Via: SIP/2.0/UDP %s:%d;branch=" % (LOOPBACK.encode(), transport.get_extra_info("sockname")[1])

    def datagram_received(self, data, _address):
        self._queue.put_nowait(data)

    async def run(self):
        while True:
            data = await self._queue.get()
            start, _, rest = data.partition(b"\r\n")
            call_id = re.search(rb"Call-ID: (\S+)", data)[1]
            audio = re.search(rb"m=audio (\d+)", data)
            is_response = start.startswith(b"SIP/2.0")
            if audio and not is_response and self._lossy_host in start and call_id not in self._relays:
                self._relays[call_id] = await self._open_relay(int(audio[1]))
            if audio and (relay := self._relays.get(call_id)):
                if is_response:
                    relay.aim(int(audio[1]))
                # All ports have five digits, so the length of the body stays the same.
                rest = re.sub(rb"a=rtcp:\d+", b"a=rtcp:%d" % (relay.port + 1), rest)
                rest = rest.replace(audio[0], b"m=audio %d" % relay.port)
            if is_response:
                rest = re.sub(re.escape(self._via) + rb".*\r\n", b"", rest, count=1)
            else:
                rest = self._via + re.search(rb"branch=([\w.]+)", rest)[1] + b".link\r\n" + rest
            self._transport.sendto(start + b"\r\n" + rest, self._sender if is_response else self._receiver)


async def start_member(stack, folder, node, port, next_hop=0):
    folder.mkdir()
    rtpengine, control = await start_rtpengine(folder)
    stack.push_async_callback(rtpengine.stop)
    await until(lambda: ask_rtpengine(control, timeout_s=0.2), rtpengine, "rtpengine to answer")
    routing = f'record_route();\n        $du = "sip:{LOOPBACK}:{next_hop}";' if next_hop else "record_route();"
    (folder / "own.cfg").write_text(PROXY.read_text().replace("record_route();", routing))
    settings = {
        "LISTEN_ON": f"udp:{LOOPBACK}:{port}",
        "RTPENGINE_SOCK": f'"udp:{LOOPBACK}:{control}"',
        "LEDGER_INGEST_URL": f'"{node.place.url}{KAMAILIO}"',
        "LEDGER_INGEST_TOKEN": f'"{node.place.token}"',
    }
    kamailio = await start_kamailio(folder, folder / "own.cfg", settings, private_mib=8)
    stack.push_async_callback(kamailio.stop)
    prober = Caller((LOOPBACK, port))
    await prober.open()
    stack.callback(prober.close)
    await ping_proxy(SimpleNamespace(caller=prober), kamailio)


async def place_calls(stack, folder, alpha, beta):
    """Return the Call-IDs of each case's attempts. A call is made again if its phones could not follow the script."""
    caller, callee = own_places()
    lossy_callee = Place(callee.host[:-1] + "9")
    first, link, second = ((LOOPBACK, free_udp_port()) for _ in range(3))

    async def open_relay(near_port):
        relay = await Relay.open(free_udp_range(2), near_port, NetworkPath(LOSS_PERCENT), seed=1)
        stack.callback(relay.close)
        return relay

    interconnect = Interconnect(first, second, lossy_callee.host, open_relay)
    transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(lambda: interconnect, link)
    stack.callback(transport.close)
    stack.callback(asyncio.create_task(interconnect.run()).cancel)
    await start_member(stack, folder / "alpha", alpha, first[1], link[1])
    await start_member(stack, folder / "beta", beta, second[1])

    async def place(index, case):
        await asyncio.sleep(0.2 * index)
        places = caller, lossy_callee if case.is_lossy_between else callee
        call_ids = []
        for _ in range(ATTEMPTS):
            heard = await place_call(first, places, case.script, callee_proxy=second)
            call_ids.append(heard.call_id)
            if heard.stalled_s <= STALL_MAX_S:
                break
        return call_ids

    return dict(
        zip(CASES, await asyncio.gather(*map(place, range(len(CASES)), CASES.values(), strict=True)), strict=True)
    )


async def test_loss_is_located_and_no_member_is_wrongly_named(tmp_path):
    async with AsyncExitStack() as stack:
        _, (alpha, beta, *_) = stack.enter_context(running_cluster(tmp_path / "network", asleep=1))
        ctl(alpha, "trunks", "add", "beta", LOOPBACK)
        ctl(beta, "trunks", "add", "alpha", LOOPBACK)
        wait_for_setup(alpha, beta)
        first_day = date_of(wall_ms() // 86_400_000)
        attempts = await place_calls(stack, tmp_path, alpha, beta)

        def count_pairs():
            return alpha.client.pairs(from_=first_day)["partners"][0]["counts"]["methods"].get("call_id")

        await waiting.until(lambda: count_pairs() == sum(map(len, attempts.values())), pause_s=0.5)
        calls = {}
        for name, (*_, call_id) in attempts.items():
            (record,) = alpha.client.find(call_id=call_id)
            (calls[name],) = alpha.client.record_pairs(record["tx_id"], record["index"])
    # On a busy machine, delay can make any call bad, and then has no side.
    sides = {name: None if "not packet loss" in call["side_text"] else call["side"] for name, call in calls.items()}
    wrong = {name: calls[name] for name, side in sides.items() if side not in CASES[name].allowed}
    assert not wrong, str(wrong)
    assert {(call["direction"], "talk" in call["differences"]) for call in calls.values()} == {("outgoing", False)}
