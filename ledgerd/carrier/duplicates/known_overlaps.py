"""Remembers between steps which sources repeat the calls of others, and which are suspected to.

Source: docs/operate/duplicates.md, "Sources that overlap".
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ledgerd.carrier.duplicates.rules.chance_matches import MatchTally
from ledgerd.carrier.duplicates.rules.overlap_evidence import Tally
from ledgerd.carrier.duplicates.rules.time_evidence import TimeTally
from ledgerd.carrier.routed_calls.fingerprint import PRESETS
from ledgerd.intake.cdr.rows.export_ids import FILE_BITS
from ledgerd.intake.vault.vault import Vault

MATCHING: Final = 0
"""In place of a likeness: the CDRs match as they are."""
BUDGET_ROWS: Final = 20_000_000
"""How many stored rows a source's searches may read at once. One takes about a tenth of a microsecond."""
ROWS_PER_CDR: Final = 200
"""What each new CDR adds to the budget."""
_WRITERS_MAX: Final = 64
_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS source_overlap (
    writer INTEGER, other INTEGER, shift_ms INTEGER, likeness INTEGER,
    slot INTEGER,  -- that of the calls which showed it
    PRIMARY KEY (writer, other, shift_ms, likeness)
) WITHOUT ROWID"""
_TWINS_SCHEMA: Final = "CREATE TABLE IF NOT EXISTS twin_slot (writer INTEGER, slot INTEGER, PRIMARY KEY (writer, slot))"
_LOOK_BACK_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS look_back (
    writer INTEGER, other INTEGER, shift_ms INTEGER, direction INTEGER, slot INTEGER, clean_slots INTEGER,
    PRIMARY KEY (writer, other, shift_ms, direction)
) WITHOUT ROWID"""
ITSELF: Final = 1 << 62
"""In place of a layout: a source is compared with itself."""


class Alignment(NamedTuple):
    """A way to compare the CDRs of a source with earlier ones."""

    other: int
    """The layout of their writers. That CDRs match is also stored for each single writer."""
    shift_ms: int
    """What to add to the times of the new CDRs."""


class Overlap(NamedTuple):
    """A source repeats the calls of others."""

    writer: int
    alignment: Alignment
    likeness: int


class LookBack(NamedTuple):
    """The recorded calls of a source that are still to be compared, because an overlap or twins were found."""

    writer: int
    other: int
    """As in ``Alignment``, or ITSELF."""
    shift_ms: int
    direction: int
    """-1 towards earlier calls, and 1 towards later ones, which an unsorted file has."""
    slot: int
    """The next one to compare."""
    clean_slots: int = 0
    """How many have been compared since the last copy."""


@dataclass(slots=True)
class Budget:
    """Limits the average cost of a search that reads many stored rows. What it skips is left to the review."""

    rows: int = BUDGET_ROWS

    def earn(self, count: int) -> None:
        """Add the share of some new CDRs."""
        self.rows = min(self.rows + count * ROWS_PER_CDR, BUDGET_ROWS)


@dataclass(slots=True)
class Suspicions:
    """What is kept of a source in memory only."""

    tallies: dict[Alignment, dict[int, Tally]] = field(default_factory=dict)
    """By likeness, evidence that is not sufficient yet. A step of live traffic may have only one call."""
    match_tallies: dict[int, MatchTally] = field(default_factory=dict)
    """By the other writer."""
    time_tallies: dict[int, TimeTally] = field(default_factory=dict)
    """By the other layout."""
    date_probes: Counter[int] = field(default_factory=Counter)
    """By period, how many CDRs have been looked for on other dates."""
    shift_budget: Budget = field(default_factory=Budget)
    long_call_budget: Budget = field(default_factory=Budget)


