"""Spreadsheets with a stray cell far out are read as if it were not there."""

import csv
from pathlib import Path
from typing import Any

import pytest
import xlsxwriter
from python_calamine import CalamineWorkbook

from ledger.errors import ConfigError
from ledgerd.base.tables import sparse_sheets
from ledgerd.base.tables.files import extract_tables
from ledgerd.base.tables.sparse_sheets import compact_workbook

LAST_ROW, LAST_COLUMN = 1_048_575, 16_383
ROWS = [["caller", "seconds", "note"], *(["+4420", number, f"call {number}"] for number in range(1, 50))]


def write_workbook(file: Path, *stray: tuple[int, int, Any]) -> Path:
    """Write a workbook with a table and other cells, each with row, column and text; None: a format alone."""
    with xlsxwriter.Workbook(str(file)) as book:
        sheet, bold = book.add_worksheet(), book.add_format({"bold": True})
        for number, row in enumerate(ROWS):
            sheet.write_row(number, 0, row)
        for row, column, text in stray:
            if text is None:
                sheet.write_blank(row, column, None, bold)
            else:
                sheet.write(row, column, text)
    return file


def read_rows(file: Path, folder: Path) -> list[list[str]]:
    ((_, table),) = extract_tables(file, folder)
    with table.open(newline="") as text:
        return list(csv.reader(text))


@pytest.mark.slow
@pytest.mark.parametrize("text", [" ", None, "\u00a0"])
def test_distant_blank_cells_are_dropped_from_the_sheet(tmp_path: Path, text: str | None) -> None:
    """A workbook of 1,000 calls took 100 seconds and 3.2 GB: readers keep each cell up to the last one."""
    file = write_workbook(tmp_path / "calls.xlsx", (LAST_ROW, LAST_COLUMN, text), (20, LAST_COLUMN, text))
    with CalamineWorkbook.from_path(str(compact_workbook(file, tmp_path))) as book:
        sheet = book.get_sheet_by_index(0, load_merged_cells=False)
        assert sheet.end == (len(ROWS) - 1, len(ROWS[0]) - 1)
    assert read_rows(file, tmp_path) == [[str(cell) for cell in row] for row in ROWS]


@pytest.mark.slow
def test_text_far_below_the_table_follows_it(tmp_path: Path) -> None:
    file = write_workbook(tmp_path / "calls.xlsx", (LAST_ROW, 30, "printed in May"))
    rows = read_rows(file, tmp_path)
    assert [row[:3] for row in rows[:-1]] == [[str(cell) for cell in row] for row in ROWS]
    assert "".join(rows[-1]) == "printed in May"


def test_text_too_far_outside_the_table_is_refused_naming_its_cell(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sparse_sheets, "CELLS_MAX", 10_000)
    file = write_workbook(tmp_path / "calls.xlsx", (7, LAST_COLUMN, "x"))
    with pytest.raises(ConfigError, match="far outside its table") as caught:
        read_rows(file, tmp_path)
    assert (caught.value.where, caught.value.actual) == (str(file), "cell XFD8")


def test_small_workbook_is_not_compacted(tmp_path: Path) -> None:
    file = write_workbook(tmp_path / "calls.xlsx", (2_000, 30, " "))
    assert compact_workbook(file, tmp_path) == file
