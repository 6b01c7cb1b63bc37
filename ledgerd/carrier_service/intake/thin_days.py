"""Finds the days on which a source has only a fraction of its usual calls, and no other source has the rest. No I/O.

A day is compared without its gaps, which are left to ``empty_hours``, but with its other empty hours. A loss may last,
so the *usual* calls are those of the same weekday in the four weeks before, without the days that are thin themselves.

Source: docs/connect/import.md, "Days with few calls".
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from math import log, sqrt
from statistics import median_high, median_low, stdev
from typing import Final

from ledgerd.carrier_service.intake.empty_hours import (
    COMPARED_DAYS,
    DAY_HOURS,
    DAY_OFF_CALLS,
    HOLIDAY_SHARE,
    PATTERN_DAYS_MIN,
    STAND_IN_FACTOR,
    STAND_IN_SHARE,
    WEEK_DAYS,
    EmptyHours,
    Hours,
    find_gaps,
    is_holiday,
    is_weekend,
)

THIN_SHARE: Final = 0.25
"""A thin day has at most this share of its usual answered calls."""
PART_HOURS: Final = 6
"""A loss may begin or end within a day, so each quarter of a day is compared too."""
THIN_HOURS_MIN: Final = 3
"""More than the two hours at the ends of a gap, which lack a part of their calls."""
DEVIATIONS_MIN: Final = 5
"""By so many standard deviations, a thin day is outside both chance and the source's own variation."""
DELIVERED_SHARE: Final = 0.75
"""With this share of its usual rows, a source has delivered its calls: they were unanswered, or known already."""


def _calls_in(source: Hours, times: Sequence[int], day: int) -> int:
    """Return the answered calls at some times of a day."""
    return sum(count.calls for time in times if (count := source.get(day * DAY_HOURS + time)))


def _rows_in(source: Hours, times: Sequence[int], day: int) -> int:
    return sum(count.rows for time in times if (count := source.get(day * DAY_HOURS + time)))


