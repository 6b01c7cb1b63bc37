"""Orders the messages for one peer so that consensus never waits behind bulk, and splits bulk into pieces. Does no I/O.

*Bulk* is the data that may wait, such as transactions and the answers to sync.

A TCP connection delivers bytes in the order in which they were written, so a vote can overtake only what has not been
written yet. The caller therefore says how much room the socket has, and bulk stays here until there is some. A large
message is written in pieces, and votes go between them. A second connection for bulk would not need pieces, but would
need a second handshake, and would compete with the first for the same link.

Messages of one lane keep their order. Messages of different lanes do not, so no caller may rely on their order.

Source: docs/spec/protocol.md, "Sharing a connection".
"""

from collections import deque
from enum import IntEnum
from typing import NamedTuple

from ledger.block import Block
from ledger.errors import PeerError
from p2p import limits
from p2p.messages import (
    Announce,
    Begins,
    Bodies,
    Have,
    Headers,
    Message,
    Neighbours,
    NotFound,
    Peers,
    Piece,
    Request,
    Seen,
    Status,
    Stored,
    Transactions,
    Votes,
    Want,
    encode_message,
)

_CONSENSUS = Block | Votes | Have | Want | Status | Begins | Seen | Neighbours | Peers | Request


class Lane(IntEnum):
    """The priority of a message, from the highest to the lowest."""

    CALLS = 0
    """A proxy waits only 50 ms for these. They are dropped if too many wait."""
    CONSENSUS = 1
    """Blocks, votes, requests and short reports, which are written at once."""
    SHORT = 2
    """Bulk that is never split, and takes turns with ``LONG``, so that a live call does not wait for an import."""
    LONG = 3
    """All other bulk."""


def lane_of(message: Message, size: int) -> Lane:
    """Return the lane of a message with a frame of ``size`` bytes."""
    if isinstance(message, _CONSENSUS):
        return Lane.CONSENSUS
    is_short = size <= limits.SHORT_BYTES_MAX
    if is_short and isinstance(message, Headers):
        # A peer may compare the headers with the last Status, which therefore must not overtake them.
        return Lane.CONSENSUS
    if is_short and isinstance(message, Stored | Announce | NotFound):
        return Lane.CONSENSUS
    return Lane.SHORT if is_short and isinstance(message, Transactions | Bodies) else Lane.LONG


def socket_room(*, bytes_per_s: int, unsent_bytes: int) -> int:
    """Return how much bulk may be written to a socket that has not yet sent ``unsent_bytes``; 0 or less for none."""
    buffer_bytes = bytes_per_s * limits.SOCKET_BUFFER_MS // 1_000
    return min(max(buffer_bytes, limits.PIECE_BYTES_MIN), limits.PIECE_BYTES_MAX) - unsent_bytes


class _Queued(NamedTuple):
    frame: bytes
    since_ms: int


