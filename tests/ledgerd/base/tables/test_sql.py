"""DuckDB is opened, and SQL is quoted, in one place."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import ledgerd
from ledger.errors import StoreError
from ledgerd.base.tables.sql import open_duckdb, quote_name, quote_sql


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
            result = db.execute(f"SELECT {quote_sql(text)} AS {quote_name(text)}")
            assert (result.description[0][0], result.fetchall()) == (text, [(text,)])


def test_no_other_module_opens_duckdb_or_quotes_a_text():
    package = Path(ledgerd.__file__).parent
    pattern = re.compile(r"""duckdb\.connect\(|replace\("'", "''"\)""")
    modules = [
        path.relative_to(package).as_posix() for path in package.rglob("*.py") if pattern.search(path.read_text())
    ]
    assert [name for name in modules if not name.startswith("carrier/audit/")] == ["base/tables/sql.py"]
