"""Prepares a deck's table, and a database that reads a deck of any accepted size within a fixed amount of memory."""

import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.errors import InputError
from ledgerd.base.tables.files import rewrite_lines
from ledgerd.base.tables.sparse_sheets import read_chunks
from ledgerd.base.tables.sql import open_duckdb
from ledgerd.base.tables.table_file import TableFile, refuse_long_lines

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

DECK_ROWS_MAX: Final = 2_500_000
MEMORY_MIB: Final = 500
"""DuckDB's limit, beyond which it uses the disk."""
_EMPTY_LINE: Final = re.compile(rb"\n\r?\n")


@contextmanager
def deck_database(folder: Path) -> Iterator[DuckDBPyConnection]:
    """Yield a temporary database in a directory. Raises InputError if a query in the block runs out of memory."""
    import duckdb

    with (
        tempfile.TemporaryDirectory(dir=folder) as own,
        open_duckdb(Path(own) / "scratch.duckdb", memory_mib=MEMORY_MIB, threads=2) as db,
        refuse_long_lines(),
    ):
        db.execute("PRAGMA disable_checkpoint_on_shutdown")
        try:
            yield db
        except duckdb.OutOfMemoryException:
            raise InputError("the rate deck is too large", hint="Split it into a deck and amendments") from None


def prepare_table(sheet: TableFile, folder: Path) -> TableFile:
    """Return a deck's table with a row for each line, and with its footnotes. Raises InputError for too many rows."""
    lines = -sheet.head_lines
    parts = list[TableFile]()
    for part in (sheet, *sheet.others):
        has_empty_lines = False
        tail = b""
        with part.path.open("rb") as stream:
            for chunk in read_chunks(stream):
                lines += chunk.count(b"\n")
                if lines > DECK_ROWS_MAX:
                    raise InputError("the rate deck has too many rows", sheet.name, f"at most {DECK_ROWS_MAX:,}")
                has_empty_lines = has_empty_lines or bool(_EMPTY_LINE.search(tail + chunk))
                tail = chunk[-2:]
        parts.append(_fill_empty_lines(part, folder) if has_empty_lines else part)
    sheet = replace(parts[0], others=tuple(parts[1:]))
    # Terms apply whether they stand above the table or below it.
    return replace(sheet, above=(*sheet.above, *sheet.read_footnotes()))


def _fill_empty_lines(sheet: TableFile, folder: Path) -> TableFile:
    """Return a copy without empty lines. DuckDB skips them, which would shift the numbers of the rows below."""
    empty_row = f"{sheet.delimiter}\n".encode()
    path = rewrite_lines(
        sheet.path, folder, lambda rows: (row.rstrip(b"\r\n") + b"\n" if row.strip() else empty_row for row in rows)
    )
    return replace(sheet, path=path)