class SendQueue:
    """The frames that wait to be written to one connection."""

    def __init__(self) -> None:
        self._lanes: list[deque[_Queued]] = [deque() for _ in Lane]
        self._lane_bytes = [0 for _ in Lane]
        self._offset = 0
        """How much of the first frame of ``Lane.LONG`` has been taken."""
        self._is_turn_of_long = False
        self._full_since_ms = 0
        self._full_until_ms: int | None = None

    def __len__(self) -> int:
        """Return the number of waiting messages, without those about calls."""
        return sum(map(len, self._lanes[Lane.CONSENSUS :]))

    @property
    def size(self) -> int:
        """Return the bytes of the waiting messages, without those about calls."""
        return sum(self._lane_bytes[Lane.CONSENSUS :])

    @property
    def bulk_bytes(self) -> int:
        """Return the bytes that wait for room in the socket."""
        return self._lane_bytes[Lane.SHORT] + self._lane_bytes[Lane.LONG]

    @property
    def short_bytes(self) -> int:
        """Return the part of ``bulk_bytes`` that is in ``Lane.SHORT``."""
        return self._lane_bytes[Lane.SHORT]

    def put(self, message: Message, frame: bytes, *, now_ms: int) -> None:
        """Queue the frame of a message."""
        self._append(lane_of(message, len(frame)), frame, now_ms)

    def put_call_frame(self, frame: bytes, *, now_ms: int) -> bool:
        """Queue a frame ahead of all others; return False if too many of these wait."""
        if len(self._lanes[Lane.CALLS]) >= limits.URGENT_MESSAGES_MAX:
            return False
        self._append(Lane.CALLS, frame, now_ms)
        return True

    def take(self, *, room: int, now_ms: int) -> bytes | None:
        """Remove and return the next frame to write; None if there is none, or only bulk and no ``room`` for it."""
        for lane in (Lane.CALLS, Lane.CONSENSUS):
            if self._lanes[lane]:
                return self._pop(lane)
        if room <= 0 or not self.bulk_bytes:
            return None
        full_ms = self.full_ms(now_ms=now_ms)
        is_long_next = bool(self._lanes[Lane.LONG]) and (self._is_turn_of_long or not self._lanes[Lane.SHORT])
        self._is_turn_of_long = not is_long_next
        if not is_long_next:
            return self._pop(Lane.SHORT)
        piece_bytes = max(room, limits.PIECE_BYTES_MIN)
        fits = not self._offset and len(self._lanes[Lane.LONG][0].frame) <= piece_bytes
        return self._pop(Lane.LONG) if fits else self._take_piece(piece_bytes, full_ms)

    def full_ms(self, *, now_ms: int) -> int:
        """Return for how long the link has been full (see ``limits.LINK_FULL_WAIT_MS``); 0 if it is not full."""
        was_full = self._full_until_ms is not None and now_ms < self._full_until_ms
        oldest_ms = min((lane[0].since_ms for lane in self._lanes[Lane.SHORT :] if lane), default=now_ms)
        if now_ms - oldest_ms >= limits.LINK_FULL_WAIT_MS:
            if not was_full:
                self._full_since_ms = oldest_ms
            self._full_until_ms = now_ms + limits.LINK_FULL_PAUSE_MS
        elif not was_full:
            return 0
        return now_ms - self._full_since_ms

    def _append(self, lane: Lane, frame: bytes, now_ms: int) -> None:
        self._lanes[lane].append(_Queued(frame, now_ms))
        self._lane_bytes[lane] += len(frame)

    def _pop(self, lane: Lane) -> bytes:
        frame = self._lanes[lane].popleft().frame
        self._lane_bytes[lane] -= len(frame)
        return frame

    def _take_piece(self, piece_bytes: int, full_ms: int) -> bytes:
        frame = self._lanes[Lane.LONG][0].frame
        data = frame[self._offset : self._offset + piece_bytes]
        self._offset += len(data)
        self._lane_bytes[Lane.LONG] -= len(data)
        is_last = self._offset == len(frame)
        if is_last:
            self._lanes[Lane.LONG].popleft()
            self._offset = 0
        return encode_message(Piece(data=data, is_last=int(is_last), full_ms=full_ms))


class PieceAssembler:
    """Joins the pieces that a peer's ``SendQueue`` has made.

    Attributes:
        received_bytes: the size of all pieces so far.
    """

    def __init__(self) -> None:
        self.received_bytes = 0
        self._frame = bytearray()
        self._full_ms = 0
        self._full_until_ms = 0

    def add(self, piece: Piece, *, now_ms: int) -> bytes | None:
        """Return the frame that a piece completes, or None. Raises PeerError if the frame is too large."""
        # [REJECT] The pieces together are no larger than a frame.
        if len(self._frame) + len(piece.data) > limits.FRAME_BYTES_MAX:
            expected = f"at most {limits.FRAME_BYTES_MAX} bytes"
            raise PeerError("the frame is too large", where="piece.data", expected=expected)
        self.received_bytes += len(piece.data)
        self._full_ms = piece.full_ms
        self._full_until_ms = now_ms + limits.LINK_FULL_PAUSE_MS
        self._frame += piece.data
        if not piece.is_last:
            return None
        frame = bytes(self._frame)
        self._frame.clear()
        return frame

    def full_ms(self, *, now_ms: int) -> int:
        """Return for how long the link has not kept up with what the peer sends, as the peer reports it."""
        return self._full_ms if now_ms < self._full_until_ms else 0
