"""Tracks which pending transactions this node and its peers have, and requests the missing ones. Does no I/O.

The node that received a transaction from its submitter *pushes* it to its peers, and other nodes send only its id; see
``p2p.transaction_sender``. A peer that has a transaction is one of its *holders*. A producer *confirms* a transaction
by reporting that it has stored it, and the transaction is *accepted* once a quorum of producers has done so.

Each transaction has an ``InventoryEntry``, which goes through these stages::

    DELAYED    a peer has named its id; this node waits briefly, because a push is probably under way
    WANTED     its id waits in the *offers* of its holders, which are the queues from which requests are made
    ASKED      it was requested from one holder; after a timeout or a NotFound, it is WANTED again
    CHECKING   it has arrived, and the caller checks and stores it
    HELD       it is on disk, and stays in the inventory until it is final or expires

A transaction that was fetched for an old block is *quiet*: it is not announced, and its entry is removed as soon as it
is stored, instead of staying HELD.

In the ordinary case, a push goes straight to CHECKING (``receive_transactions``). The caller stores the transaction and
calls ``transactions_stored``, and the peers' confirmations (``receive_stored``) make it accepted. Requests are for the
transactions that no push has brought.

An id does not tell the size of its transaction, so the answering peer decides how much to send: what its link carries
in a second. The rest of the request goes to the same or another peer again. With a few requests open, the bytes under
way thus follow the speed of each link, for large and small transactions alike.

Invariants:

- A transaction is requested from one peer at a time. ``_ask_second_peer`` is the one exception, for a waiting block.
- An id may be in several queues, and is not removed from them when its stage changes. Whatever takes an id from a
  queue therefore checks the entry's stage first.
- The number of entries, the missing ids that each peer may announce, and the unchecked bytes are all limited.

The inventory is only in memory. After a restart, ``transactions_restored`` adds the pending transactions on disk, and
peers report theirs when they connect.

Source: docs/spec/protocol.md, "Peering".
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from heapq import heappop, heappush
from itertools import count

from ledger.storage.store import read_if_available
from ledger.util.caches import drop_oldest
from p2p import limits
from p2p.inventory_entries import (
    InventoryEntry,
    OpenRequest,
    Peer,
    QuorumCounter,
    ReceivedTransaction,
    TransferStage,
    chunks,
    raw_transaction_ids,
)
from p2p.links import Deadline, LinkOf
from p2p.messages import Announce, GetTransactions, Message, Stored, Transactions
from p2p.peer_scores import PeerId
from p2p.seal_filter import SealFilter
from p2p.transaction_sender import TransactionSender

PULL_ATTEMPTS_MAX = 8
"""The most requests for one transaction. Sync or a block may start new ones later."""


class Inventory:
    """The pending transactions that this node and its peers have.

    ``Gossip`` takes the results from ``take_sends`` and from these attributes.

    Attributes:
        received: The transactions that have arrived, and that the caller has to check and store.
        accepted: The ids of the transactions that a quorum of producers has stored.
        is_confirmed: Whether a producer has confirmed a transaction that this node has.
    """

    def __init__(
        self,
        *,
        own_key_id: bytes,
        is_producer: Callable[[bytes], bool],
        is_quorum: Callable[[AbstractSet[bytes]], bool],
        has_transaction: Callable[[bytes], bool],
        read_transaction: Callable[[bytes], bytes | None],
        link_of: LinkOf,
        is_connected: Callable[[PeerId, bytes], bool],
    ) -> None:
        self.received: list[ReceivedTransaction] = []
        self.accepted: list[bytes] = []
        self.is_confirmed = False
        self._sends: list[tuple[PeerId, Message]] = []

        self._own_key_id = own_key_id
        self._is_producer = is_producer
        self._is_quorum = is_quorum
        self._link_of = link_of
        self._quorums = QuorumCounter(is_producer, is_quorum)
        self._has_transaction = has_transaction
        self._read_transaction = read_transaction

        self._peers: dict[PeerId, Peer] = {}
        self._entries: OrderedDict[bytes, InventoryEntry] = OrderedDict()
        """The entry of each transaction by its id, the oldest first."""
        self._unusable: OrderedDict[bytes, int] = OrderedDict()
        """The time until which each transaction that was found unusable is ignored, by its id."""
        self._stale: Counter[bytes] = Counter()
        """How many final transactions each peer has announced lately, by key id. A reconnection does not reset it."""
        self._stale_until_ms = 0
        """The time at which ``_stale`` is next cleared."""
        self._delayed: list[tuple[int, int, bytes]] = []
        """A heap of the DELAYED transactions, each as the time of its request, a sequence number and its id."""
        self._sequence = count()
        """Numbers the items of ``_delayed``, so that those with the same time keep their order."""
        self._unchecked_bytes = 0
        """The total size of the transactions in the stage CHECKING."""
        self._own_bytes = 0
        """The total size of the transactions that were submitted to this node, and are not accepted yet."""
        self._connected_ms = 0
        """The time at which a peer last connected."""

        self._sender = TransactionSender(
            self._peers, self._entries, read_transaction=read_transaction, link_of=link_of, is_connected=is_connected
        )

    def take_sends(self) -> list[tuple[PeerId, Message]]:
        """Return the new messages to send, each only once."""
        sends = self._sender.sends + self._sends
        self._sender.sends = []
        self._sends = []
        return sends

    # --- Peers --------------------------------------------------------------------------------------------------

    def peer_up(self, peer_id: PeerId, key_id: bytes, *, now_ms: int) -> None:
        """Add a peer that has connected, and send it the ids of stored transactions that are not final."""
        self.peer_down(peer_id)

        # Each connection has one bit in the bitmap of holders. Adding 1 carries into the lowest bit that is not set.
        used_bits = sum(peer.bit for peer in self._peers.values())
        lowest_free_bit = (used_bits + 1) & ~used_bits
        self._peers[peer_id] = Peer(peer_id, key_id, bit=lowest_free_bit)
        self._connected_ms = now_ms

        # The transactions of old blocks (``quiet``) are not announced.
        held = [
            tx_id for tx_id, entry in self._entries.items() if entry.stage is TransferStage.HELD and not entry.quiet
        ]
        for ids in chunks(held[-limits.PEER_UP_IDS_MAX :]):
            self._sends.append((peer_id, Stored(ids)))

    def peer_down(self, peer_id: PeerId) -> None:
        """Remove a peer that has disconnected; open requests to it go to other peers."""
        peer = self._peers.pop(peer_id, None)
        if peer is None:
            return
        peer.up = False
        self._cancel_all_requests(peer)
        for tx_id, entry in list(self._entries.items()):
            entry.holders &= ~peer.bit
            # A missing transaction is forgotten if no peer is left to ask for it.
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
        # [REJECT] Each transaction is encoded as an array of three parts.
        ids = raw_transaction_ids(message.raws)
        is_any_new = False
        for tx_id, raw in zip(ids, message.raws, strict=True):
            is_any_new = self._receive_transaction(tx_id, raw, peer, now_ms) or is_any_new

        # A node sends only what it has on disk, so a producer's message also confirms these transactions.
        # ``set_sender`` also chooses whom ``_count_storing_producer`` counts, until it is next called.
        is_producer = self._quorums.set_sender(peer.key_id)
        if is_producer:
            for tx_id in ids:
                self._note_confirmation(tx_id, peer, now_ms)

        # Pushes and answers are the same kind of message, and a push may cross a request for one of its transactions.
        # The message counts as the answer to a request only if it has nothing but transactions of that request.
        answered = set(ids)
        request = next((request for request in peer.requests if request.tx_ids.keys() >= answered), None)
        if request is not None:
            self._finish_request(peer, request, answered, now_ms)
        return is_any_new

    def _finish_request(self, peer: Peer, request: OpenRequest, answered: set[bytes], now_ms: int) -> None:
        """End an answered request; transactions that are missing in the answer are requested again.

        A peer answers in the order of the request. So transactions after the last received one did not fit into the
        message: they are requested next, and this does not count as a failed attempt.
        """
        asked = list(request.tx_ids)
        self._close_request(peer, request, now_ms)

        # The peer has skipped whatever is missing before its last transaction.
        answered_up_to = max(index for index, tx_id in enumerate(asked, 1) if tx_id in answered)
        for tx_id in asked[:answered_up_to]:
            if tx_id not in answered:
                self._cancel_request(tx_id, peer, request)

        # The rest did not fit. It returns to the front of the queues, backwards so that its order is kept.
        for tx_id in reversed(asked[answered_up_to:]):
            entry = self._entries.get(tx_id)
            if entry is not None and entry.stage is TransferStage.ASKED and entry.request is request:
                entry.stage = TransferStage.WANTED
                entry.attempts -= 1
                for holder in self._holders(entry):
                    _offers_for(entry, holder).appendleft(tx_id)

        took_ms = now_ms - request.sent_ms
        is_partial = answered_up_to < len(asked)
        peer.note_answer(asked=len(asked), answered=len(answered), is_partial=is_partial, took_ms=took_ms)

    def _close_request(self, peer: Peer, request: OpenRequest, now_ms: int) -> None:
        """Remove a request. If it was the oldest, the time for the next one begins now."""
        is_oldest = request is peer.requests[0]
        peer.requests.remove(request)
        if is_oldest:
            peer.deadline = self._new_deadline(peer, now_ms) if peer.requests else None

    def _new_deadline(self, peer: Peer, now_ms: int) -> Deadline:
        received_bytes = self._link_of(peer.peer_id).received_bytes
        return Deadline(limits.PULL_TIMEOUT_MS, now_ms=now_ms, received_bytes=received_bytes)

    def _receive_transaction(self, tx_id: bytes, raw: bytes, peer: Peer, now_ms: int) -> bool:
        """Queue one received transaction for its check; return False if it is not needed, or there is no room."""
        entry = self._entries.get(tx_id)
        if entry is None:
            # [IGNORE] The peer is within its limit of announcements, and the transaction is neither final nor unusable.
            if peer.missing_announced >= limits.OFFERS_PER_PEER_MAX or self._is_useless(tx_id, peer, now_ms):
                return False
            entry = self._add_entry(tx_id, TransferStage.DELAYED, peer)
        entry.holders |= peer.bit

        # [IGNORE] The transaction is neither stored nor being checked.
        if entry.stage >= TransferStage.CHECKING:
            return False

        # [IGNORE] The transaction fits among the unchecked ones. If not, it is requested again later.
        is_pushed = entry.stage is not TransferStage.ASKED
        exceeds_share = is_pushed and peer.unchecked_bytes + len(raw) > limits.UNCHECKED_PEER_BYTES_MAX
        if exceeds_share or self._unchecked_bytes + len(raw) > limits.UNCHECKED_BYTES_MAX:
            entry.stage = TransferStage.WANTED
            _offers_for(entry, peer).append(tx_id)
            return False

        self._stop_counting_entry(entry)
        entry.stage = TransferStage.CHECKING
        entry.source = peer.key_id
        entry.size = len(raw)
        entry.sender = peer
        peer.unchecked_bytes += len(raw)
        self._unchecked_bytes += len(raw)
        self.received.append(ReceivedTransaction(raw, peer.peer_id, tx_id, now_ms))
        return True

    def receive_announce(self, message: Announce, sender: PeerId, *, now_ms: int) -> bool:
        """Record that ``sender`` has these transactions; return whether any was unknown."""
        peer = self._peers[sender]
        # This is a list, because ``any`` would stop a generator at the first unknown transaction.
        are_new = [self._note_holder(tx_id, peer, now_ms, delay_ms=0) for tx_id in message.tx_ids]
        return any(are_new)

    def receive_stored(self, message: Stored, sender: PeerId, *, now_ms: int) -> bool:
        """Record that ``sender`` has stored these transactions, and can send them; return whether anything was new."""
        peer = self._peers[sender]
        is_producer = self._quorums.set_sender(peer.key_id)
        # The push that reached the sender is probably on its way here too, so a request waits for it first.
        delay_ms = limits.STORED_PULL_DELAY_MS + self._link_of(sender).round_trip_ms
        is_any_new = False
        for tx_id in message.tx_ids:
            entry = self._entries.get(tx_id)
            if entry is not None and entry.stage is TransferStage.HELD:
                entry.holders |= peer.bit
            else:
                is_any_new = self._note_holder(tx_id, peer, now_ms, delay_ms) or is_any_new
            if is_producer:
                is_any_new = self._note_confirmation(tx_id, peer, now_ms) or is_any_new
        return is_any_new

    def _note_confirmation(self, tx_id: bytes, peer: Peer, now_ms: int) -> bool:
        """Record that a producer has stored a transaction; return whether that is news."""
        entry = self._entries.get(tx_id)
        if entry is None or peer.key_id in entry.stored_by:
            return False
        entry.confirmed_ms = now_ms
        if entry.stage is TransferStage.HELD:
            self.is_confirmed = True
            # A producer that confirms late is working through a backlog, which ``seal_filter`` takes into account.
            if now_ms - entry.held_ms >= limits.CONFIRMATION_LATE_MS:
                peer.catching_up_until_ms = now_ms + limits.CATCHING_UP_MS
        self._count_storing_producer(tx_id, entry)
        return True

    def receive_not_found(self, ids: Iterable[bytes], sender: PeerId, *, now_ms: int) -> None:
        """Request transactions from other peers, because ``sender`` does not have them."""
        peer = self._peers[sender]
        for tx_id in ids:
            request = next((request for request in peer.requests if tx_id in request.tx_ids), None)
            # [IGNORE] The transaction was requested from this peer.
            if request is None:
                continue
            del request.tx_ids[tx_id]
            self._cancel_request(tx_id, peer, request, has_it=False)
            if not request.tx_ids:
                self._close_request(peer, request, now_ms)

    def answer(self, message: GetTransactions, sender: PeerId) -> None:
        """Answer a request for transactions."""
        self._sender.answer(message, self._peers[sender])

    # --- Reports of the driver --------------------------------------------------------------------------------------

    def request_missing(
        self, tx_ids: Iterable[bytes], holders: Iterable[PeerId], *, now_ms: int, delay_ms: int = 0, quiet: bool = False
    ) -> None:
        """Request the missing transactions of a block from ``holders``.

        ``quiet`` means that the block is an old one, so its transactions are not urgent, and are not announced
        afterwards. A transaction that is not wanted yet is requested after ``delay_ms``.
        """
        peers = [self._peers[peer_id] for peer_id in holders if peer_id in self._peers]
        for tx_id in tx_ids:
            entry = self._entries.get(tx_id)
            if entry is None:
                entry = self._add_entry(tx_id, TransferStage.DELAYED, None)
                entry.quiet = quiet
            entry.needed = True
            if entry.stage >= TransferStage.CHECKING:
                continue

            becomes_urgent = not quiet and not entry.is_urgent
            entry.is_urgent |= becomes_urgent
            new_holders = [peer for peer in peers if not entry.holders & peer.bit]
            entry.holders |= sum(peer.bit for peer in new_holders)

            if entry.stage is TransferStage.DELAYED:
                self._schedule_request(tx_id, entry, now_ms, delay_ms)
            elif entry.stage is TransferStage.WANTED:
                # The earlier holders have it in a queue already, but not in their urgent one.
                peers_to_queue = self._holders(entry) if becomes_urgent else new_holders
                for peer in peers_to_queue:
                    _offers_for(entry, peer).append(tx_id)
            else:
                self._ask_second_peer(tx_id, entry, now_ms)

    def _ask_second_peer(self, tx_id: bytes, entry: InventoryEntry, now_ms: int) -> None:
        """Request a transaction from an idle peer too, if its request is taking long.

        Timeouts follow progress, so without this a slow or trickling peer could hold up a block for a minute. While
        this node works through a backlog on a slow link of its own, no peer is idle, and nothing is fetched twice.
        """
        patience_ms = limits.PULL_SECOND_PEER_MS if entry.is_urgent else limits.SYNC_SECOND_PEER_MS
        is_overdue = entry.request is not None and now_ms - entry.request.sent_ms >= patience_ms
        if not is_overdue or entry.has_second_request:
            return
        for peer in self._holders(entry):
            if not peer.requests:
                entry.has_second_request = True
                entry.stage = TransferStage.WANTED
                peer.urgent_offers.append(tx_id)

    def transactions_stored(
        self, tx_ids: Sequence[bytes], *, own: bool, now_ms: int, raws: Sequence[bytes] = ()
    ) -> None:
        """Note transactions that are on disk now, and report them to peers.

        ``own`` means that they were submitted to this node. The whole transactions are then pushed, and otherwise only
        their ids are sent. ``raws`` has the encoded transactions in the order of ``tx_ids``. If it is empty, they are
        read from disk.
        """
        ids_to_report: list[bytes] = []
        raws_to_push: dict[bytes, bytes] = {}
        is_producer = self._quorums.set_sender(self._own_key_id)
        for index, tx_id in enumerate(tx_ids):
            entry = self._entries.get(tx_id)
            if entry is None:
                entry = self._add_entry(tx_id, TransferStage.DELAYED, None)
            if entry.stage is TransferStage.HELD:
                continue

            self._stop_counting_entry(entry)
            entry.stage = TransferStage.HELD
            entry.held_ms = now_ms
            entry.request = None
            # The transaction of an old block is not announced, so there is nothing more to track.
            if entry.quiet:
                self._remove_entry(tx_id)
                continue

            if own:
                raw = raws[index] if raws else self._read_transaction(tx_id)
                if raw is not None:
                    raws_to_push[tx_id] = raw
                    entry.own_bytes = 0 if entry.accepted else len(raw)
                    self._own_bytes += entry.own_bytes
            else:
                ids_to_report.append(tx_id)
            if is_producer:
                self._count_storing_producer(tx_id, entry)

        if raws_to_push:
            self._sender.push(raws_to_push)
        self._sender.report_stored(ids_to_report, now_ms=now_ms)

    def transactions_restored(self, tx_ids: Iterable[bytes]) -> None:
        """Add pending transactions found on disk at the start, before any peer is connected."""
        is_producer = self._quorums.set_sender(self._own_key_id)
        for tx_id in tx_ids:
            entry = self._add_entry(tx_id, TransferStage.HELD, None)
            if is_producer:
                self._count_storing_producer(tx_id, entry)

    def transaction_refused(self, tx_id: bytes, sender: PeerId, *, invalid: bool, now_ms: int) -> None:
        """Note a transaction that failed its checks.

        ``invalid`` is true if ``sender`` sent a wrong body. An id covers only the envelope, so another peer may have
        the right one. It is false if the transaction cannot be used now, whoever sends it.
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
        # A wrong body is treated like a failed request. The entry is ASKED only for a moment, and no request is made
        # here: ``_requeue`` makes it WANTED, or removes it.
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

    # --- Spread -----------------------------------------------------------------------------------------------------

    def seal_filter(self, *, now_ms: int) -> SealFilter:
        """Return the filter that chooses the transactions for a block that is sealed now."""
        producers = [peer for peer in self._peers.values() if self._is_producer(peer.key_id)]
        with_full_link = {peer.key_id for peer in producers if self._link_of(peer.peer_id).full_ms}
        confirming_late = {peer.key_id for peer in producers if now_ms < peer.catching_up_until_ms}
        key_ids = {peer.key_id for peer in producers}

        # See docs/spec/consensus.md, "Pending transactions", for how much may be sealed without confirmations.
        hears_quorum = self._is_quorum({self._own_key_id, *key_ids})
        unconfirmed_bytes = (
            limits.SEAL_UNCONFIRMED_BYTES_MAX if hears_quorum else limits.SEAL_UNCONFIRMED_SPARSE_BYTES_MAX
        )
        # If the links to several producers are all full, the narrow one is taken to be this node's own.
        is_own_link_full = len(with_full_link) == len(producers) > 1
        return SealFilter(
            self._entries,
            producers=key_ids,
            unconfirmed_bytes=unconfirmed_bytes,
            catching_up=with_full_link | confirming_late,
            is_own_link_full=is_own_link_full,
            connected_ms=self._connected_ms,
            now_ms=now_ms,
        )

    def is_backlog_above(self, size: int) -> bool:
        """Return whether more than ``size`` bytes of this node's own transactions wait because links are full.

        An outage is no backlog: a node stores CDRs for as long as its peers are away.
        """
        if self._own_bytes <= size:
            return False
        producers = [peer for peer in self._peers.values() if self._is_producer(peer.key_id)]
        keeping_up = {peer.key_id for peer in producers if not self._link_of(peer.peer_id).full_ms}
        is_any_link_full = len(keeping_up) < len(producers)
        return is_any_link_full and not self._is_quorum({self._own_key_id, *keeping_up})

    # --- Time -----------------------------------------------------------------------------------------------------

    def next_timer_ms(self) -> int | None:
        """Return when ``handle_timer`` is due; None if there is nothing to wait for."""
        times = [peer.deadline.due_ms for peer in self._peers.values() if peer.deadline is not None]
        if self._delayed:
            earliest_ms, _, _ = self._delayed[0]
            times.append(earliest_ms)
        sender_ms = self._sender.next_timer_ms()
        if sender_ms is not None:
            times.append(sender_ms)
        return min(times, default=None)

    def handle_timer(self, *, now_ms: int) -> None:
        """Send collected announcements if due, handle timeouts, and request transactions that are still missing."""
        self._sender.handle_timer(now_ms=now_ms)

        for peer in self._peers.values():
            if peer.deadline is None or now_ms < peer.deadline.due_ms:
                continue
            if peer.deadline.is_missed(now_ms=now_ms, received_bytes=self._link_of(peer.peer_id).received_bytes):
                peer.failures += 1
                self._cancel_all_requests(peer)

        while self._delayed:
            due_ms, _, tx_id = self._delayed[0]
            if now_ms < due_ms:
                break
            heappop(self._delayed)
            entry = self._entries.get(tx_id)
            if entry is not None and entry.stage is TransferStage.DELAYED:
                self._requeue(tx_id, entry, None)

    def send_requests(self, *, now_ms: int) -> None:
        """Request missing transactions, first those that a new block waits for, each from the quickest free peer."""
        # Part of the limit is reserved for pushes: a requested transaction must not be dropped when it arrives.
        if self._unchecked_bytes > limits.UNCHECKED_BYTES_MAX * 3 // 4:
            return
        for is_urgent in (True, False):
            while (peer := self._next_peer_to_ask(is_urgent=is_urgent)) is not None:
                self._send_request(peer, peer.urgent_offers if is_urgent else peer.offers, now_ms)

    def _next_peer_to_ask(self, *, is_urgent: bool) -> Peer | None:
        """Return the best peer that has offers of this urgency and may get another request; None if there is none."""
        offering = [peer for peer in self._peers.values() if (peer.urgent_offers if is_urgent else peer.offers)]
        if self._unchecked_bytes > limits.UNCHECKED_BYTES_MAX // 2:
            # Checks are behind, but a peer that has no part in this must still get its transactions through.
            offering = [peer for peer in offering if not peer.unchecked_bytes and not peer.requests]
        if not offering:
            return None

        # Once many requests are open in all, only urgent ones and those to idle peers are added.
        is_crowded = sum(len(peer.requests) for peer in self._peers.values()) >= limits.PULL_REQUESTS_TOTAL_MAX
        free = [
            peer
            for peer in offering
            if peer.has_room_for_request(is_urgent=is_urgent) and (is_urgent or not is_crowded or not peer.requests)
        ]
        return min(free, key=lambda peer: (peer.failures, len(peer.requests), peer.answer_ms), default=None)

    def _send_request(self, peer: Peer, offers: deque[bytes], now_ms: int) -> None:
        """Request the next of a peer's offers, and drop those that are no longer wanted."""
        request = OpenRequest({}, now_ms)
        while offers and len(request.tx_ids) < peer.request_ids_max:
            tx_id = offers.popleft()
            entry = self._entries.get(tx_id)
            if entry is not None and entry.stage is TransferStage.WANTED and entry.holders & peer.bit:
                entry.stage = TransferStage.ASKED
                entry.attempts += 1
                entry.request = request
                request.tx_ids[tx_id] = None
        if request.tx_ids:
            peer.deadline = peer.deadline or self._new_deadline(peer, now_ms)
            peer.requests.append(request)
            self._sends.append((peer.peer_id, GetTransactions(list(request.tx_ids))))

    # --- Entries --------------------------------------------------------------------------------------------------

    def _add_entry(self, tx_id: bytes, stage: TransferStage, announcer: Peer | None) -> InventoryEntry:
        """Add an entry, and drop the oldest if there are too many. It counts against the limit of ``announcer``."""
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
            self._own_bytes -= entry.own_bytes

    def _stop_counting_entry(self, entry: InventoryEntry) -> None:
        """Stop counting a transaction as received but unchecked, and as announced but missing.

        Both counts have limits: unchecked bytes, and missing transactions for each peer that announced them.
        """
        self._unchecked_bytes -= entry.size
        if entry.sender is not None:
            entry.sender.unchecked_bytes -= entry.size
            entry.sender = None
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
            # [IGNORE] The peer is within its limit of announcements, and the transaction is neither final nor unusable.
            if peer.missing_announced >= limits.OFFERS_PER_PEER_MAX or self._is_useless(tx_id, peer, now_ms):
                return False
            entry = self._add_entry(tx_id, TransferStage.DELAYED, peer)
            entry.holders |= peer.bit
            self._schedule_request(tx_id, entry, now_ms, delay_ms)
            return True

        was_holder = entry.holders & peer.bit
        entry.holders |= peer.bit
        if entry.stage is TransferStage.DELAYED and delay_ms == 0:
            self._schedule_request(tx_id, entry, now_ms, 0)
        elif entry.stage is TransferStage.WANTED and not was_holder:
            _offers_for(entry, peer).append(tx_id)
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

        # Each unknown id costs a search of the store, so a peer may name only so many that turn out to be there.
        if now_ms >= self._stale_until_ms:
            self._stale.clear()
            self._stale_until_ms = now_ms + limits.STALE_MS
        if self._stale[peer.key_id] >= limits.STALE_IDS_MAX:
            return True
        # If the store cannot be read, the result is None, and the transaction is not requested.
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

    def _cancel_all_requests(self, peer: Peer) -> None:
        """Give up everything that was requested from ``peer``."""
        for request in peer.requests:
            for tx_id in request.tx_ids:
                self._cancel_request(tx_id, peer, request)
        peer.requests = []
        peer.deadline = None

    def _cancel_request(self, tx_id: bytes, peer: Peer, request: OpenRequest, *, has_it: bool = True) -> None:
        """Give up a transaction that was requested from ``peer``, and request it from another peer.

        ``has_it`` is false if ``peer`` has said that it lacks the transaction, and so is no longer a holder.
        """
        entry = self._entries.get(tx_id)

        # Meanwhile, the transaction may have arrived, or have been requested from another peer.
        if entry is None or entry.stage is not TransferStage.ASKED or entry.request is not request:
            return
        if not has_it or not peer.up:
            entry.holders &= ~peer.bit
        self._requeue(tx_id, entry, peer)

    def _requeue(self, tx_id: bytes, entry: InventoryEntry, last_asked: Peer | None) -> None:
        """Queue a transaction for a request, if possible not to ``last_asked``; give up after too many attempts."""
        holders = self._holders(entry)
        peers_to_ask = [peer for peer in holders if peer is not last_asked] or holders
        if not peers_to_ask or entry.attempts >= PULL_ATTEMPTS_MAX:
            self._remove_entry(tx_id)
            return
        entry.stage = TransferStage.WANTED
        for peer in peers_to_ask:
            _offers_for(entry, peer).append(tx_id)

    def _count_storing_producer(self, tx_id: bytes, entry: InventoryEntry) -> None:
        """Count the producer given to ``QuorumCounter.set_sender`` as one that has stored a transaction.

        The caller sets it once for all transactions of a message. Most of them were stored by the same producers, so
        the counter decides only once for each such set whether it is now a quorum.

        Once a quorum has stored it, the transaction is accepted.
        """
        entry.stored_by, is_quorum = self._quorums.add_sender(entry.stored_by)
        if is_quorum and not entry.accepted:
            entry.accepted = True
            self.accepted.append(tx_id)
            self._own_bytes -= entry.own_bytes
            entry.own_bytes = 0


def _offers_for(entry: InventoryEntry, peer: Peer) -> deque[bytes]:
    """Return the queue of a peer in which a wanted transaction waits to be requested."""
    return peer.urgent_offers if entry.is_urgent else peer.offers
