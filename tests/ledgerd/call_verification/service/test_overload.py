"""Call verification between real call services on a virtual clock, while the caller's carrier is short of CPU time."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import count, pairwise
from random import Random
from unittest.mock import Mock

import pytest

from ledgerd.call_verification.impairments import Impairment
from ledgerd.call_verification.numbers import callee_tag_of
from ledgerd.call_verification.service import (
    call_messenger,
    call_verification,
    number_responder,
    pending_verdicts,
    proxy_monitor,
)
from ledgerd.call_verification.service.call_verification import CallVerification
from ledgerd.call_verification.service.protection import HOLD_MS
from ledgerd.node.simulator.clock import SimClock
from ledgerd.node.simulator.event_loop import SimLoop
from tests.integration.node.api.calls.calls_kit import exclusive
from tests.ledgerd.call_verification.service.kit import NUMBERS
from tests.ledgerd.node.core.call_network import Network

CALLS_PER_S = 50
FORGED_IN = 5
RINGING_MS = (1_000, 4_000)
"""A call is answered at some time in this range, after which it can no longer be refused."""


class Carriers:
    """Alfa calls bravo, and somebody forges alfa's numbers."""

    def __init__(self, network: Network, patch: pytest.MonkeyPatch) -> None:
        self.network, self.random, self.log = network, Random(1), Mock()
        network.connect(0, 1)
        network.pass_time(6)
        self.clock = SimClock(network.now_ms)
        self.loop = SimLoop(self.clock, self.random, self.log)
        for module in (call_messenger, call_verification, number_responder, pending_verdicts, proxy_monitor):
            patch.setattr(module, "steady_ms", lambda: self.clock.now_ms)
        patch.setattr(call_messenger, "now_ms", lambda: self.clock.now_ms)
        patch.setattr(proxy_monitor, "ROUNDS", 1)
        self.alfa, self.bravo = (
            CallVerification(node.wire, lambda node=node: node.member_id, lambda: NUMBERS) for node in network.nodes
        )
        self.alfa.responder.find_status = exclusive
        self.tasks = []
        for service in (self.alfa, self.bravo):
            service.messenger.on_message = service.on_message
            service.messenger.on_questions = service.responder.receive
            self.tasks += [self.loop.create_task(service.messenger.run()), self.loop.create_task(service.run())]
        self.genuine, self.forged = Counter[str](), Counter[str]()

    def run(self, seconds: int, late_percent: int, delay_ms: Callable[[int], float] | None = None) -> None:
        """Let time pass, with so many of alfa's timers late.

        delay_ms: how late alfa's proxy announces a call that it sends at a time since the start; None: no calls.
        """
        with self.loop.running():
            for time_ms in range(0, 1000 * seconds, 10):
                is_late = self.random.randrange(100) < late_percent
                self.alfa.proxies.add_timer_lateness(self.random.randint(3, 15) if is_late else 0)
                if delay_ms is not None and time_ms % (1000 // CALLS_PER_S) == 0:
                    self.loop.start_task(self._call(delay_ms(time_ms)), "proxy")
                self.clock.run_until(self.clock.now_ms + 10)
                self.network.deliver()

    async def _call(self, delay_ms: float) -> None:
        number, is_forged = self.random.randrange(10**7), self.random.randrange(FORGED_IN) == 0
        caller, callee = f"+44207{number:07d}", f"+49302{number:07d}"
        if not is_forged:
            self.loop.call_later(delay_ms / 1000, self.alfa.announce, caller, callee, f"{number}@alfa")
        answered_ms = self.clock.now_ms + self.random.randint(*RINGING_MS)
        call = self.bravo.incoming_call(caller, callee, f"{number}@bravo")
        result = await self.bravo.verdict(call)
        while result.again_ms and self.clock.now_ms + result.again_ms < answered_ms:
            await asyncio.sleep(result.again_ms / 1000)
            result = await self.bravo.verdict(call)
        (self.forged if is_forged else self.genuine)[result.assessment.verdict.name] += 1

    def verdict_after(self, caller: str, callee: str, late_percent: int = 0) -> str:
        """Return bravo's verdict on a call after it has rung for three seconds."""
        call = self.bravo.incoming_call(caller, callee, "asked@bravo")
        for seconds in (3, 1):
            with self.loop.running():
                asking = self.loop.create_task(self.bravo.verdict(call))
            self.run(seconds, late_percent)
        return asking.result().assessment.verdict.name

    def found_percent(self) -> float:
        return 100 * self.forged["CONTRADICTED"] / self.forged.total()

    def logged(self) -> list[str]:
        return [call.args[-1] for call in self.log.add_line.call_args_list]

    def close(self) -> None:
        with self.loop.running():
            for task in asyncio.all_tasks(self.loop):
                task.cancel()
            self.clock.run_until(self.clock.now_ms + 1)


@pytest.fixture
def carriers(monkeypatch: pytest.MonkeyPatch) -> Iterator[Carriers]:
    with (
        closing(Network("alfa", "bravo")) as network,
        monkeypatch.context() as patch,
        closing(Carriers(network, patch)) as found,
    ):
        yield found


@pytest.mark.slow
def test_protection_falls_off_gradually_and_no_genuine_call_is_refused(carriers: Carriers) -> None:
    found, told = [], []
    for late_percent, delay_ms in ((0, 0), (20, 100), (50, 400), (80, 700), (90, 950), (95, 1_500)):

        def delay(_time_ms: int, most_ms: int = delay_ms) -> float:
            return carriers.random.uniform(0, most_ms)

        carriers.run(4, late_percent, delay)
        carriers.forged.clear()
        carriers.run(6, late_percent, delay)
        found.append(carriers.found_percent())
        told.append(set(carriers.alfa.protection.impairments))
    assert set(carriers.genuine) <= {"ANNOUNCED", "UNKNOWN"}
    idle, busy, *_, overloaded = found
    assert (idle, overloaded) == (100, 0)
    assert busy >= 75, found
    assert all(0 <= before - after < 40 for before, after in pairwise(found)), found
    assert told == [set(), *[{Impairment.SLOW}] * 4, {Impairment.SLOW, Impairment.OVERLOADED}]


@pytest.mark.slow
@pytest.mark.parametrize("growth", [0.2, 1, 3])
def test_no_genuine_call_is_refused_while_the_queue_of_a_proxy_grows(carriers: Carriers, growth: float) -> None:
    """Each second, the proxy falls behind by ``growth`` seconds more."""
    carriers.run(3, 50, lambda _: 50)
    carriers.run(8, 50, lambda time_ms: 50 + growth * time_ms)
    # The node is idle again long before the proxy has caught up.
    carriers.run(6, 0, lambda time_ms: 50 + growth * 8_000 - time_ms / 2 * min(growth, 1))
    assert set(carriers.genuine) == {"ANNOUNCED", "UNKNOWN"}
    assert Impairment.OVERLOADED in carriers.alfa.protection.impairments


def test_saturated_node_denies_nothing_without_a_measure_of_its_proxies(carriers: Carriers) -> None:
    """No carrier has verified a call lately, so a queue could have grown unnoticed."""
    carriers.run(3, 50)
    carriers.run(3, 50, lambda _: 5_000)
    carriers.run(4, 50)
    assert set(carriers.genuine) == {"UNKNOWN"}


def test_saturated_node_denies_after_a_lull_once_one_call_is_verified(carriers: Carriers) -> None:
    def genuine_call() -> None:
        call = "+442071110000", "+493021110000", "genuine"
        carriers.alfa.announce(*call)
        carriers.loop.start_task(carriers.bravo.verdict(carriers.bravo.incoming_call(*call)), "proxy")

    carriers.run(3, 35)
    carriers.loop.call_later(0.5, genuine_call)
    assert carriers.verdict_after("+442079990000", "+493029990000", 35) == "CONTRADICTED"


@pytest.mark.parametrize(
    ("caller", "network", "rung_s", "verdict"),
    [
        ("+442071110000", "8131", 4, "CONTRADICTED"),
        ("+442071110000", "8131", 1, "UNKNOWN"),
        ("+442079990123", "8131", 40, "UNKNOWN"),
        ("+442071110000", "49302", 33, "UNKNOWN"),
        ("+442071110000", "49302", 40, "CONTRADICTED"),
    ],
)
def test_call_with_the_same_tag_prevents_a_denial_only_if_it_may_be_the_same_call(
    carriers: Carriers, caller: str, network: str, rung_s: int, verdict: str
) -> None:
    tag = callee_tag_of("493029990000")
    other = next(number for index in count() if callee_tag_of(number := f"{network}{index:07d}") == tag)
    carriers.loop.call_later(0, carriers.alfa.announce, caller, f"+{other}", "ringing")
    carriers.run(rung_s, 0)
    assert carriers.verdict_after("+442079990000", "+493029990000") == verdict


def test_operator_is_told_once_until_protection_is_restored(carriers: Carriers) -> None:
    carriers.run(2, 0, lambda _: 0)
    assert (carriers.alfa.protection.impairments, carriers.bravo.protection.impairments) == ((), ())
    for late_percent in (10, 0, 10):
        carriers.run(3, late_percent)
    assert carriers.alfa.protection.impairments == (Impairment.SLOW,)
    carriers.run(HOLD_MS // 1000 + 3, 0)
    began, ended = carriers.logged()
    assert began.startswith("calls: forged calls may pass, reason: slow")
    assert ended == "calls: protection against forged calls restored"
    assert carriers.alfa.protection.impairments == ()


def test_called_carrier_is_told_if_a_partner_does_not_answer(carriers: Carriers) -> None:
    carriers.network.cut(0, 1)
    carriers.run(1, 0, lambda _: 0)
    assert carriers.bravo.protection.impairments == (Impairment.PARTNER,)
