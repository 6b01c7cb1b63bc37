"""Erases private fields from segments, by rewriting each segment under a new key and destroying the old key.

The steps are durable and safe to repeat: list the records in the table ``due_erasure``; add new keys to the key files;
replace the segments and shorten the list, in one commit; destroy every key that no segment has. The list has only the
numbers of records, so it does not identify a person.

Source: docs/adr/0057.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import batched
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.errors import StoreDamaged
from ledgerd.records.vault.encoding.record_blocks import read_rows
from ledgerd.records.vault.entries import Remains
from ledgerd.records.vault.erasure_log import save_erased_record_counts
from ledgerd.records.vault.key_files import HELD_FILE, months_with_keys
from ledgerd.records.vault.private_parts import ALL_GROUPS, BY_REQUEST, GROUPS, REST, UnreadableBody, leaf_hashes_of
from ledgerd.records.vault.segments.holds import HeldRecords
from ledgerd.records.vault.segments.pieces import Contents, SegmentRecord
from ledgerd.records.vault.segments.reader import Piece, Segment, SegmentReader, listed_sides
from ledgerd.records.vault.segments.writer import SegmentWriter, join_contents
from ledgerd.records.vault.vault_files import VaultFiles

BATCH_SEGMENTS: Final = 8
"""Number of segments in one commit, during which no call can be recorded."""
KEY_ONLY: Final = 0
"""In place of a record's number: the segment only needs a new key."""

_OLD_KEYS_NOTE: Final = "has_old_keys"
"""In the table ``vault`` from the commit that replaces a key until that key is destroyed."""
_DUE: Final = """SELECT d.shredding, d.number, d.field_groups, d.due_ms, s.kind = 'period'
    FROM due_erasure AS d JOIN shredding AS s ON s.number = d.shredding
    WHERE d.segment = ? AND d.due_ms NOT NULL ORDER BY d.shredding"""


class Target(NamedTuple):
    """The groups of fields to erase from a record."""

    segment: int
    number: int
    groups: int


class _Due(NamedTuple):
    shredding: int
    number: int
    groups: int
    due_ms: int
    is_month: int


