"""Makes the lines of a statement's tables of calls, records and prices from the settlement database.

A *statement* bills one partner for a period. When the period is closed, ``closed_files`` stores these CSV tables:

- *Calls* (``files.CALL_COLUMNS``) has every billed call, with its price and the IDs of its rates.
- *Records* (``RECORD_COLUMNS``) has the recorded times of the same calls, for the statement's proof.
- *Prices* (``PRICE_COLUMNS``) has the present price of every call of an earlier period that was repriced.

Terms:

- An ``Entry`` is an amount that the statement books for a period. Amounts are in *units* of 10^-4 of the currency.
- A *late call* belongs to a closed period, but was recorded after the last statement that covers it.
- An *adjustment* is the part of the entries that the listed calls do not explain.
- A record's *place* is its position on the chain, as ``TX_ID/INDEX``. Its *leaf* is its hash in the Merkle tree of the
  statement's records.

A statement may have millions of calls, so lines are joined from pieces, and not written cell by cell:

1. SQL formats the cells that differ from call to call, which never need quoting (``_read_calls``).
2. ``UsedRates`` gives each call a ``RateUse``, which calls with the same destination and rates share.
3. The ``csv`` module quotes the names, which users chose, once for each ``RateUse`` (``_format_names``).
4. ``_join_cells`` puts the pieces together.

Example. After September is closed, one more of its calls arrives and costs 0.06, and a corrected rate adds 1.00 to the
others. October's statement has an entry of 1.06 for September. It lists October's calls, then the late call, and then
an adjustment of 1.00.

Invariants: the rows add up to the entries for each period, charging carrier and currency. Calls are read only from the
table ``leg``, because that is what was compared with the chain.

Tests: tests/ledgerd/carrier/billing/statements/tables/test_closed_files.py compares the tables with a plain model.

Source: docs/spec/statement-file.md.
"""

import csv
import io
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain
from typing import Any, Final, NamedTuple

from ledgerd.audit.statements import files
from ledgerd.audit.statements.record_tree import ID_DIGITS
from ledgerd.base.tables.sql import render_sql
from ledgerd.base.tables.workbooks import escape_formula
from ledgerd.carrier.billing.legs.leg_table import PLACE
from ledgerd.carrier.billing.postings.entries import Entry
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.tables.statement_totals import ChargeSums, RowGroup, added_seconds
from ledgerd.carrier.billing.statements.tables.used_rates import ROUTES_MAX, RateUse, Route, UsedRates
from ledgerd.carrier.billing.sums.account_calls import IS_INCOMING, NAME_SQL, read_calendar, split_period
from ledgerd.rating.money import format_price
from ledgerd.rating.periods import Days, format_period

PRICE_COLUMNS: Final = ("place", "period", "charged_by", "destination", "seconds", "price", "rate_ids")
RECORD_COLUMNS: Final = ("place", "start_ms", "answer_ms", "talk_ms")
_LINE_END: Final = "\r\n"
_BEFORE_FIRST_BLOCK: Final = -1
"""The value of ``after_height`` that selects all calls."""
# A row has a call's route (see ``_split_route``), start, duration and price in units, followed by ``_CALL_TEXTS`` or
# ``_PRICE_TEXTS``. The texts are made after the sort, which would otherwise have to move them.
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
_KIND_AND_START: Final = (
    f"concat(if(is_corrected, '{files.CORRECTED}', {{kind}}), ',', epoch_ms(start_ms // 1000 * 1000))"
)
"""The cells of a call's line that come before the names."""
_AMOUNTS: Final = "concat(seconds, ',', price, ',', money, ',', record, ',')"
"""The cells of a call's line between the names and the IDs of the rates."""
_RECORD_LINE: Final = "concat(place, ',', times)"
_LEAF: Final = "unhex(sha256(concat(chr(0), record, ',', times)))"
"""This must equal ``StatedRecord.leaf``, which the statement's verifier computes."""
_CALL_TEXTS: Final = f"{_KIND_AND_START}, {_AMOUNTS}, {_RECORD_LINE}, {_LEAF}"
_PRICE_TEXTS: Final = "place, concat(seconds, ',', price, ',')"
"""The cells before and after the names in the table of prices."""


class CallLines(NamedTuple):
    """Some lines of the tables of calls and records, and the leaves of these records."""

    calls: str
    records: str
    leaves: Sequence[bytes]


