"""Tells the user where a row of a deck is. Rows are numbered through all the sheets that make up a table."""

from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.base.tables.table_file import TableFile


def count_rows_by_sheet(db: DuckDBPyConnection, table: TableFile) -> list[tuple[TableFile, int | None]]:
    """Return each sheet of a table with its number of rows; None for the last, which has all remaining rows."""
    *earlier, last = replace(table, others=()), *table.others
    counts = (db.execute(f"SELECT count(*) FROM {sheet.rows_sql()}").fetchall()[0][0] for sheet in earlier)
    return [*zip(earlier, counts, strict=True), (last, None)]


def find_lines(db: DuckDBPyConnection, table: TableFile, lines: Iterable[int]) -> dict[TableFile, list[int]]:
    """Return the sheets that have some lines of a table, each with its own numbers for them."""
    sheets = count_rows_by_sheet(db, table)
    places = dict["TableFile", list[int]]()
    for line in lines:
        row = line - table.head_lines
        for sheet, count in sheets:
            if count is None or row <= count:
                places.setdefault(sheet, []).append(sheet.head_lines + row)
                break
            row -= count
    return places


def describe_lines(db: DuckDBPyConnection, table: TableFile, *lines: int, column: str = "") -> str:
    """Return the place of some lines of a table, e.g. ``deck.xlsx, sheet Europe, line 2; sheet Asia, line 7``."""
    places = find_lines(db, table, lines)
    texts = (
        (f"sheet {sheet.title}, " if sheet.title else "")
        + (f"column {column}, " if column else "")
        + f"{'lines' if len(numbers) > 1 else 'line'} {', '.join(map(str, numbers))}"
        for sheet, numbers in places.items()
    )
    return f"{next(iter(places)).name}, {'; '.join(texts)}"
