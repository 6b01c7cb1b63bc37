"""Shows a checked invoice as text tables, a printable page, a workbook, CSV and JSON.

Totals are the sums of the rounded amounts, so that a reader can add them up.
"""

from __future__ import annotations

import csv
from collections import defaultdict
from collections.abc import Iterable, Iterator
from decimal import Decimal
from itertools import islice
from pathlib import Path
from typing import IO, Any, Final

from ledgerd.settlement.comparison.comparison import CallDifference
from ledgerd.settlement.comparison.notes import comparison_notes, describe_files, notes_on_prices, notes_on_rows
from ledgerd.settlement.comparison.report import (
    SHEET_ROWS_MAX,
    SHOWN_ROWS,
    calls_table,
    escape_formula,
    with_plus_sign,
)
from ledgerd.settlement.money import CALL_PLACES
from ledgerd.settlement.reading.report import Table
from ledgerd.settlement.supplier_invoices.invoice_check import CheckedLines, InvoiceCheck, shorten_list
from ledgerd.settlement.workbooks import TEXT_STAYS_TEXT, write_sheet

LINE_COLUMNS: Final = (
    "lines", "destination", "calls", "calls_ours", "minutes", "minutes_ours", "amount", "amount_ours", "difference",
    "why",
)  # fmt: skip
REASON_COLUMNS: Final = ("lines", "destination", "reason", "difference", "why")
CALL_COLUMNS: Final = (
    "outcome", "why", "start", "called", "destination", "seconds_ours", "seconds_theirs", "difference",
)  # fmt: skip


def describe_used_columns(check: InvoiceCheck) -> list[str]:
    """Return a sentence for each file that says which columns were used."""
    return [check.invoice.describe_invoice_columns(), *describe_files(check.files)]


def describe_period(check: InvoiceCheck) -> str:
    """Return a sentence that names the days whose calls are compared with the invoice."""
    first, last = check.days
    if check.period is None:
        return f"The invoice names no period: all calls count, from {first} to {last}."
    return f"Calls from {check.period[0]} to {check.period[1]} count."


def invoice_notes(check: InvoiceCheck) -> list[str]:
    """Return warnings about possible mistakes in the check, one sentence each."""
    notes = list(check.invoice.notes)
    first, last = check.days
    if check.period is not None and ((first - check.period[0]).days > 1 or (check.period[1] - last).days > 1):
        notes.append(f"your calls are only from {first} to {last}")
    if check.comparison is not None:
        return [*notes, *comparison_notes(check.comparison)]
    return [*notes, *notes_on_prices(check.files), *notes_on_rows(check.files)]


def invoice_tables(check: InvoiceCheck, rows: int = SHOWN_ROWS) -> list[Table]:
    """Return the tables of totals, reasons, lines and calls; the last two have at most ``rows`` rows."""
    money = check.currency
    invoice, ours = (sum(getattr(line, name) for line in check.lines) for name in ("amount", "amount_ours"))
    shown = [_format_amount(check, units) for units in (invoice, ours)]
    totals = [(f"calls, {money}".rstrip(", "), *shown, _format_difference(check, invoice - ours))]
    if check.others:
        totals.append(("not compared", _format_amount(check, sum(line.amount for line in check.others)), "", ""))
    differing = [line for line in check.lines if line.difference]
    by_kind: defaultdict[str, list[int]] = defaultdict(list)
    for line in differing:
        for reason in line.reasons:
            by_kind[reason.kind].append(reason.amount)
    kinds = sorted(by_kind.items(), key=lambda one: -abs(sum(one[1])))
    whys = [(kind, f"{len(amounts):,}", _format_difference(check, sum(amounts))) for kind, amounts in kinds]
    tables = [
        Table("", ("", "invoice", "by your calls", "difference"), totals),
        Table("Reasons", ("", "lines", "difference"), whys),
        Table(
            "Lines, by difference",
            ("line", "destination", "calls", "yours", "minutes", "yours", money or "amount", "yours", "difference"),
            [_line_cells(check, line) for line in differing[:rows]],
            2,
        ),
        Table(
            "Why these lines differ",
            ("line", "destination", "why", "difference"),
            [
                (_first_line_numbers(line), line.name, reason.text, _format_difference(check, reason.amount))
                for line in differing[:rows]
                for reason in line.reasons
            ],
            3,
        ),
    ]
    others = [(str(line.number), line.name, _format_amount(check, line.amount), line.currency) for line in check.others]
    tables.append(Table("Not compared", ("line", "what", "amount", "currency"), others[:rows], 2))
    if check.comparison is not None:
        tables.append(calls_table(islice(_differing_calls(check), rows), money))
    return tables


def _differing_calls(check: InvoiceCheck) -> Iterator[CallDifference]:
    """Yield the calls of the period that do not match, the most expensive first."""
    assert check.comparison is not None
    first, last = map(str, check.period or check.days)
    return (difference for difference in check.comparison.differences() if first <= difference.start[:10] <= last)


