"""Selects the calls of a dispute from the database of ``ledger-settle run``.

Source: docs/settle/disputes.md, "Open a dispute".
"""

from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from decimal import Decimal
from typing import Any, Final, Literal, NamedTuple

from ledger.state_entries import DisputeReason
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.tolerated import Tolerated
from ledgerd.carrier.billing.sums.account_calls import (
    HAS_CLOCK_OFFSET,
    IS_PRICED_APART,
    IS_TOLERATED,
    TOLERATED_SQL,
    billable_sql,
)
from ledgerd.carrier.settlement.messages.claims import CallSide, DisputedCall
from ledgerd.rating.money import to_call_units
from ledgerd.rating.periods import Days
from ledgerd.rating.schedule.rates import INCOMING

_LONGER: Final = "greatest(coalesce(seconds_ours, 0), coalesce(seconds_theirs, 0))"
_BY_REASON: Final = {
    DisputeReason.RATE: "why = 'origin'",
    DisputeReason.DURATION: "why IN ('talk', 'time-out')",
    DisputeReason.DESTINATION: "why = 'called number'",
    DisputeReason.VOLUME: "(outcome IN ('only-ours', 'only-theirs') OR why = 'answered')",
    DisputeReason.TIME_ZONE: f"({IS_PRICED_APART} AND {HAS_CLOCK_OFFSET})",
    DisputeReason.MIDNIGHT: f"CAST(start AS DATE) <> CAST(start + to_seconds({_LONGER}) AS DATE)",
}
"""SQL condition for the calls that a reason is about. Other reasons are not about single calls."""
_IS_UNKNOWN_TO_PARTNER: Final = "(record_theirs IS NULL OR why = 'called number')"
_DIFFERS: Final = "outcome NOT IN ('matched', 'waiting')"
TOLERATED: Final = "tolerated"
OUTCOMES: Final = ("differs", "only-ours", "only-theirs", TOLERATED)


class CallFilter(NamedTuple):
    """Limits the calls of a dispute. Empty fields set no limit."""

    outcome: str = ""
    """One of OUTCOMES. If it is set, the reason of the dispute does not limit the calls."""
    destination: str = ""
    direction: str = ""


ALL_CALLS: Final = CallFilter()
IsTaken = Callable[[Sequence[str | None], tuple[int, int]], bool]
"""Returns whether another dispute has a call, given our and the partner's record and seconds."""
RecordValues = tuple[str | None, int | None, int | None]
"""Position, seconds, and price (in 10^-4 of the currency) of one carrier's record; None: missing or unknown."""


class RecordedCall(NamedTuple):
    """A call in our database, with the records of both carriers."""

    start: datetime
    ours: RecordValues
    theirs: RecordValues


class SelectedCalls(NamedTuple):
    """The calls that were selected for a dispute, the largest amounts first."""

    calls: list[DisputedCall]
    unpriced: int
    """Number of further calls without a known price."""


def is_about_single_calls(reason: DisputeReason, choice: CallFilter, amount: str = "") -> bool:
    """Return whether a dispute with this reason and filter is about certain calls, or only about an amount.

    A wrong price or time zone may concern all calls. Such a dispute is therefore only about an amount if the user gives
    an amount and no filter.
    """
    is_lump_sum = amount and reason in {DisputeReason.RATE, DisputeReason.TIME_ZONE}
    return (reason in _BY_REASON and not is_lump_sum) or any(choice)


def select_calls(
    tables: DatabaseReader,
    partner: str,
    days: Days,
    *,
    own: Literal[0, 1],
    reason: DisputeReason,
    choice: CallFilter = ALL_CALLS,
    is_taken: IsTaken = lambda _records, _seconds: False,
) -> SelectedCalls:
    """Return the answered calls of a period that the carriers recorded differently, and that fit a dispute's reason.

    own: 0 if our name sorts before the partner's, else 1. is_taken: excludes the calls of other disputes.
    """
    wanted = _selection_sql(tables, partner, days, reason, choice.outcome)
    values = {}
    for name, value in zip(choice._fields, choice, strict=True):
        if value and (name, value) != ("outcome", TOLERATED):
            wanted += f" AND lower({name}) = ${name}"
            values[name] = value.lower()
    rows = tables.fetch_rows(_claimed_calls_sql(tables, partner, days, wanted), {"partner": partner, **values})
    fresh = [row for row in rows if not is_taken(row[:2], (row[4] or 0, row[5] or 0))]
    calls = [call for row in fresh if (call := _make_disputed_call(row, own)) is not None]
    calls.sort(key=lambda call: (-abs(call.gain_for(own)), _first_record(call)))
    return SelectedCalls(calls, len(fresh) - len(calls))