class KnownOverlaps:
    """The overlaps in the router's vault. Methods block, and raise StoreError.

    Attributes:
        may_have_look_backs: whether any are left, once ``Hindsight`` has checked. Beginning one sets it.
    """

    def __init__(self, vault: Vault) -> None:
        self._vault, self._suspicions = vault, dict[int, Suspicions]()
        with vault.transaction() as db:
            db.execute(_SCHEMA)
            db.execute(_TWINS_SCHEMA)
            db.execute(_LOOK_BACK_SCHEMA)
        self.may_have_look_backs = False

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

    def save(self, db: sqlite3.Connection, overlaps: Iterable[Overlap], shown_by: int, slot: int) -> None:
        """Remember the overlaps that a writer's calls of a slot have shown, in the open transaction of ``db``."""
        rows = [(writer, *alignment, likeness, slot) for writer, alignment, likeness in overlaps]
        db.executemany("INSERT OR IGNORE INTO source_overlap VALUES (?, ?, ?, ?, ?)", rows)
        for writer, other, shift_ms, likeness, _ in rows:
            if writer == shown_by and likeness != MATCHING:
                self.begin_look_back(db, writer, Alignment(other, shift_ms), slot)

    def begin_look_back(self, db: sqlite3.Connection, writer: int, alignment: Alignment, slot: int) -> None:
        """Have a writer's recorded calls compared from a slot outwards, in the open transaction of ``db``."""
        self.may_have_look_backs = True
        for direction, first in ((-1, slot), (1, slot + 1)):
            self.save_look_back(db, LookBack(writer, *alignment, direction, first))

    def look_backs(self) -> list[LookBack]:
        """Return those that are not finished."""
        with self._vault.read_connection() as db:
            return list(map(LookBack._make, db.execute("SELECT * FROM look_back")))

    def slots_of(self, look_back: LookBack, limit: int) -> list[int]:
        """Return the next slots in which the source of a look-back has calls, in its direction."""
        order = "slot <= ? ORDER BY slot DESC" if look_back.direction < 0 else "slot >= ? ORDER BY slot"
        query = f"SELECT slot FROM source_slot WHERE source = ? AND {order} LIMIT ?"  # noqa: S608 - constants
        with self._vault.read_connection() as db:
            return [slot for (slot,) in db.execute(query, (look_back.writer, look_back.slot, limit))]

    @staticmethod
    def save_look_back(db: sqlite3.Connection, look_back: LookBack, *, is_finished: bool = False) -> None:
        """Store how far a look-back has come, in the open transaction of ``db``."""
        db.execute("DELETE FROM look_back WHERE (writer, other, shift_ms, direction) = (?, ?, ?, ?)", look_back[:4])
        if not is_finished:
            db.execute("INSERT INTO look_back VALUES (?, ?, ?, ?, ?, ?)", look_back)

    def has_twins(self, writer: int, first_slot: int, last_slot: int) -> bool:
        """Return whether a source was shown to report calls twice within a span."""
        query = "SELECT 1 FROM twin_slot WHERE writer = ? AND slot BETWEEN ? AND ?"
        with self._vault.read_connection() as db:
            return db.execute(query, (writer, first_slot, last_slot)).fetchone() is not None

    def save_twins(self, db: sqlite3.Connection, writer: int, slot: int, *, is_new: bool) -> None:
        """Remember that a source reported the calls of a slot twice, in the open transaction of ``db``."""
        db.execute("INSERT OR IGNORE INTO twin_slot VALUES (?, ?)", (writer, slot))
        if is_new:
            self.begin_look_back(db, writer, Alignment(ITSELF, 0), slot)

    def forget(self, db: sqlite3.Connection, writer: int) -> None:
        """Forget a source whose import was undone, in the open transaction of ``db``."""
        for table in ("source_overlap", "twin_slot", "look_back"):
            db.execute(f"DELETE FROM {table} WHERE writer = ?", (writer,))  # noqa: S608 - constants

    def prune(self, db: sqlite3.Connection, before_slot: int) -> None:
        """Forget old exports, in the open transaction of ``db``. Other sources may still be sending."""
        has_export = f"(writer >= {PRESETS.stop} OR other >= {PRESETS.stop} AND other % {1 << FILE_BITS} > 0)"
        db.execute(f"DELETE FROM source_overlap WHERE slot < ? AND {has_export}", (before_slot,))  # noqa: S608 - constants
        db.execute("DELETE FROM twin_slot WHERE slot < ?", (before_slot,))
