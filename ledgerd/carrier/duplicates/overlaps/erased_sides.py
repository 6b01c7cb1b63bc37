"""Remembers the recorded sides whose CDRs are gone, so that their fingerprints cannot be computed again.

This is for those that ``ErasedCdrs`` lacks: on a private chain, or erased by retention or an earlier release.

Only the partner and the times of such a side are known, and these are public in its record. That does not prove that a
CDR describes it, so a person decides. A CDR that begins with such sides is held as a possible duplicate. One with
another clock may be an honest call, which discarding would lose, so it is recorded and listed as a possible copy.
More than a day away, nearly every duration has such a side by chance, so there has to be a further reason.

Source: docs/operate/troubleshooting.md, "A file is damaged".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable, Mapping
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.carrier.duplicates.doubts.recorded_copies import RecordedCopy
from ledgerd.carrier.duplicates.rules.clock_shifts import SHIFT_MS_MAX
from ledgerd.carrier.duplicates.rules.same_call import (
    EXPORT_DURATION_TOLERANCE_MS,
    NEAR_MS,
    Doubt,
    Verdict,
    are_simultaneous,
    may_be_same_duration,
)
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, PLATFORM, Fingerprint
from ledgerd.carrier.routed_calls.table import KEEP_MS
from ledgerd.intake.vault.vault import Vault

_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS erased_side (
    setup_ms INTEGER, ring_s INTEGER, talk_ms INTEGER, partner TEXT, direction TEXT, chain TEXT,
    PRIMARY KEY (setup_ms, ring_s, talk_ms, partner, direction, chain)
) WITHOUT ROWID"""
_INDEX: Final = f"CREATE INDEX IF NOT EXISTS erased_talk ON erased_side (partner, setup_ms / {DAY_MS}, talk_ms)"
_SIMILAR: Final = f"""SELECT * FROM erased_side INDEXED BY erased_talk
    WHERE partner = :partner AND setup_ms / {DAY_MS} IN (SELECT value FROM json_each(:days))
        AND talk_ms BETWEEN :talk_ms - :excess_ms AND :talk_ms + :excess_ms
        AND direction = :direction AND abs(setup_ms - :setup_ms) <= {SHIFT_MS_MAX}"""  # noqa: S608 - constants
_DURATION_INDEX: Final = "CREATE INDEX IF NOT EXISTS erased_duration ON erased_side (partner, direction, talk_ms)"
_EQUALLY_LONG: Final = f"""SELECT * FROM erased_side INDEXED BY erased_duration
    WHERE partner = :partner AND direction = :direction
        AND talk_ms BETWEEN :talk_ms - {EXPORT_DURATION_TOLERANCE_MS} AND :talk_ms + {EXPORT_DURATION_TOLERANCE_MS}
    LIMIT :limit"""  # noqa: S608 - a constant
_AROUND: Final = f"""SELECT * FROM erased_side
    WHERE setup_ms BETWEEN :setup_ms - {NEAR_MS} AND :setup_ms + {NEAR_MS}
        AND +partner = :partner AND +direction = :direction"""  # noqa: S608 - constants
_FAR_SHIFTS: Final = f"SELECT DISTINCT shift_ms FROM source_overlap WHERE writer = ? AND abs(shift_ms) > {SHIFT_MS_MAX}"  # noqa: S608 - a constant
_NOTE_LOSS: Final = """INSERT INTO routing VALUES ('erased sides lost', ?)
    ON CONFLICT DO UPDATE SET value = max(value, excluded.value)"""
