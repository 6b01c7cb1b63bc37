"""After a pause, a node determines whether it has announced all of its proxies' calls."""

import asyncio
import socket
import threading
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack

import pytest

from ledgerd.base.http.messages import Head, Reply
from ledgerd.call_verification.impairments import Impairment
from ledgerd.call_verification.service import number_responder, pending_verdicts, proxy_monitor
from ledgerd.call_verification.service.call_verification import CallVerification
from ledgerd.call_verification.service.proxy_monitor import (
    ANNOUNCE_DELAY_MS_MAX,
    BACKLOG_FACTOR,
    BACKLOG_MS_MIN,
    CONTENDED_WAIT_MS,
    FREQUENT,
    FREQUENT_WITHIN_MS,
    LOST_MS,
    NEAR_MS,
    ProxyMonitor,
)
from ledgerd.node.api.calls.call_endpoints import CallEndpoints
from tests.integration.api_node import UNCONNECTED
from tests.integration.node.api.api_kit import AUTH, SUBMIT_KEPT
from tests.integration.node.api.calls.calls_kit import ALFA, BRAVO, NUMBERS, Wire, exclusive, serving_calls

KAMAILIO, OTHER = "kamailio (5.6.3 (x86_64/linux))", "curl/8.0"
PATIENCE_S = 0.05
CALLS = 30


