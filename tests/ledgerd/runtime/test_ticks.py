"""Checks on a common timer behave like tasks of their own."""

from __future__ import annotations

import asyncio
from contextvars import ContextVar

import pytest

from ledgerd.runtime import ticks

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
    assert not ticks._tickers
