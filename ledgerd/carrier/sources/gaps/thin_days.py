"""Finds the days on which a source has unusually few calls, and no other source has the rest. No I/O.

A day is compared without its gaps, which are left to ``empty_hours``, but with its other empty hours. A loss may last,
so the *usual* calls are those of the same weekday in the four weeks before, without the days that are thin themselves.

Source: docs/connect/import.md, "Days with few calls".
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from math import log, sqrt
from statistics import fmean, median_high, median_low, stdev, variance
from typing import Final

from ledgerd.carrier.sources.gaps.empty_hours import (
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
from ledgerd.rating.periods import EPOCH

THIN_SHARE: Final = 0.85
"""A thin day has at most this share of its usual answered calls, however steady its source is."""
DEEP_SHARE: Final = 0.25
"""A loss that leaves at most this share is not explained by the weekday, unless that is in a weekend."""
FURTHER_LOSS_SHARE: Final = 0.5
"""A confirmed loss is questioned again if at most this share of the remaining calls is left."""
MIDWEEK: Final = frozenset({1, 2, 3})
"""Tuesday to Thursday, which can be compared with other working days."""
HOUR_DEVIATIONS_MIN: Final = 2
PART_HOURS: Final = 6
"""A loss may begin or end within a day, so each quarter of a day is compared too."""
THIN_HOURS_MIN: Final = 3
"""More than the two hours at the ends of a gap, which lack a part of their calls."""
DEVIATIONS_MIN: Final = 5
"""By so many standard deviations, a thin day is outside both chance and the source's own variation."""
KNOWN_DEVIATIONS_MIN: Final = 4
KNOWN_DAYS_MIN: Final = 8
"""Once so many days show the variation, fewer deviations from it are enough for a loss that is not deep."""
DELIVERED_SHARE: Final = 0.75
"""With this share of its usual rows, a source has delivered its calls: they were unanswered, or known already.

A smaller loss needs a share that is halfway between that of its calls and all.
"""


def _calls_in(source: Hours, times: Sequence[int], day: int) -> int:
    """Return the answered calls at some times of a day."""
    return sum(count.calls for time in times if (count := source.get(day * DAY_HOURS + time)))


def _rows_in(source: Hours, times: Sequence[int], day: int) -> int:
    return sum(count.rows for time in times if (count := source.get(day * DAY_HOURS + time)))


