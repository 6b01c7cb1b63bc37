"""Finds the silences between two calls of a source that are too long for chance, as when a file is lost. No I/O.

Time is counted in *slots* of five minutes from 1970. A silence is judged at its true length, also if ``empty_hours``
finds the whole hours within it.

Source: docs/connect/import.md, "Hours without calls".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import accumulate, pairwise
from math import log1p, sqrt
from operator import attrgetter
from statistics import fmean, median_high, median_low
from typing import Final, NamedTuple

from ledgerd.carrier.sources.gaps.day_shares import CHANCE_DEVIATIONS, DAYS_MIN, RATE_FACTOR, DayShares
from ledgerd.carrier.sources.gaps.empty_hours import (
    BREAK_HOURS_MAX,
    COMPARED_DAYS,
    DAY_HOURS,
    EVIDENCE_MIN,
    SHIFTED_EVIDENCE_SHARE,
    STAND_IN_FACTOR,
    STAND_IN_SHARE,
    WEEK_DAYS,
    Hours,
    is_holiday,
    is_weekend,
)
from ledgerd.carrier.sources.source_counts import HOUR_SLOTS, Coverage, HourCount, Slots

SILENCE_EVIDENCE_MIN: Final = 16
"""A month has up to some thousand silences, so fewer than one in a thousand months has such a one by chance."""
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
_ROWS: Final = attrgetter("rows")
_CALLS: Final = attrgetter("calls")


class ShortGap(NamedTuple):
    """Consecutive slots in which a source's calls seem to be missing, with their usual answered calls."""

    slots: range
    calls: int

    @property
    def hours(self) -> range:
        """The hours that it reaches into."""
        return hours_of(self.slots)


class _SimilarDays(NamedTuple):
    """The other working days, or days of weekends, around a day."""

    days: list[int]
    shares: DayShares
    bursts: list[float]
    """The average number of calls, or of bursts of calls, from midnight until each slot."""

    def bursts_in(self, part: range) -> float:
        first = part.start % _DAY_SLOTS
        return self.bursts[first + len(part)] - self.bursts[first]


