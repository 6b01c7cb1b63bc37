"""Searches the private fields of all records in a vault for a person.

Each piece is tested as a whole, outside the vault's lock. That test only *rules out* records: those that the piece
has, and that cannot contain the person. Every other record number is then read under the lock, as it is at that time.
So a row of an earlier format, a damaged or missing piece and a piece that is merged meanwhile need no special case.

A record stays ruled out if its segment is rewritten, because it can only lose fields; a replacement gets a new number.
An index of digits would avoid reading every piece, but could not cover every spelling.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import filterfalse, groupby, islice
from typing import Final, NamedTuple

from ledger.errors import StoreDamaged
from ledgerd.cdr.mentions import Mention, MentionFinder
from ledgerd.records.vault.encoding.record_blocks import BLOCK_RECORDS, read_rows
from ledgerd.records.vault.old_rows.stored_record import HAS_PRIVATE_DATA_SQL, SIDES, decrypt_record, read_row
from ledgerd.records.vault.private_parts import GROUPS, UnreadableBody
from ledgerd.records.vault.record_key_index import last_record_number
from ledgerd.records.vault.segments.pieces import rule_out_records
from ledgerd.records.vault.segments.reader import SegmentReader
from ledgerd.records.vault.vault_files import VaultFiles

SEARCH_RECORDS: Final = 200
"""Number of records that a search reads at once, while no call can be recorded."""
SEARCH_SPAN: Final = 4_000
"""The widest range of numbers that those records have, because each of their pieces is decrypted."""
SEARCH_PAUSE_S: Final = 0.002

_Texts = dict[str, bytes]
"""The fields of a record that were not erased, by group."""


@dataclass(slots=True)
class MentionSearch:
    """The records that contain a party in any private field, by their numbers."""

    last: int = 0
    """The last record that was read or ruled out."""
    found: list[int] = field(default_factory=list)
    """All records that are counted below."""
    spellings: set[str] = field(default_factory=set)
    """The callers and callees that contain the party."""
    other_records: list[int] = field(default_factory=list)
    """Those that contain the party only in other fields, such as the raw CDR."""
    national: int = 0
    """How many contain the number only in a national form that may be of another country."""
    unreadable: int = 0
    deferred: int = 0
    """How many are erased as soon as their hold is released."""


class _EncryptedPiece(NamedTuple):
    """The body of a piece, and the key that its segment had at the same time."""

    segment: int
    first: int
    body: bytes
    key: bytes | None


class MentionSearcher:
    """Searches one vault. It takes the vault's lock for a few pieces at most."""

    def __init__(self, files: VaultFiles, segments: SegmentReader) -> None:
        self._files = files
        self._segments = segments

    def find(self, finder: MentionFinder, earlier: MentionSearch) -> MentionSearch:
        """Search the findings of an earlier search, and all newer records. Raises StoreError."""
        search = MentionSearch(last=earlier.last)
        if not finder.is_searchable:
            return search
        self._search(finder, search, earlier.found)
        before_segments = max(search.last, self._last_number_before_segments())
        self._search(finder, search, self._old_rows_between(search.last, before_segments))
        search.last = before_segments
        # The pieces of different months overlap, so a number is decided only when all that begin before it are tested.
        ruled_out = set[int]()
        while True:
            piece, end = self._piece_after(search.last)
            if piece is not None and piece.key is not None:
                with suppress(UnreadableBody):
                    ruled_out.update(
                        rule_out_records(
                            piece.body, piece.key, finder.may_be_in, segment=piece.segment, first=piece.first
                        )
                    )
            self._search(finder, search, filterfalse(ruled_out.__contains__, range(search.last + 1, end + 1)))
            search.last = end
            if piece is None:
                return search
            ruled_out = {number for number in ruled_out if number > end}

    def _last_number_before_segments(self) -> int:
        """Return a number up to which only rows of earlier formats can have private data."""
        db = self._files.db
        with self._files.lock, self._files.converted_errors():
            has_erased_month = db.execute("SELECT 1 FROM segment WHERE shredding NOT NULL").fetchone()
            query = """SELECT 1 FROM segment AS s
                WHERE key_name NOT NULL AND NOT EXISTS (SELECT 1 FROM piece WHERE segment = s.number)"""
            has_lost_pieces = db.execute(query).fetchone()
            if has_erased_month and not has_lost_pieces:
                # Retention erases the oldest months, whose records need not be read.
                (first,) = db.execute("SELECT min(first) FROM piece").fetchone()
            else:
                (first,) = db.execute("SELECT min(number) * ? FROM record_block", (BLOCK_RECORDS,)).fetchone()
            return last_record_number(db) if first is None else int(first) - 1

    def _old_rows_between(self, after: int, last: int) -> Iterator[int]:
        """Yield the numbers of the rows of earlier formats that have private data."""
        query = f"""SELECT number FROM record AS r WHERE number > ? AND number <= ? AND {HAS_PRIVATE_DATA_SQL}
            ORDER BY number LIMIT ?"""  # noqa: S608 - names only
        while True:
            with self._files.lock, self._files.converted_errors():
                numbers = [number for (number,) in self._files.db.execute(query, (after, last, SEARCH_RECORDS))]
            if not numbers:
                return
            yield from numbers
            after = numbers[-1]

    def _piece_after(self, number: int) -> tuple[_EncryptedPiece | None, int]:
        """Return the next piece that begins after a record, and its first number; or None and the vault's last."""
        query = "SELECT segment, first, body FROM piece WHERE first > ? AND first <= ? ORDER BY first LIMIT 1"
        with self._files.lock, self._files.converted_errors():
            last = last_record_number(self._files.db)
            if (row := self._files.db.execute(query, (number, last)).fetchone()) is None:
                return None, last
            segment, first, body = row
            key = None
            with suppress(StoreDamaged):
                key = self._segments.key_of(self._segments.segment(segment))
        return _EncryptedPiece(segment, first, body, key), first

    def _search(self, finder: MentionFinder, search: MentionSearch, numbers: Iterable[int]) -> None:
        """Add those of some records to a search that contain the party. numbers: ascending; some may be unused."""
        for batch in batches_to_read(numbers):
            self._search_batch(finder, search, batch)

    def _search_batch(self, finder: MentionFinder, search: MentionSearch, numbers: list[int]) -> None:
        db = self._files.db
        among = "number IN (SELECT value FROM json_each(?))"
        with self._files.lock, self._files.converted_errors():
            query = f"SELECT number, number IN (SELECT number FROM kept_back) FROM record WHERE {among}"  # noqa: S608 - names only
            old = dict(db.execute(query, (str(numbers),)))
            texts = {number: self._texts_of_row(number) for number in old}
            deferred = {number for number, is_deferred in old.items() if is_deferred}
            rows = read_rows(db, numbers)
            for segment in {row.segment for row in rows}:
                if self._segments.segment(segment).key_name is not None:
                    texts |= self._texts_in_segments([(segment, row.number) for row in rows if row.segment == segment])
                    query = "SELECT number FROM due_erasure WHERE segment = ? AND number BETWEEN ? AND ?"
                    deferred.update(
                        number for (number,) in db.execute(query, (segment, rows[0].number, rows[-1].number))
                    )
        for number, by_group in sorted(texts.items()):
            if by_group is None:
                search.unreadable += 1
                search.found.append(number)
            else:
                _add_to_search(search, number, by_group, finder, is_deferred=number in deferred)

    def _texts_of_row(self, number: int) -> _Texts | None:
        try:
            groups = decrypt_record(self._files, read_row(self._files, number)).groups
        except UnreadableBody, StoreDamaged:
            return None
        return {name: b"\n".join(field.value for field in group) for name, group in groups.items()}

    def _texts_in_segments(self, places: list[tuple[int, int]]) -> dict[int, _Texts | None]:
        """Return the fields of records, given as segment and number; None for an unreadable one."""
        try:
            records = self._segments.records(places)
        except UnreadableBody, StoreDamaged:
            if len(places) == 1:
                return {places[0][1]: None}
            return {number: self._texts_in_segments([(segment, number)])[number] for segment, number in places}
        texts: dict[int, _Texts | None] = {}
        for _, number in places:
            if (record := records.get(number)) is not None:
                caller, callee, *rest = record.fields.values
                groups = zip(GROUPS.items(), (caller, callee, b"\n".join(rest)), strict=True)
                texts[number] = {name: text for (name, group), text in groups if not record.fields.erased & group}
            else:
                # Its key is missing, unless it was erased entirely or never had a private part.
                remains = self._segments.remains_of(number)
                texts[number] = {} if remains and (all(remains.erasures) or not any(remains.erasures)) else None
        return texts


