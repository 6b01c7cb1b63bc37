"""Turns over elections, beside a count slot by slot."""

from collections import Counter

import pytest

from ledgerd.node.api.explorer import slot_history as module
from ledgerd.node.api.explorer.slot_history import SlotCounts, SlotHistory
from ledgerd.node.simulator.sim_chain import EPOCH_SLOTS, member_name, producer_key
from tests.consensus.bench_kit import Bench, time_of

DOWN = 2


def play(bench: Bench, history: SlotHistory, slots: int, *, look_every: int = 1) -> dict[int, SlotCounts]:
    """Let slots pass with records in each, one producer being down; return the turns of each, up to the last block."""
    sealed, missed, waiting = Counter[int](), Counter[int](), Counter[int]()
    for slot in range(slots):
        bench.submit([slot], now_ms=time_of(slot))
        owner = bench.owner_of(slot)
        if bench.run_slot(slot, silent=[DOWN]) is not None:
            sealed[owner] += 1
            missed += waiting
            waiting.clear()
        elif sealed:
            # Before the first block with records nobody owes a vote.
            waiting[owner] += 1
        if slot % look_every == 0:
            history.update()
    return {number: SlotCounts(sealed[number], missed[number]) for number in range(4)}


def seen(history: SlotHistory) -> dict[int, SlotCounts]:
    turns, _ = history.slot_counts()
    return {number: turns[producer_key(number).key_id] for number in range(4)}


def test_missed_slots_survive_elections() -> None:
    bench = Bench(4)
    history = SlotHistory(bench.world.genesis, bench.observer)
    counted = play(bench, history, 4 * EPOCH_SLOTS)
    assert seen(history) == counted
    assert counted[DOWN].missed >= EPOCH_SLOTS - 1
    assert history.slot_counts()[1] == time_of(0)


@pytest.mark.parametrize("look_every", [EPOCH_SLOTS - 1, 2 * EPOCH_SLOTS + 1])
def test_unobserved_slots_are_not_counted_as_missed(look_every: int) -> None:
    bench = Bench(4)
    history = SlotHistory(bench.world.genesis, bench.observer)
    counted = play(bench, history, 4 * EPOCH_SLOTS, look_every=look_every)
    for number, turns in seen(history).items():
        assert (turns.sealed <= counted[number].sealed, turns.missed <= counted[number].missed) == (True, True)
    assert seen(history)[DOWN].missed > 0


def test_slot_owners_are_remembered_for_past_epochs() -> None:
    bench = Bench(4)
    history = SlotHistory(bench.world.genesis, bench.observer)
    owners = []
    for slot in range(2 * EPOCH_SLOTS + 3):
        owners.append(member_name(bench.owner_of(slot)))
        bench.submit([slot], now_ms=time_of(slot))
        bench.run_slot(slot)
        history.update()
    assert [history.owner_of(slot) for slot in range(len(owners))] == owners


def test_slots_older_than_a_day_are_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "HISTORY_MS", time_of(EPOCH_SLOTS) - time_of(0))
    bench = Bench(4)
    history = SlotHistory(bench.world.genesis, bench.observer)
    play(bench, history, 5 * EPOCH_SLOTS)
    turns, since_ms = history.slot_counts()
    assert since_ms == time_of(3 * EPOCH_SLOTS)
    assert sum(turn.sealed + turn.missed for turn in turns.values()) <= 2 * EPOCH_SLOTS
    assert history.owner_of(0) is None
