"""What gossip and sync know about the connection to a peer, and timeouts that follow its progress. Does no I/O.

Members' links differ by a factor of a thousand, so no fixed size or timeout suits them all. The transport measures each
connection, and gossip and sync size their pushes and answers by these figures.

Source: docs/spec/protocol.md, "Sharing a connection".
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from p2p import limits
from p2p.peer_scores import PeerId


class LinkState(NamedTuple):
    """The figures of one connection at one moment. The defaults describe a fast, idle link."""

    round_trip_ms: int = 0
    """The smoothed round trip; 0 if it is unknown."""
    bytes_per_s: int = limits.PUSH_BYTES_MAX
    """The rate at which the connection is estimated to send."""
    queued_bytes: int = 0
    """The size of the bulk messages that wait to be sent, including ``short_bytes``."""
    short_bytes: int = 0
    """The size of the short bulk messages that wait to be sent."""
    received_bytes: int = 0
    """A count that grows while a large message from the peer is arriving."""
    full_ms: int = 0
    """For how long the link has not kept up with what this node sends; 0 if it does."""

    @property
    def burst_bytes(self) -> int:
        """Return how much bulk may be queued at once: what the link sends in a second, within fixed bounds."""
        return min(max(self.bytes_per_s, limits.PUSH_BYTES_MIN), limits.PUSH_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class LinkReport:
    """The figures of a connection for the operator. A connection through a relay has none of TCP.

    Attributes:
        round_trip_ms: the smoothed round trip; 0 if it is unknown.
        queued_bytes: the size of the messages that wait to be sent.
        send_full_ms, receive_full_ms: for how long the link has not kept up with this node, and with the peer.
        loss_milli: how many of a thousand packets were sent again in the last minute or two.
        congestion_control: the kernel's algorithm, such as ``bbr`` or ``cubic``; empty if it is unknown.
    """

    round_trip_ms: int = 0
    queued_bytes: int = 0
    send_full_ms: int = 0
    receive_full_ms: int = 0
    loss_milli: int = 0
    congestion_control: str = ""


type LinkOf = Callable[[PeerId], LinkState]
"""Returns the present state of the connection to a peer."""


def ideal_link(_peer: PeerId) -> LinkState:
    """Return the state of a fast, idle link, for callers that do not measure their connections."""
    return LinkState()


class Deadline:
    """A timeout for an answer, which is extended for as long as data keeps arriving.

    A fixed timeout would request a large answer again while a slow link is still delivering it, and the copies would
    slow the link further. The extensions end after ``limits.ANSWER_MS_MAX``, because a peer could trickle for ever.

    Attributes:
        due_ms: when to call ``is_missed`` next.
    """

    __slots__ = ("_last_ms", "_received_bytes", "_timeout_ms", "due_ms")

    def __init__(self, timeout_ms: int, *, now_ms: int, received_bytes: int) -> None:
        """Begin to wait. received_bytes: the present value of ``LinkState.received_bytes``."""
        self.due_ms = now_ms + timeout_ms
        self._timeout_ms = timeout_ms
        self._last_ms = now_ms + limits.ANSWER_MS_MAX
        self._received_bytes = received_bytes

    def is_missed(self, *, now_ms: int, received_bytes: int) -> bool:
        """Return whether the time is up. If it is, but data has arrived meanwhile, extend it and return False."""
        if now_ms < self.due_ms:
            return False
        has_progressed = received_bytes - self._received_bytes >= limits.PROGRESS_BYTES_MIN
        if not has_progressed or now_ms >= self._last_ms or self._timeout_ms <= 0:
            return True
        self._received_bytes = received_bytes
        self.due_ms = min(now_ms + self._timeout_ms, self._last_ms)
        return False
