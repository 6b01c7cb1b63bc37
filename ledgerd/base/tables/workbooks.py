"""Writes Excel workbooks and CSV cells. Text never becomes a formula or a link; amounts and times are numbers."""

from collections.abc import Iterable, Sequence
from datetime import datetime
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from xlsxwriter import Workbook

TEXT_STAYS_TEXT: Final = {"strings_to_formulas": False, "strings_to_urls": False, "strings_to_numbers": False}
"""Options of xlsxwriter that keep all text as it is."""
MONEY: Final = "#,##0.00##"
_A4: Final = 9
_FORMULA: Final = ("=", "+", "-", "@", "\t", "\r")


def escape_formula(value: str) -> str:
    """Escape a text so that no spreadsheet reads it as a formula."""
    return f"'{value}" if value.startswith(_FORMULA) else value


def unescape_formula(value: str) -> str:
    """Return the text from which ``escape_formula`` has made a value."""
    return value[1:] if value.startswith("'") and value[1:].startswith(_FORMULA) else value


def add_sheet(book: Workbook, title: str) -> Any:
    """Add a sheet that writes every string as text. By default, ``{=1+1}`` is a formula whatever the options say."""
    sheet = book.add_worksheet(title)
    sheet.add_write_handler(
        str, lambda own, row, column, text, *more: own.write_string(row, column, text, *more) if text else None
    )
    return sheet


def write_sheet(book: Workbook, title: str, names: Sequence[str], rows: Iterable[Sequence[Any]]) -> None:
    """Add a sheet with a table. Its header stays in view and has filters. Decimal numbers are shown as amounts."""
    sheet = add_sheet(book, title)
    header = book.add_format({"bold": True})
    formats = {
        Decimal: book.add_format({"num_format": MONEY}),
        datetime: book.add_format({"num_format": "yyyy-mm-dd hh:mm:ss"}),
    }
    sheet.freeze_panes(1, 0)
    sheet.set_column(0, len(names) - 1, 19)
    sheet.set_landscape()
    sheet.set_paper(_A4)
    sheet.fit_to_pages(1, 0)
    sheet.write_row(0, 0, names, header)
    last = 0
    for last, row in enumerate(rows, 1):
        for column, value in enumerate(row):
            sheet.write(last, column, value, formats.get(type(value)))
    sheet.autofilter(0, 0, last, len(names) - 1)
