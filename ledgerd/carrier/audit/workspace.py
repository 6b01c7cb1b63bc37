"""A temporary database in which the audit compares one chain with its settlement database.

Every table about calls has the column ``key``, a hash of the partner and the record's place.

DuckDB moves tables and sorts to disk, but runs out of memory in a join of two tables that are many times its limit.
Such tables are therefore sorted first, and joined in ``parts``.
"""

# ruff: noqa: S608 - the SQL is made of constants

import shutil
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import islice, pairwise
from math import isqrt
from pathlib import Path
from types import NoneType
from typing import Any, Final, get_args

import duckdb
import msgspec

from ledgerd.carrier.audit.findings import LISTED_MAX, Check, Findings

MEMORY_MB: Final = 400
SORTED_ROWS: Final = 25_000_000
"""How many rows can be sorted in that memory, with a margin."""
THREADS: Final = 2
"""Each needs buffers within the limit."""
LOADED_ROWS: Final = 50_000
FETCHED_ROWS: Final = 20_000
PART_ROWS: Final = 250_000
"""Large joins are made in parts of about this many calls."""
_KEYS: Final = 2**64
_SQL_TYPES: Final[dict[object, str]] = {int: "BIGINT", str: "VARCHAR", bool: "BOOLEAN"}
_MACROS: Final = """
CREATE MACRO key_of(partner, place) AS md5_number_lower(partner || ' ' || place);
CREATE MACRO seconds_of(talk_ms) AS (talk_ms + 999) // 1000;
CREATE MACRO units_of(price) AS (price::DECIMAL(28, 4) * 10000)::BIGINT;
CREATE MACRO time_text(time_ms) AS try(epoch_ms(time_ms::BIGINT))::VARCHAR;
CREATE MACRO duration_text(ms) AS (ms / 1000)::VARCHAR || ' s';
CREATE MACRO difference(what, expected, actual) AS
    {'what': what, 'expected': coalesce(expected::VARCHAR, 'none'), 'actual': coalesce(actual::VARCHAR, 'none')};
CREATE MACRO fault(what) AS {'what': what, 'expected': '', 'actual': ''};
"""


def sql_text(text: object) -> str:
    """Return a string literal."""
    return "'" + str(text).replace("'", "''") + "'"


def _columns_of(kind: type[msgspec.Struct]) -> dict[str, str]:
    return {
        field.name: _SQL_TYPES[next((each for each in get_args(field.type) if each is not NoneType), field.type)]
        for field in msgspec.structs.fields(kind)
    }


