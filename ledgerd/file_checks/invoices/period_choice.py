"""Decides which of our calls an invoice is for: its period, and the time zone of its days.

Terms:

- A *stated* period is one that the invoice's text may mean. Its *rank* is higher if the text is clearer about it.
- A *guess* tells the user what was assumed, and offers alternatives.
- An *offset* is a time zone in hours ahead of UTC. Its *gap* is how far our totals then are from the invoice's: in
  calls, and in seconds or, if the invoice has none, in money.

Steps of ``choose_period``:

1. Take the zone that the user gave for the invoice, else the stated one, else that given for the files, else UTC.
2. Take the user's period. Otherwise choose among the stated ones, by their overlap with our calls and then by rank.
   If all lines have dates, the period must enclose them. Without a period, all calls count. A month that the invoice
   does not name replaces its stated period only if the user chooses it.
3. If UTC was only assumed, offer other offsets. None is applied until the user chooses it.

Example. An invoice in GBP is for September, and states no zone. Our first call, on 31 August at 23:30 UTC, is left out.
It would count in UTC+1, which is usual for that currency, so that zone is offered.

Tests: tests/ledgerd/file_checks/invoices/test_billing_period.py, and test_firm_verdicts.py beside it.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import accumulate
from operator import add
from typing import Final, NamedTuple

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledger.util.time_units import HOUR_MS
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.cdr.platforms.local_times import parse_zone
from ledgerd.file_checks.invoices.billing_period import Period, StatedPeriod, find_periods, find_zone
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.verdict.choices import Choices

PERIOD: Final = "period"
INVOICE_ZONE: Final = "time zone of the invoice"
"""The subjects of the guesses."""
OFFSETS_H: Final = range(-10, 14)
COMMON_OFFSETS_H: Final = (1, 2, -5, -4, 3, -6, -8, 8)
USUAL_OFFSETS_H: Final = {
    "GBP": (1,), "AUD": (10, 11, 8), "NZD": (12, 13), "JPY": (9,), "INR": (5, 6), "BRL": (-3,), "AED": (4,),
    **dict.fromkeys(("EUR", "CHF", "SEK", "NOK", "DKK", "PLN", "CZK", "HUF", "ZAR", "TRY"), (1, 2, 3)),
}  # fmt: skip
"""The time zones in which suppliers bill, by currency; COMMON_OFFSETS_H for any other."""
BETTER_FIT_FACTOR: Final = 2
"""An unusual time zone is suggested only if our calls are then this many times closer to the invoice."""
ALTERNATIVES_MAX: Final = 3
CLEAR_RANK: Final = 2
"""A period of a lower rank may be about something else than the calls."""

OTHER_PERIOD_HINT: Final = Text(
    "If the invoice is for another period, specify it, e.g. with ", Setting("period", "2026-12")
)


class HourSums(NamedTuple):
    """The totals of our answered calls in one hour."""

    hour_ms: int
    calls: int
    billed: int
    price: int


class PeriodChoice(NamedTuple):
    """The period whose calls are compared with an invoice."""

    period: Period | None
    """None: all calls."""
    zone: tzinfo
    guesses: list[Guess]


def span_of(hours: Sequence[HourSums]) -> Period:
    """Return the days from our first to our last call, in UTC."""
    return Period.of_days(*(datetime.fromtimestamp(hours[at].hour_ms / 1000, UTC).date() for at in (0, -1)))


def choose_period(
    texts: Sequence[str],
    lines: Sequence[InvoiceLine],
    hours: Sequence[HourSums],
    choices: Choices,
    *,
    currency: str = "",
) -> PeriodChoice:
    """Return the period of an invoice with this text and these lines for calls. hours: our calls, in order."""
    stated_zone = find_zone(texts)
    given_zone = choices.invoice_timezone or ("" if stated_zone else choices.theirs_timezone or choices.timezone)
    zone = parse_zone(given_zone, Setting("invoice_timezone")) if given_zone else stated_zone or UTC
    period, guesses = (
        (Period.from_option(choices.period), [])
        if choices.period
        else _choose_stated(texts, lines, hours, choices.dates)
    )
    if period is not None and period.overlap(span_of(hours)) < timedelta():
        hint = OTHER_PERIOD_HINT
        raise InputError("no calls in the invoice period", expected=period, actual=span_of(hours), hint=hint)
    if period is not None and not given_zone and not stated_zone:
        guesses += _guess_zone(period, lines, hours, currency)
    return PeriodChoice(period, zone, guesses)


def _choose_stated(
    texts: Sequence[str], lines: Sequence[InvoiceLine], hours: Sequence[HourSums], order: str
) -> tuple[Period | None, list[Guess]]:
    calls = span_of(hours)

    def covered(period: Period) -> float:
        """Return the share of the shorter one of this period and that of our calls that is in both."""
        return max(period.overlap(calls) / min(period.end - period.start, calls.end - calls.start), 0)

    stated = [
        mention
        for mention in find_periods(texts, order)
        if mention.rank >= CLEAR_RANK or covered(mention.period) > 1 / 2
    ]
    if all(line.days for line in lines):
        days = Period.of_days(
            min(line.days[0] for line in lines if line.days), max(line.days[1] for line in lines if line.days)
        )
        around = [
            mention
            for mention in stated
            if mention.period.start <= days.start
            and days.end <= mention.period.end
            and mention.period.end - mention.period.start < days.end - days.start + timedelta(days=31)
        ]
        stated = around or [StatedPeriod(days, CLEAR_RANK)]
    # Of two readings of the same dates, 11 to 12 January and 1 November to 1 December, the one of a month wins.
    stated.sort(
        key=lambda mention: (
            covered(mention.period) <= 1 / 2,
            not covered(mention.period),
            -mention.rank,
            not _is_monthly(mention.period),
        )
    )
    chosen = stated[0].period if stated else None
    others = [
        mention.period for mention in stated[1:] if covered(mention.period) and mention.rank >= stated[0].rank - 1
    ]
    named = {period.option for period in others}
    has_few_calls = chosen is not None and 0 < covered(chosen) <= 1 / 2
    if chosen is None or has_few_calls:
        others += _busiest_months(hours)
    elif stated[0].rank < CLEAR_RANK:
        others.append(calls)
    options = dict.fromkeys(period.option for period in others if period != chosen)
    alternatives = tuple(
        Alternative(
            f"it covers {option.replace('..', ' to ')}",
            {"period": option},
            contradicts_file=has_few_calls and option not in named,
        )
        for option in options
    )
    reading = (
        f"the invoice is assumed to cover {chosen}"
        if chosen
        else f"the invoice states no period, so all calls are included ({calls})"
    )
    guess = Guess(PERIOD, reading, alternatives[:ALTERNATIVES_MAX], confirm={"period": (chosen or calls).option})
    return chosen, [guess] if alternatives else []


def _is_monthly(period: Period) -> bool:
    return 28 <= (period.end - period.start).days <= 32


def _busiest_months(hours: Sequence[HourSums]) -> list[Period]:
    """Return the months with the most calls, if the calls are of several."""
    months = Counter[str]()
    for hour in hours:
        months[f"{datetime.fromtimestamp(hour.hour_ms / 1000, UTC):%Y-%m}"] += hour.calls
    busiest = months.most_common(ALTERNATIVES_MAX) if len(months) > 1 else []
    return [Period.from_option(month) for month, calls in busiest if calls > busiest[0][1] / 4]


def _guess_zone(period: Period, lines: Sequence[InvoiceLine], hours: Sequence[HourSums], currency: str) -> list[Guess]:
    """Return a guess if another time zone fits the invoice far better, or a usual one brings calls into the period."""
    times = [hour.hour_ms for hour in hours]
    running = [[0, *accumulate(hour[field] for hour in hours)] for field in (1, 2, 3)]
    invoiced = _sum_by_days(period, lines)
    has_calls = any(line.calls for line in lines)
    field = 1 if any(line.seconds for line in lines) else 2

    def sums(days: Period, offset_h: int) -> list[int]:
        first, last = (bisect_left(times, bound - offset_h * HOUR_MS) for bound in days.bounds_ms(UTC))
        return [totals[last] - totals[first] for totals in running]

    def gap(offset_h: int) -> tuple[int, int]:
        pairs = [(sums(days, offset_h), billed) for days, billed in invoiced.items()]
        calls, usage = (sum(abs(ours[at] - billed[at]) for ours, billed in pairs) for at in (0, field))
        return calls * has_calls, usage

    start_ms, end_ms = period.bounds_ms(UTC)
    is_near = any(
        start_ms - 14 * HOUR_MS <= time < start_ms or end_ms <= time < end_ms + 12 * HOUR_MS for time in times
    )
    by_distance = sorted(OFFSETS_H, key=abs)
    moving = [offset for offset in by_distance if is_near and sums(period, offset) != sums(period, 0)]
    usual = [offset for offset in USUAL_OFFSETS_H.get(currency, COMMON_OFFSETS_H) if offset in moving]
    best = min(by_distance if len(invoiced) > 1 else moving or [0], key=gap)
    is_evident = any(BETTER_FIT_FACTOR * in_best < in_utc for in_best, in_utc in zip(gap(best), gap(0), strict=True))
    offsets = [*([best] if is_evident else []), *sorted(usual, key=gap)[:1]]
    offsets += sorted(usual, key=lambda offset: abs(sums(period, offset)[2] - sums(period, 0)[2]))[-1:]
    alternatives = tuple(
        # The sign in these names is the opposite of the usual one.
        Alternative(f"they are in UTC{offset:+}", {"invoice_timezone": f"Etc/GMT{-offset:+}"})
        for offset in dict.fromkeys(offsets)
        if offset
    )
    reading = "the invoice states no time zone, so its dates are assumed to be in UTC"
    return [Guess(INVOICE_ZONE, reading, alternatives, confirm={"invoice_timezone": "UTC"})] if alternatives else []


def _sum_by_days(period: Period, lines: Sequence[InvoiceLine]) -> dict[Period, list[int]]:
    """Return the invoice's calls, seconds and amount for each day; for the whole period unless all lines have one."""
    is_daily = all(line.days and line.days[0] == line.days[1] for line in lines)
    sums: dict[Period, list[int]] = {}
    for line in lines:
        days = Period.of_days(*line.days) if is_daily and line.days else period
        line_sums = (line.calls or 0, round(line.seconds or 0), line.amount)
        sums[days] = list(map(add, sums.get(days, (0, 0, 0)), line_sums, strict=True))
    return sums