def _parts_of(times: Sequence[int]) -> list[list[int]]:
    return [[time for time in times if time // PART_HOURS == part] for part in range(DAY_HOURS // PART_HOURS)]


def _halfway(calls: int, usual: int) -> float:
    """Return the share of the usual calls that is halfway between some calls and all."""
    return (calls + usual) / (2 * usual)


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
        if any(self._may_be_thin(part, day, usual_days) for part in (times, *_parts_of(times))):
            span = range(midnight, midnight + DAY_HOURS)
            gaps = find_gaps({"": self._hours}, span, now_hour=self._span.stop, quiet={})
            times = [time for time in times if not any(midnight + time in gap.hours for gap in gaps)]
            yield from self._losses_at(times, day, usual_days)

    def _losses_at(self, times: Sequence[int], day: int, usual_days: Sequence[int]) -> Iterator[EmptyHours]:
        whole = self._loss_at(times, day, usual_days)
        if whole and self._usual(times, usual_days) * (1 - DEEP_SHARE) <= whole.calls:
            yield whole
            return
        parts = list(filter(None, (self._loss_at(part, day, usual_days) for part in _parts_of(times))))
        yield from [whole] if whole and sum(part.calls for part in parts) < THIN_SHARE * whole.calls else parts

    def _may_be_thin(self, times: Sequence[int], day: int, usual_days: Sequence[int]) -> bool:
        if not self._has_few(times, day, usual_days):
            return False
        calls, usual = _calls_in(self._hours, times, day), self._usual(times, usual_days)
        return calls <= DEEP_SHARE * usual or self._is_outside_variation(times, day, calls, usual)

    def _has_few(self, times: Sequence[int], day: int, usual_days: Sequence[int]) -> bool:
        """Return whether some times have any row, but too few calls for chance."""
        calls, usual = _calls_in(self._hours, times, day), self._usual(times, usual_days)
        return self._is_too_few(calls, usual, day) and _rows_in(self._hours, times, day) > 0

    def _is_too_few(self, calls: int, usual: int, day: int) -> bool:
        # A first weekend has only later ones to be compared with, by which the source may have grown.
        reach = 0 if is_weekend(day) else COMPARED_DAYS
        same_weekday = self._days_within(day, range(-COMPARED_DAYS, reach + 1, WEEK_DAYS))
        is_comparable = bool(set(same_weekday) - {day}) or (EPOCH.weekday() + day) % WEEK_DAYS in MIDWEEK
        is_beyond_chance = usual - calls >= max(DAY_OFF_CALLS, DEVIATIONS_MIN * sqrt(usual + calls))
        return is_beyond_chance and calls <= (THIN_SHARE if is_comparable else DEEP_SHARE) * usual

    def _count_thin_hours(self, times: Sequence[int], day: int, usual_days: Sequence[int], share: float) -> int:
        """Return how many hours have less than half of their usual calls, or clearly less than a share."""
        pairs = ((_calls_in(self._hours, [time], day), self._usual([time], usual_days)) for time in times)
        return sum(
            2 * calls < usual or calls < min(share * usual, usual - HOUR_DEVIATIONS_MIN * sqrt(usual))
            for calls, usual in pairs
        )

    def _loss_at(self, times: Sequence[int], day: int, usual_days: Sequence[int]) -> EmptyHours | None:
        if not self._has_few(times, day, usual_days):
            return None
        calls, usual = _calls_in(self._hours, times, day), self._usual(times, usual_days)
        # A change to summer time moves a source's day by an hour.
        least = min(self._usual([time + shift for time in times], usual_days) for shift in (-1, 0, 1))
        if is_holiday(day):
            least = min(least, int(HOLIDAY_SHARE * self._quietest(times, day)))
        is_thin = (
            self._is_too_few(calls, least, day)
            and self._count_thin_hours(times, day, usual_days, _halfway(calls, usual)) >= THIN_HOURS_MIN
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
        is_deep = calls <= DEEP_SHARE * usual
        if len(days) < (PATTERN_DAYS_MIN if is_deep else KNOWN_DAYS_MIN):
            days += self._days_within(day, range(1, WEEK_DAYS + 1))
        alike = [other for other in days if is_weekend(other) == is_weekend(day)]
        compared = alike if len(alike) >= PATTERN_DAYS_MIN else days
        if len(samples := self._samples(times, compared)) < PATTERN_DAYS_MIN:
            return False
        spread = _spread_of(samples)
        # A few days often vary less than their source does. There are more working days to show that.
        working = self._samples(times, [other for other in days if not is_weekend(other)])
        spread = max(spread, _spread_of(working)) if len(working) >= PATTERN_DAYS_MIN else spread
        is_known = len(samples) >= KNOWN_DAYS_MIN and not is_deep
        margin = (KNOWN_DEVIATIONS_MIN if is_known else DEVIATIONS_MIN) * (1 + PATTERN_DAYS_MIN / len(samples))
        # The few days of one weekday may have been busy by chance.
        if log((min(usual, median_low(samples)) + 1) / (calls + 1)) < margin * spread:
            return False
        return is_deep or usual - calls >= DEVIATIONS_MIN * sqrt(2 * self._variance_by_hours(times, compared))

    def _variance_by_hours(self, times: Sequence[int], days: Sequence[int]) -> float:
        """Return the variance that bursts cause. Many hours show it better than a few days do."""
        by_day = [[_calls_in(self._hours, [time], day) for time in times] for day in days]
        # A whole day that is busier or quieter is no burst.
        mean = fmean(map(sum, by_day))
        scaled = [[calls * mean / max(sum(own), 1) for calls in own] for own in by_day]
        return sum(variance(calls) for calls in map(list[float], zip(*scaled, strict=True)))

    def _samples(self, times: Sequence[int], days: Sequence[int]) -> list[int]:
        """Return the calls at some times of some days, without the lowest tenth, which may have gaps."""
        return sorted(_calls_in(self._hours, times, day) for day in days)[len(days) // 10 :]

    def _are_accounted_for(self, times: Sequence[int], day: int, usual_days: Sequence[int], missing: int) -> bool:
        """Return whether the source has its usual rows, or other sources have enough additional calls."""
        usual_rows = median_high(_rows_in(self._hours, times, other) for other in usual_days)
        own = _calls_in(self._hours, times, day)
        halfway, excess = _halfway(own, own + missing), 0
        stand_in_factor = min(STAND_IN_FACTOR, 2 - halfway)
        for source in self._others:
            calls = _calls_in(source, times, day)
            usual = median_low(_calls_in(source, times, other) for other in usual_days)
            excess += calls - usual if calls >= stand_in_factor * usual else 0
        has_rows = _rows_in(self._hours, times, day) >= max(DELIVERED_SHARE, halfway) * usual_rows
        return has_rows or excess >= STAND_IN_SHARE * missing

    def has_recovered(self, day: int, share: float) -> bool:
        """Return whether a day has a share of its usual calls, as far as these are known."""
        usual_days = self.usual_days(day)
        return not usual_days or self.totals[day] >= share * self._usual(range(DAY_HOURS), usual_days)


def find_thin_days(hours: Hours, others: Sequence[Hours], left_out: Collection[int] = ()) -> list[list[EmptyHours]]:
    """Return each loss of a source: its thin hours by day, until a day is normal again.

    left_out: the hours that another question covers.
    """
    hours = {hour: count for hour, count in hours.items() if hour not in left_out}
    comparison, losses, normal_calls = _Comparison(hours, others, left_out), list[list[EmptyHours]](), 0.0
    normal_share = 1.0
    for day, calls in comparison.totals.items():
        if thin := list(comparison.find_losses(day)):
            if not normal_calls:
                losses.append([])
                usual = calls + sum(each.calls for each in thin)
                normal_calls, normal_share = HOLIDAY_SHARE * usual, _halfway(calls, usual)
            losses[-1] += thin
            comparison.thin.add(day)
        elif normal_calls:
            is_normal = calls >= normal_calls and comparison.has_recovered(day, normal_share)
            normal_calls = 0 if is_normal or day - max(comparison.thin) > WEEK_DAYS else normal_calls
    return losses


def unconfirmed_days(loss: Sequence[EmptyHours], hours: Hours, confirmed: Collection[range]) -> list[EmptyHours]:
    """Return the days of a loss that no decision covers. One covers further days too, unless they are far thinner."""

    def present(day: EmptyHours) -> int:
        return sum(hours[hour].calls for hour in day.hours if hour in hours)

    seen = [day for day in loss if any(day.hours.start < own.stop and own.start < day.hours.stop for own in confirmed)]
    if not seen:
        return list(loss)
    share = min(present(day) / (present(day) + day.calls) for day in seen)

    def is_far_thinner(day: EmptyHours) -> bool:
        calls = present(day)
        expected = share * (calls + day.calls)
        is_beyond_chance = expected - calls >= max(DAY_OFF_CALLS, DEVIATIONS_MIN * sqrt(expected + calls))
        return is_beyond_chance and calls <= FURTHER_LOSS_SHARE * expected

    return list(filter(is_far_thinner, loss))
