"""Fetches a snapshot from a peer, and from another one after an invalid answer, a timeout or a disconnect.

Uses no network or clock. If another peer has to continue, the verified rows are kept. Received rows are written in a
thread (``SnapshotClient.write``), while the next part is being transferred.

Source: docs/spec/protocol.md, "Snapshots".
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from consensus.snapshot import SnapshotReceiver
from consensus.snapshot_reader import Part
from ledger.block import block_id_of
from ledger.errors import EncodingError, InvalidProof, LedgerError, PeerError
from p2p import limits
from p2p.links import Deadline, LinkOf, ideal_link
from p2p.messages import (
    GetPart,
    GetSnapshot,
    Message,
    NoSnapshot,
    Snapshot,
    SnapshotPart,
    SnapshotRefusal,
    Status,
)
from p2p.peer_scores import PeerId

type StartReceiver = Callable[[Snapshot], SnapshotReceiver]
"""Returns the receiver that verifies and stores the rows. Raises InvalidProof."""

NO_PEER: Final = "no peer is connected"
"""The value of ``SnapshotClient.problem`` for a node that has no connection to any peer."""


@dataclass(slots=True)
class _Peer:
    """A connected peer, and whether it may send a snapshot.

    Attributes:
        refusal: why the peer sends no snapshot; empty if it may.
        retry_ms: when it may be asked again; None: never.
        failures: how often it did not answer, or its snapshot expired.
    """

    status: Status | None = None
    refusal: str = ""
    retry_ms: int | None = 0
    failures: int = 0


@dataclass(slots=True)
class _Request:
    """The open request to a peer."""

    peer: PeerId
    from_height: int
    deadline: Deadline
    end_ms: int
    """When a transfer without record keys must be finished: the server closes the snapshot then."""
    block_id: bytes = b""
    """Id of the final block of the snapshot that the peer sends; empty before its first answer."""


class SnapshotClient:
    """Fetches a snapshot for a node whose store is empty.

    Attributes:
        receiver: verifies and stores the received rows; None before the first answer.
    """

    def __init__(self, begin: StartReceiver, link_of: LinkOf = ideal_link) -> None:
        self._link_of = link_of
        self.receiver: SnapshotReceiver | None = None
        self._begin = begin
        self._peers: dict[PeerId, _Peer] = {}
        self._invalid_peers: dict[PeerId, str] = {}
        self._new_invalid_peers: list[tuple[PeerId, str]] = []
        self._request: _Request | None = None
        self._source: PeerId = b""
        """The peer whose rows are in the receiver."""
        self._sends: list[tuple[PeerId, Message]] = []
        self._is_all_written = True

    @property
    def is_complete(self) -> bool:
        """Return whether all rows are received and written, so that ``receiver.finish`` can be called."""
        return self.receiver is not None and self.receiver.wanted is None and self._is_all_written

    @property
    def problem(self) -> str:
        """Return why no peer sends a snapshot; empty during a transfer."""
        if self._request is not None or (self.receiver is not None and self.receiver.wanted is None):
            return ""
        # Peers with invalid snapshots are disconnected.
        whys = {peer.refusal for peer in self._peers.values() if peer.refusal} or {*self._invalid_peers.values()}
        return "; ".join(sorted(whys)) or ("no peer has reported its height yet" if self._peers else NO_PEER)

    @property
    def has_peers(self) -> bool:
        """Return whether any peer is connected."""
        return bool(self._peers)

    @property
    def is_refused(self) -> bool:
        """Return whether peers are connected, and none of them will ever send a snapshot."""
        return self.has_peers and all(peer.retry_ms is None for peer in self._peers.values())

    # -- peers -----------------------------------------------------------------------------------------------------

    def peer_up(self, peer_id: PeerId, *, now_ms: int) -> None:
        """Add a peer that has connected."""
        peer = self._peers[peer_id] = _Peer()
        if peer_id in self._invalid_peers:
            peer.refusal = self._invalid_peers[peer_id]
            peer.retry_ms = None
        self._request_snapshot(now_ms)

    def peer_down(self, peer_id: PeerId, *, now_ms: int) -> None:
        """Remove a peer that has disconnected; if it was sending the snapshot, another peer continues."""
        self._peers.pop(peer_id, None)
        if self._request is not None and self._request.peer == peer_id:
            self._request = None
            self._request_snapshot(now_ms)

    def receive(self, message: Message, sender: PeerId, *, now_ms: int) -> None:
        """Process a message from a peer."""
        peer = self._peers.get(sender)
        request = self._request
        if peer is None:
            return
        if isinstance(message, Status):
            peer.status = message
        elif request is not None and request.peer == sender:
            try:
                self._process(message, request, peer, now_ms)
            except (InvalidProof, EncodingError, PeerError) as error:
                self._reject(sender, error, now_ms)
        self._request_snapshot(now_ms)

    def _process(self, message: Message, request: _Request, peer: _Peer, now_ms: int) -> None:
        if isinstance(message, NoSnapshot):
            peer.refusal = message.reason
            peer.retry_ms = None if message.why is SnapshotRefusal.NEVER else now_ms + limits.SNAPSHOT_RETRY_MS
            if message.why is SnapshotRefusal.GONE:
                peer.refusal = ""
                peer.retry_ms = now_ms
                peer.failures += 1
            self._request = None
        elif isinstance(message, Snapshot) and not request.block_id:
            is_too_old = message.sealed.header.height < request.from_height
            # [IGNORE] The snapshot is recent enough, or the peer has no earlier failed request that it may answer late
            if is_too_old and peer.failures:
                return
            # [REJECT] The snapshot is not older than was requested
            if is_too_old:
                raise PeerError("the snapshot is older than requested", where="snapshot", expected=request.from_height)
            self.receiver = self._begin(message)
            self._source = request.peer
            request.block_id = block_id_of(message.sealed.header)
            self._request_part(request, self.receiver, now_ms)
        elif isinstance(message, SnapshotPart) and request.block_id and self.receiver is not None:
            rows = [(row.key, row.value) for row in message.rows]
            self.receiver.receive(Part(rows, message.left, bool(message.is_last)))
            self._is_all_written = False
            self._request_part(request, self.receiver, now_ms)

    def _request_part(self, request: _Request, receiver: SnapshotReceiver, now_ms: int) -> None:
        if receiver.wanted is None:
            self._request = None
            return
        end_ms = request.end_ms + receiver.records[1] // limits.SNAPSHOT_RECORDS_PER_S * 1000
        request.deadline = self._new_deadline(request.peer, min(limits.SNAPSHOT_ANSWER_MS, end_ms - now_ms), now_ms)
        self._sends.append((request.peer, GetPart(request.block_id, *receiver.wanted)))

    def _new_deadline(self, peer_id: PeerId, timeout_ms: int, now_ms: int) -> Deadline:
        return Deadline(timeout_ms, now_ms=now_ms, received_bytes=self._link_of(peer_id).received_bytes)

    def _reject(self, sender: PeerId, error: LedgerError, now_ms: int) -> None:
        """Discard the snapshot of a peer that sent invalid data; continue with another peer."""
        self._request = self.receiver = None
        self._invalid_peers[sender] = f"a peer sent an invalid snapshot: {error.sentence()}"
        self._new_invalid_peers.append((sender, error.sentence()))
        peer = self._peers.get(sender)
        if peer is not None:
            peer.refusal = self._invalid_peers[sender]
            peer.retry_ms = None
        self._request_snapshot(now_ms)

    # -- timers and writing ----------------------------------------------------------------------------------------

    def next_timer_ms(self) -> int | None:
        """Return when ``handle_timer`` is due; None if there is nothing to wait for."""
        if self._request is not None:
            return self._request.deadline.due_ms
        return min((p.retry_ms for p in self._peers.values() if p.retry_ms is not None and p.status), default=None)

    def handle_timer(self, *, now_ms: int) -> None:
        """Handle a timeout; ask peers again whose retry time has come."""
        request = self._request
        received_bytes = self._link_of(request.peer).received_bytes if request is not None else 0
        if request is not None and request.deadline.is_missed(now_ms=now_ms, received_bytes=received_bytes):
            peer = self._peers[request.peer]
            peer.failures += 1
            peer.refusal = "a peer did not respond"
            peer.retry_ms = now_ms + limits.SNAPSHOT_RETRY_MS
            self._request = None
        self._request_snapshot(now_ms)

    def take_sends(self) -> list[tuple[PeerId, Message]]:
        """Return the new messages to send, each only once."""
        sends = self._sends
        self._sends = []
        return sends

    def take_invalid_peers(self) -> list[tuple[PeerId, str]]:
        """Return the peers that sent invalid data, each once and with the error. They must then be banned."""
        lies = self._new_invalid_peers
        self._new_invalid_peers = []
        return lies

    def write(self) -> None:
        """Verify and write the received rows; to be called in a thread.

        Raises LedgerError, to be passed to ``write_finished``.
        """
        if self.receiver is not None:
            self.receiver.write()

    def write_finished(self, error: InvalidProof | None, *, now_ms: int) -> None:
        """Note that ``write`` has ended; ``error``: the invalid data that it found."""
        self._is_all_written = True
        if error is not None:
            self._reject(self._source, error, now_ms)

    def _request_snapshot(self, now_ms: int) -> None:
        """Request a snapshot from the most reliable peer, of several from the one with the longest chain.

        Does nothing while a transfer is under way.
        """
        if self._request is not None or (self.receiver is not None and self.receiver.wanted is None):
            return
        able = [
            (-peer.failures, peer.status.final_height, peer_id)
            for peer_id, peer in self._peers.items()
            if peer.status is not None and peer.retry_ms is not None and now_ms >= peer.retry_ms
        ]
        if able:
            _, height, peer_id = max(able)
            from_height = max(0, height - limits.SNAPSHOT_BEHIND_BLOCKS)
            deadline = self._new_deadline(peer_id, limits.SNAPSHOT_ANSWER_MS, now_ms)
            self._request = _Request(peer_id, from_height, deadline, end_ms=now_ms + limits.SNAPSHOT_AGE_MS)
            self._peers[peer_id].refusal = ""
            self._sends.append((peer_id, GetSnapshot(from_height)))
