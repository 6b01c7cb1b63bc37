"""Chooses the pending transactions that have spread far enough to be sealed. Does no I/O.

Nobody can vote for a block before it has all of the block's transactions. A producer that sealed its own import at once
would make every member wait for its link. So a producer seals what a quorum has stored.

It cannot always know that: ``Stored`` is not forwarded, and a peer may refuse a pending transaction that it would
accept in a block. It therefore also seals a transaction that all connected producers have. And unless a producer that
lacks a transaction is working through a backlog, it seals a few short ones at once, and any other after a delay.

A block of thousands of ids is bulk itself. A producer whose links are all full leaves most of them to the next one.

This is the producer's own choice. No node checks it, so it changes no rule of validity.

Source: docs/spec/consensus.md, "Pending transactions".
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet

from p2p import limits
from p2p.inventory_entries import InventoryEntry


class SealFilter:
    """Admits transactions to one block.

    entries: those of the inventory.
    producers: the keys of the connected producers.
    catching_up: the keys of those among them that are working through a backlog.
    is_own_link_full: whether the links to all of several producers are full.
    unconfirmed_bytes: how much may be sealed without waiting for confirmations.
    connected_ms: when a peer last connected.
    """

    def __init__(
        self,
        entries: Mapping[bytes, InventoryEntry],
        *,
        producers: AbstractSet[bytes],
        catching_up: AbstractSet[bytes],
        is_own_link_full: bool,
        unconfirmed_bytes: int,
        connected_ms: int,
        now_ms: int,
    ) -> None:
        self._entries = entries
        self._producers = producers
        self._catching_up = catching_up
        self._is_own_link_full = is_own_link_full
        self._admitted = 0
        self._connected_ms = connected_ms
        self._now_ms = now_ms
        self._unconfirmed_room = unconfirmed_bytes

    def admits(self, tx_id: bytes, size: int) -> bool:
        """Return whether the block may have a transaction of ``size`` bytes. Call it once for each, in order."""
        entry = self._entries.get(tx_id)
        if entry is None:
            return True
        is_block_large = self._is_own_link_full and self._admitted >= limits.SEAL_FULL_LINK_TRANSACTIONS_MAX
        # Only for a while, because the links of the other producers may be full too.
        if is_block_large and self._now_ms - entry.confirmed_ms < limits.SEAL_WAIT_MS:
            return False
        is_admitted = self._has_spread(entry, size)
        self._admitted += is_admitted
        return is_admitted

    def _has_spread(self, entry: InventoryEntry, size: int) -> bool:
        if entry.accepted or self._producers <= entry.stored_by:
            return True
        # An outage does not count as waiting: after it, the whole backlog would be overdue at once.
        waited_ms = self._now_ms - max(entry.held_ms, self._connected_ms)
        if not self._catching_up <= entry.stored_by:
            return waited_ms >= limits.SEAL_WAIT_MS_MAX
        if waited_ms >= limits.SEAL_WAIT_MS:
            return True
        if size > self._unconfirmed_room:
            return False
        self._unconfirmed_room -= size
        return True
