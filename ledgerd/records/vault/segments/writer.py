"""Adds records to segments, and deletes them.

Each month has one open segment. A commit adds a piece to it, and small pieces are merged until a full segment has only
one. All of them have the segment's key, so merging neither creates nor destroys a key.

Source: docs/adr/0057.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import accumulate, chain
from typing import Final

from ledger.errors import StoreDamaged
from ledgerd.records.vault.encoding.record_blocks import RecordRow, delete_rows, write_rows
from ledgerd.records.vault.encoding.route_lists import store_route_lists
from ledgerd.records.vault.entries import EncodedEntry, Remains
from ledgerd.records.vault.key_files import month_of
from ledgerd.records.vault.private_parts import UnreadableBody
from ledgerd.records.vault.record_key_index import take_record_numbers
from ledgerd.records.vault.segments.pieces import PADDING_BYTES, Contents, SegmentRecord, seal_piece
from ledgerd.records.vault.segments.reader import Piece, Segment, SegmentReader
from ledgerd.records.vault.vault_files import VaultFiles

SEGMENT_RECORDS: Final = 2_000
"""Number of records in a full segment. A transit call has two."""
SEGMENT_BYTES: Final = 1_500_000
"""Size of the fields at which a segment is full too, because reading one record decompresses them all."""
PIECES_MAX: Final = 16
"""Number of pieces at which at least the newer half of them is merged."""

RowPosition = tuple[int | None, int | None]
"""The position of a record on the ledger: a row of the table ``tx``, and an index. Both are None if it has none."""
_Numbered = tuple[int, EncodedEntry]


class SegmentWriter:
    """Changes the segments of a vault. Its methods need the vault's lock and an open transaction."""

    def __init__(self, files: VaultFiles, reader: SegmentReader) -> None:
        self._files = files
        self._reader = reader

    def add(self, entries: Sequence[EncodedEntry], positions: Sequence[RowPosition]) -> int:
        """Add records with consecutive numbers, and return the last number."""
        db = self._files.db
        numbers = take_record_numbers(db, len(entries))
        by_month = defaultdict[str, list[_Numbered]](list)
        segments = dict[int, int]()
        for number, entry in zip(numbers, entries, strict=True):
            by_month[month_of(entry.setup_ms)].append((number, entry))
        for period, own in by_month.items():
            segments |= self._add_to_month(period, own)
        routes = store_route_lists(db, [entry.routes for entry in entries])
        rows = [
            RecordRow(number, entry.record_key, segments[number], *position, *routes[entry.routes])
            for number, entry, position in zip(numbers, entries, positions, strict=True)
        ]
        write_rows(db, rows)
        self.save_remains(
            (number, entry.remains) for number, entry in zip(numbers, entries, strict=True) if entry.remains
        )
        return numbers[-1]

    def delete(self, rows: Sequence[RecordRow]) -> None:
        """Delete records with their private fields."""
        db = self._files.db
        pieces = defaultdict[Piece, set[int]](set)
        delete_rows(db, {row.number for row in rows})
        for row in rows:
            db.execute("DELETE FROM record_remains WHERE number = ?", (row.number,))
            db.execute("DELETE FROM due_erasure WHERE segment = ? AND number = ?", (row.segment, row.number))
            if (piece := self._reader.piece_with(row.segment, row.number)) is not None:
                pieces[piece].add(row.number)
        for piece, numbers in pieces.items():
            # A damaged piece must not stop the recording of calls. Nothing refers to these records any more.
            with suppress(UnreadableBody, StoreDamaged):
                self._delete_from(piece, numbers)
            self._reader.forget()

    def replace_pieces(self, old: Sequence[Piece], contents: Contents, key: bytes, segment: int) -> None:
        """Replace some consecutive pieces of a segment, or none, by one piece."""
        db = self._files.db
        numbers = [record.number for record in contents.records]
        db.executemany("DELETE FROM piece WHERE number = ?", [(piece.number,) for piece in old])
        if numbers or contents.former_parties:
            first, last = (numbers[0], numbers[-1]) if numbers else (old[0].first, old[0].first)
            sealed = seal_piece(contents, key, self._files.names, segment=segment, first=first)
            db.execute(
                "INSERT INTO piece VALUES (NULL, ?, ?, ?, ?, ?, ?, ?)", (segment, first, last, len(numbers), *sealed)
            )

    def save_remains(self, records: Iterable[tuple[int, Remains]]) -> None:
        """Store the unencrypted remains of records, given with their numbers."""
        rows = [(number, remains.content, remains.leaves, *remains.erasures) for number, remains in records]
        self._files.db.executemany("INSERT OR REPLACE INTO record_remains VALUES (?, ?, ?, ?, ?, ?)", rows)

    def _delete_from(self, piece: Piece, numbers: set[int]) -> None:
        if (key := self._reader.key_of(self._reader.segment(piece.segment))) is not None:
            records, former = self._reader.decrypt(piece, key)
            parties = {party for record in records if record.number in numbers for party in record.parties()}
            kept = [record for record in records if record.number not in numbers]
            former = list({*former, *self._files.names.party_hashes(list(parties))})
            self.replace_pieces([piece], Contents(kept, former), key, piece.segment)

    def _add_to_month(self, period: str, new: list[_Numbered]) -> dict[int, int]:
        """Fill the month's open segment, and further ones; return the segment of each record, by number."""
        sizes = [sum(map(len, entry.fields.values)) if entry.fields else 0 for _, entry in new]
        offsets = [0, *accumulate(sizes)]
        start = 0
        segments = dict[int, int]()
        while start < len(new):
            segment, key = self._open_segment(period)
            end_by_size = bisect_left(offsets, offsets[start] + SEGMENT_BYTES - segment.size)
            end = max(start + 1, min(len(new), start + SEGMENT_RECORDS - segment.records, end_by_size))
            count = segment.records + end - start
            size = segment.size + offsets[end] - offsets[start]
            # The exact size would show the length of an erased CDR.
            size += -size % PADDING_BYTES
            is_full = count >= SEGMENT_RECORDS or size >= SEGMENT_BYTES
            update = "UPDATE segment SET records = ?, bytes = ?, is_open = ? WHERE number = ?"
            self._files.db.execute(update, (count, size, not is_full, segment.number))
            own = new[start:end]
            records = [SegmentRecord(number, entry.fields, entry.leaf) for number, entry in own if entry.fields]
            if records or key is not None:
                self._add_piece(segment.number, key or self._create_key(segment), records, is_full=is_full)
            segments |= dict.fromkeys([number for number, _ in own], segment.number)
            start = end
        return segments

    def _open_segment(self, period: str) -> tuple[Segment, bytes | None]:
        """Return the segment that takes a month's new records, and its key if it has one yet."""
        db = self._files.db
        for row in db.execute("SELECT * FROM segment WHERE period = ? AND is_open", (period,)).fetchall():
            segment = Segment(*row)
            with suppress(StoreDamaged):
                if (key := self._reader.key_of(segment)) is not None or segment.key_name is None:
                    return segment, key
            # Its key is lost. If that is because the key file is truncated, creating the next key fails.
            db.execute("UPDATE segment SET is_open = 0 WHERE number = ?", (segment.number,))
        number = db.execute("INSERT INTO segment (period, key_file) VALUES (?1, ?1)", (period,)).lastrowid
        assert number is not None
        return self._reader.segment(number), None

    def _create_key(self, segment: Segment) -> bytes:
        # A crash before the commit leaves a key that no segment has. The next erasure destroys it.
        key, name = self._files.key_file(segment.key_file).create_segment_key()
        self._files.db.execute("UPDATE segment SET key_name = ? WHERE number = ?", (name, segment.number))
        return key

    def _add_piece(self, segment: int, key: bytes, records: list[SegmentRecord], *, is_full: bool) -> None:
        pieces = self._reader.pieces_of(segment)
        merged = pieces if is_full else _pieces_to_merge(pieces)
        try:
            contents = [self._reader.decrypt(piece, key) for piece in merged]
        except UnreadableBody:
            merged = []
            contents = []
            self._files.db.execute("UPDATE segment SET is_open = 0 WHERE number = ?", (segment,))
        self.replace_pieces(merged, join_contents([*contents, Contents(records, [])]), key, segment)


def join_contents(contents: Sequence[Contents]) -> Contents:
    """Return the contents of consecutive pieces as those of one."""
    records = list(chain.from_iterable(own.records for own in contents))
    return Contents(records, list({subject for own in contents for subject in own.former_parties}))


def _pieces_to_merge(pieces: list[Piece]) -> list[Piece]:
    """Return the newest pieces if there are too many. A large piece is left until the newer ones are as large."""
    if len(pieces) < PIECES_MAX:
        return []
    start = len(pieces) // 2
    while start and pieces[start - 1].records <= sum(piece.records for piece in pieces[start:]):
        start -= 1
    return pieces[start:]
