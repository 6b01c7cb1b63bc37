"""Keeps the daily counts that a change of the trunks needs if its calls cannot be read, in a table that is copied.

These are the calls without any partner, and those on chains with partners, which may close.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

import sqlite3
from typing import Final

from ledgerd.agent.call_counts import DELIVERED, OWN, CallCount, CountChanges, read_counts_since
from ledgerd.records.vault.vault import Vault

_BEGINNING: Final = "beginning"
"""The outcome of the row whose ``changed_ms`` says since when the counts are complete."""
_INSERT: Final = "INSERT OR IGNORE INTO past_count VALUES (?, ?, ?, ?, ?, ?, ?)"
_ADD: Final = """INSERT INTO past_count VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE
    SET calls = calls + excluded.calls, seconds = seconds + excluded.seconds, changed_ms = excluded.changed_ms"""


class PastCounts:
    """The table in the router's vault. Methods block, and raise StoreError.

    Attributes:
        complete_since_ms: the counts of earlier calls were lost; 0 if none were.
    """

    def __init__(self, vault: Vault, own_chain: str) -> None:
        """Create the table, so that its copy can be put back. ``begin`` follows that."""
        self._vault = vault
        self._own_chain = own_chain
        self.complete_since_ms = 0

    def begin(self, now_ms: int, *, has_seen_all: bool) -> None:
        """Fill a new table from the router's counts. has_seen_all: no chain had run before the vault was created."""
        with self._vault.read_connection() as db:
            row = db.execute(
                "SELECT changed_ms FROM past_count WHERE day = 0 AND outcome = ?", (_BEGINNING,)
            ).fetchone()
        if row is not None:
            (self.complete_since_ms,) = row
            return
        counts = read_counts_since(self._vault, 0, (OWN, DELIVERED))
        self.complete_since_ms = 0 if has_seen_all or counts else now_ms
        with self._vault.transaction() as db:
            db.execute(_INSERT, (0, _BEGINNING, "", "", 0, 0, self.complete_since_ms))
            db.executemany(_INSERT, self._select_kept(counts))

    def _select_kept(self, counts: list[CallCount]) -> list[CallCount]:
        return [
            each
            for each in counts
            if each.outcome == OWN or (each.outcome == DELIVERED and each.chain != self._own_chain)
        ]

    def add(self, db: sqlite3.Connection, changes: CountChanges, now_ms: int) -> None:
        """Add the calls of a step, in the open transaction of ``db``."""
        db.executemany(_ADD, self._select_kept(changes.as_counts(now_ms)))

    def read(self, first_day: int, outcome: str) -> list[CallCount]:
        """Return the counts of OWN or DELIVERED on all chains, from a day on."""
        with self._vault.read_connection() as db:
            rows = db.execute("SELECT * FROM past_count WHERE day >= ? AND outcome = ?", (first_day, outcome))
            counts = list(map(CallCount._make, rows))
        # The router's own counts may have more, because it also counts the calls that it reads from a chain again.
        counts += read_counts_since(self._vault, first_day, (outcome,))
        counts.sort(key=lambda count: count.calls)
        return list({(count.day, count.partner, count.chain): count for count in counts}.values())
