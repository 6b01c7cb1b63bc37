"""Downloads consecutive blocks: first headers, then lists of transaction ids (bodies), then transactions. Does no I/O.

Complete blocks are returned in order of height. Everything is checked against the request and the headers before it is
kept: parent ids, producers' signatures, body roots. The number and size of the blocks held are limited.

Source: docs/spec/protocol.md, "Peering".
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from ledger.block import Block, BodyItem, SealedHeader, block_id_of, body_root
from ledger.errors import PeerError
from p2p import limits
from p2p.messages import BlockBody, Status
from p2p.peer_scores import PeerId

ITEM_BYTES = 36
"""An encoded body item without its bitmap."""


class ChainView(Protocol):
    """The methods with which ``p2p.sync`` reads the chain of this node."""

    def status(self) -> Status:
        """Return this node's status message for its peers."""

    def has_block(self, block_id: bytes) -> bool:
        """Return whether a block was accepted here, final or not."""

    def has_transaction(self, tx_id: bytes) -> bool:
        """Return whether a transaction is on disk."""

    def header(self, block_id: bytes) -> SealedHeader | None:
        """Return the header of an accepted block, without reading its body."""

    def block(self, block_id: bytes) -> Block | None:
        """Return an accepted block."""

    def block_id_at(self, height: int) -> bytes | None:
        """Return the id of the block at a height of the best chain (at 0 the chain id); None if it is shorter."""

    def check_header(self, sealed: SealedHeader) -> bool:
        """Raise InvalidBlock for a wrong signature; return False if the producer's key is not known yet."""


class BranchSwitchError(PeerError):
    """The headers do not continue the earlier ones: the peer switched to another branch, which is allowed."""


class PendingBlock:
    """A block that is being downloaded: its header, and the parts that are still missing."""

    __slots__ = ("block_id", "body", "held", "lacking", "missing", "requested_from", "sealed", "stalls", "wanted")

    def __init__(self, sealed: SealedHeader, block_id: bytes) -> None:
        self.sealed = sealed
        self.block_id = block_id
        self.body: list[BodyItem] | None = None
        self.requested_from: PeerId | None = None
        """The peer from which the body was requested."""
        self.lacking: set[PeerId] = set()
        """Peers that do not have the body."""
        self.missing: set[bytes] = set()
        """Transactions that are not on disk yet."""
        self.wanted = False
        """Whether the missing transactions were requested."""
        self.stalls = 0
        """How often none of them arrived within ``limits.SYNC_STALL_MS``."""
        self.held = False
        """Whether one of them cannot be checked yet: an earlier block may admit its key."""

    @property
    def height(self) -> int:
        """Return the block's height."""
        return self.sealed.header.height


