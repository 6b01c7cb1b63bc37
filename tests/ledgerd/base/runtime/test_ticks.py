"""Checks on a common timer behave like tasks of their own."""

import asyncio
import gc
import weakref
from contextvars import ContextVar
from random import Random
from unittest.mock import Mock

import pytest

from ledgerd.base.runtime import ticks
from ledgerd.node.simulator.clock import SimClock
from ledgerd.node.simulator.event_loop import SimLoop

CHAIN = ContextVar[str]("chain")


async def test_checks_share_a_timer_but_not_their_results_errors_or_context() -> None:
    calls: list[str] = []

    async def poll(name: str, rounds: int) -> None:
        def check() -> bool:
            calls.append(CHAIN.get())
            if name == "failing" and calls.count(name) == rounds:
                raise ValueError(name)
            return calls.count(name) == rounds

        CHAIN.set(name)
        await ticks.poll_until(check, 0.001)

    failing, ending, endless = (asyncio.create_task(poll(*each)) for each in (("failing", 1), ("ending", 3), ("on", 0)))
    with pytest.raises(ValueError, match="failing"):
        await failing
    await ending
    assert calls[:7] == ["failing", "ending", "on", "ending", "on", "ending", "on"]
    endless.cancel()
    await asyncio.wait([endless])


def test_timer_fires_once_for_all_checks_and_stops_with_the_last(monkeypatch) -> None:
    clock = SimClock(0)
    loop, rounds = SimLoop(clock, Random(1), Mock()), Mock(return_value=None)
    monkeypatch.setattr(loop, "call_later", timers := Mock(wraps=loop.call_later))
    with loop.running():
        tasks = [loop.create_task(ticks.repeat(rounds, 1.0)) for _ in range(3)]
        clock.run_until(2_500)
        assert (rounds.call_count, timers.call_count) == (6, 3)
        for task in tasks:
            task.cancel()
        clock.run_until(10_000)
    assert (rounds.call_count, timers.call_count) == (6, 3)


def test_abandoned_loop_is_freed_with_its_checks() -> None:
    def abandon_loop() -> weakref.ref[SimLoop]:
        clock = SimClock(0)
        loop = SimLoop(clock, Random(1), Mock())
        with loop.running():
            task = loop.create_task(ticks.repeat(lambda: None, 1.0))
            clock.run_until(2_500)
        assert not task.done()
        return weakref.ref(loop)

    loop = abandon_loop()
    gc.collect()
    assert loop() is None
