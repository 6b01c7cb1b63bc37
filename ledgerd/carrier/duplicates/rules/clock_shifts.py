"""Proposes by how much the clock of a source may be off, from calls that resemble its rows at other times. No I/O.

A proposal decides nothing. It only says where to look for evidence.

Source: docs/operate/duplicates.md, "Sources that overlap".
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from datetime import UTC, date, datetime
from statistics import median_low
from typing import Final, NamedTuple

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.carrier.duplicates.rules.same_call import START_TOLERANCE_MS, ZONE_SHIFTS_MS, are_equally_long
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, Fingerprint

SHIFT_MS_MAX: Final = 26 * HOUR_MS
"""The difference between the first and the last time zone."""
SHIFT_SLOTS: Final = (SHIFT_MS_MAX >> NUMBER_SLOT_BITS) + 2
PROPOSALS_MAX: Final = 3
_QUARTER_MS: Final = HOUR_MS // 4
_PROPOSAL_WEIGHT: Final = 4
"""That of one call with the same number and duration, of two with the number, or of four with the duration."""
_FREQUENT_CALLS: Final = 4
"""With more calls than this in a day, a number does not point to one of them."""


class Hits(NamedTuple):
    """The calls that resemble a row."""

    row: Fingerprint
    with_number: Sequence[Fingerprint]
    with_duration: Sequence[Fingerprint]


class _Vote(NamedTuple):
    shift_ms: int
    weight: int
    voter: int


def is_zone_shift(shift_ms: int) -> bool:
    """Return whether a time zone differs from UTC by that much."""
    return shift_ms % _QUARTER_MS == 0 and abs(shift_ms) <= max(ZONE_SHIFTS_MS)


def may_be_misread(time_ms: int, shift_ms: int) -> bool:
    """Return whether a wrong time zone, or swapping the day and the month, can move a time by so much."""
    if abs(shift_ms) <= SHIFT_MS_MAX:
        return True
    # The date is that of the source's own time zone.
    dates = ((_date_of(time_ms + zone_ms), _date_of(time_ms + zone_ms + shift_ms)) for zone_ms in (0, *ZONE_SHIFTS_MS))
    return any((own.year, own.month, own.day) == (other.year, other.day, other.month) for own, other in dates)


def _date_of(time_ms: int) -> date:
    return datetime.fromtimestamp(time_ms // 1000, UTC).date()


def propose_shifts(hits: Sequence[Hits], known: Iterable[int]) -> list[int]:
    """Return the likeliest times to add to the rows, other than known ones, the best first."""
    is_coarse = any(cdr.has_whole_minutes for row, *calls in hits for own in calls for cdr in (row, *own[:1]))
    tolerance_ms = START_TOLERANCE_MS + is_coarse * MINUTE_MS
    votes = sorted(vote for voter, own in enumerate(hits) for vote in _votes_of(own, voter))
    shifts_ms, scored = [vote.shift_ms for vote in votes], []
    for shift_ms in shifts_ms:
        near = votes[bisect_left(shifts_ms, shift_ms - tolerance_ms) : bisect_right(shifts_ms, shift_ms + tolerance_ms)]
        weights = {vote.voter: vote.weight for vote in sorted(near, key=lambda vote: vote.weight)}
        if (score := sum(weights.values())) >= _PROPOSAL_WEIGHT:
            middle_ms = round_shift(median_low(vote.shift_ms for vote in near), tolerance_ms)
            scored.append((score, is_zone_shift(middle_ms), middle_ms))
    proposals, excluded = list[int](), list(known)
    for *_, shift_ms in sorted(scored, reverse=True):
        if len(proposals) < PROPOSALS_MAX and all(abs(shift_ms - other) > tolerance_ms // 2 for other in excluded):
            proposals.append(shift_ms)
            excluded.append(shift_ms)
    return proposals


def _votes_of(hits: Hits, voter: int) -> Iterable[_Vote]:
    row = hits.row
    alike = [cdr for cdr in hits.with_number if are_equally_long(row, cdr)]
    for calls, weight in (
        (alike, _PROPOSAL_WEIGHT),
        (hits.with_number, _PROPOSAL_WEIGHT // 2),
        (hits.with_duration, 1),
    ):
        is_frequent = weight > 1 and len({cdr.setup_ms // MINUTE_MS for cdr in calls}) > _FREQUENT_CALLS
        for cdr in () if is_frequent else calls:
            # A CDR with one time may mean either.
            for shift_ms in {cdr.setup_ms - row.setup_ms, cdr.answer_ms - row.answer_ms}:
                if abs(shift_ms) <= SHIFT_MS_MAX + MINUTE_MS:
                    yield _Vote(shift_ms, weight, voter)


def round_shift(shift_ms: int, tolerance_ms: int) -> int:
    """Return a shift as a whole number of quarters of an hour, if it is nearly that."""
    quarters_ms = round(shift_ms / _QUARTER_MS) * _QUARTER_MS
    return quarters_ms if abs(shift_ms - quarters_ms) <= tolerance_ms else shift_ms
