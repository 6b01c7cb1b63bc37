"""Shows a checked invoice as a report, a workbook, CSV and JSON.

Totals are the sums of the rounded amounts, so that a reader can add them up.
"""

import csv
from collections import defaultdict
from collections.abc import Iterable, Iterator
from decimal import Decimal
from itertools import islice
from pathlib import Path
from typing import IO, Any, Final

from ledger.texts import Text
from ledgerd.base.tables.workbooks import TEXT_STAYS_TEXT, add_sheet, escape_formula, write_sheet
from ledgerd.file_checks.calls.comparison import CallDifference
from ledgerd.file_checks.calls.notes import comparison_notes, describe_files, notes_on_prices, notes_on_rows
from ledgerd.file_checks.calls.report import SHEET_ROWS_MAX, SHOWN_ROWS, calls_table, with_plus_sign
from ledgerd.file_checks.invoices.invoice_check import InvoiceCheck
from ledgerd.file_checks.invoices.line_check import CheckedLines, shorten_list
from ledgerd.file_checks.invoices.line_kinds import CHARGE_KINDS, OTHER_CURRENCY, RESTATED, TOTAL, UNREADABLE
from ledgerd.file_checks.verdict.assumptions import mark_provisional
from ledgerd.file_checks.verdict.report import Report, Table, assumption_sentences, reconciliation_table
from ledgerd.rating.money import CALL_PLACES, format_total

LINE_COLUMNS: Final = (
    "lines", "destination", "calls", "calls_ours", "minutes", "minutes_ours", "amount", "amount_ours", "difference",
    "why",
)  # fmt: skip
REASON_COLUMNS: Final = ("lines", "destination", "reason", "difference", "why")
CALL_COLUMNS: Final = (
    "outcome", "why", "start", "called", "destination", "seconds_ours", "seconds_theirs", "difference",
)  # fmt: skip
_UNCOUNTED_LINES: Final = {
    TOTAL: "totals and subtotals, not counted twice",
    RESTATED: "repeated charges, not counted twice",
    OTHER_CURRENCY: "in another currency, not counted",
    UNREADABLE: "unreadable, not counted",
}
"""The headings of the lines that are not part of the total, by kind."""


def invoice_verdict(check: InvoiceCheck) -> str:
    """Return the result and what was not checked, marked as provisional if an open question may change it."""
    amount, ours, difference = (
        f"{format_total(abs(units))} {check.currency}".strip()
        for units in (check.amount, check.amount_ours, check.difference)
    )
    reasons = [reason for line in check.lines for reason in line.reasons if reason.kind != "rounding"]
    if not check.difference:
        verdict = f"The invoice charges {amount} for calls, which matches the cost of your calls"
        verdict += ", although individual lines differ." if reasons else "."
    else:
        share = f" ({abs(check.difference) / check.amount_ours:.1%})" if check.amount_ours else ""
        how = f"{difference}{share} {'more' if check.difference > 0 else 'less'}"
        verdict = f"The invoice charges {amount} for calls, {how} than the {ours} that your calls cost"
        verdict += "." if reasons else ", because of rounding."
    return mark_provisional(verdict + check.other_charges.describe(), check.assumptions)


def describe_reading(check: InvoiceCheck) -> list[str | Text]:
    """Return sentences that say how each file was read, and which guesses are settled or do not matter."""
    first, last = check.period or check.days
    period = (
        f"The period is {first} to {last} ({check.zone})"
        if check.period
        else "The invoice states no period, so all calls are included"
    )
    settled = assumption_sentences(check.assumptions, is_provisional=False)
    return [check.readings[0].sentence(), *describe_files(check.files), period, *settled]


def invoice_notes(check: InvoiceCheck) -> list[str | Text]:
    """Return the open questions and other warnings, one sentence each."""
    notes: list[str | Text] = [*assumption_sentences(check.assumptions, is_provisional=True)]
    first, last = check.days
    if check.period is not None and ((first - check.period[0]).days > 1 or (check.period[1] - last).days > 1):
        notes.append(f"your calls cover only {first} to {last}")
    if check.is_pdf and check.invoice.printed_total is None:
        notes.append(f"{check.readings[0].file} shows no total, so some of its lines may have been missed")
    if check.comparison is not None:
        return [*notes, *comparison_notes(check.comparison)]
    return [*notes, *notes_on_prices(check.files), *notes_on_rows(check.files)]