class Clock:
    def __init__(self) -> None:
        self.now_ms = 1_000_000

    def __call__(self) -> int:
        return self.now_ms


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Return the clock by which pauses are judged: it stands still."""
    found = Clock()
    monkeypatch.setattr(proxy_monitor, "steady_ms", found)
    return found


@pytest.fixture
async def desks(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[tuple[CallVerification, int, CallVerification]]:
    """Yield what alfa's node knows of calls, the port at which its proxies ask, and what bravo's knows.

    However busy this machine is, pauses count as those that the tests make, and nobody gives up.
    """
    monkeypatch.setattr(proxy_monitor, "ANNOUNCE_DELAY_MS_MAX", 60_000)
    monkeypatch.setattr(proxy_monitor, "FREQUENT_PAUSE_MS", 60_000)
    monkeypatch.setattr(proxy_monitor, "LATE_SAMPLE_MS", 60_000)
    monkeypatch.setattr(number_responder, "RESPONSE_TIMEOUT_S", 60.0)
    for name in ("OPEN_MS", "LATE_MS"):
        monkeypatch.setattr(pending_verdicts, name, 60_000)
    found: dict[str, CallVerification] = {}
    for name in ("alfa", "bravo"):
        found[name] = CallVerification(Wire(name, found), lambda name=name: name, lambda: NUMBERS)
        found[name].responder.find_status = exclusive
    async with AsyncExitStack() as stack:
        door = CallEndpoints(found["alfa"], [SUBMIT_KEPT])
        for desk in found.values():
            running = asyncio.create_task(desk.run())
            stack.callback(running.cancel)
        await asyncio.sleep(0)
        port = await stack.enter_async_context(serving_calls(door))
        yield found["alfa"], port, found["bravo"]


def caller(number: int) -> str:
    return f"{ALFA[:-3]}{number:03d}"


def announce_in_vain(port: int, program: str) -> None:
    """Announce calls as a proxy does that sends them after some milliseconds, and then closes the connection."""
    with ExitStack() as stack:
        for number in range(CALLS):
            asking = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            query = f"caller={caller(number).replace('+', '%2B')}&callee={BRAVO.replace('+', '%2B')}"
            head = f"Host: x\r\nUser-Agent: {program}\r\nAuthorization: {AUTH['Authorization']}"
            asking.sendall(f"GET /v1/calls/announce?{query} HTTP/1.1\r\n{head}\r\n\r\n".encode())
        time.sleep(PATIENCE_S)


async def verdicts(desk: CallVerification, number: int) -> list[str]:
    """Return all answers about a call while it rings."""
    asked, found = desk.incoming_call(caller(number), BRAVO, f"{number}@there"), []
    while True:
        answer = await desk.verdict(asked)
        found.append(answer.assessment.verdict.name)
        if not answer.again_ms:
            return found
        await asyncio.sleep(answer.again_ms / 1000)


def ask_during_a_pause(port: int, pause_s: float = 0.0) -> None:
    """Have everything here stand still while a proxy announces calls and gives up, and for so long afterwards."""
    proxy = threading.Thread(target=announce_in_vain, args=(port, KAMAILIO))
    proxy.start()
    proxy.join()
    time.sleep(pause_s)


async def test_sockets_are_drained_before_the_monitor_decides(desks):
    """An event loop may accept no more than one connection in each round."""
    alfa, port, _ = desks
    ask_during_a_pause(port)
    await alfa.proxies.wait_for_requests()
    assert len(alfa.sent) == CALLS


@pytest.mark.parametrize("pause_s", [0.04, 0.2, 1.0])
async def test_pause_neither_hides_forged_calls_nor_contradicts_genuine_ones(desks, pause_s):
    _, port, bravo = desks
    ask_during_a_pause(port, pause_s)
    genuine = await asyncio.gather(*(verdicts(bravo, number) for number in range(CALLS)))
    assert {found[-1] for found in genuine} == {"ANNOUNCED"}
    assert "CONTRADICTED" not in {verdict for found in genuine for verdict in found}
    assert (await verdicts(bravo, CALLS))[-1] == "CONTRADICTED"


async def test_pause_with_a_proxy_that_may_time_out_makes_the_verdict_unknown(desks, monkeypatch):
    for name in ("NEAR_MS", "LOST_MS"):
        monkeypatch.setattr(proxy_monitor, name, 60_000)
    alfa, port, bravo = desks
    announce_in_vain(port, OTHER)
    alfa.proxies.add_process_pause(200)
    assert (await verdicts(bravo, CALLS))[-1] == "UNKNOWN"


@pytest.mark.parametrize(
    ("program", "after_ms", "pause_ms", "is_lost"),
    [
        (KAMAILIO, 0, 200, False),
        (OTHER, 0, 200, True),
        (OTHER, 0, 25, False),
        (OTHER, NEAR_MS + 100, 200, True),
        (OTHER, NEAR_MS + 300, 200, False),
        ("", 0, 200, True),
        (KAMAILIO, 0, 2_000, True),
    ],
)
def test_announcement_loss_depends_on_the_proxy_and_the_pause(clock, program, after_ms, pause_ms, is_lost):
    ours = ProxyMonitor()
    ours.add_request(program.encode())
    clock.now_ms += after_ms
    ours.add_process_pause(pause_ms)
    assert bool(ours.reason_not_to_deny()) is is_lost
    assert ours.backlog_ms() == BACKLOG_MS_MIN + BACKLOG_FACTOR * pause_ms
    clock.now_ms += LOST_MS
    assert not ours.reason_not_to_deny()


def test_request_soon_after_a_pause_marks_announcements_as_possibly_lost(clock):
    ours = ProxyMonitor()
    ours.add_process_pause(100)
    assert not ours.reason_not_to_deny()
    clock.now_ms += NEAR_MS
    ours.add_request(OTHER.encode())
    assert ours.reason_not_to_deny()


def test_pauses_add_up_until_proxies_cannot_catch_up_in_time(clock):
    ours = ProxyMonitor()
    for _ in range(200):
        clock.now_ms += 30
        ours.add_process_pause(25)
    assert ours.reason_not_to_deny() is Impairment.OVERLOADED
    clock.now_ms += ANNOUNCE_DELAY_MS_MAX
    assert not ours.reason_not_to_deny()


def test_measured_delay_replaces_the_estimate_for_constant_pauses_but_not_for_a_stall(clock):
    ours = ProxyMonitor()
    for _ in range(100):
        clock.now_ms += 60
        ours.add_timer_lateness(50)
        ours.add_verified_call()
    ours.add_late_announcement(200)
    assert (ours.impairment(), ours.backlog_ms(), ours.load_wait_ms()) == (Impairment.SLOW, 0, CONTENDED_WAIT_MS + 400)
    clock.now_ms += 500
    ours.add_timer_lateness(500)
    assert ours.backlog_ms() == BACKLOG_MS_MIN + BACKLOG_FACTOR * 500
    clock.now_ms += proxy_monitor.PROBES_WITHIN_MS
    assert ours.impairment() is Impairment.OVERLOADED


def test_frequent_short_pauses_delay_denials(clock):
    ours = ProxyMonitor()
    for _ in range(FREQUENT):
        assert not ours.load_wait_ms()
        clock.now_ms += 300
        ours.add_process_pause(12)
    assert (ours.load_wait_ms(), ours.impairment()) == (CONTENDED_WAIT_MS, Impairment.SLOW)
    clock.now_ms += FREQUENT_WITHIN_MS
    assert not ours.load_wait_ms()


def test_late_announcement_on_an_idle_machine_delays_no_denial(clock):
    """Somebody may have forged their own number, and then called from it."""
    ours = ProxyMonitor()
    ours.add_late_announcement(5_000)
    assert not ours.load_wait_ms()


def test_concurrent_waiters_do_not_lengthen_a_pause(clock):
    """And who waited for a moment only has lost no time."""
    ours = ProxyMonitor()
    for _ in range(20):
        ours.add_process_pause(100)
    assert ours.backlog_ms() == BACKLOG_MS_MIN + BACKLOG_FACTOR * 100
    clock.now_ms += 60
    ours.add_process_pause(100)
    assert ours.backlog_ms() == BACKLOG_MS_MIN + BACKLOG_FACTOR * 160 - 60
    clock.now_ms += 10_000
    for _ in range(1_000):
        clock.now_ms += 5
        ours.add_process_pause(4)
    assert ours.backlog_ms() == 0


def test_refused_connection_marks_announcements_as_possibly_lost(clock):
    ours = ProxyMonitor()
    ours.add_refused_connection()
    assert ours.reason_not_to_deny()


async def test_answer_waits_for_the_proxy_backlog_after_a_pause(monkeypatch):
    """Also of those that they had no process for during the pause; another pause keeps them from it."""
    monkeypatch.setattr(proxy_monitor, "ANNOUNCE_DELAY_MS_MAX", 60_000)
    desk = CallVerification(UNCONNECTED, lambda: "alfa", lambda: NUMBERS)
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    desk.proxies.add_process_pause(40)
    loop.call_later(0.1, desk.proxies.add_process_pause, 60)
    assert not await desk.may_lack_calls()
    assert loop.time() - began_s >= (BACKLOG_MS_MIN + BACKLOG_FACTOR * 100 - 5) / 1000


@pytest.mark.parametrize(
    ("program", "may_give_up"),
    [(b"kamailio (5.6.3 (x86_64/linux))", False), (b"OpenSIPS", True), (None, True)],
)
async def test_every_client_except_kamailio_is_assumed_to_time_out(program: bytes | None, *, may_give_up: bool) -> None:
    """Else each short pause would leave forged callers unknown. None: somebody asks by way of the API."""
    desks: dict[str, CallVerification] = {}
    for name in ("alfa", "bravo"):
        desks[name] = CallVerification(Wire(name, desks), lambda name=name: name, lambda: NUMBERS)
    door, replies = CallEndpoints(desks["alfa"], [SUBMIT_KEPT]), list[Reply]()
    headers = {b"user-agent": program, b"authorization": AUTH["Authorization"].encode()} if program else {}
    head = Head("GET", b"/v1/calls/announce", headers, f"caller={ALFA}&callee={BRAVO}".replace("+", "%2B").encode())
    if program is None:
        reply = await door.request("GET", "/v1/calls/announce", head.query, b"")
        replies.append(Reply(reply.status, reply.body))
    else:
        door.check_head(head)
        door.handle(head, b"", replies.append)
    assert b'"told":"bravo"' in replies[0].body
    assert desks["alfa"].proxies.is_api_used() == may_give_up


async def test_late_announcement_suspends_trust_in_the_carriers_denials(desks):
    """Its proxies may be overloaded, though its node is not."""
    alfa, _, bravo = desks
    assert (await verdicts(bravo, 1))[-1] == "CONTRADICTED"
    await asyncio.sleep(1.5 * pending_verdicts.WAIT_S)
    told = alfa.announce(caller(1), BRAVO, "1@here")
    assert told.member_id == "bravo"
    alfa.on_call_ended(told.call_handle, 487)
    assert (await verdicts(bravo, 2))[-1] == "UNKNOWN"
    bravo.pending._late_ms["alfa"] -= pending_verdicts.DISTRUST_MS
    assert (await verdicts(bravo, 2))[-1] == "CONTRADICTED"
