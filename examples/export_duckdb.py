"""Copy all final records into a DuckDB database and print their totals.

    python examples/export_duckdb.py calls.duckdb

All records are loaded into memory. For over a million, use `ledgerctl export calls.parquet` and query that file.
"""

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import duckdb

from ledgerd import Client

with TemporaryDirectory() as folder, Client() as ledger, duckdb.connect(sys.argv[1]) as database:
    file = Path(folder, "calls.jsonl")
    file.write_bytes(ledger.get_bytes("/v1/records/calls.jsonl"))
    database.execute("CREATE OR REPLACE TABLE calls AS FROM read_json(?)", [str(file)])
    for row in database.sql("SELECT carrier, count(*), sum(talk_s) FROM calls GROUP BY carrier").fetchall():
        print("{}: {} calls, total duration {} s".format(*row))