def batches_to_read(numbers: Iterable[int]) -> Iterator[list[int]]:
    """Divide ascending record numbers into batches, and pause after each so that other threads get the vault's lock."""
    for _, neighbours in groupby(numbers, lambda number: number // SEARCH_SPAN):
        while batch := list(islice(neighbours, SEARCH_RECORDS)):
            yield batch
            time.sleep(SEARCH_PAUSE_S)


def _add_to_search(
    search: MentionSearch, number: int, texts: dict[str, bytes], finder: MentionFinder, *, is_deferred: bool
) -> None:
    """Add a record to a search, if it contains the party. texts: its fields, by group."""
    mentions = {name: finder.find(text) for name, text in texts.items()}
    others = b"\n".join(text for name, text in texts.items() if name not in SIDES)
    mentions |= {side: Mention.YES for side in SIDES if finder.is_other_reading(texts.get(side, b""), others)}
    parties = [texts[side].decode("utf-8", "surrogateescape") for side in SIDES if mentions.get(side) is Mention.YES]
    # An extension of the number is another person.
    spellings = [party for party in parties if ";ext=" not in party]
    if not any(mentions.values()) or (parties and not spellings):
        return
    search.found.append(number)
    if is_deferred:
        search.deferred += 1
    elif spellings:
        search.spellings.update(spellings)
    elif Mention.YES in mentions.values():
        search.other_records.append(number)
    else:
        search.national += 1
