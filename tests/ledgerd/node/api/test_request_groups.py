"""Small requests share a group, and each gets its own results."""

import asyncio
import random

import pytest

from ledger.errors import StoreFull
from ledgerd.node.api.request_groups import ENOUGH_ITEMS, PAUSE_S, WAIT_S_MAX, RequestGroups, start_time_s


class Doubler:
    def __init__(self):
        self.calls = []
        self.error = None

    async def __call__(self, items):
        self.calls.append(list(items))
        if self.error is not None:
            raise self.error
        return [2 * item for item in items]


def test_senders_that_wait_for_their_responses_are_not_held_for_long():
    assert start_time_s(0.0, 0.0) == PAUSE_S
    assert start_time_s(0.0, 0.004) < PAUSE_S + 0.01


def test_fifty_independent_requests_a_second_share_groups_of_about_nine():
    draw = random.Random(1)
    now_s = first_s = 0.0
    due_s = -1.0
    groups = 0
    for _ in range(5_000):
        now_s += draw.expovariate(50)
        if now_s > due_s:
            first_s = now_s
            groups += 1
        due_s = start_time_s(first_s, now_s)
        assert due_s <= first_s + WAIT_S_MAX
    assert 5_000 / groups > 8


async def test_each_request_gets_the_results_of_its_own_items():
    process = Doubler()
    groups = RequestGroups(process)
    results = await asyncio.gather(groups.submit([1]), groups.submit([2, 3]), groups.submit([4]))
    assert results == [[2], [4, 6], [8]]
    assert await groups.submit([5]) == [10]
    assert process.calls == [[1, 2, 3, 4], [5]]


async def test_a_full_group_starts_at_once_and_takes_no_further_request(monkeypatch):
    monkeypatch.setattr("ledgerd.node.api.request_groups.start_time_s", lambda first_s, _: first_s + 3600)
    process = Doubler()
    groups = RequestGroups(process)
    await asyncio.gather(groups.submit([1]), groups.submit([2] * ENOUGH_ITEMS), groups.submit([3] * ENOUGH_ITEMS))
    assert list(map(len, process.calls)) == [ENOUGH_ITEMS + 1, ENOUGH_ITEMS]


async def test_a_cancelled_request_does_not_affect_the_others():
    groups = RequestGroups(Doubler())
    first = asyncio.create_task(groups.submit([1]))
    second = asyncio.create_task(groups.submit([2]))
    await asyncio.sleep(0)
    first.cancel()
    assert await second == [4]


async def test_a_failure_reaches_all_requests_of_its_group_and_no_later_one():
    process = Doubler()
    process.error = StoreFull("not enough disk space")
    groups = RequestGroups(process)
    results = await asyncio.gather(groups.submit([1]), groups.submit([2]), return_exceptions=True)
    assert results == [process.error] * 2
    process.error = None
    assert await groups.submit([3]) == [6]


async def test_closing_cancels_a_waiting_group():
    process = Doubler()
    groups = RequestGroups(process)
    request = asyncio.create_task(groups.submit([1]))
    await asyncio.sleep(0)
    await groups.close()
    with pytest.raises(asyncio.CancelledError):
        await request
    assert process.calls == []
