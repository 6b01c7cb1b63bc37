"""Copies are found by the gaps between long calls, and separate traffic is not taken for them."""

import math
from random import Random

import pytest

from ledgerd.carrier.duplicates.rules.rhythm import LongCall, find_echoes

HOUR_MS = 3_600_000
DURATIONS = {
    "billed minutes": lambda call: call._replace(talk_ms=60_000 * math.ceil(call.talk_ms / 60_000)),
    "ringing": lambda call: call._replace(talk_ms=call.talk_ms + 1000 * call.ring_s, ring_s=0),
}


def draw_calls(draw, writer, hours, grid_ms=1):
    """Return ten long calls an hour, all with the same partners and of similar lengths."""
    setups_ms = draw.sample(range(0, hours * HOUR_MS, grid_ms), 10 * hours)
    return [LongCall(writer, ms, draw.randint(3, 20), draw.randint(400_000, 900_000), ("a", "b")) for ms in setups_ms]


@pytest.mark.parametrize("flaw", DURATIONS)
@pytest.mark.parametrize("shift_ms", [0, 25_000, -5 * HOUR_MS])
def test_copies_are_found_with_their_offset(flaw, shift_ms):
    calls = draw_calls(Random(shift_ms), 2, hours=12)
    copies = [DURATIONS[flaw](call)._replace(writer=3, setup_ms=call.setup_ms + shift_ms) for call in calls]
    echoes = list(find_echoes(calls + copies, copies[:1]))
    assert {echo.shift_ms for echo in echoes} == {shift_ms}
    assert len({echo.copy for echo in echoes}) > 30


@pytest.mark.parametrize("grid_ms", [1, 60_000, 300_000])
def test_separate_calls_are_not_even_if_they_follow_a_timetable(grid_ms):
    for draw in map(Random, range(4)):
        billed = map(DURATIONS["billed minutes"], draw_calls(draw, 3, 24, grid_ms))
        calls = [*draw_calls(draw, 2, 24, grid_ms), *billed]
        assert not list(find_echoes(calls, set(calls)))
