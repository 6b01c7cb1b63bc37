"""Compares the SQL stores in a directory with the files in ``docs/develop/schemas``."""

from difflib import unified_diff
from pathlib import Path
from typing import NamedTuple

from harness.earlier_releases import LATEST_RELEASE, RELEASES
from manual.sql_statements import read_statements
from manual.store_schemas import SCHEMAS, SECTION_START

SCHEMA_BY_PATTERN = {
    "vault.sqlite": "vault",
    "calls.duckdb": "calls-shared",
    "calls.duckdb.index": "call-keys",
    "rates.sqlite": "rates",
    "traffic-sums.duckdb": "traffic-sums",
    "catalogue.sqlite": "catalogue",
    "*.*.sqlite": "table-progress",
}


class Leftover(NamedTuple):
    """A difference that upgrades leave in a table that ``last_release`` or an earlier one has created."""

    last_release: str
    table: str
    today: str
    upgraded: str


LEFTOVERS = (
    # The key only costs space: rows are merged by these same columns.
    Leftover(
        "68334170", "quality", "poor BIGINT", 'poor BIGINT,\n    PRIMARY KEY("day", partner, trunk, destination, scale)'
    ),
    Leftover("1.2.0", "seen", " USING COMPRESSION ZSTD", ""),
    Leftover("1.2.0", "settled", " USING COMPRESSION ZSTD", ""),
    # Two columns are no longer used, and three were added in another place.
    Leftover(
        "1.0.0",
        "record",
        today="is_timed_out BOOLEAN,\n    height BIGINT,\n    is_corrected BOOLEAN,\n    transit_key BIGINT,\n"
        "    price DECIMAL(18,4),\n    destination VARCHAR,\n    currency VARCHAR",
        upgraded="mos_milli BIGINT,\n    mos_scale VARCHAR,\n    is_timed_out BOOLEAN,\n"
        "    price DECIMAL(18,4),\n    destination VARCHAR,\n    currency VARCHAR,\n"
        "    height BIGINT,\n    is_corrected BOOLEAN,\n    transit_key BIGINT",
    ),
)


def check_schemas(directory: Path, release: str = LATEST_RELEASE) -> set[str]:
    """Assert that all stores below a directory have today's schemas, and return the names of these schemas.

    The stores must be closed. They may have the LEFTOVERS of ``release``, which created the directory.
    """
    checked, differences = set(), []
    for path in sorted(directory.rglob("*")):
        if not path.name.endswith((".sqlite", ".duckdb", ".duckdb.index")):
            continue
        schema = next((name for pattern, name in SCHEMA_BY_PATTERN.items() if path.match(pattern)), None)
        assert schema, f"{path} has no schema in {SCHEMAS}"
        actual = set(read_statements(path))
        if any(sql.startswith("CREATE TABLE leg (") for sql in actual):
            schema = "calls-own"
        expected = {
            sql if sql in actual else _with_leftovers(sql, release) for sql in _expected_statements(schema, actual)
        }
        missing, unexpected = _lines(expected - actual), _lines(actual - expected)
        differences += unified_diff(missing, unexpected, f"{schema}.sql", str(path), n=100, lineterm="")
        checked.add(schema)
    assert not differences, "\n".join(differences)
    return checked


def _expected_statements(schema: str, actual: set[str]) -> set[str]:
    """Return the first section of a schema, and every other section of which the store has a part."""
    _header, *sections = (SCHEMAS / f"{schema}.sql").read_text().strip().split(SECTION_START)
    required, *optional = (set(section.split("\n\n")[1:]) for section in sections)
    return required.union(*(section for section in optional if section & actual))


def _with_leftovers(sql: str, release: str) -> str:
    releases = list(RELEASES)
    for leftover in LEFTOVERS:
        is_affected = releases.index(release) <= releases.index(leftover.last_release)
        if is_affected and sql.startswith(f"CREATE TABLE {leftover.table} ("):
            sql = sql.replace(leftover.today, leftover.upgraded)
    return sql


def _lines(statements: set[str]) -> list[str]:
    return "\n".join(sorted(statements)).splitlines()
