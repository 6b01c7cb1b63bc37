"""Writes a table as CSV or Excel."""

import csv
import io
from collections.abc import Iterable, Sequence

from ledgerd.base.tables.workbooks import TEXT_STAYS_TEXT, escape_formula, write_sheet


def render_csv(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> bytes:
    """Return a table as CSV in UTF-8."""
    text = io.StringIO()
    cells = ([escape_formula(cell) if isinstance(cell, str) else cell for cell in row] for row in rows)
    csv.writer(text).writerows([columns, *cells])
    return text.getvalue().encode()


def render_workbook(title: str, columns: Sequence[str], rows: Iterable[Sequence[object]]) -> bytes:
    """Return a table as an Excel workbook."""
    from xlsxwriter import Workbook

    file = io.BytesIO()
    with Workbook(file, {"in_memory": True, "default_date_format": "yyyy-mm-dd", **TEXT_STAYS_TEXT}) as book:
        write_sheet(book, title, columns, rows)
    return file.getvalue()
