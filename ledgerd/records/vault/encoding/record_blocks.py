"""Stores what is not encrypted of the records in segments: their keys, positions on the chain, and routes.

A row of SQLite would double their size, so each row of the table ``record_block`` has up to BLOCK_RECORDS records::

    4 bytes    CRC-32 of the keys and values
    1 byte     the number of records
    16 bytes   for each: its record key
    the rest   their other values, column by column, in MessagePack and compressed with Zstandard

Functions that write need an open transaction. A damaged block raises the same error as a damaged page.

Source: docs/adr/0057.
"""

import sqlite3
import struct
from collections.abc import Iterable, Mapping
from compression import zstd
from functools import lru_cache
from itertools import groupby, islice
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from ledger.cdr import RECORD_KEY_BYTES

BLOCK_RECORDS: Final = 64
"""A block is about a fourteenth of a page, so little of a page stays empty."""

_HEAD: Final = struct.Struct("!IB")
_KEY: Final = struct.Struct(f"{RECORD_KEY_BYTES}s")


class RecordRow(NamedTuple):
    """A record in a segment."""

    number: int
    """From the same sequence as the numbers of old rows."""
    record_key: bytes
    segment: int
    tx_id: int | None
    """A number in the table ``tx``; None until the ledger has the record on disk."""
    tx_index: int | None
    route_list: int | None
    post_dial_ms: int | None


class DamagedBlock(sqlite3.DatabaseError):
    """A block fails its checksum."""

    sqlite_errorname = "SQLITE_CORRUPT"


def read_rows(db: sqlite3.Connection, numbers: Iterable[int]) -> list[RecordRow]:
    """Return those of some records that exist, in the order of their numbers."""
    rows = []
    for block, own in groupby(sorted(set(numbers)), lambda number: number // BLOCK_RECORDS):
        stored = _read_block(db, block)
        rows += [stored[number] for number in own if number in stored]
    return rows


def find_rows(db: sqlite3.Connection, records: Iterable[tuple[int, bytes]]) -> list[RecordRow]:
    """Return the records that have one of some pairs of number and record key, in the order of their numbers."""
    wanted = set(records)
    return [row for row in read_rows(db, [number for number, _ in wanted]) if row[:2] in wanted]


def rows_after(db: sqlite3.Connection, number: int, limit: int) -> list[RecordRow]:
    """Return the ``limit`` oldest records after a number, oldest first."""
    query = "SELECT number, data FROM record_block WHERE number >= ? ORDER BY number LIMIT 1"
    rows = list[RecordRow]()
    block = number // BLOCK_RECORDS
    while len(rows) < limit and (stored := db.execute(query, (block,)).fetchone()):
        rows += [row for row in _decode(*stored).values() if row.number > number]
        block = stored[0] + 1
    return rows[:limit]


def rows_before(db: sqlite3.Connection, number: int, limit: int) -> list[RecordRow]:
    """Return the ``limit`` newest records before a number, newest first."""
    query = "SELECT number, data FROM record_block WHERE number <= ? ORDER BY number DESC LIMIT 1"
    rows = list[RecordRow]()
    block = number // BLOCK_RECORDS
    while len(rows) < limit and (stored := db.execute(query, (block,)).fetchone()):
        rows += [row for row in _decode(*stored).values() if row.number < number][::-1]
        block = stored[0] - 1
    return rows[:limit]


def rows_without_position(db: sqlite3.Connection, limit: int) -> list[RecordRow]:
    """Return at most ``limit`` records whose position on the chain is not stored yet."""
    blocks = db.execute("SELECT number, data FROM record_block WHERE has_unplaced LIMIT ?", (limit,)).fetchall()
    return list(islice((row for block in blocks for row in _decode(*block).values() if row.tx_id is None), limit))


def write_rows(db: sqlite3.Connection, rows: Iterable[RecordRow]) -> None:
    """Add or replace records, given in the order of their numbers."""
    for block, own in groupby(rows, lambda row: row.number // BLOCK_RECORDS):
        _write_block(db, block, {**_read_block(db, block), **{row.number: row for row in own}}.values())


def delete_rows(db: sqlite3.Connection, numbers: set[int]) -> None:
    """Delete records."""
    for block in {number // BLOCK_RECORDS for number in numbers}:
        _write_block(db, block, [row for row in _read_block(db, block).values() if row.number not in numbers])


def _read_block(db: sqlite3.Connection, block: int) -> Mapping[int, RecordRow]:
    stored = db.execute("SELECT data FROM record_block WHERE number = ?", (block,)).fetchone()
    return {} if stored is None else _decode(block, stored[0])


def _write_block(db: sqlite3.Connection, block: int, rows: Iterable[RecordRow]) -> None:
    if not (ordered := sorted(rows)):
        db.execute("DELETE FROM record_block WHERE number = ?", (block,))
        return
    numbers, keys, segments, tx_ids, tx_indexes, *routes = zip(*ordered, strict=True)
    if set(map(len, keys)) != {RECORD_KEY_BYTES}:
        raise ValueError("invalid record key")
    # Numbers and indexes mostly rise by one, so they are stored as differences that stay the same.
    gaps = [number - at for at, number in enumerate(numbers, block * BLOCK_RECORDS)]
    offsets = [None if index is None else index - at for at, index in enumerate(tx_indexes)]
    data = b"".join(keys) + zstd.compress(msgspec.msgpack.encode([gaps, segments, tx_ids, offsets, *routes]), 1)
    head = _HEAD.pack(crc32(data, block + len(keys)), len(keys))
    db.execute("INSERT OR REPLACE INTO record_block VALUES (?, ?, ?)", (block, None in tx_ids, head + data))


@lru_cache(maxsize=8)
def _decode(block: int, stored: bytes) -> Mapping[int, RecordRow]:
    """Return the records of a block by number, in ascending order. Raises DamagedBlock."""
    if not isinstance(stored, bytes) or len(stored) < _HEAD.size:
        raise DamagedBlock(block)
    checksum, count = _HEAD.unpack_from(stored)
    data = stored[_HEAD.size :]
    if crc32(data, block + count) != checksum:
        raise DamagedBlock(block)
    keys = [key for (key,) in _KEY.iter_unpack(data[: count * RECORD_KEY_BYTES])]
    gaps, segments, tx_ids, offsets, *routes = msgspec.msgpack.decode(zstd.decompress(data[count * RECORD_KEY_BYTES :]))
    numbers = [at + gap for at, gap in enumerate(gaps, block * BLOCK_RECORDS)]
    tx_indexes = [None if offset is None else offset + at for at, offset in enumerate(offsets)]
    rows = map(RecordRow._make, zip(numbers, keys, segments, tx_ids, tx_indexes, *routes, strict=True))
    return dict(zip(numbers, rows, strict=True))