class _Rhythm:
    """Weighs a silence by the share of their rows that similar days have in the same minutes."""

    def __init__(self, own: Coverage) -> None:
        self._own, self._rows = own, defaultdict[int, list[int]](lambda: [0] * DAY_HOURS)
        for hour, count in own.hours.items():
            self._rows[hour // DAY_HOURS][hour % DAY_HOURS] = count.rows
        self._totals = {day: total for day, rows in self._rows.items() if (total := sum(rows))}
        self._days_off = set(filter(is_weekend, self._totals))
        self._holidays, self._similar = set(filter(is_holiday, self._totals)), dict[int, _SimilarDays]()

    def _similar_to(self, day: int) -> _SimilarDays:
        if day not in self._similar:
            near = (other for other in range(day - COMPARED_DAYS, day + COMPARED_DAYS + 1) if other in self._totals)
            alike = (other for other in near if (other in self._days_off) == (day in self._days_off))
            days = [other for other in alike if other != day and other not in self._holidays]
            rows = [self._rows[other] for other in days]
            shares, by_time = DayShares(rows), [0.0] * DAY_HOURS
            if len(days) >= DAYS_MIN and day in self._totals:
                by_time = [rate / shares.burst_size(rate) for rate in map(fmean, zip(*rows, strict=True))]
            by_slot = (bursts / HOUR_SLOTS for bursts in by_time for _ in range(HOUR_SLOTS))
            self._similar[day] = _SimilarDays(days, shares, [0, *accumulate(by_slot)])
        return self._similar[day]

    def count_missing(self, gap: range, others: Sequence[Coverage]) -> int:
        """Return the answered calls that a gap lacks; 0 if it may be chance, or other sources have them."""
        parts = _by_day(gap)
        # Nearly all silences are far too short, and are ruled out cheaply.
        if 2 * sum(self._similar_to(part.start // _DAY_SLOTS).bursts_in(part) for part in parts) < SILENCE_EVIDENCE_MIN:
            return 0
        # A holiday may begin late or end early.
        is_break = len(gap) <= BREAK_HOURS_MAX * HOUR_SLOTS
        parts = [part for part in parts if is_break or part.start // _DAY_SLOTS not in self._holidays]
        if sum(map(self._evidence, parts)) < SILENCE_EVIDENCE_MIN:
            return 0
        calls, excess = sum(self._usual(self._own, part) for part in parts), 0.0
        for other in others:
            present = sum(_count_in(other, part, _CALLS) for part in parts)
            usual = sum(self._usual(other, part) for part in parts)
            excess += present - usual if present >= STAND_IN_FACTOR * usual else 0
        return round(calls) if excess < STAND_IN_SHARE * calls else 0

    def _samples(self, source: Coverage, part: range, field: Callable[[HourCount], int], shift: int = 0) -> list[float]:
        day = part.start // _DAY_SLOTS
        offsets = ((other - day) * _DAY_SLOTS + shift for other in self._similar_to(day).days)
        return [_count_in(source, range(part.start + offset, part.stop + offset), field) for offset in offsets]

    def _usual(self, source: Coverage, part: range) -> float:
        return median_high(self._samples(source, part, _CALLS) or [0])

    def _evidence(self, part: range) -> float:
        """Return the evidence that a part of a day is not empty by chance, even if summer time has moved the day."""
        day = part.start // _DAY_SLOTS
        similar, evidence = self._similar_to(day), list[float]()
        if not similar.bursts_in(part):
            return 0
        for shift, weight in ((0, 1), (-HOUR_SLOTS, SHIFTED_EVIDENCE_SHARE), (HOUR_SLOTS, SHIFTED_EVIDENCE_SHARE)):
            samples = self._samples(self._own, part, _ROWS, shift)
            own = similar.shares.evidence_of(samples, self._totals[day], hours=len(part) / HOUR_SLOTS)
            # This allows for a rate that is estimated from few days.
            own *= len(samples) * log1p(1 / len(samples))
            by_day = zip(similar.days, samples, strict=True)
            if weekday := [rows for other, rows in by_day if (other - day) % WEEK_DAYS == 0]:
                usual = median_high(weekday)
                own = min(own, usual + CHANCE_DEVIATIONS * sqrt(usual / len(weekday)))
            evidence.append(own / weight)
        return min(evidence)


def find_short_gaps(
    hours: Hours, slots: Slots, others: Sequence[Coverage], span: range, confirmed: Collection[range] = ()
) -> Iterator[ShortGap]:
    """Yield the gaps of a source that reach into a span of hours, unless one of the other sources fills them.

    confirmed: the hours that a person has confirmed to be empty.
    """
    rhythm = _Rhythm(Coverage(dict(hours), dict(slots)))
    for silence in _find_silences(slots):
        if silence.start < span.stop * HOUR_SLOTS and silence.stop > span.start * HOUR_SLOTS:
            for gap in _unconfirmed(silence, confirmed):
                calls = _count_in_busy_hours(hours, slots, gap) or rhythm.count_missing(gap, others)
                if calls and not (
                    any(_stands_in(other, gap) for other in others) or _is_taken_over(others, gap, calls)
                ):
                    yield ShortGap(gap, calls)


def _find_silences(slots: Slots) -> Iterator[range]:
    """Yield the empty slots between each call and the next."""
    filled = (hour * HOUR_SLOTS + bit for hour in sorted(slots) for bit in range(HOUR_SLOTS) if slots[hour] >> bit & 1)
    return (range(last + 1, following) for last, following in pairwise(filled) if following > last + 1)


def _unconfirmed(silence: range, confirmed: Collection[range]) -> list[range]:
    """Return the parts of a silence outside some hours. Confirmed empty hours include the minutes at their ends."""
    touched, whole, parts = hours_of(silence), whole_hours(silence), [silence]
    for hours in confirmed:
        if hours.start <= touched.start and hours.stop >= touched.stop:
            return []
        if max(hours.start, whole.start) < min(hours.stop, whole.stop):
            start = hours.start * HOUR_SLOTS if hours.start > whole.start else silence.start
            stop = hours.stop * HOUR_SLOTS if hours.stop < whole.stop else silence.stop
            sides = ((range(p.start, min(p.stop, start)), range(max(p.start, stop), p.stop)) for p in parts)
            parts = [side for pair in sides for side in pair if side]
    return parts


def _count_in_busy_hours(hours: Hours, slots: Slots, gap: range) -> int:
    """Return the calls that a gap lacks by the rate around it, which needs no other day; 0 if it may be a pause."""
    if len(gap) >= 2 * HOUR_SLOTS or any(h not in hours or hours[h].calls < EVIDENCE_MIN for h in hours_of(gap)):
        return 0
    calls = _count_missing(hours, slots, gap)
    return calls if calls >= CALLS_MIN and not _may_be_pause(hours, slots, gap) else 0


def _count_in(source: Coverage, span: range, field: Callable[[HourCount], int]) -> float:
    """Return the rows or calls in some slots, given that an hour's are spread evenly over its slots with any."""
    total = 0.0
    for hour in hours_of(span):
        if filled := source.slots.get(hour):
            first, end = max(span.start - hour * HOUR_SLOTS, 0), min(span.stop - hour * HOUR_SLOTS, HOUR_SLOTS)
            inside = filled & ((1 << end) - (1 << first))
            total += field(source.hours[hour]) * inside.bit_count() / filled.bit_count()
    return total


def _by_day(slots: range) -> list[range]:
    midnights = range(slots.start - slots.start % _DAY_SLOTS + _DAY_SLOTS, slots.stop, _DAY_SLOTS)
    return [range(start, stop) for start, stop in pairwise([slots.start, *midnights, slots.stop])]


def whole_hours(slots: range) -> range:
    """Return the hours that some slots cover completely."""
    return range(-(-slots.start // HOUR_SLOTS), slots.stop // HOUR_SLOTS)


def _count_missing(hours: Hours, slots: Slots, gap: range) -> int:
    """Return the calls that a gap would have at the rate around it, and on other days; 0 if these have gaps too."""

    def calls_on(day: int) -> int:
        own = [hour + day * DAY_HOURS for hour in hours_of(gap)]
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
    own = hours_of(gap)
    calls = min(hours[hour].calls for hour in own)
    # An hour beside a quiet one may have a part of that quiet time.
    busy = {hour for hour, count in hours.items() if count.calls >= calls / 4 and hour in slots}
    others = [hour for hour in busy if hour not in own and {hour - 1, hour + 1} <= busy]
    # Far busier hours have no pauses, and would hide those of the others.
    similar = [hour for hour in others if hours[hour].calls <= RATE_FACTOR * calls]
    return any(_have_pauses([slots[hour] for hour in compared], len(gap)) for compared in (others, similar))


def _have_pauses(hours: Sequence[int], length: int) -> bool:
    """Return whether some hours have so many empty slots that a run of a length may be chance. hours: their bits."""
    total = HOUR_SLOTS * len(hours)
    empty = total - sum(filled.bit_count() for filled in hours)
    return bool(empty) and total * (empty / total) ** length > CHANCE_MAX


def _stands_in(other: Coverage, gap: range) -> bool:
    """Return whether another source has calls during most of a gap, although it usually has not."""
    days = [day for day in range(-COMPARED_DAYS, COMPARED_DAYS + 1) if day]
    is_present = 2 * sum(has_call(other.slots, slot) for slot in gap) > len(gap)
    # A new switch has no other days either, but an export that fills a gap has no new calls around it.
    around = hours_of(gap).start - 1, hours_of(gap).stop
    is_beside = all(hour in other.hours and other.hours[hour].calls for hour in around)
    return is_present and not is_beside and _count_filled(other.slots, gap, days) < COMPARED_DAYS_MIN


def _is_taken_over(others: Sequence[Coverage], gap: range, calls: int) -> bool:
    """Return whether other switches have clearly more calls than around a gap and on other days, as in a failover."""
    hours = hours_of(gap)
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
    return [day for day in days if all(hour + day * DAY_HOURS in slots for hour in hours_of(gap))]


def _count_filled(slots: Slots, gap: range, days: Sequence[int]) -> int:
    return sum(all(has_call(slots, slot + day * _DAY_SLOTS) for slot in gap) for day in days)


def still_silent(confirmed: Iterable[range], slots: Slots) -> list[range]:
    """Do the same as ``still_quiet`` for spans of slots."""
    return [span for span in confirmed if not any(has_call(slots, slot) for slot in span[1:-1])]


def has_call(slots: Slots, slot: int) -> bool:
    """Return whether any call was set up in a slot."""
    hour, bit = divmod(slot, HOUR_SLOTS)
    return bool(slots.get(hour, 0) >> bit & 1)


def hours_of(slots: range) -> range:
    """Return the hours that some slots reach into."""
    return range(slots.start // HOUR_SLOTS, (slots.stop - 1) // HOUR_SLOTS + 1)