class Workspace:
    """The temporary database. Its methods raise duckdb.Error.

    Attributes:
        folder: for temporary files; it is deleted with the database.
        named_in: queries of ``key``, ``partner`` and ``place``, by which a problem's call is named.
    """

    def __init__(self, scratch: Path, findings: Findings) -> None:
        self.folder = Path(tempfile.mkdtemp(dir=scratch))
        self.findings = findings
        settings: dict[str, Any] = {"memory_limit": f"{MEMORY_MB}MB", "threads": THREADS}
        # The audited file must not make DuckDB load code.
        settings |= {"autoinstall_known_extensions": False, "autoload_known_extensions": False}
        # A checkpoint would rewrite the tables, although nothing has to survive a crash.
        settings["checkpoint_threshold"] = "1000TB"
        # Tables in memory are not logged or compressed, and move to this directory beyond the limit.
        self.db = duckdb.connect(config=settings | {"temp_directory": str(self.folder / "tmp")})
        self.db.execute(f"SET enable_progress_bar = false; {_MACROS}")
        self.named_in = list[str]()
        self._memory_mb = MEMORY_MB
        self._filled = set[str]()
        self._encoder = msgspec.json.Encoder()
        self._loader = ThreadPoolExecutor(1)
        self._loading = list[Future[None]]()

    def close(self) -> None:
        """Delete the database."""
        self._loader.shutdown()
        self.db.close()
        shutil.rmtree(self.folder, ignore_errors=True)

    def attach(self, database: Path) -> set[str]:
        """Open a settlement database as ``book``, for reading only; return its tables, without the views."""
        self.db.execute(f"ATTACH {sql_text(database)} AS book (READ_ONLY, TYPE duckdb)")
        query = "SELECT table_name FROM duckdb_tables() WHERE database_name = 'book' AND schema_name = 'main'"
        return {name for (name,) in self.rows(query)}

    def rows(self, query: str) -> list[tuple[Any, ...]]:
        """Return a small result."""
        return self.db.execute(query).fetchall()

    def value(self, query: str) -> Any:
        """Return the only value of a result."""
        return self.rows(query)[0][0]

    def stream(self, query: str) -> Iterator[list[tuple[Any, ...]]]:
        """Yield a large result in batches. Other queries may run meanwhile."""
        with self.db.cursor() as cursor:
            cursor.execute(query)
            while batch := cursor.fetchmany(FETCHED_ROWS):
                yield batch

    def load(self, table: str, kind: type[msgspec.Struct], rows: Iterable[msgspec.Struct] = ()) -> None:
        """Add rows to a table, which is created if necessary. Rows with a partner and a place get their key."""
        remaining = iter(rows)
        self.load_in_background(table, kind, batch := list(islice(remaining, LOADED_ROWS)))
        while len(batch) == LOADED_ROWS:
            self.load_in_background(table, kind, batch := list(islice(remaining, LOADED_ROWS)))
        self._loading.pop().result()

    def load_in_background(self, table: str, kind: type[msgspec.Struct], rows: Sequence[msgspec.Struct]) -> None:
        """Do the same as ``load`` on another core. The rows are in the table once ``load`` has been called."""
        lines = self._encoder.encode_lines(rows)
        if self._loading:
            self._loading.pop().result()
        self._loading.append(self._loader.submit(self._insert, self.db.cursor(), table, _columns_of(kind), lines))

    def _insert(self, cursor: duckdb.DuckDBPyConnection, table: str, columns: dict[str, str], lines: bytes) -> None:
        key = ", key_of(partner, place) AS key" if {"partner", "place"} <= columns.keys() else ""
        empty = ", ".join(f'NULL::{sql_type} AS "{name}"' for name, sql_type in columns.items())
        with cursor:
            cursor.execute(f"CREATE TABLE IF NOT EXISTS {table} AS SELECT *{key} FROM (SELECT {empty}) WHERE false")
            if lines:
                (file := self.folder / "rows.json").write_bytes(lines)
                source = f"read_json({sql_text(file)}, format = 'newline_delimited', columns = {columns})"
                cursor.execute(f"INSERT INTO {table} SELECT *{key} FROM {source}")

    def allow_sorting(self, table: str) -> None:
        """Raise the memory limit if it is too low to sort as many rows as a table has."""
        # A sort writes runs as large as its memory, and then needs a buffer for each run at once. So twice the memory
        # is enough for four times the rows.
        needed_mb = isqrt(MEMORY_MB**2 * self.value(f"SELECT count(*) FROM {table}") // SORTED_ROWS)
        if needed_mb > self._memory_mb:
            self.db.execute(f"SET memory_limit = '{needed_mb}MB'")
            self._memory_mb = needed_mb

    def sort_by_key(self, table: str) -> None:
        """Order a large table, so that each of its ``parts`` reads only its own rows."""
        if self.value(f"SELECT count(*) FROM {table}") >= PART_ROWS:
            self.allow_sorting(table)
            self.db.execute(f"CREATE OR REPLACE TABLE {table} AS FROM {table} ORDER BY key")

    def parts(self, *tables: str) -> Iterator[str]:
        """Yield conditions on ``key`` that divide the largest of some tables into parts that fit into memory."""
        count = max(self.value(f"SELECT count(*) FROM {table}") for table in tables) // PART_ROWS + 1
        for part in range(count):
            yield f"key BETWEEN {_KEYS * part // count}::UBIGINT AND {_KEYS * (part + 1) // count - 1}::UBIGINT"

    def time_spans(self, table: str) -> Iterator[tuple[int, int]]:
        """Yield the start and the exclusive end of each part of a new table that is sorted by ``start_ms``."""
        query = f"""SELECT start_ms FROM {table} WHERE rowid % {PART_ROWS} = 0
            UNION SELECT unnest([min(start_ms), max(start_ms) + 1]) FROM {table} ORDER BY 1"""
        return pairwise(time_ms for (time_ms,) in self.rows(query) if time_ms is not None)

    def fill(self, table: str, query: str) -> None:
        """Add the result of a query to a table, which is created if necessary."""
        self.db.execute(f"INSERT INTO {table} {query}" if table in self._filled else f"CREATE TABLE {table} AS {query}")
        self._filled.add(table)

    def skip_calls(self, what: str, calls: str) -> None:
        """Note that something about some calls was not checked. calls: a query with ``currency`` and ``units``."""
        query = f"SELECT coalesce(currency, ''), count(*), coalesce(sum(abs(units)), 0) FROM ({calls}) GROUP BY ALL"
        for currency, count, units in self.rows(query):
            self.findings.skip(what, count, {currency: units})

    def fail(self, check: Check, key: int, partner: str, what: str, **values: object) -> None:
        """Add a problem with a call. values: ``expected`` and ``actual``."""
        where = f"account {partner}"
        for source in self.named_in if self.findings.wants_details(check) else ():
            if places := self.rows(f"SELECT place FROM ({source}) WHERE key = {key or 0}::UBIGINT LIMIT 1"):
                where += f", record {places[0][0]}"
                break
        self.findings.fail(check, where, what, partner=partner, **values)

    def report(self, check: Check, query: str) -> None:
        """Add the problems that a query finds. Its columns are ``key``, ``partner`` and ``found``, a difference."""
        self.db.execute(f"CREATE OR REPLACE TABLE problem AS FROM ({query}) WHERE found IS NOT NULL")
        for partner, count in self.rows("SELECT partner, count(*) FROM problem GROUP BY ALL ORDER BY ALL"):
            chosen = "partner IS NULL" if partner is None else f"partner = {sql_text(partner)}"
            listed = self.rows(f"SELECT key, found FROM problem WHERE {chosen} ORDER BY key LIMIT {LISTED_MAX}")
            for key, found in listed:
                self.fail(check, key, partner, found["what"], expected=found["expected"], actual=found["actual"])
            if count > len(listed) and partner not in self.findings.outdated:
                self.findings.problem_counts[check] += count - len(listed)
