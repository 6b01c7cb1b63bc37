"""Text stays text in a workbook."""

from io import BytesIO
from zipfile import ZipFile

from xlsxwriter import Workbook

from ledgerd.base.tables.workbooks import TEXT_STAYS_TEXT, write_sheet


def test_no_text_becomes_a_formula():
    with Workbook(file := BytesIO(), {"in_memory": True, **TEXT_STAYS_TEXT}) as book:
        write_sheet(book, "Calls", ["{=3+3}"], [["{=1+1}"], ["=2+2"]])
    with ZipFile(file) as archive:
        assert b"<f" not in archive.read("xl/worksheets/sheet1.xml")
        assert b"{=1+1}" in archive.read("xl/sharedStrings.xml")
