"""Checks the charge and the billed duration that the supplier's file states for each call against the rate deck.

The view ``charged`` has a row for each of their calls: ``charge`` and ``price`` in 10^-8 of the currency, ``billed_s``
and ``deck_s``, and ``is_wrong`` if either differs by more than rounding.
"""

import re
from bisect import bisect_left
from functools import partial
from statistics import StatisticsError, correlation, median
from typing import TYPE_CHECKING, Final, NamedTuple

from ledgerd.base.tables.amount_grammar import find_unit_letters
from ledgerd.base.tables.amount_sql import amount_sql
from ledgerd.base.tables.amounts import detect_decimal_separator, find_currency, read_amounts
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.sql import render_sql
from ledgerd.file_checks.calls.column_contents import FITTING_SHARE
from ledgerd.rating.decks.price_marks import ColumnMarks
from ledgerd.rating.money import CALL_PLACES, RATE_PLACES

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.calls.column_contents import Column

CHARGE: Final = "charge"
UNITS_PER_CALL_UNIT: Final = 10 ** (RATE_PLACES - CALL_PLACES)
CORRELATION_MIN: Final = 0.4
"""A column without a clear name has charges if longer calls have higher values, by this rank correlation."""
CALLS_MIN: Final = 5
SCALES: Final = (100, 1_000, 10_000, 100_000, 1_000_000)
"""Charges that are one of these multiples of the deck's price are in a smaller unit, such as cents."""
_MAY_BE_RATE: Final = re.compile(r"pri[cx]|preis|precio|prezzo|tarif", re.IGNORECASE)


class ChargeTotals(NamedTuple):
    """The supplier's charges for some of its calls. Amounts are in 10^-4 of the currency."""

    destination: str
    calls: int
    wrong: int
    """Calls whose charge or billed duration differs from the rate deck."""
    charge: int | None
    price: int
    billed_s: int | None
    deck_s: int | None


class WrongCharge(NamedTuple):
    """A call whose charge or billed duration differs from the rate deck. Amounts are in 10^-4 of the currency."""

    start_ms: int
    called: int
    destination: str
    seconds: int
    billed_s: int | None
    deck_s: int | None
    charge: int | None
    price: int | None


