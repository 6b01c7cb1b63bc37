"""Reads the calls of an account from the database of ``ledger-settle run``: as sums, or one day at a time.

Source: docs/settle/balances.md, "How calls are billed".
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple

from ledger.time_units import DAY_MS
from ledgerd.settlement.accounts.books import Basis, CallGroup, Sums
from ledgerd.settlement.accounts.entries import Side, other_side
from ledgerd.settlement.accounts.lines import make_gap
from ledgerd.settlement.accounts.views import Gap
from ledgerd.settlement.documents.statement import PricedCall
from ledgerd.settlement.live.call_database import DatabaseReader
from ledgerd.settlement.live.live_matching import INCOMING
from ledgerd.settlement.live.partner_records import ChainEvent
from ledgerd.settlement.periods import Calendar, Days

BATCH_ROWS: Final = 10_000
_IS_INCOMING: Final = f"coalesce(direction = '{INCOMING}', FALSE)"
"""SQL condition: we charge for the call. The direction of the partner's unmatched record is unknown until reported."""
_NAME: Final = "coalesce(nullif(destination, ''), left(prefix, 6), '')"


def is_answered_sql(side: str) -> str:
    """Return the SQL condition for calls that one carrier recorded as answered. Even a call of 0 s may cost a fee.

    side: ``ours`` or ``theirs``.
    """
    return f"(seconds_{side} > 0 OR price_{side} > 0)"


IS_ANSWERED: Final = f"({is_answered_sql('ours')} OR {is_answered_sql('theirs')})"
"""SQL condition: at least one carrier recorded the call as answered."""
_IS_BILLABLE: Final = f"partner = $partner AND outcome <> 'duplicate' AND {IS_ANSWERED}"


def read_calendar(tables: DatabaseReader, partner: str) -> Calendar:
    """Return when the billing days with a partner begin."""
    if not tables.is_current_format:
        return Calendar()
    query = "SELECT first_day, zone FROM book.calendar WHERE partner = ? ORDER BY agreement"
    return Calendar(tuple(tables.fetch_rows(query, [partner])))


def billable_sql(tables: DatabaseReader, partner: str, days: Days) -> str:
    """Return the SQL condition for the answered calls of a period in ``call_row``, with the parameter ``partner``."""
    calendar, start = read_calendar(tables, partner), "billed_ms" if tables.is_current_format else "epoch_ms(start)"
    return f"{_IS_BILLABLE} AND {start} >= {calendar.start_ms(days[0])} AND {start} < {calendar.start_ms(days[1] + 1)}"


def read_events(tables: DatabaseReader, partner: str = "") -> list[ChainEvent]:
    """Return the transactions of agreements and statements with a partner, or with all, in the order of the chain."""
    if not tables.is_current_format:
        return []
    query = "FROM book.event WHERE $1 IN ('', partner) ORDER BY height, position"
    return [ChainEvent(*row) for row in tables.fetch_rows(query, [partner])]


def _day_sql(calendar: Calendar, today: int) -> str:
    """Return the SQL of a call's billing day."""
    first = min((first_day for first_day, _ in calendar.zones), default=today)
    # "least": the last hour of a day with 25 hours would otherwise belong to the next one.
    cases = [
        f"WHEN billed_ms < {calendar.start_ms(day + 1)} THEN least((billed_ms + {offset}) // {DAY_MS}, {day})"
        for day, offset in calendar.offset_changes((min(first, today) - 2, today + 2))
    ]
    return f"CASE {' '.join(cases)} ELSE billed_ms // {DAY_MS} END"


def _units_sql(amount: str) -> str:
    return f"CAST(coalesce({amount}, 0) * 10000 AS BIGINT)"