def _line_numbers(line: CheckedLines) -> str:
    return ", ".join(str(each.number) for each in line.lines)


def _first_line_numbers(line: CheckedLines) -> str:
    return shorten_list([str(each.number) for each in line.lines], ", ")


def _format_minutes(seconds: int | None) -> str:
    return "" if seconds is None else f"{seconds / 60:,.1f}"


def _decimal_amount(check: InvoiceCheck, units: int) -> Decimal:
    return Decimal(units).scaleb(-CALL_PLACES).quantize(Decimal(1).scaleb(-check.invoice.places))


def _format_amount(check: InvoiceCheck, units: int) -> str:
    return str(_decimal_amount(check, units))


def _format_difference(check: InvoiceCheck, units: int) -> str:
    return with_plus_sign(_format_amount(check, units))


def _line_cells(check: InvoiceCheck, line: CheckedLines) -> tuple[str, ...]:
    return (
        _first_line_numbers(line),
        line.name,
        "" if line.calls is None else f"{line.calls:,}",
        f"{line.calls_ours:,}",
        _format_minutes(line.seconds),
        _format_minutes(line.seconds_ours),
        _format_amount(check, line.amount),
        _format_amount(check, line.amount_ours),
        _format_difference(check, line.difference),
    )


# -- files -----------------------------------------------------------------------------------------------------------


def _line_values(check: InvoiceCheck, line: CheckedLines) -> tuple[Any, ...]:
    """Return the values of a line in the order of LINE_COLUMNS; amounts and minutes are numbers."""
    whys = "; ".join(f"{reason.text}: {_format_difference(check, reason.amount)}" for reason in line.reasons)
    minutes = [None if each is None else round(Decimal(each) / 60, 2) for each in (line.seconds, line.seconds_ours)]
    amounts = [_decimal_amount(check, units) for units in (line.amount, line.amount_ours, line.difference)]
    return _line_numbers(line), line.name, line.calls, line.calls_ours, *minutes, *amounts, whys


def write_differing_lines(check: InvoiceCheck, file: IO[str]) -> None:
    """Write all lines that differ as CSV."""
    writer = csv.writer(file)
    writer.writerow(LINE_COLUMNS)
    for line in check.lines:
        if line.difference:
            numbers, name, *values, whys = _line_values(check, line)
            writer.writerow([numbers, escape_formula(name), *values, escape_formula(whys)])


def invoice_json(check: InvoiceCheck) -> dict[str, Any]:
    """Return the result of the check as a JSON document; amounts are text."""

    def as_dict(line: CheckedLines) -> dict[str, Any]:
        values = dict(zip(LINE_COLUMNS, _line_values(check, line), strict=True))
        named = {name: str(value) if isinstance(value, Decimal) else value for name, value in values.items()}
        reasons = [
            {"reason": reason.kind, "difference": _format_amount(check, reason.amount), "why": reason.text}
            for reason in line.reasons
        ]
        del named["why"]
        return named | {"lines": [each.number for each in line.lines], "reasons": reasons}

    invoice, ours = (sum(getattr(line, name) for line in check.lines) for name in ("amount", "amount_ours"))
    first, last = check.period or check.days
    return {
        "amount": _format_amount(check, invoice),
        "amount_ours": _format_amount(check, ours),
        "difference": _format_amount(check, invoice - ours),
        "currency": check.currency,
        "first_day": str(first),
        "last_day": str(last),
        "lines": [as_dict(line) for line in check.lines],
        "not_compared": [
            {
                "line": line.number,
                "name": line.name,
                "amount": _format_amount(check, line.amount),
                "currency": line.currency,
            }
            for line in check.others
        ],
        "read": describe_used_columns(check),
        "notes": invoice_notes(check),
    }


def write_invoice_workbook(check: InvoiceCheck, path: Path) -> None:
    """Write an Excel workbook with all lines, all reasons, and the calls that do not match."""
    import xlsxwriter

    with xlsxwriter.Workbook(str(path), {**TEXT_STAYS_TEXT, "constant_memory": True}) as book:
        lines = (_line_values(check, line) for line in check.lines)
        write_sheet(book, "Lines", LINE_COLUMNS, lines)
        reasons: Iterable[tuple[Any, ...]] = (
            (_line_numbers(line), line.name, reason.kind, _decimal_amount(check, reason.amount), reason.text)
            for line in check.lines
            for reason in line.reasons
        )
        write_sheet(book, "Reasons", REASON_COLUMNS, reasons)
        if check.comparison is not None:
            calls = ((*one[:7], Decimal(one.price_difference).scaleb(-CALL_PLACES)) for one in _differing_calls(check))
            rows = islice(calls, SHEET_ROWS_MAX)
            write_sheet(book, "Calls", CALL_COLUMNS, rows)
        about = book.add_worksheet("About")
        for row, text in enumerate([*describe_used_columns(check), describe_period(check), *invoice_notes(check)]):
            about.write_string(row, 0, text)
