"""Finds the two members' records of each call, with billing's ``Pairing``.

A failover delays the setup at the second member, but both see the answer and the end at the same moment. So calls are
first paired by those, and only the rest by their setup. One byte of a number proves little, so a pair that rests on it
must also agree in a time or a duration, as closely as the other pairs do.
"""

from collections.abc import Sequence
from statistics import median_low
from typing import Final, NamedTuple

import msgspec

from ledger.pair_links import NUMBER_PERIOD_MS
from ledgerd.pairs.call_records import MarkedCall, MemberRecord
from ledgerd.pairs.pairing import Pairing, PartnerClock

SAMPLE_PAIRS: Final = 500
MEASURED_PAIRS_MIN: Final = 10
"""With fewer pairs, the usual difference between two records of a call is not known."""
UNMEASURED_CLOCK_MS: Final = 5_000
UNMEASURED_DURATION_MS: Final = 1_000
TOLERANCE_MS_MIN: Final = 100
HOUR_CHANGE_MS: Final = 60_000
SECOND_MS: Final = 1_000


class CallPair(NamedTuple):
    """Two records of one call, first that of the member whose name sorts first."""

    first: MarkedCall
    second: MarkedCall
    method: str
    """One of ``ledgerd.base.schemas.pairs.METHODS``."""


class Closeness(NamedTuple):
    """How closely the times of two members' records of a call usually agree."""

    offset_ms: int
    """How much later the second member's times are."""
    clock_ms: int
    """The tolerance for a time, after that offset."""
    duration_ms: int

    def clock_tolerance_ms(self, first: MemberRecord, second: MemberRecord) -> int:
        """Return the tolerance for the times of two records."""
        return self.clock_ms + SECOND_MS * (first.has_whole_seconds or second.has_whole_seconds)

    def duration_tolerance_ms(self, first: MemberRecord, second: MemberRecord) -> int:
        """Return the tolerance for the durations in two records."""
        return self.duration_ms + SECOND_MS * (first.has_whole_seconds + second.has_whole_seconds)


def pair_calls(calls: Sequence[MarkedCall]) -> tuple[list[CallPair], list[MarkedCall]]:
    """Return the pairs among both members' calls in one direction, and the calls that are left."""
    pairs = list[CallPair]()
    left = list(calls)
    # The surest pairs come first, so that a poor match cannot take a record from a good one.
    for propose, agreeing_min in ((_by_answer, 2), (_across_hours, 2), (_by_answer, 1), (_by_setup, 1)):
        proposed = propose(left)
        closeness = measure_closeness(pairs + proposed)
        pairs += [
            pair for pair in proposed if pair.method == "call_id" or _count_agreeing(pair, closeness) >= agreeing_min
        ]
        paired = {call.id for first, second, _ in pairs for call in (first, second)}
        left = [call for call in left if call.id not in paired]
    return pairs, left


def _by_answer(calls: list[MarkedCall]) -> list[CallPair]:
    for call in calls:
        record = call.record
        call.start_ms = record.answer_ms or record.end_ms
        call.answer_ms = record.answer_ms or None
        # The length of an unanswered call tells it from others, as the talk time does for an answered one.
        call.talk_ms = record.end_ms - (record.answer_ms or record.setup_ms)
    return _propose_pairs(calls)


def _by_setup(calls: list[MarkedCall]) -> list[CallPair]:
    for call in calls:
        call.start_ms = call.record.setup_ms
    return _propose_pairs(calls)


def _across_hours(calls: list[MarkedCall]) -> list[CallPair]:
    """Pair by their times alone the calls whose numbers the two members may have hashed with different hours."""
    near = [
        msgspec.structs.replace(call, number_key=0, number=0, minutes=(0,))
        for call in calls
        if call.number_key is not None and (call.start_ms + HOUR_CHANGE_MS) % NUMBER_PERIOD_MS < 2 * HOUR_CHANGE_MS
    ]
    return [
        pair._replace(method="times")
        for pair in _propose_pairs(near)
        if pair.first.start_ms // NUMBER_PERIOD_MS != pair.second.start_ms // NUMBER_PERIOD_MS
    ]


def _propose_pairs(calls: list[MarkedCall]) -> list[CallPair]:
    if len({call.is_ours for call in calls}) < 2:
        return []
    pairing = Pairing(PartnerClock(), calls, 0)
    pairing.pair_by_call()
    by_call = len(pairing.pairs)
    if any(call.number_key is not None for call in calls):
        pairing.pair_by_number([], 0)
    return [
        CallPair(first, second, "call_id" if place < by_call else "number")
        for place, (first, second) in enumerate(pairing.pairs)
    ]


def measure_closeness(pairs: Sequence[CallPair]) -> Closeness:
    """Return how closely the records of some pairs agree."""
    sample = pairs[:: len(pairs) // SAMPLE_PAIRS + 1]
    records = [(a.record, b.record) for a, b, _ in sample if not (a.half.is_rounded or b.half.is_rounded)]
    delays = [b.answer_ms - a.answer_ms if a.answer_ms and b.answer_ms else b.end_ms - a.end_ms for a, b in records]
    offset_ms = median_low(delays or [0])
    if len(records) < MEASURED_PAIRS_MIN:
        return Closeness(offset_ms, UNMEASURED_CLOCK_MS, UNMEASURED_DURATION_MS)
    errors = sorted(abs(delay_ms - offset_ms) for delay_ms in delays)
    tolerance_ms = min(max(2 * errors[len(errors) * 9 // 10], TOLERANCE_MS_MIN), UNMEASURED_CLOCK_MS)
    # Messages travel in both directions, so the delay between the members counts twice in a duration.
    durations = sorted(abs(a.talk_ms - b.talk_ms) for a, b in records if a.answer_ms and b.answer_ms) or [0]
    duration_ms = min(max(2 * durations[len(durations) * 3 // 4], tolerance_ms), UNMEASURED_DURATION_MS)
    return Closeness(offset_ms, tolerance_ms, duration_ms)


def _count_agreeing(pair: CallPair, closeness: Closeness) -> int:
    """Return how many of its times and its duration are the same in both records of a pair."""
    first = pair.first.record
    second = pair.second.record
    clock_ms = closeness.clock_tolerance_ms(first, second)

    def is_same_moment(first_ms: int, second_ms: int) -> bool:
        return abs(second_ms - first_ms - closeness.offset_ms) <= clock_ms

    same_setup = is_same_moment(first.setup_ms, second.setup_ms)
    same_end = is_same_moment(first.end_ms, second.end_ms)
    if not (first.answer_ms and second.answer_ms):
        return same_setup + same_end
    same_talk = abs(first.talk_ms - second.talk_ms) <= closeness.duration_tolerance_ms(first, second)
    return same_setup + same_end + same_talk + is_same_moment(first.answer_ms, second.answer_ms)
