"""Keeps incomplete blocks from peers until all transactions of a block are stored. Does no I/O.

A block contains only the ids of its transactions. Missing ones may still be pushed; after a short delay they are
requested from the block's sender, then from all peers. A block that stays incomplete is dropped; sync fetches it later
if it is part of the chain.

Source: docs/spec/protocol.md, "Peering".
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable

from ledger.block import Block, SealedHeader, block_id_of, body_root
from ledger.errors import InvalidBlock, PeerError
from ledger.util.caches import drop_oldest
from p2p import limits
from p2p.inventory import Inventory
from p2p.peer_scores import PeerId


class _IncompleteBlock:
    """A block with missing transactions."""

    __slots__ = ("block", "deadline_ms", "missing", "pause_ms", "retry_ms", "sender")

    def __init__(self, block: Block, sender: PeerId, missing: dict[bytes, None], now_ms: int) -> None:
        self.block = block
        self.sender = sender
        self.missing = missing
        """In the order of the block; used as a set."""
        self.pause_ms = limits.BLOCK_RETRY_MS
        self.retry_ms = now_ms + self.pause_ms
        self.deadline_ms = now_ms + limits.BLOCK_WAIT_MS


class BlockAssembler:
    """Waits for the missing transactions of blocks; ``complete`` has the complete blocks and their senders."""

    def __init__(self, inventory: Inventory, *, check_header: Callable[[SealedHeader], bool]) -> None:
        self.complete: list[tuple[Block, PeerId]] = []
        self._inventory = inventory
        self._check_header = check_header
        self._seen: OrderedDict[bytes, set[PeerId]] = OrderedDict()
        self._waiting: OrderedDict[bytes, _IncompleteBlock] = OrderedDict()
        self._waited_for: dict[bytes, set[bytes]] = {}

    def receive(self, block: Block, sender: PeerId, *, now_ms: int) -> bool:
        """Process a block from a peer; return whether it is new. Raises PeerError, InvalidBlock for an invalid one."""
        block_id = block_id_of(block.sealed.header)
        holders = self._seen.get(block_id)
        # [IGNORE] The block has not been seen before.
        if holders is not None:
            holders.add(sender)
            return False
        header = block.sealed.header
        # [REJECT] The body has as many transactions as the header states.
        if header.tx_count != len(block.body):
            raise PeerError("the block body has the wrong length", where="block.body", expected=header.tx_count)
        has_transaction = self._inventory.has_transaction
        missing = {item.tx_id: None for item in block.body if not has_transaction(item.tx_id)}
        if missing:
            # These checks run before an incomplete block takes up memory. The engine runs them for a complete block.
            # [REJECT] The body has the root that the header states.
            if body_root(block.body) != header.tx_root:
                raise InvalidBlock(
                    "the block body does not match its header", where="block.body", expected=header.tx_root
                )
            # [REJECT] The header is signed by its producer.
            # [IGNORE] The producer's key is known here. If not, sync fetches the block later.
            if not self._check_header(block.sealed):
                return False
            # [IGNORE] The sender stays within its limits of incomplete blocks and of their missing transactions.
            waiting = [len(entry.missing) for entry in self._waiting.values() if entry.sender == sender]
            named = sum(waiting) + len(missing)
            if len(waiting) >= limits.BLOCKS_WAITING_PER_PEER_MAX or named > limits.BLOCKS_MISSING_PER_PEER_MAX:
                return False
        self.mark_seen(block_id, sender)
        if missing:
            self._wait(block_id, _IncompleteBlock(block, sender, missing, now_ms), now_ms)
        else:
            self.complete.append((block, sender))
        return True

    def mark_seen(self, block_id: bytes, holder: PeerId | None) -> None:
        """Remember that this node knows a block, so that copies are ignored; ``holder``: a peer that has it too."""
        holders = self._seen.setdefault(block_id, set())
        if holder is not None:
            holders.add(holder)
        drop_oldest(self._seen, limits.BLOCKS_SEEN_MAX)

    def forget(self, block_id: bytes) -> None:
        """Forget a block that was refused or lacks its parent, so that another copy of it is processed."""
        self._seen.pop(block_id, None)
        self._remove(block_id)

    def choose_recipients(self, block_id: bytes, peers: Iterable[PeerId]) -> list[PeerId]:
        """Return the ``peers`` that lack a block, so that it is sent to them; from now on they count as having it."""
        self.mark_seen(block_id, None)
        holders = self._seen[block_id]
        without = [peer for peer in peers if peer not in holders]
        holders.update(without)
        return without

    def peer_down(self, peer: PeerId) -> None:
        """Remove a peer that has disconnected: it no longer counts as having any block."""
        for holders in self._seen.values():
            holders.discard(peer)

    def transactions_stored(self, tx_ids: Iterable[bytes]) -> None:
        """Note transactions that are on disk now; blocks that are complete with them are added to ``complete``."""
        for tx_id in tx_ids:
            for block_id in sorted(self._waited_for.pop(tx_id, ())):
                waiting = self._waiting[block_id]
                waiting.missing.pop(tx_id, None)
                if not waiting.missing:
                    self._remove(block_id)
                    self.complete.append((waiting.block, waiting.sender))

    def next_timer_ms(self) -> int | None:
        """Return when ``handle_timer`` is due; None if there is nothing to wait for."""
        return min((min(w.retry_ms, w.deadline_ms) for w in self._waiting.values()), default=None)

    def handle_timer(self, *, now_ms: int) -> None:
        """Request missing transactions from all peers; drop blocks that waited too long."""
        for block_id, waiting in list(self._waiting.items()):
            if now_ms >= waiting.deadline_ms:
                self.forget(block_id)
            elif now_ms >= waiting.retry_ms:
                # An overloaded node has thousands of transactions to check: it must not request them again and again.
                waiting.pause_ms *= 2
                waiting.retry_ms = now_ms + waiting.pause_ms
                self._inventory.request_missing(waiting.missing, self._inventory.peers, now_ms=now_ms)

    def retry(self, *, now_ms: int) -> None:
        """Request all missing transactions now: some may have been refused, and be valid by now."""
        for waiting in self._waiting.values():
            self._inventory.request_missing(waiting.missing, self._inventory.peers, now_ms=now_ms)

    def _wait(self, block_id: bytes, waiting: _IncompleteBlock, now_ms: int) -> None:
        if len(self._waiting) >= limits.BLOCKS_WAITING_MAX:
            self.forget(next(iter(self._waiting)))
        self._waiting[block_id] = waiting
        for tx_id in waiting.missing:
            self._waited_for.setdefault(tx_id, set()).add(block_id)
        self._inventory.request_missing(
            waiting.missing, [waiting.sender], now_ms=now_ms, delay_ms=limits.BLOCK_PULL_DELAY_MS
        )

    def _remove(self, block_id: bytes) -> None:
        waiting = self._waiting.pop(block_id, None)
        for tx_id in waiting.missing if waiting else ():
            blocks = self._waited_for.get(tx_id, set())
            blocks.discard(block_id)
            if not blocks:
                self._waited_for.pop(tx_id, None)
