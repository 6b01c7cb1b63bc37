"""Measures how far a partner's times are from ours, from the calls in the database of ``ledger-settle run``.

Paired records show the offset directly. Without a common Call-ID, an offset keeps records from being paired; it then
shows as a constant distance between unpaired records of equal duration.

Source: docs/settle/balances.md, "Amounts in doubt".
"""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from statistics import median_low
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.lines import describe_size
from ledgerd.carrier.billing.postings.tolerated import CLOCK_OFFSET_MS_MIN
from ledgerd.carrier.billing.postings.views import Gap
from ledgerd.rating.clock_offset import OFFSET_MS_MAX
from ledgerd.rating.periods import Calendar, Days, format_day, format_time_offset, runs_of

CALLS_MIN: Final = 3
"""Fewer calls do not show an offset."""
OFFSETS_MAX: Final = 3
SAMPLE_CALLS: Final = 40
"""Number of our unpaired calls of each day that are compared: the longest, whose durations are the rarest."""
CANDIDATES_MAX: Final = 100_000
JITTER_MS: Final = 5_000
"""How much the offsets of single calls may vary."""
BACKGROUND_MS: Final = 10 * MINUTE_MS
"""Offsets up to this far from the most frequent one show how many calls agree by chance."""
ZONE_STEP_MS: Final = 15 * MINUTE_MS
"""Time zones are multiples of this apart."""


class MeasuredOffset(NamedTuple):
    """Calls for which the partner's times are ahead of ours; behind if ``ahead_ms`` is negative."""

    ahead_ms: int
    days: Days
    """The first and the last billing day, by our clock."""
    reach: Days
    """The same by either clock."""
    calls: int
    seconds: int
    is_paired: bool


class _Candidate(NamedTuple):
    """One of our unpaired records, and how much later an unpaired record of the partner with its duration began."""

    ahead_ms: int
    record_id: int
    start_ms: int


def measure_offsets(
    tables: DatabaseReader, partner: str, calendar: Calendar, days: Collection[int]
) -> list[MeasuredOffset]:
    """Return the offsets of the answered calls on some billing days, the one with the most calls first."""
    if not days or not tables.is_current_format:
        return []
    spans = (f"start_ms BETWEEN {calendar.start_ms(a)} AND {calendar.start_ms(b + 1) - 1}" for a, b in runs_of(days))
    chosen = f"partner = $partner AND start_ms >= {calendar.start_ms(min(days))} AND ({' OR '.join(spans)})"
    offsets = [*_of_paired(tables, partner, calendar, chosen), *_of_unpaired(tables, partner, calendar, chosen)]
    return sorted(offsets, key=lambda offset: -offset.calls)[:OFFSETS_MAX]


def describe_offset(partner: str, offset: MeasuredOffset) -> Gap:
    """Return the doubt that an offset raises."""
    size = describe_size(offset.calls, offset.seconds)
    first, last = map(format_day, offset.days)
    period = f"on {first}" if first == last else f"from {first} to {last}"
    effect = "may be billed at the wrong rate or on the wrong day" if offset.is_paired else "cannot be matched"
    text = (
        f"Amount in doubt: {partner}'s times are {format_time_offset(abs(offset.ahead_ms))} "
        f"{'ahead of' if offset.ahead_ms > 0 else 'behind'} yours, so {size} {period} {effect}. "
        "Check the clock and the time zone of the CDRs on both sides. The carrier whose times are wrong "
        "should shift them with a correction"
    )
    return Gap("clock", offset.calls, offset.seconds, text)


def _periods(calendar: Calendar, first_ms: int, last_ms: int, ahead_ms: int) -> tuple[Days, Days]:
    """Return the billing days of some of our records, by our clock and by either."""
    reach = calendar.day_of(first_ms + min(ahead_ms, 0)), calendar.day_of(last_ms + max(ahead_ms, 0))
    return (calendar.day_of(first_ms), calendar.day_of(last_ms)), reach


def _of_paired(tables: DatabaseReader, partner: str, calendar: Calendar, chosen: str) -> Iterator[MeasuredOffset]:
    rows = tables.fetch_rows(
        f"""SELECT CAST(median(shift_ms) AS BIGINT), min(start_ms), max(start_ms), count(*),
                CAST(sum((talk_ms_ours + 999) // 1000) AS BIGINT)
            FROM book.settled WHERE {chosen} AND talk_ms_ours > 0
                -- Unlike abs(), this lets DuckDB skip the calls without reading them.
                AND (shift_ms > {CLOCK_OFFSET_MS_MIN} OR shift_ms < -{CLOCK_OFFSET_MS_MIN})
            GROUP BY round(shift_ms / {ZONE_STEP_MS}) HAVING count(*) >= {CALLS_MIN}""",
        {"partner": partner},
    )
    for ahead_ms, first_ms, last_ms, calls, seconds in rows:
        periods = _periods(calendar, first_ms, last_ms, ahead_ms)
        yield MeasuredOffset(_rounded(ahead_ms), *periods, calls, seconds, is_paired=True)


