"""Sends stored transactions to peers: pushes this node's own, announces those of others, and answers requests.

A transaction is pushed only while the link has room for it. Otherwise the peer gets its id, and requests it when it is
ready, from whichever node is quickest. So no more than about a second of data ever waits for a slow link, and a node
with a slow link need not send every transaction to every peer itself. Does no I/O.

Source: docs/spec/protocol.md, "Peering".
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from ledger.storage.store import read_if_available
from p2p import limits
from p2p.inventory_entries import InventoryEntry, Peer, chunks
from p2p.links import LinkOf
from p2p.messages import Announce, GetTransactions, Message, MissingType, NotFound, Stored, Transactions
from p2p.peer_scores import PeerId


class _Announcement(NamedTuple):
    due_ms: int
    tx_id: bytes


class TransactionSender:
    """Tells peers about the transactions on this node's disk. Messages are added to ``sends``.

    peers, entries: those of the inventory, which keeps them up to date.
    is_connected: returns whether a peer is known to have a direct connection to the node with a key.
    """

    def __init__(
        self,
        peers: Mapping[PeerId, Peer],
        entries: Mapping[bytes, InventoryEntry],
        *,
        read_transaction: Callable[[bytes], bytes | None],
        link_of: LinkOf,
        is_connected: Callable[[PeerId, bytes], bool],
    ) -> None:
        self.sends: list[tuple[PeerId, Message]] = []
        self._peers = peers
        self._entries = entries
        self._read_transaction = read_transaction
        self._link_of = link_of
        self._is_connected = is_connected
        self._announcements: list[_Announcement] = []
        self._announce_at_ms: int | None = None
        self._unreported: list[bytes] = []
        """Transactions from peers that are on disk, and are not yet in a ``Stored`` message."""
        self._report_at_ms: int | None = None
        self._reported_ms = -limits.BUNDLE_DELAY_MS

    def answer(self, message: GetTransactions, peer: Peer) -> None:
        """Send as many of the requested transactions as the link takes in a second, and the ids of missing ones."""
        missing: list[bytes] = []
        raws: list[bytes] = []
        room = min(self._link_of(peer.peer_id).burst_bytes, limits.TRANSACTIONS_BYTES_MAX)
        for tx_id in message.tx_ids:
            raw = read_if_available(self._read_transaction, tx_id)
            if raw is None:
                missing.append(tx_id)
                continue
            room -= len(raw)
            if raws and room < 0:
                break
            raws.append(raw)
            if (entry := self._entries.get(tx_id)) is not None:
                entry.holders |= peer.bit
        if missing:
            self.sends.append((peer.peer_id, NotFound(MissingType.TRANSACTION, missing)))
        if raws:
            self.sends.append((peer.peer_id, Transactions(raws)))

    def push(self, raws: Mapping[bytes, bytes]) -> None:
        """Send this node's own new transactions, given by id, to every peer that lacks them and has room for them."""
        # Peers that get the same transactions get the same objects, which the transport encodes only once.
        messages: dict[tuple[bytes, ...], list[Transactions]] = {}
        for peer in self._peers.values():
            pushed: set[bytes] = set()
            for ids in self._choose_pushes(raws, peer):
                if ids not in messages:
                    messages[ids] = list(_bundles([raws[tx_id] for tx_id in ids]))
                self.sends += [(peer.peer_id, message) for message in messages[ids]]
                pushed.update(ids)
            # The peer takes a push as proof that the transaction is stored here.
            unreported = [tx_id for tx_id in raws if tx_id not in pushed]
            self.sends += [(peer.peer_id, Stored(ids)) for ids in chunks(unreported)]

    def _choose_pushes(self, raws: Mapping[bytes, bytes], peer: Peer) -> tuple[tuple[bytes, ...], tuple[bytes, ...]]:
        """Return the ids that fit into the room of a peer's link, and those of short transactions that go anyway.

        The short ones overtake the backlog, so that live and emergency calls do not wait for an import.
        """
        link = self._link_of(peer.peer_id)
        room = link.burst_bytes - link.queued_bytes
        short_room = limits.SHORT_BYTES_MAX // 2 - link.short_bytes
        fitting: list[bytes] = []
        overtaking: list[bytes] = []
        for tx_id, raw in raws.items():
            # The entry is missing if it has been evicted from the inventory.
            entry = self._entries.get(tx_id)
            if entry is not None and entry.holders & peer.bit:
                continue
            if room > 0:
                room -= len(raw)
                fitting.append(tx_id)
            elif len(raw) <= short_room:
                short_room -= len(raw)
                overtaking.append(tx_id)
            else:
                continue
            if entry is not None:
                entry.holders |= peer.bit
        return tuple(fitting), tuple(overtaking)

    def report_stored(self, tx_ids: Sequence[bytes], *, now_ms: int) -> None:
        """Tell all peers that transactions from other nodes are on disk; announce them where they may be missing."""
        if not tx_ids:
            return
        self._announcements += [_Announcement(now_ms + limits.ANNOUNCE_DELAY_MS, tx_id) for tx_id in tx_ids]
        if self._announce_at_ms is None:
            self._announce_at_ms = now_ms + limits.ANNOUNCE_DELAY_MS + limits.BUNDLE_DELAY_MS
        self._unreported += tx_ids
        if self._report_at_ms is None:
            # Under low load the ids are sent at once, and under high load in batches.
            self._report_at_ms = max(now_ms, self._reported_ms + limits.BUNDLE_DELAY_MS)
            if self._report_at_ms == now_ms:
                self._flush_stored(now_ms)

    def next_timer_ms(self) -> int | None:
        """Return when ``handle_timer`` is due; None if there is nothing to wait for."""
        return min((at for at in (self._announce_at_ms, self._report_at_ms) if at is not None), default=None)

    def handle_timer(self, *, now_ms: int) -> None:
        """Send the collected ids that are due."""
        if self._report_at_ms is not None and now_ms >= self._report_at_ms:
            self._flush_stored(now_ms)
        if self._announce_at_ms is not None and now_ms >= self._announce_at_ms:
            self._flush_announcements(now_ms)

    def _flush_announcements(self, now_ms: int) -> None:
        """Announce transactions to the peers that neither have them nor are connected to the node that sent them."""
        due = [tx_id for due_ms, tx_id in self._announcements if due_ms <= now_ms]
        self._announcements = self._announcements[len(due) :]
        self._announce_at_ms = now_ms + limits.BUNDLE_DELAY_MS if self._announcements else None
        everybody = sum(peer.bit for peer in self._peers.values())
        entries = [
            (tx_id, entry)
            for tx_id in due
            if (entry := self._entries.get(tx_id)) is not None and entry.holders & everybody != everybody
        ]
        for peer in self._peers.values():
            lacking = [
                tx_id
                for tx_id, entry in entries
                if not entry.holders & peer.bit and not self._is_connected(peer.peer_id, entry.source)
            ]
            self.sends += [(peer.peer_id, Announce(ids)) for ids in chunks(lacking)]

    def _flush_stored(self, now_ms: int) -> None:
        for ids in chunks(self._unreported):
            message = Stored(ids)
            self.sends += [(peer_id, message) for peer_id in self._peers]
        self._unreported = []
        self._report_at_ms = None
        self._reported_ms = now_ms


def _bundles(raws: list[bytes]) -> Iterator[Transactions]:
    """Yield messages of limited size with these encoded transactions."""
    bundle: list[bytes] = []
    room = limits.TRANSACTIONS_BYTES_MAX
    for raw in raws:
        if bundle and (len(raw) > room or len(bundle) == limits.TRANSACTIONS_MAX):
            yield Transactions(bundle)
            bundle = []
            room = limits.TRANSACTIONS_BYTES_MAX
        bundle.append(raw)
        room -= len(raw)
    if bundle:
        yield Transactions(bundle)
