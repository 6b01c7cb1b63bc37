"""Due governance transactions are retried in each slot, whatever the previous attempt's result."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest
from structlog.testing import capture_logs

from ledger.errors import StoreFull
from ledgerd.node.core import governance_turns
from ledgerd.node.core.governance_turns import submit_due_transactions
from tests.kits.waiting import WAIT_S


async def test_submission_loop_continues_after_a_refusal() -> None:
    engine: Any = SimpleNamespace(genesis=SimpleNamespace(genesis_time_ms=0, parameters=SimpleNamespace(slot_ms=1)))
    outcomes: list[Exception | None] = [StoreFull("no room"), None]
    is_over = asyncio.Event()

    def submit(raw: bytes) -> asyncio.Future[bool]:
        assert raw == b"due"
        future = asyncio.get_running_loop().create_future()
        outcome = outcomes.pop(0)
        if outcome is None:
            future.set_result(True)
        else:
            future.set_exception(outcome)
        return cast("asyncio.Future[bool]", future)

    def due() -> list[bytes]:
        if not outcomes:
            is_over.set()
        return [b"due"] if outcomes else []

    with capture_logs() as logs:
        work = asyncio.create_task(
            submit_due_transactions(engine, submit, due, clock=lambda: 0, part="evidence", done="done", failed="failed")
        )
        await asyncio.wait_for(is_over.wait(), WAIT_S)
        work.cancel()
    assert [line["event"] for line in logs] == ["failed", "done"]


@pytest.mark.parametrize(("now_ms", "wait_s"), [(1_030, 0.5), (1_130, 0.4), (1_529, 0.001)])
async def test_submissions_wait_for_the_start_of_a_slot(monkeypatch, now_ms, wait_s) -> None:
    engine = SimpleNamespace(genesis=SimpleNamespace(genesis_time_ms=30, parameters=SimpleNamespace(slot_ms=500)))
    sleep = AsyncMock(side_effect=InterruptedError)
    monkeypatch.setattr(governance_turns, "asyncio", SimpleNamespace(sleep=sleep))
    with pytest.raises(InterruptedError):
        await submit_due_transactions(engine, AsyncMock(), list, clock=lambda: now_ms, part="", done="", failed="")
    sleep.assert_awaited_once_with(wait_s)
