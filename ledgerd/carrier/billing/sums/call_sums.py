"""Adds up the calls with a partner for its account, and stores the sums of days that no longer change.

A day in UTC is *closed* while the table ``closed_day`` has its sums. Its calls are not read for the account then, so
the cost of an account does not grow with its history. Whatever changes a call reopens its day in the same transaction.
Stored sums are not used if they are too coarse for a later statement or dispute; the result is the same either way.

Source: docs/settle/balances.md, "How calls are billed".
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from operator import add
from typing import Any, Final, Literal, NamedTuple

import msgspec

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.billing.legs.call_database import FOREVER_MS, CallDatabase, DatabaseReader, StoredDay
from ledgerd.carrier.billing.legs.record_queries import SHIFT_MS_MAX
from ledgerd.carrier.billing.postings.books import NOTHING, Basis, CallGroup, Sums
from ledgerd.carrier.billing.postings.entries import Side, other_side
from ledgerd.carrier.billing.postings.lines import make_gap
from ledgerd.carrier.billing.postings.tolerated import Tolerated
from ledgerd.carrier.billing.postings.views import Gap
from ledgerd.carrier.billing.sums.account_calls import (
    FINGERPRINTS,
    IS_ANSWERED,
    IS_INCOMING,
    LACKS_PRICE,
    TOLERATED_SQL,
    ChargedCalls,
    days_sql,
    is_answered_sql,
    text_sql,
    units_sql,
)
from ledgerd.rating.periods import Days, runs_of, split_days

QUIET_MS: Final = HOUR_MS
"""A day is closed once it has ended and none of its calls has changed for this long."""
REACH_DAYS: Final = SHIFT_MS_MAX // DAY_MS + 1
"""How far the billing day of a call can be from the day in UTC on which it began."""
_NAMED_SQL: Final = "named AS (SELECT unnest(string_split($named, ' ')))"
_IS_NAMED: Final = "(record_ours IN (FROM named) OR record_theirs IN (FROM named))"


class Breakdown(NamedTuple):
    """Which calls with a partner must not be added together."""

    partner: str
    own: Side
    cut_offs: Collection[int]
    """The heights of statements."""
    named: Collection[str]
    """The records of the calls that disputes name."""
    today: int


class CallSums(NamedTuple):
    """Calls that are billed alike. Pairs are in the order of the carriers' names; see ``CallGroup``."""

    day: int
    is_incoming: bool
    currency: str
    outcome: Literal["matched", "differs", "waiting"]
    is_corrected: bool
    records: tuple[str | None, str | None]
    first_heights: tuple[int, int]
    last_heights: tuple[int, int]
    totals: tuple[int, ...]
    """Calls, price difference, the ``Sums`` of each carrier, calls and seconds that wait or lack a price, and
    ``Tolerated``."""

    def amount(self, side: Side) -> int:
        """Return what the calls cost by one carrier's records."""
        return self.totals[9 if side else 4]


def read_call_sums(tables: DatabaseReader, breakdown: Breakdown) -> list[CallSums]:
    """Return the sums of all answered calls with a partner."""
    closed = {} if _unknown_records(tables, breakdown) else _read_closed_days(tables, breakdown)
    sums = [each for day in closed.values() for each in day]
    for days in _open_runs(closed):
        sums += _sum_calls(tables, breakdown, days)
    return sums


