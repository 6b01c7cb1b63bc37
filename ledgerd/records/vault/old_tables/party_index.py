"""An index of records by caller or callee and month, which is cheaper to update than an SQLite index.

A record has no phone numbers of caller and callee in clear text, but the *key names* of both: the names of the keys
that encrypt them, see ``key_lines``. They are random, so nobody can connect them with a phone number once its key is
erased.

An SQLite index would cost more than the rest of a record, because each new entry changes a page of its own. Here, each
commit appends the key names in its records. After 65,536 records, these entries are sorted into a *span*, with a row
for each first byte of a key name. A search reads one small row of each span, and all entries since the last span::

    party          for each commit since the last span: its months, and the first bytes of its key names
    party_span     for each span: its first and last record, and its months
    party_bucket   for each span and first byte of a key name: the next three bytes of each such name, and its record

Source: docs/operate/privacy.md, "The vault".
"""

import sqlite3
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Final, NamedTuple

from ledgerd.records.vault.damaged_tables import rename_tables
from ledgerd.records.vault.old_tables import party_index_merging

SPAN_RECORDS: Final = 65_536
"""Minimum number of records in a span. Sorting them takes 30 ms."""
REBUILT_ROW_RECORDS: Final = 1_000
"""Number of records in a row of ``party``, if the row is rebuilt from existing records."""
STEP_RECORDS: Final = 100_000
"""Number of records that one commit adds while the index is rebuilt."""

_BUCKETS: Final = party_index_merging.BUCKETS
_MARK_BYTES: Final = 3
_PREFIX_BYTES: Final = 1 + _MARK_BYTES
"""Number of a key name's first bytes that are in the index. A search compares the full name in the record itself."""
_PARTY_BYTES: Final = 2 * _PREFIX_BYTES
_NOBODY: Final = bytes(_PREFIX_BYTES)
_PREFIXES: Final = struct.Struct("!B3sB3s")
"""The first bytes of the key names of caller and callee: one byte selects the bucket, three are stored in it."""
_PLACE_BYTES: Final = party_index_merging.PLACE_BYTES
_ENTRY_BYTES: Final = party_index_merging.ENTRY_BYTES

SCHEMA: Final = (
    """CREATE TABLE party (
        last INTEGER PRIMARY KEY,   -- number of a record
        periods TEXT NOT NULL,      -- the months that these calls are of, with a space between
        subjects BLOB NOT NULL      -- begins of caller and callee, 4 bytes each, of it and those before; zeros: nobody
    )""",
    """CREATE TABLE party_span (
        last INTEGER PRIMARY KEY,   -- number of a record
        first INTEGER NOT NULL,
        periods TEXT NOT NULL
    )""",
    """CREATE TABLE party_bucket (
        number INTEGER PRIMARY KEY, -- 256 times the last of the span, and the first byte of the names
        entries BLOB NOT NULL       -- the next three bytes of each, and its record's number less the span's first
    )""",
    *party_index_merging.SCHEMA,
)


Parties = tuple[str, bytes, bytes]
"""The month of a record, and the key names of its caller and callee; empty if a party is unknown."""
PartyName = tuple[str, bytes]
"""A month, and the key name of a party in that month."""


def add_parties(db: sqlite3.Connection, parties: Sequence[Parties], last: int) -> None:
    """Add new records to the index, in the transaction that stores them.

    parties: month, caller and callee of each record. last: the number of the last record; the records have consecutive
    numbers.
    """
    subjects = b"".join([one[:_PREFIX_BYTES] or _NOBODY for _, caller, callee in parties for one in (caller, callee)])
    periods = " ".join({period for period, _, _ in parties})
    db.execute("INSERT INTO party VALUES (?, ?, ?)", (last, periods, subjects))
    if sort_newest_entries(db):
        party_index_merging.merge_spans(db)


