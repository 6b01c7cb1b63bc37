"""Sums answered calls and their seconds by day and outcome, for the reconciliation.

The router adds to its sums in the commit of each manifest. The agent of a private chain, which builds its records
later, sums only the duplicates that it finds. The carrier's chain has no sums.

Source: docs/operate/service.md, "Reconciliation".
"""

import sqlite3
from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.records.partners.call_routes import decode_slip
from ledgerd.records.vault.vault import Vault

RECEIVED: Final = "received"
TRANSIT: Final = "transit"
"""The second partner of a call that has two."""
DELIVERED: Final = "delivered"
DELIVERED_AGAIN: Final = "delivered_again"
"""Counted in addition to DELIVERED if the carrier's chain had been given that side before."""
UNREFERENCED: Final = "unreferenced"
"""Counted in addition to DELIVERED if the record will not name the partner."""
OWN: Final = "own"
DUPLICATE: Final = "duplicate"
REJECTED: Final = "rejected"
"""Held calls that became dead letters."""
RETRIED: Final = "retried"
DROPPED: Final = "dropped"
"""With RETRIED, how the dead letters of delivered calls were closed. Their file has these sums."""
CORRECTED: Final = "corrected"
"""What their corrected CDRs took from a day. It is negative if they added to it."""
EXPIRED: Final = "expired"
ERASED: Final = "erased"
DISCARDED: Final = "discarded"
"""Dead letters that were discarded before they were routed, and so are not counted as RECEIVED."""
DISCARDED_UNDATED: Final = "discarded_undated"
"""Such dead letters with an unreadable time, by the day of their arrival."""
ERASED_LETTER: Final = "erased_letter"
ERASED_UNDATED: Final = "erased_undated"
"""With ERASED_LETTER, the same for dead letters that were erased, on request or by retention. Those of delivered calls
count as ERASED_LETTER in addition to DROPPED."""

_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS call_count (
    day INTEGER NOT NULL,       -- in UTC, on which the calls began
    outcome TEXT NOT NULL,
    partner TEXT NOT NULL,
    chain TEXT NOT NULL,
    calls INTEGER NOT NULL,
    seconds INTEGER NOT NULL,
    changed_ms INTEGER NOT NULL,
    PRIMARY KEY (day, outcome, partner, chain)
) WITHOUT ROWID"""
_ADD: Final = """INSERT INTO call_count VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE
    SET calls = calls + excluded.calls, seconds = seconds + excluded.seconds, changed_ms = excluded.changed_ms"""


class CallCount(NamedTuple):
    """The answered calls of one day with one outcome."""

    day: int
    outcome: str
    partner: str
    chain: str
    calls: int
    seconds: int
    changed_ms: int

    def may_be_within(self, from_ms: int, until_ms: int) -> bool:
        """Return whether one of them may have been set up within a span. None began after it was counted."""
        first_ms = self.day * DAY_MS
        return max(first_ms, from_ms) < min(first_ms + DAY_MS, until_ms, max(self.changed_ms, first_ms) + 1)


class CountChanges:
    """Calls to be added to the counts, in the same commit as what happened to them."""

    def __init__(self) -> None:
        self._calls = Counter[tuple[int, str, str, str]]()
        self._seconds = Counter[tuple[int, str, str, str]]()

    def add(
        self, outcome: str, setup_ms: int, seconds: int, partner: str = "", chain: str = "", calls: int = 1
    ) -> None:
        """Count a call ``calls`` times, unless it was not answered."""
        self.add_sum((setup_ms // DAY_MS, outcome, partner, chain), calls, calls * seconds)

    def add_sum(self, key: tuple[int, str, str, str], calls: int, seconds: int) -> None:
        """Count answered calls with their total duration. key: day, outcome, partner and chain."""
        if seconds:
            self._calls[key] += calls
            self._seconds[key] += seconds

    def add_without_duration(self, outcome: str, time_ms: int, partner: str) -> None:
        """Count a call that may have been answered."""
        self._calls[time_ms // DAY_MS, outcome, partner, ""] += 1

    def add_slip(self, outcome: str, slip: bytes, calls: int = 1) -> None:
        """Count the call of a document for the partners on its routing slip, if it has one."""
        if slip:
            routed = decode_slip(slip)
            for partner in routed.counted_for:
                self.add(outcome, routed.setup_ms, routed.seconds, partner, calls=calls)

    def as_counts(self, now_ms: int) -> list[CallCount]:
        """Return the calls as rows of the table."""
        return [CallCount(*key, calls, self._seconds[key], now_ms) for key, calls in self._calls.items()]

    def save(self, db: sqlite3.Connection, now_ms: int) -> None:
        """Add the calls in the open transaction of ``db``."""
        if self._calls:
            db.execute(_SCHEMA)
            db.executemany(_ADD, self.as_counts(now_ms))


def read_call_counts(vault: Vault, first_day: int, last_day: int) -> list[CallCount]:
    """Return the counts of some days. Raises StoreError."""
    with vault.read_connection() as db:
        return select_call_counts(db, first_day, last_day)


def read_counts_since(vault: Vault, first_day: int, outcomes: Sequence[str]) -> list[CallCount]:
    """Return the counts of some outcomes from a day on. Raises StoreError."""
    query = f"SELECT * FROM call_count WHERE day >= ? AND outcome IN ({', '.join('?' * len(outcomes))})"  # noqa: S608 - marks
    with vault.read_connection() as db:
        return [CallCount(*row) for row in db.execute(query, (first_day, *outcomes))] if _has_counts(db) else []


def read_received_by_day(vault: Vault) -> dict[int, int]:
    """Return the number of received calls of each day that has any. Raises StoreError."""
    # One look-up for each day, because the table also has rows for every partner.
    query = """WITH RECURSIVE days (day) AS (
            SELECT min(day) FROM call_count
            UNION ALL SELECT (SELECT min(day) FROM call_count WHERE day > days.day) FROM days WHERE day IS NOT NULL
        )
        SELECT day, calls FROM days CROSS JOIN call_count USING (day) WHERE outcome = ? AND calls > 0"""
    with vault.read_connection() as db:
        return dict(db.execute(query, (RECEIVED,))) if _has_counts(db) else {}


def _has_counts(db: sqlite3.Connection) -> bool:
    return db.execute("SELECT 1 FROM sqlite_master WHERE name = 'call_count'").fetchone() is not None


def select_call_counts(db: sqlite3.Connection, first_day: int, last_day: int) -> list[CallCount]:
    """Return the counts of some days from a vault's database."""
    if not _has_counts(db):
        return []
    rows = db.execute("SELECT * FROM call_count WHERE day BETWEEN ? AND ?", (first_day, last_day))
    return [CallCount(*row) for row in rows]
