"""Stored calls add no work for Python's garbage collector, which pauses all threads."""

import asyncio
import gc
from collections.abc import Iterator

import pytest

from ledgerd.call_verification.service.call_verification import CallVerification
from ledgerd.call_verification.service.fraud_monitor import FraudMonitor
from ledgerd.call_verification.service.user_subscriptions import UserSubscriptions
from tests.integration.node.api.calls.calls_kit import NUMBERS, Wire, exclusive

CALLS = 300
CUSTOMERS = 10


@pytest.fixture
def uncollected() -> Iterator[None]:
    """Leave all objects as they were made: the collector forgets some when it has looked at them once."""
    gc.collect()
    gc.disable()
    yield
    gc.enable()


class Carriers:
    """Two nodes that hear each other at once, and how far the calls between them get."""

    def __init__(self, last_step: str) -> None:
        self.last_step = last_step
        desks: dict[str, CallVerification] = {}
        for name in ("alfa", "bravo"):
            desks[name] = CallVerification(Wire(name, desks), lambda name=name: name, lambda: NUMBERS)
            desks[name].responder.find_status = exclusive
        self.alfa, self.bravo = desks["alfa"], desks["bravo"]
        self.alfa.fraud = FraudMonitor(bytes(32), "GB", lambda _alarm: None)
        self.bravo.subscriptions = UserSubscriptions(lambda _digits: b"key")

    async def call(self, number: int) -> None:
        """Make a call."""
        caller, callee, call_id = f"+4420718387{number % CUSTOMERS:02d}", f"+4930901{number:04d}", f"{number}@a"
        asked = self.bravo.incoming_call(caller, callee, call_id)
        if self.last_step == "forged":
            # On a busy machine a node may take longer than a proxy waits.
            while (answer := await self.bravo.verdict(asked)).again_ms:  # noqa: ASYNC110 - as a proxy does
                await asyncio.sleep(answer.again_ms / 1000)
            assert answer.assessment.verdict.name == "CONTRADICTED"
            return
        self.bravo.subscriptions.subscribe(1, callee[1:], b"key", False)
        name = self.alfa.announce(caller, callee, call_id, "trunk-7").call_handle
        self.bravo.subscriptions.unsubscribe(1)
        if self.last_step == "announced":
            return
        assert (await self.bravo.verdict(asked)).assessment.verdict.name == "ANNOUNCED"
        if self.last_step == "refused":
            assert self.bravo.subscriptions.record_decision(name, True)
        elif self.last_step in {"answered", "ended"}:
            assert self.bravo.on_call_answered(name)
            assert self.alfa.on_call_answered(name)
            if self.last_step == "ended":
                assert self.bravo.on_call_ended(name, 200)
                assert self.alfa.on_call_ended(name, 200)

    async def objects(self, begin: int, end: int) -> int:
        """Make calls; return how many objects the collector has to look at then."""
        for number in range(begin, end):
            await self.call(number)
        for desk in (self.alfa, self.bravo):
            desk.do_periodic_work()
        # Lets go of timers that were not needed.
        await asyncio.sleep(0)
        return len(gc.get_objects())


@pytest.mark.slow
@pytest.mark.parametrize("last_step", ["forged", "announced", "arrived", "refused", "answered", "ended"])
async def test_a_remembered_call_adds_no_object_that_the_collector_looks_at(uncollected, last_step):
    carriers = Carriers(last_step)
    before = await carriers.objects(0, CALLS)
    assert await carriers.objects(CALLS, 2 * CALLS) - before < CALLS / 10
