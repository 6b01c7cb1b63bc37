"""Erases the names of trunks that contain a person's number or address. Their calls and prices stay as they are.

Source: docs/operate/privacy.md, "Erase personal data".
"""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from ledger.storage.durable_files import is_present
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, DatabaseReader, open_read_only, open_to_erase
from ledgerd.carrier.billing.legs.call_quality import merge_quality_sql
from ledgerd.carrier.billing.legs.called_numbers import ASSUMED_MARK
from ledgerd.carrier.billing.legs.damaged_database import reading_errors
from ledgerd.cdr.mentions import MentionFinder

# The database of a closed chain keeps the format of the release that wrote it.
_TABLES: Final = """SELECT table_name FROM duckdb_columns() SEMI JOIN duckdb_tables() USING (database_oid, table_oid)
    WHERE database_name = 'book' AND column_name = 'trunk'"""
_MERGE_QUALITY: Final = merge_quality_sql("SELECT * REPLACE ($new AS trunk) FROM book.quality WHERE trunk = $old")


def find_trunks(tables: DatabaseReader, finder: MentionFinder) -> list[tuple[str, str]]:
    """Return each trunk that contains a person, after the table that has it. Raises StoreError."""
    with reading_errors():
        return [
            (table, trunk)
            for (table,) in tables.fetch_rows(_TABLES)
            for (trunk,) in tables.fetch_rows(
                render_sql(t"SELECT DISTINCT trunk FROM book.{table:name} WHERE trunk <> ''")
            )
            if finder.find(trunk.encode())
        ]


def erase_trunks(folder: Path, finder: MentionFinder, is_dry_run: bool, *, delete_copies: Callable[[], None]) -> int:
    """Erase a person's trunks from a database that nothing has open, and return their number. Raises StoreError.

    delete_copies: deletes what was derived from the database. It is called first, if there is anything to erase.
    """
    path = folder / FILE_NAME
    if not is_present(path):
        return 0
    with open_read_only(path) as tables:
        found = find_trunks(tables, finder)
    if found and not is_dry_run:
        with open_to_erase(path) as db:
            delete_copies()
            for table, trunk in found:
                names = {"old": trunk, "new": ASSUMED_MARK if trunk.startswith(ASSUMED_MARK) else ""}
                if table == "quality":
                    db.execute(_MERGE_QUALITY, names)
                    db.execute("DELETE FROM book.quality WHERE trunk = ?", [trunk])
                else:
                    rename = t"UPDATE book.{table:name} SET trunk = nullif($new, '') WHERE trunk = $old"
                    db.execute(render_sql(rename), names)
    return len({trunk.removeprefix(ASSUMED_MARK).strip() for _, trunk in found})
