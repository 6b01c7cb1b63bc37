"""Finds the hours without any call in which a source's own pattern has some, and no other source stands in. No I/O.

Hours and days are counted from 1970, in UTC. The *usual* calls of some hours are the median of the same hours on the
same weekday, in the four weeks on either side.

Source: docs/connect/import.md, "Hours without calls".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import date, timedelta
from functools import cached_property
from itertools import accumulate, chain, filterfalse, groupby, pairwise
from math import log
from statistics import fmean, median_high
from typing import Final, NamedTuple

from ledgerd.carrier.sources.gaps.day_shares import DayShares
from ledgerd.carrier.sources.source_counts import HourCount
from ledgerd.rating.periods import EPOCH

DAY_HOURS: Final = 24
WEEK_DAYS: Final = 7
COMPARED_DAYS: Final = 4 * WEEK_DAYS
PATTERN_DAYS_MIN: Final = 3
PATTERN_HOURS_MIN: Final = 8
"""A source with calls on fewer days has a pattern only if it has so many busy hours within ``PATTERN_REACH_HOURS``."""
PATTERN_REACH_HOURS: Final = 4 * DAY_HOURS
"""From a Friday to a Monday. Two days that are further apart do not show that calls are daily."""
BREAK_HOURS_MAX: Final = 6
"""A gap that no other day can be compared with is judged by the hours around it, unless it may be a night."""
EVIDENCE_MIN: Final = 14
"""Hours are empty by chance once in e to the power of their evidence. Steady traffic gives as much as it has calls."""
SHIFTED_EVIDENCE_SHARE: Final = 0.7
"""Summer time changes on few days, so this share of the evidence is enough for hours that it may have moved."""
END_EVIDENCE_MIN: Final = 9
"""For the end of a period after which a source has had no calls. There is only one chance of such a gap."""
BURST_ROWS_MAX: Final = 8
"""Hours that vary by more than such bursts explain are taken to vary in their rate, which leaves few of them empty."""
WEEKDAY_FACTOR: Final = 2
"""Other days show what some hours lack only up to so many times their rows on the same weekday."""
FADED_LEVEL: Final = 0.25
"""A gap beside hours with a lower share of their usual calls is part of a day with few calls."""
NEIGHBOUR_HOURS_MIN: Final = 3
"""The calls of so many hours beside a gap show whether its day is quieter than usual."""
BUSY_CALLS: Final = 5
"""An hour or a day that usually has fewer calls shows nothing by itself."""
WHOLE_DAY_SHARE: Final = 0.8
"""A gap with so much of a day's calls may be a holiday."""
HOLIDAY_SHARE: Final = 0.5
"""A holiday has at least this share of the calls of the quietest day of the week."""
DAY_OFF_CALLS: Final = 30
"""A source that rests at weekends, and has fewer calls than this, may well have none on a day off."""
STAND_IN_FACTOR: Final = 1.5
STAND_IN_SHARE: Final = 0.5
"""Other sources stand in if they have that many times their usual calls, and so this share of the missing ones."""
ROUND_THE_CLOCK_HOURS: Final = 19
"""A source that has had calls in so many hours of the day is taken to work at weekends too."""
FOREVER: Final = 1 << 32
"""Ends the quiet hours of a source that is no longer used. They lapse with its next call."""
_FIXED_HOLIDAYS: Final = frozenset({(1, 1), (5, 1), (12, 24), (12, 25), (12, 26), (12, 31)})
_SATURDAY: Final = 5

Hours = Mapping[int, HourCount]
"""The hours in which a source has any call."""


class EmptyHours(NamedTuple):
    """Consecutive hours of one day, with the answered calls that they seem to lack."""

    hours: range
    calls: int


class Gap(NamedTuple):
    """Consecutive hours in which a source's calls seem to be missing."""

    source: str
    days: list[EmptyHours]
    is_open: bool
    """The source has had no call since."""

    @property
    def hours(self) -> range:
        """All its hours."""
        return range(self.days[0].hours.start, self.days[-1].hours.stop)


