"""Turns the rows of a table on a supplier's invoice into lines, and decides which of them are for calls.

Only charges for calls can be compared with our records, but the same table also has rentals, messages, tax and totals.
``InvoiceColumns`` says which column has what, ``line_kinds`` knows the words, and ``InvoiceFile`` combines the tables.

Terms:

- A *row* is cells of text. A *line* is a row that has an amount, or should have one. Other rows may be *headings*.
- A line's *kind* is what it charges for. ``CALLS`` are normally the outbound calls, which we sent to the supplier.
- A line is *placed* if it says where its calls went: by a country, or by a *prefix*, the first digits of the numbers.
- A *connection fee* is charged once for each call, on top of its minutes.
- A line is *doubtful* if its kind is only a guess, about which the user may be asked.

``read_lines`` parses each row, follows the headings, and gives each readable line the first kind that applies:

1. It is a total, by its name or because it is a country's sum of the lines below.
2. The user has excluded or included it.
3. It is a connection fee, and steps 4 and 5 say nothing more specific than "other charges".
4. A cell gives another direction or unit, such as ``In`` or ``MB`` (``_kind_by_cells``).
5. Its words or its heading name something else, such as ``SMS`` or ``Incoming calls`` (``_kind_by_words``). A word for
   tax, a payment or a service does not count in the name of one of the deck's destinations.
6. Its figures look like those of calls, or do not (``_kind_by_figures``).

Example::

    Item,Qty,Amount
    France,20.5,8.20
    Italy local number,10,9.00

``Qty`` is read as minutes, but may count anything. The first line is placed, and is for calls. The second is placed
too, but its words and its whole quantity show that it rents out ten telephone numbers.

Invariants:

- An amount with digits that cannot be read gives an ``UNREADABLE`` line, unless it is a date. If the amount
  is a sum of columns, the readable ones count, and ``damaged_cells`` reports the others.
- ``_rows``, ``_cells`` and the figures of every column share one index. A line has its row's ``part`` and ``number``.
- ``read_lines`` stores nothing, because ``LineCheck`` may change ``minutes`` and call it again.

Tests:

- tests/ledgerd/file_checks/invoices/test_invoice_file.py has the kinds and names of lines, including the example.
- tests/ledgerd/file_checks/invoices/test_fees_and_tax.py has connection fees and columns of tax.
- tests/ledgerd/file_checks/invoices/test_whole_invoices.py has damaged figures and the days of lines.
"""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import date
from decimal import ROUND_HALF_UP, Decimal
from functools import cache
from itertools import chain
from typing import Final, NamedTuple

from ledger.errors import InputError
from ledgerd.base.tables.amounts import CURRENCY, find_currency
from ledgerd.base.tables.file_reading import ColumnReading
from ledgerd.file_checks.invoices import line_kinds
from ledgerd.file_checks.invoices.billing_period import Period, WrittenDate, excludes_last_day, find_dates
from ledgerd.file_checks.invoices.columns import InvoiceColumns, MinutesReading
from ledgerd.file_checks.invoices.deck_facts import DeckFacts
from ledgerd.file_checks.invoices.document import Row, Section
from ledgerd.file_checks.invoices.line_kinds import CALLS, INBOUND, OTHER, TOTAL, UNREADABLE
from ledgerd.file_checks.invoices.unused_columns import UnusedColumns
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.decks.destination_names import MOBILE, country_of_code, parse_destination_name
from ledgerd.rating.money import CALL_PLACES, RATE_PLACES

HEADING_WORDS_MAX: Final = 8
"""A longer line without figures is a sentence, and no heading."""
COUNTRY_ROWS_MAX: Final = 30
"""A country's total and the lines that it sums are looked for within this many rows."""
HALF_CENT: Final = 50
"""Rounding may have changed a line's amount by this much, in 10^-4 of the currency."""
_TIME_UNIT: Final = re.compile(r"min(?:s|ut\w*)?\.?|se[ck](?:s|onds?|unden)?\.?", re.IGNORECASE)
_STRAY_LETTER: Final = re.compile(r"[-(€$£0-9.,:]*([^\W\d_])(?!\$)[-0-9.,:]*[ )€$£]*")
"""Matches a figure with exactly one letter, and captures the letter."""
_UNIT_LETTERS: Final = "hmspc"
"""These letters may stand for hours, minutes, seconds, pence and cents."""
_INBOUND_CELLS: Final = frozenset({"in", "i"})
_LABELS: Final = {"valid_from": "from", "valid_to": "to", "number": "telephone number"}


