"""Encodes the records of blocks as CSV files, from which DuckDB adds them to its table much faster than one by one."""

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from ledger.block import BodyItem
from ledger.cdr import read_records
from ledger.codec import VERSION_MAX
from ledger.compiled import load_compiled
from ledger.errors import EncodingError, StoreDamaged
from ledger.transaction import Kind
from ledgerd.base.tables.sql import render_sql
from ledgerd.node.api.records.columns import BLOCK_BITS, COLUMNS
from ledgerd.node.api.records.rows import Row, RowList, add_rows
from ledgerd.node.core.monitoring.lean_records import decode_transaction

ROW_BATCH_SIZE: Final = 250
"""Number of rows that are made before other threads can run. It takes a quarter of a millisecond, or two uncompiled."""
BUFFER_BYTES: Final = 1_000_000
"""DuckDB reads this much at a time. Its default of 32 MB leaves no memory for the records of a large block."""

_TYPES: Final = ", ".join(f"'{name}': '{kind}'" for name, kind in COLUMNS.items())


def read_rows_sql(path: Path) -> str:
    """Return the SQL expression that reads a file with rows from ``encode_rows``.

    The expression contains the path itself: if the path were a parameter, DuckDB would plan the query twice. The
    connections have one thread, for which DuckDB's parallel reader is slower.
    """
    return render_sql(t"""read_csv({path}, auto_detect = false, header = false, quote = '"', nullstr = '',
        allow_quoted_nulls = false, buffer_size = {BUFFER_BYTES}, parallel = false, columns = {{{_TYPES:sql}}})""")


def encode_rows(height: int, items: Iterable[BodyItem], transactions: Iterable[bytes | None]) -> Iterator[bytes]:
    """Yield the rows of a block's records as CSV, some at a time. Raises StoreDamaged."""
    position = height << BLOCK_BITS
    unpaused_rows = 0
    for item, raw in zip(items, transactions, strict=True):
        member_id, encoded = _open_transaction(raw, item)
        for first in range(0, len(encoded), ROW_BATCH_SIZE):
            batch = encoded[first : first + ROW_BATCH_SIZE]
            yield _encode_batch(batch, first, member_id, item, position)
            unpaused_rows += len(batch)
            if unpaused_rows >= ROW_BATCH_SIZE:
                # Release Python's lock, for which the event loop may be waiting: it would wait another 5 ms.
                time.sleep(0)
                unpaused_rows = 0
        position += len(encoded)


def transaction_rows(raw: bytes, item: BodyItem, position: int) -> list[Row]:
    """Return a table row for each record of an encoded transaction. Raises StoreDamaged.

    item: the transaction's entry in its block. position: the position of the first record.
    """
    member_id, encoded = _open_transaction(raw, item)
    return _make_rows(encoded, 0, member_id, item, position) if encoded else []


def _open_transaction(raw: bytes | None, item: BodyItem) -> tuple[str, list[bytes]]:
    """Return the member of a transaction and its encoded records, of which other kinds have none."""
    if raw is None:
        raise StoreDamaged("a final transaction is missing", where=f"transaction {item.tx_id.hex()}")
    try:
        transaction = decode_transaction(raw)
    except msgspec.MsgspecError as error:
        raise _unreadable(item, error) from None
    return transaction.envelope.member_id, transaction.items if transaction.envelope.kind == Kind.RECORDS else []


def _encode_batch(encoded: list[bytes], first: int, member_id: str, item: BodyItem, position: int) -> bytes:
    """Return the rows of a transaction's records from the index ``first`` on, as CSV."""
    if (views := load_compiled("views")) is not None:
        with suppress(views.Unreadable, OverflowError):
            records = views.read_views(encoded, VERSION_MAX)
            writer = load_compiled("csv_writer").CsvWriter()
            load_compiled("rows").add_rows(
                writer,
                records,
                first,
                tx_id=item.tx_id.hex(),
                member_id=member_id,
                void_bitmap=item.void_bitmap,
                position=position,
            )
            csv: bytes = writer.to_csv()
            return csv
    rows = _make_rows(encoded, first, member_id, item, position)
    # No value contains a bracket or comma.
    return msgspec.json.encode(rows)[2:-2].replace(b"],[", b"\n").replace(b",null", b",") + b"\n"


def _make_rows(encoded: list[bytes], first: int, member_id: str, item: BodyItem, position: int) -> list[Row]:
    try:
        records = read_records(encoded)
    except EncodingError as error:
        raise _unreadable(item, error) from None
    rows = RowList()
    add_rows(
        rows,
        records,
        first,
        tx_id=item.tx_id.hex(),
        member_id=member_id,
        void_bitmap=item.void_bitmap,
        position=position,
    )
    return rows.rows


def _unreadable(item: BodyItem, error: Exception) -> StoreDamaged:
    return StoreDamaged(f"cannot be read: {error}", where=f"transaction {item.tx_id.hex()}")
