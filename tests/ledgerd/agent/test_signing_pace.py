"""When the agent signs partly filled transactions."""

from bisect import bisect_left
from itertools import accumulate, pairwise

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.genesis import Genesis
from ledgerd.agent.signing_pace import SigningPace
from tests.ledgerd.agent.agent_kit import GENESIS

START_MS = GENESIS.genesis_time_ms + 86_400_000


def with_slots_of(slot_ms: int) -> Genesis:
    return replace(GENESIS, parameters=replace(GENESIS.parameters, slot_ms=slot_ms))


@given(
    slot_ms=st.sampled_from([100, 300, 1_000, 5_000]),
    gaps_ms=st.lists(st.integers(0, 3_000), min_size=1, max_size=30),
    signing_ms=st.integers(1, 90),
)
@settings(max_examples=50)
def test_records_are_signed_at_once_after_a_pause_and_else_just_before_a_slot(slot_ms, gaps_ms, signing_ms) -> None:
    pace = SigningPace(with_slots_of(slot_ms))
    arrivals = list(accumulate(gaps_ms, initial=START_MS))
    signed: list[int] = []
    paced: list[int] = []
    now_ms = START_MS
    for arrival_ms in arrivals:
        if not signed or arrival_ms > signed[-1]:
            has_paused = not signed or arrival_ms - signed[-1] >= slot_ms + 1_000
            signed.append(pace.due_ms(max(now_ms, arrival_ms)))
            if has_paused:
                assert signed[-1] == arrival_ms
            else:
                paced.append(signed[-1])
            pace.note_signed(signed[-1])
            now_ms = signed[-1] + signing_ms
    assert all((time_ms + 200 - GENESIS.genesis_time_ms) % slot_ms == 0 for time_ms in paced)
    assert all(later - earlier >= 1_000 for earlier, later in pairwise(paced))
    assert len(signed) <= 2 + (signed[-1] - signed[0]) // 1_000
    # On a chain with the default slots, no record misses a slot that was more than 0.2 s away.
    longest_ms = slot_ms if slot_ms >= 1_000 else 1_000 + slot_ms
    assert all(signed[bisect_left(signed, arrival_ms)] - arrival_ms < longest_ms for arrival_ms in arrivals)


def test_clock_that_is_set_back_does_not_stop_signing() -> None:
    pace = SigningPace(with_slots_of(1_000))
    pace.note_signed(pace.due_ms(START_MS + 3_600_000))
    assert pace.due_ms(START_MS) - START_MS < 2_000
