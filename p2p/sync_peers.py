"""Tracks which blocks each peer has, and how reliably it serves them. Does no I/O.

Source: docs/spec/protocol.md, "Peering".
"""

from dataclasses import dataclass, field
from typing import Literal

from ledger.block import Block
from p2p import limits
from p2p.links import Deadline
from p2p.messages import Message, Status
from p2p.peer_scores import PeerId


@dataclass(frozen=True, slots=True)
class SyncStatus:
    """How far this node is behind its peers.

    Attributes:
        state: ``alone`` without peers, ``syncing`` while blocks are missing that a peer has, ``in step`` otherwise.
        behind_blocks: ``target_height`` minus the height of this node's chain.
        target_height: greatest height among the most reliable peers, or this node's height if that is greater.
        peers: number of peers that reported their heights.
    """

    state: Literal["alone", "syncing", "in step"]
    behind_blocks: int
    target_height: int
    peers: int


@dataclass(frozen=True, slots=True)
class SyncOutput:
    """The output of ``Sync`` since the caller last took it.

    Attributes:
        sends: messages to send.
        blocks: complete blocks for the engine, in height order.
        gap: height of the next needed block if no peer has it with all its transactions; reported once, else None.
    """

    sends: list[tuple[PeerId, Message]]
    blocks: list[tuple[Block, PeerId]]
    gap: int | None = None


@dataclass(slots=True, eq=False)
class BodyRequest:
    """An open request for the bodies of blocks; ``size`` is their size as estimated from their headers."""

    block_ids: list[bytes]
    size: int
    sent_ms: int


@dataclass(slots=True)
class SyncPeer:
    """The last status of a peer, and the open requests to it."""

    status: Status | None = None
    first_height: int = 1
    """Height of the lowest block that it can serve: higher than 1 if it joined by a snapshot."""
    unknown_since_ms: int | None = None
    """Since when this node has not known the latest block of the peer; None if it knows the block."""
    headers_asked: int = 0
    """Number of headers requested and not received yet."""
    headers_deadline: Deadline | None = None
    unanswered_header_requests: int = 0
    """Requests for headers without an answer, including those that were given up. Answers carry no request id, so an
    answer certainly belongs to the open request only if this is 1."""
    final_height_when_asked: int = 0
    """The final height in its status when the open request for headers was sent. A later status may overtake the
    answer."""
    body_requests: list[BodyRequest] = field(default_factory=list)
    """The open requests for bodies, the oldest first."""
    bodies_deadline: Deadline | None = None
    """The timeout of the oldest of them."""
    bodies_took_ms: int = 0
    """How long its last answer with bodies took. The next blocks are requested from the fastest peers."""
    cool_until_ms: int = 0
    """Until when it gets no requests, after a failure, unless there is no other peer."""
    failures: int = 0
    """Number of failures since its last good answer; peers with fewer are asked first."""

    def has_block_at(self, height: int) -> bool:
        """Return whether the peer claims to have the block at ``height``."""
        return self.status is not None and self.first_height <= height <= self.status.head_height

    def lacks_next_block(self, own: Status) -> bool:
        """Return whether the peer is ahead, but lacks the next block that this node needs."""
        return self.status is not None and own.final_height + 1 < self.first_height <= self.status.head_height

    def count_failure(self, now_ms: int) -> None:
        """Count a failure of the peer; it then gets no requests for a while."""
        self.failures += 1
        self.cool_until_ms = now_ms + limits.SYNC_COOL_OFF_MS

    def cancel_headers_request(self) -> None:
        """Give up the open request for headers, if there is one; a late answer is ignored."""
        self.headers_asked = 0
        self.headers_deadline = None

    def cancel_body_requests(self) -> list[bytes]:
        """Give up the open requests for bodies, and return the ids of their blocks."""
        block_ids = [block_id for request in self.body_requests for block_id in request.block_ids]
        self.body_requests = []
        self.bodies_deadline = None
        return block_ids

    def is_ahead(self, own: Status, now_ms: int) -> bool:
        """Return whether the peer has a branch that this node lacks, and that may be better than this node's."""
        if self.status is None or self.unknown_since_ms is None or self.lacks_next_block(own):
            return False
        if self.status.head_height >= own.head_height + limits.SYNC_LAG_BLOCKS:
            return True
        # A different branch of equal height also counts as ahead. Otherwise, two branches that grow at the same rate
        # would never converge.
        is_as_high = (self.status.justified_height, self.status.head_height) >= (own.justified_height, own.head_height)
        return is_as_high and now_ms >= self.unknown_since_ms + limits.SYNC_GRACE_MS
