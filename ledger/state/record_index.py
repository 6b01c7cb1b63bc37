"""Finds duplicate records: an index of the record keys that have counted, by the minute of the call's setup.

The store has the keys of the final chain in one row for each block and minute. Minutes in use are kept in memory as
sets. Each block that is not final yet has an overlay of its own, so that a branch sees only what its own ancestors
counted. Python hashes byte strings with a secret of the process, so nobody can choose record keys that collide.

Source: docs/protocol.md, "Record identity".
"""

from __future__ import annotations

import struct
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet

from ledger.batch_crypto import sorted_row
from ledger.errors import StoreDamaged
from ledger.storage.store import KeySpace, Store, record_keys_key

RESIDENT_KEYS_MAX = 200_000
"""Most record keys in memory that belong to minutes not in use: about 20 MB."""
IN_USE_BLOCKS = 2
"""A minute is in use if at most this many blocks have become final since its record keys were last read.

With live traffic, each block needs the keys of the same quarter of an hour: to read them from disk each time would cost
a node more than all its checks.
"""
IN_USE_KEYS_MAX = 2_000_000
"""Most record keys to hold in memory in all: about 200 MB, a quarter of an hour at 2,000 calls a second."""
RESIDENT_MINUTES_MAX = 50_000
"""Most minutes to hold in memory: somebody may report calls of scattered times, and most minutes are then empty."""
RESIDENT_MINUTES_MIN = 3
"""Minutes that always stay in memory: one and its neighbours, however many calls they hold."""
KEY_BYTES = 16
_LOCATION = KeySpace.LOCATION.value
ABSENT_IDS_MAX = 65_536
"""Ids to remember of transactions that are in no final block: each is looked up several times before it is in one."""