class ChainDownload:
    """Downloads the blocks above the final block of this node.

    Attributes:
        leader: the peer whose headers are downloaded.
        tail_height: height of the last header received.
    """

    def __init__(self, chain: ChainView, leader: PeerId, *, anchor_height: int, anchor_id: bytes) -> None:
        self.leader = leader
        self.anchor_height = anchor_height
        self.tail_height = anchor_height
        self._tail_id = anchor_id
        self._chain = chain
        self._blocks: deque[PendingBlock] = deque()
        self._by_id: dict[bytes, PendingBlock] = {}
        self._waited_for: dict[bytes, list[PendingBlock]] = {}
        self._bytes = 0

    @property
    def headers_allowed(self) -> int:
        """Return how many more headers may be downloaded before the limits for blocks in memory are reached."""
        return limits.SYNC_WINDOW_BLOCKS - len(self._blocks)

    @property
    def lowest_block(self) -> PendingBlock | None:
        """Return the lowest block, which is completed first."""
        return self._blocks[0] if self._blocks else None

    def continues_with(self, headers: Sequence[SealedHeader]) -> bool:
        """Return whether ``headers`` begin at the height after the last one received."""
        return bool(headers) and headers[0].header.height == self.tail_height + 1

    def add_headers(self, headers: Iterable[SealedHeader], *, count: int, is_refused: Callable[[bytes], bool]) -> None:
        """Add the answer to a request for the next ``count`` headers.

        is_refused: returns whether a block was found invalid before. Raises BranchSwitchError if the headers do not
        follow the last one received, PeerError or InvalidBlock if one is invalid. In both cases none is added.
        """
        height = self.tail_height
        tail_id = self._tail_id
        pending_blocks: list[PendingBlock] = []
        for sealed in headers:
            header = sealed.header
            # [REJECT] The headers have consecutive heights, and there are no more than were requested.
            if header.height != height + 1 or len(pending_blocks) == count:
                raise PeerError("unexpected headers", where="headers.height", expected=height + 1)
            if header.parent_id != tail_id:
                # [IGNORE] The answer continues the previous one. If not, the peer has switched to another branch.
                if not pending_blocks:
                    raise BranchSwitchError("the headers do not follow the previous batch", where="headers.parent_id")
                # [REJECT] Within one answer, each header is the parent of the next.
                raise PeerError("the headers do not form a chain", where="headers.parent_id", expected=tail_id)
            height = header.height
            tail_id = block_id_of(header)
            # [REJECT] No header is of a block that this node has found invalid.
            if is_refused(tail_id):
                raise PeerError("the block was rejected earlier", where="headers", actual=tail_id)
            if not self._chain.has_block(tail_id):
                # [REJECT] The header is signed by its producer. If the producer's key is not known yet, the signature
                # is checked later, when the block is validated.
                self._chain.check_header(sealed)
                pending_blocks.append(PendingBlock(sealed, tail_id))
            else:
                pending_blocks.append(PendingBlock(sealed, b""))
        self.tail_height = height
        self._tail_id = tail_id
        for pending in pending_blocks:
            if pending.block_id:
                self._blocks.append(pending)
                self._by_id[pending.block_id] = pending

    def next_body_ids(self, peer: PeerId, head_height: int, *, asked_bytes: int) -> tuple[list[bytes], int]:
        """Choose the bodies to request from ``peer`` now; return the ids of their blocks, and their size.

        head_height: height of the peer's latest block. asked_bytes: size of the bodies that it has yet to send.
        """
        ids: list[bytes] = []
        size = 0
        if self._bytes > limits.SYNC_WINDOW_BYTES:
            return ids, size
        for pending in self._blocks:
            is_full = len(ids) == limits.BODIES_MAX or asked_bytes + size >= limits.BODIES_BYTES_MAX
            if pending.height > head_height or is_full:
                break
            if pending.body is None and pending.requested_from is None and peer not in pending.lacking:
                pending.requested_from = peer
                ids.append(pending.block_id)
                size += ITEM_BYTES * pending.sealed.header.tx_count
        return ids, size

    def add_bodies(self, bodies: Iterable[BlockBody]) -> None:
        """Add those bodies of blocks that are missing. Raises PeerError if one does not match its header."""
        for body in bodies:
            pending = self._by_id.get(body.block_id)
            # [IGNORE] The body is still missing. If not, this answer is late.
            if pending is None or pending.body is not None:
                continue
            header = pending.sealed.header
            # [REJECT] The body has the count and the root that the header states.
            if len(body.items) != header.tx_count or body_root(body.items) != header.tx_root:
                raise PeerError(
                    "the block body does not match its header", where="bodies.items", expected=header.tx_root
                )
            pending.body = body.items
            self._bytes += _size(body.items)
            for item in body.items:
                if item.tx_id not in pending.missing and not self._chain.has_transaction(item.tx_id):
                    pending.missing.add(item.tx_id)
                    self._waited_for.setdefault(item.tx_id, []).append(pending)

    def release_body_requests(self, peer: PeerId, ids: Iterable[bytes], *, lacks: bool) -> None:
        """Allow other peers to be asked for bodies that ``peer`` did not send; ``lacks``: do not ask it again."""
        for block_id in ids:
            pending = self._by_id.get(block_id)
            if pending is not None and pending.body is None and pending.requested_from == peer:
                pending.requested_from = None
                if lacks:
                    pending.lacking.add(peer)

    def next_incomplete_blocks(self) -> list[PendingBlock]:
        """Return the blocks whose missing transactions are to be requested now; mark them as requested."""
        pending_blocks: list[PendingBlock] = []
        room = limits.SYNC_TRANSACTIONS_WANTED_MAX - sum(len(p.missing) for p in self._blocks if p.wanted)
        for pending in self._blocks:
            if pending.body is None or room <= 0:
                break
            if not pending.wanted and (not pending.held or pending is self._blocks[0]):
                pending.wanted = True
                room -= len(pending.missing)
                if pending.missing:
                    pending_blocks.append(pending)
        return pending_blocks

    def transactions_stored(self, tx_ids: Iterable[bytes]) -> bool:
        """Note transactions that are on disk now; return whether any block lacked one of them."""
        found = False
        for tx_id in tx_ids:
            for pending in self._waited_for.pop(tx_id, ()):
                pending.missing.discard(tx_id)
                found = True
        return found

    def transaction_refused(self, tx_id: bytes) -> None:
        """Note that a transaction cannot be checked yet.

        It is requested again once all blocks below the one that contains it are complete.

        If the lowest block contains it, only the timer for stalled downloads requests it again: immediate requests
        could repeat for ever.
        """
        for pending in self._waited_for.get(tx_id, ()):
            pending.held = True
            pending.wanted = pending is self.lowest_block

    def keys_changed(self) -> bool:
        """Allow new requests for transactions whose key was unknown at their check; return whether there are any."""
        held = [pending for pending in self._blocks if pending.held]
        for pending in held:
            pending.held = pending.wanted = False
        return bool(held)

    def take_complete(self) -> list[Block]:
        """Remove and return the lowest blocks, as far as they are complete."""
        blocks: list[Block] = []
        while self._blocks:
            pending = self._blocks[0]
            if pending.body is None or pending.missing:
                break
            self._blocks.popleft()
            del self._by_id[pending.block_id]
            self._bytes -= _size(pending.body)
            blocks.append(Block(pending.sealed, pending.body))
        return blocks


def _size(items: list[BodyItem]) -> int:
    return sum(ITEM_BYTES + len(item.void_bitmap) for item in items)
