"""Finds a member's calls that count twice, because ``other_minutes`` could not stop their second record.

The keys are read an hour at a time, newest first, and each is compared with those of its own and the next hour.

Source: docs/connect/agent.md, "What delivery promises".
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple

from ledger.cdr import record_keys_of_calls
from ledger.codec import decode_noncanonical
from ledger.errors import ArchiveUnavailable
from ledger.state.record_pages import KEY_BYTES, split_keys
from ledger.storage.store import Store
from ledger.transaction import Transaction
from ledger.util.time_units import MINUTE_MS
from ledgerd.base.schemas.records import CountedTwice, RepeatedCall
from ledgerd.node.core.key_rows import KeyRow, read_key_rows, read_transaction_ids
from ledgerd.node.core.other_minutes import own_records

KEYS_MAX: Final = 1_000_000
"""A search ends after this many keys, which take about half a second."""
BLOCKS_MAX: Final = 200
"""It also ends after it has read this many blocks."""
_HOUR_MINUTES: Final = 60


class _OwnRecord(NamedTuple):
    place: str
    is_answered: bool


def find_counted_twice(store: Store, member_id: str, from_ms: int, until_ms: int) -> CountedTwice:
    """Search the calls that were set up in an interval, or its latest part. Raises StoreError."""

    @lru_cache(maxsize=4)
    def records_at(height: int) -> dict[tuple[bytes, int], _OwnRecord]:
        return _read_own_records(store, member_id, height)

    search = _KeySearch(store, from_ms // MINUTE_MS, until_ms // MINUTE_MS + 1)
    calls = []
    for key, rows in search.find_keys_in_two_minutes():
        first, second = (records_at(row.height).get((key, row.minute)) for row in rows)
        # An answered call after a failed attempt is a further record.
        if first is not None and second is not None and first.is_answered == second.is_answered:
            calls.append(RepeatedCall(record_key=key.hex(), records=[first.place, second.place]))
        if records_at.cache_info().misses >= BLOCKS_MAX:
            break
    return CountedTwice(calls=calls, from_ms=search.from_minute * MINUTE_MS)


class _KeySearch:
    """Walks back through the minutes. All from ``from_minute`` on have been searched."""

    def __init__(self, store: Store, first_minute: int, end_minute: int) -> None:
        self._store = store
        self._first_minute = max(first_minute, 0)
        self.from_minute = end_minute

    def find_keys_in_two_minutes(self) -> Iterator[tuple[bytes, tuple[KeyRow, KeyRow]]]:
        count = 0
        next_hour: dict[bytes, KeyRow] = {}
        while self.from_minute > self._first_minute:
            minutes = range(max(self.from_minute - _HOUR_MINUTES, self._first_minute), self.from_minute)
            hour: dict[bytes, KeyRow] = {}
            for row in read_key_rows(self._store, minutes):
                keys = dict.fromkeys(split_keys(row.keys), row)
                yield from ((key, (hour[key], row)) for key in keys.keys() & hour.keys())
                yield from ((key, (row, next_hour[key])) for key in keys.keys() & next_hour.keys())
                hour |= keys
                count += len(row.keys) // KEY_BYTES
                if count >= KEYS_MAX:
                    return
            next_hour = hour
            self.from_minute = minutes.start


def _read_own_records(store: Store, member_id: str, height: int) -> dict[tuple[bytes, int], _OwnRecord]:
    """Return a member's records in a block, by key and minute. Of several, the first is the one that counts."""
    records: dict[tuple[bytes, int], _OwnRecord] = {}
    with suppress(ArchiveUnavailable):
        for tx_id in read_transaction_ids(store, height):
            raw = store.body(tx_id)
            calls = own_records(decode_noncanonical(raw, Transaction), member_id) if raw else []
            keys = record_keys_of_calls(member_id, [(call.call_commitment, call.leg) for call in calls])
            for index, (record, key) in enumerate(zip(calls, keys, strict=True)):
                name = key, record.setup_ms // MINUTE_MS
                records.setdefault(name, _OwnRecord(f"{tx_id.hex()}/{index}", bool(record.answer_ms)))
    return records
