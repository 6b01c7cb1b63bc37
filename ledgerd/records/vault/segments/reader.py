"""Decrypts the records in segments, and finds those of a party or a Call-ID.

Source: docs/operate/privacy.md, "The vault".
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import groupby, islice
from operator import attrgetter, itemgetter
from typing import Final, Literal, NamedTuple

from ledger.batch_crypto import unseal_each
from ledger.errors import StoreDamaged
from ledgerd.records.vault.encoding.record_blocks import read_rows
from ledgerd.records.vault.entries import Remains
from ledgerd.records.vault.private_parts import CALLEE, CALLER, RecordFields, UnreadableBody
from ledgerd.records.vault.segments.pieces import (
    CALL_ID_INDEX,
    Contents,
    SegmentRecord,
    associated_data,
    complete_numbers,
    has_mark,
    open_piece,
    search_piece,
)
from ledgerd.records.vault.vault_files import ALL_MONTHS, MonthRange, VaultFiles

CACHED_PIECES_MAX: Final = 4
"""Records are mostly read in the order of their arrival. A decrypted piece takes up to 3 MB."""
FOUND_RECORDS_MAX: Final = 2_000
"""The results of searches are kept too, because they are read next, and each may be in another piece."""
SCANNED_PIECES: Final = 256
"""Number of pieces whose marks are in memory at once."""
SCANNED_SEGMENTS: Final = 2_048
"""Number of segments whose keys are in memory at once, and whose marks are read without a pause."""

_number_of: Final = attrgetter("number")
_PIECES: Final = "SELECT number, segment, first, last, records FROM piece"


class Segment(NamedTuple):
    """A row of the table ``segment``."""

    number: int
    period: str
    key_file: str
    key_name: bytes | None
    records: int
    size: int
    is_open: int
    shredding: int | None


class Piece(NamedTuple):
    """A row of the table ``piece``, without its encrypted values."""

    number: int
    segment: int
    first: int
    last: int
    records: int


class CheckedPiece(NamedTuple):
    """A piece whose body was authenticated, if that was possible."""

    piece: Piece
    record_bytes: int
    """The approximate size of each record."""
    complete: set[int]
    """The records that have all their private fields; none if the piece cannot be decrypted."""


class SegmentReader:
    """Reads the segments of a vault. Its methods need the vault's lock, and raise StoreError or sqlite3.Error."""

    def __init__(self, files: VaultFiles) -> None:
        self._files = files
        self._cache: dict[int, Contents] = {}
        self._found: dict[int, SegmentRecord] = {}

    def forget(self) -> None:
        """Drop all decrypted data from memory."""
        self._cache.clear()
        self._found.clear()

    def segment(self, number: int) -> Segment:
        """Return a segment. Raises StoreDamaged if it does not exist."""
        row = self._files.db.execute("SELECT * FROM segment WHERE number = ?", (number,)).fetchone()
        if row is None:
            raise self._files.damage_error("the vault's database")
        return Segment(*row)

    def segment_of(self, record_number: int) -> Segment | None:
        """Return the segment of a record; None if the record does not exist, or is a row of an earlier format."""
        return next((self.segment(row.segment) for row in read_rows(self._files.db, [record_number])), None)

    def key_of(self, segment: Segment) -> bytes | None:
        """Return a segment's key; None if it has none, or if the key file does not have it."""
        if segment.key_name is None:
            return None
        with self._files.key_file_to_read(segment.key_file) as file:
            return file.key_of(segment.key_name)

    def pieces_of(self, segment: int) -> list[Piece]:
        """Return the pieces of a segment, the oldest first."""
        return [
            Piece(*row) for row in self._files.db.execute(f"{_PIECES} WHERE segment = ? ORDER BY first", (segment,))
        ]

    def piece_with(self, segment: int, number: int) -> Piece | None:
        """Return the piece of a segment in whose range a record number is."""
        query = f"{_PIECES} WHERE segment = ? AND ? BETWEEN first AND last"
        row = self._files.db.execute(query, (segment, number)).fetchone()
        return None if row is None else Piece(*row)

    def decrypt(self, piece: Piece, key: bytes) -> Contents:
        """Read a piece from the database, not from the cache. Raises UnreadableBody."""
        return open_piece(self._body_of(piece), key, segment=piece.segment, first=piece.first)

    def check_piece(self, segment: int, number: int) -> CheckedPiece | None:
        """Authenticate the piece in whose range a record number is, as it is on the disk."""
        if (piece := self.piece_with(segment, number)) is None:
            return None
        stored = self.segment(segment)
        complete = set[int]()
        with suppress(StoreDamaged, UnreadableBody):
            if (key := self.key_of(stored)) is not None:
                complete = complete_numbers(self._body_of(piece), key, segment=segment, first=piece.first)
        return CheckedPiece(piece, stored.size // max(1, stored.records), complete)

    def _body_of(self, piece: Piece) -> bytes:
        body: bytes = self._files.db.execute("SELECT body FROM piece WHERE number = ?", (piece.number,)).fetchone()[0]
        return body

    def contents_of(self, piece: Piece) -> Contents:
        """Return what a piece contains; nothing if its key is gone. Raises UnreadableBody."""
        contents = self._cache.pop(piece.number, None)
        if contents is None:
            if (key := self.key_of(self.segment(piece.segment))) is None:
                return Contents([], [])
            contents = self.decrypt(piece, key)
        self._cache[piece.number] = contents
        if len(self._cache) > CACHED_PIECES_MAX:
            del self._cache[next(iter(self._cache))]
        return contents

    def records(self, places: Iterable[tuple[int, int]]) -> dict[int, SegmentRecord]:
        """Return the records that still have private data, by number.

        places: the segment and the number of each.

        Raises:
            UnreadableBody: its ``where`` is the number of a record.
        """
        records = {}
        for segment, group in groupby(sorted(places), itemgetter(0)):
            last = 0
            inside = list[SegmentRecord]()
            for _, number in group:
                if number in self._found:
                    records[number] = self._found[number]
                    continue
                if number > last:
                    last, inside = self._records_around(segment, number)
                at = bisect_left(inside, number, key=_number_of)
                if at < len(inside) and inside[at].number == number:
                    records[number] = inside[at]
        return records

    def _records_around(self, segment: int, number: int) -> tuple[int, list[SegmentRecord]]:
        """Return the last number and the records of the piece that a record belongs to."""
        piece = self.piece_with(segment, number)
        try:
            return (number, []) if piece is None else (piece.last, self.contents_of(piece).records)
        except UnreadableBody as error:
            raise UnreadableBody(error.what, where=str(number)) from None

    def fields_of(self, segment: int, number: int) -> RecordFields | None:
        """Return what is left of a record's private part; None if it never had one. Raises UnreadableBody."""
        record = self.records([(segment, number)]).get(number)
        if record is not None and not record.fields.erased:
            return RecordFields(record.private_fields(), None, ())
        remains = self.remains_of(number)
        own = self.segment(segment)
        if record is None and remains is not None and not any(remains.erasures):
            return None
        remains = remains or Remains()
        of_month = None if own.key_name else own.shredding
        erasures = [erasure or of_month for erasure in remains.erasures]
        return RecordFields(record.private_fields() if record else [], remains.leaves, erasures)

    def remains_of(self, number: int) -> Remains | None:
        """Return what is stored unencrypted for a record; None if its private part is complete."""
        row = self._files.db.execute("SELECT * FROM record_remains WHERE number = ?", (number,)).fetchone()
        return None if row is None else Remains(row[1], row[2], row[3:])

    def segments_with(
        self,
        column: Literal["parties", "call_ids"],
        keyed_hashes: Collection[bytes],
        months: MonthRange = ALL_MONTHS,
        *,
        may_pause: bool = False,
    ) -> dict[int, list[bytes]]:
        """Return the segments that may have some of these parties or Call-IDs, and which; the oldest first.

        Segments that cannot be decrypted at all are left out; ``check_vault`` reports them.
        may_pause: other threads may use the vault meanwhile. No transaction may be open.
        """
        matches = dict[int, list[bytes]]()
        (last,) = self._files.db.execute("SELECT coalesce(max(number), 0) FROM segment").fetchone()
        for after in range(0, last if keyed_hashes else 0, SCANNED_SEGMENTS):
            if after and may_pause:
                self._files.pause()
            matches |= self._scan_marks(column, keyed_hashes, self._keys_of(months, after))
        return matches

    def _scan_marks(
        self, column: str, keyed_hashes: Collection[bytes], keys: dict[int, bytes]
    ) -> dict[int, list[bytes]]:
        matches = defaultdict[int, set[bytes]](set)
        query = f"SELECT number, segment, first, last, records, {column} FROM piece WHERE segment = ?"  # noqa: S608 - names only
        rows = (row for segment in keys for row in self._files.db.execute(query, (segment,)).fetchall())
        while some := list(islice(rows, SCANNED_PIECES)):
            bounds = [associated_data(column, row[1], row[2]) for row in some]
            opened = unseal_each([keys[row[1]] for row in some], [row[-1] for row in some], bounds)
            for row, marks in zip(some, opened, strict=True):
                if marks is None:
                    with suppress(UnreadableBody):
                        self.decrypt(Piece(*row[:-1]), keys[row[1]])
                        matches[row[1]].update(keyed_hashes)
                elif own := [keyed_hash for keyed_hash in keyed_hashes if has_mark(marks, keyed_hash)]:
                    matches[row[1]].update(own)
        return {segment: list(own) for segment, own in sorted(matches.items())}

    def search(self, segment: int, text: bytes) -> list[Contents | None]:
        """Return the records that contain a text in each piece of a segment; None for a damaged piece."""
        key = self.key_of(self.segment(segment))
        results = list[Contents | None]()
        for piece in self.pieces_of(segment):
            try:
                if key is not None:
                    results.append(search_piece(self._body_of(piece), key, text, segment=segment, first=piece.first))
            except UnreadableBody:
                results.append(None)
        return results

    def numbers_of_party(self, segment: int, party: bytes) -> list[int]:
        """Return the records of a caller or callee in a segment. Raises StoreDamaged."""
        records = self._records_with(segment, party)
        sides = listed_sides(records, party)
        return self._keep_found([record for record in records if record.number in sides])

    def numbers_of_call_id(self, segment: int, call_id: bytes) -> list[int]:
        """Return the records with a Call-ID in a segment. Raises StoreDamaged."""
        whole = (record for record in self._records_with(segment, call_id) if not record.fields.erased)
        return self._keep_found([record for record in whole if record.fields.values[CALL_ID_INDEX] == call_id])

    def _records_with(self, segment: int, text: bytes) -> list[SegmentRecord]:
        results = self.search(segment, text)
        if None in results:
            raise self._files.damage_error(f"a segment of {self.segment(segment).period}")
        return [record for contents in results if contents for record in contents.records]

    def _keep_found(self, records: list[SegmentRecord]) -> list[int]:
        if len(self._found) + len(records) > FOUND_RECORDS_MAX:
            self._found.clear()
        self._found |= {record.number: record for record in records}
        return [record.number for record in records]

    def _keys_of(self, months: MonthRange, after: int) -> dict[int, bytes]:
        """Return the keys of the next SCANNED_SEGMENTS, as far as they are of some months and are not lost."""
        query = """SELECT key_file, number, key_name FROM segment
            WHERE key_name NOT NULL AND period BETWEEN ? AND ? AND number > ? AND number <= ?"""
        names = defaultdict[str, dict[int, bytes]](dict)
        keys = dict[int, bytes | None]()
        for key_file, number, name in self._files.db.execute(query, (*months, after, after + SCANNED_SEGMENTS)):
            names[key_file][number] = name
        for key_file, own in names.items():
            with self._files.key_file_to_read(key_file) as file:
                try:
                    keys.update(zip(own, file.keys_of(list(own.values())), strict=True))
                except StoreDamaged:
                    for number, name in own.items():
                        with suppress(StoreDamaged):
                            keys[number] = file.key_of(name)
        return {number: key for number, key in keys.items() if key is not None}

    def readable_contents(self, segment: int) -> Iterator[Contents | None]:
        """Yield what each piece of a segment contains; None for a damaged one."""
        for piece in self.pieces_of(segment):
            try:
                yield self.contents_of(piece)
            except UnreadableBody:
                yield None


def listed_sides(records: Sequence[SegmentRecord], party: bytes) -> dict[int, int]:
    """Return the numbers of the records that a search for a party finds, each with CALLER, CALLEE or their sum."""
    sides = {}
    for record in records:
        values = record.fields.values
        if values[0] == party or values[1] == party:
            sides[record.number] = (
                CALLER * (values[0] == party) + CALLEE * (values[1] == party)
            ) & ~record.fields.unlisted
    return {number: own for number, own in sides.items() if own}
