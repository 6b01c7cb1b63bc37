"""Spreads transactions, blocks and votes among the nodes, from peer to peer. Uses no network, disk or clock.

The caller passes in messages, results of its checks and the time. After each call it takes the output: messages to
send, transactions to check and store, complete blocks and votes for the engine. It must report every transaction of
``GossipOutput.transactions`` with ``transactions_stored`` or ``transaction_refused``, and every accepted block and vote
with ``block_accepted`` and ``vote_accepted``: only checked ones are forwarded.

Source: docs/spec/protocol.md, "Peering".
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from itertools import batched

from consensus.engine_output import MessageVerdict
from ledger.block import Block, SealedHeader, Vote, block_id_of
from ledger.storage.store import read_if_available
from ledger.util.caches import drop_oldest
from p2p import limits
from p2p.block_assembler import BlockAssembler
from p2p.forwarding import Forwarding
from p2p.inventory import Inventory
from p2p.inventory_entries import ReceivedTransaction
from p2p.links import LinkOf, ideal_link
from p2p.messages import (
    Announce,
    GetBlock,
    GetTransactions,
    Have,
    Message,
    MissingType,
    Neighbours,
    NotFound,
    Stored,
    Transactions,
    Votes,
    Want,
)
from p2p.peer_scores import PeerId, PenaltyScores, WastedTime
from p2p.seal_filter import SealFilter


@dataclass(frozen=True, slots=True)
class GossipOutput:
    """The output of ``Gossip`` since the caller last took it.

    Attributes:
        sends: messages to send. One object may go to several: encode it once.
        transactions: to be checked and stored.
        blocks: blocks whose transactions are all stored, for the engine.
        votes: votes for the engine.
        accepted: ids of transactions that a quorum of producers has stored.
        banned: peers to disconnect and refuse for ``limits.BAN_MS``, with the reason.
        is_confirmed: whether producers have confirmed transactions, so that ``seal_filter`` may admit more now.
    """

    sends: list[tuple[PeerId, Message]]
    transactions: list[ReceivedTransaction]
    blocks: list[tuple[Block, PeerId]]
    votes: list[tuple[Vote, PeerId]]
    accepted: list[bytes]
    banned: list[tuple[PeerId, str]]
    is_confirmed: bool


class Gossip:
    """Exchanges transactions, blocks and votes with the peers of one node.

    own_key_id: this node's key (20 bytes).
    is_producer: whether a key id is a producer's.
    is_quorum: whether these key ids are a quorum of producers. A transaction that a quorum has stored is accepted.
    has_transaction: whether a transaction is on disk, whatever its status.
    read_transaction, read_block: return what peers request, or None.
    check_header: raises InvalidBlock for a wrong signature; returns False if the producer's key is not known.
    link_of: returns the state of the connection to a peer.
    """

    def __init__(
        self,
        *,
        own_key_id: bytes,
        is_producer: Callable[[bytes], bool],
        is_quorum: Callable[[AbstractSet[bytes]], bool],
        has_transaction: Callable[[bytes], bool],
        read_transaction: Callable[[bytes], bytes | None],
        read_block: Callable[[bytes], Block | None],
        check_header: Callable[[SealedHeader], bool],
        link_of: LinkOf = ideal_link,
    ) -> None:
        self.scores = PenaltyScores()
        self.wasted_time = WastedTime()
        self._forwarding = Forwarding()
        self._inventory = Inventory(
            own_key_id=own_key_id,
            is_producer=is_producer,
            is_quorum=is_quorum,
            has_transaction=has_transaction,
            read_transaction=read_transaction,
            link_of=link_of,
            is_connected=self._forwarding.is_connected,
        )
        self._assembler = BlockAssembler(self._inventory, check_header=check_header)
        self._read_block = read_block
        self._sends: list[tuple[PeerId, Message]] = []
        self._votes: list[tuple[Vote, PeerId]] = []
        self._votes_seen: OrderedDict[Vote, set[PeerId]] = OrderedDict()
        self._valid_votes: OrderedDict[Vote, None] = OrderedDict()
        self._votes_to_forward: dict[PeerId, list[Vote]] = {}
        self._forward_votes_ms: int | None = None

    # --- Peers --------------------------------------------------------------------------------------------------

    def peer_up(self, peer_id: PeerId, key_id: bytes, *, now_ms: int, is_direct: bool = True) -> None:
        """Add a peer that has connected, and send it stored transactions and recent votes.

        is_direct: False for a connection through a relay.
        """
        self._inventory.peer_up(peer_id, key_id, now_ms=now_ms)
        self._forwarding.peer_up(peer_id, is_direct=is_direct)
        recent = list(self._valid_votes)[-limits.VOTES_TO_NEW_PEER_MAX :]
        if recent:
            self._send_votes({peer_id: recent})
        self._inventory.send_requests(now_ms=now_ms)

    def peer_down(self, peer_id: PeerId, *, now_ms: int) -> None:
        """Remove a peer that has disconnected; open requests to it go to other peers."""
        self._inventory.peer_down(peer_id)
        self._assembler.peer_down(peer_id)
        self._forwarding.peer_down(peer_id)
        self._votes_to_forward.pop(peer_id, None)
        for holders in self._votes_seen.values():
            holders.discard(peer_id)
        self._inventory.send_requests(now_ms=now_ms)

    def penalise(self, peer: PeerId, reason: str, *, now_ms: int) -> None:
        """Penalise a peer for an invalid message; too many lead to a ban."""
        self.scores.penalise(peer, reason, now_ms=now_ms)

    # --- Messages -----------------------------------------------------------------------------------------------

    def receive(self, message: Message, sender: PeerId, *, now_ms: int) -> MessageVerdict:
        """Process a message from a connected peer.

        Returns ACCEPT if it contains anything new, which may still fail later checks, else IGNORE. Raises LedgerError
        for an invalid message; the caller penalises the sender with ``penalise``.
        """
        # [IGNORE] The sender is still connected. Its message may have waited while the connection closed.
        if sender not in self._inventory.peers:
            return MessageVerdict.IGNORE
        fresh = self._dispatch(message, sender, now_ms)
        self._inventory.send_requests(now_ms=now_ms)
        return MessageVerdict.ACCEPT if fresh else MessageVerdict.IGNORE

    def _dispatch(self, message: Message, sender: PeerId, now_ms: int) -> bool:
        match message:
            case Transactions():
                return self._inventory.receive_transactions(message, sender, now_ms=now_ms)
            case Stored():
                return self._inventory.receive_stored(message, sender, now_ms=now_ms)
            case Announce():
                return self._inventory.receive_announce(message, sender, now_ms=now_ms)
            case Votes():
                return self._receive_votes(message, sender)
            case Block():
                return self._receive_block(message, sender, now_ms)
            case Neighbours() | Have() | Want():
                return self._forwarding.receive(message, sender)
            case GetTransactions():
                self._inventory.answer(message, sender)
                return True
            case GetBlock():
                block = read_if_available(self._read_block, message.block_id)
                self._sends.append((sender, block or NotFound(MissingType.BLOCK, [message.block_id])))
                return True
            case NotFound(what=MissingType.TRANSACTION):
                self._inventory.receive_not_found(message.ids, sender, now_ms=now_ms)
                return False
            case _:
                # [IGNORE] The message is of a type that gossip handles.
                return False

    def _receive_block(self, block: Block, sender: PeerId, now_ms: int) -> bool:
        is_new = self._assembler.receive(block, sender, now_ms=now_ms)
        if is_new:
            self._forwarding.mark_known(block)
        return is_new

    def _receive_votes(self, message: Votes, sender: PeerId) -> bool:
        fresh = False
        for vote in message.votes:
            holders = self._votes_seen.get(vote)
            # [IGNORE] The vote has not been seen before.
            if holders is None:
                fresh = True
                self._mark_vote_seen(vote)
                self._votes.append((vote, sender))
            self._votes_seen[vote].add(sender)
        return fresh

    # --- Reports of the driver --------------------------------------------------------------------------------------

    def transactions_stored(
        self, tx_ids: Sequence[bytes], *, own: bool, now_ms: int, raws: Sequence[bytes] = ()
    ) -> None:
        """Note transactions that are on disk now: inform the peers, and complete the blocks that lacked them.

        own: whether they were submitted to this node. Then the whole transactions are sent to peers, otherwise only
        their ids.
        raws: the encoded transactions in the same order; read from disk if empty.
        """
        self._inventory.transactions_stored(tx_ids, own=own, now_ms=now_ms, raws=raws)
        self._assembler.transactions_stored(tx_ids)
        self._inventory.send_requests(now_ms=now_ms)

    def transactions_restored(self, tx_ids: Iterable[bytes]) -> None:
        """Add pending transactions found on disk at the start, before any peer is connected."""
        self._inventory.transactions_restored(tx_ids)

    def votes_restored(self, votes: Iterable[Vote]) -> None:
        """Add votes found on disk at the start, before any peer is connected.

        They are sent to new peers, which may lack the last certificate. An idle chain has no other votes until its next
        heartbeat.
        """
        for vote in votes:
            self._mark_vote_seen(vote)
            self._remember_valid_vote(vote)

    def transaction_refused(self, tx_id: bytes, sender: PeerId, *, invalid: bool, now_ms: int) -> None:
        """Report a transaction that failed its checks.

        invalid: True if ``sender`` sent a wrong body (InvalidTransaction, EncodingError): another peer may have the
        right one. False if the transaction cannot be used now, whoever sends it (UnusableTransaction).
        """
        self._inventory.transaction_refused(tx_id, sender, invalid=invalid, now_ms=now_ms)
        self._inventory.send_requests(now_ms=now_ms)

    def keys_changed(self, *, now_ms: int) -> None:
        """Note that the chain's keys have changed: transactions whose key was unknown may be valid now."""
        self._inventory.keys_changed()
        self._assembler.retry(now_ms=now_ms)
        self._inventory.send_requests(now_ms=now_ms)

    def has_transaction(self, tx_id: bytes) -> bool:
        """Return whether a transaction is on disk; mostly known without reading the disk."""
        return self._inventory.has_transaction(tx_id)

    def is_in_incomplete_block(self, tx_id: bytes) -> bool:
        """Return whether a transaction belongs to a received block of which some transactions are still missing.

        Such a transaction must be accepted even if the pool is full.
        """
        return self._inventory.is_in_incomplete_block(tx_id)

    def seal_filter(self, *, now_ms: int) -> SealFilter:
        """Return the filter that chooses the transactions for a block that is sealed now."""
        return self._inventory.seal_filter(now_ms=now_ms)

    def is_backlogged(self, *, is_short: bool = False) -> bool:
        """Return whether full links have left so much of this node's own transactions unsent that it must take no more.

        is_short: the new transaction has at most ``limits.SHORT_BYTES_MAX``.
        """
        return self._inventory.is_backlog_above(
            limits.BACKLOG_SHORT_BYTES_MAX if is_short else limits.BACKLOG_BYTES_MAX
        )

    def forget(self, tx_ids: Iterable[bytes]) -> None:
        """Forget transactions that are final or expired, because peers need not get them from here any more."""
        self._inventory.forget(tx_ids)

    def request_transactions(self, tx_ids: Iterable[bytes], holders: Iterable[PeerId], *, now_ms: int) -> None:
        """Request transactions of older blocks from any of ``holders``; they are not announced afterwards."""
        self._inventory.request_missing(tx_ids, holders, now_ms=now_ms, quiet=True)
        self._inventory.handle_timer(now_ms=now_ms)
        self._inventory.send_requests(now_ms=now_ms)

    def send_own_block(self, block: Block) -> None:
        """Send a block sealed here to every peer."""
        self._forwarding.mark_known(block)
        self._sends += [(peer, block) for peer in self._peers_without(block)]

    def block_accepted(self, block: Block, sender: PeerId, *, now_ms: int) -> None:
        """Forward or offer a block that the engine accepted."""
        self._assembler.mark_seen(block_id_of(block.sealed.header), sender)
        recipients = self._forwarding.offer(block, self._peers_without(block), now_ms=now_ms)
        self._sends += [(peer, block) for peer in recipients]

    def forget_block(self, block: Block) -> None:
        """Forget a block that was refused or lacks its parent, so that another copy of it is processed."""
        self._assembler.forget(block_id_of(block.sealed.header))
        self._forwarding.forget(block)

    def send_own_vote(self, vote: Vote) -> None:
        """Send this node's own vote to every peer at once, even if it was sent before."""
        self._votes_seen.pop(vote, None)
        self._mark_vote_seen(vote)
        self._remember_valid_vote(vote)
        self._send_votes({peer: [vote] for peer in self._inventory.peers})

    def vote_accepted(self, vote: Vote, sender: PeerId, *, now_ms: int) -> None:
        """Forward or offer a vote that the engine accepted, after a short delay and together with others."""
        self._mark_vote_seen(vote)
        self._votes_seen[vote].add(sender)
        self._remember_valid_vote(vote)
        lacking = [peer for peer in self._inventory.peers if peer not in self._votes_seen[vote]]
        for peer in self._forwarding.offer(vote, lacking, now_ms=now_ms):
            self._votes_to_forward.setdefault(peer, []).append(vote)
        if self._votes_to_forward and self._forward_votes_ms is None:
            self._forward_votes_ms = now_ms + limits.BUNDLE_DELAY_MS

    def forget_vote(self, vote: Vote) -> None:
        """Forget a vote that the engine could not use yet, so that it is processed when a peer sends it again."""
        self._votes_seen.pop(vote, None)

    # --- Time and results -----------------------------------------------------------------------------------------

    def next_timer_ms(self) -> int | None:
        """Return when ``handle_timer`` is due; None if there is nothing to wait for."""
        times = [part.next_timer_ms() for part in (self._inventory, self._assembler, self._forwarding)]
        times.append(self._forward_votes_ms)
        return min((time for time in times if time is not None), default=None)

    def handle_timer(self, *, now_ms: int) -> None:
        """Send due votes, and run the timers of blocks and transactions."""
        self._assembler.handle_timer(now_ms=now_ms)
        self._inventory.handle_timer(now_ms=now_ms)
        self._forwarding.handle_timer(now_ms=now_ms)
        if self._forward_votes_ms is not None and now_ms >= self._forward_votes_ms:
            self._send_votes(self._votes_to_forward)
            self._votes_to_forward = {}
            self._forward_votes_ms = None
        self._inventory.send_requests(now_ms=now_ms)

    def take_ready(self) -> GossipOutput:
        """Return all new results, each only once."""
        ready = GossipOutput(
            sends=self._forwarding.sends + self._sends + self._inventory.take_sends(),
            transactions=self._inventory.received,
            blocks=self._assembler.complete,
            votes=self._votes,
            accepted=self._inventory.accepted,
            banned=self.scores.take_banned(),
            is_confirmed=self._inventory.is_confirmed,
        )
        self._forwarding.sends = []
        self._sends = []
        self._inventory.received = []
        self._assembler.complete = []
        self._votes = []
        self._inventory.accepted = []
        self._inventory.is_confirmed = False
        return ready

    # --- Sending --------------------------------------------------------------------------------------------------

    def _peers_without(self, block: Block) -> list[PeerId]:
        return self._assembler.choose_recipients(block_id_of(block.sealed.header), self._inventory.peers)

    def _send_votes(self, votes_by_peer: dict[PeerId, list[Vote]]) -> None:
        """Send each peer those of its votes that it may lack; peers that lack the same get one object, encoded once."""
        made: dict[tuple[Vote, ...], list[Votes]] = {}
        for peer, votes in votes_by_peer.items():
            lacking = tuple(vote for vote in votes if vote in self._votes_seen and peer not in self._votes_seen[vote])
            if lacking not in made:
                step = limits.VOTES_MAX
                made[lacking] = [Votes(list(batch)) for batch in batched(lacking, step, strict=False)]
            self._sends += [(peer, message) for message in made[lacking]]
            for vote in lacking:
                self._votes_seen[vote].add(peer)

    def _mark_vote_seen(self, vote: Vote) -> None:
        if vote not in self._votes_seen:
            self._votes_seen[vote] = set()
            self._forwarding.mark_known(vote)
            drop_oldest(self._votes_seen, limits.VOTES_SEEN_MAX)

    def _remember_valid_vote(self, vote: Vote) -> None:
        self._valid_votes[vote] = None
        drop_oldest(self._valid_votes, limits.VOTES_TO_NEW_PEER_MAX)
