"""Loads many rows into DuckDB through a temporary file, which is ten times faster than inserting values."""

import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

import msgspec

from ledgerd.base.tables.sql import render_sql

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

Rows = Sequence[Mapping[str, Any]] | Sequence[msgspec.Struct]
_SHORT_NAMES: Final[dict[str, str]] = {}


def short_name(field: str) -> str:
    """Return a name for a struct's field in the temporary file. The full names would be half of its size."""
    return _SHORT_NAMES.setdefault(field, f"c{len(_SHORT_NAMES)}")


@contextmanager
def json_rows(columns: Mapping[str, str], rows: Rows) -> Iterator[str]:
    """Yield the SQL of a table with some rows, which is valid in the ``with`` block. columns: the type of each."""
    kinds = ", ".join(f"{name}: '{kind}'" for name, kind in columns.items())
    with tempfile.NamedTemporaryFile(prefix="ledger-settle-", suffix=".json") as file:
        file.write(msgspec.json.Encoder().encode_lines(rows))
        file.flush()
        yield render_sql(t"read_json({file.name}, format = 'newline_delimited', columns = {{{kinds:sql}}})")


def create_table(db: DuckDBPyConnection, table: str, columns: Mapping[str, str], rows: Rows) -> None:
    """Create a temporary table with some rows."""
    with json_rows(columns, rows) as source:
        db.execute(f"CREATE OR REPLACE TEMP TABLE {table} AS FROM {source}")


def price_sql(units: str) -> str:
    """Return the SQL that converts an amount from 10^-4 of the currency to a decimal number, without floats."""
    return f"CAST({units} * CAST(0.0001 AS DECIMAL(5, 4)) AS DECIMAL(18, 4))"
