"""Adds up the calls with a partner for its account, and stores the sums of days that no longer change.

A day in UTC is *closed* while the table ``closed_day`` has its sums. Its calls are not read for the account then, so
the cost of an account does not grow with its history. Whatever changes a call reopens its day in the same transaction.
Stored sums are not used if they are too coarse for a later statement or dispute; the result is the same either way.

Source: docs/settle/balances.md, "How calls are billed".
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from operator import add
from typing import Any, Final, Literal, NamedTuple, cast

import msgspec

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.billing.legs.call_database import FOREVER_MS, CallDatabase, DatabaseReader, StoredDay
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
    units_sql,
)
from ledgerd.pairs.tolerances import SHIFT_MS_MAX
from ledgerd.rating.periods import Days, runs_of, split_days

QUIET_MS: Final = HOUR_MS
"""A day is closed once it has ended and none of its calls has changed for this long."""
REACH_DAYS: Final = SHIFT_MS_MAX // DAY_MS + 1
"""How far the billing day of a call can be from the day in UTC on which it began."""
_NAMED_SQL: Final = "named AS (SELECT unnest(string_split($named, ' ')))"
_IS_NAMED: Final = "(record_ours IN (FROM named) OR record_theirs IN (FROM named))"
_IS_GAP: Final = f"{IS_ANSWERED} AND (outcome = 'waiting' OR {LACKS_PRICE})"

# The parts of ``CallSums.totals``. Closed days are stored in this order.
_CALLS: Final = 0
_APART: Final = 1
_RECORDED: Final = (slice(2, 7), slice(7, 12))
_GAPS: Final = slice(12, 14)
_TOLERATED: Final = slice(14, None)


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
    """Flat, so that two can be added item by item. The methods below name its parts."""

    @property
    def calls(self) -> int:
        """The number of calls."""
        return self.totals[_CALLS]

    @property
    def gaps(self) -> Sums:
        """The calls and seconds that wait for the other record or lack a price."""
        return Sums(*self.totals[_GAPS])

    def recorded(self, side: Side) -> Sums:
        """Return the totals by one carrier's records."""
        return Sums(*self.totals[_RECORDED[side]])

    def amount(self, side: Side) -> int:
        """Return what the calls cost by one carrier's records."""
        return self.recorded(side).amount


_SumsByDay = dict[int, list[CallSums]]
"""By day in UTC."""


def read_call_sums(tables: DatabaseReader, breakdown: Breakdown) -> list[CallSums]:
    """Return the sums of all answered calls with a partner."""
    closed = {} if _unknown_records(tables, breakdown) else _read_closed_days(tables, breakdown)
    all_sums = _flatten(closed)
    for days in _open_runs(closed):
        if _has_calls(tables, breakdown.partner, days):
            all_sums += _sum_open_days(tables, breakdown, days)
    return all_sums


def _sum_open_days(tables: DatabaseReader, breakdown: Breakdown, days: Days) -> list[CallSums]:
    """Return the sums of some days in UTC. They are kept, because each review and signature needs them."""
    hashable = breakdown._replace(cut_offs=frozenset(breakdown.cut_offs), named=frozenset(breakdown.named))
    key = cast("Hashable", ("call sums", hashable, days))
    rows = tables.remember(key, lambda: _sum_days(tables, [breakdown], days))
    return [sums for _, _, sums in rows]


def _has_calls(tables: DatabaseReader, partner: str, days: Days) -> bool:
    """Return False if some days in UTC have no call. Most open runs have none, and planning their sums is slow."""
    first_day, last_day = days
    span = f"start_ms >= {first_day * DAY_MS} AND start_ms < {(last_day + 1) * DAY_MS}"
    condition = render_sql(t"partner = {partner} AND {span:sql}")
    # These are the two parts of ``call_row``, which itself takes several times as long to plan.
    query = (
        f"SELECT 1 FROM book.settled WHERE {condition} UNION ALL SELECT 1 FROM book.record WHERE {condition} LIMIT 1"
    )
    return bool(tables.fetch_cached(query))


def _flatten(by_day: _SumsByDay) -> list[CallSums]:
    return list(chain.from_iterable(by_day.values()))