class _Headings(NamedTuple):
    """What the headings above a line say about it. A field is empty if they say nothing."""

    country: str = ""
    """The heading ``Germany`` gives this country to the lines ``Fixed`` and ``Mobile`` below it."""
    kind: str = ""
    """The heading ``Incoming calls`` gives this kind to the lines below it."""


class InvoiceLine(NamedTuple):
    """A line of an invoice. Amounts are in 10^-4 of the currency, and rates per minute in 10^-8."""

    number: int
    """The row's position in its file or sheet, from 1. See ``Row.number``."""
    kind: str
    """One of the kinds in ``line_kinds``."""
    name: str
    prefixes: str
    """The cell with the prefixes; empty if the invoice has none."""
    calls: int | None
    seconds: Decimal | None
    rate: int | None
    amount: int
    currency: str
    days: tuple[date, date] | None = None
    """The first and last day of the line's calls, or None if they are those of the whole invoice."""
    party: str = ""
    """The telephone number from or to which the calls were made."""
    part: str = ""
    """The page, sheet or file that has the line, if the invoice has several."""
    is_doubtful: bool = False
    """Nothing on the line shows for certain whether it is for calls."""
    is_fee: bool = False
    """It has only the connection fees of calls, whose minutes are on other lines."""

    @property
    def label(self) -> str:
        """Return what the line is for: its name, number and days."""
        days = " to ".join(dict.fromkeys(map(str, self.days or ())))
        return ", ".join(filter(None, (self.name or self.prefixes, self.party, days))) or f"line {self.number}"


def as_fee_line(line: InvoiceLine, text: str, quantity: int | None) -> InvoiceLine | None:
    """Return a line without a duration as one for connection fees; None if its text does not suggest that."""
    if not line_kinds.names_connection_fee(text):
        return None
    is_placed = bool(line.prefixes or parse_destination_name(line.name).countries)
    # "Germany - connection fee" and "Call set-up charges" are for calls, but "Trunk set-up fee" is not.
    is_certain = is_placed or (line.calls or 0) > 1 or line_kinds.is_fee_per_call(text)
    is_repeated = (quantity or 0) > 1
    fee = line._replace(is_fee=True, seconds=None, rate=None, calls=line.calls or quantity)
    if is_certain or is_repeated:
        return fee._replace(kind=CALLS, is_doubtful=not is_certain)
    # A single set-up fee is for a service. A connection fee may be that too, or the sum for all calls.
    return fee._replace(kind=OTHER, is_doubtful=bool(line.amount) and not re.search("set.?up", text, re.IGNORECASE))


