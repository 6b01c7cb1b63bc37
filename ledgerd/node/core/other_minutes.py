"""Finds the records of a member whose calls it has recorded already, with a setup in another minute.

The ledger compares record keys only within a minute, and at its edges. One CDR of a call may have its ringing time and
another not, so a second node or agent, or a restored one, could have the call count twice. Nodes must agree on what
counts, so this check is no rule of the chain: a node applies it to what its own member submits. Two records that are
submitted at the same moment to different nodes still get through, and ``counted_twice`` finds them.

A vault recognises a call whatever its times are. A restored one lacks the calls since its backup, so those that
ended before the restore are searched as far as an adapter lets two CDRs of a call differ.

Source: docs/connect/agent.md, "What delivery promises".
"""

from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from collections.abc import Set as AbstractSet
from functools import cached_property
from typing import Final

from consensus.engine import Engine
from ledger.cdr import record_keys_of_calls
from ledger.codec import decode_noncanonical
from ledger.errors import ArchiveUnavailable
from ledger.state.duplicates import RecordIdentity, read_identities
from ledger.state.record_pages import KEY_BYTES, has_key, split_keys
from ledger.state.validation import CheckedTransaction
from ledger.storage.store import Store
from ledger.transaction import Kind, Transaction
from ledger.util.time_units import MINUTE_MS
from ledgerd.cdr.platforms.kamailio.cdr_fields import RINGING_MS_MAX as RESENT_DIFFERENCE_MS_MAX
from ledgerd.node.core.key_rows import read_key_rows, read_transaction_ids

RINGING_MS_MAX: Final = 3 * MINUTE_MS
"""How long a call may ring: the default of SIP's timer C."""
PENDING_SEARCHED_MAX: Final = 500
"""How many of the latest transactions that are not final are searched. Older ones exist only during an outage."""
OTHER_SETUP: Final = "another agent or node has recorded this call and leg with another setup time"
RESENT_KEYS_MAX: Final = 250_000
"""How many of the nearest keys a resent call is compared with. They hold up the event loop for about 30 ms."""
_SCANNED_MINUTES: Final = 10
_LAST_INDEXED_MS: Final = (1 << 31) * MINUTE_MS


class PendingKeyFilter:
    """The record keys of a member's pending transactions, and some that are no longer pending.

    It is kept between requests. Without it, each would go through all pending keys, which slows a busy node further.
    """

    def __init__(self) -> None:
        self._keys: set[bytes] = set()
        self._tx_ids: set[bytes] = set()

    def covering(self, txs: Sequence[CheckedTransaction]) -> AbstractSet[bytes]:
        """Return a set with at least the keys of these transactions. Later calls remove nothing from it."""
        # Keys are not removed one by one, because two transactions may have the same.
        if len(self._keys) > 2 * sum(tx.record_count for tx in txs):
            self._keys = set()
            self._tx_ids = set()
        for tx in txs:
            if tx.tx_id not in self._tx_ids:
                self._keys.update(*(group.keys for group in tx.minutes))
        self._tx_ids = {tx.tx_id for tx in txs}
        return self._keys


