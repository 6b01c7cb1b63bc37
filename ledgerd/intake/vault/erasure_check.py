"""Checks that erased data is gone: the private fields, and the keys that could decrypt them.

A key is reported if no segment or row needs it. The check changes nothing.

Source: docs/operate/privacy.md, "Verify an erasure".
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from ledger import merkle
from ledger.errors import StoreDamaged
from ledgerd.base.runtime.copies.sqlite_copies import read_sqlite
from ledgerd.intake.cdr.mentions import Mention, MentionFinder
from ledgerd.intake.vault.encoding.record_blocks import read_rows, rows_after
from ledgerd.intake.vault.old_rows.stored_record import HAS_PRIVATE_DATA_SQL, SIDES, decrypt_record, read_row
from ledgerd.intake.vault.private_parts import GROUPS, UnreadableBody
from ledgerd.intake.vault.schema import TX_ID_SQL
from ledgerd.intake.vault.segments.reader import SegmentReader
from ledgerd.intake.vault.vault_files import VaultFiles

SEARCH_RECORDS: Final = 200
"""Number of records that a search reads at once, while no call can be recorded."""
SEARCH_PAUSE_S: Final = 0.002

_Texts = dict[str, bytes]
"""The fields of a record that were not erased, by group."""


@dataclass(slots=True)
class MentionSearch:
    """The records that contain a party in any private field, by their numbers."""

    last: int = 0
    """The last record that was read."""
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


@dataclass(frozen=True, slots=True)
class MonthRemains:
    """The data that an erasure should have deleted from a month, but did not."""

    period: str
    records: int
    """Number of erased records of which some data still exists."""
    keys: int
    """Number of keys that no record needs."""


@dataclass(frozen=True, slots=True)
class CommitmentAfterErasure:
    """A partly erased record's commitment, computed from the hashes that the vault still has of its fields."""

    tx_id: bytes
    index: int
    root: bytes