class SegmentEraser:
    """The part of ``VaultEraser`` for segments. Its methods need both locks of the vault, unless they only read."""

    def __init__(self, files: VaultFiles, reader: SegmentReader, writer: SegmentWriter) -> None:
        self._files = files
        self._reader = reader
        self._writer = writer

    def targets_of_party(self, party: bytes) -> Iterator[Target]:
        """Yield what an erasure of a caller or callee must take. Other threads may use the vault meanwhile."""
        subject = self._files.names.party_hash(party)
        for count, segment in enumerate(self._reader.segments_with("parties", [subject], may_pause=True), 1):
            for contents in self._reader.search(segment, party):
                if contents is None or subject in contents.former_parties:
                    yield Target(segment, KEY_ONLY, 0)
                for number, sides in listed_sides(contents.records if contents else [], party).items():
                    yield Target(segment, number, sides | REST)
            if count % BATCH_SEGMENTS == 0:
                self._files.pause()

    def targets_of_mentions(self, numbers: Sequence[int]) -> list[Target]:
        """Return what to take from those of some records that are in segments: all but their caller and callee."""
        return [Target(row.segment, row.number, REST) for row in read_rows(self._files.db, numbers)]

    def count(self, targets: Sequence[Target]) -> tuple[int, int]:
        """Return how many of some records have private data, and how many of those are under a hold.

        Other threads may use the vault meanwhile.
        """
        held = HeldRecords(self._files, self._reader)
        by_segment = defaultdict(set)
        outcomes = list[bool]()
        for segment, number, _ in targets:
            by_segment[segment].add(number)
        for segment, numbers in by_segment.items():
            period = self._reader.segment(segment).period
            for contents in filter(None, self._reader.readable_contents(segment)):
                outcomes += [held.keeps(record, period) for record in contents.records if record.number in numbers]
            self._files.pause()
        return len(outcomes), sum(outcomes)

    def count_month(self, period: str) -> tuple[int, int]:
        """Return the same as ``count`` for all records of a month."""
        query = """SELECT coalesce(sum(p.records), 0) FROM segment AS s JOIN piece AS p ON p.segment = s.number
            WHERE s.period = ?"""
        held = HeldRecords(self._files, self._reader)
        pieces = (own for segment in held.segments_in(period) for own in self._reader.readable_contents(segment) if own)
        kept = sum(held.keeps(record, period) for contents in pieces for record in contents.records)
        return self._files.db.execute(query, (period,)).fetchone()[0], kept

    def plan(self, shredding: int, time_ms: int, targets: Sequence[Target]) -> None:
        """List what an erasure must take, in an open transaction. ``erase_due`` takes it."""
        self._files.db.executemany(
            """INSERT INTO due_erasure VALUES (?, ?, ?, ?, ?)
            ON CONFLICT DO UPDATE SET field_groups = field_groups | excluded.field_groups""",
            [(segment, shredding, number, groups, time_ms) for segment, number, groups in targets],
        )

    def has_work(self) -> bool:
        """Return whether ``erase_due`` or ``destroy_old_keys`` was interrupted."""
        query = "SELECT 1 FROM due_erasure WHERE due_ms NOT NULL UNION ALL SELECT 1 FROM vault WHERE name = ?"
        return self._files.db.execute(query, (_OLD_KEYS_NOTE,)).fetchone() is not None

    def erase_due(self) -> None:
        """Erase the listed fields, except those under a hold. Other threads may use the vault meanwhile."""
        query = "SELECT DISTINCT segment FROM due_erasure WHERE due_ms NOT NULL ORDER BY segment"
        segments = [segment for (segment,) in self._files.db.execute(query)]
        for number, batch in enumerate(batched(segments, BATCH_SEGMENTS, strict=False)):
            if number:
                self._files.pause()
            self._rewrite_all(batch)

    def detach_month(self, shredding: int, period: str, time_ms: int) -> None:
        """Make the segments of a month independent of its key file, which must be erased before the lock is released.

        Those with held records are rewritten with a key in the file HELD_FILE. The others become unreadable.
        """
        db = self._files.db
        for segment in HeldRecords(self._files, self._reader).segments_in(period):
            pieces = filter(None, self._reader.readable_contents(segment))
            targets = [Target(segment, record.number, ALL_GROUPS) for own in pieces for record in own.records]
            with self._files.transaction():
                self.plan(shredding, time_ms, [Target(segment, KEY_ONLY, 0), *targets])
            self._rewrite_all([segment])
        with self._files.transaction():
            db.execute(
                """UPDATE segment SET key_name = NULL, is_open = 0, shredding = coalesce(shredding, ?1)
                WHERE key_file = ?2""",
                (shredding, period),
            )
        self._reader.forget()

    def delete_month(self, shredding: int, period: str, time_ms: int) -> None:
        """Delete the pieces that ``detach_month`` has made unreadable. Other threads may use the vault meanwhile."""
        db = self._files.db
        query = """SELECT DISTINCT s.number FROM segment AS s JOIN piece AS p ON p.segment = s.number
            WHERE s.period = ? AND s.key_name IS NULL"""
        segments = [segment for (segment,) in db.execute(query, (period,))]
        for batch in batched(segments, BATCH_SEGMENTS, strict=False):
            with self._files.transaction():
                pieces = [own for at in batch for own in self._reader.pieces_of(at)]
                db.executemany("DELETE FROM piece WHERE number = ?", [(piece.number,) for piece in pieces])
                for piece in pieces:
                    self._delete_leaves(piece)
                self._log_counts(Counter({(shredding, time_ms, period): sum(piece.records for piece in pieces)}))
            self._files.pause()

    def destroy_old_keys(self) -> None:
        """Destroy all segment keys that no segment has: replaced ones, and those that a failed commit has left."""
        db = self._files.db
        for key_file in (*months_with_keys(self._files.directory), HELD_FILE):
            used = {name for (name,) in db.execute("SELECT key_name FROM segment WHERE key_file = ?", (key_file,))}
            with self._files.key_file_to_read(key_file) as file:
                unused = set(file.segment_key_names()) - used
            if unused:
                self._files.key_file(key_file).erase(unused)
        # Before the note is deleted, so that a crash cannot leave the old pieces in the log.
        self._files.truncate_write_ahead_log()
        with self._files.transaction():
            db.execute("DELETE FROM vault WHERE name = ?", (_OLD_KEYS_NOTE,))

    def _delete_leaves(self, piece: Piece) -> None:
        """Delete the hashes that proved the remaining fields of a piece's partly erased records."""
        db = self._files.db
        query = "SELECT number FROM record_remains WHERE number BETWEEN ? AND ? AND leaves NOT NULL"
        rows = read_rows(db, [number for (number,) in db.execute(query, (piece.first, piece.last))])
        own = [(row.number,) for row in rows if row.segment == piece.segment]
        db.executemany("UPDATE record_remains SET leaves = NULL WHERE number = ?", own)

    def _rewrite_all(self, segments: Sequence[int]) -> None:
        held = HeldRecords(self._files, self._reader)
        counts = Counter[tuple[int, int, str]]()
        self._reader.forget()
        with self._files.transaction():
            for segment in segments:
                self._rewrite(self._reader.segment(segment), held, counts)
            self._log_counts(counts)

    def _rewrite(self, segment: Segment, held: HeldRecords, counts: Counter[tuple[int, int, str]]) -> None:
        """Carry out what is due in a segment. counts: gets the erased records, by erasure, time and month."""
        db = self._files.db
        due = [_Due(*row) for row in db.execute(_DUE, (segment.number,)).fetchall()]
        readable = self._readable_pieces(segment, held)
        contents = join_contents(list(readable.values()))
        records = {record.number: record for record in contents.records}
        for step in due:
            record = records.get(step.number)
            place = (segment.number, step.shredding, step.number)
            if record is not None and held.keeps(record, segment.period):
                unlisted = record.fields.unlisted | step.groups
                records[step.number] = replace(record, fields=replace(record.fields, unlisted=unlisted))
                db.execute("UPDATE due_erasure SET due_ms = NULL WHERE (segment, shredding, number) = (?, ?, ?)", place)
                continue
            db.execute("DELETE FROM due_erasure WHERE (segment, shredding, number) = (?, ?, ?)", place)
            if record is not None and step.groups & ~record.fields.erased:
                self._save_remains(record, step)
                records[step.number] = record.without(step.groups)
                counts[step.shredding, step.due_ms, segment.period] += 1
        kept = [record for record in records.values() if record.fields.erased != ALL_GROUPS]
        if month_erasure := next((step.shredding for step in due if step.is_month), None):
            segment = segment._replace(key_file=HELD_FILE, is_open=0, shredding=segment.shredding or month_erasure)
        if kept != contents.records or any(step.number not in records for step in due):
            self._store_with_new_key(segment, list(readable), kept)

    def _readable_pieces(self, segment: Segment, held: HeldRecords) -> dict[Piece, Contents]:
        """Decrypt a segment. Damage must not prevent an erasure, unless the new key would lose a held record."""
        pieces = self._reader.pieces_of(segment.number)
        readable = {}
        with suppress(StoreDamaged):
            key = self._reader.key_of(segment)
            for piece in pieces:
                with suppress(UnreadableBody):
                    if key is not None:
                        readable[piece] = self._reader.decrypt(piece, key)
        if len(readable) < len(pieces) and held.may_keep(segment):
            raise self._files.damage_error(f"a segment of {segment.period} with records on hold")
        return readable

    def _store_with_new_key(self, segment: Segment, old: list[Piece], records: list[SegmentRecord]) -> None:
        """Replace the readable pieces of a segment. Damaged ones stay, so that a check still reports them."""
        db = self._files.db
        name = None
        damaged = set(self._reader.pieces_of(segment.number)).difference(old)
        db.executemany("DELETE FROM piece WHERE number = ?", [(piece.number,) for piece in old])
        if records or damaged:
            key, name = self._files.key_file(segment.key_file).create_segment_key()
            # The pieces of a segment must not overlap, so each damaged one divides the others.
            runs = defaultdict[int, list[SegmentRecord]](list)
            for record in records:
                runs[sum(piece.first < record.number for piece in damaged) if damaged else 0].append(record)
            for run in runs.values():
                self._writer.replace_pieces([], Contents(run, []), key, segment.number)
        db.execute(
            "UPDATE segment SET key_file = ?, key_name = ?, is_open = ?, shredding = ? WHERE number = ?",
            (segment.key_file, name, segment.is_open, segment.shredding, segment.number),
        )
        db.execute("INSERT OR REPLACE INTO vault VALUES (?, 1)", (_OLD_KEYS_NOTE,))

    def _save_remains(self, record: SegmentRecord, step: _Due) -> None:
        """Note which erasure takes fields of a record, and keep the hashes that prove its other fields."""
        before = self._reader.remains_of(record.number) or Remains()
        taken = step.groups & ~record.fields.erased
        mark = step.shredding if step.is_month else BY_REQUEST
        erasures = [mark if taken & group else own for group, own in zip(GROUPS.values(), before.erasures, strict=True)]
        leaves = None
        if not step.is_month:
            leaves = before.leaves if record.fields.erased else b"".join(leaf_hashes_of(record.private_fields()))
        self._writer.save_remains([(record.number, Remains(b"", leaves, tuple(erasures)))])

    def _log_counts(self, counts: Counter[tuple[int, int, str]]) -> None:
        db = self._files.db
        for (shredding, time_ms, period), count in (+counts).items():
            db.execute("UPDATE shredding SET records = records + ? WHERE number = ?", (count, shredding))
            save_erased_record_counts(db, shredding, time_ms, {period: count})
