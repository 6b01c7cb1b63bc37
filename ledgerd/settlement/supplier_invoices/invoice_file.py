"""Reads the lines of a supplier's invoice, and finds out which are for calls and which are totals or taxes.

An invoice may have any columns, a name or prefixes for each destination, and minutes in any unit. The unit is certain
if minutes times price gives the amount; otherwise the calls decide (``choose_minutes``).
"""

from __future__ import annotations

import csv
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import ROUND_HALF_UP, Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import ConfigError
from ledgerd.settlement.money import CALL_PLACES, RATE_PLACES
from ledgerd.settlement.prices.destination_names import parse_destination_name
from ledgerd.settlement.prices.price_list_reader import detect_rate_unit
from ledgerd.settlement.supplier_invoices.column_names import INVOICE_COLUMNS
from ledgerd.tables.amounts import detect_decimal_separator, find_currency, read_amount
from ledgerd.tables.column_names import find_columns, normalize_column_name
from ledgerd.tables.duration_columns import UNIT_MS, DurationFormat, find_duration_formats
from ledgerd.tables.phone_numbers import is_phone_number
from ledgerd.tables.table_file import Files, TableFile, open_table
from ledgerd.tables.time_columns import AmbiguousDateError, mixed_time_sql

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

CALLS: Final = "calls"
TOTAL: Final = "total"
TAX: Final = "tax"
OTHER: Final = "other"
"""The kinds of lines."""
CONFIRMED_SHARE: Final = 0.8
"""The unit of the minutes is certain if minutes times price gives the amount for this share of the lines."""
AMOUNT_TOLERANCE: Final = Decimal("0.02")
"""Minutes times price may differ from the amount by this share of it."""
SUMMED_LINES_MIN: Final = 2
"""A line without a name is a total if it is the sum of at least this many lines."""
NUMBER_DIGITS: Final = 9
"""Numbers with at least this many digits are telephone numbers, which only a list of calls has."""

_TOTAL: Final = re.compile(
    r"^(?:grand|sub|net|invoice|overall)?[ -]*(?:totals?|sum|summe|gesamt\w*|zwischensumme|somme|totale|suma|итого)\b|"
    r"合计|\b(?:sub)?total$|\b(?:amount|balance) due\b|\bto pay\b",
    re.IGNORECASE,
)
_TAX: Final = re.compile(r"\b(?:vat|tax|taxes|gst|hst|mwst|ust|umsatzsteuer|tva|iva|btw|moms|usf|ндс)\b", re.IGNORECASE)
_DATE: Final = re.compile(
    r"\d{4}-\d{1,2}-\d{1,2}|\d{1,2}([./-])\d{1,2}\1\d{2,4}|\d{1,2}[ -][A-Za-z]{3,9}[ -]\d{4}|"
    r"[A-Z][a-z]{2,8} \d{1,2}, \d{4}"
)


class InvoiceLine(NamedTuple):
    """A line of an invoice. Amounts are in 10^-4 of the currency, and prices per minute in 10^-8."""

    number: int
    """Line number in the file, from 1."""
    kind: str
    """``calls``, ``total``, ``tax`` or ``other``."""
    name: str
    prefixes: str
    """The cell with the prefixes; empty if the invoice has none."""
    calls: int | None
    seconds: Decimal | None
    rate: int | None
    amount: int
    currency: str
    days: tuple[date, date] | None = None
    """First and last day of the line's calls; None: those of the whole invoice."""


class MinutesReading(NamedTuple):
    """The minutes of an invoice, read from one of its columns in one unit."""

    label: str
    """Column and unit, for the user: ``Time, in minutes``."""
    seconds: tuple[Decimal | None, ...]
    """The talk time in each row."""
    step_s: Decimal
    """The precision of the minutes."""


@dataclass(frozen=True, slots=True)
class InvoiceOptions:
    """The user's options for reading an invoice: column names by field, and the order of dates."""

    columns: dict[str, str] = field(default_factory=dict)
    dates: str = ""


