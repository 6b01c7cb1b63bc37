"""Checks the table ``deck_row``, and leaves one row for each file, prefix, condition and time.

It has the columns of ``price_list`` other than ``length``, and:

    part, line   the index of the file, and the number of the row in it
    from_ms      0 if the row has no date
    until_ms     the row's own expiry, whatever follows it
    action       rate; block (calls have no rate); close (a shorter prefix applies); or prior, for the rate that the
                 row says applied before it, which counts only if no other is known
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from ledger.errors import InputError
from ledgerd.base.tables.sql import bind_sql
from ledgerd.rating.decks.row_places import describe_lines, find_lines

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.base.tables.table_file import TableFile

ROWS_NAMED_MAX: Final = 5
"""Number of lines that an error message names."""
SAMPLE_ROWS: Final = 200
_KEY: Final = "part, prefix, condition, from_ms"


def check_rows(db: DuckDBPyConnection, files: Sequence[TableFile], *, table: str = "deck_row") -> list[str]:
    """Remove the rows that have no effect, and return notes. Raises InputError for unreadable or conflicting rates."""
    bad = db.execute(f"""SELECT line, rate_text, part FROM {table} WHERE action = 'rate' AND until_ms > 0
        AND (rate IS NULL OR rate < 0)
        ORDER BY part, line LIMIT 1""").fetchone()
    if bad is not None:
        line, text, part = bad
        raise InputError(
            "invalid price", where=describe_lines(db, files[part], line), expected="e.g. 0.0042", actual=text
        )
    db.execute(f"""DELETE FROM {table} WHERE until_ms <= from_ms OR action = 'rate' AND rate IS NULL
        OR action = 'prior' AND coalesce(rate, 0) <= 0""")
    if db.execute(f"SELECT count(*) FROM {table}").fetchone() == (0,):
        raise InputError(
            "the rate deck contains no rates", where=files[0].name, expected="rows with a prefix and a rate"
        )
    # A code that moves to another destination is closed in one row and priced in another.
    db.execute(f"""DELETE FROM {table} own USING {table} other
        WHERE own.action IN ('prior', 'close') AND other.action IN ('rate', 'block')
            AND other.part = own.part AND other.prefix = own.prefix AND other.condition = own.condition
            AND CASE own.action WHEN 'close' THEN other.from_ms = own.from_ms ELSE other.from_ms < own.until_ms END""")
    return [] if are_rows_unique(db, _KEY, table) else _remove_duplicates(db, files, table)


def has_deck_rows(db: DuckDBPyConnection) -> bool:
    """Return whether the table ``deck_row`` exists."""
    return db.execute("FROM duckdb_tables() WHERE table_name = 'deck_row'").fetchone() is not None


def are_rows_unique(db: DuckDBPyConnection, columns: str, table: str = "deck_row") -> bool:
    """Return whether all rows differ in ``columns``."""
    return db.execute(f"SELECT count(*) = count(DISTINCT hash({columns})) FROM {table}").fetchone() == (True,)


def sample_prefixes(db: DuckDBPyConnection) -> tuple[str, ...]:
    """Return some prefixes that have a rate; always the same ones for a deck."""
    query = f"SELECT prefix FROM deck_row WHERE action = 'rate' ORDER BY hash(prefix) LIMIT {SAMPLE_ROWS}"
    return tuple(dict.fromkeys(prefix for (prefix,) in db.execute(query).fetchall()))


def _find_marked_code(db: DuckDBPyConnection, file: TableFile, lines: Sequence[int]) -> str:
    """Return a cell such as ``30(M)`` if some lines differ in their marks; otherwise an empty text."""
    if db.execute("FROM duckdb_tables() WHERE table_name = 'marked_code'").fetchone() is None:
        return ""
    query = t"SELECT line, cell FROM marked_code WHERE path = {file.path} AND line IN [{lines:literal}] ORDER BY line"
    cells: dict[int, str] = dict(db.execute(*bind_sql(query)).fetchall())
    return next(iter(cells.values())) if len({cells.get(line) for line in lines}) > 1 else ""


def _remove_duplicates(db: DuckDBPyConnection, files: Sequence[TableFile], table: str) -> list[str]:
    repeated = f"""(SELECT rowid AS id, * FROM {table}
        WHERE hash({_KEY}) IN (SELECT hash({_KEY}) FROM {table} GROUP BY 1 HAVING count(*) > 1))"""
    terms = "hash(rate, fee, minimum_s, increment_s, grace_s, included_s, first_rate, least)"
    conflict = db.execute(f"""SELECT {_KEY} FROM {repeated} WHERE action IN ('rate', 'block')
        GROUP BY ALL HAVING min({terms}) <> max({terms}) ORDER BY min(line) LIMIT 1""").fetchone()
    if conflict is not None:
        part, prefix, _, _ = conflict
        query = f"SELECT line, rate_text FROM {table} WHERE ({_KEY}) = (?, ?, ?, ?) ORDER BY 1 LIMIT {ROWS_NAMED_MAX}"
        rows = db.execute(query, conflict).fetchall()
        lines = [line for line, _ in rows]
        hint = "Remove one, or add an effective date to the newer one"
        if len(find_lines(db, files[part], lines)) > 1:
            hint = (
                "Sheets with the same columns are read as one table. Delete the sheet that does not apply, "
                "or add an effective date to the newer rate"
            )
        if marked := _find_marked_code(db, files[part], lines):
            hint = f"Only the mark in {marked} tells them apart. Replace that code with the prefixes that it stands for"
        raise InputError(
            f"prefix {prefix} has two rates with the same effective date",
            where=describe_lines(db, files[part], *lines),
            actual=" and ".join(dict.fromkeys(text or "none" for _, text in rows)),
            hint=hint,
        )
    ((removed,),) = db.execute(f"""DELETE FROM {table} WHERE rowid IN (SELECT id FROM {repeated}
        QUALIFY row_number() OVER (PARTITION BY {_KEY} ORDER BY line) > 1)""").fetchall()
    return [f"{removed:,} duplicate rows in the rate deck are ignored"] if removed else []
