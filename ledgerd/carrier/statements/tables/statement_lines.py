"""Makes the lines of a statement's tables of calls, records and prices from the settlement database.

SQL makes the cells that differ from call to call. The names, which users chose, are quoted by the ``csv`` module, once
for all calls that share them. Only the table ``leg`` is read, because that is what was compared with the chain.

Source: docs/spec/statement-file.md.
"""

from __future__ import annotations

import csv
import io
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain
from typing import Any, Final, NamedTuple

from ledgerd.audit.statements import files
from ledgerd.audit.statements.record_tree import ID_DIGITS
from ledgerd.base.tables.sql import quote_sql
from ledgerd.base.tables.workbooks import escape_formula
from ledgerd.carrier.billing.legs.leg_table import PLACE
from ledgerd.carrier.billing.postings.entries import Entry
from ledgerd.carrier.billing.sums.account_calls import IS_INCOMING, NAME_SQL, read_calendar, split_period
from ledgerd.carrier.statements.account_state import AccountState
from ledgerd.carrier.statements.tables.statement_totals import ChargeSums, RowGroup, added_seconds
from ledgerd.carrier.statements.tables.used_rates import ROUTES_MAX, RateUse, Route, UsedRates
from ledgerd.rating.money import format_price
from ledgerd.rating.periods import Days, format_period

PRICE_COLUMNS: Final = ("place", "period", "charged_by", "destination", "seconds", "price", "rate_ids")
RECORD_COLUMNS: Final = ("place", "start_ms", "answer_ms", "talk_ms")
_LINE_END: Final = "\r\n"
# The texts are made after the sort, which would otherwise have to move them.
_CALLS: Final = f"""SELECT concat_ws(',', is_incoming, digits, money, length(tariff), tariff || name),
        start_ms, seconds, CAST(price * 10000 AS BIGINT), {{texts}}
    FROM (
        SELECT *, {PLACE} AS place, left(sha256(place), {ID_DIGITS}) AS record,
            concat_ws(',', start_ms, answer_ms, recorded_talk_ms) AS times
        FROM (
            SELECT tx, index, start_ms, coalesce(start_ms + recorded_ring_ms, 0) AS answer_ms, recorded_talk_ms,
                (coalesce(corrected_talk_ms, recorded_talk_ms) + 999) // 1000 AS seconds, price, is_corrected,
                {IS_INCOMING} AS is_incoming, coalesce(product, '') AS tariff, {NAME_SQL} AS name,
                ltrim(coalesce(prefix, ''), '0') AS digits, coalesce(currency, '') AS money
            FROM book.leg
            WHERE partner = $partner AND outcome <> 'duplicate' AND (seconds > 0 OR price > 0)
                AND start_ms >= $from_ms AND start_ms < $until_ms AND height > $after_height
            ORDER BY start_ms, tx, index::VARCHAR
        )
    )"""
_CALL_TEXTS: Final = f"""
    concat(if(is_corrected, '{files.CORRECTED}', {{kind}}), ',', epoch_ms(start_ms // 1000 * 1000)),
    concat(seconds, ',', price, ',', money, ',', record, ','),
    concat(place, ',', times),
    unhex(sha256(concat(chr(0), record, ',', times)))"""
"""The cells before the names, those between the names and the rates, the record's line, and ``StatedRecord.leaf``."""
_PRICE_TEXTS: Final = "place, concat(seconds, ',', price, ',')"


class CallLines(NamedTuple):
    """Some lines of the tables of calls and records, and the leaves of these records."""

    calls: str
    records: str
    leaves: Sequence[bytes]


class _Batch(NamedTuple):
    """The columns of some calls."""

    uses: list[RateUse]
    seconds: Sequence[int]
    units: Sequence[int | None]
    texts: list[Sequence[Any]]


def format_csv(rows: Iterable[Iterable[object]]) -> str:
    """Return rows as lines of a statement's tables."""
    text = io.StringIO(newline="")
    csv.writer(text).writerows(rows)
    return text.getvalue()


