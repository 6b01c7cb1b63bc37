"""Remembers which recorded call each doubtful CDR may repeat, so that discarding such CDRs loses no call.

A doubtful CDR *claims* the sides of that call. As with matches, a side accounts for only one CDR of a source.

Source: docs/operate/duplicates.md, "Possible duplicates".
"""

import sqlite3
from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from ledgerd.carrier.mediation.duplicates.same_call import ZONE_SHIFTS_MS, ZONE_STEP_MS, Sameness
from ledgerd.carrier.mediation.duplicates.sightings import CdrName, SideName, name_of
from ledgerd.carrier.mediation.routed_calls.fingerprint import (
    CALL_ID_BITS,
    CALL_ID_MASK,
    KEY_SLOT_BITS,
    UNNAMED_EXPORT,
    Fingerprint,
)
from ledgerd.records.vault.vault import Vault

BY_CALL_ID: Final = -2
BY_SOURCE: Final = -1
"""With BY_CALL_ID, the ranks of claims that are stronger than any that rests on similar times."""
HASH_BYTES: Final = 8
_LATEST_CLAIMS: Final = 1_000


class Fate(IntEnum):
    """What discarding a doubtful CDR has to do."""

    DROP = 0
    ADD_SIDE = 1
    """It has a side that the recorded call lacks."""
    COMPARE_AGAIN = 2
    """The call has since gone to another CDR."""
    MATCH = 3
    """It was discarded with the fate ADD_SIDE, and counts as a copy when it is read again."""
    DECIDED = 4
    """It was read again, and is no longer doubtful."""


class Suspect(NamedTuple):
    """Why a CDR is doubtful, and what it claims."""

    verdict: Sameness
    earlier: Fingerprint
    sides: Sequence[SideName]
    rank: int | None = BY_SOURCE
    """Lower for a stronger claim. None if a call may account for several such CDRs, as for its parts."""


class DoubtfulSide(NamedTuple):
    """A row of the table."""

    key: int
    content: int
    side: int
    writer: int
    earlier_key: int
    earlier_content: int
    rank: int | None
    fate: int
    documents: bytes

    @property
    def claimed(self) -> tuple[int, CdrName]:
        """The side of the earlier call."""
        return self.side, (self.earlier_key, self.earlier_content)

    @property
    def hashes(self) -> list[bytes]:
        """The entries of ``documents``."""
        return [self.documents[at : at + HASH_BYTES] for at in range(0, len(self.documents), HASH_BYTES)]


class DoubtfulCdrs:
    """The doubtful CDRs in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    def has_any(self, writer: int) -> bool:
        """Return whether a source has had doubtful CDRs."""
        with self._vault.read_connection() as db:
            return db.execute("SELECT 1 FROM doubtful_side WHERE writer = ?", (writer,)).fetchone() is not None

    def with_keys(self, keys: Iterable[int]) -> list[DoubtfulSide]:
        """Return the sides of the CDRs that have one of some keys."""
        return self._select("key IN (SELECT value FROM json_each(?))", str([*keys]))

    def claiming(self, writer: int, key_slot: int) -> list[DoubtfulSide]:
        """Return the sides of a source that claim a call whose key begins with a slot."""
        first, after = (slot << CALL_ID_BITS for slot in (key_slot, key_slot + 1))
        return self._select("writer = ? AND earlier_key >= ? AND earlier_key < ?", writer, first, after)

    def zone_shifts(self, writer: int) -> set[int]:
        """Return the shifts at which the latest doubtful CDRs of a source repeat calls in another time zone."""
        query = f"""SELECT DISTINCT ((earlier_key >> {CALL_ID_BITS}) - (key >> {CALL_ID_BITS})) << {KEY_SLOT_BITS}
            FROM (SELECT * FROM doubtful_side WHERE writer = ? ORDER BY earlier_key DESC LIMIT {_LATEST_CLAIMS})
            WHERE rank = {BY_SOURCE} AND fate NOT IN (?, ?)"""  # noqa: S608 - constants
        with self._vault.read_connection() as db:
            gaps_ms = db.execute(query, (writer, Fate.COMPARE_AGAIN, Fate.DECIDED)).fetchall()
        return {round(gap_ms / ZONE_STEP_MS) * ZONE_STEP_MS for (gap_ms,) in gaps_ms}.intersection(ZONE_SHIFTS_MS)

    def _select(self, condition: str, *values: object) -> list[DoubtfulSide]:
        with self._vault.read_connection() as db:
            return list(map(DoubtfulSide._make, db.execute(f"SELECT * FROM doubtful_side WHERE {condition}", values)))  # noqa: S608 - constants

    def hash_of(self, document: bytes) -> bytes:
        """Return a document's entry in ``DoubtfulSide.documents``."""
        return self._vault.content_hash(document)[:HASH_BYTES]

    def discard(self, documents: Collection[bytes]) -> set[bytes]:
        """Note that some doubtful CDRs are duplicates; return those that must be read again rather than dropped."""
        sides = self._select("fate IN (?, ?, ?)", Fate.ADD_SIDE, Fate.COMPARE_AGAIN, Fate.MATCH)
        by_hash = {self.hash_of(document): document for document in documents} if sides else {}
        again = set[bytes]()
        confirmed = list[DoubtfulSide]()
        for side in sides:
            if own := [by_hash[each] for each in side.hashes if each in by_hash]:
                again.update(own)
                confirmed += [side] * (side.fate == Fate.ADD_SIDE)
        with self._vault.transaction() as db:
            _set_fate(db, confirmed, Fate.MATCH)
        return again

    def claims_of(self, documents: Iterable[bytes]) -> list[DoubtfulSide]:
        """Return the valid claims of some doubtful CDRs."""
        hashes = set(map(self.hash_of, documents))
        sides = self._select("fate IN (?, ?)", Fate.DROP, Fate.ADD_SIDE)
        return [side for side in sides if not hashes.isdisjoint(side.hashes)]

    def voided(self, documents: Iterable[bytes]) -> set[bytes]:
        """Return those of some doubtful CDRs whose calls have gone to other CDRs, or were undone."""
        hashes = {each for side in self._select("fate = ?", Fate.COMPARE_AGAIN) for each in side.hashes}
        return {document for document in documents if self.hash_of(document) in hashes} if hashes else set()

    @staticmethod
    def void(db: sqlite3.Connection, sides: Iterable[DoubtfulSide]) -> None:
        """Void the claims on the CDRs of an import that was undone, in the open transaction of ``db``."""
        _set_fate(db, [side for side in sides if side.fate != Fate.DECIDED], Fate.COMPARE_AGAIN)


