"""Fetches missing blocks from peers that are ahead, and reports how far behind this node is. Does no I/O.

A block is fetched in three parts: its header, its *body* (the list of its transactions' ids), and its transactions.
Headers come from one peer, the *leader*. Bodies and transactions can be checked against the headers, so they come from
all peers that have them, in parallel. ``p2p.chain_download`` holds the blocks meanwhile. Its *anchor* is the final
block above which the download began, and its *tail* is the last header received.

The ordinary case, for a node with the final block 100 and a peer whose status reports block 900:

1. ``_best_leader`` chooses that peer, and ``_request_headers`` asks it for the headers from 101 on.
2. ``_request_bodies`` spreads the requests for their bodies over the peers.
3. Gossip fetches the missing transactions, and the caller reports them with ``transactions_stored``.
4. ``take_ready`` returns the complete blocks in order of height, and the caller passes them to the engine.
5. The download ends once block 900 is complete. Gossip brings the later blocks.

The handlers of messages and timers record what has happened, and then call ``_continue_download``, which decides what
to request next.

Invariants:

- There is at most one download, and its leader is a connected peer.
- A request is repeated to another peer once nothing of its answer arrives any more. The first answer may still come,
  at any time, so a missing, late or unrequested answer is never a fault. Only data that is provably false is penalised.
- A *failure*, such as a timeout, is not a penalty. The peer only *cools off* for a while, and others are preferred.

No progress is stored. After a crash or a restart, the download begins above the final block and skips what is on disk.

Source: docs/spec/protocol.md, "Peering".
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence

from consensus.engine_output import MessageVerdict
from ledger.block import Block, SealedHeader, block_id_of
from ledger.codec import encode
from ledger.errors import LedgerError, PeerError
from ledger.storage.store import read_if_available
from ledger.util.caches import drop_oldest
from p2p import limits
from p2p.chain_download import BranchSwitchError, ChainDownload, ChainView
from p2p.links import Deadline, LinkOf, ideal_link
from p2p.messages import (
    Begins,
    BlockBody,
    Bodies,
    GetBodies,
    GetHeaders,
    Headers,
    Message,
    MissingType,
    NotFound,
    Status,
)
from p2p.peer_scores import PeerId
from p2p.sync_peers import BodyRequest, SyncOutput, SyncPeer, SyncStatus


def is_for_sync(message: Message) -> bool:
    """Return whether a message is for ``Sync.receive``; otherwise it is for ``Gossip.receive``."""
    if isinstance(message, NotFound):
        return message.what is MissingType.BODY
    return isinstance(message, Status | Begins | GetHeaders | Headers | GetBodies | Bodies)


class Sync:
    """Keeps the chain of one node up to date with those of its peers.

    Args:
        chain: Reads this node's chain.
        request_transactions: Requests transactions by id from any of the given peers
            (``Gossip.request_transactions``). Once they are on disk, the caller calls ``transactions_stored``.
        first_height: The height of the lowest block that this node can send. It is above 1 after joining by a snapshot.
        link_of: Returns the state of the connection to a peer.
    """

    def __init__(
        self,
        chain: ChainView,
        *,
        request_transactions: Callable[..., None],
        first_height: int = 1,
        link_of: LinkOf = ideal_link,
    ) -> None:
        self._chain = chain
        self._link_of = link_of
        self._first_height = first_height
        self._request_transactions = request_transactions
        self._peers: dict[PeerId, SyncPeer] = {}
        self._download: ChainDownload | None = None
        self._branch_switches = 0
        """How often a leader has switched branches. It is reset when a download completes, and at its limit."""
        self._stall: Deadline | None = None
        """The timeout for the next transaction of the download, from any peer."""
        self._last_timer_ms = -1
        self._status_due_ms: int | None = None
        self._refused: OrderedDict[bytes, None] = OrderedDict()
        """The ids of the downloaded blocks that the engine found invalid, as an ordered set."""
        self._sends: list[tuple[PeerId, Message]] = []
        self._blocks: list[tuple[Block, PeerId]] = []
        self._gap: int | None = None
        """The height of the last needed block that no peer could supply."""
        self._gap_reported: int | None = None
        """The value of ``_gap`` at the last ``take_ready``, so that each gap is reported once."""

    # --- Status -----------------------------------------------------------------------------------------------------

    def status(self) -> SyncStatus:
        """Return how many blocks this node is behind its peers, and whether it is fetching them."""
        own_height = self._chain.status().head_height
        reports = [(peer.failures, peer.status.head_height) for peer in self._peers.values() if peer.status is not None]
        if not reports:
            return SyncStatus("alone", behind_blocks=0, target_height=own_height, peers=0)

        # Only the most reliable peers count: otherwise one with a false height could keep this node "syncing" for ever.
        fewest_failures, _ = min(reports)
        reliable_heights = [height for failures, height in reports if failures == fewest_failures]
        target_height = max(own_height, *reliable_heights)
        is_syncing = self._download is not None or target_height >= own_height + limits.SYNC_LAG_BLOCKS
        return SyncStatus(
            "syncing" if is_syncing else "in step",
            behind_blocks=target_height - own_height,
            target_height=target_height,
            peers=len(reports),
        )

    def peer_status(self, peer_id: PeerId) -> Status | None:
        """Return the last status message of a peer."""
        peer = self._peers.get(peer_id)
        return peer.status if peer else None

    def final_heights_of(self, peer_id: PeerId) -> range:
        """Return the heights of the final blocks that a peer claims to have."""
        peer = self._peers.get(peer_id)
        if peer is None or peer.status is None:
            return range(0)
        return range(peer.first_height, peer.status.final_height + 1)

    def set_first_height(self, height: int) -> None:
        """Tell the peers that this node can send the blocks from a lower height on, because it has fetched them."""
        if height != self._first_height:
            self._first_height = height
            self._sends += [(peer_id, Begins(height)) for peer_id in self._peers]

    # --- Peers ------------------------------------------------------------------------------------------------------

    def peer_up(self, peer_id: PeerId, *, now_ms: int) -> None:
        """Add a peer that has connected, and send it this node's status."""
        self._peers[peer_id] = SyncPeer()
        if self._first_height > 1:
            self._sends.append((peer_id, Begins(self._first_height)))
        self._sends.append((peer_id, self._chain.status()))
        if self._status_due_ms is None:
            self._status_due_ms = now_ms + limits.STATUS_INTERVAL_MS

    def peer_down(self, peer_id: PeerId, *, now_ms: int) -> None:
        """Remove a peer that has disconnected; open requests to it go to other peers."""
        peer = self._peers.pop(peer_id, None)
        if peer is None:
            return
        if self._download is not None:
            self._download.release_body_requests(peer_id, peer.cancel_body_requests(), lacks=False)
            if self._download.leader == peer_id:
                self._change_leader(now_ms)
        self._continue_download(now_ms)

    # --- Messages ---------------------------------------------------------------------------------------------------

    def receive(self, message: Message, sender: PeerId, *, now_ms: int) -> MessageVerdict:
        """Process a message from a connected peer.

        Returns IGNORE for an answer that is no longer needed. Raises PeerError or InvalidBlock for invalid data: the
        caller penalises the sender with ``Gossip.penalise``, and the data are requested from another peer.
        """
        peer = self._peers.get(sender)
        # [IGNORE] The sender is still connected. Its message may have waited while the connection closed.
        if peer is None:
            return MessageVerdict.IGNORE

        is_useful = True
        match message:
            case Status():
                self._receive_status(message, peer, now_ms)
            case Begins():
                peer.first_height = message.height
            case GetHeaders():
                self._answer_headers(message, sender)
            case GetBodies():
                self._answer_bodies(message, sender)
            case Headers():
                is_useful = self._receive_headers(message, sender, peer, now_ms)
            case Bodies():
                is_useful = self._receive_bodies(message, sender, peer, now_ms)
            case NotFound(what=MissingType.BODY):
                is_useful = self._receive_not_found(message, sender, peer, now_ms)
            case _:
                is_useful = False
        self._continue_download(now_ms)
        return MessageVerdict.ACCEPT if is_useful else MessageVerdict.IGNORE

    def _receive_status(self, status: Status, peer: SyncPeer, now_ms: int) -> None:
        """Record a peer's status, and since when this node has lacked the peer's latest block."""
        is_first_status = peer.status is None
        peer.status = status
        if read_if_available(self._chain.has_block, status.head_id):
            peer.unknown_since_ms = None
        elif peer.unknown_since_ms is None:
            # Gossip normally gets a grace period to bring the block. But blocks from before the connection are not
            # pushed, and without them this node would seal on another branch, so the first status skips that period.
            peer.unknown_since_ms = now_ms - limits.SYNC_GRACE_MS if is_first_status else now_ms

    def _receive_headers(self, message: Headers, sender: PeerId, peer: SyncPeer, now_ms: int) -> bool:
        """Add the leader's headers to the download; return False if they do not answer the open request."""
        # Answers carry no request id. If an earlier request was given up, this may be the late answer to that one.
        is_only_request = peer.unanswered_header_requests == 1
        peer.unanswered_header_requests = max(0, peer.unanswered_header_requests - 1)
        download = self._download
        asked_count = peer.headers_asked

        # [IGNORE] Headers were requested from the sender, which leads the download.
        if asked_count == 0 or download is None or download.leader != sender:
            return False
        # [IGNORE] The open request is the only unanswered one, or the headers match its start and its count.
        may_be_answer = is_only_request or (
            download.continues_with(message.headers) and len(message.headers) <= asked_count
        )
        if not may_be_answer:
            return False

        peer.cancel_headers_request()
        # What the peer's status promised can be held against it only if it made this answer afterwards.
        # A height of -1 promises nothing.
        promised_height = peer.final_height_when_asked if is_only_request else -1
        if not message.headers:
            self._handle_missing_headers(download, peer, promised_height, now_ms)
            return True

        try:
            download.add_headers(message.headers, count=asked_count, is_refused=self._refused.__contains__)
            is_withholding = len(message.headers) < asked_count and peer.has_block_at(download.tail_height + 1)
            if is_withholding:
                # The peer sent fewer headers than it has, although all would fit. Sending them one at a time could keep
                # this node behind for ever.
                peer.failures += 1
                self._change_leader(now_ms)
        except BranchSwitchError:
            self._handle_other_branch(download, peer, promised_height, now_ms)
        except LedgerError:
            # The caller penalises the peer. Earlier answers were verified, and are kept.
            peer.count_failure(now_ms)
            self._change_leader(now_ms)
            self._continue_download(now_ms)
            raise
        return True

    def _handle_missing_headers(
        self, download: ChainDownload, peer: SyncPeer, promised_height: int, now_ms: int
    ) -> None:
        """Continue with another peer's headers: this one sent none although its status says that it has more.

        Raises PeerError if the next block is not above ``promised_height``, which the peer had reported as final.
        """
        peer.count_failure(now_ms)
        height = download.tail_height + 1
        self._change_leader(now_ms)
        # [REJECT] The header that the peer did not send is above the height that it reported as final.
        if promised_height >= height:
            self._continue_download(now_ms)
            raise PeerError(
                "the peer did not send the header of a block that it reports as final",
                where="headers",
                expected=f"a header at height {height}",
            )

    def _handle_other_branch(self, download: ChainDownload, peer: SyncPeer, promised_height: int, now_ms: int) -> None:
        """Start the download again, because the peer has sent headers of another branch than before.

        Raises PeerError if a block up to ``promised_height``, and so final for the peer, contradicts one final here.
        """
        if download.tail_height == download.anchor_height:
            # The peer's headers do not even continue this node's final block. That alone is no fault: an honest peer
            # that lacks a certificate may be on another branch for a while.
            peer.count_failure(now_ms)
            self._restart()
            # [REJECT] The peer has not claimed finality at the height where its branch differs from this node's final
            # block.
            if promised_height >= download.anchor_height:
                self._continue_download(now_ms)
                raise PeerError(
                    "the peer's final block conflicts with ours",
                    where="headers.parent_id",
                    expected=f"the same block at height {download.anchor_height}",
                )
            return
        self._restart_after_branch_switch(peer, now_ms)

    def _restart_after_branch_switch(self, leader: SyncPeer, now_ms: int) -> None:
        """Start the download again, because its leader has switched to another branch.

        After too many switches, another peer is preferred as the leader.
        """
        self._branch_switches += 1
        if self._branch_switches > limits.SYNC_FORKS_MAX:
            self._branch_switches = 0
            leader.count_failure(now_ms)
            lowest_block = self._download.lowest_block if self._download else None
            if lowest_block is not None:
                self._gap = lowest_block.height
        self._restart()

    def _receive_bodies(self, message: Bodies, sender: PeerId, peer: SyncPeer, now_ms: int) -> bool:
        """Add bodies to the download; return whether they answer an open request. Raises PeerError for false ones."""
        download = self._download
        # [IGNORE] A download is under way.
        if download is None:
            return False

        try:
            # Bodies are checked against their headers, so those of a late answer are used too.
            download.add_bodies(message.bodies)
        except PeerError:
            download.release_body_requests(sender, peer.cancel_body_requests(), lacks=True)
            peer.count_failure(now_ms)
            if download.leader == sender:
                self._change_leader(now_ms)
            self._continue_download(now_ms)
            raise

        answered = {body.block_id for body in message.bodies}
        request = next((request for request in peer.body_requests if answered.intersection(request.block_ids)), None)
        # [IGNORE] The bodies answer an open request.
        if request is None:
            return False

        self._close_body_request(sender, peer, request, now_ms)
        peer.failures = 0
        peer.bodies_took_ms = now_ms - request.sent_ms
        # Bodies that did not fit into the answer are requested again.
        download.release_body_requests(sender, request.block_ids, lacks=False)
        return True

    def _receive_not_found(self, message: NotFound, sender: PeerId, peer: SyncPeer, now_ms: int) -> bool:
        """Note which requested bodies a peer lacks, so that others are asked; return whether there were any."""
        requested = {block_id for request in peer.body_requests for block_id in request.block_ids}
        lacking = set(message.ids) & requested
        # [IGNORE] At least one of the bodies that the peer lacks was requested from it.
        if not lacking or self._download is None:
            return False
        self._download.release_body_requests(sender, lacking, lacks=True)
        for request in list(peer.body_requests):
            request.block_ids = [block_id for block_id in request.block_ids if block_id not in lacking]
            if not request.block_ids:
                self._close_body_request(sender, peer, request, now_ms)
        return True

    def _close_body_request(self, peer_id: PeerId, peer: SyncPeer, request: BodyRequest, now_ms: int) -> None:
        """Remove a request. If it was the oldest, the time for the next one begins now."""
        is_oldest = request is peer.body_requests[0]
        peer.body_requests.remove(request)
        if is_oldest:
            peer.bodies_deadline = self._new_deadline(peer_id, now_ms) if peer.body_requests else None

    def _answer_headers(self, message: GetHeaders, sender: PeerId) -> None:
        """Send the requested headers, as many as this node has and as fit into one message."""
        if message.from_height < self._first_height:
            # Without an answer, the peer asks another. An empty one would falsely say that there are no such blocks.
            return

        headers: list[SealedHeader] = []
        bytes_left = limits.HEADERS_BYTES_MAX
        for height in range(message.from_height, message.from_height + message.count):
            block_id = read_if_available(self._chain.block_id_at, height)
            sealed = None if block_id is None else read_if_available(self._chain.header, block_id)
            if sealed is None:
                break
            bytes_left -= len(encode(sealed))
            # The first header is sent whatever its size.
            if headers and bytes_left < 0:
                break
            headers.append(sealed)

        if not headers and message.from_height <= self._chain.status().final_height:
            # The header is damaged on this disk. Without an answer the peer asks another one; an empty one would be
            # false.
            return
        self._sends.append((sender, Headers(headers)))

    def _answer_bodies(self, message: GetBodies, sender: PeerId) -> None:
        """Send the requested bodies, as many as the link carries in a second but at least one, and name the missing."""
        bodies: list[BlockBody] = []
        missing: list[bytes] = []
        # A longer answer would hold up the link, and the peer might give up waiting.
        bytes_left = min(self._link_of(sender).burst_bytes, limits.BODIES_BYTES_MAX)
        for block_id in message.block_ids:
            block = read_if_available(self._chain.block, block_id)
            if block is None:
                missing.append(block_id)
                continue
            body = BlockBody(block_id, block.body)
            bytes_left -= len(encode(body))
            if bodies and bytes_left < 0:
                break
            bodies.append(body)

        if missing:
            self._sends.append((sender, NotFound(MissingType.BODY, missing)))
        if bodies:
            self._sends.append((sender, Bodies(bodies)))

    # --- Reports of the driver --------------------------------------------------------------------------------------

    def transactions_stored(self, tx_ids: Sequence[bytes], *, now_ms: int) -> None:
        """Note transactions that are on disk now, which may complete blocks."""
        if self._download is not None and self._download.transactions_stored(tx_ids):
            self._stall = self._new_stall_deadline(now_ms)
            self._continue_download(now_ms)

    def transaction_refused(self, tx_id: bytes) -> None:
        """Note that a downloaded transaction cannot be used, at least for now."""
        if self._download is not None:
            self._download.transaction_refused(tx_id)

    def keys_changed(self, *, now_ms: int) -> None:
        """Note that the chain's keys have changed: transactions whose key was unknown may be valid now."""
        if self._download is not None and self._download.keys_changed():
            self._continue_download(now_ms)

    def block_refused(self, block: Block, *, now_ms: int) -> None:
        """Note that the engine found a downloaded block invalid: its branch is not downloaded again."""
        self._refused[block_id_of(block.sealed.header)] = None
        drop_oldest(self._refused, limits.SYNC_BAD_BLOCKS_MAX)
        if self._download is not None:
            leader = self._peers.get(self._download.leader)
            if leader is not None:
                leader.count_failure(now_ms)
            self._restart()
        self._continue_download(now_ms)

    def note_unknown_parent(self, block: Block, sender: PeerId, *, now_ms: int) -> None:
        """Note that ``sender`` sent a new block whose parent is missing here: it has blocks that this node lacks."""
        peer = self._peers.get(sender)
        if peer is None or peer.status is None:
            return
        header = block.sealed.header
        # The block replaces the head in the peer's status, unless that names a missing block that is at least as high.
        is_higher = header.height > peer.status.head_height
        if is_higher or read_if_available(self._chain.has_block, peer.status.head_id):
            old_status = peer.status
            peer.status = Status(
                head_height=header.height,
                head_id=block_id_of(header),
                head_slot=header.slot,
                justified_height=old_status.justified_height,
                final_height=old_status.final_height,
                final_id=old_status.final_id,
                member_id=old_status.member_id,
                agent=old_status.agent,
            )

        # The time is backdated, so that the download does not wait for the grace period.
        peer.unknown_since_ms = now_ms - limits.SYNC_GRACE_MS
        self._continue_download(now_ms)

    # --- Time and results ---------------------------------------------------------------------------------------------

    def next_timer_ms(self) -> int | None:
        """Return when ``handle_timer`` is due; None if there is nothing to wait for."""
        if not self._peers:
            return None
        times = [self._status_due_ms, self._stall.due_ms if self._stall else None]
        for peer in self._peers.values():
            times += [deadline.due_ms for deadline in (peer.headers_deadline, peer.bodies_deadline) if deadline]
            if self._download is None and peer.unknown_since_ms is not None:
                # Wake up once when the peer may become a leader. After that, only a new message can start a download.
                check_ms = max(peer.unknown_since_ms + limits.SYNC_GRACE_MS, peer.cool_until_ms)
                times.append(check_ms if check_ms > self._last_timer_ms else None)
        return min((time for time in times if time is not None), default=None)

    def handle_timer(self, *, now_ms: int) -> None:
        """Send this node's status, handle timeouts, and check again which peers are ahead."""
        if self._status_due_ms is not None and now_ms >= self._status_due_ms:
            self._status_due_ms = now_ms + limits.STATUS_INTERVAL_MS
            message = self._chain.status()
            self._sends += [(peer_id, message) for peer_id in self._peers]

        for peer_id, peer in self._peers.items():
            if self._is_missed(peer.bodies_deadline, peer_id, now_ms):
                asked = peer.cancel_body_requests()
                peer.count_failure(now_ms)
                lowest_block = self._download.lowest_block if self._download else None
                if self._download is not None and lowest_block is not None:
                    # A leader without the bodies may have invented its headers; but if no other peer has them, it is
                    # asked again.
                    is_suspect = self._download.leader == peer_id and len(self._holders(lowest_block.height)) > 1
                    self._download.release_body_requests(peer_id, asked, lacks=is_suspect)

            if self._is_missed(peer.headers_deadline, peer_id, now_ms):
                peer.cancel_headers_request()
                peer.count_failure(now_ms)
                if self._download is not None and self._download.leader == peer_id:
                    self._change_leader(now_ms)

        if self._stall is not None and now_ms >= self._stall.due_ms:
            self._handle_stall(self._stall, now_ms)
        self._last_timer_ms = now_ms
        self._continue_download(now_ms)

    def take_ready(self) -> SyncOutput:
        """Return the new messages to send and the new complete blocks, each only once."""
        new_gap = self._gap if self._gap != self._gap_reported else None
        ready = SyncOutput(self._sends, self._blocks, new_gap)
        self._sends = []
        self._blocks = []
        self._gap_reported = self._gap
        return ready

    # --- Download ----------------------------------------------------------------------------------------------------

    def _new_deadline(self, peer_id: PeerId, now_ms: int) -> Deadline:
        return Deadline(limits.SYNC_TIMEOUT_MS, now_ms=now_ms, received_bytes=self._link_of(peer_id).received_bytes)

    def _is_missed(self, deadline: Deadline | None, peer_id: PeerId, now_ms: int) -> bool:
        if deadline is None:
            return False
        return deadline.is_missed(now_ms=now_ms, received_bytes=self._link_of(peer_id).received_bytes)

    def _new_stall_deadline(self, now_ms: int) -> Deadline:
        return Deadline(limits.SYNC_STALL_MS, now_ms=now_ms, received_bytes=self._received_bytes())

    def _received_bytes(self) -> int:
        return sum(self._link_of(peer_id).received_bytes for peer_id in self._peers)

    def _handle_stall(self, stall: Deadline, now_ms: int) -> None:
        """Request the lowest block's missing transactions from all peers, or finally change the leader."""
        lowest_block = self._download.lowest_block if self._download else None
        is_stalled = stall.is_missed(now_ms=now_ms, received_bytes=self._received_bytes())
        if is_stalled:
            self._stall = self._new_stall_deadline(now_ms)
        if self._download is not None and lowest_block is not None and lowest_block.missing:
            if is_stalled:
                lowest_block.stalls += 1
            if lowest_block.stalls > limits.SYNC_STALLS_MAX:
                # No peer has them. If the block is part of the chain, another leader has it; received transactions are
                # kept.
                self._gap = lowest_block.height
                self._peers[self._download.leader].count_failure(now_ms)
                self._restart()
                return
            self._request_transactions(sorted(lowest_block.missing), list(self._peers), now_ms=now_ms)

    def _holders(self, height: int) -> list[PeerId]:
        """Return the peers that claim to have the block at ``height``."""
        return [peer_id for peer_id, peer in self._peers.items() if peer.has_block_at(height)]

    def _restart(self) -> None:
        """End the download without a result; the next one begins above this node's final block."""
        self._download = None
        self._stall = None
        for peer in self._peers.values():
            # Answers to open requests are no longer needed.
            peer.cancel_headers_request()
            peer.cancel_body_requests()

    def _change_leader(self, now_ms: int) -> None:
        """Continue with another peer's headers, or end the download if no other is ahead."""
        assert self._download is not None
        old_leader = self._peers.get(self._download.leader)
        if old_leader is not None:
            old_leader.cancel_headers_request()
        leader = self._best_leader(now_ms)
        if leader is None:
            self._restart()
        else:
            self._download.leader = leader

    def _best_leader(self, now_ms: int) -> PeerId | None:
        """Return the best peer to get headers from: one that has further blocks, and has not just failed to answer.

        The best is the one with the fewest failures since its last good answer; of several, the one with the highest
        chain. None if there is no such peer.
        """
        own_status = self._chain.status()
        ranks: dict[PeerId, tuple[int, int, int, int]] = {}
        for peer_id, peer in self._peers.items():
            status = peer.status
            if status is None or now_ms < peer.cool_until_ms:
                continue
            if peer.is_ahead(own_status, now_ms) and not read_if_available(self._chain.has_block, status.head_id):
                ranks[peer_id] = (-peer.failures, status.final_height, status.justified_height, status.head_height)
        return max(ranks, key=lambda peer_id: (ranks[peer_id], peer_id), default=None)

    def _continue_download(self, now_ms: int) -> None:
        """Start, continue or end the download: send requests within the window, and collect complete blocks."""
        if self._download is None:
            leader = self._best_leader(now_ms)
            own_status = self._chain.status()
            if leader is None:
                # A peer that joined by a snapshot may be ahead, and yet lack the block that this node needs next.
                if any(peer.lacks_next_block(own_status) for peer in self._peers.values()):
                    self._gap = own_status.final_height + 1
                return
            self._download = ChainDownload(
                self._chain, leader, anchor_height=own_status.final_height, anchor_id=own_status.final_id
            )
            self._stall = self._new_stall_deadline(now_ms)

        download = self._download
        self._request_headers(download, now_ms)
        self._request_bodies(download, now_ms)
        self._blocks += [(block, download.leader) for block in download.take_complete()]
        for pending in download.next_incomplete_blocks():
            self._request_transactions(sorted(pending.missing), self._holders(pending.height), now_ms=now_ms)

        leader_peer = self._peers[download.leader]
        lowest_block = download.lowest_block
        is_body_unavailable = (
            lowest_block is not None
            and lowest_block.body is None
            and lowest_block.lacking.issuperset(self._holders(lowest_block.height))
        )
        is_complete = (
            lowest_block is None
            and leader_peer.status is not None
            and download.tail_height >= leader_peer.status.head_height
        )
        if is_body_unavailable:
            # Not even the leader has the body: it switched to another branch, or its store is damaged.
            self._restart_after_branch_switch(leader_peer, now_ms)
            self._continue_download(now_ms)
        elif is_complete:
            # Everything is downloaded, until the peer reports a higher block.
            leader_peer.unknown_since_ms = None
            leader_peer.cool_until_ms = now_ms + limits.SYNC_GRACE_MS
            self._branch_switches = 0
            self._restart()

    def _request_headers(self, download: ChainDownload, now_ms: int) -> None:
        """Ask the leader for the next headers, if it has more and no request is open."""
        leader = self._peers[download.leader]
        leader_height = leader.status.head_height if leader.status else 0
        # The window limits the blocks in memory. It is refilled once half of it is free, and not after every block.
        room = min(download.headers_allowed, limits.HEADERS_MAX)
        if leader.headers_asked or download.tail_height >= leader_height or room < limits.SYNC_WINDOW_BLOCKS // 2:
            return

        leader.headers_asked = room
        leader.headers_deadline = self._new_deadline(download.leader, now_ms)
        leader.unanswered_header_requests += 1
        leader.final_height_when_asked = leader.status.final_height if leader.status else 0
        self._sends.append((download.leader, GetHeaders(download.tail_height + 1, room)))

    def _request_bodies(self, download: ChainDownload, now_ms: int) -> None:
        """Spread requests for the missing bodies over the peers, beginning with the most reliable and fastest."""
        rested_ids = [peer_id for peer_id, peer in self._peers.items() if now_ms >= peer.cool_until_ms]
        # If every peer is cooling off, they are all asked nevertheless.
        peers = {peer_id: self._peers[peer_id] for peer_id in rested_ids or self._peers}
        best_first = sorted(peers, key=lambda peer_id: (peers[peer_id].failures, peers[peer_id].bodies_took_ms))

        # Each round allows one more open request, so that the first peer does not get all of a short download.
        for open_max in range(1, limits.SYNC_BODY_REQUESTS_MAX + 1):
            for peer_id in best_first:
                peer = peers[peer_id]
                if peer.status is None or len(peer.body_requests) >= open_max:
                    continue
                asked_bytes = sum(request.size for request in peer.body_requests)
                ids, size = download.next_body_ids(peer_id, peer.status.head_height, asked_bytes=asked_bytes)
                if ids:
                    peer.body_requests.append(BodyRequest(ids, size, now_ms))
                    peer.bodies_deadline = peer.bodies_deadline or self._new_deadline(peer_id, now_ms)
                    self._sends.append((peer_id, GetBodies(ids)))
