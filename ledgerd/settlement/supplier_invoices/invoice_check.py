"""Compares a supplier's invoice with our own calls, and with the supplier's call file if there is one.

Our calls are priced by the price list. The amount of each line is then compared with what its calls cost.
"""

from __future__ import annotations

import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from itertools import product
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledgerd.runtime.count_format import format_count
from ledgerd.settlement.comparison.call_file_pricing import name_option_in_hints, rate_calls
from ledgerd.settlement.comparison.comparison import Comparison
from ledgerd.settlement.prices.price_conditions import country_code_sql, local_time_sql
from ledgerd.settlement.prices.price_list_reader import PriceListReader
from ledgerd.settlement.reading.choices import Choices
from ledgerd.settlement.supplier_invoices.explanation import (
    COMMON_BILLING_STEPS,
    CallSums,
    ListedPrice,
    Reason,
    explain_lines,
    round_amount,
    round_reasons,
)
from ledgerd.settlement.supplier_invoices.invoice_file import CALLS, TOTAL, InvoiceFile, InvoiceLine, InvoiceOptions
from ledgerd.settlement.supplier_invoices.line_groups import CallGroup, LineGroup, group_lines
from ledgerd.tables.table_file import Files, TableFile, refuse_long_lines

WRONG_UNIT_FACTOR: Final = 10
RIGHT_UNIT_FACTOR: Final = 2
"""If the average calls of invoice and call file differ by more than WRONG_UNIT_FACTOR, one of them is read in the wrong
unit. In the right unit they differ by less than RIGHT_UNIT_FACTOR.
"""
LISTED_PRICES_MAX: Final = 100
"""Number of prices of a destination that are compared with the invoice's price."""
NAMES_MAX: Final = 3
"""Number of names or line numbers that are shown of a long list."""
USUAL_CALL_S: Final = (10, 1_800)
"""Lower and upper limit of a plausible average talk time."""

_CALL_REASONS: Final = {
    "only_theirs": ("calls you do not have", "{} that only the supplier has"),
    "only_ours": ("calls only you have", "{} that only you have"),
    "answered": ("answered", "{} that only one side recorded as answered"),
    "talk": ("talk", "{} that the supplier recorded with another talk time"),
    "time-out": ("talk", "{} that a timer ended on one side, because the end of the call was lost"),
    "called number": ("called number", "{} to another number"),
    "origin": ("origin", "{} whose caller is elsewhere by the supplier's records"),
    "matched": ("talk", "talk times that differ within the tolerance"),
}


@dataclass(frozen=True, slots=True)
class InvoiceCheckOptions:
    """The user's options for checking an invoice."""

    calls: Choices = field(default_factory=Choices)
    invoice: InvoiceOptions = field(default_factory=InvoiceOptions)
    period: tuple[date, date] | None = None
    """First and last day of the calls on the invoice; None: the period that the invoice names."""


class CheckedLines(NamedTuple):
    """Lines of an invoice, compared with our calls. Amounts are in 10^-4 of the currency."""

    lines: tuple[InvoiceLine, ...]
    """Empty: calls that are not on the invoice."""
    name: str
    calls: int | None
    """Number of calls on the invoice; None if it has no such number."""
    calls_ours: int
    seconds: int | None
    seconds_ours: int
    """Billed seconds by the price list."""
    amount: int
    amount_ours: int
    reasons: tuple[Reason, ...]
    """The reasons for the difference; their amounts add up to it."""

    @property
    def difference(self) -> int:
        """Return the invoice's amount less what our calls cost."""
        return self.amount - self.amount_ours