class InvoiceFile:
    """A supplier's invoice, and which of its columns have the destination, the amount and other fields.

    Attributes:
        minutes: the minutes as read from each possible column in each possible unit, the most likely first.
        is_certain: the invoice's own prices confirm the first of ``minutes``.
        period: first and last day that the invoice names, None if it names none.
        places: number of decimals of the amounts.
        notes: possible problems, one sentence each.
    """

    def __init__(self, db: DuckDBPyConnection, files: Files, folder: Path, options: InvoiceOptions) -> None:
        """Read the invoice. Raises ConfigError if it has no names or no amounts."""
        self._db, self._options = db, options
        self.sheet = open_table(files, INVOICE_COLUMNS, folder, options.columns.values())
        found = find_columns(self.sheet.names, INVOICE_COLUMNS, options.columns, self.sheet.name)
        self._rows = [row for sheet in (self.sheet, *self.sheet.others) for row in _read_rows(sheet, self.sheet.names)]
        if not self._rows:
            raise ConfigError("no lines with an amount", where=self.sheet.name)
        self.notes: list[str] = []
        self._columns: dict[str, int] = {}
        self._choose_columns(found)
        self._amounts = self._read_numbers("amount")
        self.places = max((-_exponent(each) for each in self._amounts if each is not None), default=2)
        self.places = min(max(self.places, 2), CALL_PLACES)
        self._rates = self._read_rates()
        self.minutes = self._read_minutes(found.get("talk", []))
        self.is_certain = bool(self.minutes) and self._is_confirmed_by_prices(self.minutes[0])
        self._days = self._read_days()
        self.period = self._find_period()

    # -- columns -----------------------------------------------------------------------------------------------------

    def _column_cells(self, column: int) -> list[str]:
        return [cells[column] for _, cells in self._rows]

    def _choose_columns(self, candidates: dict[str, list[int]]) -> None:
        """Choose a column for each field, such as ``amount``: the first one whose cells fit."""
        named = {fact for fact in self._options.columns if fact in candidates}
        for fact in sorted(candidates, key=lambda fact: (fact not in named, fact == "rate")):
            for place in candidates[fact]:
                sample = [cell for cell in self._column_cells(place) if cell]
                is_free = place not in self._columns.values() or fact in named
                if fact != "talk" and is_free and sample and _cells_fit(fact, sample):
                    self._columns[fact] = place
                    break
        names = ", ".join(filter(None, self.sheet.names))
        if "amount" not in self._columns:
            hint = "Name it: --invoice-columns amount=NAME"
            raise ConfigError("no column with amounts", where=self.sheet.name, actual=names[:400], hint=hint)
        if self._columns.keys().isdisjoint({"destination", "prefix"}):
            places = [*candidates.get("destination", ()), *candidates.get("prefix", ())]
            is_of_calls = any(_are_phone_numbers(self._column_cells(place)) for place in places)
            hint = "Is this the supplier's list of calls? Name it with --theirs" if is_of_calls else ""
            raise ConfigError(
                "no column with destinations",
                where=self.sheet.name,
                expected="names or prefixes",
                actual=names[:400],
                hint=hint or "Name it: --invoice-columns destination=NAME",
            )
        self._countries = [
            place for place in candidates.get("destination", ()) if place != self._columns.get("destination")
        ]

    def _read_numbers(self, fact: str) -> list[Decimal | None]:
        if fact not in self._columns:
            return [None] * len(self._rows)
        cells = self._column_cells(self._columns[fact])
        separator = detect_decimal_separator(cells)
        return [read_amount(cell, separator) for cell in cells]

    def _price_unit(self, fact: str) -> tuple[int, int]:
        place = self._columns[fact]
        sample = [cell for cell in self._column_cells(place) if cell]
        unit = detect_rate_unit(self.sheet.names[place], sample)
        return 60 // (unit.seconds or 60), 100 if unit.is_in_cents else 1

    def _read_rates(self) -> list[int | None]:
        """Return the price per minute in each row, in 10^-8 of the currency."""
        if "rate" not in self._columns:
            return [None] * len(self._rows)
        minute, cents = self._price_unit("rate")
        return [
            None if each is None else _to_units(each * minute / cents, RATE_PLACES)
            for each in self._read_numbers("rate")
        ]

    # -- minutes -----------------------------------------------------------------------------------------------------

    def _read_minutes(self, columns: Sequence[int]) -> list[MinutesReading]:
        """Return the minutes as read from each possible column in each possible unit, the most likely first.

        The most likely are those that agree with the invoice's prices.
        """
        found = []
        for place in columns:
            if place in self._columns.values():
                continue
            cells = self._column_cells(place)
            separator = detect_decimal_separator(cells)
            plain = [cell if (number := read_amount(cell, separator)) is None else f"{number:f}" for cell in cells]
            sample = [cell.lstrip("-") for cell in plain if cell]
            forms = find_duration_formats(sample, self.sheet.names[place]) if sample else []
            found += [self._read_minutes_as(plain, form, self.sheet.names[place]) for form in forms]
        return sorted(found, key=lambda one: not self._is_confirmed_by_prices(one))

    def _read_minutes_as(self, cells: Sequence[str], form: DurationFormat, name: str) -> MinutesReading:
        rows = self._db.execute(
            f"SELECT {form.sql('cell')} FROM (SELECT unnest($1::VARCHAR[]) AS cell)",
            [[cell.lstrip("-") for cell in cells]],
        ).fetchall()
        decimals = max((len(cell.partition(".")[2]) for cell in cells if ":" not in cell), default=0)
        unit_s = Decimal(str(UNIT_MS.get(form.unit, 60_000 if form.unit == "hours:minutes" else 1000))) / 1000
        seconds = [
            None if not cell or ms is None else Decimal(-ms if cell.startswith("-") else ms) / 1000
            for cell, (ms,) in zip(cells, rows, strict=True)
        ]
        return MinutesReading(f"{name}, in {form.unit}", tuple(seconds), max(unit_s / 10**decimals, Decimal(1)))

    def _is_confirmed_by_prices(self, minutes: MinutesReading) -> bool:
        """Return whether minutes times price gives the amount of most lines."""
        cents = self._price_unit("amount")[1]
        lines = [
            (seconds / 60 * rate / 10**RATE_PLACES, amount / cents)
            for seconds, rate, amount in zip(minutes.seconds, self._rates, self._amounts, strict=True)
            if seconds and rate and amount
        ]
        fitting = sum(abs(made - amount) <= abs(amount) * AMOUNT_TOLERANCE + Decimal("0.01") for made, amount in lines)
        return bool(lines) and fitting >= CONFIRMED_SHARE * len(lines)

    def average_talk_s(self, index: int, calls: int) -> float:
        """Return the average talk time of a call in seconds, if ``minutes[index]`` has the right column and unit.

        calls: number of calls, used if the invoice has no such number.
        """
        total, count, code = Decimal(0), Decimal(0), self._columns.get("prefix")
        for (_, cells), seconds, number in zip(
            self._rows, self.minutes[index].seconds, self._read_numbers("calls"), strict=True
        ):
            name = self._destination_name(cells) or (cells[code] if code is not None else "")
            if seconds and name and not _TOTAL.search(name):
                total, count = total + seconds, count + (number or 0)
        return float(total / (count or calls))

    def choose_minutes(self, index: int) -> None:
        """Move ``minutes[index]`` to the front of ``minutes``, so that this column and unit are used."""
        self.minutes.insert(0, self.minutes.pop(index))

    # -- days --------------------------------------------------------------------------------------------------------

    def _parse_days(self, texts: Sequence[str], where: str) -> list[date | None]:
        time = mixed_time_sql([text for text in texts if text], where, self._options.dates)("cell")
        query = f"SELECT {time} FROM (SELECT unnest($1::VARCHAR[]) AS cell)"
        found = self._db.execute(query, [list(texts)]).fetchall()
        return [None if ms is None else datetime.fromtimestamp(ms / 1000, UTC).date() for (ms,) in found]

    def _read_days(self) -> list[tuple[date, date] | None]:
        """Return the first and the last day of the calls in each row, None if the row does not have them."""
        if not {"valid_from", "valid_to"} <= self._columns.keys():
            return [None] * len(self._rows)
        first, last = (self._column_cells(self._columns[fact]) for fact in ("valid_from", "valid_to"))
        # Read both columns together: the last days of months show whether the month comes first.
        days = self._parse_days([*first, *last], self.sheet.name)
        pairs = zip(days[: len(first)], days[len(first) :], strict=True)
        return [(start, end) if start and end and start <= end else None for start, end in pairs]

    def _find_period(self) -> tuple[date, date] | None:
        """Return the first and the last day of the invoice, from its lines or from the text above them."""
        if spans := [span for span in self._days if span]:
            return min(first for first, _ in spans), max(last for _, last in spans)
        for line in self.sheet.above:
            texts = [match[0] for match in _DATE.finditer(line)]
            if len(texts) != 2:
                continue
            try:
                first, last = self._parse_days(texts, self.sheet.name)
            except AmbiguousDateError:
                continue
            if first and last and first < last:
                return first, last
        return None

    # -- lines -------------------------------------------------------------------------------------------------------

    def prefix_cells(self) -> list[str]:
        """Return all different cells of the column with prefixes."""
        return sorted(set(self._column_cells(self._columns["prefix"])) - {""}) if "prefix" in self._columns else []

    def read_lines(self) -> list[InvoiceLine]:
        """Return all lines with an amount. Raises ConfigError if there is none."""
        cents, calls = self._price_unit("amount")[1], self._read_numbers("calls")
        money = self._columns.get("currency")
        heading = find_currency(self.sheet.names[self._columns["amount"]])
        seconds = self.minutes[0].seconds if self.minutes else (None,) * len(self._rows)
        lines, unread = list[InvoiceLine](), list[int]()
        for place, (number, cells) in enumerate(self._rows):
            amount, text = self._amounts[place], cells[self._columns["amount"]]
            if amount is None:
                unread += [number] if re.search("[0-9]", text) else []
                continue
            currency = find_currency(cells[money]) if money is not None else find_currency(text)
            count = calls[place]
            line = InvoiceLine(
                number,
                CALLS,
                self._destination_name(cells),
                cells[self._columns["prefix"]] if "prefix" in self._columns else "",
                None if count is None else int(count),
                seconds[place],
                self._rates[place],
                _to_units(amount / cents, CALL_PLACES),
                currency or heading,
                self._days[place],
            )
            lines.append(line._replace(kind=self._line_kind(line)))
        if unread:
            self.notes.append(f"{self.sheet.name}: no amount can be read in line {', '.join(map(str, unread[:5]))}")
        if not lines:
            raise ConfigError("no lines with an amount", where=self.sheet.name)
        return self._mark_totals(lines)

    def _destination_name(self, cells: Sequence[str]) -> str:
        """Return the name of a row's destination, with the country if that is in another column."""
        name = cells[self._columns["destination"]] if "destination" in self._columns else ""
        if name and not parse_destination_name(name).countries:
            country = next(
                (cells[place] for place in self._countries if parse_destination_name(cells[place]).countries), ""
            )
            return f"{country} {name}".strip()
        return name

    def _line_kind(self, line: InvoiceLine) -> str:
        if _TOTAL.search(line.name):
            return TOTAL
        if _TAX.search(line.name):
            return TAX
        has_usage = "calls" in self._columns or self.minutes
        if line.prefixes or not has_usage or line.seconds or line.calls:
            return CALLS if line.name or line.prefixes else OTHER
        # A line without minutes and calls may still be a credit for calls.
        return CALLS if line.amount <= 0 and parse_destination_name(line.name).countries else OTHER

    def _mark_totals(self, lines: list[InvoiceLine]) -> list[InvoiceLine]:
        """Find totals that have no name, or the name of a country, and return the lines with their kinds corrected.

        This also adds a note for each total that is not the sum of the lines above.
        """
        found, sums, places = list[InvoiceLine](), [(0, Decimal(0))], {0: 0}
        for line in lines:
            amount, seconds = sums[-1]
            first = places.get(amount - line.amount, len(sums))
            is_sum = len(sums) - 1 - first >= SUMMED_LINES_MIN and line.seconds in {None, seconds - sums[first][1]}
            if is_sum and line.amount and line.rate is None and not line.prefixes:
                line = line._replace(kind=TOTAL)  # noqa: PLW2901 - what the loop goes on with
            found.append(line)
            if line.kind == TOTAL:
                if not _is_sum(line, [each for each, _ in sums]):
                    where = f"{self.sheet.name}, line {line.number}"
                    self.notes.append(f"{where}: {line.name or 'a total'} is not the sum of the lines above")
                continue
            sums.append((amount + line.amount, seconds + (line.seconds or 0)))
            places[sums[-1][0]] = len(sums) - 1
        return found

    def describe_invoice_columns(self) -> str:
        """Return a sentence for the user that says which columns were used."""
        words = {"valid_from": "from", "valid_to": "to", "rate": "price a minute"}
        parts = [f"{words.get(fact, fact)} = {self.sheet.names[place]}" for fact, place in self._columns.items()]
        parts += [f"minutes = {self.minutes[0].label}"] if self.minutes else ["no minutes"]
        return "; ".join([f"{Path(self.sheet.name).name}: {', '.join(parts)}", *self.sheet.describe_parts()])


