"""Small requests share a group, and each gets its own results."""

import asyncio
import random

import pytest

from ledger.errors import StoreFull
from ledgerd.node.api.request_groups import ENOUGH_ITEMS, ITEMS_MAX, PAUSE_S, WAIT_S_MAX, RequestGroups, start_time_s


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


@pytest.fixture
def _endless_pause(monkeypatch):
    monkeypatch.setattr("ledgerd.node.api.request_groups.start_time_s", lambda first_s, _: first_s + 3600)


@pytest.mark.usefixtures("_endless_pause")
async def test_a_sender_that_waits_for_each_response_waits_for_nobody():
    process = Doubler()
    groups = RequestGroups(process)
    for item in range(3):
        assert await groups.submit([item]) == [2 * item]
    assert process.calls == [[0], [1], [2]]


@pytest.mark.usefixtures("_endless_pause")
@pytest.mark.parametrize(("gap_s", "senders", "is_due"), [(0.001, 4, True), (0.001, 3, False), (0.01, 4, False)])
async def test_a_group_is_due_once_all_senders_have_come_back_in_a_burst(monkeypatch, gap_s, senders, is_due):
    loop = asyncio.get_running_loop()
    now_s = loop.time()
    monkeypatch.setattr(loop, "time", lambda: now_s)
    process = Doubler()
    groups = RequestGroups(process)
    await asyncio.gather(*(groups.submit([0]) for _ in range(4)))
    requests = []
    for item in range(senders):
        requests.append(asyncio.create_task(groups.submit([item])))
        for _ in range(5):
            await asyncio.sleep(0)
        now_s += gap_s
    assert process.calls[1:] == ([[0, 1, 2, 3]] if is_due else [])
    await groups.close()
    await asyncio.gather(*requests, return_exceptions=True)


async def test_a_request_waits_for_others_only_while_requests_overlap(monkeypatch):
    waits = []
    monkeypatch.setattr("ledgerd.node.api.request_groups.start_time_s", lambda first_s, _: waits.append(1) or first_s)
    groups = RequestGroups(Doubler())
    await asyncio.gather(groups.submit([1]), groups.submit([2]))
    counts = []
    for item in range(3):
        waits.clear()
        await groups.submit([item])
        counts.append(len(waits))
    assert counts == [1, 0, 0]


@pytest.mark.usefixtures("_endless_pause")
async def test_a_large_group_is_due_at_once_and_grows_until_its_turn_or_its_limit():
    process = Doubler()
    gate = asyncio.Event()

    async def slowly(items):
        await gate.wait()
        return await process(items)

    groups = RequestGroups(slowly)
    requests = []
    for size in (1, ENOUGH_ITEMS, 1, ITEMS_MAX, ENOUGH_ITEMS):
        requests.append(asyncio.create_task(groups.submit([0] * size)))
        for _ in range(5):
            await asyncio.sleep(0)
    gate.set()
    await asyncio.gather(*requests)
    assert list(map(len, process.calls)) == [1, ENOUGH_ITEMS + 1 + ITEMS_MAX, ENOUGH_ITEMS]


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


@pytest.mark.parametrize("interval_s", [0.02, 0.06])
async def test_evenly_spaced_requests_share_groups_if_they_are_dense(monkeypatch, interval_s):
    loop = asyncio.get_running_loop()
    now_s = loop.time()
    monkeypatch.setattr(loop, "time", lambda: now_s)
    process = Doubler()
    groups = RequestGroups(process)
    requests = []
    for item in range(500):
        requests.append(asyncio.create_task(groups.submit([item])))
        for _ in range(10):
            await asyncio.sleep(0)
        now_s += interval_s
    now_s += WAIT_S_MAX
    assert await asyncio.gather(*requests) == [[2 * item] for item in range(500)]
    later_sizes = [len(items) for items in process.calls if items[0] > 200][:-1]
    assert min(later_sizes) >= 9 if interval_s < PAUSE_S else max(later_sizes) == 1
