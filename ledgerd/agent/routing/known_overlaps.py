"""Remembers between steps which sources repeat the calls of others, and which are suspected to.

Source: docs/operate/duplicates.md, "Sources that overlap".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ledgerd.cdr.identity.fingerprint import PRESETS
from ledgerd.cdr.identity.overlap_evidence import Tally
from ledgerd.vault.vault import Vault

MATCHING: Final = 0
"""In place of a likeness: the CDRs match as they are."""
BUDGET_ROWS: Final = 20_000_000
"""How many stored rows a source's searches may read at once. One takes about a tenth of a microsecond."""
ROWS_PER_CDR: Final = 200
"""What each CDR of a platform adds to the budget."""
ROWS_PER_FILE_ROW: Final = 2_500
"""More, because a step of an import has thousands of rows, and those of a step without a search are recorded."""
_WRITERS_MAX: Final = 64
_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS source_overlap (
    writer INTEGER, other INTEGER, shift_ms INTEGER, likeness INTEGER,
    slot INTEGER,  -- that of the calls which showed it
    PRIMARY KEY (writer, other, shift_ms, likeness)
) WITHOUT ROWID"""


class Alignment(NamedTuple):
    """A way to compare the CDRs of a source with earlier ones."""

    other: int
    """The layout of their writers."""
    shift_ms: int
    """What to add to the times of the new CDRs."""


class Overlap(NamedTuple):
    """A source repeats the calls of others."""

    writer: int
    alignment: Alignment
    likeness: int


@dataclass(slots=True)
class Budget:
    """Limits the average cost of a search that reads many stored rows."""

    rows: int = BUDGET_ROWS

    def earn(self, count: int, *, is_file: bool) -> None:
        """Add the share of some new CDRs."""
        self.rows = min(self.rows + count * (ROWS_PER_FILE_ROW if is_file else ROWS_PER_CDR), BUDGET_ROWS)


@dataclass(slots=True)
class Suspicions:
    """What is kept of a source in memory only."""

    tallies: dict[Alignment, dict[int, Tally]] = field(default_factory=dict)
    """By likeness, evidence that is not sufficient yet. A step of live traffic may have only one call."""
    shift_budget: Budget = field(default_factory=Budget)
    long_call_budget: Budget = field(default_factory=Budget)


class KnownOverlaps:
    """The overlaps in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault, self._suspicions = vault, dict[int, Suspicions]()
        with vault.transaction() as db:
            db.execute(_SCHEMA)

    def read(self, writer: int) -> dict[Alignment, set[int]]:
        """Return the likenesses with which a source is known to repeat others."""
        query = "SELECT other, shift_ms, likeness FROM source_overlap WHERE writer = ?"
        known: dict[Alignment, set[int]] = {}
        with self._vault.read_connection() as db:
            for other, shift_ms, likeness in db.execute(query, (writer,)):
                known.setdefault(Alignment(other, shift_ms), set()).add(likeness)
        return known

    def suspicions_of(self, writer: int) -> Suspicions:
        """Return what a source's recent steps have left."""
        suspicions = self._suspicions[writer] = self._suspicions.pop(writer, Suspicions())
        if len(self._suspicions) > _WRITERS_MAX:
            del self._suspicions[next(iter(self._suspicions))]
        return suspicions

    def save(self, db: sqlite3.Connection, overlaps: Iterable[Overlap], slot: int) -> None:
        """Remember the overlaps that the calls of a slot have shown, in the open transaction of ``db``."""
        rows = [(writer, *alignment, likeness, slot) for writer, alignment, likeness in overlaps]
        db.executemany("INSERT OR IGNORE INTO source_overlap VALUES (?, ?, ?, ?, ?)", rows)

    def forget(self, db: sqlite3.Connection, writer: int) -> None:
        """Forget a source whose import was undone, in the open transaction of ``db``."""
        db.execute("DELETE FROM source_overlap WHERE writer = ?", (writer,))

    def prune(self, db: sqlite3.Connection, before_slot: int) -> None:
        """Forget old exports, in the open transaction of ``db``. Other sources may still be sending."""
        db.execute("DELETE FROM source_overlap WHERE slot < ? AND writer >= ?", (before_slot, PRESETS.stop))