class InvoiceTable:
    """The sections of an invoice that have the same header.

    Attributes:
        columns: which column has what.
        minutes: the reading of the durations that is used; None if there are none.
        places: the number of decimals of the amounts.
        dollar: the currency that a plain ``$`` stands for.
        is_negated: charges are written as negative amounts.
        money_rows: the numbers of the rows whose amount is written with cents.
    """

    def __init__(
        self, sections: Sequence[Section], choices: Choices, where: str, calls: Period, deck: DeckFacts
    ) -> None:
        """Choose the columns. calls: the time of our calls, by which ambiguous dates are read. Raises InputError."""
        self._choices = choices
        self._where = where
        self._calls = calls
        self._deck = deck
        self._rows = [row for section in sections for row in section.rows]
        self._titles = {id(section.rows[0]): section.title for section in sections}
        """The title above each section, by the ``id`` of the section's first row."""

        # Pad the header and all rows to one width.
        width = max(len(sections[0].names), *(len(row.cells) for row in self._rows))
        names = [*sections[0].names, *[""] * width][:width]
        self.names = tuple(name or f"column {number}" for number, name in enumerate(names, 1))
        self.dollar = deck.dollar_under(self.names)
        self.has_header = bool(sections[0].names)
        self._cells = [[*row.cells, *[""] * (width - len(row.cells))] for row in self._rows]
        self.columns = InvoiceColumns(self.names, self._cells, choices.invoice_columns, where)
        self._align_totals()
        self.minutes: MinutesReading | None = next(iter(self.columns.minutes), None)

        # Find the sign, the unit and the precision of the amounts.
        amounts = [amount.normalize() for amount in self._numbers("amount") if amount]
        # An account statement writes charges as negative amounts; a credit note says what it is.
        is_credit_note = any(line_kinds.mentions_credit(row.text) for row in self._rows[:1]) or any(
            map(line_kinds.mentions_credit, self._titles.values())
        )
        is_mostly_negative = len(amounts) > 2 and sum(amount < 0 for amount in amounts) > 0.8 * len(amounts)
        self.is_negated = is_mostly_negative and not is_credit_note
        self._divisor = self.columns.amount_divisor(self.columns.chosen["amount"]) * (-1 if self.is_negated else 1)
        decimals = max((-int(amount.as_tuple().exponent) for amount in amounts), default=0)
        is_in_cents = abs(self._divisor) > 1
        if is_in_cents:
            decimals += 2
        self.places = min(max(decimals, 2), CALL_PLACES)
        self.money_rows = {
            row.number for at, row in enumerate(self._rows) if re.search(r"[.,][0-9]", self._cell(at, "amount"))
        }
        self._counts_outbound_only = choices.direction not in {"inbound", "all"}
        self._find_label_columns()

    def _find_label_columns(self) -> None:
        """Find the columns whose words may show a line's kind, and among them those of units and of directions."""
        self._labels: list[int] = []
        self._units: list[int] = []
        self._directions: list[int] = []
        for column in self.columns.labels:
            values = {cells[column] for cells in self._cells if cells[column]}
            # A column that is the same in all rows, such as the customer's name, says nothing about any of them.
            if len(values) <= 1:
                continue
            self._labels.append(column)
            if any(map(_TIME_UNIT.fullmatch, values)):
                self._units.append(column)
            if any(value.lower() in {"out", "o", "outbound"} for value in values):
                self._directions.append(column)

    def _align_totals(self) -> None:
        """Move the amount of a total or a tax to the column of amounts if it stands under one without figures.

        Below ``Destination,Minutes,Unit price,Amount,VAT``, the row ``Total,,,,16.80`` has it among the tax rates.
        """
        amount_column = self.columns.chosen["amount"]
        has_figures = cache(self.columns.has_figures)
        for row, cells in zip(self._rows, self._cells, strict=True):
            filled = [at for at, cell in enumerate(cells) if cell]
            if len(filled) != 2:
                continue
            label_column, figure_column = filled
            is_figure_further_right = figure_column > amount_column and figure_column in row.numbers
            if not is_figure_further_right or has_figures(figure_column):
                continue
            label = cells[label_column]
            figure = cells[figure_column]
            is_sum = line_kinds.is_total(label) or line_kinds.kind_by_words(label) == line_kinds.TAX
            if is_sum and "%" not in figure and amount_column > 0:
                cells[:] = [""] * len(cells)
                cells[self.columns.chosen.get("destination", 0)] = label
                cells[amount_column] = figure
        self.columns.numbers.cache_clear()

    def _numbers(self, field: str) -> Sequence[Decimal | None]:
        if field == "amount":
            return self.columns.amounts()
        column = self.columns.chosen.get(field)
        if column is None:
            return [None] * len(self._rows)
        return self.columns.money(column) if field == "rate" else self.columns.numbers(column)

    def _cell(self, index: int, field: str) -> str:
        return self._cells[index][self.columns.chosen[field]] if field in self.columns.chosen else ""

    def seconds_by_row(self, reading: MinutesReading) -> dict[tuple[str, int], float]:
        """Return the seconds in each row, by its part and number."""
        return {
            (row.part, row.number): float(seconds or 0)
            for row, seconds in zip(self._rows, reading.seconds, strict=True)
        }

    def unused_columns(self, lines: Sequence[InvoiceLine]) -> UnusedColumns:
        """Return the columns of amounts that are not read, as far as they concern the lines for calls."""
        calls = {(line.part, line.number) for line in lines if line.kind == CALLS}
        rows = [at for at, row in enumerate(self._rows) if (row.part, row.number) in calls]
        tax = sum(line.amount for line in lines if line.kind == line_kinds.TAX) / 10**CALL_PLACES
        return UnusedColumns(self.columns, self.minutes, rows, tax)

    def tax_column_line(self) -> InvoiceLine | None:
        """Return the sum of a column of tax as a line; None if there is no such column."""
        items = [at for at, cells in enumerate(self._cells) if not any(map(line_kinds.is_total, cells))]
        for name, figures in self._tax_columns():
            taxed = [at for at in items if figures[at]]
            if taxed:
                row = self._rows[taxed[-1]]
                tax = sum((figures[at] or Decimal(0) for at in taxed), Decimal(0))
                return InvoiceLine(
                    number=row.number,
                    kind=line_kinds.TAX,
                    name=name,
                    prefixes="",
                    calls=None,
                    seconds=None,
                    rate=None,
                    amount=_to_units(tax, CALL_PLACES),
                    currency="",
                    part=row.part,
                )
        return None

    def _tax_columns(self) -> Iterator[tuple[str, list[Decimal | None]]]:
        """Yield the tax of each row: what a column of gross amounts adds, or else a column that is named as tax."""
        if (gross_column := self.columns.find_gross_amounts()) is not None:
            pairs = zip(self.columns.numbers(gross_column), self.columns.amounts(), strict=True)
            yield "Tax", [gross - net if gross and net else None for gross, net in pairs]
        for column, name in enumerate(self.names):
            if line_kinds.kind_by_words(name) == line_kinds.TAX and column not in self.columns.chosen.values():
                rows = zip(self.columns.numbers(column), self._cells, strict=True)
                yield name, [None if "%" in cells[column] else tax for tax, cells in rows]

    def damaged_cells(self) -> list[tuple[str, int]]:
        """Return figures with a stray letter, such as ``12.3O``, and the unreadable terms of sums, with their rows."""
        fields = ("amount", "rate", "calls", "talk")
        columns = {column for field, column in self.columns.chosen.items() if field in fields}
        columns |= {reading.column for reading in self.columns.minutes}
        for field in fields:
            columns.update(column for column in range(len(self.names)) if self.columns.is_named(field, column))
        damaged = []
        for column in sorted(columns):
            figures = [(row, cells[column]) for row, cells in zip(self._rows, self._cells, strict=True)]
            figures = [(row, cell) for row, cell in figures if re.search("[0-9]", cell) or len(cell) == 1]
            # A letter that other figures have too is a unit.
            letters = Counter(letter for _, cell in figures for letter in set(cell))
            for row, cell in figures:
                match = _STRAY_LETTER.fullmatch(CURRENCY.sub("", cell).strip())
                is_unit = match and (letters[match[1]] > 1 or (len(figures) == 1 and cell[-1] in _UNIT_LETTERS))
                # Without a header, this may be the number of an invoice or an account.
                is_figure = sum(map(bool, row.cells)) > 1 and (self.has_header or bool(re.search("[.,:]", cell)))
                if match and is_figure and not is_unit:
                    damaged.append((cell, row.number))
        return list(dict.fromkeys([*damaged, *self._unreadable_terms()]))

    def _unreadable_terms(self) -> Iterator[tuple[str, int]]:
        """Yield the cells that a sum of columns lacks, such as ``#REF!`` under ``Off-peak charge``."""
        further_terms = [*self.columns.added_amounts, *self.columns.deducted_amounts]
        if not further_terms:
            return
        for column in (self.columns.chosen["amount"], *further_terms):
            for row, cells, amount in zip(self._rows, self._cells, self.columns.money(column), strict=True):
                if amount is not None:
                    continue
                cell = cells[column]
                # A label such as "VAT 20 %" may stand in any column.
                is_label = re.search(r"[^\W\d]{3}|%", CURRENCY.sub("", cell)) or find_dates(cell)
                if cell.startswith("#") or (re.search("[0-9]", cell) and not is_label):
                    yield cell, row.number

    def describe_columns(self) -> tuple[ColumnReading, ...]:
        """Return which columns were read."""
        rivals = {"amount": tuple(self.names[column] for column in self.columns.rival_amounts)}
        terms = self.columns.amount_terms()[1:]
        added = {"amount": ", ".join(f"{'plus' if sign > 0 else 'less'} {name}" for name, sign in terms)}
        readings = [
            ColumnReading(
                field, _LABELS.get(field, field), self.names[column], added.get(field, ""), rivals.get(field, ())
            )
            for field, column in sorted(self.columns.chosen.items(), key=lambda pair: pair[1])
        ]
        if self.minutes:
            others = {self.names[other.column] for other in self.columns.minutes} - {self.names[self.minutes.column]}
            name = self.names[self.minutes.column]
            unit = f"in {self.minutes.unit}"
            readings.append(ColumnReading("talk", "duration", name, unit, tuple(sorted(others))))
        return tuple(readings)

    # -- lines ---------------------------------------------------------------------------------------------------------

    def read_lines(self) -> list[InvoiceLine]:
        """Return the lines that have an amount, or should have one."""
        lines = list[InvoiceLine]()
        headings = _Headings()
        parsed = list(self._parse_rows())
        for index, (row, line) in enumerate(zip(self._rows, parsed, strict=True)):
            if id(row) in self._titles:
                headings = self._headings_at_section(row, headings)
            if line is None:
                headings = self._headings_after_text(row.text, headings)
            elif _is_country(line.name) and _is_heading_with_total(line, parsed[index + 1 : index + COUNTRY_ROWS_MAX]):
                headings = headings._replace(country=line.name)
                lines.append(line._replace(kind=TOTAL))
            else:
                classified = line if line.kind else self._classify(line, self._cells[index], headings)
                lines.append(classified)
                # A total ends what a heading began, unless it may be the total of only one country.
                if classified.kind == TOTAL and not headings.country:
                    headings = _Headings()

        if self.minutes is None and any(line.kind == CALLS and not line.is_doubtful for line in lines):
            # Beside lines that are clearly for calls, those that say nothing of calls probably are not.
            return [
                line._replace(kind=OTHER) if line.is_doubtful and not line_kinds.may_be_inbound(line.name) else line
                for line in lines
            ]
        return lines

    def _headings_at_section(self, first_row: Row, above: _Headings) -> _Headings:
        """Return the headings that apply below a header."""
        title = self._titles[id(first_row)]
        # The header is repeated on each page; a title above it begins something new.
        is_continued = first_row.part.startswith("page") and not title
        kind = self._heading_kind(title) or (above.kind if is_continued else "")
        return _Headings(country=title if _is_country(title) else above.country, kind=kind)

    def _headings_after_text(self, text: str, above: _Headings) -> _Headings:
        """Return the headings that apply below a row without an amount."""
        if _is_country(text):
            return above._replace(country=text)
        kind = self._heading_kind(text)
        is_heading = len(text.split()) <= HEADING_WORDS_MAX and (kind or line_kinds.mentions_calls(text))
        return _Headings(kind=kind) if is_heading else above

    def _heading_kind(self, text: str) -> str:
        """Return the kind that a heading gives to all lines below it; empty if some may be for outbound calls."""
        kind = line_kinds.kind_by_words(text) if len(text.split()) <= HEADING_WORDS_MAX and ":" not in text[:-1] else ""
        is_mixed = re.search(r"outbound|outgoing|\band\b|&", text, re.IGNORECASE)
        is_for_calls = kind == OTHER and line_kinds.mentions_calls(text)
        return kind if kind in {INBOUND, line_kinds.MESSAGES, OTHER} and not is_mixed and not is_for_calls else ""

    def _parse_rows(self) -> Iterator[InvoiceLine | None]:
        """Yield the line of each row, or None if it is only text. The kind is still empty, or ``UNREADABLE``."""
        amounts, rates, calls = (self._numbers(field) for field in ("amount", "rate", "calls"))
        seconds = self.minutes.seconds if self.minutes else [None] * len(self._rows)
        header_currency = find_currency(self.names[self.columns.chosen["amount"]], dollar=self.dollar)
        days = self._read_days()
        divisor = self._divisor
        country = ""
        for index, row in enumerate(self._rows):
            amount = amounts[index]
            rate = rates[index]
            count = calls[index]
            cell = self._cell(index, "amount")
            name, country = self._line_name(index, country)
            # Figures without an amount show a line that could not be read, unless they are free or a total.
            has_figures = bool(re.search("[0-9]|^#", cell)) or (
                bool(seconds[index]) and not (cell or line_kinds.is_total(name) or _is_labelled_amount(row))
            )
            if amount is None and (not has_figures or find_dates(cell)):
                yield None
                continue
            prefixes = self._cell(index, "prefix")
            party = self._cell(index, "number")
            yield InvoiceLine(
                number=row.number,
                kind=UNREADABLE if amount is None else "",
                name=name,
                prefixes=prefixes if re.search("[0-9]", prefixes) else "",
                calls=None if count is None else int(count),
                seconds=seconds[index],
                rate=None if rate is None else _to_units(rate * self.columns.rate_factor, RATE_PLACES),
                amount=_to_units((amount or Decimal(0)) / divisor, CALL_PLACES),
                currency=find_currency(self._cell(index, "currency") or cell, dollar=self.dollar) or header_currency,
                days=days[index],
                party=party if re.search("[0-9]", party) else "",
                part=row.part,
            )

    def _line_name(self, index: int, country_above: str) -> tuple[str, str]:
        """Return the full name of a line, and the country that the next line may inherit.

        A name may be spread over columns: ``Mobile`` under Network and ``Germany`` under Country are Germany Mobile.
        """
        name = self._cell(index, "destination")
        cells = self._cells[index]
        if re.fullmatch("[A-Z]{2}", name):
            # DE stands for Germany.
            name = country_of_code(name) or name
        labels = [(self.names[column], cells[column]) for column in self.columns.labels]
        if not name:
            # The label of a total or a tax may stand in any column.
            words = (
                cell
                for cell in cells
                if re.search(r"[^\W\d]{3}", cell) and not find_currency(cell) and not find_dates(cell)
            )
            return next(words, ""), country_above
        if total := next((cell for cell in cells if cell != name and line_kinds.is_total(cell)), ""):
            return f"{total} {name}", ""
        countries = [
            country_of_code(cell) if re.search("country|iso|land", title, re.IGNORECASE) and len(cell) == 2 else cell
            for title, cell in labels
        ]
        # A country may be named only in the first of its lines.
        has_empty_label = any(not cell for _, cell in labels)
        country = next(filter(_is_country, countries), country_above if has_empty_label else "")

        parsed = parse_destination_name(name)
        if not parsed.is_mobile:
            for _, cell in labels:
                network = parse_destination_name(cell)
                if network.words == {MOBILE} and not network.countries:
                    name += f" {cell}"
                    break

        is_inherited = country not in countries
        is_unrelated = line_kinds.is_total(name) or (is_inherited and not line_kinds.mentions_calls(name))
        if parsed.countries or is_unrelated:
            return name, country
        return f"{country} {name}".strip(), country

    def _classify(self, line: InvoiceLine, cells: Sequence[str], headings: _Headings) -> InvoiceLine:
        """Return a line with its kind, by the order of precedence in the module's docstring."""
        if line_kinds.is_total(line.name):
            return line._replace(kind=TOTAL)
        labels = [cells[column] for column in self._labels]
        text = " | ".join([line.name, *labels])
        kind = self._kind_by_cells(cells) or self._kind_by_words(line, labels, headings.kind)

        # Complete the name first, because the user's choices refer to it.
        is_usage = line.seconds or line.calls or line_kinds.mentions_calls(line.name)
        if headings.country and is_usage and not kind and not parse_destination_name(line.name).countries:
            line = line._replace(name=f"{headings.country} {line.name}".strip())
        fee = self._as_fee(line, text)
        line = fee or line
        for texts, chosen in ((self._choices.exclude_lines, OTHER), (self._choices.include_lines, CALLS)):
            if any(part.lower() in line.label.lower() for part in texts):
                return line._replace(kind=chosen, is_doubtful=False)
        if fee and kind in {"", OTHER}:
            return fee
        kind, is_doubtful = (kind, False) if kind else self._kind_by_figures(line, text)
        is_doubtful |= kind == CALLS and bool(line.amount) and line_kinds.may_be_inbound(text)
        return line._replace(kind=kind, is_doubtful=is_doubtful)

    def _as_fee(self, line: InvoiceLine, text: str) -> InvoiceLine | None:
        """Return a line as one for connection fees; None if it has a duration or names something else."""
        # A column of quantities is read as minutes, but counts calls in such a line.
        quantity, rest_s = divmod(line.seconds or 0, 60)
        if self._has_minutes(line) or rest_s or line_kinds.kind_by_words(text):
            return None
        return as_fee_line(line, text, int(quantity) or None)

    def _kind_by_cells(self, cells: Sequence[str]) -> str:
        """Return the kind that a column of units or directions states, if it is not outbound calls."""
        if any(cells[at].lower() in _INBOUND_CELLS for at in self._directions) and self._counts_outbound_only:
            return INBOUND
        is_other = any(cells[at] and not _TIME_UNIT.fullmatch(cells[at]) for at in self._units)
        return (line_kinds.kind_by_words(" ".join(cells)) or OTHER) if is_other else ""

    def _kind_by_words(self, line: InvoiceLine, labels: Sequence[str], heading_kind: str) -> str:
        """Return the kind that the words of a line or its heading state, if it is not outbound calls."""
        text = " | ".join([line.name, *labels])
        stated = (line_kinds.kind_by_words(words, is_debit=line.amount > 0) for words in (line.name, text))
        kind = next(filter(None, stated), heading_kind)
        if kind in {INBOUND, line_kinds.MESSAGES}:
            return kind if kind != INBOUND or self._counts_outbound_only else ""
        has_usage = self._has_minutes(line) or line.calls
        if kind and has_usage and self._deck.has_misleading_name(line.name):
            # "USA PCS Mobile" is not a number of pieces, so only the other words count.
            return self._kind_by_words(line._replace(name=""), labels, heading_kind)
        # A department may be called Support: its minutes show that the line is for calls. With a word for calls, as
        # in "Call recording", the minutes may be those of another service.
        # Exactly one minute shows nothing, because it may be a quantity of 1.
        if self._has_minutes(line) and line.seconds != 60 and not line_kinds.mentions_calls(line.name):
            return ""
        # "Italy local number" with a quantity of 10 is a rental.
        is_whole = not self._has_minutes(line) and (line.seconds or 0) % 60 == 0
        return kind or (OTHER if is_whole and line_kinds.names_numbers(text) else "")

    def _has_minutes(self, line: InvoiceLine) -> bool:
        """Return whether a line has a duration that cannot be a quantity of something else."""
        return bool(line.seconds and self.minutes and not self.columns.is_quantity(self.minutes.column))

    def _kind_by_figures(self, line: InvoiceLine, text: str) -> tuple[str, bool]:
        """Return whether a line is for calls or another charge, and whether that is doubtful."""
        is_placed = bool(line.prefixes or parse_destination_name(line.name).countries)
        has_calls = (
            line.calls and (line.seconds or self.minutes is None) and (line.calls > 1 or line.seconds or is_placed)
        )
        # "Credit Germany" corrects the charge for calls there, whereas "Discount" belongs to no calls.
        if self._has_minutes(line) or has_calls or (is_placed and line.amount <= 0):
            return CALLS, False
        if line_kinds.mentions_credit(line.name):
            return OTHER, False
        looks_like_calls = (
            is_placed or line_kinds.mentions_calls(text) or (not line.name and bool(line.days or line.party))
        )
        if self.minutes is None and (line.calls or "calls" not in self.columns.chosen):
            # A table such as "Destination,Amount" has no figure that could rule out calls.
            kind = CALLS if line.name or looks_like_calls else OTHER
            return kind, not looks_like_calls
        if not line.seconds:
            # The table has minutes or numbers of calls, which this line lacks.
            return OTHER, looks_like_calls and bool(line.amount)
        # A quantity with decimals is one of minutes.
        is_whole = line.seconds % 60 == 0
        if looks_like_calls or not is_whole:
            return CALLS, False
        # A quantity of 1, which was read as 60 s, is a single item. A larger one may still be minutes.
        return OTHER, line.seconds > 60

    # -- days ----------------------------------------------------------------------------------------------------------

    def _read_days(self) -> list[tuple[date, date] | None]:
        """Return the first and the last day of the calls in each row; None if it does not state them."""
        if "valid_from" not in self.columns.chosen:
            return [None] * len(self._rows)
        dates = [
            [*find_dates(self._cell(at, "valid_from")), *find_dates(self._cell(at, "valid_to"))]
            for at in range(len(self._rows))
        ]
        order = self._choose_date_order(list(chain.from_iterable(dates)))
        days: list[tuple[date, date] | None] = []
        for index, row_dates in enumerate(dates):
            if row_dates:
                days.append(_days_between(row_dates[0], row_dates[-1], order))
            else:
                # A day may be named only in the first of its lines.
                is_continued = days and not self._cell(index, "valid_from") and "valid_to" not in self.columns.chosen
                days.append(days[-1] if is_continued else None)

        # The same day in all lines is the date of the invoice, unless the calls are all of about that day.
        spans = {span for span in days if span}
        is_one_date = len(spans) == 1 and all(first == last for first, last in spans)
        is_invoice_date = is_one_date and (self._calls.end - self._calls.start).days > 3
        return [None] * len(days) if is_invoice_date else days

    def _choose_date_order(self, dates: Sequence[WrittenDate]) -> str:
        """Return how to read dates such as 01.12.2026: as the user says, or so that most fall among our calls."""

        def fits_all(order: str) -> bool:
            return all(order in written.readings for written in dates)

        def count_among_calls(order: str) -> int:
            return sum(self._calls.overlap(written.readings[order]).total_seconds() > 0 for written in dates)

        orders = list(filter(fits_all, ("day-first", "month-first", "year-first")))
        if not orders:
            raise InputError(
                "the dates have inconsistent day and month order",
                where=f"{self._where}, column {self.names[self.columns.chosen['valid_from']]}",
            )
        return self._choices.dates if self._choices.dates in orders else max(orders, key=count_among_calls)