class OtherMinutes:
    """Searches the chain and the pool for one request. Use it in the event loop, and do not keep it."""

    def __init__(
        self, engine: Engine, store: Store, member_id: str, *, key_filter: PendingKeyFilter, restored_ms: int
    ) -> None:
        """restored_ms: when the node first ran after a restore; 0 if no CDRs are being resent."""
        self._restored_ms = restored_ms
        self._engine = engine
        self._store = store
        self._member_id = member_id
        latest = deque(engine.pool, PENDING_SEARCHED_MAX)
        self._pending_txs = [tx for tx in latest if tx.envelope.member_id == member_id]
        self._maybe_pending = key_filter.covering(self._pending_txs)
        self._answered: dict[bytes, set[tuple[bytes, int]]] = {}
        """By transaction, the key and the minute of each answered call."""

    @cached_property
    def _pending(self) -> dict[int, list[tuple[bytes, frozenset[bytes]]]]:
        """Return, by minute, each pending transaction's ID and keys."""
        pending = defaultdict[int, list[tuple[bytes, frozenset[bytes]]]](list)
        for tx in self._pending_txs:
            for group in tx.minutes:
                pending[group.minute].append((tx.tx_id, group.keys))
        return pending

    def find_repeats(self, records: Sequence[RecordIdentity]) -> list[int]:
        """Return the indexes of the records that would make a call count twice, ascending. Raises StoreError."""
        keys = self._keys_of(records)
        minutes_by_key = defaultdict[bytes, set[int]](set)
        for minute, candidates in _keys_by_other_minute(records, keys).items():
            for key in self._known_in(minute, candidates):
                minutes_by_key[key].add(minute)
        if self._restored_ms:
            resent = {key: record for record, key in zip(records, keys, strict=True) if self._may_be_resent(record)}
            for key, minute in self._find_resent(resent) if resent else ():
                minutes_by_key[key].add(minute)
        return [
            index
            for index, (record, key) in enumerate(zip(records, keys, strict=True))
            if key in minutes_by_key and self._is_repeat(record, key, minutes_by_key[key])
        ]

    def _may_be_resent(self, record: RecordIdentity) -> bool:
        return record.end_ms < self._restored_ms

    def _find_resent(self, records: dict[bytes, RecordIdentity]) -> Iterator[tuple[bytes, int]]:
        """Yield the minutes that have the keys of these records, as far as a resent CDR can differ."""
        for minute, groups in self._pending.items():
            yield from ((key, minute) for _, keys in groups for key in keys.intersection(records))
        # The ranges of a batch overlap, and each part of them is read once, the nearest first.
        own_parts = {
            (record.answer_ms or record.setup_ms) // MINUTE_MS // _SCANNED_MINUTES for record in records.values()
        }
        reach = RESENT_DIFFERENCE_MS_MAX // MINUTE_MS // _SCANNED_MINUTES + 1
        offsets = sorted(range(-reach, reach + 1), key=abs)
        count = 0
        for part in dict.fromkeys(own + offset for offset in offsets for own in own_parts):
            minutes = range(part * _SCANNED_MINUTES, (part + 1) * _SCANNED_MINUTES)
            is_indexed = minutes.start >= 0 and minutes.stop * MINUTE_MS <= _LAST_INDEXED_MS
            for row in read_key_rows(self._store, minutes) if is_indexed else ():
                yield from ((key, row.minute) for key in records.keys() & split_keys(row.keys))
                count += len(row.keys) // KEY_BYTES
                if count >= RESENT_KEYS_MAX:
                    return

    def _keys_of(self, records: Sequence[RecordIdentity]) -> list[bytes]:
        return record_keys_of_calls(self._member_id, [(record.call_commitment, record.leg) for record in records])

    def _known_in(self, minute: int, keys: set[bytes]) -> set[bytes]:
        known = set(self._engine.index.find(minute, keys))
        if suspects := keys & self._maybe_pending:
            known.update(*(suspects & group for _, group in self._pending.get(minute, ())))
        return known

    def _is_repeat(self, record: RecordIdentity, key: bytes, known_minutes: set[int]) -> bool:
        possible = _minutes_of_call(record, RESENT_DIFFERENCE_MS_MAX if self._may_be_resent(record) else RINGING_MS_MAX)
        minutes = [minute for minute in known_minutes if minute in possible]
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
        heights = [
            row.height for row in read_key_rows(self._store, range(minute, minute + 1)) if has_key(row.keys, key)
        ]
        return read_transaction_ids(self._store, heights[0]) if heights else []

    def _answered_in(self, tx_id: bytes) -> set[tuple[bytes, int]]:
        if tx_id not in self._answered:
            raw = self._store.body(tx_id)
            records = own_records(decode_noncanonical(raw, Transaction), self._member_id) if raw else []
            answered = [record for record in records if record.answer_ms]
            minutes = [record.setup_ms // MINUTE_MS for record in answered]
            self._answered[tx_id] = set(zip(self._keys_of(answered), minutes, strict=True))
        return self._answered[tx_id]


def own_records(transaction: Transaction, member_id: str) -> list[RecordIdentity]:
    """Return the records of a transaction, if it is a member's. Raises EncodingError."""
    is_own = transaction.envelope.member_id == member_id and transaction.envelope.kind is Kind.RECORDS
    return read_identities(transaction.items) if is_own else []


def _keys_by_other_minute(records: Sequence[RecordIdentity], keys: Sequence[bytes]) -> dict[int, set[bytes]]:
    """Return, by minute, the keys of those records whose call may have its setup there in another CDR."""
    # RINGING_MS_MAX is whole minutes, so calls that were set up and answered in the same minutes are searched alike.
    alike = defaultdict[tuple[int, int | None], list[int]](list)
    for index, record in enumerate(records):
        answer_minute = record.answer_ms // MINUTE_MS if record.answer_ms else None
        alike[record.setup_ms // MINUTE_MS, answer_minute].append(index)
    wanted = defaultdict[int, set[bytes]](set)
    for (setup_minute, _), indexes in alike.items():
        group = [keys[index] for index in indexes]
        for minute in _minutes_of_call(records[indexes[0]], RINGING_MS_MAX):
            if minute != setup_minute:
                wanted[minute].update(group)
    return wanted


def _minutes_of_call(record: RecordIdentity, ringing_ms: int) -> range:
    """Return the minutes in which another CDR of a call may have its setup."""
    first_ms = max((record.answer_ms or record.setup_ms) - ringing_ms, 0)
    # The record has not been validated yet.
    last_ms = min(record.answer_ms or record.setup_ms + ringing_ms, _LAST_INDEXED_MS)
    return range(first_ms // MINUTE_MS, last_ms // MINUTE_MS + 1)