def _open_runs(closed_days: Collection[int]) -> list[Days]:
    """Return the runs of days before, between and after the closed ones, which are in order."""
    runs = []
    first_day = 0
    for closed_day in [*closed_days, FOREVER_MS // DAY_MS]:
        if first_day < closed_day:
            runs.append((first_day, closed_day - 1))
        first_day = closed_day + 1
    return runs


@dataclass(slots=True)
class _KeptDays:
    """The sums of all days with one partner, as they were last read."""

    state: object
    """What all days depend on."""
    by_day: _SumsByDay
    versions: Mapping[int, int]
    time_ms: int

    def outdated(self, versions: Mapping[int, int], time_ms: int) -> set[int]:
        """Return the days whose sums may have changed."""
        days = {day for day, version in versions.items() if version != self.versions.get(day)}
        if time_ms != self.time_ms:
            # A record stops waiting for the partner's when enough time has passed.
            days.update(day for day, day_sums in self.by_day.items() if _has_waiting_calls(day_sums))
        return days


def _has_waiting_calls(day_sums: Sequence[CallSums]) -> bool:
    return any(sums.outcome == "waiting" for sums in day_sums)


class DaySums:
    """Keeps the sums of each day and partner in memory until its calls change, and reads many partners at once."""

    def __init__(self) -> None:
        self._kept: dict[str, _KeptDays] = {}

    def read(
        self, tables: DatabaseReader, breakdowns: Sequence[Breakdown], versions: Mapping[str, Mapping[int, int]]
    ) -> dict[str, list[CallSums]]:
        """Return by partner the same totals as ``read_call_sums``. versions: read before the snapshot began."""
        applied_changes = tables.fetch_by_partner("FROM book.applied")
        time_ms = tables.read_position().time_ms
        states = {}
        for breakdown in breakdowns:
            partner = breakdown.partner
            states[partner] = (breakdown, len(applied_changes.get(partner, ())))
            if partner in self._kept and self._kept[partner].state != states[partner]:
                del self._kept[partner]
        stored = _read_stored_sums(tables, states.keys() - self._kept.keys())

        # Start from what memory or the closed days have, and add up only the other days.
        fresh: dict[str, _KeptDays] = {}
        missing: list[tuple[Breakdown, Days]] = []
        for breakdown in breakdowns:
            partner = breakdown.partner
            day_versions = versions.get(partner, {})
            kept = self._kept.get(partner)
            if kept is not None:
                outdated = kept.outdated(day_versions, time_ms)
                by_day = {day: day_sums for day, day_sums in kept.by_day.items() if day not in outdated}
                missing_runs = runs_of(outdated)
            else:
                has_stored_sums = partner in stored and not _unknown_records(tables, breakdown)
                by_day = _usable_days(stored[partner], breakdown) if has_stored_sums else {}
                missing_runs = _open_runs(by_day)
            fresh[partner] = _KeptDays(states[partner], by_day, day_versions, time_ms)
            missing += [(breakdown, days) for days in missing_runs]
        for partner, day, sums in _sum_together(tables, missing):
            fresh[partner].by_day.setdefault(day, []).append(sums)
        self._kept |= fresh
        return {partner: _flatten(kept.by_day) for partner, kept in fresh.items()}


def _sum_together(
    tables: DatabaseReader, wanted: Sequence[tuple[Breakdown, Days]]
) -> Iterator[tuple[str, int, CallSums]]:
    """Yield as ``_sum_days`` does, with one query for all accounts that need the same days."""
    alike = defaultdict[tuple[Days, frozenset[str]], list[Breakdown]](list)
    for breakdown, days in wanted:
        alike[days, frozenset(breakdown.named)].append(breakdown)
    for (days, _), breakdowns in alike.items():
        yield from _sum_days(tables, breakdowns, days)


def make_call_groups(all_sums: Sequence[CallSums], breakdown: Breakdown) -> list[CallGroup]:
    """Return the groups for the books, which do not depend on which days are closed."""
    cut_offs = _sorted_cut_offs(breakdown)
    merged: dict[Hashable, CallSums] = {}
    for sums in all_sums:
        # A closed day may single out a call that no dispute names any longer.
        is_named = any(record in breakdown.named for record in sums.records)
        records = sums.records if is_named else (None, None)
        buckets = tuple(bisect_left(cut_offs, height) for height in sums.last_heights)
        key = (sums.day, sums.is_incoming, sums.currency, sums.outcome, sums.is_corrected, records, buckets)
        earlier = merged.get(key)
        if earlier is None:
            merged[key] = sums._replace(records=records)
        else:
            first_height, second_height = map(max, sums.last_heights, earlier.last_heights, strict=True)
            totals = tuple(map(add, sums.totals, earlier.totals, strict=True))
            merged[key] = earlier._replace(last_heights=(first_height, second_height), totals=totals)
    return [
        CallGroup(
            day=sums.day,
            charged_by=breakdown.own if sums.is_incoming else other_side(breakdown.own),
            currency=sums.currency,
            outcome=sums.outcome,
            heights=sums.last_heights,
            is_corrected=sums.is_corrected,
            recorded=(sums.recorded(0), sums.recorded(1)),
            calls=sums.calls,
            apart=sums.totals[_APART],
            records=sums.records,
            unknown=sums.gaps if sums.outcome == "differs" else NOTHING,
            tolerated=Tolerated(*sums.totals[_TOLERATED]),
        )
        for sums in merged.values()
    ]


def make_gaps(all_sums: Sequence[CallSums], days: Days) -> Iterator[Gap]:
    """Yield the calls of a period that lack a price, and those that wait for the other carrier's record."""
    first_day, last_day = days
    in_period = [sums for sums in all_sums if first_day <= sums.day <= last_day]
    for kind in ("unpriced", "waiting"):
        is_waiting = kind == "waiting"
        gaps = [sums.gaps for sums in in_period if (sums.outcome == "waiting") == is_waiting]
        calls = sum(gap.calls for gap in gaps)
        if calls:
            yield make_gap(kind, calls, sum(gap.seconds for gap in gaps))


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
    partner = breakdown.partner
    unknown = " ".join(_unknown_records(tables, breakdown))
    closed = tables.closed_days(partner)
    # A day is too coarse if a cut-off divides one of its sums, or if it has a call that a new dispute names.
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
    calls_by_day = dict(tables.fetch_rows(query, [partner]))
    spans: list[Days] = []
    for first_day, last_day in runs_of(days):
        calls_in_run = {day: calls_by_day.get(day, 0) for day in range(first_day, last_day + 1)}
        spans += split_days(calls_in_run, calls_max)
    return spans


def close_days(tables: CallDatabase, breakdown: Breakdown, days: Days) -> int:
    """Store the sums of each day on which no call still waits; return how many calls the days have.

    ``reopen_coarse_days`` must have been called with the same breakdown. Raises StoreError.
    """
    partner = breakdown.partner
    first_day, last_day = days
    # Every closed day must single out all known records, including those that only earlier breakdowns named.
    named = [*breakdown.named, *_known_records(tables, partner).difference(breakdown.named)]
    by_day: _SumsByDay = {day: [] for day in range(first_day, last_day + 1)}
    for _, day, sums in _sum_days(tables, [breakdown._replace(named=named)], days):
        by_day[day].append(sums)
    billing_days = (first_day - REACH_DAYS, last_day + REACH_DAYS)
    charged = ChargedCalls(tables, partner, billing_days, breakdown.own, Basis(breakdown.own))
    fingerprints = charged.fingerprints(days)
    stored_days = [
        StoredDay(day, msgspec.msgpack.encode(day_sums), msgspec.msgpack.encode(fingerprints.get(day, {})))
        for day, day_sums in by_day.items()
        if not _has_waiting_calls(day_sums)
    ]
    tables.store_day_sums(partner, stored_days)
    return sum(sums.calls for sums in _flatten(by_day))


def read_fingerprints(tables: DatabaseReader, partner: str, own: Side, days: Days) -> dict[int, int]:
    """Return a number for each billing day with calls, which changes with anything that our statement has of them."""
    first_day, last_day = days
    first_utc_day = first_day - REACH_DAYS
    last_utc_day = last_day + REACH_DAYS
    charged = ChargedCalls(tables, partner, days, own, Basis(own))
    closed, fingerprints = read_stored_fingerprints(tables, partner, (first_utc_day, last_utc_day))
    open_days = set(range(first_utc_day, last_utc_day + 1)) - closed
    for utc_days in runs_of(open_days):
        for by_billing_day in charged.fingerprints(utc_days).values():
            fingerprints.update(by_billing_day)
    return {day: total % FINGERPRINTS for day, total in fingerprints.items() if first_day <= day <= last_day}


def read_stored_fingerprints(tables: DatabaseReader, partner: str, utc_days: Days) -> tuple[set[int], Counter[int]]:
    """Return those of some days that are closed, and what their calls add to the fingerprint of each billing day."""
    query = "SELECT day, fingerprints FROM book.closed_day WHERE partner = ? AND day BETWEEN ? AND ?"
    encoded_by_day = dict(tables.fetch_rows(query, [partner, *utc_days]))
    fingerprints = Counter[int]()
    for encoded in encoded_by_day.values():
        fingerprints.update(msgspec.msgpack.decode(encoded, type=dict[int, int]))
    return set(encoded_by_day), fingerprints


def _known_records(tables: DatabaseReader, partner: str) -> set[str]:
    """Return the records whose calls all closed days have by themselves."""
    query = "SELECT record FROM book.closed_record WHERE partner = ?"
    return {record for (record,) in tables.fetch_rows(query, [partner])}


def _unknown_records(tables: DatabaseReader, breakdown: Breakdown) -> set[str]:
    """Return the named records whose calls a closed day may have added to others."""
    return set(breakdown.named) - _known_records(tables, breakdown.partner) if breakdown.named else set()


def _read_stored_sums(tables: DatabaseReader, partners: Collection[str]) -> dict[str, dict[int, bytes]]:
    """Return the encoded sums by partner and closed day, in order."""
    if not partners:
        return {}
    stored: dict[str, dict[int, bytes]] = {}
    query = render_sql(t"""SELECT partner, day, sums FROM book.closed_day
        WHERE partner IN ({partners}) ORDER BY day""")
    for partner, day, encoded in tables.fetch_rows(query):
        stored.setdefault(partner, {})[day] = encoded
    return stored


def _read_closed_days(tables: DatabaseReader, breakdown: Breakdown) -> _SumsByDay:
    stored = _read_stored_sums(tables, [breakdown.partner])
    return _usable_days(stored.get(breakdown.partner, {}), breakdown)


def _usable_days(stored: Mapping[int, bytes], breakdown: Breakdown) -> _SumsByDay:
    """Decode stored sums, without the days in which a cut-off divides a sum."""
    cut_offs = _sorted_cut_offs(breakdown)
    usable = {}
    for day, encoded in stored.items():
        day_sums = msgspec.msgpack.decode(encoded, type=list[CallSums])
        if not any(_is_divided(sums, cut_offs) for sums in day_sums):
            usable[day] = day_sums
    return usable


def _is_divided(sums: CallSums, cut_offs: Sequence[int]) -> bool:
    """Return whether a carrier recorded some of the calls before a cut-off, and others after it."""
    spans = zip(sums.first_heights, sums.last_heights, strict=True)
    return any(bisect_left(cut_offs, first) != bisect_left(cut_offs, last) for first, last in spans)


def _sorted_cut_offs(*breakdowns: Breakdown) -> list[int]:
    """Include 0, which separates the calls that a carrier has not recorded."""
    return sorted({0}.union(*(breakdown.cut_offs for breakdown in breakdowns)))


def _sum_days(tables: DatabaseReader, breakdowns: Sequence[Breakdown], days: Days) -> list[tuple[str, int, CallSums]]:
    """Return the sums of some days in UTC, each after its partner and day.

    breakdowns: they differ only in their partners, sides and cut-offs.
    """
    our_sides = {breakdown.partner: breakdown.own for breakdown in breakdowns}
    results = []
    for partner, utc_day, *columns in _fetch_sums(tables, breakdowns, days):
        day, is_incoming, currency, outcome, is_corrected, *rest = columns
        our_record, their_record, our_first, their_first, our_last, their_last, *totals = rest
        pairs = ((our_record, their_record), (our_first, their_first), (our_last, their_last))
        sums = CallSums(day, is_incoming, currency, outcome, is_corrected, *pairs, tuple(totals))
        if our_sides[partner]:
            # The partner's name sorts before ours.
            sums = _swap_carriers(sums)
        results.append((partner, utc_day, sums))
    return results


def _swap_carriers(sums: CallSums) -> CallSums:
    first, second = _RECORDED
    totals = list(sums.totals)
    totals[first] = sums.totals[second]
    totals[second] = sums.totals[first]
    return sums._replace(
        records=sums.records[::-1],
        first_heights=sums.first_heights[::-1],
        last_heights=sums.last_heights[::-1],
        totals=tuple(totals),
    )


def _fetch_sums(tables: DatabaseReader, breakdowns: Sequence[Breakdown], days: Days) -> list[Any]:
    """Return a row for each group of calls: its partner, its day in UTC, and the fields of ``CallSums``, ours first."""
    common = breakdowns[0]
    partners = [breakdown.partner for breakdown in breakdowns]
    cut_offs = _sorted_cut_offs(*breakdowns)
    first_day, last_day = days
    our_record = f"CASE WHEN {_IS_NAMED} THEN record_ours END" if common.named else "NULL"
    their_record = f"CASE WHEN {_IS_NAMED} THEN record_theirs END" if common.named else "NULL"
    query = render_sql(t"""WITH {_NAMED_SQL:sql}, calls AS (
            SELECT *, {our_record:sql} AS our_record, {their_record:sql} AS their_record,
                coalesce(height_ours, 0) AS block_ours, coalesce(height_theirs, 0) AS block_theirs
            FROM book.call_row WHERE start_ms >= {first_day * DAY_MS} AND start_ms < {(last_day + 1) * DAY_MS}
                AND partner IN ({partners})
                -- Withdrawn calls stay, so that their adjustment has its cause.
                AND outcome <> 'duplicate' AND ({IS_ANSWERED:sql} OR is_corrected)
        )
        SELECT partner, start_ms // {DAY_MS} AS utc_day,
            {days_sql(tables, partners, common.today):sql} AS day, {IS_INCOMING:sql} AS is_incoming,
            coalesce(currency, '') AS money,
            CASE WHEN {IS_ANSWERED:sql} IS NOT TRUE THEN 'matched'
                WHEN outcome IN ('matched', 'waiting') THEN outcome ELSE 'differs' END AS kind,
            coalesce(is_corrected, FALSE) AS corrected, our_record, their_record,
            min(block_ours), min(block_theirs), max(block_ours), max(block_theirs),
            count(*), {units_sql("sum(abs(worth))"):sql}, {_recorded_sql("ours"):sql}, {_recorded_sql("theirs"):sql},
            count(*) FILTER ({_IS_GAP:sql}),
            CAST(coalesce(sum(greatest(seconds_ours, seconds_theirs)) FILTER ({_IS_GAP:sql}), 0) AS BIGINT),
            {TOLERATED_SQL:sql}
        FROM calls
        GROUP BY partner, utc_day, day, is_incoming, money, kind, corrected, our_record, their_record,
            {_bucket_sql("block_ours", cut_offs):sql}, {_bucket_sql("block_theirs", cut_offs):sql}""")
    return tables.fetch_rows(query, {"named": " ".join(common.named)})


def _recorded_sql(side: str) -> str:
    """Return the SQL of the fields of ``Sums`` by one carrier's records. side: ``ours`` or ``theirs``."""
    return f"""count(*) FILTER ({is_answered_sql(side)}), CAST(coalesce(sum(seconds_{side}), 0) AS BIGINT),
        {units_sql(f"sum(price_{side})")}, count(*) FILTER (seconds_{side} > 0 AND price_{side} IS NULL),
        CAST(coalesce(sum(seconds_{side}) FILTER (price_{side} IS NULL), 0) AS BIGINT)"""


def _bucket_sql(height: str, cut_offs: Sequence[int]) -> str:
    """Return the SQL of a number that is equal for heights between the same two cut-offs: a binary search."""
    middle = len(cut_offs) // 2
    cut_off = cut_offs[middle]
    lower = cut_offs[:middle]
    higher = cut_offs[middle + 1 :]
    # The bucket just below a cut-off has its number, and the one just above it a negative one, so that all differ.
    below = _bucket_sql(height, lower) if lower else str(cut_off)
    above = _bucket_sql(height, higher) if higher else str(-1 - cut_off)
    return f"CASE WHEN {height} <= {cut_off} THEN {below} ELSE {above} END"