def _days_between(start: WrittenDate, end: WrittenDate, order: str) -> tuple[date, date] | None:
    """Return the first and the last day that two dates include; None if they are reversed.

    The end may be exclusive: from 2026-11-02 00:00:00 to 2026-11-09 00:00:00, the last day is the 8th.
    """
    first, _ = start.readings[order].days
    _, last = end.readings[order].days
    if first > last:
        return None
    is_whole_months = last > first and last.day == first.day == 1 and not end.is_month
    if is_whole_months or excludes_last_day(first, last, end.time):
        return first, date.fromordinal(last.toordinal() - 1)
    return first, last


def _is_labelled_amount(row: Row) -> bool:
    """Return whether a row is only a label and a sum of money, which belongs to no column of the table above it."""
    filled = [cell for cell in row.cells if cell]
    return len(filled) == 2 and bool(find_currency(filled[-1]))


def _is_country(text: str) -> bool:
    """Return whether a text is only the name of a country."""
    name = parse_destination_name(text)
    return bool(name.countries) and name.words <= {"continued", "cont"}


def _is_heading_with_total(line: InvoiceLine, below: Sequence[InvoiceLine | None]) -> bool:
    """Return whether the line of a country is the sum of the lines below it, such as Fixed and Mobile."""
    parts = []
    for other in below:
        if (
            other is None
            or not other.name
            or parse_destination_name(other.name).countries
            or line_kinds.is_total(other.name)
        ):
            break
        parts.append(other.amount)
        tolerance = HALF_CENT * len(parts) if len(parts) > 1 else 0
        if line.rate is None and line.amount and abs(sum(parts) - line.amount) <= tolerance:
            return True
    return False


def _to_units(value: Decimal, decimals: int) -> int:
    """Return a value as a whole number of 10^-decimals, rounded half up."""
    return int(value.scaleb(decimals).quantize(Decimal(1), ROUND_HALF_UP))