class StatementLines:
    """The lines of one statement. Methods raise LedgerError.

    Attributes:
        sums: of the rows that ``list_calls`` has yielded.
    """

    def __init__(self, account: AccountState, rates: UsedRates) -> None:
        self._account = account
        self._rates = rates
        self._split_route = lru_cache(ROUTES_MAX)(_split_route)
        self.sums = dict[RowGroup, ChargeSums]()

    def list_calls(self, days: Days, entries: Sequence[Entry]) -> Iterator[CallLines]:
        """Yield the calls that no earlier statement has as they are now, and whatever else makes up the entries."""
        periods = sorted({days, *(entry.days for entry in entries)})
        yield from self._list_period(days, "call")
        for period in periods:
            if period != days:
                yield from self._list_period(period, "late call")
        for period in periods:
            yield CallLines(format_csv(self._list_adjustments(period, entries)), "", ())

    def list_prices(self, period: Days) -> Iterator[str]:
        """Yield the lines of all calls of a closed period, with their present prices."""
        names = dict[RateUse, str]()
        for batch in self._read_calls(period, -1, _PRICE_TEXTS):
            for use in set(batch.uses).difference(names):
                names[use] = _format_names(self._group_of(period, use))
            places, amounts = batch.texts
            yield _join_cells(places, names, amounts, batch.uses)

    def _list_period(self, period: Days, kind: str) -> Iterator[CallLines]:
        # Every later statement takes the late calls of a closed period.
        after = max((statement.height for statement in self._account.books.statements_for(period[0])), default=-1)
        names = dict[RateUse, str]()
        sums = dict[RateUse, ChargeSums]()
        for batch in self._read_calls(period, after, _CALL_TEXTS.format(kind=quote_sql(kind))):
            for use in set(batch.uses).difference(names):
                group = self._group_of(period, use)
                names[use] = _format_names(group)
                sums[use] = self.sums.setdefault(group, ChargeSums())
            for use, seconds, units in zip(batch.uses, batch.seconds, batch.units, strict=True):
                sums[use].add(1, seconds, units or 0, added_seconds(use.durations, seconds))
            starts, amounts, records, leaves = batch.texts
            lines = _join_cells(starts, names, amounts, batch.uses)
            yield CallLines(lines, _LINE_END.join(records) + _LINE_END, leaves)

    def _list_adjustments(self, period: Days, entries: Sequence[Entry]) -> Iterator[list[object]]:
        """Yield a row for each amount of a period that the listed calls do not explain."""
        period_name = format_period(period)
        rest = Counter[tuple[str, str]]()
        for entry in entries:
            if entry.days == period:
                rest[self._account.members[entry.charged_by], entry.currency] += entry.amount
        for group, sums in self.sums.items():
            if group.period == period_name:
                rest[group.charged_by, group.currency] -= sums.units
        for (charged_by, currency), units in sorted(rest.items()):
            if units:
                self.sums[RowGroup(period_name, charged_by, currency, "", "", is_call=False)] = ChargeSums(units=units)
                yield [files.ADJUSTMENT, "", period_name, charged_by, "", 0, format_price(units), currency, "", ""]

    def _group_of(self, period: Days, use: RateUse) -> RowGroup:
        destination = escape_formula(use.destination)
        return RowGroup(format_period(period), use.charged_by, use.currency, destination, use.rate_ids, is_call=True)

    def _read_calls(self, period: Days, after_height: int, texts_sql: str) -> Iterator[_Batch]:
        """Yield the answered calls of a period that were recorded or corrected after a block, by their start."""
        tables = self._account.tables
        partner = self._account.partner
        calendar = read_calendar(tables, partner)
        for first, last in split_period(tables, partner, period):
            span = {"from_ms": calendar.start_ms(first), "until_ms": calendar.start_ms(last + 1)}
            values = {"partner": partner, "after_height": after_height, **span}
            for rows in tables.fetch_batches(_CALLS.format(texts=texts_sql), values):
                joined_routes, starts_ms, seconds, units, *texts = zip(*rows, strict=True)
                routes = list(map(self._split_route, joined_routes))
                yield _Batch(self._rates.match(routes, starts_ms, seconds, units), seconds, units, list(texts))


def _split_route(joined: str) -> Route:
    """Read the first column of ``_CALLS``, which is cheaper to fetch than five. Names may contain any separator."""
    is_incoming, digits, currency, length, names = joined.split(",", 4)
    return Route(is_incoming == "true", names[: int(length)], digits, currency, names[int(length) :])


def _format_names(group: RowGroup) -> str:
    """Return the cells with names, between two commas."""
    return format_csv([["", group.period, group.charged_by, group.destination, ""]]).removesuffix(_LINE_END)


def _join_cells(before: Sequence[str], names: dict[RateUse, str], after: Sequence[str], uses: list[RateUse]) -> str:
    ends = [use.rate_ids + _LINE_END for use in uses]
    return "".join(chain.from_iterable(zip(before, map(names.__getitem__, uses), after, ends, strict=True)))
