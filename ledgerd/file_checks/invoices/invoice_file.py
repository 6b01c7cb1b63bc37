"""Reads a whole invoice: finds the table with the calls, and relates the other tables to it.

A cover sheet, an itemised list or a copy repeats amounts of the main table; ``accounting`` decides which.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from decimal import Decimal
from itertools import pairwise
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from ledger.errors import ConfigError, InputError
from ledger.texts import Setting, Text
from ledgerd.base.tables.column_names import guess_columns
from ledgerd.base.tables.file_reading import FileReading
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.file_checks.invoices.accounting import Accounts, Entry, account_for, is_itemised, names_calls
from ledgerd.file_checks.invoices.billing_period import Period, find_dates
from ledgerd.file_checks.invoices.blocks import Block, RowPlace, read_loose_amounts, split_blocks
from ledgerd.file_checks.invoices.column_names import INVOICE_COLUMNS
from ledgerd.file_checks.invoices.columns import join_names
from ledgerd.file_checks.invoices.deck_facts import NO_DECK, DeckFacts
from ledgerd.file_checks.invoices.document import Document, Section
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine, InvoiceTable
from ledgerd.file_checks.invoices.line_kinds import (
    CALLS,
    CHARGE_KINDS,
    OTHER,
    TOTAL,
    UNREADABLE,
    is_information,
    mentions_calls,
)
from ledgerd.file_checks.invoices.totals import InvoiceReconciliation, mark_unnamed_totals
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.decks.destination_names import parse_destination_name
from ledgerd.rating.money import format_total

LINE_KIND: Final = "invoice lines"
UNKNOWN_LINE: Final = "unknown destinations"
AMOUNT_COLUMN: Final = "invoice column"
FINAL_AMOUNT: Final = "discounts and surcharges"
PRINTED_TOTAL: Final = "invoice total"
"""The subjects of the guesses."""
NAMED_MAX: Final = 5
"""Number of lines that a note names."""
TABLES_MAX: Final = 50
_WRONG_TOTAL_ADVICE: Final = Text(
    "if the amounts are in another column, use ",
    Setting("invoice_columns", key="amount"),
    "; otherwise ask the supplier to account for the difference",
)
_IN_ADVANCE: Final = re.compile(r"in advance|im voraus|d.avance|por adelantado|vooruit", re.IGNORECASE)


class InvoiceFile:
    """A supplier's invoice.

    Attributes:
        name: the file's name.
        table: the table with the calls.
    """

    def __init__(self, document: Document, choices: Choices, calls: Period, deck: DeckFacts = NO_DECK) -> None:
        """Find the tables. calls: the time of our calls. Raises ConfigError if none has amounts for calls."""
        self._document = document
        self.name = Path(document.name).name
        by_header: defaultdict[tuple[str, ...] | int, list[Section]] = defaultdict(list)
        for index, section in enumerate(document.sections):
            by_header[tuple(name.lower() for name in section.names) or index].append(section)
        if len(by_header) > TABLES_MAX:
            raise InputError("too many different tables", document.name, f"at most {TABLES_MAX}", len(by_header))
        self._tables: list[InvoiceTable] = []
        self._unread: list[Section] = []
        eligible = list[InvoiceTable]()
        errors = list[tuple[int, ConfigError]]()
        for sections in by_header.values():
            # The columns that the user named are those of the main table.
            for attempt in (choices, replace(choices, invoice_columns={}))[: 1 + bool(choices.invoice_columns)]:
                try:
                    self._tables.append(InvoiceTable(sections, attempt, document.name, calls, deck))
                except ConfigError as error:
                    errors.append((sum(len(section.rows) for section in sections) * bool(sections[0].names), error))
                    continue
                eligible += self._tables[-1:] if attempt is choices else []
                break
            else:
                self._unread += filter(_has_amounts, sections)
        if not eligible:
            raise (
                max(errors, key=lambda pair: pair[0])[1]
                if errors
                else InputError("the invoice contains no lines", document.name)
            )
        self.table = max(eligible, key=_rank) if len(eligible) > 1 else eligible[0]
        self._choices = choices
        self._accounts = Accounts([], [], None)

    def read_lines(self) -> list[InvoiceLine]:
        """Return all lines, in the order of the tables. Raises ConfigError if none is for calls."""
        main = _with_calls(mark_unnamed_totals(self.table.read_lines()))
        require_calls(main, self._document.name)
        self._accounts = account_for(list(self._read_blocks(main)), self._choices)
        return self._accounts.lines

    def _read_blocks(self, main: Sequence[InvoiceLine]) -> Iterator[Block]:
        """Yield every printed amount: the lines of each table, and the amounts in the text around them."""
        sections = self._document.sections
        rows = [(row, index) for index, section in enumerate(sections) for row in section.rows]
        places = {(row.part, row.number): RowPlace(position, section) for position, (row, section) in enumerate(rows)}
        tables = [self.table, *(table for table in self._tables if table is not self.table)]
        read = set[tuple[str, int]]()
        for number, table in enumerate(tables):
            lines = main if table is self.table else _further_lines(table)
            keys = [(line.part, line.number) for line in lines]
            read.update(keys)
            if lines:
                yield from split_blocks(lines, [places[key] for key in keys], sections, number)
            if tax := table.tax_column_line():
                yield Block([tax], places[tax.part, tax.number].position, number, is_optional=True)
        currencies = {line.currency for line in main} - {""}
        for position, (row, _) in enumerate(rows):
            if not row.number or (row.part, row.number) not in read:
                for line in read_loose_amounts(row, self.table.dollar):
                    # A total may be converted to another currency for information.
                    if not (currencies and line.currency) or line.currency in currencies:
                        yield Block([line], position, len(tables) + position)

    def text_lines(self) -> list[str]:
        """Return the text that may state the period and time zone of the calls. Rentals have periods of their own."""
        other_charges = {
            (line.part, line.number)
            for line in self._accounts.lines
            if line.number and line.kind in CHARGE_KINDS and line.kind != CALLS and not mentions_calls(line.name)
        }
        rows: list[Sequence[str]] = []
        for section in self._document.sections:
            rows.append(section.names)
            rows += [
                row.cells if len(row.cells) > 1 else row.cells[0].split("  ")
                for row in section.rows
                if (row.part, row.number) not in other_charges
                and (mentions_calls(row.text) or not _IN_ADVANCE.search(row.text))
            ]
        lines = []
        for above, cells in pairwise([(), *([cell for cell in row if cell] for row in rows if any(row))]):
            is_labelled = len(above) == len(cells) < 8 and not any(re.search("[0-9]", cell) for cell in above)
            if (
                is_labelled
                and any(map(find_dates, cells))
                and not any(":" in re.sub("[0-9]:", "", cell) for cell in cells)
            ):
                lines += [f"{label}: {cell}" for label, cell in zip(above, cells, strict=True)]
            else:
                lines.append("  ".join(cells))
        return lines

    def reading(self) -> FileReading:
        """Return how the invoice was read."""
        remarks = () if self.table.minutes else ("no durations",)
        return FileReading("invoice", self.name, self.table.names, self.table.describe_columns(), remarks)

    def guesses(self, lines: Sequence[InvoiceLine], reconciliation: InvoiceReconciliation) -> Iterator[Guess]:
        """Yield what is in doubt about the invoice's columns, lines and totals."""
        yield from self._column_guesses(lines)
        yield from line_kind_guesses(lines, self.name)
        if unread := [str(line.number) for line in lines if line.kind == UNREADABLE]:
            yield Guess(LINE_KIND, f"{self.name}: cannot read the amount on line {', '.join(unread[:NAMED_MAX])}")
        for cell, number in [cell for table in self._tables for cell in table.damaged_cells()][:NAMED_MAX]:
            if str(number) not in unread:
                yield Guess(LINE_KIND, f'{self.name}: cannot read "{cell}" on line {number}')
        for section in self._unread[:NAMED_MAX]:
            names = ", ".join(filter(None, section.names))
            yield Guess(LINE_KIND, f"{self.name}: cannot read the amounts in the table with the columns {names}")
        yield from map(self._entry_guess, self._accounts.unproven[:NAMED_MAX])
        yield from self._total_guesses(reconciliation)

    def _entry_guess(self, entry: Entry) -> Guess:
        """Return the doubt about amounts that are neither shown to repeat others, nor to be part of the total."""
        title = f' ("{entry.title}")' if entry.title else ""
        what = f"{self.name}: {entry.label}{title}, for {format_total(entry.amount)},"
        include = Setting("include_lines", entry.label)
        exclude = Setting("exclude_lines", entry.label)
        if entry.is_counted:
            reading = f"{what} is counted, but no grand total shows that it is charged in addition"
            advice = Text("if it repeats other lines, use ", exclude, ", or confirm with ", include)
        else:
            reading = f"{what} is not counted, but it does not equal a sum of the counted lines"
            advice = Text("if it is charged in addition, use ", include, ", or confirm with ", exclude)
        confirm = {"include_lines" if entry.is_counted else "exclude_lines": (entry.label,)}
        return Guess(PRINTED_TOTAL, reading, confirm=confirm, advice=advice)

    def _total_guesses(self, reconciliation: InvoiceReconciliation) -> Iterator[Guess]:
        """Yield a doubt for each total that the counted lines do not reach."""
        wrong = {
            line: closest for line, closest in reconciliation.wrong_totals if line not in self._accounts.table_totals
        }
        if self._accounts.missed_total is not None:
            wrong.setdefault(self._accounts.missed_total, reconciliation.total)
        for line, closest in list(wrong.items())[:NAMED_MAX]:
            where = line.part if line.part.startswith("page") else f"line {line.number}"
            printed = f"{line.name or 'a total'} is {format_total(line.amount)}"
            reading = f"{self.name}, {where}: {printed}, but the lines add up to {format_total(closest)}"
            yield Guess(PRINTED_TOTAL, reading, advice=_WRONG_TOTAL_ADVICE)

    def _column_guesses(self, lines: Sequence[InvoiceLine]) -> Iterator[Guess]:
        columns = self.table.columns
        names = self.table.names
        amount = names[columns.chosen["amount"]]
        terms = columns.amount_terms()
        rivals = [
            names[at] for at in columns.rival_amounts if not self.table.minutes or at != self.table.minutes.column
        ]
        confirm = {"invoice_columns": {"amount": join_names(terms) if len(terms) > 1 else amount}}
        if rivals:
            others = [Alternative(f"they are in {name}", {"invoice_columns": {"amount": name}}) for name in rivals]
            # That minutes times rate agrees with the deck does not show that nothing is added or taken off.
            subject = FINAL_AMOUNT if columns.is_product else AMOUNT_COLUMN
            yield Guess(subject, f"{self.name}: the amounts are read from {amount}", tuple(others), confirm=confirm)
        for unused, other in self.table.unused_columns(lines).alternatives():
            if not (columns.is_product and unused in rivals):
                reading = f"{self.name}: the amounts are read from {amount}, excluding {unused}"
                yield Guess(FINAL_AMOUNT, reading, (other,), confirm=confirm)
        if self.table.is_negated:
            yield Guess(
                AMOUNT_COLUMN,
                f"{self.name}: negative amounts are read as charges",
                evidence="most amounts are negative",
            )
        if columns.includes_tax:
            yield Guess(
                AMOUNT_COLUMN, f"{self.name}: the amounts in {amount} include tax, which rate decks usually exclude"
            )

    @property
    def places(self) -> int:
        """Return the number of decimals of the amounts."""
        return self.table.places

    @property
    def step_s(self) -> Decimal:
        """Return the precision of the durations; 0 if there are none."""
        return Decimal(self.table.minutes.step_s if self.table.minutes else 0)

    @property
    def is_pdf(self) -> bool:
        """Return whether the lines were reconstructed from the layout of a PDF."""
        return self._document.is_pdf