class SupplierCharges:
    """The charges and billed durations in the supplier's file.

    Attributes:
        columns: SQL of the columns ``charge`` and ``billed_ms`` of ``theirs_text``; empty if the file has neither.
        has_charges: the file has a column with charges.
        currency: that of the charges, if the file names one.
    """

    def __init__(self, db: DuckDBPyConnection, file: CallFile) -> None:
        """Find the columns, and add them to those of the file."""
        self._db = db
        self._file = file
        self._candidates = _find_charge_columns(file)
        self.has_charges = bool(self._candidates)
        self.currency = ""
        self.columns = {"charge": "CAST(NULL AS BIGINT)", "billed_ms": "CAST(NULL AS BIGINT)"}
        self._places = 0
        self._scale = 1
        self._odd_cells = list[str]()
        self._total: ChargeTotals | None = None
        if self._candidates:
            self._use_charges(self._candidates[0])
        used = file.talk_sources[0].column
        billed = [column for column in file.roles.named("billed") if column is not used and column.duration_formats]
        self.has_billed = bool(billed)
        if billed:
            file.columns["billed"] = billed[0]
            self.columns["billed_ms"] = billed[0].duration_formats[0].sql(f"trim({billed[0].sql})")
        if not (self.has_charges or self.has_billed):
            self.columns = {}

    def _use_charges(self, column: Column) -> None:
        self._file.columns["charge"] = column
        self._file.roles.candidates["charge"] = self._candidates
        separator = detect_decimal_separator(column.filled)
        amounts = [amount for amount in read_amounts(column.filled, separator) if amount is not None]
        self._places = max(-int(amount.as_tuple().exponent) for amount in amounts)
        stated = (cell for other in self._file.roles.named("currency") for cell in other.filled[:1])
        self.currency = next(filter(None, map(find_currency, (column.name, *stated))), "")
        # Some suppliers write what they debit as negative.
        sign = -1 if sum(amounts) < 0 else 1
        value = (
            f"{amount_sql(column.sql, separator=separator, letters=find_unit_letters(column.filled))}::DECIMAL(28, 8)"
        )
        self.columns["charge"] = f"CAST({value} * {sign * 10**RATE_PLACES} AS BIGINT)"
        # Charges that differ only in their digits have the same marks.
        shape = f"regexp_replace({column.sql}, '[1-9][0-9]*', '1', 'g')"
        shapes = column.sample.distinct(f"CASE WHEN regexp_matches({column.sql}, '[^0-9., -]') THEN {shape} END")
        if odd := list(filter(ColumnMarks.of(column.name, column.filled).contradicts, shapes)):
            is_odd = render_sql(t"{shape:sql} IN ({odd})")
            self._odd_cells = column.sample.distinct(f"CASE WHEN {is_odd} THEN {column.sql} END", 1)
            self.columns["charge"] = f"CASE WHEN NOT {is_odd} THEN {self.columns['charge']} END"

    def check(self) -> None:
        """Create the view ``charged``, after their calls were priced with details."""
        calls = "theirs JOIN theirs_text texts ON texts.rowid = theirs.row LEFT JOIN theirs_price USING (row)"
        ratio = self._db.execute(f"SELECT median(charge / price / {UNITS_PER_CALL_UNIT}) FROM {calls} WHERE price > 0")
        ((factor,),) = ratio.fetchall()
        self._scale = next((scale for scale in SCALES if 0.5 < (factor or 0) / scale < 2.5), 1)
        # Their rounding and ours may each be off by one in the last decimal.
        tolerance = max(10 ** max(RATE_PLACES - self._places, 0) // self._scale, UNITS_PER_CALL_UNIT)
        view = t"""
            CREATE VIEW charged AS
            SELECT *, coalesce(abs(charge - price) > {tolerance} OR abs(billed_s - deck_s) > 1, FALSE) AS is_wrong
            FROM (SELECT row, coalesce(start_ms, answer_ms) AS start_ms, number,
                coalesce(destination, '') AS destination, coalesce(seconds, 0) AS seconds,
                charge // {self._scale} AS charge,
                CASE WHEN answer_ms IS NULL THEN 0 ELSE price * {UNITS_PER_CALL_UNIT} END AS price,
                billed_ms // 1000 AS billed_s, CASE WHEN answer_ms IS NULL THEN 0 ELSE billed END AS deck_s
                FROM {calls:sql})
        """
        self._db.execute(render_sql(view))

    def _sums(self, destination: str, rest: str) -> list[ChargeTotals]:
        rows = self._db.execute(f"""SELECT {destination}, count(*) FILTER (seconds > 0 OR is_wrong),
            count(*) FILTER (is_wrong), round(sum(charge) / {UNITS_PER_CALL_UNIT})::BIGINT AS charges,
            coalesce(sum(price) // {UNITS_PER_CALL_UNIT}, 0)::BIGINT AS prices,
            sum(billed_s)::BIGINT, sum(deck_s)::BIGINT FROM charged {rest}""")
        return [ChargeTotals(*row) for row in rows.fetchall()]

    def total(self) -> ChargeTotals:
        """Return the totals of all their calls."""
        self._total = self._total or self._sums("''", "")[0]
        return self._total

    def by_destination(self) -> list[ChargeTotals]:
        """Return the totals of each destination with wrong charges, the largest difference first."""
        return self._sums("destination", "GROUP BY 1 HAVING bool_or(is_wrong) ORDER BY abs(charges - prices) DESC, 1")

    def wrong_calls(self, limit: int) -> list[WrongCharge]:
        """Return the calls that differ from the rate deck, the largest difference first."""
        query = t"""SELECT start_ms, number, destination, seconds, billed_s, deck_s,
            round(charge / {UNITS_PER_CALL_UNIT})::BIGINT, price // {UNITS_PER_CALL_UNIT} FROM charged WHERE is_wrong
            ORDER BY abs(charge - price) DESC, row LIMIT {limit}"""
        return [WrongCharge(*row) for row in self._db.execute(render_sql(query)).fetchall()]

    def uncompared(self) -> tuple[int, int]:
        """Return the number and the charges of their rows that are repeated, internal or unreadable, but charged."""
        rows = """SELECT row FROM theirs_twice UNION ALL SELECT row FROM theirs_excluded
            WHERE kind IN ('internal', 'inbound', 'joined')
                OR why NOT LIKE 'with neither%' AND why NOT LIKE '%number'"""
        ((count, charge),) = self._db.execute(f"""SELECT count(*), coalesce(sum(charge), 0) FROM theirs_text
            WHERE charge > 0 AND rowid IN ({rows})""").fetchall()
        return count, charge // self._scale // UNITS_PER_CALL_UNIT

    def repeated(self) -> tuple[int, int]:
        """Return the number and the charges of their rows that charge for a call again."""
        ((count, charge),) = self._db.execute("""SELECT count(*), coalesce(sum(charge), 0) FROM theirs_text
            WHERE charge > 0 AND rowid IN (SELECT row FROM theirs_twice)""").fetchall()
        return count, charge // self._scale // UNITS_PER_CALL_UNIT

    def guesses(self, currency: str) -> list[Guess]:
        """Return the guesses about the charges. currency: that of the rate deck."""
        if not self._candidates:
            return []
        column, *others = self._candidates
        file = self._file
        guesses = []
        reading = f"the charges in {file.file} are taken from {column.name}"
        if rivals := [other for other in others if other.cells != column.cells][:3]:
            alternatives = tuple(Alternative(f"they are in {c.name}", file.column_option(CHARGE, c)) for c in rivals)
            guesses.append(Guess(CHARGE, reading, alternatives, confirm=file.column_option(CHARGE, column)))
        if self._odd_cells:
            example = self._odd_cells[0]
            guesses.append(Guess(CHARGE, f"{reading}, except those in another currency or unit, such as {example}"))
        if self._scale > 1:
            evidence = f"they are about {self._scale:,} times the rate deck's prices"
            guesses.append(Guess(CHARGE, f"{reading} and divided by {self._scale:,}", evidence=evidence))
        if currency and self.currency not in {"", currency}:
            guesses.append(Guess("currency", f"{reading}, in {self.currency}, but the rate deck is in {currency}"))
        return guesses


def _find_charge_columns(file: CallFile) -> list[Column]:
    """Return the columns that may have the charge for each call, the most likely first."""
    durations = {source.column for source in file.talk_sources[:1]}
    named = [column for column in file.roles.named(CHARGE) if column not in durations]
    if CHARGE in file.own.columns:
        return list(filter(_has_amounts, named))
    talks = file.sample_durations_ms()
    named = [column for column in named if has_charges(file, column)]
    unnamed = (
        column for column in file.roles.free() if not file.roles.is_suggested(column) and column not in durations
    )
    decimals = (column for column in unnamed if any(re.search(r"[0-9][.,][0-9]{2}", cell) for cell in column.filled))
    return named or [
        c for c in decimals if _has_amounts(c) and _follows_duration(c, talks) and not _is_duration(c, talks)
    ]


def has_charges(file: CallFile, column: Column) -> bool:
    """Return whether a column whose name suggests a charge has one. A price may be that of the call or of a minute."""
    if not _has_amounts(column):
        return False
    return not _MAY_BE_RATE.search(column.name) or _follows_duration(column, file.sample_durations_ms())


def _amounts(column: Column) -> list[float | None]:
    separator = detect_decimal_separator(column.filled)
    return [None if amount is None else abs(float(amount)) for amount in read_amounts(column.cells, separator)]


def _has_amounts(column: Column) -> bool:
    amounts = [amount for amount in _amounts(column) if amount is not None]
    return any(amounts) and len(amounts) >= FITTING_SHARE * len(column.filled) and not column.is_counted_time


def _follows_duration(column: Column, talks: list[int | None]) -> bool:
    """Return whether a column's values grow with the duration, or are zero for exactly the unanswered calls."""
    rows = list(zip(talks, _amounts(column), strict=True))
    pairs = [(talk, amount) for talk, amount in rows if talk and amount]
    if len(pairs) < CALLS_MIN:
        return False
    # If short calls are billed as whole minutes, their charges do not grow.
    unanswered = [amount for talk, amount in rows if not talk]
    if set(unanswered) == {0} and len(pairs) + len(unanswered) == len(rows):
        return True
    ranks = [list(map(partial(bisect_left, sorted(values)), values)) for values in zip(*pairs, strict=True)]
    try:
        return correlation(ranks[0], ranks[1]) >= CORRELATION_MIN
    except StatisticsError:
        return False


def _is_duration(column: Column, talks: list[int | None]) -> bool:
    """Return whether a column's values are at least the minutes of the calls, as no usual charge is."""
    pairs = zip(talks, _amounts(column), strict=True)
    return median(amount * 60_000 / talk for talk, amount in pairs if talk and amount) > 0.95
