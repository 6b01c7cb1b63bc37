"""Makes the router forget a file whose import is undone, so that its calls can be recorded again.

The fingerprints stay under the source UNDONE, which matches no CDR. They give the records of a second import a new
generation, because a chain keeps the keys of the first.

Source: docs/adr/0065.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import batched
from typing import Final, NamedTuple

from ledger.util.time_units import HOUR_MS
from ledgerd.agent.building.pending_documents import PendingDocuments
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.duplicates.doubtful_cdrs import HASH_BYTES, DoubtfulSide, Fate
from ledgerd.carrier.mediation.duplicates.same_call import SHIFT_MS_MAX, START_TOLERANCE_MS
from ledgerd.carrier.mediation.duplicates.sightings import (
    PLATFORM_NUMBER_SHIFT,
    SOURCE_BYTES,
    CdrName,
    Sighting,
    decode_passage,
    pack_sighting,
    pack_source,
    read_platforms,
    unpack_sighting,
)
from ledgerd.carrier.mediation.routed_calls.fingerprint import (
    CALL_ID_BITS,
    CALL_ID_MASK,
    KEY_SLOT_BITS,
    NUMBER_SLOT_SHIFT,
    UNDONE,
    Fingerprint,
    first_key_at,
)
from ledgerd.carrier.mediation.routed_calls.held_calls import READ_CALLS, HeldCalls
from ledgerd.carrier.mediation.sources.dropped_copies import DroppedCopy
from ledgerd.carrier.mediation.sources.source_log import SourceLog, source_in
from ledgerd.carrier.mediation.sources.unmarked_rows import ONLY_IN_FILE
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.rows.export_ids import FILE_BITS
from ledgerd.records.vault.vault import Vault

PIECE_CDRS: Final = 10_000
_KEY_SLOT_MS: Final = 1 << KEY_SLOT_BITS
_DIRECTIONS: Final = (INCOMING, OUTGOING)
_COLLECT: Final = f"""INSERT OR IGNORE INTO released_cdr
    SELECT key, content, (key >> {CALL_ID_BITS} << {KEY_SLOT_BITS}) + offset_ms % {_KEY_SLOT_MS}, talk_ms, :is_marked
    FROM delivered_call WHERE"""  # noqa: S608 - constants
_MARKED: Final = f"{_COLLECT} key >= :first AND key < :end AND substr(origin, 1, {SOURCE_BYTES}) = :source"
_UNMARKED: Final = f"{_COLLECT} (key, content) IN (SELECT key, content FROM {ONLY_IN_FILE})"  # noqa: S608 - constants
_IS_RELEASED: Final = "(key, content) IN (SELECT key, content FROM released_cdr)"
_COPIES: Final = f"""SELECT first, second, key, offset_ms, talk_ms, identity, outcome, content, trunks, origin
    FROM delivered_call WHERE key BETWEEN ? AND ? AND length(origin) > {SOURCE_BYTES} AND NOT {_IS_RELEASED}"""  # noqa: S608 - constants
_ROW: Final = "(key, content, first, second) = (?2, ?3, ?4, ?5)"
_SET_ORIGIN: Final = f"UPDATE delivered_call SET origin = ?1 WHERE {_ROW}"  # noqa: S608 - a constant
_CLAIMS: Final = """SELECT talk_ms, doubt.* FROM doubtful_side AS doubt
    CROSS JOIN released_cdr AS call ON (call.key, call.content) = (earlier_key, earlier_content)"""
_LISTED: Final = f"recorded_copy WHERE other_setup_ms IN (SELECT setup_ms FROM released_cdr) AND NOT {_IS_RELEASED}"  # noqa: S608 - a constant
# Under another name, so that the same rows can be stored again.
_UNDO: Final = f"""UPDATE OR REPLACE delivered_call
    SET origin = ?, content = content + (1 << 32), offset_ms = offset_ms % (1 << {PLATFORM_NUMBER_SHIFT})
    WHERE {_IS_RELEASED}"""  # noqa: S608 - constants


class UndoneRecord(NamedTuple):
    """One of our records that has to be withdrawn."""

    chain: str
    partner: str
    place: str
    setup_ms: int


class FileRelease:
    """The release of one file; only one can be prepared at a time. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault, delivered: DeliveredCalls, sources: SourceLog, file: int) -> None:
        self._vault = vault
        self._delivered = delivered
        self._sources = sources
        self._file = file

    def has_document(self, kind: int, document: bytes) -> bool:
        """Return whether a document is from the file."""
        if export := source_in(kind, document).export:
            return export == self._file
        return self._sources.unmarked.is_only_in(self._file, document)

    def drop_parts(self, parts: PendingDocuments) -> None:
        """Delete the file's rows that wait for others of their call, while no step runs."""
        numbers = list(parts.calls_by_number())
        for batch in batched(numbers, READ_CALLS, strict=False):
            waiting = parts.read(batch)
            own = [part.number for part in waiting if self.has_document(part.kind, part.document)]
            with self._vault.transaction() as db:
                count = parts.remove(db, own)
            parts.count -= count

    def drop_held(self, held: HeldCalls, after: int, now_ms: int) -> int:
        """Discard the file's among the next held calls, while no step runs; return where to continue, 0 at the end."""
        calls = held.read(after)
        if own := [replace(call, is_unreadable=True) for call in calls if self.has_document(*call.documents[0])]:
            with self._vault.transaction() as db:
                held.save(db, own, now_ms)
        return calls[-1].number if calls else 0

    def begin(self) -> None:
        """List the file's CDRs, and forget what an interrupted release has listed."""
        with self._vault.transaction() as db:
            db.execute("DELETE FROM released_cdr")
            db.execute("DELETE FROM undone_record WHERE file = ?", (self._file,))
        self.collect()

    def collect(self) -> int:
        """List those of the file's CDRs that are not listed yet, and return their number."""
        from_ms, until_ms = self._sources.counts.read_spans().get(self._file, (0, 1 << 44))
        values = {"file": self._file, "source": pack_source(self._file)}
        values |= {"first": first_key_at(from_ms), "end": first_key_at(until_ms + _KEY_SLOT_MS)}
        with self._vault.transaction() as db:
            marked = db.execute(_MARKED, values | {"is_marked": True}).rowcount if self._file >> FILE_BITS else 0
            return marked + db.execute(_UNMARKED, values | {"is_marked": False}).rowcount

    def hand_over(self) -> None:
        """Pass each listed call to another export that has it in the same form, while no step runs.

        That file's row was dropped as a duplicate. It now takes the place of the listed one, whose records stay.
        """
        with self._vault.transaction() as db:
            first_key, last_key = db.execute("SELECT min(key), max(key) FROM released_cdr").fetchone()
            if first_key is None:
                return
            platforms = read_platforms(db)
            reach = first_key_at(SHIFT_MS_MAX + HOUR_MS)
            rows = db.execute(_COPIES, (first_key - reach, last_key + reach)).fetchall()
            copies = [(first, second, unpack_sighting(tuple(columns), platforms)) for first, second, *columns in rows]
            heirs = dict[CdrName, Sighting]()
            for first, _, copy in copies:
                name, *others = set(copy.originals.values())
                is_whole_copy = not (first or others) and copy.cdr.source >> FILE_BITS > 0
                if (
                    is_whole_copy
                    and name not in heirs
                    and _is_released(db, name)
                    and _replace(db, name, copy, platforms)
                ):
                    heirs[name] = copy
            for first, second, copy in copies:
                renamed = {side: heirs[name].name for side, name in copy.originals.items() if name in heirs}
                if renamed and copy.name not in renamed.values():
                    copy.originals |= renamed
                    origin = pack_sighting(copy, platforms, has_long_identity=False)[-1]
                    db.execute(_SET_ORIGIN, (origin, *copy.name, first, second))
            self._sources.counts.count_as_recorded(
                db, [(heir.cdr.source, heir.cdr.setup_ms, heir.cdr.seconds) for heir in heirs.values()]
            )

    def describe(self) -> tuple[set[tuple[str, str]], tuple[int, int]]:
        """Return the chain and partner of each account that has got a listed CDR, and the span of their setups."""
        query = f"""SELECT encoded FROM delivery WHERE number IN (
            SELECT first FROM delivered_call WHERE {_IS_RELEASED}
            UNION SELECT second FROM delivered_call WHERE {_IS_RELEASED})"""  # noqa: S608 - constants
        with self._vault.read_connection() as db:
            deliveries = [decode_passage(encoded).delivery for (encoded,) in db.execute(query)]
            span_ms = db.execute("SELECT ifnull(min(setup_ms), 0), ifnull(max(setup_ms), 0) + 1 FROM released_cdr")
            return {(each.chain, route.partner) for each in deliveries for route in each.routes}, span_ms.fetchone()

    def sightings(self) -> Iterator[list[Sighting]]:
        """Yield the listed CDRs in pieces, in the order of their setup."""
        query = "SELECT key, content FROM released_cdr WHERE (key, content) > (?, ?) ORDER BY key, content LIMIT ?"
        last: CdrName = (0, 0)
        while True:
            with self._vault.read_connection() as db:
                names = db.execute(query, (*last, PIECE_CDRS)).fetchall()
            if not names:
                return
            yield self._find(names)
            last = names[-1]

    def listed_copies(self) -> list[Sighting]:
        """Return the recorded CDRs of other sources that were listed as possible duplicates of the file's."""
        with self._vault.read_connection() as db:
            names = db.execute(f"SELECT DISTINCT key, content FROM {_LISTED}").fetchall()  # noqa: S608 - a constant
        return self._find(names)

    def _find(self, names: Sequence[CdrName]) -> list[Sighting]:
        sightings = self._delivered.find({key for key, _ in names}, {})
        return [sightings[name] for name in names if name in sightings]

    def add_records(self, records: Iterable[UndoneRecord]) -> None:
        """List records to withdraw."""
        with self._vault.transaction() as db:
            rows = [(self._file, *record) for record in records]
            db.executemany("INSERT OR IGNORE INTO undone_record VALUES (?, ?, ?, ?, ?)", rows)

    def accounts(self) -> list[tuple[str, str]]:
        """Return the chain and partner of each account that has records to withdraw."""
        query = "SELECT DISTINCT chain, partner FROM undone_record WHERE file = ?"
        with self._vault.read_connection() as db:
            return db.execute(query, (self._file,)).fetchall()

    def records_in(self, chain: str, partner: str) -> list[UndoneRecord]:
        """Return the records to withdraw from an account."""
        query = "SELECT chain, partner, place, setup_ms FROM undone_record WHERE (file, chain, partner) = (?, ?, ?)"
        with self._vault.read_connection() as db:
            return list(map(UndoneRecord._make, db.execute(query, (self._file, chain, partner))))

    def finish_account(self, chain: str, partner: str) -> None:
        """Note that an account's records are withdrawn."""
        with self._vault.transaction() as db:
            db.execute(
                "DELETE FROM undone_record WHERE (file, chain, partner) = (?, ?, ?)", (self._file, chain, partner)
            )

    def release(self, db: sqlite3.Connection, withdrawn: Sequence[Sighting]) -> None:
        """Forget the listed CDRs, in the open transaction of ``db``, while no step runs.

        withdrawn: those of ``listed_copies`` that a person has withdrawn. They have to be sent again too.
        """
        file = self._file
        delivered = self._delivered
        db.execute(f"DELETE FROM {_LISTED}")  # noqa: S608 - a constant
        rows = [(*each.name, each.cdr.setup_ms, each.cdr.talk_ms, each.cdr.is_export) for each in withdrawn]
        db.executemany("INSERT OR IGNORE INTO released_cdr VALUES (?, ?, ?, ?, ?)", rows)
        own_doubts = f"substr(documents, 1, {HASH_BYTES}) IN (SELECT digest FROM {ONLY_IN_FILE})"  # noqa: S608 - a constant
        db.execute(f"DELETE FROM doubtful_side WHERE writer = :file OR {own_doubts}", {"file": file})  # noqa: S608 - a constant
        claims = [(talk_ms, DoubtfulSide(*row)) for talk_ms, *row in db.execute(_CLAIMS).fetchall()]
        dropped = [
            *self._detach_copies(db, [claim.key for _, claim in claims]),
            *(self._doubtful_copy(claim, talk_ms) for talk_ms, claim in claims if _was_kept_out(claim)),
            *(
                DroppedCopy.of(file, each.name, end.direction, each.cdr)
                for each in withdrawn
                for passage in each.passages
                for end in passage.ends
            ),
        ]
        self._sources.dropped.add(db, file, (copy for copy in dropped if copy.talk_ms > 0))
        delivered.doubts.void(db, [claim for _, claim in claims])
        db.execute(f"DELETE FROM recorded_copy WHERE {_IS_RELEASED}")  # noqa: S608 - a constant
        unmarked = f"SELECT key & {CALL_ID_MASK}, key FROM released_cdr WHERE NOT is_marked"  # noqa: S608 - a constant
        db.execute(f"INSERT OR IGNORE INTO undone_call {unmarked}")
        db.execute(_UNDO, (pack_source(UNDONE),))
        slots = db.execute("SELECT DISTINCT key >> ? FROM released_cdr", (NUMBER_SLOT_SHIFT,))
        delivered.pairs.forget(db, [slot for (slot,) in slots])
        db.execute("DELETE FROM released_cdr")
        delivered.zone_comparisons.by_layout_and_shift.clear()
        self._sources.forget(db, file)

    def _detach_copies(self, db: sqlite3.Connection, claiming_keys: Sequence[int]) -> list[DroppedCopy]:
        """Make the CDRs that repeat the listed ones forget these, and return the sides that they have lost."""
        first_key, last_key = db.execute("SELECT min(key), max(key) FROM released_cdr").fetchone()
        if first_key is None:
            return []
        # Only a person's decision makes a CDR the copy of one at another time of day.
        reach = first_key_at(SHIFT_MS_MAX + HOUR_MS)
        keys = min([first_key - reach, *claiming_keys]), max([last_key + reach, *claiming_keys])
        platforms = read_platforms(db)
        dropped = list[DroppedCopy]()
        changes = list[tuple[object, ...]]()
        for first, second, *columns in db.execute(_COPIES, keys):
            copy = unpack_sighting(tuple(columns), platforms)
            lost = {direction: name for direction, name in copy.originals.items() if _is_released(db, name)}
            if lost:
                dropped += [DroppedCopy.of(self._file, name, direction, copy.cdr) for direction, name in lost.items()]
                copy.originals = {
                    direction: name for direction, name in copy.originals.items() if direction not in lost
                }
                origin = pack_sighting(copy, platforms, has_long_identity=False)[-1]
                changes.append((origin, *copy.name, first, second))
        db.executemany(_SET_ORIGIN, changes)
        is_empty = f"first = 0 AND ifnull(length(?1), 0) <= {SOURCE_BYTES}"
        db.executemany(f"DELETE FROM delivered_call WHERE {_ROW} AND {is_empty}", changes)  # noqa: S608 - constants
        return dropped

    def _doubtful_copy(self, claim: DoubtfulSide, talk_ms: int) -> DroppedCopy:
        """Return the side of a possible duplicate. Only its slot of time and its call's duration are known."""
        middle_ms = ((claim.key >> CALL_ID_BITS) << KEY_SLOT_BITS) + _KEY_SLOT_MS // 2
        return DroppedCopy(
            file=self._file,
            original_key=claim.earlier_key,
            original_content=claim.earlier_content,
            direction=_DIRECTIONS[claim.side],
            key=claim.key,
            content=claim.content,
            source=max(claim.writer, 0),
            setup_ms=middle_ms,
            answer_ms=middle_ms,
            tolerance_ms=_KEY_SLOT_MS // 2 + START_TOLERANCE_MS,
            talk_ms=talk_ms,
            called=0,
        )