class _Batch(NamedTuple):
    """Some calls as parallel columns, with an item for each call."""

    uses: list[RateUse]
    seconds: Sequence[int]
    units: Sequence[int | None]
    """The price of each call; None if it has none."""
    texts: list[Sequence[Any]]
    """A column for each expression in ``_CALL_TEXTS`` or ``_PRICE_TEXTS``."""


class _Charger(NamedTuple):
    """A carrier that charges, and the currency in which it does."""

    charged_by: str
    currency: str


def format_csv(rows: Iterable[Iterable[object]]) -> str:
    """Return rows as lines of a statement's tables."""
    text = io.StringIO(newline="")
    csv.writer(text).writerows(rows)
    return text.getvalue()


class StatementLines:
    """The lines of one statement. Methods raise LedgerError.

    Attributes:
        sums: The totals of the rows that ``list_calls`` has yielded so far, by group.
    """

    def __init__(self, account: AccountState, rates: UsedRates) -> None:
        self._account = account
        self._rates = rates
        self._split_route = lru_cache(ROUTES_MAX)(_split_route)
        self.sums = dict[RowGroup, ChargeSums]()

    def list_calls(self, days: Days, entries: Sequence[Entry]) -> Iterator[CallLines]:
        """Yield the calls of ``days``, the late and corrected calls of other periods, and then the adjustments."""
        periods = sorted({days, *(entry.days for entry in entries)})
        yield from self._list_period(days, "call")
        for period in periods:
            if period != days:
                yield from self._list_period(period, "late call")
        # Adjustments come last, because they need the sums of all listed calls.
        for period in periods:
            yield CallLines(format_csv(self._list_adjustments(period, entries)), "", ())

    def list_prices(self, period: Days) -> Iterator[str]:
        """Yield the lines of all calls of a closed period, with their present prices."""
        names = dict[RateUse, str]()
        for batch in self._read_calls(period, _BEFORE_FIRST_BLOCK, _PRICE_TEXTS):
            for use in set(batch.uses).difference(names):
                names[use] = _format_names(self._group_of(period, use))
            places, amounts = batch.texts
            yield _join_cells(places, names, amounts, batch.uses)

    def _list_period(self, period: Days, kind: str) -> Iterator[CallLines]:
        """Yield a period's calls that no statement has billed as they are now, and add them to ``sums``.

        ``kind`` is the first cell of each line, unless the call was corrected.
        """
        # Every later statement takes the late calls of a closed period, so the latest shows how far it is billed.
        first_day, _ = period
        statements = self._account.books.statements_for(first_day)
        billed_height = max((statement.height for statement in statements), default=_BEFORE_FIRST_BLOCK)
        names = dict[RateUse, str]()
        sums = dict[RateUse, ChargeSums]()
        texts = _CALL_TEXTS.format(kind=render_sql(t"{kind}"))
        for batch in self._read_calls(period, billed_height, texts):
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
        unexplained = Counter[_Charger]()
        for entry in entries:
            if entry.days == period:
                unexplained[_Charger(self._account.members[entry.charged_by], entry.currency)] += entry.amount
        for group, sums in self.sums.items():
            if group.period == period_name:
                unexplained[_Charger(group.charged_by, group.currency)] -= sums.units
        for (charged_by, currency), units in sorted(unexplained.items()):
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
    """Parse the first column of ``_CALLS``, which is cheaper to fetch than five separate ones.

    Names may contain any separator, so the product and the destination are split by length: ``true,447,EUR,4,goldUK``
    has the product ``gold`` and the destination ``UK``.
    """
    is_incoming, digits, currency, product_length, names = joined.split(",", 4)
    product_end = int(product_length)
    return Route(is_incoming == "true", names[:product_end], digits, currency, names[product_end:])


def _format_names(group: RowGroup) -> str:
    """Return the cells with names, between two commas."""
    return format_csv([["", group.period, group.charged_by, group.destination, ""]]).removesuffix(_LINE_END)


def _join_cells(before: Sequence[str], names: dict[RateUse, str], after: Sequence[str], uses: list[RateUse]) -> str:
    """Return a line for each call: its cells in ``before``, its names, its cells in ``after``, and its rate IDs."""
    ends = [use.rate_ids + _LINE_END for use in uses]
    name_cells = map(names.__getitem__, uses)
    pieces_by_line = zip(before, name_cells, after, ends, strict=True)
    return "".join(chain.from_iterable(pieces_by_line))
