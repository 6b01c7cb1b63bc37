"""Reads a whole invoice: finds the table with the calls, and relates the other tables to it.

A cover sheet or an itemised list repeats amounts of the main table. Their lines are marked as restated, so that nothing
counts twice.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from ledger.errors import ConfigError, InputError
from ledger.texts import Setting, Text
from ledgerd.file_checks.invoices.billing_period import Period, find_dates
from ledgerd.file_checks.invoices.columns import join_names
from ledgerd.file_checks.invoices.document import Document, Section
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine, InvoiceTable
from ledgerd.file_checks.invoices.line_kinds import CALLS, OTHER, RESTATED, TOTAL, UNREADABLE, mentions_calls
from ledgerd.file_checks.invoices.totals import InvoiceReconciliation, is_equal, mark_unnamed_totals, sums_by_kind
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.decks.destination_names import parse_destination_name
from ledgerd.rating.money import format_total
from ledgerd.tables.file_reading import FileReading
from ledgerd.tables.guesses import Alternative, Guess

LINE_KIND: Final = "invoice lines"
UNKNOWN_LINE: Final = "unknown destinations"
AMOUNT_COLUMN: Final = "invoice column"
FINAL_AMOUNT: Final = "discounts and surcharges"
PRINTED_TOTAL: Final = "invoice total"
"""The subjects of the guesses."""
NAMED_MAX: Final = 5
"""Number of lines that a note names."""
TABLES_MAX: Final = 50
SUMMARY_LINES_MAX: Final = 20


class InvoiceFile:
    """A supplier's invoice.

    Attributes:
        name: the file's name.
        table: the table with the calls.
    """

    def __init__(self, document: Document, choices: Choices, calls: Period) -> None:
        """Find the tables. calls: the time of our calls. Raises ConfigError if none has amounts for calls."""
        self._document, self.name = document, Path(document.name).name
        by_header: defaultdict[tuple[str, ...] | int, list[Section]] = defaultdict(list)
        for index, section in enumerate(document.sections):
            by_header[tuple(name.lower() for name in section.names) or index].append(section)
        if len(by_header) > TABLES_MAX:
            raise InputError("too many different tables", document.name, f"at most {TABLES_MAX}", len(by_header))
        self._tables: list[InvoiceTable] = []
        eligible, errors = list[InvoiceTable](), list[tuple[int, ConfigError]]()
        for sections in by_header.values():
            # The columns that the user named are those of the main table.
            for attempt in (choices, replace(choices, invoice_columns={}))[: 1 + bool(choices.invoice_columns)]:
                try:
                    self._tables.append(InvoiceTable(sections, attempt, document.name, calls))
                except ConfigError as error:
                    errors.append((sum(len(section.rows) for section in sections) * bool(sections[0].names), error))
                    continue
                eligible += self._tables[-1:] if attempt is choices else []
                break
        if not eligible:
            raise (
                max(errors, key=lambda pair: pair[0])[1]
                if errors
                else InputError("the invoice contains no lines", document.name)
            )
        self.table = max(eligible, key=_rank) if len(eligible) > 1 else eligible[0]
        self._summaries: list[tuple[int, int]] = []

    def read_lines(self) -> list[InvoiceLine]:
        """Return all lines, in the order of the tables. Raises ConfigError if none is for calls."""
        main = _with_calls(mark_unnamed_totals(self.table.read_lines()))
        if not any(line.kind == CALLS for line in main):
            hint = Text("If a line is a call charge, include it with ", Setting("include_lines", "TEXT"))
            names = ", ".join(line.label for line in main[:NAMED_MAX])
            raise InputError(
                "the invoice contains no lines for outbound calls", where=self._document.name, actual=names, hint=hint
            )
        self._summaries, lines = [], []
        for table in self._tables:
            lines += main if table is self.table else self._relate(table, main)
        return lines

    def _relate(self, table: InvoiceTable, main: Sequence[InvoiceLine]) -> list[InvoiceLine]:
        """Return the lines of a further table, with those marked that repeat amounts of the main table."""
        lines = mark_unnamed_totals(table.read_lines())
        if table.minutes is None:
            # A letterhead has numbers too: of the account, the invoice, the bank.
            lines = [line for line in lines if line.number in table.money_rows and line.kind != UNREADABLE]
        sums = sums_by_kind(main) | {line.amount for line in main if line.kind == TOTAL}
        lines = _mark_repeated(lines, main, sums)
        usage = [line for line in lines if line.kind == CALLS or (line.kind == OTHER and line.is_doubtful)]
        if _is_itemised(usage):
            # The totals of an itemised list are its own, and it may leave out cheap calls.
            return [line._replace(kind=RESTATED) if line.kind in {CALLS, TOTAL} else line for line in lines]
        amount = sum(line.amount for line in usage)
        if not any(is_equal(amount, total, len(usage) + len(main)) for total in sums):
            if any(line.seconds and line.seconds != 60 for line in usage):
                # These are further calls, such as the international ones.
                return lines
            usage = [line for line in usage if _names_calls(line)]
            amount, calls = (sum(line.amount for line in some) for some in (usage, _calls(main)))
            self._summaries += [(amount, calls)] if usage and not is_equal(amount, calls, len(main)) else []
        kinds = {id(line): OTHER for line in _calls(lines)} | {id(line): RESTATED for line in usage}
        return [line._replace(kind=kinds[id(line)], is_doubtful=False) if id(line) in kinds else line for line in lines]

    def text_lines(self) -> list[str]:
        """Return the text of the invoice that may state its period and time zone."""
        rows: list[Sequence[str]] = []
        for section in self._document.sections:
            rows += [
                section.names,
                *(row.cells if len(row.cells) > 1 else row.cells[0].split("  ") for row in section.rows),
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
        for kind, reading, other, options in (
            (CALLS, "is treated as a call charge", "it is not a call charge", ("exclude_lines", "include_lines")),
            (OTHER, "is not treated as a call charge", "it is a call charge", ("include_lines", "exclude_lines")),
        ):
            if labels := tuple(dict.fromkeys(line.label for line in lines if line.is_doubtful and line.kind == kind)):
                alternative = Alternative(other, {options[0]: labels[:NAMED_MAX]})
                named = ", ".join(f'"{label}"' for label in labels[:NAMED_MAX])
                yield Guess(
                    LINE_KIND,
                    f"{self.name}: {named} {reading}",
                    (alternative,),
                    confirm={options[1]: labels[:NAMED_MAX]},
                )
        if unread := [str(line.number) for line in lines if line.kind == UNREADABLE]:
            yield Guess(LINE_KIND, f"{self.name}: cannot read the amount on line {', '.join(unread[:NAMED_MAX])}")
        for line, closest in reconciliation.wrong_totals[:NAMED_MAX]:
            where = line.part if line.part.startswith("page") else f"line {line.number}"
            printed = f"{line.name or 'a total'} is {format_total(line.amount)}"
            yield Guess(
                PRINTED_TOTAL, f"{self.name}, {where}: {printed}, but the lines add up to {format_total(closest)}"
            )
        for summary, detail in self._summaries:
            amounts = f"{format_total(summary)} for calls, but its detailed lines add up to {format_total(detail)}"
            yield Guess(PRINTED_TOTAL, f"{self.name}: the summary shows {amounts}")

    def _column_guesses(self, lines: Sequence[InvoiceLine]) -> Iterator[Guess]:
        columns, names = self.table.columns, self.table.names
        amount, terms = names[columns.chosen["amount"]], columns.amount_terms()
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
    def is_pdf(self) -> bool:
        """Return whether the lines were reconstructed from the layout of a PDF."""
        return self._document.is_pdf


def _calls(lines: Sequence[InvoiceLine]) -> list[InvoiceLine]:
    return [line for line in lines if line.kind == CALLS]


def _names_calls(line: InvoiceLine) -> bool:
    return mentions_calls(line.name) or bool(parse_destination_name(line.name).countries)


def _mark_repeated(lines: Sequence[InvoiceLine], main: Sequence[InvoiceLine], sums: set[int]) -> list[InvoiceLine]:
    """Mark the lines that repeat a charge of the main table, or, in a short summary, one of its sums."""
    charged = {(line.kind, line.amount) for line in main if line.kind != CALLS}

    def is_repeated(line: InvoiceLine) -> bool:
        is_sum = len(lines) <= SUMMARY_LINES_MAX and any(is_equal(line.amount, total, len(main)) for total in sums)
        return line.kind != TOTAL and (is_sum or (line.kind, line.amount) in charged)

    return [line._replace(kind=RESTATED) if is_repeated(line) else line for line in lines]


def _rank(table: InvoiceTable) -> tuple[int, ...]:
    """Return a key by which the table with the most useful lines for calls is the greatest."""
    lines = _calls(table.read_lines())
    placed = sum(bool(line.prefixes or parse_destination_name(line.name).countries) for line in lines)
    has_usage = any(line.calls or (line.seconds and line.seconds != 60) for line in lines)
    return (
        bool(lines),
        has_usage or bool(placed),
        not _is_itemised(lines),
        bool(placed),
        has_usage,
        len(table.columns.chosen),
        len(lines),
    )


def _is_itemised(lines: Sequence[InvoiceLine]) -> bool:
    """Return whether each line is a single call."""
    return bool(lines) and all(line.party and line.days and line.calls is None for line in lines)


def _with_calls(lines: list[InvoiceLine]) -> list[InvoiceLine]:
    """Return the lines; if none is for calls, one such as ``Total outbound minutes`` or ``Call charges`` becomes so."""
    if any(line.kind == CALLS for line in lines):
        return lines
    usage = [line for line in lines if line.kind == OTHER and line.is_doubtful and _names_calls(line)]
    usage = usage or [line for line in lines if line.kind == TOTAL and (line.seconds or mentions_calls(line.name))][:1]
    chosen = set(map(id, usage))
    return [line._replace(kind=CALLS, is_doubtful=False) if id(line) in chosen else line for line in lines]
