"""Checks in the router's manifests that every row it received has exactly one fate.

Source: docs/adr/0062.
"""

import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgspec

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import is_present
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.copies.sqlite_copies import read_sqlite
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.sources import CarrierFiles
from ledgerd.carrier.audit.steps import Array
from ledgerd.carrier.audit.units import Days


class _RowCount(Array, frozen=True):
    source: Any
    fate: str
    rows: int


class _Manifest(Array, frozen=True):
    first_row: int
    end_row: int
    counts: list[_RowCount]
    chain: Any = None
    previous_end_row: int | None = None


@contextmanager
def open_manifests(files: CarrierFiles) -> Iterator[sqlite3.Connection | None]:
    """Yield the database with the table ``manifest``; None if there is none. Raises StoreDamaged."""
    if not is_present(files.manifests):
        yield None
        return
    try:
        with read_sqlite(files.manifests) as db:
            yield db if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'manifest'").fetchone() else None
    except sqlite3.Error as error:
        raise StoreDamaged("the manifests cannot be read", where=str(files.manifests), actual=str(error)) from None


def read_held_days(db: sqlite3.Connection) -> list[tuple[int, int]]:
    """Return each day in UTC with the number of answered calls that are held, and that an account lacks."""
    tables = {name for (name,) in db.execute("SELECT name FROM sqlite_master")}
    if "held_day" in tables:
        return db.execute("SELECT day, calls FROM held_day").fetchall()
    query = """SELECT setup_ms / ?, count(*) FROM held_call
        WHERE seconds > 0 AND (state IN ('waiting', 'unassigned') OR number IN (SELECT call FROM open_side))
        GROUP BY 1"""
    return db.execute(query, [DAY_MS]).fetchall() if "open_side" in tables else []


def check_rows(db: sqlite3.Connection | None, period: Days, findings: Findings) -> dict[str, int]:
    """Return by fate the rows that were received on some days in UTC."""
    fates = Counter[str]()
    decode = msgspec.msgpack.Decoder(_Manifest).decode
    last_number = 0
    end_row = 0
    for number, time_ms, body in db.execute("SELECT number, time_ms, body FROM manifest ORDER BY number") if db else ():
        where = f"manifest {number}"
        try:
            manifest = decode(body)
        except ValueError, TypeError:
            findings.fail("rows", where, "the manifest cannot be read")
            last_number = number
            continue
        counted = sum(count.rows for count in manifest.counts)
        if not last_number and (number > 1 or manifest.first_row > 1) and time_ms >= period[0] * DAY_MS:
            findings.skip("The fates of rows from before the first manifest, which expire after 400 days")
        if last_number and number != last_number + 1:
            findings.fail("rows", f"manifest {last_number + 1}", "the manifest is missing")
        elif last_number and manifest.previous_end_row == end_row:
            _note_gap(manifest.first_row - end_row, findings)
        elif last_number and manifest.first_row != end_row:
            what = "its rows do not follow those of the previous manifest"
            findings.fail("rows", where, what, expected=f"row {end_row}", actual=f"row {manifest.first_row}")
        if counted != manifest.end_row - manifest.first_row:
            what = "its fates do not add up to its rows"
            findings.fail("rows", where, what, expected=manifest.end_row - manifest.first_row, actual=counted)
        for count in manifest.counts if period[0] <= time_ms // DAY_MS <= period[1] else ():
            fates[count.fate] += count.rows
        last_number = number
        end_row = manifest.end_row
    if not last_number:
        findings.skip("The fates of received rows, because there are no manifests")
    return dict(sorted((+fates).items()))


def _note_gap(rows: int, findings: Findings) -> None:
    """List a gap that the router found at its start. rows: negative if its spool was older than its vault."""
    if rows < 0:
        findings.skip("That the manifests have all rows from before the router's spool was replaced")
    else:
        findings.skip("The fates of rows whose manifests were lost with the router's vault", rows)