def invoice_report(check: InvoiceCheck, rows: int = SHOWN_ROWS) -> Report:
    """Return the report; its lists of lines and calls have at most ``rows`` rows."""
    differing = [line for line in check.lines if any(reason.kind != "rounding" for reason in line.reasons)]
    more = f" (the first {rows} of {len(differing):,})" if len(differing) > rows else ""
    money = check.currency or "amount"
    names = ("line", "destination", "calls", "yours", "minutes", "yours", money, "yours", "difference")
    whys = [
        (_first_line_numbers(line), line.name, reason.text, _format_difference(check, reason.amount))
        for line in differing[:rows]
        for reason in line.reasons
    ]
    others = [
        (
            str(line.number),
            line.label,
            line.kind,
            f"{_format_amount(check, line.amount)} {line.currency * (line.kind == OTHER_CURRENCY)}".strip(),
        )
        for line in check.others
    ]
    tables = [
        reconciliation_table(check.calls)._replace(title="Call reconciliation"),
        _invoice_table(check),
        _reasons_table(check),
        Table(f"Lines that differ{more}", names, [_line_cells(check, line) for line in differing[:rows]], 2),
        Table("Why they differ", ("line", "destination", "reason", "difference"), whys, 3),
        Table("Lines not checked", ("line", "description", "kind", money), others[:rows], 3),
    ]
    if check.comparison is not None:
        tables.append(calls_table(islice(_differing_calls(check), rows), check.currency))
    return Report(check.title, invoice_verdict(check), tables, invoice_notes(check), describe_reading(check))


def _invoice_table(check: InvoiceCheck) -> Table:
    """Return the lines of the invoice by kind, adding up to its total."""
    invoice = check.invoice
    rows = list[tuple[str, ...]]()
    charged = [part for part in invoice.parts if part.kind in CHARGE_KINDS and part.kind != OTHER_CURRENCY]
    for part in charged:
        rows.append((f"{'+ ' * bool(rows)}{part.kind}", f"{part.lines:,}", format_total(part.amount)))
    rows.append(("= total of the lines", f"{sum(part.lines for part in charged):,}", format_total(invoice.total)))
    if invoice.printed_total is not None:
        rows.append(("printed total", "", format_total(invoice.printed_total)))
    rows += [(_UNCOUNTED_LINES[part.kind], f"{part.lines:,}", "") for part in invoice.parts if part not in charged]
    return Table("Invoice reconciliation", ("", "lines", check.currency or "amount"), rows)


def _reasons_table(check: InvoiceCheck) -> Table:
    by_kind: defaultdict[str, list[int]] = defaultdict(list)
    for line in check.lines:
        for reason in line.reasons:
            by_kind[reason.kind].append(reason.amount)
    kinds = sorted(by_kind.items(), key=lambda pair: -abs(sum(pair[1])))
    rows = [(kind, f"{len(amounts):,}", _format_difference(check, sum(amounts))) for kind, amounts in kinds]
    return Table("Difference by reason", ("reason", "lines", check.currency or "amount"), rows)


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
    return Decimal(units).scaleb(-CALL_PLACES).quantize(Decimal(1).scaleb(-check.decimals))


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

    first, last = check.period or check.days
    return {
        "verdict": invoice_verdict(check),
        "provisional": check.is_provisional,
        "amount": format_total(check.amount),
        "amount_ours": format_total(check.amount_ours),
        "difference": format_total(check.difference),
        "currency": check.currency,
        "first_day": str(first),
        "last_day": str(last),
        "lines": [as_dict(line) for line in check.lines],
        "not_compared": [
            {
                "line": line.number,
                "name": line.name,
                "kind": line.kind,
                "amount": _format_amount(check, line.amount),
                "currency": line.currency,
            }
            for line in check.others
        ],
        "reconciliation": {role: rows.to_json() for role, rows in zip(check.files.sides, check.calls, strict=True)}
        | {"invoice": _invoice_parts_json(check)},
        "assumptions": [assumption.to_json() for assumption in check.assumptions],
        "read": list(map(str, describe_reading(check))),
        "notes": list(map(str, invoice_notes(check))),
    }


def _invoice_parts_json(check: InvoiceCheck) -> dict[str, Any]:
    invoice = check.invoice
    return {
        "lines": sum(part.lines for part in invoice.parts),
        "total": format_total(invoice.total),
        "printed_total": None if invoice.printed_total is None else format_total(invoice.printed_total),
        "kinds": {part.kind: {"lines": part.lines, "amount": format_total(part.amount)} for part in invoice.parts},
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
        about = add_sheet(book, "About")
        for row, text in enumerate(
            [check.title, invoice_verdict(check), *map(str, invoice_notes(check)), *map(str, describe_reading(check))]
        ):
            about.write_string(row, 0, text)