def split_keys(row: bytes) -> tuple[bytes, ...]:
    """Split a row of joined record keys into single keys of KEY_BYTES each."""
    return struct.unpack(f"{KEY_BYTES}s" * (len(row) // KEY_BYTES), row)


class Overlay:
    """The record keys, by minute of setup, and the transaction ids of one block that is not final yet."""

    __slots__ = ("_rows", "found_by", "minutes", "tx_ids")

    def __init__(self) -> None:
        self.minutes: dict[int, set[bytes]] = {}
        self.tx_ids: set[bytes] = set()
        self._rows: dict[int, bytes] | None = None
        self.found_by: dict[tuple[bytes, bytes], bytes] = {}
        """Rows by which transactions are found later, by the prefix of their keys and the id of the transaction."""

    def add(self, minute: int, keys: AbstractSet[bytes]) -> None:
        """Add record keys of calls that were set up in ``minute``."""
        if keys:
            self.minutes.setdefault(minute, set()).update(keys)
            self._rows = None

    def rows(self) -> Mapping[int, bytes]:
        """Return the joined record keys of each minute, ascending; cached, since sorting is slow."""
        if self._rows is None:
            self._rows = {minute: sorted_row(keys) for minute, keys in sorted(self.minutes.items())}
        return self._rows


class RecordIndex:
    """The record keys and transaction ids of the final chain."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._minutes: OrderedDict[int, set[bytes]] = OrderedDict()
        self._resident = 0
        self._final_blocks = 0
        self._asked_at: dict[int, int] = {}
        self._unwritten: dict[bytes, int] = {}
        self._absent: set[bytes] = set()

    def keys_of_minute(self, minute: int) -> AbstractSet[bytes]:
        """Return the record keys of calls set up in ``minute``; the set is valid until ``trim``."""
        keys = self._minutes.get(minute)
        if keys is None:
            keys = self._load_minute(minute)
        else:
            self._minutes.move_to_end(minute)
        self._asked_at[minute] = self._final_blocks
        return keys

    def height_of(self, tx_id: bytes) -> int | None:
        """Return the height of the final block that has the transaction ``tx_id``; None if no final block has it."""
        if tx_id in self._absent:
            return None
        height = self._unwritten.get(tx_id)
        if height is not None:
            return height
        row = self._store.get(_LOCATION + tx_id)
        if row is not None:
            return int.from_bytes(row)
        if len(self._absent) >= ABSENT_IDS_MAX:
            self._absent.clear()
        self._absent.add(tx_id)
        return None

    def add(self, height: int, overlay: Overlay) -> list[tuple[bytes, bytes | None]]:
        """Add the record keys and transaction ids of a block that became final; return the rows to write to the store.

        The keys stay in memory, even beyond the memory limits, until ``trim`` is called after that write.
        """
        suffix = height.to_bytes(8)
        rows: list[tuple[bytes, bytes | None]] = []
        for minute, row in overlay.rows().items():
            keys = overlay.minutes[minute]
            held = self._minutes.get(minute)
            if held is None:
                held = self._load_minute(minute)
                self._asked_at[minute] = self._final_blocks
            before = len(held)
            held |= keys
            self._resident += len(held) - before
            rows.append((record_keys_key(minute, suffix), row))
        self._absent -= overlay.tx_ids
        for tx_id in overlay.tx_ids:
            self._unwritten[tx_id] = height
            rows.append((_LOCATION + tx_id, suffix))
        rows += [(prefix + suffix + tx_id, row) for (prefix, tx_id), row in overlay.found_by.items()]
        self._final_blocks += 1
        return rows

    def trim(self) -> None:
        """Evict record keys from memory down to the limits; call this once the rows returned by ``add`` are on disk."""
        self._unwritten.clear()
        while len(self._minutes) > RESIDENT_MINUTES_MIN and self._must_evict_keys():
            minute, keys = self._minutes.popitem(last=False)
            del self._asked_at[minute]
            self._resident -= len(keys)

    def _must_evict_keys(self) -> bool:
        """Return whether the record keys of the least recently read minute must be evicted from memory."""
        if self._resident > IN_USE_KEYS_MAX or len(self._minutes) > RESIDENT_MINUTES_MAX:
            return True
        oldest = next(iter(self._minutes))
        return self._resident > RESIDENT_KEYS_MAX and self._final_blocks - self._asked_at[oldest] > IN_USE_BLOCKS

    def _load_minute(self, minute: int) -> set[bytes]:
        keys: set[bytes] = set()
        for _, row in self._store.scan(record_keys_key(minute), record_keys_key(minute + 1)):
            if len(row) % KEY_BYTES:
                raise StoreDamaged(
                    "a row of record keys is cut",
                    where=f"minute {minute}",
                    expected=f"a multiple of {KEY_BYTES} bytes",
                    actual=len(row),
                    hint="Move the data directory away and let the node sync from its peers",
                )
            keys.update(split_keys(row))
        self._minutes[minute] = keys
        self._resident += len(keys)
        return keys


class RecordsOnBranch:
    """Tells which records and transactions a branch already has, including the block that is being built."""

    def __init__(self, index: RecordIndex, overlays: Sequence[Overlay]) -> None:
        self._index = index
        self._overlays = [*overlays, Overlay()]
        self._below: dict[int, list[AbstractSet[bytes]]] = {}
        """For each minute, the sets of record keys in all earlier blocks, without the block being built."""

    @property
    def overlay(self) -> Overlay:
        """Return the record keys and transaction ids of the block being built."""
        return self._overlays[-1]

    def key_sets(self, minute: int) -> list[AbstractSet[bytes]]:
        """Return sets that together have the record keys of all calls on the branch that were set up in ``minute``."""
        below = self._below.get(minute)
        if below is None:
            below = self._sets_below(minute)
        own = self._overlays[-1].minutes.get(minute)
        return below if own is None else [own, *below]

    def has_any(self, minute: int, keys: AbstractSet[bytes]) -> bool:
        """Return whether the branch already has one of these record keys, for a call that was set up in ``minute``."""
        own = self._overlays[-1].minutes.get(minute)
        if own is not None and not keys.isdisjoint(own):
            return True
        below = self._below.get(minute)
        if below is None:
            below = self._sets_below(minute)
        for layer in below:  # noqa: SIM110 - asked for each transaction, and twice as fast
            if not keys.isdisjoint(layer):
                return True
        return False

    def unknown_keys(self, minute: int, keys: frozenset[bytes]) -> frozenset[bytes]:
        """Return those of ``keys`` that the branch does not have for a call that was set up in ``minute``."""
        for layer in self.key_sets(minute):
            keys -= keys.intersection(layer)
        return keys

    def _sets_below(self, minute: int) -> list[AbstractSet[bytes]]:
        below: list[AbstractSet[bytes]] = [o.minutes[minute] for o in self._overlays[:-1] if minute in o.minutes]
        below.append(self._index.keys_of_minute(minute))
        self._below[minute] = below
        return below

    def has_transaction(self, tx_id: bytes) -> bool:
        """Return whether a block of the branch already has the transaction ``tx_id``."""
        return self.has_any_transaction({tx_id})

    def has_any_transaction(self, tx_ids: AbstractSet[bytes]) -> bool:
        """Return whether a block of the branch already has at least one of these transactions."""
        return not all(overlay.tx_ids.isdisjoint(tx_ids) for overlay in self._overlays) or any(
            self._index.height_of(tx_id) is not None for tx_id in tx_ids
        )

    def unfinal_transactions(self) -> set[bytes]:
        """Return the ids of all transactions in the branch's blocks that are not final, with the block being built."""
        return set().union(*(overlay.tx_ids for overlay in self._overlays))
