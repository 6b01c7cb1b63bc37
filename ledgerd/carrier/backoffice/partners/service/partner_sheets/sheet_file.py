"""Reads the cells of a spreadsheet of partners.

Source: docs/settle/own-records.md, "Add partners from a spreadsheet".
"""

import csv
import re
from collections.abc import Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from ledger.errors import InputError
from ledgerd.base.runtime.limited_worker import read_within_limits
from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.base.tables.csv_rows import DELIMITERS
from ledgerd.base.tables.files import extract_tables
from ledgerd.base.tables.workbooks import unescape_formula

ROWS_MAX: Final = 1_000
TEXT_BYTES_MAX: Final = 1 << 20
_TITLE_ROWS_MAX: Final = 20
_TOTAL: Final = re.compile(
    r"(?:grand |sub ?)?(?:totals?|sum|summe|gesamt)[\W\d]*(?:(?:partner|row|trunk)s?)?[\W\d]*",
    re.IGNORECASE,
)
COLUMNS: Final = {
    "partner": ("Partner", "Partner name", "Name", "Company", "Carrier"),
    "short_name": ("Short name",),
    "currency": ("Currency",),
    "their_currency": ("Partner's currency", "Their currency"),
    "cycle": ("Billing cycle", "Cycle"),
    "billing_timezone": ("Time zone", "Billing time zone"),
    "payment_days": ("Payment days", "Payment terms"),
    "first_day": ("First day",),
    "call_rounding": ("Rounding", "Call rounding"),
    "email": ("E-mail", "Email", "Billing e-mail", "Billing email"),
    "postal_address": ("Postal address", "Billing address"),
    "name": ("Trunk", "Trunk name"),
    "direction": ("Direction",),
    "product": ("Product",),
    "address": ("Addresses", "Address", "IP", "IP address", "IP addresses"),
    "port": ("Port",),
    "tech_prefix": ("Tech prefix",),
    "number_format": ("Number format",),
}
"""The names of the column for each setting, the usual one first."""
_SETTING_OF: Final = {normalize_column_name(name): setting for setting, names in COLUMNS.items() for name in names}


class SheetRow(NamedTuple):
    """A row that is not empty."""

    number: int
    """As a spreadsheet program shows it."""
    cells: dict[str, str]
    """Those that are not empty, by setting."""


class Sheet(NamedTuple):
    """What a file contains."""

    rows: list[SheetRow]
    unused: list[str]
    """The columns and further sheets that have contents, but are not read."""


def read_sheet(path: Path) -> Sheet:
    """Read a CSV file or a workbook. Raises LedgerError."""
    return read_within_limits(path, partial(_read_file, path))


def _read_file(path: Path) -> Sheet:
    with TemporaryDirectory(prefix="ledgerd-partners-") as folder:
        tables = {title: _read_table(table, path.name) for title, table in extract_tables(path, Path(folder))}
    sheets = [sheet for sheet in tables.values() if sheet is not None]
    if not sheets:
        expected = "a row with the column names Partner and Currency"
        raise InputError("no header row found for partners", where=path.name, expected=expected)
    if len(sheets) > 1:
        raise InputError("several sheets list partners", where=path.name, hint="Put them on one sheet")
    if not sheets[0].rows:
        raise InputError("the file lists no partners", where=path.name)
    others = [f"the sheet “{title}”" for title, sheet in tables.items() if sheet is None]
    return sheets[0]._replace(unused=[*sheets[0].unused, *others])


def _read_table(table: Path, name: str) -> Sheet | None:
    """Return None if a table has no header with the partner and another known column."""
    if table.stat().st_size > TEXT_BYTES_MAX:
        raise InputError("the table is too large", where=name, expected="at most 1 MiB")
    for delimiter in DELIMITERS:
        with table.open(encoding="utf-8-sig", errors="replace", newline="") as text:
            try:
                rows = [[cell.strip() for cell in row] for row in csv.reader(text, delimiter=delimiter)]
            except csv.Error as error:
                raise InputError(f"invalid CSV file: {error}", where=name) from None
        for above, header in enumerate(islice(rows, _TITLE_ROWS_MAX)):
            settings = [_SETTING_OF.get(normalize_column_name(cell), "") for cell in header]
            if "partner" in settings and len(set(settings) - {""}) > 1:
                return _read_rows(header, settings, list(enumerate(rows, 1))[above + 1 :], name)
    return None


def _is_total(cells: Sequence[str], row: SheetRow) -> bool:
    """Return whether a row has only a label such as Total, and figures. A partner of that name has more."""
    words = [cell for cell in cells if cell[:1].isalpha()]
    return len(words) == 1 and _TOTAL.fullmatch(words[0]) is not None and "." not in row.cells.get("address", "")


def _read_rows(
    header: Sequence[str], settings: Sequence[str], rows: Sequence[tuple[int, Sequence[str]]], name: str
) -> Sheet:
    for setting in filter(None, settings):
        if len(alike := [cell for cell, other in zip(header, settings, strict=True) if other == setting]) > 1:
            raise InputError("two columns have the same meaning", where=name, actual=" and ".join(alike))
    filled = [(number, cells) for number, cells in rows if any(cells)]
    if len(filled) > ROWS_MAX:
        raise InputError("too many rows", where=name, expected=f"at most {ROWS_MAX:,}", hint="Split the file")
    sheet = Sheet([], [])
    unused = set[int]()
    for number, cells in filled:
        known = {setting: unescape_formula(cell) for setting, cell in zip(settings, cells, strict=False) if setting}
        row = SheetRow(number, {setting: cell for setting, cell in known.items() if cell})
        if _is_total(cells, row):
            continue
        sheet.rows.append(row)
        unused.update(place for place, cell in enumerate(cells) if cell and not any(settings[place : place + 1]))
    for place in sorted(unused):
        title = "".join(header[place : place + 1])
        sheet.unused.append(f"the column “{title}”" if title else f"column {place + 1}, which has no name")
    return sheet
