"""Finds the minutes without any call of a busy source, as when its file of a quarter of an hour is lost. No I/O.

Time is counted in *slots* of five minutes from 1970. Gaps that cover a whole hour are left to ``empty_hours``.

Source: docs/connect/import.md, "Hours without calls".
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from math import sqrt
from statistics import median_low
from typing import Final, NamedTuple

from ledgerd.agent.routing.sources.source_counts import HOUR_SLOTS, Coverage, Slots
from ledgerd.carrier_service.intake.empty_hours import COMPARED_DAYS, DAY_HOURS, EVIDENCE_MIN, Hours

CALLS_MIN: Final = 2 * EVIDENCE_MIN
"""More than for an hour, because there are more chances of a gap."""
COMPARED_DAYS_MIN: Final = 2
STEADY_SLOTS: Final = 6
"""With fewer days to compare, so many slots on either side of a gap must have calls."""
FILLED_SHARE: Final = 0.9
"""On so many of the other days that have calls in these hours, the source has some in each slot of the gap."""
TAKEN_OVER_SHARE: Final = 0.75
DEVIATIONS_MIN: Final = 3
"""Other switches have taken over if they have that share of a gap's calls, and so many standard deviations."""
CHANCE_MAX: Final = 0.01
_DAY_SLOTS: Final = DAY_HOURS * HOUR_SLOTS
_FULL_HOUR: Final = (1 << HOUR_SLOTS) - 1


class ShortGap(NamedTuple):
    """Consecutive slots in which a source's calls seem to be missing, with their usual answered calls."""

    slots: range
    calls: int

    @property
    def hours(self) -> range:
        """The hours that it reaches into."""
        return _hours_of(self.slots)


def find_short_gaps(hours: Hours, slots: Slots, others: Sequence[Coverage], span: range) -> Iterator[ShortGap]:
    """Yield the gaps of a source that reach into a span of hours, unless one of the other sources fills them."""
    # Only a busy hour can lack enough calls.
    incomplete = (
        hour for hour, filled in slots.items() if filled != _FULL_HOUR and span.start - 1 <= hour <= span.stop
    )
    empty = [
        slot
        for hour in sorted(hour for hour in incomplete if hour in hours and hours[hour].calls >= EVIDENCE_MIN)
        for slot in range(hour * HOUR_SLOTS, (hour + 1) * HOUR_SLOTS)
        if not has_call(slots, slot)
    ]
    for _, group in groupby(enumerate(empty), lambda pair: pair[1] - pair[0]):
        own = [slot for _, slot in group]
        gap = range(own[0], own[-1] + 1)
        is_between_calls = has_call(slots, gap.start - 1) and has_call(slots, gap.stop)
        calls = _count_missing(hours, slots, gap) if is_between_calls else 0
        if (
            calls >= CALLS_MIN
            and not _may_be_pause(hours, slots, gap)
            and not any(_stands_in(other, gap) for other in others)
            and not _is_taken_over(others, gap, calls)
        ):
            yield ShortGap(gap, calls)


def _count_missing(hours: Hours, slots: Slots, gap: range) -> int:
    """Return the calls that a gap would have at the rate around it, and on other days; 0 if these have gaps too."""

    def calls_on(day: int) -> int:
        own = [hour + day * DAY_HOURS for hour in _hours_of(gap)]
        calls = sum(hours[hour].calls for hour in own if hour in hours)
        return calls * len(gap) // sum(slots[hour].bit_count() for hour in own)

    if calls_on(0) < CALLS_MIN:
        return 0
    days = _compared_days(slots, gap)
    around = (*range(gap.start - STEADY_SLOTS, gap.start), *range(gap.stop, gap.stop + STEADY_SLOTS))
    has_pattern = len(days) >= COMPARED_DAYS_MIN or all(has_call(slots, slot) for slot in around)
    if not has_pattern or _count_filled(slots, gap, days) < FILLED_SHARE * len(days):
        return 0
    return min(calls_on(0), median_low(map(calls_on, days or [0])))


def _may_be_pause(hours: Hours, slots: Slots, gap: range) -> bool:
    """Return whether the source's calls come in bursts, so that its busy hours have such gaps by chance."""
    own = _hours_of(gap)
    busy_calls = min(hours[hour].calls for hour in own) / 2
    # An hour beside a quiet one may have a part of that quiet time.
    busy = {hour for hour, count in hours.items() if count.calls >= busy_calls and hour in slots}
    others = [slots[hour] for hour in busy if hour not in own and {hour - 1, hour + 1} <= busy]
    total = HOUR_SLOTS * len(others)
    empty = total - sum(filled.bit_count() for filled in others)
    return bool(empty) and total * (empty / total) ** len(gap) > CHANCE_MAX


def _stands_in(other: Coverage, gap: range) -> bool:
    """Return whether another source has calls during most of a gap, although it usually has not."""
    days = [day for day in range(-COMPARED_DAYS, COMPARED_DAYS + 1) if day]
    is_present = 2 * sum(has_call(other.slots, slot) for slot in gap) > len(gap)
    # A new switch has no other days either, but an export that fills a gap has no new calls around it.
    around = _hours_of(gap).start - 1, _hours_of(gap).stop
    is_beside = all(hour in other.hours and other.hours[hour].calls for hour in around)
    return is_present and not is_beside and _count_filled(other.slots, gap, days) < COMPARED_DAYS_MIN


def _is_taken_over(others: Sequence[Coverage], gap: range, calls: int) -> bool:
    """Return whether other switches have clearly more calls than around a gap and on other days, as in a failover."""
    hours = _hours_of(gap)
    present = [other.hours for other in others if all(has_call(other.slots, slot) for slot in gap)]

    def calls_in(hour: int) -> int:
        return sum(own[hour].calls for own in present if hour in own)

    usual = len(hours) * max(calls_in(hours.start - 1), calls_in(hours.stop))
    # The daily peak exceeds the hours on either side too.
    usual = max(usual, *(sum(calls_in(hour + step) for hour in hours) for step in (-DAY_HOURS, DAY_HOURS)))
    excess = sum(map(calls_in, hours)) - usual
    return usual > 0 and excess >= max(TAKEN_OVER_SHARE * calls, DEVIATIONS_MIN * sqrt(usual))


def _compared_days(slots: Slots, gap: range) -> list[int]:
    """Return the other days, counted from that of a gap, on which the source has calls in its hours."""
    days = (day for day in range(-COMPARED_DAYS, COMPARED_DAYS + 1) if day)
    return [day for day in days if all(hour + day * DAY_HOURS in slots for hour in _hours_of(gap))]


def _count_filled(slots: Slots, gap: range, days: Sequence[int]) -> int:
    return sum(all(has_call(slots, slot + day * _DAY_SLOTS) for slot in gap) for day in days)


def has_call(slots: Slots, slot: int) -> bool:
    """Return whether any call was set up in a slot."""
    hour, bit = divmod(slot, HOUR_SLOTS)
    return bool(slots.get(hour, 0) >> bit & 1)


def _hours_of(slots: range) -> range:
    return range(slots.start // HOUR_SLOTS, (slots.stop - 1) // HOUR_SLOTS + 1)