def _open_runs(closed: Collection[int]) -> list[Days]:
    """Return the runs of days before, between and after the closed ones, which are in order."""
    runs = zip([0, *(day + 1 for day in closed)], [*closed, FOREVER_MS // DAY_MS], strict=True)
    return [(first, following - 1) for first, following in runs if first < following]


@dataclass(slots=True)
class _KeptDays:
    """The sums of all days with one partner, as they were last read."""

    state: object
    """What all days depend on."""
    sums: dict[int, list[CallSums]]
    versions: Mapping[int, int]
    time_ms: int

    def outdated(self, versions: Mapping[int, int], time_ms: int) -> set[int]:
        """Return the days whose sums may have changed."""
        days = {day for day, version in versions.items() if version != self.versions.get(day)}
        if time_ms != self.time_ms:
            # A record stops waiting for the partner's when enough time has passed.
            days.update(day for day, sums in self.sums.items() if any(each.outcome == "waiting" for each in sums))
        return days


class DaySums:
    """Keeps the sums of each day and partner in memory until its calls change, and reads many partners at once."""

    def __init__(self) -> None:
        self._kept: dict[str, _KeptDays] = {}

    def read(
        self, tables: DatabaseReader, breakdowns: Sequence[Breakdown], versions: Mapping[str, Mapping[int, int]]
    ) -> dict[str, list[CallSums]]:
        """Return by partner the same totals as ``read_call_sums``. versions: read before the snapshot began."""
        applied, time_ms = tables.fetch_by_partner("FROM book.applied"), tables.read_position().time_ms
        states = {each.partner: (each, len(applied.get(each.partner, ()))) for each in breakdowns}
        self._kept = {name: kept for name, kept in self._kept.items() if kept.state == states.get(name, kept.state)}
        stored = _read_stored_sums(tables, states.keys() - self._kept.keys())
        fresh, wanted = dict[str, _KeptDays](), list[tuple[Breakdown, Days]]()
        for breakdown in breakdowns:
            partner = breakdown.partner
            state, own_versions = states[partner], versions.get(partner, {})
            if (kept := self._kept.get(partner)) is not None:
                outdated = kept.outdated(own_versions, time_ms)
                sums, runs = (
                    {day: each for day, each in kept.sums.items() if day not in outdated},
                    list(runs_of(outdated)),
                )
            else:
                has_stored_sums = partner in stored and not _unknown_records(tables, breakdown)
                sums = _usable_days(stored[partner], breakdown) if has_stored_sums else {}
                runs = _open_runs(sums)
            fresh[partner] = _KeptDays(state, sums, own_versions, time_ms)
            wanted += [(breakdown, days) for days in runs]
        for partner, day, each in _sum_in_groups(tables, wanted):
            fresh[partner].sums.setdefault(day, []).append(each)
        self._kept |= fresh
        return {partner: [each for day in kept.sums.values() for each in day] for partner, kept in fresh.items()}


def _sum_in_groups(
    tables: DatabaseReader, wanted: Sequence[tuple[Breakdown, Days]]
) -> Iterator[tuple[str, int, CallSums]]:
    """Yield as ``_sum_days`` does, with one query for all accounts that need the same days."""
    alike = defaultdict[tuple[Days, frozenset[str]], list[Breakdown]](list)
    for breakdown, days in wanted:
        alike[days, frozenset(breakdown.named)].append(breakdown)
    for (days, _), breakdowns in alike.items():
        yield from _sum_days(tables, breakdowns, days)


def make_call_groups(sums: Sequence[CallSums], breakdown: Breakdown) -> list[CallGroup]:
    """Return the groups for the books, which do not depend on which days are closed."""
    cut_offs, merged = _sorted_cut_offs(breakdown), dict[tuple[Any, ...], CallSums]()
    for each in sums:
        records = each.records if any(record in breakdown.named for record in each.records) else (None, None)
        key = (*each[:5], records, *(bisect_left(cut_offs, height) for height in each.last_heights))
        if (other := merged.get(key)) is None:
            merged[key] = each._replace(records=records)
        else:
            first, second = map(max, each.last_heights, other.last_heights)
            totals = tuple(map(add, each.totals, other.totals))
            merged[key] = other._replace(last_heights=(first, second), totals=totals)
    return [
        CallGroup(
            day=each.day,
            charged_by=breakdown.own if each.is_incoming else other_side(breakdown.own),
            currency=each.currency,
            outcome=each.outcome,
            heights=each.last_heights,
            is_corrected=each.is_corrected,
            recorded=(Sums(*each.totals[2:7]), Sums(*each.totals[7:12])),
            calls=each.totals[0],
            apart=each.totals[1],
            records=each.records,
            unknown=Sums(*each.totals[12:14]) if each.outcome == "differs" else NOTHING,
            tolerated=Tolerated(*each.totals[14:]),
        )
        for each in merged.values()
    ]


def make_gaps(sums: Sequence[CallSums], days: Days) -> Iterator[Gap]:
    """Yield the calls of a period that lack a price, and those that wait for the other carrier's record."""
    chosen = [each for each in sums if days[0] <= each.day <= days[1]]
    for kind in ("unpriced", "waiting"):
        totals = [each.totals for each in chosen if (each.outcome == "waiting") == (kind == "waiting")]
        if calls := sum(each[12] for each in totals):
            yield make_gap(kind, calls, sum(each[13] for each in totals))


def read_first_days(tables: DatabaseReader, time_ms: int) -> dict[str, int]:
    """Return the day of the first call with each partner that has calls on days that have ended."""
    query = f"SELECT partner, min(start_ms) // {DAY_MS} FROM book.call_row WHERE start_ms < ? GROUP BY partner"
    return dict(tables.fetch_rows(query, [time_ms // DAY_MS * DAY_MS]))


def find_days_to_close(tables: CallDatabase, partner: str, first_day: int, time_ms: int) -> list[int]:
    """Return the open days with a partner that have ended and are quiet, the earliest first."""
    closed = tables.closed_days(partner)
    days = range(min({first_day, *closed}), (time_ms - QUIET_MS) // DAY_MS)
    return [day for day in days if day not in closed and tables.changed_ms(partner, day) <= time_ms - QUIET_MS]


def reopen_coarse_days(tables: CallDatabase, breakdown: Breakdown) -> None:
    """Reopen the days whose sums are too coarse for a new statement or dispute. Raises StoreError."""
    partner, unknown = breakdown.partner, " ".join(_unknown_records(tables, breakdown))
    closed = tables.closed_days(partner)
    days = closed.difference(_read_closed_days(tables, breakdown)) if closed else set[int]()
    if unknown and closed:
        query = f"""WITH {_NAMED_SQL} SELECT DISTINCT start_ms // {DAY_MS} FROM book.call_row
            WHERE partner = $partner AND {_IS_NAMED}"""
        days.update(day for (day,) in tables.fetch_rows(query, {"partner": partner, "named": unknown}))
    if days or unknown:
        with tables.transaction():
            tables.delete_day_sums({(partner, day) for day in days})
            query = "INSERT INTO book.closed_record SELECT ?, unnest(string_split(nullif(?, ''), ' '))"
            tables.db.execute(query, [partner, unknown])


def group_days(tables: CallDatabase, partner: str, days: Sequence[int], calls_max: int) -> list[Days]:
    """Divide some days into spans of consecutive ones that are best closed together."""
    if not days:
        return []
    query = f"""SELECT start_ms // {DAY_MS}, count(*) FROM book.call_row
        WHERE partner = ? AND start_ms >= {min(days) * DAY_MS} AND start_ms < {(max(days) + 1) * DAY_MS} GROUP BY 1"""
    calls = dict(tables.fetch_rows(query, [partner]))
    return [
        span
        for first, last in runs_of(days)
        for span in split_days({day: calls.get(day, 0) for day in range(first, last + 1)}, calls_max)
    ]


def close_days(tables: CallDatabase, breakdown: Breakdown, days: Days) -> int:
    """Store the sums of each day on which no call still waits; return how many calls the days have.

    ``reopen_coarse_days`` must have been called with the same breakdown. Raises StoreError.
    """
    partner = breakdown.partner
    named = [*breakdown.named, *_known_records(tables, partner).difference(breakdown.named)]
    sums: dict[int, list[CallSums]] = {day: [] for day in range(days[0], days[1] + 1)}
    for _, day, group in _sum_days(tables, [breakdown._replace(named=named)], days):
        sums[day].append(group)
    reach = days[0] - REACH_DAYS, days[1] + REACH_DAYS
    fingerprints = ChargedCalls(tables, partner, reach, breakdown.own, Basis(breakdown.own)).fingerprints(days)
    tables.store_day_sums(
        partner,
        [
            StoredDay(day, msgspec.msgpack.encode(groups), msgspec.msgpack.encode(fingerprints.get(day, {})))
            for day, groups in sums.items()
            if all(group.outcome != "waiting" for group in groups)
        ],
    )
    return sum(group.totals[0] for groups in sums.values() for group in groups)


def read_fingerprints(tables: DatabaseReader, partner: str, own: Side, days: Days) -> dict[int, int]:
    """Return a number for each billing day with calls, which changes with anything that our statement has of them."""
    near = range(days[0] - REACH_DAYS, days[1] + REACH_DAYS + 1)
    calls = ChargedCalls(tables, partner, days, own, Basis(own))
    closed, sums = read_stored_fingerprints(tables, partner, (near[0], near[-1]))
    for utc_days in runs_of(set(near) - closed):
        for of_day in calls.fingerprints(utc_days).values():
            sums.update(of_day)
    return {day: total % FINGERPRINTS for day, total in sums.items() if days[0] <= day <= days[1]}


def read_stored_fingerprints(tables: DatabaseReader, partner: str, utc_days: Days) -> tuple[set[int], Counter[int]]:
    """Return those of some days that are closed, and what their calls add to the fingerprint of each billing day."""
    query = "SELECT day, fingerprints FROM book.closed_day WHERE partner = ? AND day BETWEEN ? AND ?"
    closed, sums = dict(tables.fetch_rows(query, [partner, *utc_days])), Counter[int]()
    for data in closed.values():
        sums.update(msgspec.msgpack.decode(data, type=dict[int, int]))
    return set(closed), sums


def _known_records(tables: DatabaseReader, partner: str) -> set[str]:
    """Return the records whose calls all closed days have by themselves."""
    query = "SELECT record FROM book.closed_record WHERE partner = ?"
    return {record for (record,) in tables.fetch_rows(query, [partner])}


def _unknown_records(tables: DatabaseReader, breakdown: Breakdown) -> set[str]:
    return set(breakdown.named) - _known_records(tables, breakdown.partner) if breakdown.named else set()


def _read_stored_sums(tables: DatabaseReader, partners: Collection[str]) -> dict[str, dict[int, bytes]]:
    """Return the encoded sums by partner and closed day, in order."""
    stored: dict[str, dict[int, bytes]] = {}
    query = f"""SELECT partner, day, sums FROM book.closed_day
        WHERE partner IN ({", ".join(map(text_sql, partners))}) ORDER BY day"""
    for partner, day, data in tables.fetch_rows(query) if partners else ():
        stored.setdefault(partner, {})[day] = data
    return stored


def _read_closed_days(tables: DatabaseReader, breakdown: Breakdown) -> dict[int, list[CallSums]]:
    return _usable_days(_read_stored_sums(tables, [breakdown.partner]).get(breakdown.partner, {}), breakdown)


def _usable_days(stored: Mapping[int, bytes], breakdown: Breakdown) -> dict[int, list[CallSums]]:
    """Decode stored sums, without the days in which a cut-off divides a sum."""
    cut_offs, closed = _sorted_cut_offs(breakdown), {}
    for day, data in stored.items():
        sums = msgspec.msgpack.decode(data, type=list[CallSums])
        spans = (span for each in sums for span in zip(each.first_heights, each.last_heights, strict=True))
        if all(bisect_left(cut_offs, first) == bisect_left(cut_offs, last) for first, last in spans):
            closed[day] = sums
    return closed


def _sorted_cut_offs(breakdown: Breakdown) -> list[int]:
    return sorted({0, *breakdown.cut_offs})


def _sum_calls(tables: DatabaseReader, breakdown: Breakdown, days: Days) -> list[CallSums]:
    """Add up the calls that began on some days in UTC."""
    return [sums for _, _, sums in _sum_days(tables, [breakdown], days)]


def _sum_days(tables: DatabaseReader, breakdowns: Sequence[Breakdown], days: Days) -> list[tuple[str, int, CallSums]]:
    """Return the sums of some days in UTC, each after its partner and day.

    breakdowns: they differ only in their partners, sides and cut-offs.
    """
    named, today = breakdowns[0].named, breakdowns[0].today
    partners, sides = {breakdown.partner: breakdown.own for breakdown in breakdowns}, ("ours", "theirs")
    sums = ", ".join(
        f"""count(*) FILTER ({is_answered_sql(side)}), CAST(coalesce(sum(seconds_{side}), 0) AS BIGINT),
            {units_sql(f"sum(price_{side})")}, count(*) FILTER (seconds_{side} > 0 AND price_{side} IS NULL),
            CAST(coalesce(sum(seconds_{side}) FILTER (price_{side} IS NULL), 0) AS BIGINT)"""
        for side in sides
    )
    is_gap = f"{IS_ANSWERED} AND (outcome = 'waiting' OR {LACKS_PRICE})"
    records = [f"CASE WHEN {_IS_NAMED} THEN record_{side} END" if named else "NULL" for side in sides]
    cut_offs = sorted({0, *(height for breakdown in breakdowns for height in breakdown.cut_offs)})
    buckets = ", ".join(_bucket_sql(f"block_{side}", cut_offs) for side in sides)
    rows = tables.fetch_rows(
        f"""WITH {_NAMED_SQL}, calls AS (
                SELECT *, {records[0]} AS our_record, {records[1]} AS their_record,
                    coalesce(height_ours, 0) AS block_ours, coalesce(height_theirs, 0) AS block_theirs
                FROM book.call_row WHERE start_ms >= {days[0] * DAY_MS} AND start_ms < {(days[1] + 1) * DAY_MS}
                -- Withdrawn calls stay, so that their adjustment has its cause.
                    AND partner IN ({", ".join(map(text_sql, partners))})
                    AND outcome <> 'duplicate' AND ({IS_ANSWERED} OR is_corrected)
            )
        SELECT partner, start_ms // {DAY_MS} AS utc_day,
            {days_sql(tables, partners, today)} AS day, {IS_INCOMING} AS is_incoming,
            coalesce(currency, '') AS money,
            CASE WHEN {IS_ANSWERED} IS NOT TRUE THEN 'matched'
                WHEN outcome IN ('matched', 'waiting') THEN outcome ELSE 'differs' END AS kind,
            coalesce(is_corrected, FALSE) AS corrected, our_record, their_record,
            min(block_ours), min(block_theirs), max(block_ours), max(block_theirs),
            count(*), {units_sql("sum(abs(worth))")}, {sums}, count(*) FILTER ({is_gap}),
            CAST(coalesce(sum(greatest(seconds_ours, seconds_theirs)) FILTER ({is_gap}), 0) AS BIGINT), {TOLERATED_SQL}
        FROM calls
        GROUP BY partner, utc_day, day, is_incoming, money, kind, corrected, our_record, their_record, {buckets}""",
        {"named": " ".join(named)},
    )
    ours_first = (
        (row[0], row[1], CallSums._make((*row[2:7], row[7:9], row[9:11], row[11:13], row[13:]))) for row in rows
    )
    return [(name, day, _swap_carriers(each) if partners[name] else each) for name, day, each in ours_first]


def _swap_carriers(sums: CallSums) -> CallSums:
    common, first, second, further = sums.totals[:2], sums.totals[2:7], sums.totals[7:12], sums.totals[12:]
    return sums._replace(
        records=sums.records[::-1],
        first_heights=sums.first_heights[::-1],
        last_heights=sums.last_heights[::-1],
        totals=(*common, *second, *first, *further),
    )


def _bucket_sql(height: str, cut_offs: Sequence[int]) -> str:
    """Return the SQL of a number that is equal for heights between the same two cut-offs: a binary search."""
    middle = len(cut_offs) // 2
    below = _bucket_sql(height, cut_offs[:middle]) if middle else str(cut_offs[middle])
    above = _bucket_sql(height, cut_offs[middle + 1 :]) if middle + 1 < len(cut_offs) else str(-1 - cut_offs[middle])
    return f"CASE WHEN {height} <= {cut_offs[middle]} THEN {below} ELSE {above} END"