def require_calls(lines: Sequence[InvoiceLine], where: str) -> None:
    """Raise InputError if no line is for calls."""
    if not any(line.kind == CALLS for line in lines):
        hint = Text("If a line is a call charge, include it with ", Setting("include_lines", "TEXT"))
        names = ", ".join(line.label for line in lines[:NAMED_MAX])
        raise InputError("the invoice contains no lines for outbound calls", where=where, actual=names, hint=hint)


def line_kind_guesses(lines: Sequence[InvoiceLine], name: str) -> Iterator[Guess]:
    """Yield the doubts about whether lines are for calls. name: of the invoice's file."""
    for kind, reading, other, options in (
        (CALLS, "is treated as a call charge", "it is not a call charge", ("exclude_lines", "include_lines")),
        (OTHER, "is not treated as a call charge", "it is a call charge", ("include_lines", "exclude_lines")),
    ):
        if labels := tuple(dict.fromkeys(line.label for line in lines if line.is_doubtful and line.kind == kind)):
            alternative = Alternative(other, {options[0]: labels[:NAMED_MAX]})
            named = ", ".join(f'"{label}"' for label in labels[:NAMED_MAX])
            yield Guess(
                LINE_KIND,
                f"{name}: {named} {reading}",
                (alternative,),
                confirm={options[1]: labels[:NAMED_MAX]},
            )


