"""Reads single records from their transactions, for a page whose records are spread over the table.

To return one record, DuckDB decodes every column of its row group. A transaction is read much faster.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple

from ledger.cdr import read_record
from ledger.storage.store import Store
from ledgerd.base.schemas.records import FoundRecord
from ledgerd.node.api.records.columns import BLOCK_BITS
from ledgerd.node.api.records.rows import RowList, add_rows
from ledgerd.node.core.monitoring.lean_records import decode_transaction

READ_BYTES_MAX: Final = 16_000_000
"""The most that is read for one page, in equal shares for its transactions. Beyond this, the table is faster."""


class Place(NamedTuple):
    """The columns of the table that a record's transaction cannot supply, or that lead to it."""

    position: int
    tx_id: str
    tx_index: int
    counts: bool | None


PLACE_SQL: Final = 'position, tx_id, "index", counts'


def read_scattered(store: Store, places: Iterable[Place]) -> dict[int, FoundRecord]:
    """Return records by position, except those whose transaction is large, damaged or only in the archive."""
    by_transaction = defaultdict[bytes, list[Place]](list)
    for place in places:
        by_transaction[bytes.fromhex(place.tx_id)].append(place)
    records = dict[int, FoundRecord]()
    for read in store.body_readers(by_transaction, READ_BYTES_MAX // max(len(by_transaction), 1)):
        for tx_id, body in read().items():
            transaction = decode_transaction(body)
            for place in by_transaction[tx_id]:
                item = transaction.items[place.tx_index]
                records[place.position] = _make_record(place, transaction.envelope.member_id, item)
    return records


def _make_record(place: Place, member_id: str, item: bytes) -> FoundRecord:
    rows = RowList()
    add_rows(rows, [read_record(item)], place.tx_index, place.tx_id, member_id, void_bitmap=b"", position=0)
    ((_, tx_id, index, _, *fields),) = rows.rows
    # See ``COLUMNS`` for the values of ``counts``.
    record = FoundRecord(place.position >> BLOCK_BITS, tx_id, index, place.counts is not False, *fields)
    record.is_user_record = place.counts is None
    return record
