"""Encodes the records of blocks as CSV files, from which DuckDB adds them to its table much faster than one by one."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from ledger.block import BodyItem
from ledger.errors import StoreDamaged
from ledger.genesis import VERSION_NEWEST
from ledger.rules import record_checks_in_c
from ledger.rules.user_records import USER_RECORD_PREFIX
from ledgerd.base.tables.sql import quote_sql
from ledgerd.node.api.records.columns import BLOCK_BITS, COLUMNS, NATIVE_NAMES, transaction_rows

ROW_BATCH_SIZE: Final = 100
"""Number of rows that Python encodes before other threads can run. It takes a third of a millisecond."""
GROUP_BYTES: Final = 50_000
"""Size of the transactions whose rows are encoded before other threads can run, unless Python has to encode more."""
BUFFER_BYTES: Final = 1_000_000
"""DuckDB reads this much at a time. Its default of 32 MB leaves no memory for the records of a large block."""

_TYPES: Final = ", ".join(f"'{name}': '{kind}'" for name, kind in COLUMNS.items())


def read_rows_sql(path: Path) -> str:
    """Return the SQL expression that reads a file with rows from ``encode_rows``.

    The expression contains the path itself: if the path were a parameter, DuckDB would plan the query twice.
    """
    return f"""read_csv({quote_sql(path)}, auto_detect = false, header = false, quote = '"', nullstr = '',
        allow_quoted_nulls = false, buffer_size = {BUFFER_BYTES}, columns = {{{_TYPES}}})"""


def encode_rows(height: int, items: Iterable[BodyItem], transactions: Iterable[bytes | None]) -> Iterator[bytes]:
    """Yield the rows of a block's records as CSV, some at a time. Raises StoreDamaged."""
    plan = _native_plan()
    position = height << BLOCK_BITS
    for group in _split(zip(items, transactions, strict=True)):
        # The C module does not know users' records, and leaves a transaction that it is not given to Python.
        raws = [None if raw is None or USER_RECORD_PREFIX in raw else raw for _, raw in group]
        ids = [item.tx_id for item, _ in group]
        bitmaps = [item.void_bitmap for item, _ in group]
        index = 0
        while index < len(group):
            if plan is not None:
                rows, index, position = record_checks_in_c.encode_csv_rows(
                    plan, NATIVE_NAMES, raws, ids, bitmaps, begin=index, position=position
                )
                yield rows
            for item, raw in group[index : index + 1]:
                for rows in _encode_transaction(raw, item, position):
                    yield rows
                    position += rows.count(b"\n")
                index += 1
        # Release Python's lock, for which the event loop may be waiting: it would wait another 5 ms.
        time.sleep(0)


def _split(pairs: Iterable[tuple[BodyItem, bytes | None]]) -> Iterator[list[tuple[BodyItem, bytes | None]]]:
    """Yield transactions in groups of about GROUP_BYTES."""
    group = []
    size = 0
    for pair in pairs:
        group.append(pair)
        size += len(pair[1] or b"")
        if size >= GROUP_BYTES:
            yield group
            group = []
            size = 0
    if group:
        yield group


def _encode_transaction(raw: bytes | None, item: BodyItem, position: int) -> Iterator[bytes]:
    """Yield the rows of a transaction's records as CSV, some at a time, without the C module. Raises StoreDamaged."""
    where = f"transaction {item.tx_id.hex()}"
    if raw is None:
        raise StoreDamaged("a final transaction is missing", where=where)
    try:
        rows = transaction_rows(raw, item, position)
        while chunk := list(islice(rows, ROW_BATCH_SIZE)):
            # No value contains a bracket or comma.
            yield msgspec.json.encode(chunk)[2:-2].replace(b"],[", b"\n").replace(b",null", b",") + b"\n"
            if len(chunk) == ROW_BATCH_SIZE:
                time.sleep(0)
    except msgspec.MsgspecError as error:
        raise StoreDamaged(f"cannot be read: {error}", where=where) from None


@cache
def _native_plan() -> record_checks_in_c.Plan | None:
    """Return the plan by which the C module decodes records, without checking any rules; None without a C module."""
    return record_checks_in_c.compile_rules_for_c({}, (), version=VERSION_NEWEST)
