"""Finds the days on which calls have stopped, or are far fewer than usual. No I/O.

Hours and days are counted from 1970, in UTC.

Source: docs/settle/closing.md, "The calls have stopped".
"""

from collections.abc import Mapping
from itertools import groupby, pairwise
from statistics import median_high
from typing import Final, NamedTuple

from ledgerd.carrier.mediation.sources.source_counts import DAY_HOURS, HourCount, Hours, sum_counts
from ledgerd.rating.periods import Days

WEEK_DAYS: Final = 7
COMPARED_DAYS: Final = 4 * WEEK_DAYS
SHORT_GAP_CALLS: Final = 500
"""A carrier with fewer calls than this may well have none over a public holiday."""
LONG_GAP_DAYS: Final = 5
LONG_GAP_CALLS: Final = 50
"""The limit for a gap with at least LONG_GAP_DAYS days that usually have calls, and for a feed that is no trial."""
BUSY_DAY_CALLS: Final = 5
"""A day that usually has fewer calls may have none by chance."""
THIN_DAY_DIVISOR: Final = 4


class Pace(NamedTuple):
    """How a feed has delivered calls in some of its hours."""

    hours: range
    """From its first call to its last."""
    longest_pause_hours: int
    days_with_calls: int
    totals: HourCount

    @classmethod
    def of(cls, hours: Hours, within: range) -> Pace:
        """Return the pace within a span that has calls."""
        active = sorted(hour for hour in hours if hour in within)
        return cls(
            hours=range(active[0], active[-1] + 1),
            longest_pause_hours=max((later - earlier - 1 for earlier, later in pairwise(active)), default=0),
            days_with_calls=len({hour // DAY_HOURS for hour in active}),
            totals=sum_counts(hours[hour] for hour in active),
        )

    @property
    def usual_silence_hours(self) -> int:
        """The longest silence that is no reason to ask."""
        return self.longest_pause_hours + DAY_HOURS

    def calls_in(self, hours: int) -> int:
        """Return the answered calls of some hours at this pace."""
        return max(self.totals.calls * hours // max(len(self.hours), DAY_HOURS), 1)


def find_silent_days(received: Mapping[int, int], days: Days) -> dict[int, int]:
    """Return the usual number of calls of each day of a period that unexpectedly has none.

    received: the number of answered calls of each day that has any call.
    """
    active = sorted(received)
    silent: dict[int, int] = {}
    for last, resumed in pairwise(active):
        if last >= days[1] or resumed <= days[0]:
            continue
        usual = {day: _usual_around(received, last, resumed, day) for day in range(last + 1, resumed)}
        busy = {day: calls for day, calls in usual.items() if calls >= BUSY_DAY_CALLS}
        if sum(busy.values()) >= (LONG_GAP_CALLS if len(busy) >= LONG_GAP_DAYS else SHORT_GAP_CALLS):
            silent |= {day: calls for day, calls in busy.items() if days[0] <= day <= days[1]}
    return silent


def find_thin_days(received: Mapping[int, int], days: Days) -> dict[int, int]:
    """Return the usual number of calls of each day of a period that has under a quarter of them.

    The first and the last day with calls are left out, because they are seldom whole.
    """
    thin: dict[int, int] = {}
    if received:
        for day in range(max(days[0], min(received) + 1), min(days[1] + 1, max(received))):
            usual = _usual_around(received, day - 1, day + 1, day)
            if usual >= THIN_DAY_DIVISOR * BUSY_DAY_CALLS and THIN_DAY_DIVISOR * received.get(day, 0) < usual:
                thin[day] = usual
    return thin


def _usual_around(received: Mapping[int, int], last: int, resumed: int, day: int) -> int:
    """Return the lower of a day's usual calls in the four weeks up to ``last``, and in those from ``resumed`` on."""
    before = range(max(min(received), last + 1 - COMPARED_DAYS), last + 1)
    after = range(resumed, min(max(received) + 1, resumed + COMPARED_DAYS))
    return min(_usual_calls(received, before, day), _usual_calls(received, after, day))


def _usual_calls(received: Mapping[int, int], compared: range, day: int) -> int:
    """Return the median of the same weekdays, or else of all days. A week without calls is another gap, and skipped."""
    days: list[int] = []
    for has_calls, group in groupby(compared, received.__contains__):
        run = list(group)
        if has_calls or len(run) < WEEK_DAYS:
            days += run
    alike = [other for other in days if (other - day) % WEEK_DAYS == 0]
    return median_high(received.get(other, 0) for other in alike or days) if days else 0
