"""Loads many rows into DuckDB."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection


def create_table(
    db: DuckDBPyConnection, table: str, columns: Mapping[str, str], rows: Sequence[Mapping[str, Any]]
) -> None:
    """Create a table with some rows. This uses a temporary file, which is ten times faster than inserting values."""
    kinds = ", ".join(f"{name}: '{kind}'" for name, kind in columns.items())
    with tempfile.NamedTemporaryFile(prefix="ledger-settle-", suffix=".json") as file:
        file.write(msgspec.json.Encoder().encode_lines(rows))
        file.flush()
        db.execute(
            f"""CREATE OR REPLACE TABLE {table} AS
            SELECT * FROM read_json(?, format = 'newline_delimited', columns = {{{kinds}}})""",
            [file.name],
        )