class InvoiceCheck:
    """Compares an invoice with calls. Close it to delete the temporary files.

    Attributes:
        invoice: the invoice file.
        files: our calls, or the comparison of both carriers' calls.
        lines: the invoice's lines for calls, the largest difference first.
        others: lines that are not compared: not for calls, or in another currency.
        period: first and last day of the calls that are compared; None: all calls.
        days: the days of our first and last answered call.
        currency: the currency of the compared amounts.
    """

    def __init__(
        self, invoice: Files, ours: Files, price_list: Files, theirs: Files | None, options: InvoiceCheckOptions
    ) -> None:
        """Read the files and compare them. Raises ConfigError that names the file, column or line."""
        import duckdb

        calls = options.calls
        with tempfile.TemporaryDirectory(prefix="ledger-settle-") as folder, duckdb.connect() as db:
            db.execute("SET TimeZone = 'UTC'")
            with refuse_long_lines(), name_option_in_hints("--invoice-columns"):
                self.invoice = InvoiceFile(db, invoice, Path(folder), options.invoice)
            self.files = (
                Comparison(ours, theirs, price_list, calls, has_details=True)
                if theirs
                else rate_calls(ours, price_list, calls)
            )
            try:
                self.period = options.period or self.invoice.period
                self._zone = calls.for_side("theirs").timezone or "UTC"
                self.days = self._call_days()
                self._compare(self._read_prefixes())
            except BaseException:
                self.close()
                raise

    @property
    def comparison(self) -> Comparison | None:
        """Return the comparison of both carriers' calls, None if there is no call file of the supplier."""
        return self.files if isinstance(self.files, Comparison) else None

    @property
    def title(self) -> str:
        """Return a title with the names of the invoice and the call files."""
        calls = " and ".join(Path(side.sheet.name).name for side in self.files.sides.values())
        return f"{Path(self.invoice.sheet.name).name} beside {calls}"

    def _call_days(self) -> tuple[date, date]:
        """Return the days of our first and last answered call. Raises ConfigError if none is in the period."""
        day = self._day_sql("answer_ms")
        first, last = self.files.first_row(f"SELECT min({day}), max({day}) FROM ours WHERE answer_ms IS NOT NULL")
        if first is None:
            raise ConfigError("no answered calls", where=self.files.sides["ours"].sheet.name)
        if self.period is not None and (last < self.period[0] or first > self.period[1]):
            raise ConfigError(
                "no calls from the time of the invoice",
                where=self.files.sides["ours"].sheet.name,
                expected=f"{self.period[0]} to {self.period[1]}",
                actual=f"{first} to {last}",
                hint="If the invoice is for another time, name it: --period 2026-12",
            )
        return first, last

    def _day_sql(self, milliseconds: str) -> str:
        """Return the SQL of the day of a time, in the time zone of the invoice."""
        return f"CAST(make_timestamp(({local_time_sql(milliseconds, self._zone)}) * 1000) AS DATE)"

    def close(self) -> None:
        """Delete the temporary files."""
        self.files.close()

    # -- lines and calls -----------------------------------------------------------------------------------------------

    def _compare(self, prefixes: list[tuple[str, str]]) -> None:
        """Compare the lines of the invoice with their calls. prefixes: as from ``_read_prefixes``."""
        calls = [one for side in self.files.sides for one in self._sum_calls(side, prefixes)]
        base = "theirs" if self.comparison else "ours"
        if not self.invoice.is_certain:
            sums = [call.sums for call in calls if call.side == base]
            count = max(sum(total.calls for total in sums), 1)
            averages = [self.invoice.average_talk_s(place, count) for place in range(len(self.invoice.minutes))]
            found = _choose_units([sum(one.seconds for one in sums) / count], averages)
            if found is not None:
                self.invoice.choose_minutes(found[1])
        every = self.invoice.read_lines()
        self.currency = self._choose_currency(every)
        lines, self.others = list[InvoiceLine](), list[InvoiceLine]()
        for line in every:
            if line.kind != TOTAL:
                is_compared = line.kind == CALLS and line.currency in {"", self.currency}
                (lines if is_compared else self.others).append(line)
        listed = self._read_listed_prices()
        groups = group_lines(lines, calls, filter(None, listed))
        self.lines = sorted(
            (self._compare_group(group, base, listed) for group in groups), key=lambda one: -abs(one.difference)
        )
        self.lines = [one for one in self.lines if one.lines or one.amount_ours]
        self._warn_of_wrong_units()

    def _warn_of_wrong_units(self) -> None:
        """Warn the user if the invoice has so many more or fewer minutes than our calls that a unit must be wrong."""
        both = [(line.seconds, line.seconds_ours) for line in self.lines if line.seconds and line.seconds_ours]
        invoice, ours = (sum(each) for each in zip(*both, strict=True)) if both else (1, 1)
        if not 1 / WRONG_UNIT_FACTOR < invoice / ours < WRONG_UNIT_FACTOR:
            times = f"{invoice / ours:,.0f}" if invoice > ours else f"1/{ours / invoice:,.0f}"
            where = f"{self.invoice.sheet.name} has {times} times the minutes of your calls"
            hint = "if a column is in another unit, name it so, as Duration (seconds)"
            self.invoice.notes.append(f"{where} to the same destinations: {hint}")

    def _choose_currency(self, lines: list[InvoiceLine]) -> str:
        """Return the currency of the price list, or of the invoice if the list names none.

        Raises ConfigError if no line is in the currency of the price list. If the list names none, all lines must be in
        one currency.
        """
        named = sorted({line.currency for line in lines if line.kind == CALLS and line.currency})
        wanted = self.files.price_list.currency
        if (wanted and named and wanted not in named) or (not wanted and len(named) > 1):
            raise ConfigError(
                "the invoice is not in the currency of the price list"
                if wanted
                else "an invoice in several currencies",
                where=self.invoice.sheet.name,
                expected=wanted or "one, as the price list names none",
                actual=", ".join(named),
                hint="Name the price list's currency: --currency EUR",
            )
        return wanted or next(iter(named), "")

    def _read_prefixes(self) -> list[tuple[str, str]]:
        """Return all prefixes on the invoice, each with the cell in which it is."""
        import duckdb

        cells = self.invoice.prefix_cells()
        if not cells:
            return []
        sheet = TableFile(self.invoice.sheet.name, Path(), ",", ("prefix", "rate"), -1, has_quotes=True)
        with duckdb.connect() as db, name_option_in_hints("--invoice-columns"):
            db.execute("CREATE TABLE price_list_text AS SELECT unnest($1::VARCHAR[]) AS c0, '1' AS c1", [cells])
            PriceListReader(db, sheet, {"prefix": [0], "rate": [1]}, "").load_rows()
            return [
                (cells[line], prefix)
                for line, prefix in db.execute("SELECT line, prefix FROM price_list_row").fetchall()
            ]

    def _sum_calls(self, side: str, prefixes: list[tuple[str, str]]) -> list[CallGroup]:
        """Return the totals of one carrier's answered calls by prefix on the invoice, destination, price and day."""
        db = self.files.db
        db.execute(
            """CREATE OR REPLACE TEMP TABLE invoiced AS
            SELECT unnest($1::VARCHAR[]) AS cell, unnest($2::VARCHAR[]) AS prefix""",
            [[cell for cell, _ in prefixes], [prefix for _, prefix in prefixes]],
        )
        lengths = ", ".join(str(length) for length in sorted({len(prefix) for _, prefix in prefixes})) or "0"
        time = (
            "answer_ms"
            if side == "ours" or not self.comparison
            else self.comparison.clocks.to_our_clock_sql("answer_ms")
        )
        rounded = ", ".join(
            f"sum({minimum} + (greatest(seconds - {minimum}, 0) + {step - 1}) // {step} * {step})"
            for minimum, step in COMMON_BILLING_STEPS
        )
        outcome = (
            f"(SELECT row_{side} AS row, coalesce(why, outcome) AS outcome FROM difference)"
            if self.comparison
            else ("(SELECT NULL::BIGINT AS row, '' AS outcome)")
        )
        rows = db.execute(f"""
            WITH call AS (SELECT row, CAST(number AS VARCHAR) AS digits, {self._day_sql(time)} AS day
                    FROM {side} WHERE answer_ms IS NOT NULL),
                line AS (SELECT row, arg_max(cell, length(prefix)) AS cell
                    FROM (SELECT row, left(digits, length) AS prefix FROM call, (SELECT unnest([{lengths}]) AS length))
                    JOIN invoiced USING (prefix) GROUP BY row)
            SELECT coalesce(cell, ''), coalesce(nullif(destination, ''), '+' || {country_code_sql("digits")}), rate,
                day, coalesce(d.outcome, 'matched'), count(*), sum(seconds), sum(coalesce(billed, seconds)),
                coalesce(sum(rate * billed), 0), coalesce(sum(price), 0), count(*) FILTER (price IS NULL), {rounded}
            FROM {side}_price JOIN call USING (row) LEFT JOIN line USING (row) LEFT JOIN {outcome} d USING (row)
            GROUP BY ALL""").fetchall()
        found = [CallGroup(side, row[0], row[1], row[2], row[3], row[4], _make_sums(row[5:])) for row in rows]
        return [one for one in found if self.period is None or self.period[0] <= one.day <= self.period[1]]

    # -- differences -------------------------------------------------------------------------------------------------

    def _compare_group(self, group: LineGroup, base: str, listed: Mapping[str, list[ListedPrice]]) -> CheckedLines:
        """Compare the lines of a group with our calls, and return both with the reasons for the difference.

        base: ``ours`` or ``theirs``: whose calls explain the lines. listed: prices by destination.
        """
        lines, places = group.lines, self.invoice.places
        ours, known = group.sums("ours"), group.sums(base)
        destinations = sorted({one.destination for one in group.calls})
        names = shorten_list(destinations, ", ")
        of_prefixes = f": {names}" if names else ""
        name = (
            shorten_list(list(dict.fromkeys(line.name or line.prefixes + of_prefixes for line in lines)), " / ")
            or names
        )
        amount, price = (round_amount(units, places) for units in (sum(line.amount for line in lines), ours.price))
        if not lines:
            reasons = [
                Reason(
                    "not on the invoice", -price, f"{format_count(ours.calls, 'call')} that the invoice does not have"
                )
            ]
        elif not group.is_listed:
            reasons = [Reason("no price", amount, "the price list has no destination of this name")]
        else:
            step_s = self.invoice.minutes[0].step_s if self.invoice.minutes else Decimal(0)
            prices = [price for name in destinations for price in listed.get(name, ())]
            reasons = explain_lines(lines, known, prices, step_s=step_s, decimals=places)
        if self.comparison and (lines or known.calls):
            reasons += self._explain_calls(group)
        return CheckedLines(
            tuple(lines),
            name,
            _sum_known([line.calls for line in lines]),
            ours.calls,
            _sum_known([None if line.seconds is None else round(line.seconds) for line in lines]),
            ours.billed,
            amount,
            price,
            tuple(round_reasons(reasons, amount - price, places)),
        )

    def _explain_calls(self, group: LineGroup) -> list[Reason]:
        """Return the reasons that are found by comparing the supplier's record of each call with ours."""
        reasons = []
        for outcome, (kind, text) in _CALL_REASONS.items():
            ours, theirs = group.sums("ours", outcome), group.sums("theirs", outcome)
            if theirs.price != ours.price:
                count = max(ours.calls, theirs.calls)
                reasons.append(Reason(kind, theirs.price - ours.price, text.format(format_count(count, "call"))))
        return reasons

    def _read_listed_prices(self) -> dict[str, list[ListedPrice]]:
        """Return the prices that the list has for each destination, or some of them if there are many."""
        price = "[rate::VARCHAR, condition, minimum_s::VARCHAR, increment_s::VARCHAR]"
        rows = self.files.db.execute(f"""SELECT destination, list(DISTINCT {price})[:{LISTED_PRICES_MAX}]
            FROM price_list WHERE rate IS NOT NULL GROUP BY destination""").fetchall()
        return {
            name: [ListedPrice(int(rate), condition, int(least), int(step)) for rate, condition, least, step in prices]
            for name, prices in rows
        }