def _calls(lines: Sequence[InvoiceLine]) -> list[InvoiceLine]:
    return [line for line in lines if line.kind == CALLS]


def _has_amounts(section: Section) -> bool:
    """Return whether a column that is named like an amount has figures with decimals."""
    columns = guess_columns(section.names, INVOICE_COLUMNS).get("amount", ())
    cells = (cell for row in section.rows for column, cell in enumerate(row.cells) if column in columns)
    return any(re.search("[0-9][.,][0-9]", cell) and not find_dates(cell) for cell in cells)


def _further_lines(table: InvoiceTable) -> list[InvoiceLine]:
    """Return the lines of a table other than the main one."""
    lines = mark_unnamed_totals(table.read_lines())
    if table.minutes is not None:
        return lines
    # A letterhead has numbers too: of the account, the invoice, the bank.
    return [
        line
        for line in lines
        if line.number in table.money_rows
        and line.kind != UNREADABLE
        and not is_information(line.name, has_currency=table.has_header or bool(line.currency))
    ]


def _rank(table: InvoiceTable) -> tuple[int, ...]:
    """Return a key by which the table with the most useful lines for calls is the greatest."""
    lines = _calls(table.read_lines())
    placed = sum(bool(line.prefixes or parse_destination_name(line.name).countries) for line in lines)
    has_usage = any(line.calls or (line.seconds and line.seconds != 60) for line in lines)
    return (
        bool(lines),
        has_usage or bool(placed),
        not is_itemised(lines),
        bool(placed),
        has_usage,
        len(table.columns.chosen),
        len(lines),
    )


def _with_calls(lines: list[InvoiceLine]) -> list[InvoiceLine]:
    """Return the lines; if none is for calls, one such as ``Total outbound minutes`` or ``Call charges`` becomes so."""
    if any(line.kind == CALLS for line in lines):
        return lines
    usage = [line for line in lines if line.kind == OTHER and line.is_doubtful and names_calls(line)]
    usage = usage or [line for line in lines if line.kind == TOTAL and (line.seconds or mentions_calls(line.name))][:1]
    chosen = set(map(id, usage))
    return [line._replace(kind=CALLS, is_doubtful=False) if id(line) in chosen else line for line in lines]
