"""The earliest end among an agent's waiting calls, wherever they wait and in whichever order they arrived."""

import random

import pytest

from ledger.util.time_units import HOUR_MS
from ledgerd.agent.delivery import record_window
from ledgerd.agent.delivery.record_window import WaitingCallScanner
from tests.ledgerd.agent.agent_kit import NOW_MS, World, cdr, opened, spooled


@pytest.mark.parametrize("seed", range(4))
async def test_the_earliest_end_is_that_of_the_calls_that_are_not_final(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(record_window, "BATCH_DOCUMENTS", 3)
    monkeypatch.setattr(record_window, "BATCH_TRANSACTIONS", 2)
    chance, world, waiting_ms = random.Random(seed), World(tmp_path), []
    with opened(world) as parts:
        scanner = WaitingCallScanner(parts.spool, parts.waiting, parts.outbox, parts.recorder.parse)
        for turn in range(25):
            action = chance.choice(["arrive", "arrive", "build", "deliver", "restart"])
            if action == "arrive":
                ends_ms = [NOW_MS - 1000 * chance.randrange(60, 80_000) for _ in range(chance.randrange(1, 8))]
                documents = [cdr(10 * turn + place, end_ms=end_ms) for place, end_ms in enumerate(ends_ms)]
                spooled(parts.spool, *documents, b"not a CDR")
                waiting_ms += ends_ms
            elif action == "build":
                parts.builder.process_batch()
            elif action == "deliver":
                await parts.settle()
                waiting_ms.clear()
            else:
                scanner = WaitingCallScanner(parts.spool, parts.waiting, parts.outbox, parts.recorder.parse)
            for _ in range(2):
                scanner.check(parts.builder.position, NOW_MS)
            assert scanner.earliest_end_ms == min(waiting_ms, default=None), (turn, action)


@pytest.mark.parametrize(("waited_ms", "is_read"), [(1_000, False), (2 * HOUR_MS, True)])
def test_queue_is_scanned_only_after_a_long_wait(tmp_path, waited_ms, is_read):
    with opened(World(tmp_path)) as parts:
        scanner = WaitingCallScanner(parts.spool, parts.waiting, parts.outbox, parts.recorder.parse)
        spooled(parts.spool, cdr(1, end_ms=NOW_MS - HOUR_MS))
        scanner.check(parts.builder.position, NOW_MS + waited_ms)
        assert scanner.earliest_end_ms == (NOW_MS - HOUR_MS if is_read else None)


def test_a_queue_of_a_month_takes_bounded_memory_and_never_overstates_the_time_left():
    queue, count = record_window._Queue(), 30 * 1_440
    for minute in range(count):
        queue.add(minute, [60_000 * minute])
    assert len(queue._batches) <= record_window.KEPT_BATCHES_MAX
    for minute in range(0, count, 997):
        queue.advance(minute)
        assert 0 <= 60_000 * minute - queue.earliest()[0] <= 2 * HOUR_MS