def shorten_list(names: Sequence[str], between: str) -> str:
    """Return the first names of a list, separated by ``between``, and ``...`` if there are more."""
    return between.join([*names[:NAMES_MAX], *(["..."] if len(names) > NAMES_MAX else [])])


def _make_sums(row: Sequence[int]) -> CallSums:
    calls, seconds, billed, worth, price, unpriced, *rounded = map(int, row)
    return CallSums(calls, seconds, billed, worth, price, unpriced, tuple(rounded))


def _sum_known(values: list[int | None]) -> int | None:
    found = [value for value in values if value is not None]
    return sum(found) if found else None


def _choose_units(talks: list[float], minutes: list[float]) -> tuple[int, int] | None:
    """Return the index of the right unit for the talk time of calls, and for the minutes of the invoice.

    Returns None if the units need no change: the most likely ones fit, or no other ones fit.

    talks, minutes: the average talk time of a call in each possible unit, the most likely unit first.
    """

    def fit(talk: float, total: float, times: int) -> bool:
        return bool(talk and total) and 1 / times < talk / total < times and USUAL_CALL_S[0] < talk < USUAL_CALL_S[1]

    if not (talks and minutes) or fit(talks[0], minutes[0], WRONG_UNIT_FACTOR):
        return None
    near = [
        (mine + yours, mine, yours)
        for (mine, talk), (yours, total) in product(enumerate(talks), enumerate(minutes))
        if fit(talk, total, RIGHT_UNIT_FACTOR)
    ]
    return min(near)[1:] if near else None
