"""Whose turn it is, where intake and building share a core."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.agent.spool_processor import PAUSE_MAX_S, RATE_WINDOW_MS, IntakePriority

LOOK_MS = 100
BUILT_PER_S = 3_000
"""What is built while it is building's turn."""


class Play:
    """Documents that come in at a rate, are built or not, and are looked at ten times a second."""

    def __init__(self) -> None:
        self.now_ms = self.taken = self.built = 0
        self.turns = IntakePriority(0, 0, 0)

    def run(self, seconds: float, per_s: int) -> float:
        """Return what share of the time was intake's."""
        looks, intakes = round(seconds * 1000 / LOOK_MS), 0
        is_building_paused = False
        for _ in range(looks):
            self.now_ms += LOOK_MS
            self.taken += per_s * LOOK_MS // 1000
            if not is_building_paused:
                self.built = min(self.taken, self.built + BUILT_PER_S * LOOK_MS // 1000)
            is_building_paused = self.turns.is_building_paused(self.now_ms, self.taken, self.taken - self.built)
            intakes += is_building_paused
        return intakes / looks


def test_building_pauses_during_a_burst_and_catches_up_afterwards() -> None:
    play = Play()
    assert play.run(20, 13_000) > 0.98
    assert play.run(1, 100) == 0
    assert play.run(100, 0) == 0
    assert play.built == play.taken


@pytest.mark.parametrize("per_s", [100, 1_900, 2_500, 3_000])
def test_building_does_not_pause_at_a_sustainable_rate(per_s: int) -> None:
    play = Play()
    assert play.run(600, per_s) == 0
    assert play.taken - play.built <= per_s


@pytest.mark.parametrize("per_s", [3_300, 13_000])
def test_sustained_overload_splits_time_between_intake_and_building(per_s: int) -> None:
    play = Play()
    assert play.run(20 * PAUSE_MAX_S, per_s) == pytest.approx(0.5, abs=0.02)
    assert play.built == pytest.approx(10 * PAUSE_MAX_S * BUILT_PER_S, rel=0.05)


def test_intake_regains_priority_after_an_overload_ends() -> None:
    play = Play()
    play.run(PAUSE_MAX_S + 5, 13_000)
    play.run(10 * PAUSE_MAX_S, 0)
    assert play.run(10, 13_000) > 0.97


def test_pause_decision_is_unchanged_within_the_rate_window() -> None:
    play = Play()
    play.run(1, 13_000)
    for ms in range(RATE_WINDOW_MS):
        assert play.turns.is_building_paused(play.now_ms + ms, play.taken, play.taken - play.built)
    assert not IntakePriority(0, 0, 0).is_building_paused(RATE_WINDOW_MS - 1, 10_000, 10_000)


@given(st.lists(st.tuples(st.integers(0, 5_000), st.integers(0, 10**6), st.integers(0, 10**6)), max_size=60))
def test_building_is_never_kept_for_longer_than_a_turn(steps: list[tuple[int, int, int]]) -> None:
    turns, now_ms, taken = IntakePriority(0, 0, 0), 0, 0
    since_ms: int | None = None
    for after_ms, more, unbuilt in steps:
        now_ms, taken = now_ms + after_ms, taken + more
        if not turns.is_building_paused(now_ms, taken, unbuilt):
            since_ms = None
        elif since_ms is None:
            since_ms = now_ms
        # A look that comes at once says what the one before said.
        assert since_ms is None or now_ms - since_ms < PAUSE_MAX_S * 1000 + RATE_WINDOW_MS
