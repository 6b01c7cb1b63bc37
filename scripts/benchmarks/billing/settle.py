"""Times ``ledgerctl compare`` on two carriers' files of a day, beside a plain SQL join.

The files are made by DuckDB: half of the calls are answered, numbers are spread over a price list of 250,000 rows with
prices for callers from within and outside the EEA, the other side's clock is 41 s ahead, and a third of its calls have
a Call-ID of its own. Each kind of difference is in one call of a thousand, and must be found.
"""

import json
import tempfile
from pathlib import Path
from typing import Final

import duckdb

from benchmarks.report import Figure
from benchmarks.rigs.processes import Run, run_python
from benchmarks.scale import scaled
from ledger.util.time_units import DAY_MS

CALLS: Final = scaled(1_000_000, 2_000)
DECK_ROWS: Final = scaled(250_000, 1_000)
AHEAD_MS: Final = 41_000
ODD: Final = 1_000
"""One call of so many is of each kind of difference."""
BEGIN_MS: Final = 1_796_860_800_000
"""10 December 2026."""
SETTLE_S_TARGET: Final = 6
RSS_MB_TARGET: Final = 2_048

_CALLS: Final = f"""
CREATE TABLE call AS SELECT i, hash(i) AS chance, {BEGIN_MS} + i * {DAY_MS} // {{calls}} AS start_ms,
    CASE WHEN hash(i) % 2 = 0 THEN 3000 + (hash(i, 1) % 15000)::BIGINT END AS ringing_ms,
    (2000 + hash(i, 2) % 400000)::BIGINT AS talk_ms,
    prefix || lpad((hash(i, 3) % 100000)::VARCHAR, 5, '0') AS called
FROM range({{calls}}) t(i) JOIN deck ON deck.row = hash(i, 4) % {DECK_ROWS}
"""
_DECK: Final = f"""
CREATE TABLE deck AS SELECT row, (1000000 + row * 7)::VARCHAR AS prefix, 'Destination ' || (row // 100) AS destination,
    printf('%.4f', 0.001 + (hash(row) % 2000) / 10000.0) AS rate
FROM range({DECK_ROWS}) t(row)
"""


def run() -> list[Figure]:
    """Compare two files, and do the join alone."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        folder = Path(directory)
        settled = compare_files(folder, CALLS)
        joined = run_python(["-c", _JOIN], folder)
    return [
        Figure(
            "settle_million_s",
            "two files of 1,000,000 calls compared and rated",
            settled.took_s,
            "s",
            target=SETTLE_S_TARGET,
            at_most=True,
            note=f"{settled.cpu_s:.1f} s of CPU time; {settled.took_s / joined.took_s:.1f} times the plain join",
        ),
        Figure("settle_rss_mb", "memory of that", settled.rss_mb, "MB", target=RSS_MB_TARGET, at_most=True),
        Figure(
            "settle_plain_join_s",
            "the plain join: by number and minute, clocks known, nothing rated",
            joined.took_s,
            "s",
            note=f"{joined.cpu_s:.1f} s of CPU time in DuckDB",
        ),
    ]


def compare_files(folder: Path, calls: int) -> Run:
    """Make the files of two carriers and compare them. Raises RuntimeError if a difference was not found."""
    make_files(folder, calls)
    summary = folder / "summary.json"
    command = ["-m", "ledgerd.cli.ledgerctl", "compare", "--ours", "ours.csv", "--theirs", "theirs.csv"]
    settled = run_python([*command, "--prices", "deck.csv", "--json", summary.name], folder)
    _check(json.loads(summary.read_text()), calls)
    return settled


def make_files(folder: Path, calls: int) -> None:
    """Write ``ours.csv``, ``theirs.csv`` and ``deck.csv``."""
    with duckdb.connect() as db:
        db.execute(_DECK)
        db.execute(_CALLS.format(calls=calls))
        db.execute(f"""COPY (SELECT prefix, destination, rate AS rate_eea, rate || '5' AS rate_non_eea,
            0 AS connection_fee, 1 AS minimum_s, 1 AS increment_s, 'EUR' AS currency FROM deck)
            TO '{folder}/deck.csv' (HEADER)""")
        for name, ahead_ms, left_out, longer_ms, own_id in (
            ("ours", 0, 1, 0, "false"),
            ("theirs", AHEAD_MS, 2, 30_000, "i % 3 = 0"),
        ):
            start = f"start_ms + {ahead_ms}"
            end = f"{start} + ringing_ms + talk_ms + CASE WHEN i % {ODD} = 3 THEN {longer_ms} ELSE 0 END"
            db.execute(f"""COPY (SELECT {_written(start)} AS start, {_written(f"{start} + ringing_ms")} AS answer,
                {_written(f"coalesce({end}, {start} + 9000)")} AS "end",
                ['+4930794', '+4420794'][1 + i % 2] || (i % 100000) AS caller, '+' || called AS called,
                CASE WHEN {own_id} THEN 'own-' ELSE 'id-' END || hash(i, 5) || '@sbc.example' AS call_id
                FROM call WHERE i % {ODD} <> {left_out} ORDER BY i) TO '{folder}/{name}.csv' (HEADER)""")


def _written(time_ms: str) -> str:
    """Return the SQL of a time as files have it."""
    return f"strftime(make_timestamp(({time_ms}) * 1000), '%Y-%m-%dT%H:%M:%S.%gZ')"


_JOIN: Final = f"""
import duckdb
for name in ("ours", "theirs"):
    duckdb.execute(f"CREATE TABLE {{name}} AS SELECT called, epoch_ms(start) AS start_ms FROM read_csv('{{name}}.csv')")
print(duckdb.execute('''SELECT count(*) FROM ours a JOIN theirs b ON a.called = b.called
    AND a.start_ms // 60000 = (b.start_ms - {AHEAD_MS}) // 60000''').fetchone())
"""


def _check(summary: dict[str, object], calls: int) -> None:
    """Raise RuntimeError where the comparison did not find what was put in."""
    odd = calls // ODD
    found = {name: summary[name] for name in ("only_ours", "only_theirs", "duplicates_ours", "duplicates_theirs")}
    expected = {"only_ours": odd, "only_theirs": odd, "duplicates_ours": 0, "duplicates_theirs": 0}
    if found != expected or not 0 < int(str(summary["differs"])) <= odd:
        raise RuntimeError(f"found {summary}, expected {expected}")