def read_call_groups(
    tables: DatabaseReader, partner: str, own: Side, *, cut_offs: Collection[int], named: Collection[str], today: int
) -> list[CallGroup]:
    """Return the sums of all answered calls with a partner.

    cut_offs: the heights of the agreed statements. named: the records of the calls that disputes name.
    """
    sides = ("ours", "theirs") if own == 0 else ("theirs", "ours")
    sums = ", ".join(
        f"""count(*) FILTER ({is_answered_sql(side)}), CAST(coalesce(sum(seconds_{side}), 0) AS BIGINT),
            {_units_sql(f"sum(price_{side})")}, count(*) FILTER (seconds_{side} > 0 AND price_{side} IS NULL),
            CAST(coalesce(sum(seconds_{side}) FILTER (price_{side} IS NULL), 0) AS BIGINT)"""
        for side in sides
    )
    is_named = "record_ours IN (FROM named) OR record_theirs IN (FROM named)" if named else "FALSE"
    buckets = ", ".join(_bucket_sql(f"block_{side}", sorted({0, *cut_offs})) for side in sides)
    rows = tables.fetch_rows(
        f"""WITH named AS (SELECT unnest(string_split($named, ' '))),
            calls AS (
                SELECT *, {is_named} AS is_named, coalesce(height_ours, 0) AS block_ours,
                    coalesce(height_theirs, 0) AS block_theirs FROM book.call_row
                -- Withdrawn calls stay, so that their adjustment has its cause.
                WHERE partner = $partner AND outcome <> 'duplicate' AND ({IS_ANSWERED} OR is_corrected)
            )
        SELECT {_day_sql(read_calendar(tables, partner), today)} AS day, {_IS_INCOMING} AS is_incoming,
            coalesce(currency, '') AS money,
            CASE WHEN {IS_ANSWERED} IS NOT TRUE THEN 'matched'
                WHEN outcome IN ('matched', 'waiting') THEN outcome ELSE 'differs' END AS kind,
            max(block_{sides[0]}), max(block_{sides[1]}), coalesce(is_corrected, FALSE) AS corrected, count(*),
            {_units_sql("sum(abs(worth))")}, CASE WHEN is_named THEN record_{sides[0]} END AS first_record,
            CASE WHEN is_named THEN record_{sides[1]} END AS second_record, {sums}
        FROM calls
        GROUP BY day, is_incoming, money, kind, corrected, first_record, second_record, {buckets}""",
        {"partner": partner, "named": " ".join(named)},
    )
    return [_make_group(row, own) for row in rows]


def _bucket_sql(height: str, cut_offs: Sequence[int]) -> str:
    """Return the SQL of a number that is equal for heights between the same two cut-offs: a binary search."""
    middle = len(cut_offs) // 2
    below = _bucket_sql(height, cut_offs[:middle]) if middle else str(cut_offs[middle])
    above = _bucket_sql(height, cut_offs[middle + 1 :]) if middle + 1 < len(cut_offs) else str(-1 - cut_offs[middle])
    return f"CASE WHEN {height} <= {cut_offs[middle]} THEN {below} ELSE {above} END"


def _make_group(row: Sequence[Any], own: Side) -> CallGroup:
    day, is_incoming, currency, outcome, first_height, second_height, is_corrected, calls, apart, *rest = row
    return CallGroup(
        day=day,
        charged_by=own if is_incoming else other_side(own),
        currency=currency,
        outcome=outcome,
        heights=(first_height, second_height),
        is_corrected=is_corrected,
        recorded=(Sums(*rest[2:7]), Sums(*rest[7:])),
        calls=calls,
        apart=apart,
        records=(rest[0], rest[1]),
    )


def _counted_sql(column: str, own: Side, basis: Basis) -> str:
    """Return the SQL of a column, such as ``price``, of the record that counts: as ``CallGroup.counted``."""
    sent = f"{column}_{'ours' if basis.sender == own else 'theirs'}"
    if basis.is_legacy:
        return sent
    return f"CASE WHEN outcome <> 'matched' THEN {sent} WHEN {_IS_INCOMING} THEN {column}_ours ELSE {column}_theirs END"


def read_priced_calls(tables: DatabaseReader, partner: str, day: int, own: Side, basis: Basis) -> list[PricedCall]:
    """Return the calls of a day that a statement charges for, by the records that count."""
    record, seconds, price = (_counted_sql(column, own, basis) for column in ("record", "seconds", "price"))
    rows = tables.fetch_rows(
        f"""SELECT {record}, CASE WHEN {_IS_INCOMING} THEN {own} ELSE {1 - own} END, {_NAME}, 1000 * {seconds},
                {_units_sql(price)}
            FROM book.call_row WHERE {billable_sql(tables, partner, (day, day))} AND ({seconds} > 0 OR {price} > 0)""",
        {"partner": partner},
    )
    return [PricedCall(*row) for row in rows]