class _Series:
    """The new answered calls of a source."""

    def __init__(self, hours: Hours) -> None:
        self.hours, self.active = hours, sorted(hours)
        self.first, self.end = self.active[0], self.active[-1] + 1

    @cached_property
    def _sums(self) -> list[int]:
        hours = self.hours
        return [0, *accumulate(hours[hour].calls if hour in hours else 0 for hour in range(self.first, self.end))]

    def calls(self, start: int, stop: int) -> int:
        """Return the calls from one hour until before another."""
        last = self.end - self.first
        return self._sums[min(max(stop - self.first, 0), last)] - self._sums[min(max(start - self.first, 0), last)]

    @cached_property
    def rows_by_day(self) -> dict[int, list[int]]:
        """The rows in each hour of the days that have any."""
        days = {day: [0] * DAY_HOURS for day in self.active_days}
        for hour, count in self.hours.items():
            days[hour // DAY_HOURS][hour % DAY_HOURS] = count.rows
        return days

    @cached_property
    def active_days(self) -> list[int]:
        """The days with any call."""
        return sorted({hour // DAY_HOURS for hour in self.active})

    @cached_property
    def compared_days(self) -> set[int]:
        """The days that make its pattern.

        Other gaps are left out: a week without calls, and a working day that is the only empty one of its weekday.
        """
        empty = [
            day
            for last, following in pairwise(self.active_days)
            if following - last <= WEEK_DAYS
            for day in range(last + 1, following)
        ]
        weekdays = Counter(day % WEEK_DAYS for day in empty)
        return {*self.active_days, *(day for day in empty if is_weekend(day) or weekdays[day % WEEK_DAYS] > 1)}

    def has_pattern(self, others: Iterable[_Series], *, may_be_one_off: bool) -> bool:
        """Return whether more calls can be expected of it. That is not so if it has only filled another's gap."""
        if len(self.active_days) >= PATTERN_DAYS_MIN:
            return True
        busy = {hour for hour, count in self.hours.items() if count.calls >= BUSY_CALLS}
        together = max((sum(first <= hour < first + PATTERN_REACH_HOURS for hour in busy) for first in busy), default=0)
        if may_be_one_off or together < PATTERN_HOURS_MIN:
            return False
        around = (other for other in others if other.first < min(busy) and other.end > max(busy))
        return all(2 * len(busy & other.hours.keys()) > len(busy) for other in around)

    @cached_property
    def is_round_the_clock(self) -> bool:
        """Whether it has had calls at nearly any time of day."""
        return len({hour % DAY_HOURS for hour in self.active}) >= ROUND_THE_CLOCK_HOURS


class _Silence:
    """Consecutive hours without any call of a source, compared with the days around them."""

    def __init__(self, series: _Series, hours: range) -> None:
        self._series, self._hours = series, hours
        first_day, last_day = hours.start // DAY_HOURS, (hours.stop - 1) // DAY_HOURS
        around = chain(range(first_day - COMPARED_DAYS, first_day + 1), range(last_day, last_day + COMPARED_DAYS + 1))
        self._days = sorted(series.compared_days.intersection(around))

    def _samples(self, hours: range, *, of: _Series | None = None, shift: int = 0) -> dict[int, int]:
        """Return by day the calls at the same time of day as some hours."""
        own, silence, samples = self._series, self._hours, dict[int, int]()
        for day in self._days:
            start = day * DAY_HOURS + hours.start % DAY_HOURS
            stop = start + len(hours)
            is_apart = (stop <= silence.start or start >= silence.stop) and start != hours.start
            if is_apart and start < own.end and stop > own.first:
                samples[day] = (of or own).calls(start + shift, stop + shift)
        return samples

    def usual(self, hours: range, *, of: _Series | None = None, shift: int = 0) -> int:
        """Return the usual calls of some hours: of the same weekday, or else of any."""
        samples = self._samples(hours, of=of, shift=shift)
        if not samples and self._is_break:
            start, stop, series = self._hours.start, self._hours.stop, of or self._series
            return len(hours) * min(series.calls(start - 2, start), series.calls(stop, stop + 2)) // 2
        if not samples and hours.start >= self._hours.start == self._series.end:
            # A source that has stopped after one day has only that to show.
            last_day = self._hours.start - DAY_HOURS
            same_times = (last_day + (hour - last_day) % DAY_HOURS for hour in hours)
            return sum((of or self._series).calls(hour, hour + 1) for hour in same_times)
        return median_high(_of_weekday(samples, hours.start // DAY_HOURS) or samples.values() or [0])

    @cached_property
    def _is_break(self) -> bool:
        """Whether it is short, has two busy hours on either side, and no other day to be compared with."""
        hours, series = self._hours, self._series
        around = hours.start - 2, hours.start - 1, hours.stop, hours.stop + 1
        is_busy = all(series.calls(hour, hour + 1) >= BUSY_CALLS for hour in around)
        return is_busy and len(hours) <= BREAK_HOURS_MAX and not self._samples(hours)

    def unfilled(self, others: Collection[_Series]) -> Iterator[int]:
        """Yield the hours in which no other source stands in. One that does so for a week has replaced this source."""
        days_filled = 0
        for hours in _by_day(self._hours):
            filled = self._filled_by(others, hours)
            days_filled += bool(filled)
            if days_filled >= WEEK_DAYS and self._hours.start == self._series.end:
                return
            yield from (hour for hour in hours if hour not in filled)

    def _filled_by(self, others: Collection[_Series], hours: range) -> set[int]:
        filled, excess = set[int](), 0
        for other in others:
            if present := [hour for hour in hours if hour in other.hours]:
                span = range(present[0], present[-1] + 1)
                calls, usual = other.calls(span.start, span.stop), self.usual(span, of=other)
                if calls and calls >= STAND_IN_FACTOR * usual:
                    filled.update(present)
                    excess += calls - usual
        is_enough = filled and excess >= STAND_IN_SHARE * self.usual(range(min(filled), max(filled) + 1))
        return filled if is_enough else set()

    def is_unusual(self, days: Sequence[EmptyHours], *, has_pattern: bool) -> bool:
        """Return whether some of the hours are too busy to be empty by chance, or because of a holiday."""
        calls = sum(each.calls for each in days)
        if has_pattern and self._lacks_its_share(days, EVIDENCE_MIN):
            return True
        if calls < EVIDENCE_MIN:
            return False
        if self._is_break:
            # One day does not show whether calls come in bursts.
            return calls >= 2 * EVIDENCE_MIN
        busiest = max(days, key=lambda each: each.calls).hours
        if calls < WHOLE_DAY_SHARE * self.usual(_whole_day(busiest)):
            usual = [self._least(each.hours) for each in days]
        elif _is_too_busy_for_days_off(filterfalse(self._may_rest, days), self._level):
            return has_pattern or self._hours.start != self._series.end
        else:
            usual = [0 if self._may_rest(each) else int(HOLIDAY_SHARE * self._quietest(each.hours)) for each in days]
        return has_pattern and self._evidence(days, usual) >= EVIDENCE_MIN

    def begins_too_early(self, hours: range, *, has_pattern: bool) -> bool:
        """Return whether the first hours of an unusual gap lack calls by themselves."""
        days = self.by_day(hours)
        if self.is_unusual(days, has_pattern=has_pattern) or self._lacks_its_share(days, END_EVIDENCE_MIN):
            return True
        return self._evidence(days, [min(self._least(e.hours), self.expected(e)) for e in days]) >= END_EVIDENCE_MIN

    def by_day(self, hours: range) -> list[EmptyHours]:
        """Return some of the hours by day, with their usual calls."""
        return [EmptyHours(each, self.usual(each)) for each in _by_day(hours)]

    def expected(self, empty: EmptyHours) -> int:
        """Return the usual calls of some hours, or fewer if their day may be a day off."""
        if self._may_rest(empty):
            return 0
        is_day_off = is_holiday(empty.hours.start // DAY_HOURS)
        return int(HOLIDAY_SHARE * self._quietest(empty.hours)) if is_day_off else empty.calls

    def _least(self, hours: range) -> int:
        """Return the usual calls of some hours, given that summer time may have moved the source's day by an hour."""
        return min(self.usual(hours, shift=shift) for shift in (-1, 0, 1))

    def _evidence(self, days: Sequence[EmptyHours], usual: Sequence[int]) -> float:
        pairs = zip(days, usual, strict=True)
        return self._level * sum(own * self._steadiness(each.hours) for each, own in pairs if own)

    def _lacks_its_share(self, days: Sequence[EmptyHours], evidence_min: int) -> bool:
        """Return whether the other rows of its days show that the hours should have had some too."""
        # One weekday has few samples, which may be low by chance.
        if WEEKDAY_FACTOR * sum(each.calls for each in days) < evidence_min:
            return False
        by_day = [self._evidence_by_shift(each.hours) for each in days if each.calls]
        earlier, unshifted, later = map(sum, zip(*by_day, strict=True))
        is_enough = unshifted >= evidence_min and min(earlier, later) >= SHIFTED_EVIDENCE_SHARE * evidence_min
        return is_enough and self._level >= FADED_LEVEL

    def _evidence_by_shift(self, hours: range) -> list[float]:
        """Return the evidence by their usual share for some hours: an hour earlier, as they are, and an hour later."""
        rows, day = self._series.rows_by_day, hours.start // DAY_HOURS
        if day not in rows or is_holiday(day):
            return [0, 0, 0]
        alike = [other for other in self._samples(hours) if other in rows and is_weekend(other) == is_weekend(day)]
        shares, evidence = DayShares([rows[other] for other in alike]), list[float]()
        for shift in (-1, 0, 1):
            times = range(hours.start + shift, hours.stop + shift)
            samples = {other: sum(rows[other][time % DAY_HOURS] for time in times) for other in alike}
            usual = median_high(_of_weekday(samples, day) or samples.values() or [0])
            evidence.append(min(shares.evidence(times, sum(rows[day])), WEEKDAY_FACTOR * usual))
        return evidence

    def _may_rest(self, empty: EmptyHours) -> bool:
        """Return whether hours are in a weekend, and nothing shows yet that the source works then."""
        day = empty.hours.start // DAY_HOURS
        if not is_weekend(day) or self._series.is_round_the_clock:
            return False
        return not _of_weekday(self._samples(empty.hours), day)

    def _quietest(self, hours: range) -> int:
        """Return the usual calls of some hours on the quietest day of the week."""
        samples, day = self._samples(hours), hours.start // DAY_HOURS
        by_weekday = [_of_weekday(samples, day + step) for step in range(WEEK_DAYS)]
        return min((median_high(own) for own in by_weekday if own), default=0)

    def _steadiness(self, hours: range) -> float:
        """Return the evidence for each usual call: 1 if calls come one by one, and less if they come in bursts."""
        busy_calls = HOLIDAY_SHARE * self.usual(_whole_day(hours))
        samples = sorted(
            calls
            for day, calls in self._samples(hours).items()
            if self._series.calls(day * DAY_HOURS, (day + 1) * DAY_HOURS) >= busy_calls
        )
        # The lowest tenth may be other gaps.
        samples = samples[len(samples) // 10 :]
        if not any(samples):
            return 0
        mean = fmean(samples)
        dispersion = sum((calls - mean) ** 2 for calls in samples) / max(len(samples) - 1, 1) / mean
        # By the chance of zero in a negative binomial distribution.
        return min(log(dispersion) / (dispersion - 1) if dispersion > 1 else 1, self._bursts_per_call(hours))

    def _bursts_per_call(self, hours: range) -> float:
        """Return the bursts that each answered call stands for. One time of day has too few samples to show that."""
        series, day = self._series, hours.start // DAY_HOURS
        alike = [other for other in self._samples(hours) if is_weekend(other) == is_weekend(day)]
        days = [other for other in alike if other in series.rows_by_day]
        rows = [series.rows_by_day[other] for other in days]
        calls = sum(series.calls(other * DAY_HOURS, (other + 1) * DAY_HOURS) for other in days)
        if not calls:
            return 1
        rate = fmean(own[hour % DAY_HOURS] for own in rows for hour in hours)
        return sum(map(sum, rows)) / calls / min(DayShares(rows).burst_size(rate), BURST_ROWS_MAX)

    @cached_property
    def _level(self) -> float:
        """The share of its usual calls that the source has on the quieter side of the silence, at most 1."""
        start, stop = self._hours.start, self._hours.stop
        reach = min(max(len(self._hours), NEIGHBOUR_HOURS_MIN), DAY_HOURS)
        sides = [(range(start - reach, start), range(start - 1, start))]
        if stop < self._series.end:
            sides.append((range(stop, min(stop + reach, self._series.end)), range(stop, stop + 1)))
        # The next hour by itself counts too, because the others may be in further gaps.
        shares = (
            max(self._share_of(wide), self._share_of(next_hour) if self.usual(next_hour) >= BUSY_CALLS else 0)
            for wide, next_hour in sides
        )
        return min(1, *shares)

    def _share_of(self, hours: range) -> float:
        return (self._series.calls(hours.start, hours.stop) + 1) / (self.usual(hours) + 1)


def find_gaps(
    sources: Mapping[str, Hours],
    span: range,
    *,
    now_hour: int,
    quiet: Mapping[str, Sequence[range]],
    one_offs: Collection[str] = (),
) -> list[Gap]:
    """Return the gaps that reach into a span of hours.

    Each is judged whole. If no call has followed it, the later calls may just not have been imported yet, so its hours
    until the end of the span must also lack calls by themselves.

    Args:
        sources: by name.
        span: the hours of interest.
        now_hour: the present one. A gap ends before it.
        quiet: by source, the hours that a person has confirmed to be empty.
        one_offs: the sources that may only supplement others, if they have calls on just a day or two.
    """
    all_series, gaps = {name: _Series(hours) for name, hours in sources.items() if hours}, list[Gap]()
    for name, series in all_series.items():
        others = [other for other in all_series.values() if other is not series]
        has_pattern = series.has_pattern(others, may_be_one_off=name in one_offs)
        confirmed = still_quiet(quiet.get(name, ()), series.hours)
        for last, resumed in pairwise([*series.active, now_hour]):
            if last + 1 < min(resumed, span.stop) and resumed > span.start:
                silence = _Silence(series, range(last + 1, resumed))
                for hours in _runs_of(h for h in silence.unfilled(others) if not any(h in own for own in confirmed)):
                    if hours.start < span.stop and hours.stop > span.start:
                        gap = Gap(name, silence.by_day(hours), last + 1 == series.end)
                        gaps += [gap] if _lacks_calls(silence, gap, span.stop, has_pattern=has_pattern) else []
    return gaps


def _lacks_calls(silence: _Silence, gap: Gap, until_hour: int, *, has_pattern: bool) -> bool:
    if not silence.is_unusual(gap.days, has_pattern=has_pattern):
        return False
    if not gap.is_open or gap.hours.stop <= until_hour:
        return True
    return silence.begins_too_early(range(gap.hours.start, until_hour), has_pattern=has_pattern)


def find_missing_start(hours: Hours, since_hour: int) -> list[EmptyHours]:
    """Return the calls that a source's pattern has before its first, if they are many and span a day."""
    series = _Series(hours)
    earlier = range(since_hour, series.first)
    if len(earlier) < DAY_HOURS or not series.has_pattern((), may_be_one_off=False):
        return []
    silence = _Silence(series, earlier)
    days = [EmptyHours(each.hours, calls) for each in silence.by_day(earlier) if (calls := silence.expected(each))]
    return days if sum(each.calls for each in days) >= DAY_OFF_CALLS else []


def still_quiet(confirmed: Iterable[range], hours: Hours) -> list[range]:
    """Return the spans that a person has confirmed to be empty, without those for which calls have arrived since.

    The first and the last hour of a span may get calls that were in progress. A source that was retired is in use again
    after any later call.
    """
    last = max(hours, default=0)
    return [
        span
        for span in confirmed
        if (last < span.start if span.stop == FOREVER else hours.keys().isdisjoint(span[1:-1]))
    ]


def _is_too_busy_for_days_off(days: Iterable[EmptyHours], level: float) -> bool:
    """A quiet day beside the gap lowers the calls to expect, but excuses nothing: a feed may fade before it stops."""
    usual = [each.calls for each in days if each.calls >= BUSY_CALLS and not is_holiday(each.hours.start // DAY_HOURS)]
    return sum(usual) * (level if level < HOLIDAY_SHARE else 1) >= DAY_OFF_CALLS


def is_weekend(day: int) -> bool:
    """Return whether a day is a Saturday or a Sunday."""
    return _date_of(day).weekday() >= _SATURDAY


def is_holiday(day: int) -> bool:
    """Return whether a day is a public holiday in many countries."""
    own = _date_of(day)
    return (own.month, own.day) in _FIXED_HOLIDAYS or (own - _easter_sunday(own.year)).days in {-2, 1}


def _easter_sunday(year: int) -> date:
    """Return the first Sunday after the ecclesiastical full moon of spring, for 1900 to 2199."""
    moon_days = (19 * (year % 19) + 24) % 30
    full_moon = date(year, 3, 21) + timedelta(moon_days - (moon_days >= 28))
    return full_moon + timedelta(WEEK_DAYS - full_moon.isoweekday() % WEEK_DAYS)


def _date_of(day: int) -> date:
    return EPOCH + timedelta(day)


def _of_weekday(samples: Mapping[int, int], day: int) -> list[int]:
    return [calls for other, calls in samples.items() if (other - day) % WEEK_DAYS == 0]


def _whole_day(hours: range) -> range:
    midnight = hours.start - hours.start % DAY_HOURS
    return range(midnight, midnight + DAY_HOURS)


def _by_day(hours: range) -> list[range]:
    midnights = range(_whole_day(hours).stop, hours.stop, DAY_HOURS)
    return [range(start, stop) for start, stop in pairwise([hours.start, *midnights, hours.stop])]


def _runs_of(hours: Iterable[int]) -> Iterator[range]:
    for _, group in groupby(enumerate(hours), lambda pair: pair[1] - pair[0]):
        own = [hour for _, hour in group]
        yield range(own[0], own[-1] + 1)