def forget_joined_parts(vault: Vault, until_ms: int) -> None:
    """Make a vault forget the parts of calls that arrived up to a time, which it would ignore from now on."""
    with vault.transaction() as db:
        db.execute("DELETE FROM waiting WHERE body IS NULL AND taken_ms <= ?", (until_ms,))


def _replace(db: sqlite3.Connection, name: CdrName, copy: Sighting, platforms: Sequence[int]) -> bool:
    """Give a listed CDR's deliveries to its copy, if that has its record key, times and sides; return whether."""
    query = """SELECT key, offset_ms, talk_ms, identity, outcome, content, trunks, origin FROM delivered_call
        WHERE key = ? AND content = ?"""
    listed = [unpack_sighting(row, platforms) for row in db.execute(query, name)]
    new = copy.cdr

    def is_same(old: Fingerprint) -> bool:
        has_same_times = (old.setup_ms, old.ring_s, old.talk_ms) == (new.setup_ms, new.ring_s, new.talk_ms)
        return has_same_times and new.has_record_key_of(old) and (old.trunks, old.lrn) == (new.trunks, new.lrn)

    delivers = db.execute("SELECT 1 FROM delivered_call WHERE key = ? AND content = ? AND first", copy.name).fetchone()
    if delivers or not listed or not all(is_same(each.cdr) and not each.originals for each in listed):
        return False
    db.execute("DELETE FROM delivered_call WHERE key = ? AND content = ?", copy.name)
    renaming = (copy.name[1], *name)
    db.execute(
        "UPDATE delivered_call SET content = ?1, origin = ?4 WHERE key = ?2 AND content = ?3",
        (*renaming, pack_source(new.source)),
    )
    db.execute("UPDATE doubtful_side SET earlier_content = ? WHERE earlier_key = ? AND earlier_content = ?", renaming)
    db.execute("DELETE FROM released_cdr WHERE key = ? AND content = ?", name)
    return True


def _was_kept_out(claim: DoubtfulSide) -> bool:
    """Return whether a CDR is still doubtful or was discarded, because of the call that it claims."""
    return claim.fate not in {Fate.COMPARE_AGAIN, Fate.DECIDED}


def _is_released(db: sqlite3.Connection, name: CdrName) -> bool:
    return db.execute("SELECT 1 FROM released_cdr WHERE key = ? AND content = ?", name).fetchone() is not None