def _of_unpaired(tables: DatabaseReader, partner: str, calendar: Calendar, chosen: str) -> Iterator[MeasuredOffset]:
    sample = f"""SELECT id, start_ms, talk_ms FROM book.record WHERE {chosen} AND is_ours AND talk_ms > 0
        QUALIFY row_number() OVER (PARTITION BY start_ms // {DAY_MS} ORDER BY talk_ms DESC, hash(id))
            <= {SAMPLE_CALLS}"""
    values = {"partner": partner}
    if not tables.fetch_rows("SELECT 1 FROM book.record WHERE partner = $partner AND NOT is_ours LIMIT 1", values):
        return
    sampled = Counter(start_ms // DAY_MS for _, start_ms, _ in tables.fetch_rows(sample, values))
    if sampled.total() < CALLS_MIN:
        return
    rows = tables.fetch_rows(
        f"""SELECT theirs.start_ms - ours.start_ms AS ahead_ms, ours.id, ours.start_ms
            FROM (SELECT *, talk_ms // 1000 + unnest([-2, -1, 0, 1, 2]) AS seconds FROM ({sample})) ours
            JOIN book.record theirs ON theirs.talk_ms // 1000 = ours.seconds
            WHERE theirs.partner = $partner AND NOT theirs.is_ours AND theirs.talk_ms > 0
                AND abs(ahead_ms) <= {OFFSET_MS_MAX}
            ORDER BY abs(ahead_ms) LIMIT {CANDIDATES_MAX}""",
        values,
    )
    candidates = sorted(map(_Candidate._make, rows))
    for _ in range(OFFSETS_MAX):
        agreeing, by_chance = _find_most_frequent(candidates)
        days = {each.start_ms // DAY_MS for each in agreeing}
        if len(agreeing) - by_chance < max(CALLS_MIN, sum(sampled[day] for day in days) // 2):
            return
        ahead_ms = _rounded(median_low(each.ahead_ms for each in agreeing))
        on_days = f"{chosen} AND start_ms // {DAY_MS} IN ({', '.join(map(str, days))})"
        ((first_ms, last_ms, calls, seconds, paired),) = tables.fetch_rows(
            f"""SELECT min(start_ms), max(start_ms), count(*), CAST(sum((talk_ms + 999) // 1000) AS BIGINT),
                    (SELECT count(*) FROM book.settled WHERE {on_days} AND outcome <> 'duplicate')
                FROM book.record WHERE {on_days} AND is_ours AND talk_ms > 0""",
            values,
        )
        # If other calls of these days match, the clocks agree, and only one source can have a wrong time zone.
        if abs(ahead_ms) > JITTER_MS and not (paired and ahead_ms % ZONE_STEP_MS):
            yield MeasuredOffset(
                ahead_ms, *_periods(calendar, first_ms, last_ms, ahead_ms), calls, seconds, is_paired=False
            )
        candidates = [each for each in candidates if each.start_ms // DAY_MS not in days]


def _find_most_frequent(candidates: Sequence[_Candidate]) -> tuple[list[_Candidate], int]:
    """Return a candidate for each record that has the most frequent offset, and how many would have it by chance."""
    offsets = [each.ahead_ms for each in candidates]

    def near(ahead_ms: int, reach_ms: int) -> range:
        return range(bisect_left(offsets, ahead_ms - reach_ms), bisect_right(offsets, ahead_ms + reach_ms))

    seconds = {ahead_ms // 1000 * 1000 for ahead_ms in offsets}
    best_ms = max(seconds, key=lambda ahead_ms: (len(near(ahead_ms, JITTER_MS)), -abs(ahead_ms)), default=0)
    peak = near(best_ms, JITTER_MS)
    agreeing = {candidates[index].record_id: candidates[index] for index in peak}
    return list(agreeing.values()), (len(near(best_ms, BACKGROUND_MS)) - len(peak)) * JITTER_MS // BACKGROUND_MS


def _rounded(ahead_ms: int) -> int:
    """Return an offset as the difference of two time zones if it is close to one, otherwise in whole seconds."""
    zones_ms = (ahead_ms + ZONE_STEP_MS // 2) // ZONE_STEP_MS * ZONE_STEP_MS
    return zones_ms if zones_ms and abs(ahead_ms - zones_ms) <= MINUTE_MS else (ahead_ms + 500) // 1000 * 1000