def _read_rows(sheet: TableFile, names: Sequence[str]) -> list[tuple[int, list[str]]]:
    """Return the line number and the cells of each row. The cells are in the order of ``names``."""
    own, wanted = [normalize_column_name(name) for name in sheet.names], [normalize_column_name(name) for name in names]
    places = [own.index(name) if name in own else place for place, name in enumerate(wanted)]
    rows = []
    with sheet.path.open(encoding="utf-8-sig", errors="replace", newline="") as text:
        reader = csv.reader(text, delimiter=sheet.delimiter)
        for cells in reader:
            if reader.line_num <= sheet.head_lines or not any(map(str.strip, cells)):
                continue
            padded = [cell.strip() for cell in cells] + [""] * len(names)
            rows.append((reader.line_num, [padded[place] for place in places]))
    return rows


def _cells_fit(fact: str, sample: Sequence[str]) -> bool:
    """Return whether the cells of a column fit a field, such as ``amount``."""
    separator = detect_decimal_separator(sample)
    numbers = sum(read_amount(cell, separator) is not None for cell in sample)
    if fact == "prefix":
        return sum(bool(re.search("[0-9]", cell)) for cell in sample) > len(sample) / 2 and not _are_phone_numbers(
            sample
        )
    if fact == "destination":
        return sum(any(map(str.isalpha, cell)) for cell in sample) > len(sample) / 2 and not _are_phone_numbers(sample)
    if fact in {"valid_from", "valid_to"}:
        return sum(bool(_DATE.match(cell)) for cell in sample) > len(sample) / 2
    return fact == "currency" or numbers > len(sample) / 2


def _are_phone_numbers(cells: Sequence[str]) -> bool:
    """Return whether most cells are telephone numbers."""
    found = [cell for cell in cells if is_phone_number(cell) and sum(map(str.isdigit, cell)) >= NUMBER_DIGITS]
    return len(found) > len(list(filter(None, cells))) / 2 and not any("-" in cell or "," in cell for cell in found)


def _is_sum(line: InvoiceLine, sums: Sequence[int]) -> bool:
    """Return whether a total is the sum of the lines directly above it, except for rounding.

    sums: the running total after each line, from 0.
    """
    return any(abs(sums[-1] - first - line.amount) <= 50 * (len(sums) - place) for place, first in enumerate(sums))


def _exponent(value: Decimal) -> int:
    exponent = value.normalize().as_tuple().exponent
    return exponent if isinstance(exponent, int) else 0


def _to_units(value: Decimal, decimals: int) -> int:
    return int(value.scaleb(decimals).quantize(Decimal(1), ROUND_HALF_UP))