def sort_newest_entries(db: sqlite3.Connection) -> bool:
    """Sort the newest entries into a span, a sorted part of the index, in an open transaction.

    Returns False if there are fewer than SPAN_RECORDS.
    """
    query = "SELECT last + 1 - length(subjects) / ?, (SELECT max(last) FROM party) FROM party ORDER BY last LIMIT 1"
    first, newest = db.execute(query, (_PARTY_BYTES,)).fetchone() or (1, 0)
    if newest < first or newest - first + 1 < SPAN_RECORDS:
        return False
    buckets: list[list[bytes]] = [[] for _ in range(_BUCKETS)]
    add = [bucket.append for bucket in buckets]
    months: set[str] = set()
    last = 0
    for last, subjects, periods in db.execute("SELECT last, subjects, periods FROM party ORDER BY last"):
        months.update(periods.split())
        start = last + 1 - len(subjects) // _PARTY_BYTES - first
        for at, (caller, caller_mark, callee, callee_mark) in enumerate(_PREFIXES.iter_unpack(subjects), start):
            place = at.to_bytes(_PLACE_BYTES)
            add[caller](caller_mark + place)
            add[callee](callee_mark + place)
        if last - first + 1 >= SPAN_RECORDS:
            break
    # Leave out the entries for missing parties, which are zeros: nobody searches for them.
    buckets[0] = [entry for entry in buckets[0] if not entry.startswith(bytes(_MARK_BYTES))]
    rows = [(last * _BUCKETS + number, b"".join(entries)) for number, entries in enumerate(buckets)]
    db.executemany("INSERT INTO party_bucket VALUES (?, ?)", rows)
    db.execute("INSERT INTO party_span VALUES (?, ?, ?)", (last, first, " ".join(sorted(months))))
    db.execute("DELETE FROM party WHERE last <= ?", (last,))
    return True


def fill_chosen_table(db: sqlite3.Connection, names_or_month: Sequence[PartyName] | str) -> None:
    """Fill the table ``chosen`` with the numbers of all records of a caller or callee, or of a month.

    names_or_month: the names of the party's keys, or the month. Raises ValueError if a part of a span is missing.
    """
    db.execute("CREATE TEMP TABLE IF NOT EXISTS chosen (number INTEGER PRIMARY KEY)")
    db.execute("DELETE FROM chosen")
    if isinstance(names_or_month, str):
        db.execute(
            """INSERT INTO chosen SELECT r.number FROM (
                SELECT first, last, periods FROM party_run WHERE merged = ?3
                UNION ALL SELECT first, last, periods FROM party_span
                UNION ALL SELECT last + 1 - length(subjects) / ?1, last, periods FROM party
            ) AS p JOIN record AS r ON r.number BETWEEN p.first AND p.last
            WHERE instr(p.periods, ?2) AND r.period = ?2""",
            (_PARTY_BYTES, names_or_month, _BUCKETS),
        )
        return
    same = "period = ? AND ? IN (caller, callee)"
    for name in names_or_month:
        if name[1].startswith(_NOBODY):
            # The name begins like that of a missing party (one in billions), so it is not in spans: search all records.
            db.execute(f"INSERT OR IGNORE INTO chosen SELECT number FROM record WHERE {same}", name)  # noqa: S608
            continue
        insert = f"INSERT OR IGNORE INTO chosen SELECT number FROM record WHERE number = ? AND {same}"  # noqa: S608
        db.executemany(insert, [(number, *name) for number in _record_numbers_of(db, name)])


class _Bucket(NamedTuple):
    """A row of the index: the entries for all key names that begin with the same bits.

    The entries are of one span, or of one run, which is sixteen merged spans.
    """

    table: str
    number: int
    first: int
    """Number of the first record in its span."""
    entries: bytes


def _record_numbers_of(db: sqlite3.Connection, name: PartyName) -> Iterator[int]:
    """Yield the numbers of records whose caller or callee has this key name; very rarely, also another record.

    Some of the records may be of another month, if they are so new that they are in no span yet.
    """
    period = name[0]
    begin = name[1][:_PREFIX_BYTES]
    for bucket in _buckets_with(db, name):
        for at in _entry_offsets(bucket.entries, begin[1:], _ENTRY_BYTES):
            yield bucket.first + int.from_bytes(bucket.entries[at + _MARK_BYTES : at + _ENTRY_BYTES])
    for first, subjects in _unsorted_commits(db, period):
        for at in _entry_offsets(subjects, begin, _PREFIX_BYTES):
            yield first + at // _PARTY_BYTES


