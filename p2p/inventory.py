"""Exchanges pending transactions with peers: pushes new ones, announces ids, and requests missing ones. Does no I/O.

The node that received a transaction from its submitter sends (pushes) it to all peers; other nodes announce only its
id. A node that lacks a transaction requests it from one peer at a time, and has at most one open request to each peer.
An answer may be partial; the rest is requested again, from the same or another peer. ``p2p.limits`` has all limits.

Source: docs/spec/protocol.md, "Peering".
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from heapq import heappop, heappush
from itertools import count

from ledger.storage.store import read_if_available
from ledger.util.caches import drop_oldest
from p2p import limits
from p2p.inventory_entries import (
    InventoryEntry,
    Peer,
    QuorumCounter,
    ReceivedTransaction,
    TransferStage,
    chunks,
    raw_transaction_ids,
)
from p2p.messages import Announce, GetTransactions, Message, MissingType, NotFound, Stored, Transactions
from p2p.peer_scores import PeerId

PULL_ATTEMPTS_MAX = 8
"""Maximum of requests for one transaction; sync or a block may start new ones later."""


class Inventory:
    """The pending transactions that this node and its peers have.

    Results are added to ``sends``, ``received`` and ``accepted``, from where ``Gossip`` takes them.
    """

    def __init__(
        self,
        *,
        own_key_id: bytes,
        is_producer: Callable[[bytes], bool],
        is_quorum: Callable[[AbstractSet[bytes]], bool],
        has_transaction: Callable[[bytes], bool],
        read_transaction: Callable[[bytes], bytes | None],
    ) -> None:
        self.sends: list[tuple[PeerId, Message]] = []
        self.received: list[ReceivedTransaction] = []
        self.accepted: list[bytes] = []
        self._own_key_id = own_key_id
        self._quorums = QuorumCounter(is_producer, is_quorum)
        self._has_transaction = has_transaction
        self._read_transaction = read_transaction
        self._peers: dict[PeerId, Peer] = {}
        self._entries: OrderedDict[bytes, InventoryEntry] = OrderedDict()
        self._unusable: OrderedDict[bytes, int] = OrderedDict()
        self._stale: Counter[bytes] = Counter()
        """By key id of a peer: how many ids of final transactions it announced lately; kept over reconnects."""
        self._stale_until_ms = 0
        self._delayed: list[tuple[int, int, bytes]] = []
        self._sequence = count()
        self._announce: list[tuple[int, bytes]] = []
        self._announce_at_ms: int | None = None
        self._stored_out: list[bytes] = []
        self._stored_at_ms: int | None = None
        self._stored_last_ms = -limits.BUNDLE_DELAY_MS
        self._unchecked_bytes = 0

    # --- Peers --------------------------------------------------------------------------------------------------

    def peer_up(self, peer_id: PeerId, key_id: bytes) -> None:
        """Add a peer that has connected, and send it the ids of stored transactions that are not final."""
        self.peer_down(peer_id)
        taken = sum(peer.bit for peer in self._peers.values())
        self._peers[peer_id] = Peer(peer_id, key_id, (taken + 1) & ~taken)
        held = [
            tx_id for tx_id, entry in self._entries.items() if entry.stage is TransferStage.HELD and not entry.quiet
        ]
        for ids in chunks(held[-limits.PEER_UP_IDS_MAX :]):
            self.sends.append((peer_id, Stored(ids)))

    def peer_down(self, peer_id: PeerId) -> None:
        """Remove a peer that has disconnected; open requests to it go to other peers."""
        peer = self._peers.pop(peer_id, None)
        if peer is None:
            return
        peer.up = False
        for tx_id in list(peer.request):
            self._cancel_request(tx_id, peer)
        for tx_id, entry in list(self._entries.items()):
            entry.holders &= ~peer.bit
            if not entry.holders and entry.stage < TransferStage.CHECKING:
                self._remove_entry(tx_id)

    @property
    def peers(self) -> Iterable[PeerId]:
        """Return the connected peers."""
        return self._peers.keys()

    # --- Messages -----------------------------------------------------------------------------------------------

    def receive_transactions(self, message: Transactions, sender: PeerId, *, now_ms: int) -> bool:
        """Process received transactions; return whether any is new. Raises EncodingError if one is malformed."""
        peer = self._peers[sender]
        # [REJECT] Each is an array of three parts.
        ids = raw_transaction_ids(message.raws)
        fresh = False
        for tx_id, raw in zip(ids, message.raws, strict=True):
            fresh = self._receive_transaction(tx_id, raw, peer, now_ms) or fresh
        if answered := peer.request.keys() & set(ids):
            self._finish_request(peer, answered)
        return fresh

    def _finish_request(self, peer: Peer, answered: set[bytes]) -> None:
        """End an answered request; transactions that are missing in the answer are requested again.

        A peer answers in the order of the request. So transactions after the last received one did not fit into the
        message: they are requested next, and this does not count as a failed attempt.
        """
        asked, peer.request = list(peer.request), {}
        end = max(index for index, tx_id in enumerate(asked, 1) if tx_id in answered)
        for tx_id in asked[:end]:
            if tx_id not in answered:
                self._cancel_request(tx_id, peer)
        for tx_id in reversed(asked[end:]):
            entry = self._entries.get(tx_id)
            if entry is not None and entry.stage is TransferStage.ASKED:
                entry.stage = TransferStage.WANTED
                entry.attempts -= 1
                for holder in self._holders(entry):
                    holder.offers.appendleft(tx_id)
        peer.failures = 0
        # One more than fits: every answer is full, and the remaining ids stay available for other peers.
        most = len(answered) + 1 if end < len(asked) else 2 * peer.request_max
        peer.request_max = min(most, limits.GET_TRANSACTIONS_MAX)

    def _receive_transaction(self, tx_id: bytes, raw: bytes, peer: Peer, now_ms: int) -> bool:
        entry = self._entries.get(tx_id)
        if entry is None:
            # [IGNORE] It is final, or unusable, or the peer announces too many.
            if peer.missing_announced >= limits.OFFERS_PER_PEER_MAX or self._is_useless(tx_id, peer, now_ms):
                return False
            entry = self._add_entry(tx_id, TransferStage.DELAYED, peer)
        entry.holders |= peer.bit
        # [IGNORE] It is stored or being checked already.
        if entry.stage >= TransferStage.CHECKING:
            return False
        # [IGNORE] Too many wait to be checked: requested again later.
        if self._unchecked_bytes + len(raw) > limits.UNCHECKED_BYTES_MAX:
            entry.stage = TransferStage.WANTED
            peer.offers.append(tx_id)
            return False
        self._stop_counting_entry(entry)
        entry.stage = TransferStage.CHECKING
        entry.size = len(raw)
        self._unchecked_bytes += len(raw)
        self.received.append(ReceivedTransaction(raw, peer.peer_id, tx_id, now_ms))
        return True

    def receive_announce(self, message: Announce, sender: PeerId, *, now_ms: int) -> bool:
        """Record that ``sender`` has these transactions; return whether any was unknown."""
        peer = self._peers[sender]
        notes = [self._note_holder(tx_id, peer, now_ms, 0) for tx_id in message.tx_ids]
        return any(notes)

    def receive_stored(self, message: Stored, sender: PeerId, *, now_ms: int) -> bool:
        """Record that ``sender`` has stored these transactions, and can send them; return whether anything was new."""
        peer = self._peers[sender]
        counts = self._quorums.set_sender(peer.key_id)
        fresh = False
        for tx_id in message.tx_ids:
            entry = self._entries.get(tx_id)
            if entry is not None and entry.stage is TransferStage.HELD:
                entry.holders |= peer.bit
            else:
                fresh = self._note_holder(tx_id, peer, now_ms, limits.STORED_PULL_DELAY_MS) or fresh
                entry = self._entries.get(tx_id)
            if counts and entry is not None and peer.key_id not in entry.stored_by:
                fresh = True
                self._count_storing_producer(tx_id, entry)
        return fresh

    def receive_not_found(self, ids: Iterable[bytes], sender: PeerId) -> None:
        """Request transactions from other peers, because ``sender`` does not have them."""
        peer = self._peers[sender]
        for tx_id in ids:
            # [IGNORE] It was not requested.
            if tx_id in peer.request:
                self._cancel_request(tx_id, peer, has_it=False)

    def answer(self, message: GetTransactions, sender: PeerId) -> None:
        """Send requested transactions, as many as fit into one message, and the ids of missing ones."""
        peer = self._peers[sender]
        missing: list[bytes] = []
        raws: list[bytes] = []
        room = limits.TRANSACTIONS_BYTES_MAX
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
            self.sends.append((sender, NotFound(MissingType.TRANSACTION, missing)))
        if raws:
            self.sends.append((sender, Transactions(raws)))

    # --- Reports of the driver --------------------------------------------------------------------------------------

    def request_missing(
        self, tx_ids: Iterable[bytes], holders: Iterable[PeerId], *, now_ms: int, delay_ms: int = 0, quiet: bool = False
    ) -> None:
        """Request transactions from ``holders`` if they are missing; ``quiet``: do not announce them afterwards."""
        peers = [self._peers[peer_id] for peer_id in holders if peer_id in self._peers]
        for tx_id in tx_ids:
            entry = self._entries.get(tx_id)
            if entry is None:
                entry = self._add_entry(tx_id, TransferStage.DELAYED, None)
                entry.quiet = quiet
            entry.needed = True
            if entry.stage >= TransferStage.CHECKING:
                continue
            for peer in peers:
                if not entry.holders & peer.bit:
                    entry.holders |= peer.bit
                    if entry.stage is TransferStage.WANTED:
                        peer.offers.append(tx_id)
            if entry.stage is TransferStage.DELAYED:
                self._schedule_request(tx_id, entry, now_ms, delay_ms)

    def transactions_stored(
        self, tx_ids: Sequence[bytes], *, own: bool, now_ms: int, raws: Sequence[bytes] = ()
    ) -> None:
        """Note transactions that are on disk now, and report them to peers.

        own: whether they were submitted to this node. Then the whole transactions are sent, otherwise only their ids.
        raws: the encoded transactions in the order of ``tx_ids``; read from disk if empty.
        """
        fresh: list[int] = []
        is_producer = self._quorums.set_sender(self._own_key_id)
        for index, tx_id in enumerate(tx_ids):
            entry = self._entries.get(tx_id)
            if entry is None:
                entry = self._add_entry(tx_id, TransferStage.DELAYED, None)
            if entry.stage is TransferStage.HELD:
                continue
            self._stop_counting_entry(entry)
            entry.stage = TransferStage.HELD
            if entry.quiet:
                self._remove_entry(tx_id)
                continue
            fresh.append(index)
            if is_producer:
                self._count_storing_producer(tx_id, entry)
        ids = [tx_ids[index] for index in fresh]
        if own:
            self._push(ids, [raws[index] for index in fresh] if raws else None)
        else:
            self._announce_later(ids, now_ms)
        self._stored_out += ids
        if self._stored_out and self._stored_at_ms is None:
            # At once under low load, in bundles under high load.
            self._stored_at_ms = max(now_ms, self._stored_last_ms + limits.BUNDLE_DELAY_MS)
            if self._stored_at_ms == now_ms:
                self._flush_stored(now_ms)

    def transactions_restored(self, tx_ids: Iterable[bytes]) -> None:
        """Add pending transactions found on disk at the start, before any peer is connected."""
        is_producer = self._quorums.set_sender(self._own_key_id)
        for tx_id in tx_ids:
            entry = self._add_entry(tx_id, TransferStage.HELD, None)
            if is_producer:
                self._count_storing_producer(tx_id, entry)

    def transaction_refused(self, tx_id: bytes, sender: PeerId, *, invalid: bool, now_ms: int) -> None:
        """Note a transaction that failed its checks.

        invalid: True if ``sender`` sent a wrong body: another peer may have the right one. False if the transaction
        cannot be used now, whoever sends it.
        """
        entry = self._entries.get(tx_id)
        if entry is None or entry.stage is not TransferStage.CHECKING:
            return
        self._stop_counting_entry(entry)
        if not invalid:
            self._remove_entry(tx_id)
            self._unusable[tx_id] = now_ms + limits.UNUSABLE_MS
            drop_oldest(self._unusable, limits.UNUSABLE_IDS_MAX)
            return
        peer = self._peers.get(sender)
        if peer is not None:
            entry.holders &= ~peer.bit
        entry.stage = TransferStage.ASKED
        self._requeue(tx_id, entry, None)

    def keys_changed(self) -> None:
        """Accept again the transactions that were unusable: the missing key of their signer may be known now."""
        self._unusable.clear()

    def forget(self, tx_ids: Iterable[bytes]) -> None:
        """Remove transactions that are final or expired from the inventory."""
        for tx_id in tx_ids:
            self._remove_entry(tx_id)

    def has_transaction(self, tx_id: bytes) -> bool:
        """Return whether a transaction is on disk; the store is searched only if the inventory does not know."""
        entry = self._entries.get(tx_id)
        return self._has_transaction(tx_id) if entry is None else entry.stage is TransferStage.HELD

    def is_in_incomplete_block(self, tx_id: bytes) -> bool:
        """Return whether a transaction belongs to a received block of which some transactions are still missing."""
        entry = self._entries.get(tx_id)
        return entry is not None and entry.needed

    # --- Time -----------------------------------------------------------------------------------------------------

    def next_timer_ms(self) -> int | None:
        """Return when ``handle_timer`` is due; None if there is nothing to wait for."""
        times = [peer.deadline_ms for peer in self._peers.values() if peer.request]
        if self._delayed:
            times.append(self._delayed[0][0])
        times += [at for at in (self._announce_at_ms, self._stored_at_ms) if at is not None]
        return min(times, default=None)

    def handle_timer(self, *, now_ms: int) -> None:
        """Send collected announcements if due, handle timeouts, and request transactions that are still missing."""
        if self._stored_at_ms is not None and now_ms >= self._stored_at_ms:
            self._flush_stored(now_ms)
        if self._announce_at_ms is not None and now_ms >= self._announce_at_ms:
            self._flush_announces(now_ms)
        for peer in self._peers.values():
            if peer.request and now_ms >= peer.deadline_ms:
                peer.failures += 1
                for tx_id in list(peer.request):
                    self._cancel_request(tx_id, peer)
        while self._delayed and now_ms >= self._delayed[0][0]:
            tx_id = heappop(self._delayed)[2]
            entry = self._entries.get(tx_id)
            if entry is not None and entry.stage is TransferStage.DELAYED:
                self._requeue(tx_id, entry, None)

    def send_requests(self, *, now_ms: int) -> None:
        """Request missing transactions from peers without an open request, the most reliable peers first."""
        # Half of the limit is reserved for pushes: a requested transaction must not be dropped when it arrives.
        if self._unchecked_bytes > limits.UNCHECKED_BYTES_MAX // 2:
            return
        for peer in sorted(self._peers.values(), key=lambda peer: peer.failures):
            if peer.request or not peer.offers:
                continue
            while peer.offers and len(peer.request) < peer.request_max:
                tx_id = peer.offers.popleft()
                entry = self._entries.get(tx_id)
                if entry is not None and entry.stage is TransferStage.WANTED and entry.holders & peer.bit:
                    entry.stage = TransferStage.ASKED
                    entry.attempts += 1
                    peer.request[tx_id] = None
            if peer.request:
                peer.deadline_ms = now_ms + limits.PULL_TIMEOUT_MS
                self.sends.append((peer.peer_id, GetTransactions(list(peer.request))))

    # --- Entries --------------------------------------------------------------------------------------------------

    def _add_entry(self, tx_id: bytes, stage: TransferStage, announcer: Peer | None) -> InventoryEntry:
        entry = self._entries[tx_id] = InventoryEntry(stage, announcer)
        if announcer is not None:
            announcer.missing_announced += 1
        if len(self._entries) > limits.INVENTORY_ENTRIES_MAX:
            self._remove_entry(next(iter(self._entries)))
        return entry

    def _remove_entry(self, tx_id: bytes) -> None:
        entry = self._entries.pop(tx_id, None)
        if entry is not None:
            self._stop_counting_entry(entry)

    def _stop_counting_entry(self, entry: InventoryEntry) -> None:
        """Stop counting a transaction as received but unchecked, and as announced but missing.

        Both counts have limits: unchecked bytes in all, and missing transactions for each peer that announced them.
        """
        self._unchecked_bytes -= entry.size
        entry.size = 0
        if entry.announcer is not None:
            entry.announcer.missing_announced -= 1
            entry.announcer = None

    def _note_holder(self, tx_id: bytes, peer: Peer, now_ms: int, delay_ms: int) -> bool:
        """Record that ``peer`` has a transaction; return whether the transaction is new here and may be needed.

        A new one is requested after ``delay_ms``.
        """
        entry = self._entries.get(tx_id)
        if entry is None:
            # [IGNORE] It is final, or unusable, or the peer announces too many.
            if peer.missing_announced >= limits.OFFERS_PER_PEER_MAX or self._is_useless(tx_id, peer, now_ms):
                return False
            entry = self._add_entry(tx_id, TransferStage.DELAYED, peer)
            entry.holders |= peer.bit
            self._schedule_request(tx_id, entry, now_ms, delay_ms)
            return True
        known = entry.holders & peer.bit
        entry.holders |= peer.bit
        if entry.stage is TransferStage.DELAYED and delay_ms == 0:
            self._schedule_request(tx_id, entry, now_ms, 0)
        elif entry.stage is TransferStage.WANTED and not known:
            peer.offers.append(tx_id)
        return False

    def _is_useless(self, tx_id: bytes, peer: Peer, now_ms: int) -> bool:
        """Return whether a transaction is final, or was found unusable a short while ago.

        Always True if the peer has announced too many final transactions in the last minute. If a block needs the
        transaction, it is requested all the same.
        """
        until_ms = self._unusable.get(tx_id)
        if until_ms is not None:
            if now_ms < until_ms:
                return True
            del self._unusable[tx_id]
        if now_ms >= self._stale_until_ms:
            self._stale.clear()
            self._stale_until_ms = now_ms + limits.STALE_MS
        if self._stale[peer.key_id] >= limits.STALE_IDS_MAX:
            return True
        is_here = read_if_available(self._has_transaction, tx_id) is not False
        self._stale[peer.key_id] += is_here
        return is_here

    def _schedule_request(self, tx_id: bytes, entry: InventoryEntry, now_ms: int, delay_ms: int) -> None:
        """Request a transaction now, or after a delay in which it may be pushed."""
        if delay_ms == 0:
            self._requeue(tx_id, entry, None)
        else:
            heappush(self._delayed, (now_ms + delay_ms, next(self._sequence), tx_id))

    def _holders(self, entry: InventoryEntry) -> list[Peer]:
        """Return the connections whose peers have a transaction, the oldest connection first."""
        return [peer for peer in self._peers.values() if entry.holders & peer.bit]

    def _cancel_request(self, tx_id: bytes, peer: Peer, *, has_it: bool = True) -> None:
        """Give up a transaction that was requested from ``peer``, and request it from another peer.

        has_it: whether ``peer`` still counts as having the transaction.
        """
        peer.request.pop(tx_id, None)
        entry = self._entries.get(tx_id)
        if entry is None or entry.stage is not TransferStage.ASKED:
            return
        if not has_it or not peer.up:
            entry.holders &= ~peer.bit
        self._requeue(tx_id, entry, peer)

    def _requeue(self, tx_id: bytes, entry: InventoryEntry, last: Peer | None) -> None:
        """Request a transaction again, if possible from another peer than ``last``; give up after too many tries."""
        holders = self._holders(entry)
        others = [peer for peer in holders if peer is not last] or holders
        if not others or entry.attempts >= PULL_ATTEMPTS_MAX:
            self._remove_entry(tx_id)
            return
        entry.stage = TransferStage.WANTED
        for peer in others:
            peer.offers.append(tx_id)

    def _count_storing_producer(self, tx_id: bytes, entry: InventoryEntry) -> None:
        """Count the producer given to ``QuorumCounter.set_sender`` as one that has stored a transaction.

        Once a quorum has stored it, the transaction is accepted.
        """
        entry.stored_by, is_quorum = self._quorums.add_sender(entry.stored_by)
        if is_quorum and not entry.accepted:
            entry.accepted = True
            self.accepted.append(tx_id)

    def _push(self, ids: list[bytes], raws: list[bytes] | None) -> None:
        """Send new transactions to every peer that is not known to have them, in messages of limited size."""
        bodies = raws if raws is not None else [self._read_transaction(tx_id) for tx_id in ids]
        bundle: list[tuple[bytes, bytes]] = []
        room = limits.TRANSACTIONS_BYTES_MAX
        for tx_id, raw in zip(ids, bodies, strict=True):
            if raw is None:
                continue
            if bundle and (len(raw) > room or len(bundle) == limits.TRANSACTIONS_MAX):
                self._push_bundle(bundle)
                bundle, room = [], limits.TRANSACTIONS_BYTES_MAX
            bundle.append((tx_id, raw))
            room -= len(raw)
        if bundle:
            self._push_bundle(bundle)

    def _push_bundle(self, bundle: list[tuple[bytes, bytes]]) -> None:
        # One message object for all peers: the transport encodes it once.
        whole = Transactions([raw for _, raw in bundle])
        for peer in self._peers.values():
            lacking = [
                (tx_id, raw)
                for tx_id, raw in bundle
                # Some may have been evicted from the inventory.
                if (entry := self._entries.get(tx_id)) is None or not entry.holders & peer.bit
            ]
            if lacking:
                message = whole if len(lacking) == len(bundle) else Transactions([raw for _, raw in lacking])
                self.sends.append((peer.peer_id, message))
        everybody = sum(peer.bit for peer in self._peers.values())
        for tx_id, _ in bundle:
            if (entry := self._entries.get(tx_id)) is not None:
                entry.holders |= everybody

    def _announce_later(self, ids: list[bytes], now_ms: int) -> None:
        self._announce += [(now_ms + limits.ANNOUNCE_DELAY_MS, tx_id) for tx_id in ids]
        if self._announce and self._announce_at_ms is None:
            self._announce_at_ms = now_ms + limits.ANNOUNCE_DELAY_MS + limits.BUNDLE_DELAY_MS

    def _flush_announces(self, now_ms: int) -> None:
        """Announce transactions whose delay is over to the peers that are not known to have them."""
        due = [tx_id for at, tx_id in self._announce if at <= now_ms]
        self._announce = self._announce[len(due) :]
        self._announce_at_ms = now_ms + limits.BUNDLE_DELAY_MS if self._announce else None
        everybody = sum(peer.bit for peer in self._peers.values())
        entries = [
            (tx_id, entry)
            for tx_id in due
            if (entry := self._entries.get(tx_id)) is not None and entry.holders & everybody != everybody
        ]
        for peer in self._peers.values():
            lacking = [tx_id for tx_id, entry in entries if not entry.holders & peer.bit]
            self.sends += [(peer.peer_id, Announce(chunk)) for chunk in chunks(lacking)]

    def _flush_stored(self, now_ms: int) -> None:
        ids, self._stored_out = self._stored_out, []
        self._stored_at_ms = None
        self._stored_last_ms = now_ms
        for chunk in chunks(ids):
            message = Stored(chunk)
            self.sends += [(peer_id, message) for peer_id in self._peers]
