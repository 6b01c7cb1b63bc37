"""Remembers the recorded sides whose CDRs are gone, so that their fingerprints cannot be computed again.

This is for those that ``ErasedCdrs`` lacks: on a private chain, or erased by retention or before it existed.

Only the partner and the times of such a side are known, and these are public in its record. That does not prove that a
CDR describes it, so a person decides. A CDR that begins with such sides is held as a possible duplicate.

Source: docs/operate/runbook.md, "A file is damaged".
"""

import sqlite3
from collections.abc import Collection, Iterable
from typing import NamedTuple

from msgspec.structs import replace

from ledgerd.carrier.mediation.duplicates.same_call import (
    NEAR_MS,
    Doubt,
    Sameness,
    are_simultaneous,
    may_be_same_duration,
)
from ledgerd.carrier.mediation.routed_calls.fingerprint import NUMBER_SLOT_BITS, Fingerprint
from ledgerd.carrier.mediation.routed_calls.table import KEEP_MS
from ledgerd.records.vault.vault import Vault


class ErasedSide(NamedTuple):
    """One side of an answered call."""

    setup_ms: int
    ring_s: int
    talk_ms: int
    partner: str
    direction: str
    chain: str

    def compared_with(self, cdr: Fingerprint) -> Fingerprint:
        """Return a fingerprint that has the times of this side, and is otherwise like a CDR."""
        return replace(cdr.shifted(self.setup_ms - cdr.setup_ms), ring_s=self.ring_s, talk_ms=self.talk_ms)

    def may_be(self, cdr: Fingerprint) -> bool:
        """Return whether a CDR has the start and the duration of this side."""
        own = self.compared_with(cdr)
        return are_simultaneous(cdr, own) and may_be_same_duration(cdr, own)


class ErasedCount(NamedTuple):
    """The sides of one partner."""

    partner: str
    calls: int
    seconds: int
    first_setup_ms: int
    last_setup_ms: int


class ErasedSides:
    """The sides in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault, now_ms: int) -> None:
        self._vault = vault
        self._chains_by_slot = dict[int, set[str]]()
        self._counts: list[ErasedCount] | None = None
        with vault.transaction() as db:
            db.execute("DELETE FROM erased_side WHERE setup_ms < ?", (now_ms - KEEP_MS,))
            for slot, chain in db.execute("SELECT DISTINCT setup_ms >> ?, chain FROM erased_side", (NUMBER_SLOT_BITS,)):
                self._add_slot(slot, chain)

    def _add_slot(self, slot: int, chain: str) -> None:
        for near in (slot - 1, slot, slot + 1):
            self._chains_by_slot.setdefault(near, set()).add(chain)

    def save(self, db: sqlite3.Connection, sides: Collection[ErasedSide]) -> None:
        """Add sides in the open transaction of ``db``."""
        if sides:
            self._counts = None
        db.executemany("INSERT OR IGNORE INTO erased_side VALUES (?, ?, ?, ?, ?, ?)", sides)
        for side in sides:
            self._add_slot(side.setup_ms >> NUMBER_SLOT_BITS, side.chain)

    def count(self) -> list[ErasedCount]:
        """Return the sides of each partner. It must not be called while ``save`` may be."""
        query = """SELECT partner, count(*), sum((talk_ms + 999) / 1000), min(setup_ms), max(setup_ms)
            FROM erased_side GROUP BY partner"""
        if (counts := self._counts) is None:
            with self._vault.read_connection() as db:
                counts = self._counts = list(map(ErasedCount._make, db.execute(query)))
        return counts

    def chains_near(self, setup_ms: int) -> Collection[str]:
        """Return the chains that have such a side within minutes of a time. This reads nothing."""
        return self._chains_by_slot.get(setup_ms >> NUMBER_SLOT_BITS, ())

    def between(self, first_ms: int, last_ms: int) -> list[ErasedSide]:
        """Return the sides that were set up within a span."""
        with self._vault.read_connection() as db:
            rows = db.execute("SELECT * FROM erased_side WHERE setup_ms BETWEEN ? AND ?", (first_ms, last_ms))
            return list(map(ErasedSide._make, rows))

    def find_doubt(self, cdr: Fingerprint, ends: Iterable[tuple[str, str]]) -> Doubt | None:
        """Return the doubt about a CDR that may describe only such sides. ends: each partner with its direction."""
        if not (cdr.is_answered and self.chains_near(cdr.setup_ms)):
            return None
        own_ends = set(ends)
        alike = dict[tuple[str, str], Fingerprint]()
        for side in self.between(cdr.setup_ms - NEAR_MS, cdr.setup_ms + NEAR_MS):
            if side.may_be(cdr):
                alike.setdefault((side.partner, side.direction), side.compared_with(cdr))
        # Discarding a CDR with a further side would lose that side.
        if not own_ends or not own_ends <= alike.keys():
            return None
        return Doubt(Sameness.MISSING_NUMBER, cdr, alike[min(own_ends)])
