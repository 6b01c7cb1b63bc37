"""Finds the records of a member whose calls it has recorded already, with a setup in another minute.

The ledger compares record keys only within a minute, and at its edges. One CDR of a call may have its ringing time and
another not, so a second node or agent, or a restored one, could have the call count twice. Nodes must agree on what
counts, so this check is no rule of the chain: a node applies it to what its own member submits. Two records that are
submitted at the same moment to different nodes still get through.

Source: docs/connect/agent.md, "What delivery promises".
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from typing import Final

from consensus.engine import Engine
from consensus.rows import read_block, read_final_id
from ledger.cdr import CallRecord, read_records, record_keys_of_calls
from ledger.codec import decode_noncanonical
from ledger.errors import ArchiveUnavailable
from ledger.state.record_pages import has_key
from ledger.storage.store import Store, record_keys_key
from ledger.transaction import Kind, Transaction
from ledger.util.time_units import MINUTE_MS

RINGING_MS_MAX: Final = 3 * MINUTE_MS
"""How long a call may ring: the default of SIP's timer C."""
PENDING_SEARCHED_MAX: Final = 500
"""How many of the latest transactions that are not final are searched. Older ones exist only during an outage."""
OTHER_SETUP: Final = "another agent or node has recorded this call and leg with another setup time"
_HEIGHT_BYTES: Final = 8
_LAST_INDEXED_MS: Final = (1 << 31) * MINUTE_MS


class OtherMinutes:
    """Searches the chain and the pool for one request. Use it in the event loop, and do not keep it."""

    def __init__(self, engine: Engine, store: Store, member_id: str) -> None:
        self._engine = engine
        self._store = store
        self._member_id = member_id
        self._pending = defaultdict[int, list[tuple[bytes, frozenset[bytes]]]](list)
        """By minute, each pending transaction's ID and keys."""
        for tx in deque(engine.pool, PENDING_SEARCHED_MAX):
            for group in tx.minutes if tx.envelope.member_id == member_id else ():
                self._pending[group.minute].append((tx.tx_id, group.keys))
        self._answered: dict[bytes, set[tuple[bytes, int]]] = {}
        """By transaction, the key and the minute of each answered call."""

    def find_repeats(self, records: Sequence[CallRecord]) -> list[int]:
        """Return the indexes of the records that would make a call count twice, ascending. Raises StoreError."""
        keys = self._keys_of(records)
        wanted = defaultdict[int, set[bytes]](set)
        for record, key in zip(records, keys, strict=True):
            for minute in _other_minutes(record):
                wanted[minute].add(key)
        minutes_by_key = defaultdict[bytes, set[int]](set)
        for minute, candidates in wanted.items():
            for key in self._known_in(minute, candidates):
                minutes_by_key[key].add(minute)
        return [
            index
            for index, (record, key) in enumerate(zip(records, keys, strict=True))
            if key in minutes_by_key and self._is_repeat(record, key, minutes_by_key[key])
        ]

    def _keys_of(self, records: Sequence[CallRecord]) -> list[bytes]:
        return record_keys_of_calls(self._member_id, [(record.call_commitment, record.leg) for record in records])

    def _known_in(self, minute: int, keys: set[bytes]) -> set[bytes]:
        pending = (keys & group for _, group in self._pending.get(minute, ()))
        return set(self._engine.index.find(minute, keys)).union(*pending)

    def _is_repeat(self, record: CallRecord, key: bytes, known_minutes: set[int]) -> bool:
        minutes = known_minutes.intersection(_other_minutes(record))
        # In its own minute, the chain itself makes it void.
        if not minutes or self._known_in(record.setup_ms // MINUTE_MS, {key}):
            return False
        # An answered call after a failed attempt is a further record. In doubt, a call is rather recorded than lost.
        return not record.answer_ms or any(self._was_answered(key, minute) for minute in minutes)

    def _was_answered(self, key: bytes, minute: int) -> bool:
        """Return whether the record with a key in a minute is known to be that of an answered call."""
        tx_ids = [tx_id for tx_id, keys in self._pending.get(minute, ()) if key in keys]
        try:
            return any((key, minute) in self._answered_in(tx_id) for tx_id in tx_ids or self._final_with(key, minute))
        except ArchiveUnavailable:
            return False

    def _final_with(self, key: bytes, minute: int) -> list[bytes]:
        """Return the transactions of the final block that has counted a key; none if this node lacks the block."""
        rows = self._store.scan(record_keys_key(minute), record_keys_key(minute + 1))
        heights = [int.from_bytes(name[-_HEIGHT_BYTES:]) for name, row in rows if has_key(row, key)]
        block_id = read_final_id(self._store, heights[0]) if heights else None
        block = read_block(self._store, block_id) if block_id is not None else None
        return [item.tx_id for item in block.body] if block is not None else []

    def _answered_in(self, tx_id: bytes) -> set[tuple[bytes, int]]:
        if tx_id not in self._answered:
            raw = self._store.body(tx_id)
            records = own_records(decode_noncanonical(raw, Transaction), self._member_id) if raw else []
            answered = [record for record in records if record.answer_ms]
            minutes = [record.setup_ms // MINUTE_MS for record in answered]
            self._answered[tx_id] = set(zip(self._keys_of(answered), minutes, strict=True))
        return self._answered[tx_id]


def own_records(transaction: Transaction, member_id: str) -> list[CallRecord]:
    """Return the records of a transaction, if it is a member's. Raises EncodingError."""
    is_own = transaction.envelope.member_id == member_id and transaction.envelope.kind is Kind.RECORDS
    return read_records(transaction.items) if is_own else []


def _other_minutes(record: CallRecord) -> list[int]:
    """Return the other minutes in which another CDR of a call may have its setup."""
    first_ms = max((record.answer_ms or record.setup_ms) - RINGING_MS_MAX, 0)
    # The record has not been validated yet.
    last_ms = min(record.answer_ms or record.setup_ms + RINGING_MS_MAX, _LAST_INDEXED_MS)
    own = record.setup_ms // MINUTE_MS
    return [minute for minute in range(first_ms // MINUTE_MS, last_ms // MINUTE_MS + 1) if minute != own]