def _parts_of(times: Sequence[int]) -> list[list[int]]:
    return [[time for time in times if time // PART_HOURS == part] for part in range(DAY_HOURS // PART_HOURS)]


def _spread_of(samples: Sequence[int]) -> float:
    """Return the standard deviation on a logarithmic scale."""
    return stdev(log(calls + 1) for calls in samples)


class _Comparison:
    """Compares the days of one source in order.

    Attributes:
        totals: the answered calls of each day that has any call.
        thin: the days that have been found so far.
    """

    def __init__(self, hours: Hours, others: Sequence[Hours], left_out: Collection[int]) -> None:
        self._hours, self._others, self._left_out, self.thin = hours, others, left_out, set[int]()
        self._span = range(min(hours, default=0), max(hours, default=0) + 1)
        days = sorted({hour // DAY_HOURS for hour in hours})
        self.totals = {day: _calls_in(hours, range(DAY_HOURS), day) for day in days}

    def _days_within(self, day: int, offsets: range) -> list[int]:
        return [other for offset in offsets if (other := day + offset) in self.totals and other not in self.thin]

    def usual_days(self, day: int) -> list[int]:
        """Return the days that show what is usual on a day; none if it is too early to tell."""
        if same_weekday := self._days_within(day, range(-COMPARED_DAYS, 0, WEEK_DAYS)):
            return same_weekday
        earlier = self._days_within(day, range(-WEEK_DAYS, 0))
        later = self._days_within(day, range(WEEK_DAYS, COMPARED_DAYS + 1, WEEK_DAYS))
        if not earlier or (is_weekend(day) and not later):
            return []
        # A day of the first week must also be thin for its weekday.
        return min(filter(None, (earlier, later)), key=lambda days: median_high(self.totals[other] for other in days))

    def find_losses(self, day: int) -> Iterator[EmptyHours]:
        """Yield a day, or else its thin parts, with the calls that they lack."""
        if not (usual_days := self.usual_days(day)):
            return
        midnight = day * DAY_HOURS
        times = [
            hour - midnight
            for hour in range(max(midnight, self._span.start), min(midnight + DAY_HOURS, self._span.stop))
            if hour in self._hours or (hour not in self._left_out and self._usual([hour - midnight], usual_days))
        ]
        # Gaps are costly to find, so most days are ruled out first.
        if any(self._has_few(part, day, usual_days) for part in (times, *_parts_of(times))):
            span = range(midnight, midnight + DAY_HOURS)
            gaps = find_gaps({"": self._hours}, span, now_hour=self._span.stop, quiet={})
            times = [time for time in times if not any(midnight + time in gap.hours for gap in gaps)]
            yield from self._losses_at(times, day, usual_days)

    def _losses_at(self, times: Sequence[int], day: int, usual_days: Sequence[int]) -> Iterator[EmptyHours]:
        if whole := self._loss_at(times, day, usual_days):
            yield whole
            return
        yield from filter(None, (self._loss_at(part, day, usual_days) for part in _parts_of(times)))

    def _has_few(self, times: Sequence[int], day: int, usual_days: Sequence[int]) -> bool:
        """Return whether some times have any row, but only a fraction of their usual calls."""
        calls, usual = _calls_in(self._hours, times, day), self._usual(times, usual_days)
        return usual >= DAY_OFF_CALLS and calls <= THIN_SHARE * usual and _rows_in(self._hours, times, day) > 0

    def _loss_at(self, times: Sequence[int], day: int, usual_days: Sequence[int]) -> EmptyHours | None:
        if not self._has_few(times, day, usual_days):
            return None
        calls, usual = _calls_in(self._hours, times, day), self._usual(times, usual_days)
        # A change to summer time moves a source's day by an hour.
        least = min(self._usual([time + shift for time in times], usual_days) for shift in (-1, 0, 1))
        if is_holiday(day):
            least = min(least, int(HOLIDAY_SHARE * self._quietest(times, day)))
        thin_hours = sum(2 * _calls_in(self._hours, [time], day) < self._usual([time], usual_days) for time in times)
        is_thin = (
            calls <= THIN_SHARE * least
            and least - calls >= max(DAY_OFF_CALLS, DEVIATIONS_MIN * sqrt(least + calls))
            and thin_hours >= THIN_HOURS_MIN
            and self._is_outside_variation(times, day, calls, least)
            and not self._are_accounted_for(times, day, usual_days, usual - calls)
        )
        midnight = day * DAY_HOURS
        return EmptyHours(range(midnight + times[0], midnight + times[-1] + 1), usual - calls) if is_thin else None

    def _usual(self, times: Sequence[int], days: Sequence[int]) -> int:
        return median_high(_calls_in(self._hours, times, day) for day in days)

    def _quietest(self, times: Sequence[int], day: int) -> int:
        """Return the usual calls at some times on the quietest day of the week."""
        first_day = max(day - COMPARED_DAYS, min(self.totals))
        weekdays = (range(day - step, first_day - 1, -WEEK_DAYS) for step in range(1, WEEK_DAYS + 1))
        return min(self._usual(times, days) for days in weekdays if days)

    def _is_outside_variation(self, times: Sequence[int], day: int, calls: int, usual: int) -> bool:
        """Return whether a source's other working days, or weekends, differ by far less than some calls do."""
        days = self._days_within(day, range(-2 * COMPARED_DAYS, 0))[-COMPARED_DAYS:]
        if len(days) < PATTERN_DAYS_MIN:
            days += self._days_within(day, range(1, WEEK_DAYS + 1))
        alike = [other for other in days if is_weekend(other) == is_weekend(day)]
        samples = self._samples(times, alike if len(alike) >= PATTERN_DAYS_MIN else days)
        if len(samples) < PATTERN_DAYS_MIN:
            return False
        spread = _spread_of(samples)
        # A few days often vary less than their source does. There are more working days to show that.
        working = self._samples(times, [other for other in days if not is_weekend(other)])
        spread = max(spread, _spread_of(working)) if len(working) >= PATTERN_DAYS_MIN else spread
        margin = DEVIATIONS_MIN * (1 + PATTERN_DAYS_MIN / len(samples))
        # The few days of one weekday may have been busy by chance.
        return log((min(usual, median_low(samples)) + 1) / (calls + 1)) >= margin * spread

    def _samples(self, times: Sequence[int], days: Sequence[int]) -> list[int]:
        """Return the calls at some times of some days, without the lowest tenth, which may have gaps."""
        return sorted(_calls_in(self._hours, times, day) for day in days)[len(days) // 10 :]

    def _are_accounted_for(self, times: Sequence[int], day: int, usual_days: Sequence[int], missing: int) -> bool:
        """Return whether the source has its usual rows, or other sources have enough additional calls."""
        usual_rows = median_high(_rows_in(self._hours, times, other) for other in usual_days)
        excess = 0
        for source in self._others:
            calls = _calls_in(source, times, day)
            usual = median_low(_calls_in(source, times, other) for other in usual_days)
            excess += calls - usual if calls >= STAND_IN_FACTOR * usual else 0
        return _rows_in(self._hours, times, day) >= DELIVERED_SHARE * usual_rows or excess >= STAND_IN_SHARE * missing


def find_thin_days(hours: Hours, others: Sequence[Hours], left_out: Collection[int] = ()) -> list[list[EmptyHours]]:
    """Return each loss of a source: its thin hours by day, until a day is normal again.

    left_out: the hours that another question covers.
    """
    hours = {hour: count for hour, count in hours.items() if hour not in left_out}
    comparison, losses, normal_calls = _Comparison(hours, others, left_out), list[list[EmptyHours]](), 0.0
    for day, calls in comparison.totals.items():
        if thin := list(comparison.find_losses(day)):
            if not normal_calls:
                losses.append([])
                normal_calls = HOLIDAY_SHARE * (calls + sum(each.calls for each in thin))
            losses[-1] += thin
            comparison.thin.add(day)
        elif normal_calls and (calls >= normal_calls or day - max(comparison.thin) > WEEK_DAYS):
            normal_calls = 0
    return losses