def _selection_sql(tables: DatabaseReader, partner: str, days: Days, reason: DisputeReason, outcome: str) -> str:
    """Return the SQL condition for the calls of a dispute.

    Tolerated differences are part of a dispute about durations if they lean one way, or if there are no others.
    """
    if outcome:
        return IS_TOLERATED if outcome == TOLERATED else _DIFFERS
    if reason is DisputeReason.TIME_ZONE:
        return _BY_REASON[reason]
    differing = f"({_DIFFERS} AND {_BY_REASON.get(reason, 'TRUE')})"
    if reason is not DisputeReason.DURATION:
        return differing
    query = f"""SELECT count(*) FILTER ({differing}), {TOLERATED_SQL} FROM book.call_row
        WHERE {billable_sql(tables, partner, days)}"""
    ((others, *totals),) = tables.fetch_rows(query, {"partner": partner})
    return f"({differing} OR {IS_TOLERATED})" if Tolerated(*totals).is_leaning or not others else differing


def iter_calls_unknown_to_partner(
    tables: DatabaseReader, partner: str, days: Days, *, own: Literal[0, 1]
) -> Iterator[DisputedCall]:
    """Yield the calls whose destination the partner does not know, the most expensive first.

    The partner has no record of these calls, or one with another called number.
    """
    query = _claimed_calls_sql(tables, partner, days, f"{_DIFFERS} AND {_IS_UNKNOWN_TO_PARTNER}")
    for rows in tables.fetch_batches(f"{query} ORDER BY price_ours DESC, record_ours", {"partner": partner}):
        yield from filter(None, (_make_disputed_call((row[0], None, *row[2:]), own) for row in rows))


def find_partners_lacking_prices(tables: DatabaseReader, after_ms: int) -> dict[str, int]:
    """Return the partners that lack the destination of a call found after a time, each with the first such day."""
    ((wait_ms,),) = tables.fetch_rows("SELECT wait_ms FROM book.about")
    query = f"""SELECT partner, min(billed_ms) // {DAY_MS} FROM book.call_row WHERE arrived_ms > ? AND found_ms > ?
        AND outcome NOT IN ('matched', 'waiting') AND {_IS_UNKNOWN_TO_PARTNER} GROUP BY partner"""
    return dict(tables.fetch_rows(query, [after_ms - wait_ms, after_ms]))


def read_recorded_calls(tables: DatabaseReader, partner: str, records: Sequence[str]) -> dict[str, RecordedCall]:
    """Return the calls to which some records belong, by record. Records that the database lacks are left out."""
    rows = tables.fetch_rows(
        """WITH wanted AS (SELECT DISTINCT unnest(CAST($2 AS VARCHAR[])) AS record)
        SELECT record, start, record_ours, seconds_ours, price_ours, record_theirs, seconds_theirs, price_theirs
        FROM book.call JOIN wanted ON record IN (record_ours, record_theirs)
        WHERE partner = $1 AND outcome <> 'duplicate'""",
        [partner, list(records)],
    )
    return {row[0]: RecordedCall(row[1], _make_record_values(*row[2:5]), _make_record_values(*row[5:])) for row in rows}


def _make_record_values(record: str | None, seconds: int | None, price: Decimal | None) -> RecordValues:
    return record, seconds, None if price is None else to_call_units(price)


def _claimed_calls_sql(tables: DatabaseReader, partner: str, days: Days, condition_sql: str) -> str:
    """Return the query for the answered calls of a period that meet a condition, with the columns that a claim has."""
    return f"""SELECT record_ours, record_theirs, direction, coalesce(nullif(destination, ''), left(prefix, 6), ''),
            seconds_ours, seconds_theirs, price_ours, price_theirs
        FROM book.call_row WHERE {billable_sql(tables, partner, days)} AND {condition_sql}"""


def _make_disputed_call(row: tuple[Any, ...], own: Literal[0, 1]) -> DisputedCall | None:
    """Return a call for a claim; None if a record has no price."""
    ours, theirs, direction, destination, seconds_ours, seconds_theirs, price_ours, price_theirs = row
    if direction is None or (ours and price_ours is None) or (theirs and price_theirs is None):
        return None
    sides = [_make_call_side(ours, seconds_ours, price_ours), _make_call_side(theirs, seconds_theirs, price_theirs)]
    other: Literal[0, 1] = 0 if own else 1
    return DisputedCall(own if direction == INCOMING else other, destination, sides if own == 0 else sides[::-1])


def _make_call_side(record: str | None, seconds: int | None, price: Decimal | None) -> CallSide | None:
    if record is None:
        return None
    tx_id, _, index = record.partition("/")
    return CallSide(bytes.fromhex(tx_id), int(index), seconds or 0, to_call_units(price or 0))


def _first_record(call: DisputedCall) -> str:
    return next(side.record_place for side in call.sides if side is not None)
