"""Finds the records in transactions that are not final, without those whose call already counts on the chain."""

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from ledger.cdr import CallRecord, read_records
from ledger.record_summary import record_keys
from ledger.transaction import Kind, Transaction
from ledger.util.time_units import MINUTE_MS

FindFinal = Callable[[int, AbstractSet[bytes]], AbstractSet[bytes]]
"""Returns those record keys that count in a final block, among calls that were set up in a minute."""


class IndexedRecord(NamedTuple):
    """A record, with its index in its transaction and its record key."""

    position: int
    key: bytes
    record: CallRecord


def indexed_records(transaction: Transaction) -> list[IndexedRecord]:
    """Return the records of a transaction; none if it is of another kind."""
    if transaction.envelope.kind is not Kind.RECORDS:
        return []
    records = read_records(transaction.items)
    keys = record_keys(transaction.envelope.member_id, records)
    return [IndexedRecord(index, *pair) for index, pair in enumerate(zip(keys, records, strict=True))]


class UnfinalRecords:
    """Picks the first record of each call from transactions that are not final."""

    def __init__(self, find_final: FindFinal) -> None:
        self._find_final = find_final
        self._seen = set[bytes]()

    def pick(self, transaction: Transaction) -> list[IndexedRecord]:
        """Return the records whose call is neither final nor in an earlier transaction."""
        records = indexed_records(transaction)
        by_minute = dict[int, set[bytes]]()
        for _, key, record in records:
            by_minute.setdefault(record.setup_ms // MINUTE_MS, set()).add(key)
        for minute, keys in by_minute.items():
            self._seen.update(self._find_final(minute, keys))
        picked = []
        for item in records:
            if item.key not in self._seen:
                self._seen.add(item.key)
                picked.append(item)
        return picked
