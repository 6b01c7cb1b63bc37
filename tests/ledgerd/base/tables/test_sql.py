"""DuckDB is opened, and SQL is quoted, in one place."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import ledgerd
from ledger.errors import StoreError
from ledgerd.base.tables.sql import bind_sql, open_duckdb, render_sql


def test_a_cursor_computes_in_utc_whatever_the_machines_zone():
    program = """from ledgerd.base.tables.sql import open_duckdb
db = open_duckdb()
print(*db.cursor().execute("SELECT to_timestamp(0)::VARCHAR").fetchone())"""
    output = subprocess.check_output([sys.executable, "-c", program], env=os.environ | {"TZ": "Asia/Tokyo"}, text=True)
    assert output == "1970-01-01 00:00:00+00\n"


def test_the_callers_limits_apply(tmp_path):
    with open_duckdb(memory_mib=64, threads=3, spill_directory=tmp_path) as db:
        settings = dict(db.execute("SELECT name, value FROM duckdb_settings()").fetchall())
    assert [settings[name] for name in ("max_memory", "threads", "temp_directory")] == ["64.0 MiB", "3", str(tmp_path)]


def test_a_file_that_cannot_be_opened_is_named(tmp_path):
    with pytest.raises(StoreError, match="cannot open the database") as raised:
        open_duckdb(tmp_path / "missing" / "calls.duckdb")
    assert raised.value.where == str(tmp_path / "missing" / "calls.duckdb")


def test_texts_and_names_stay_what_they_are():
    with open_duckdb(threads=1) as db:
        for text in ("Côte d'Ivoire", "'; SELECT 1 --", '"a""', "back\\", "$1 ? {}\n"):
            query = t"SELECT {text} AS {text:name}"
            for arguments in ([render_sql(query)], bind_sql(query)):
                result = db.execute(*arguments)
                assert (result.description[0][0], result.fetchall()) == (text, [(text,)])


def test_parts_nest_with_their_values_in_order():
    names, path, count = ["a'b", "?"], Path("x.parquet"), "count(*)"
    condition = t"name IN ({names}) AND n > 1 -{-2} AND {True} IS NOT {None:literal}"
    query = t"SELECT {count:sql}, {['a', 'b c']:name} FROM read_parquet({path:literal}) WHERE {condition}"
    start = """SELECT count(*), "a", "b c" FROM read_parquet('x.parquet') WHERE name IN"""
    assert render_sql(query) == f"{start} ('a''b', '?') AND n > 1 -(-2) AND TRUE IS NOT NULL"
    assert bind_sql(t"{path}; {bind_sql(query)} LIMIT {5}") == (
        f"?; {start} (?, ?) AND n > 1 -? AND ? IS NOT NULL LIMIT ?",
        ("x.parquet", "a'b", "?", -2, True, 5),
    )


@pytest.mark.parametrize(
    ("template", "message"),
    [
        (t"name LIKE '%{'x'}%'", "between quotes"),
        (t"{'x'!r}", "unknown format"),
        (t"{1:d}", "unknown format"),
        (t"{1:sql}", "neither SQL nor a name"),
        (t"{b'x'}", "bytes has no literal"),
        (t"{bind_sql(t'{1}')}", "BoundSql has no literal"),
    ],
)
def test_unsafe_or_ambiguous_template_is_refused(template, message):
    with pytest.raises((TypeError, ValueError), match=message):
        render_sql(template)


def test_no_other_module_opens_duckdb_or_quotes_a_text():
    package = Path(ledgerd.__file__).parent
    pattern = re.compile(r"""duckdb\.connect\(|quote_(sql|name)\(|replace\("'", "''"\)""")
    modules = [
        path.relative_to(package).as_posix() for path in package.rglob("*.py") if pattern.search(path.read_text())
    ]
    assert [name for name in modules if not name.startswith("carrier/audit/")] == ["base/tables/sql.py"]