_PRECEDES_LOSS: Final = "SELECT 1 FROM routing WHERE name = 'erased sides lost' AND value > ?"
_SUMMER_TIME_MS: Final = (0, -HOUR_MS, HOUR_MS)
_EXCESS_MS_MAX: Final = 2 * MINUTE_MS
"""The most that an increment or the ringing adds to a duration."""
_CANDIDATES_MAX: Final = 10
_PROMPT_MS: Final = NEAR_MS
"""A platform's CDR that arrives within this time of its end is of a call that has just ended."""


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

    def has_time_of_day_of(self, cdr: Fingerprint) -> bool:
        """Return whether a CDR may be of this side, with a wrong date."""
        days_ms = round((self.setup_ms - cdr.setup_ms) / DAY_MS) * DAY_MS
        return any(self.may_be(cdr.shifted(days_ms + hour_ms)) for hour_ms in _SUMMER_TIME_MS)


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
        self._vault, self._chains_by_slot = vault, dict[int, set[str]]()
        self._counts: list[ErasedCount] | None = None
        with vault.transaction() as db:
            db.execute(_SCHEMA)
            db.execute(_INDEX)
            db.execute(_DURATION_INDEX)
            db.execute("DELETE FROM erased_side WHERE setup_ms < ?", (now_ms - KEEP_MS,))
            for slot, chain in db.execute("SELECT DISTINCT setup_ms >> ?, chain FROM erased_side", (NUMBER_SLOT_BITS,)):
                self._add_slot(slot, chain)

    def _add_slot(self, slot: int, chain: str) -> None:
        for near in (slot - 1, slot, slot + 1):
            self._chains_by_slot.setdefault(near, set()).add(chain)

    def save(self, db: sqlite3.Connection, sides: Collection[ErasedSide], lost_ms: int) -> None:
        """Add sides in the open transaction of ``db``. lost_ms: when the loss of their fingerprints was noticed."""
        if sides:
            db.execute(_NOTE_LOSS, (lost_ms,))
            self._counts = None
        db.executemany("INSERT OR IGNORE INTO erased_side VALUES (?, ?, ?, ?, ?, ?)", sides)
        for side in sides:
            self._add_slot(side.setup_ms >> NUMBER_SLOT_BITS, side.chain)

    def __bool__(self) -> bool:
        """Return whether there is any such side. This reads nothing."""
        return bool(self._chains_by_slot)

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
        own_ends, alike = set(ends), dict[tuple[str, str], Fingerprint]()
        for side in self.between(cdr.setup_ms - NEAR_MS, cdr.setup_ms + NEAR_MS):
            if side.may_be(cdr):
                alike.setdefault((side.partner, side.direction), side.compared_with(cdr))
        # Discarding a CDR with a further side would lose that side.
        if not own_ends or not own_ends <= alike.keys():
            return None
        return Doubt(Verdict.MISSING_NUMBER, cdr, alike[min(own_ends)])

    def find_copies(
        self, db: sqlite3.Connection, cdr: Fingerprint, ends: Iterable[tuple[str, str]], arrived_ms: int
    ) -> list[RecordedCopy]:
        """Return the newly recorded sides of a CDR that may repeat such a side, whatever its clock and increments."""
        has_just_ended = cdr.source == PLATFORM and abs(arrived_ms - cdr.answer_ms - cdr.talk_ms) <= _PROMPT_MS
        if has_just_ended or not cdr.is_answered:
            return []
        days = range((cdr.setup_ms - SHIFT_MS_MAX) // DAY_MS, (cdr.setup_ms + SHIFT_MS_MAX) // DAY_MS + 1)
        values = {"days": str([*days]), "setup_ms": cdr.setup_ms, "talk_ms": cdr.talk_ms, "excess_ms": _EXCESS_MS_MAX}
        copies, seconds = [], -(-cdr.talk_ms // 1000)
        for partner, direction in ends:
            of_end = values | {"partner": partner, "direction": direction}
            sides = map(ErasedSide._make, db.execute(_SIMILAR, of_end))
            alike = (side for side in sides if may_be_same_duration(cdr, side.compared_with(cdr)))
            if candidates := list(islice(alike, _CANDIDATES_MAX)) or self._find_far(db, cdr, of_end):
                closest = min(candidates, key=lambda side: abs(side.setup_ms - cdr.setup_ms))
                copies.append(RecordedCopy(cdr.key, cdr.content, partner, cdr.setup_ms, seconds, closest.setup_ms))
        return copies

    def _find_far(self, db: sqlite3.Connection, cdr: Fingerprint, values: Mapping[str, object]) -> list[ErasedSide]:
        """Return the sides on other dates that a CDR may repeat. values: the parameters of the queries."""
        for (shift_ms,) in db.execute(_FAR_SHIFTS, (cdr.writer,)).fetchall():
            # Its source repeats other calls with that offset.
            shifted = cdr.shifted(shift_ms)
            around = map(ErasedSide._make, db.execute(_AROUND, {**values, "setup_ms": shifted.setup_ms}))
            if sides := [side for side in around if side.may_be(shifted)]:
                return sides
        sides = list(map(ErasedSide._make, db.execute(_EQUALLY_LONG, {**values, "limit": _CANDIDATES_MAX + 1})))
        # While lost calls are being resent, any late CDR may be a copy.
        if not sides or read_gap(self._vault.directory.parent) is not None:
            return sides
        # So may a later one from the time for which the operator has confirmed that all were sent.
        if db.execute(_PRECEDES_LOSS, (cdr.setup_ms,)).fetchone():
            return sides
        is_rare_duration = len(sides) <= _CANDIDATES_MAX
        return [side for side in sides if is_rare_duration and side.has_time_of_day_of(cdr)]