class ErasureCheck:
    """Checks the erasures of one vault."""

    def __init__(self, files: VaultFiles, segments: SegmentReader) -> None:
        self._files = files
        self._segments = segments

    def remaining_data(self) -> list[MonthRemains]:
        """Return the data that should be erased but is not, for each month with erasures, the oldest first.

        Raises StoreError.
        """
        query = "SELECT month FROM erased UNION SELECT what FROM shredding WHERE kind = 'period' ORDER BY 1"
        with self._files.lock, self._files.converted_errors():
            return [self._remaining_data_of(period) for (period,) in self._files.db.execute(query).fetchall()]

    def _remaining_data_of(self, period: str) -> MonthRemains:
        db = self._files.db
        self._files.fill_chosen_table(period)
        query = f"""SELECT COUNT(*) FROM record AS r WHERE r.number IN (SELECT number FROM chosen)
            AND {HAS_PRIVATE_DATA_SQL}
            AND r.number <= (SELECT coalesce(max(up_to), 0) FROM shredding WHERE what = ? AND state = 'done')
            AND r.number NOT IN (SELECT number FROM kept_back)"""  # noqa: S608 - names only
        (records,) = db.execute(query, (period,)).fetchone()
        query = """SELECT coalesce(sum(p.records), 0) FROM segment AS s JOIN piece AS p ON p.segment = s.number
            WHERE s.period = ? AND s.key_name IS NULL"""
        records += db.execute(query, (period,)).fetchone()[0]
        # A temporary table, because a month may have more keys than fit into memory.
        db.execute("CREATE TEMP TABLE IF NOT EXISTS key_name (name BLOB)")
        with self._files.transaction():
            db.execute("DELETE FROM key_name")
            db.executemany("INSERT INTO key_name VALUES (?)", zip(self._files.key_file(period).names()))
        used = [f"EXCEPT SELECT {side} FROM record WHERE number IN (SELECT number FROM chosen)" for side in SIDES]  # noqa: S608 - names only
        used.append("EXCEPT SELECT key_name FROM segment WHERE key_file = ?")
        query = f"SELECT COUNT(*) FROM (SELECT name FROM key_name {' '.join(used)})"  # noqa: S608 - names only
        (keys,) = db.execute(query, (period,)).fetchone()
        return MonthRemains(period, records, keys)

    def find_mentions(self, finder: MentionFinder, earlier: MentionSearch | None = None) -> MentionSearch:
        """Search the private fields of all records.

        earlier: a search for the same party; only its findings and newer records are read. Raises StoreError.
        """
        search = MentionSearch(last=earlier.last if earlier else 0)
        found = earlier.found if earlier else []
        for start in range(0, len(found), SEARCH_RECORDS):
            self._search(finder, search, found[start : start + SEARCH_RECORDS])
        while finder.is_searchable and (numbers := self._numbers_after(search.last)):
            self._search(finder, search, numbers)
            search.last = numbers[-1]
            time.sleep(SEARCH_PAUSE_S)
        return search

    def _numbers_after(self, number: int) -> list[int]:
        """Return the numbers of the next records that may have private data."""
        query = f"SELECT number FROM record AS r WHERE number > ? AND {HAS_PRIVATE_DATA_SQL} ORDER BY number LIMIT ?"  # noqa: S608 - names only
        db = self._files.db
        with self._files.lock, self._files.converted_errors():
            old = [own for (own,) in db.execute(query, (number, SEARCH_RECORDS))]
            # Retention erases the oldest months, whose records need not be read.
            (first,) = db.execute("SELECT min(first) FROM piece").fetchone()
            new = [row.number for row in rows_after(db, max(number, first - 1), SEARCH_RECORDS)] if first else []
        return sorted(old + new)[:SEARCH_RECORDS]

    def _search(self, finder: MentionFinder, search: MentionSearch, numbers: list[int]) -> None:
        """Add those of some records to a search that contain the party."""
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
                    deferred.update(own for (own,) in db.execute(query, (segment, rows[0].number, rows[-1].number)))
        for number, by_group in sorted(texts.items()):
            if by_group is None:
                search.unreadable += 1
                search.found.append(number)
            else:
                _add_to_search(search, number, by_group, finder, is_deferred=number in deferred)

    def _texts_of_row(self, number: int) -> _Texts | None:
        try:
            groups = decrypt_record(self._files, read_row(self._files, number)).groups
        except (UnreadableBody, StoreDamaged):
            return None
        return {name: b"\n".join(field.value for field in group) for name, group in groups.items()}

    def _texts_in_segments(self, places: list[tuple[int, int]]) -> dict[int, _Texts | None]:
        """Return the fields of records, given as segment and number; None for an unreadable one."""
        try:
            records = self._segments.records(places)
        except (UnreadableBody, StoreDamaged):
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

    def count_erased_mentions_in(self, database: Path) -> int:
        """Return how many rows that were erased for mentioning a party are whole in a copy of the database.

        Their keys are those of other persons, and still exist. A segment's key does not; see
        ``count_erased_keys_in``. Raises StoreError, sqlite3.Error.
        """
        erased = """SELECT number, record_key FROM record WHERE rest_body IS NULL AND rest_shredding IS NOT NULL
            AND caller_body IS NOT NULL AND callee_body IS NOT NULL"""
        whole = "SELECT 1 FROM record WHERE number = ? AND record_key = ? AND rest_body IS NOT NULL"
        with self._files.lock, self._files.converted_errors():
            records = self._files.db.execute(erased).fetchall()
        with read_sqlite(database) as copy:
            return sum(copy.execute(whole, record).fetchone() is not None for record in records)

    def is_own(self, database: Path) -> bool:
        """Return whether a vault's database was made with this vault's secret. Raises StoreError, sqlite3.Error."""
        query = "SELECT value FROM vault WHERE name = 'member'"
        with self._files.lock, self._files.converted_errors():
            own = self._files.db.execute(query).fetchone()
        with read_sqlite(database) as copy:
            return bool(copy.execute(query).fetchone() == own)

    def count_erased_keys_in(self, folder: Path) -> dict[Path, int]:
        """Return how many keys that this vault has erased are still in each key file of the backups in ``folder``.

        Key files without such keys, and those of other vaults, are left out. Raises StoreError.
        """
        found = {}
        for path in sorted(folder.rglob("keys-*.jsonl")):
            with self._files.lock:
                count = self._files.key_file(path.name[5:-6]).count_erased_keys_in_copy(path)
            if count:
                found[path] = count
        return found

    def commitments(self, limit: int) -> Iterator[CommitmentAfterErasure]:
        """Yield the commitments of partly erased records, the latest first, to compare them with the chain.

        They are computed from the hashes that the vault still has. limit: the greatest number of records.
        """
        query = f"""SELECT number, {TX_ID_SQL}, tx_index, leaves FROM record AS r
            WHERE leaves IS NOT NULL AND tx_id IS NOT NULL ORDER BY number DESC LIMIT ?"""  # noqa: S608 - names only
        db = self._files.db
        with self._files.lock, self._files.converted_errors():
            rows = db.execute(query, (limit,)).fetchall()
            query = "SELECT number, leaves FROM record_remains WHERE leaves IS NOT NULL ORDER BY number DESC LIMIT ?"
            remains = dict(db.execute(query, (limit,)))
            for row in read_rows(db, remains):
                tx_ids = db.execute("SELECT id FROM tx WHERE number = ?", (row.tx_id,))
                rows += [(row.number, tx_id, row.tx_index, remains[row.number]) for (tx_id,) in tx_ids]
        for _, tx_id, index, leaves in sorted(rows, reverse=True)[:limit]:
            yield CommitmentAfterErasure(
                tx_id, index, merkle.root([leaves[at : at + 32] for at in range(0, len(leaves), 32)])
            )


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