class Claims:
    """What earlier steps have left of the doubts about one writer's CDRs. Methods block, and raise StoreError.

    Attributes:
        has_any: whether the writer has had doubtful CDRs.
        before: by index, the sides of those of the step's CDRs that were doubtful before.
    """

    def __init__(self, store: DoubtfulCdrs, writer: int, cdrs: Sequence[Fingerprint], indexes: Sequence[int]) -> None:
        """indexes: those of the writer among the CDRs of a step."""
        self._store = store
        self._writer = writer
        self._cdrs = cdrs
        self.has_any = store.has_any(writer)
        self._by_slot: dict[int, dict[SideName, list[DoubtfulSide]]] = {}
        self._call_ids = {cdrs[index].call_id for index in indexes} if self.has_any else set()
        self.before: dict[int, list[DoubtfulSide]] = {}
        if self.has_any:
            by_name: dict[CdrName, list[DoubtfulSide]] = {}
            for side in store.with_keys({cdrs[index].key for index in indexes}):
                by_name.setdefault((side.key, side.content), []).append(side)
            self.before = {index: by_name[name] for index in indexes if (name := name_of(cdrs[index])) in by_name}

    def is_claimed(self, side: SideName, rank: int) -> bool:
        """Return whether a CDR that is not in this step has a claim on a side that is at least as strong as a rank."""
        return any(claim.rank is not None and claim.rank <= rank for claim in self._claims_on(side))

    def _claims_on(self, side: SideName) -> Sequence[DoubtfulSide]:
        # The rows of sensitive calls do not name their file, so they may be from several.
        if not self.has_any or self._writer == UNNAMED_EXPORT:
            return ()
        _, (earlier_key, _) = side
        slot = earlier_key >> CALL_ID_BITS
        if slot not in self._by_slot:
            claims = self._by_slot[slot] = {}
            for claim in self._store.claiming(self._writer, slot):
                is_valid = claim.fate not in {Fate.COMPARE_AGAIN, Fate.DECIDED}
                if is_valid and claim.key & CALL_ID_MASK not in self._call_ids:
                    claims.setdefault(claim.claimed, []).append(claim)
        return self._by_slot[slot].get(side, ())

    def outranked_by(self, taken: Iterable[SideName]) -> list[DoubtfulSide]:
        """Return the claims that lapse because CDRs of this step have matched or claimed some sides."""
        claims = (claim for side in (taken if self.has_any else ()) for claim in self._claims_on(side))
        return [claim for claim in claims if claim.rank is not None and claim.rank > BY_CALL_ID]

    def rows_of(
        self, index: int, suspect: Suspect, documents: Iterable[bytes], *, has_other_side: bool
    ) -> list[DoubtfulSide]:
        """Return a doubtful CDR as it is stored."""
        hashes = b"".join(map(self._store.hash_of, documents))
        fate = Fate.ADD_SIDE if has_other_side else Fate.DROP
        key, content = name_of(self._cdrs[index])
        return [
            DoubtfulSide(
                key=key,
                content=content,
                side=side,
                writer=self._writer,
                earlier_key=earlier_key,
                earlier_content=earlier_content,
                rank=suspect.rank,
                fate=fate,
                documents=hashes,
            )
            for side, (earlier_key, earlier_content) in suspect.sides
        ]

    def save(
        self, db: sqlite3.Connection, held: Mapping[int, Sequence[DoubtfulSide]], lapsed: Iterable[DoubtfulSide]
    ) -> None:
        """Store the claims of the step's doubtful CDRs, by index, in the open transaction of ``db``."""
        _set_fate(db, lapsed, Fate.COMPARE_AGAIN)
        _set_fate(db, [side for sides in self.before.values() for side in sides], Fate.DECIDED)
        rows = [side for sides in held.values() for side in sides]
        db.executemany("INSERT OR REPLACE INTO doubtful_side VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", rows)


def _set_fate(db: sqlite3.Connection, sides: Iterable[DoubtfulSide], fate: Fate) -> None:
    update = "UPDATE doubtful_side SET fate = ? WHERE key = ? AND content = ? AND side = ?"
    db.executemany(update, [(fate, side.key, side.content, side.side) for side in sides])