def _unsorted_commits(db: sqlite3.Connection, period: str) -> Iterator[tuple[int, bytes]]:
    """Yield the entries of each commit that is in no span yet and has records of a month.

    For each commit, yields the number of its first record, and the first bytes of the key names of all its records.
    """
    for (last,) in db.execute("SELECT last FROM party WHERE instr(periods, ?) ORDER BY last", (period,)).fetchall():
        (subjects,) = db.execute("SELECT subjects FROM party WHERE last = ?", (last,)).fetchone()
        yield last + 1 - len(subjects) // _PARTY_BYTES, subjects


def _buckets_with(db: sqlite3.Connection, name: PartyName) -> Iterator[_Bucket]:
    """Yield the rows of the index that may contain a key name: one from each span or run with records of its month."""
    period = name[0]
    byte = name[1][0]
    part = name[1][1] >> 4
    runs = db.execute("SELECT last, first, periods FROM party_run WHERE merged > ? ORDER BY last", (byte,)).fetchall()
    spans = db.execute(
        "SELECT last, first, periods FROM party_span WHERE last > ? ORDER BY last", (runs[-1][0] if runs else 0,)
    ).fetchall()
    for table, rows in (("party_run_bucket", runs), ("party_bucket", spans)):
        query = f"SELECT entries FROM {table} WHERE number = ?"  # noqa: S608 - names only
        for last, first, periods in rows:
            if period not in periods:
                continue
            number = last * _BUCKETS + byte
            number = number * party_index_merging.PARTS_PER_BUCKET + part if rows is runs else number
            found = db.execute(query, (number,)).fetchone()
            if found is None:
                raise ValueError(last)
            yield _Bucket(table, number, first, found[0])


def _entry_offsets(data: bytes, prefix: bytes, size: int) -> Iterator[int]:
    """Yield the offset of each entry of ``size`` bytes in ``data`` that begins with ``prefix``."""
    at = data.find(prefix)
    while at >= 0:
        # The same bytes may also occur across two other entries.
        if at % size == 0:
            yield at
        at = data.find(prefix, at + 1)