def iter_calls(tables: DatabaseReader, partner: str, days: Days) -> Iterator[tuple[Any, ...]]:
    """Yield the answered calls of a period in the order of their start, without holding them all in memory.

    A row has the last block that changed the call, the start, whether we charge, destination, outcome and currency;
    then record, seconds and price by our record, and by the partner's.
    """
    for day in range(days[0], days[1] + 1):
        query = f"""SELECT coalesce(greatest(height_ours, height_theirs), 0), billed_ms, {_IS_INCOMING}, {_NAME},
                outcome, coalesce(currency, ''), record_ours, seconds_ours, price_ours,
                record_theirs, seconds_theirs, price_theirs
            FROM book.call_row WHERE {billable_sql(tables, partner, (day, day))}
            ORDER BY billed_ms, record_ours, record_theirs"""
        with tables.cursor() as cursor:
            cursor.execute(query, {"partner": partner})
            while rows := cursor.fetchmany(BATCH_ROWS):
                yield from rows


def read_left_out(tables: DatabaseReader, days: Days) -> list[Gap]:
    """Return our records of some days, in UTC, that name no partner."""
    query = """SELECT why, CAST(sum(records) AS BIGINT), CAST(coalesce(sum(seconds), 0) AS BIGINT)
        FROM book.unmatched WHERE day BETWEEN ? AND ? GROUP BY why ORDER BY why"""
    return [make_gap(*row) for row in tables.fetch_rows(query, days)] if tables.is_current_format else []


def read_gaps(tables: DatabaseReader, partner: str, days: Days) -> list[Gap]:
    """Return the calls of a period that lack a price or the other carrier's record, and those that were left out."""
    lacks_price = " OR ".join(f"(seconds_{side} > 0 AND price_{side} IS NULL)" for side in ("ours", "theirs"))
    rows = tables.fetch_rows(
        f"""SELECT CASE WHEN outcome = 'waiting' THEN 'waiting' ELSE 'unpriced' END AS kind, count(*),
                CAST(sum(greatest(seconds_ours, seconds_theirs)) AS BIGINT)
            FROM book.call_row WHERE {billable_sql(tables, partner, days)} AND (outcome = 'waiting' OR {lacks_price})
            GROUP BY kind ORDER BY kind""",
        {"partner": partner},
    )
    return [*(make_gap(*row) for row in rows), *read_left_out(tables, days)]


class OwnRecord(NamedTuple):
    """One of our records of a call with a partner."""

    place: str
    call_key: int | None
    start_ms: int
    was_answered: bool
    """As it was recorded, or as it is corrected."""
    billed_ms: int | None
    """The duration as corrected and rounded up to seconds; 0 if unanswered, None if answered for no time."""


def find_own_records(
    tables: DatabaseReader, partner: str, days: Days, places: Sequence[str], call_keys: Sequence[int]
) -> list[OwnRecord]:
    """Return our records of a period that have one of these places or hashes of a Call-ID, without duplicates."""
    calendar = read_calendar(tables, partner)
    rows = tables.fetch_rows(
        f"""WITH wanted AS (
                FROM book.seen WHERE partner = $partner AND is_ours
                    AND (place IN (SELECT unnest(string_split($places, chr(10))))
                        OR call_key IN (SELECT try_cast(unnest(string_split($keys, ' ')) AS BIGINT)))
            )
            SELECT place, call_key, start_ms, answer_ms IS NOT NULL OR seconds_ours > 0,
                CASE WHEN seconds_ours > 0 OR NOT coalesce(price_ours > 0, FALSE) THEN 1000 * seconds_ours END
            FROM wanted JOIN book.call_row ON call_row.partner = $partner AND record_ours = place
            WHERE outcome <> 'duplicate'
                AND greatest(start_ms, billed_ms) >= {calendar.start_ms(days[0])}
                AND least(start_ms, billed_ms) < {calendar.start_ms(days[1] + 1)}""",
        {"partner": partner, "places": "\n".join(places), "keys": " ".join(map(str, call_keys))},
    )
    return [OwnRecord(*row) for row in rows]
