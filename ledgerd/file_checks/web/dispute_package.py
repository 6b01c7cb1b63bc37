"""Writes the ZIP file for the supplier: a letter, a workbook, and the calls behind the lines that differ.

Unlike the reports for the user, it has no notes on the files, because these may name other suppliers' trunks.
"""

import io
from collections.abc import Iterator
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Final
from zipfile import ZIP_DEFLATED, ZipFile

import xlsxwriter

from ledger.errors import ConfigError
from ledgerd.base.tables.workbooks import TEXT_STAYS_TEXT, write_sheet
from ledgerd.file_checks.web.call_list import write_calls_csv
from ledgerd.file_checks.web.checked_files import CheckedFiles, Usage
from ledgerd.file_checks.web.findings import to_decimal, totals_by_day
from ledgerd.file_checks.web.letter import compose_letter, describe_period, for_supplier, render_letter
from ledgerd.file_checks.web.messages import WritePackage

_USAGE_NAMES: Final = ("calls", "minutes", "amount")


def write_package(checked: CheckedFiles, details: WritePackage, path: Path) -> None:
    """Write the dispute package. Raises ConfigError."""
    if not checked.has_letter:
        raise ConfigError(
            "no letter can be written, because the files may not describe the same calls",
            hint="Resolve the open questions, and check the files again",
        )
    with ZipFile(path, "w", ZIP_DEFLATED, compresslevel=1) as package:
        # With the byte order mark, Excel reads the file as UTF-8.
        with io.TextIOWrapper(package.open("calls.csv", "w", force_zip64=True), "utf-8-sig", newline="") as file:
            calls = write_calls_csv(checked, checked.disputed, file)
        letter = compose_letter(checked, details, calls, datetime.now().astimezone().date())
        package.writestr("letter.pdf", render_letter(letter))
        package.writestr("workbook.xlsx", _render_workbook(checked, letter.subject))


def _render_workbook(checked: CheckedFiles, subject: str) -> bytes:
    width = 3 if checked.has_rates else 2
    output = io.BytesIO()

    def names(whose: str) -> list[str]:
        return [f"{whose} {name}" for name in _USAGE_NAMES[:width]]

    def values(usage: Usage, decimals: int = checked.decimals) -> list[Any]:
        minutes = None if usage.seconds is None else round(Decimal(usage.seconds) / 60, 2)
        return [usage.calls, minutes, to_decimal(usage.amount, decimals)][:width]

    def money(units: int) -> list[Decimal]:
        return [to_decimal(units, checked.decimals)] if checked.has_rates else []

    difference = ["Difference"] if checked.has_rates else []
    place = ["Invoice line", "Destination"][not checked.has_invoice :]
    places = [[", ".join(map(str, line.numbers)), line.name][not checked.has_invoice :] for line in checked.lines]
    lines = list(zip(places, checked.lines, strict=True))
    sides = {"ours": "Our", "theirs": "Supplier's"}
    with xlsxwriter.Workbook(output, {**TEXT_STAYS_TEXT, "constant_memory": True}) as book:
        write_sheet(book, "Summary", ("Item", "Value"), _summary_rows(checked, subject))
        rows = ([*at, *values(line.theirs), *values(line.ours), *money(line.difference)] for at, line in lines)
        whose = "Invoiced" if checked.has_invoice else "Supplier's"
        write_sheet(book, "Lines", [*place, *names(whose), *names("Our"), *difference], rows)
        rows = ([*at, *money(why.amount), for_supplier(why.text)] for at, line in lines for why in line.reasons)
        write_sheet(book, "Reasons", [*place, *difference, "Reason"], rows)
        rows = (
            [day.day.isoformat(), *(cell for side in checked.files.sides for cell in values(getattr(day, side), 4))]
            for day in totals_by_day(checked)
        )
        write_sheet(book, "Days", ["Day", *(name for side in checked.files.sides for name in names(sides[side]))], rows)
    return output.getvalue()


def _summary_rows(checked: CheckedFiles, subject: str) -> Iterator[tuple[str, str | Decimal]]:
    yield from (("Subject", subject), ("Period", describe_period(checked)), ("Time zone", str(checked.zone)))
    if checked.has_rates:
        yield "Currency", checked.currency
        yield "Invoiced for calls" if checked.has_invoice else "Supplier's records", to_decimal(checked.amount_theirs)
        yield "Signed amount" if checked.is_signed else "Our records", to_decimal(checked.amount_ours)
        yield "Difference", to_decimal(checked.difference)
    if checked.other_charges.disputed:
        yield "Invoiced for other charges", to_decimal(checked.other_charges.amount)
        yield "Agreed fees", to_decimal(checked.other_charges.fees or 0)
        yield "Total disputed", to_decimal(checked.claim)
    if checked.open_subjects:
        yield "Provisional", f"To be confirmed: {', '.join(checked.open_subjects)}"