def delete_key_name(db: sqlite3.Connection, name: PartyName) -> None:
    """Delete the index entries of an erased key name, in an open transaction.

    Otherwise the index would still show which records belonged to the same person.
    """
    begin = name[1][:_PREFIX_BYTES]

    def is_gone(number: int) -> bool:
        row = db.execute("SELECT caller, callee FROM record WHERE number = ?", (number,)).fetchone()
        return row is None or not any(party.startswith(begin) for party in row)

    for bucket in list(_buckets_with(db, name)):
        _filter_bucket(db, bucket, lambda mark, number: mark != begin[1:] or not is_gone(number))
    for first, subjects in _unsorted_commits(db, name[0]):
        left = bytearray(subjects)
        for at in _entry_offsets(subjects, begin, _PREFIX_BYTES):
            if is_gone(first + at // _PARTY_BYTES):
                left[at : at + _PREFIX_BYTES] = _NOBODY
        _update_unsorted(db, first, left)


def delete_month(
    db: sqlite3.Connection,
    period: str,
    transaction: Callable[[], AbstractContextManager[object]],
    pause: Callable[[], None],
) -> None:
    """Delete the index entries of an erased month, one span or run in each commit.

    pause: lets other threads add records. It is called only between complete runs, because merges move other entries.
    """
    for table, buckets, parts, is_complete_sql in (
        ("party_run", "party_run_bucket", party_index_merging.PARTS_PER_BUCKET, f"merged = {_BUCKETS}"),
        ("party_span", "party_bucket", 1, "0"),
    ):
        spans = f"SELECT last, first, {is_complete_sql} FROM {table} WHERE instr(periods, ?) AND last > ? ORDER BY last"  # noqa: S608 - names only
        query = f"SELECT number, entries FROM {buckets} WHERE number BETWEEN ? AND ?"  # noqa: S608 - names only
        last = 0
        while span := db.execute(f"{spans} LIMIT 1", (period, last)).fetchone():
            last, first, is_complete = span
            gone = _records_without_names(db, first, last)
            begin = last * _BUCKETS * parts
            with transaction():
                for number, entries in db.execute(query, (begin, begin + _BUCKETS * parts - 1)).fetchall():
                    _filter_bucket(db, _Bucket(buckets, number, first, entries), partial(_is_kept, gone))
            if is_complete:
                pause()
    with transaction():
        for first, subjects in list(_unsorted_commits(db, period)):
            left = bytearray(subjects)
            for number in _records_without_names(db, first, first + len(subjects) // _PARTY_BYTES - 1):
                at = (number - first) * _PARTY_BYTES
                left[at : at + _PARTY_BYTES] = 2 * _NOBODY
            _update_unsorted(db, first, left)


def _records_without_names(db: sqlite3.Connection, first: int, last: int) -> set[int]:
    query = "SELECT number FROM record WHERE number BETWEEN ? AND ? AND caller = x'' AND callee = x''"
    return {number for (number,) in db.execute(query, (first, last))}


def _is_kept(erased: set[int], _mark: bytes, number: int) -> bool:
    return number not in erased


def _filter_bucket(db: sqlite3.Connection, bucket: _Bucket, is_kept: Callable[[bytes, int], bool]) -> None:
    """Replace a bucket (a row of the index) by one with only the entries for which ``is_kept`` is true."""
    entries = [
        entry
        for (entry,) in struct.iter_unpack(f"{_ENTRY_BYTES}s", bucket.entries)
        if is_kept(entry[:_MARK_BYTES], bucket.first + int.from_bytes(entry[_MARK_BYTES:]))
    ]
    if len(entries) * _ENTRY_BYTES < len(bucket.entries):
        update = f"UPDATE {bucket.table} SET entries = ? WHERE number = ?"  # noqa: S608 - names only
        db.execute(update, (b"".join(entries), bucket.number))


def _update_unsorted(db: sqlite3.Connection, first: int, subjects: bytearray) -> None:
    last = first + len(subjects) // _PARTY_BYTES - 1
    db.execute("UPDATE party SET subjects = ? WHERE last = ?", (bytes(subjects), last))


def recreate_tables(db: sqlite3.Connection) -> None:
    """Replace the tables of this index by empty ones, in an open transaction; ``index_missing_records`` fills them."""
    rename_tables(db, ("party", "party_span", "party_bucket", "party_run", "party_run_bucket"))
    for statement in SCHEMA:
        db.execute(statement)
    db.execute("INSERT OR REPLACE INTO vault VALUES ('unnoted', 1)")


def is_incomplete(db: sqlite3.Connection) -> bool:
    """Return whether records are still missing in the index; ``index_missing_records`` adds them."""
    return db.execute("SELECT 1 FROM vault WHERE name = 'unnoted'").fetchone() is not None


def index_missing_records(db: sqlite3.Connection, transaction: Callable[[], AbstractContextManager[object]]) -> None:
    """Add the missing records to the index, from where the last call stopped."""
    while is_incomplete(db):
        with transaction():
            if not index_some_missing_records(db):
                db.execute("DELETE FROM vault WHERE name = 'unnoted'")
    is_more = True
    while is_more:
        with transaction():
            is_more = sort_newest_entries(db) or party_index_merging.merge_spans(db)


def index_some_missing_records(db: sqlite3.Connection) -> int:
    """Add the next missing records to the index, up to STEP_RECORDS; return how many were added."""
    query = """SELECT coalesce(max(last), 0) FROM
        (SELECT last FROM party UNION ALL SELECT last FROM party_span UNION ALL SELECT last FROM party_run)"""
    (noted,) = db.execute(query).fetchone()
    query = "SELECT number, period, caller, callee FROM record WHERE number > ? ORDER BY number LIMIT ?"
    group: list[Parties] = []
    before = 0
    rows = db.execute(query, (noted, STEP_RECORDS)).fetchall()
    for number, *parties in rows:
        if group and (number != before + 1 or len(group) == REBUILT_ROW_RECORDS):
            add_parties(db, group, before)
            group = []
        group.append((parties[0], parties[1], parties[2]))
        before = number
    if group:
        add_parties(db, group, before)
    return len(rows)
