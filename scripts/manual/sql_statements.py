"""Reads the schema of an SQLite or DuckDB file, in a layout that does not depend on how its statements were typed."""

import re
import textwrap
from pathlib import Path
from typing import Final

import duckdb

from ledgerd.base.runtime.copies.sqlite_copies import read_sqlite

_SQLITE_OBJECTS: Final = """SELECT sql FROM sqlite_master WHERE name NOT GLOB 'sqlite_*'
    ORDER BY type = 'view', tbl_name, type <> 'table', name"""
_DUCKDB_OBJECTS: Final = (
    "SELECT sql FROM duckdb_tables() ORDER BY table_name",
    "SELECT sql FROM duckdb_indexes() ORDER BY index_name",
    "SELECT sql FROM duckdb_views() WHERE NOT internal ORDER BY view_name",
)


def read_statements(path: Path) -> list[str]:
    """Return the statements of all tables, indexes, triggers and views. No process may have the file open."""
    if path.suffix == ".duckdb":
        with duckdb.connect(path, read_only=True, config={"threads": 1}) as duck:
            rows = [row for query in _DUCKDB_OBJECTS for row in duck.execute(query).fetchall()]
    else:
        with read_sqlite(path) as db:
            rows = db.execute(_SQLITE_OBJECTS).fetchall()
    return [format_statement(sql) for (sql,) in rows]


def format_statement(sql: str) -> str:
    """Return a statement without its comments. A table has a line for each column or constraint."""
    sql = " ".join(re.sub(r"--.*", "", sql).split()).removesuffix(";").replace(" IF NOT EXISTS", "")
    # DuckDB keeps these names in a set, whose order changes when the file is rewritten.
    sql = re.sub(r"(?<=EXCLUDE \()[^)]+", lambda names: ", ".join(sorted(names[0].split(", "))), sql)
    table = re.fullmatch(r'CREATE TABLE "?(\w+)"? ?\((.*)\)(.*)', sql)
    if table is None:
        return _wrap(sql, indent="") + ";"
    name, body, options = table.groups()
    columns = ",\n".join(_wrap(column.strip(), indent="    ") for column in _split_columns(body))
    return f"CREATE TABLE {name} (\n{columns}\n){options};"


def _split_columns(body: str) -> list[str]:
    """Split at the commas outside brackets, so that ``DECIMAL(18,4)`` stays whole."""
    columns: list[str] = []
    for piece in body.split(","):
        if columns and columns[-1].count("(") > columns[-1].count(")"):
            columns[-1] += f",{piece}"
        else:
            columns.append(piece)
    return columns


def _wrap(text: str, indent: str) -> str:
    return textwrap.fill(text, 118, initial_indent=indent, subsequent_indent=f"{indent}    ", break_on_hyphens=False)
