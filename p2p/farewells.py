"""Draws conclusions from the reasons for which peers close connections. Uses no network or clock.

Source: docs/spec/protocol.md, "Peering".
"""

from collections import Counter, deque

from p2p.messages import Close, CloseCode

CHAIN_CLOSED = "this member has closed the chain"
CHAIN_NOT_RUNNING = "this chain is not running on this server"
DISPLACED_MIN = 4
DISPLACED_WITHIN_S = 120.0
"""A peer closes one duplicate connection if both sides dial. If it closes DISPLACED_MIN within this time, another
process keeps connecting to it with the same key."""
REPEATED_MIN = 10
REPEATED_WITHIN_S = 60.0
"""A member that connects this often while it is already connected has two nodes with one key. One of them may keep
its connections, and so notice nothing."""
HALF_OPEN_S = 30.0
"""After a connection has died silently, the peer may take this long to notice. Until then it refuses new ones as
duplicates."""
BANNED_WITHIN_S = 15.0
"""A peer that has banned this node says so whenever this node dials, which it does every few seconds."""
LOST_MIN = 3
LOST_WITHIN_S = 120.0
"""A restart or an outage loses one connection. If they are lost this often, the handshake passes and later data does
not, as on a path that drops large packets."""
FOREIGN_MAX = 64
FOREIGN_WITHIN_S = 30.0
"""A node on another chain is reported for this long after its last attempt. Nodes dial every few seconds."""


class Farewells:
    """What peers have said when they closed connections.

    Attributes:
        absence: CHAIN_CLOSED or CHAIN_NOT_RUNNING, if a peer has said so since the last new connection; else empty.
    """

    def __init__(self) -> None:
        self.absence = ""
        self._displaced: deque[tuple[bytes, float]] = deque(maxlen=64 * DISPLACED_MIN)
        self._repeated: deque[tuple[str, float]] = deque(maxlen=64 * REPEATED_MIN)
        self._lost: deque[tuple[str, float]] = deque(maxlen=64 * LOST_MIN)
        self._foreign: deque[tuple[str, float]] = deque(maxlen=FOREIGN_MAX)
        self._died_s: dict[bytes, float] = {}
        """By peer: when its last dead connection was noticed."""
        self._banned_s: dict[str, float] = {}
        """By member: when its node last said that it has banned this one."""

    def note_refusal(self, close: Close) -> None:
        """Note the reason for which a connection was closed or refused."""
        if close.reason == CHAIN_CLOSED or (close.reason == CHAIN_NOT_RUNNING and not self.absence):
            self.absence = close.reason

    def note_close(self, peer: bytes, close: Close, *, now_s: float, member: str = "") -> None:
        """Note that an authenticated peer, a node of ``member``, has closed its connection."""
        self.note_refusal(close)
        may_be_half_open = peer in self._died_s and now_s - self._died_s[peer] < HALF_OPEN_S
        if close.code is CloseCode.DUPLICATE and not may_be_half_open:
            self._displaced.append((peer, now_s))
        elif close.code is CloseCode.BANNED:
            self._banned_s[member or peer.hex()] = now_s

    def note_dead_connection(self, peer: bytes, member: str, *, now_s: float) -> None:
        """Note that a connection has died silently, which explains why its ends took new ones for duplicates."""
        self._died_s[peer] = now_s
        unexplained = [(other, at_s) for other, at_s in self._repeated if other != member]
        self._repeated = deque(unexplained, self._repeated.maxlen)

    def note_lost_connection(self, member: str, *, now_s: float) -> None:
        """Note that a connection to a member's node has ended although neither side meant to close it."""
        self._lost.append((member, now_s))

    def reconnecting_members(self, *, now_s: float) -> tuple[str, ...]:
        """Return the members whose connections are lost again and again."""
        counts = Counter(member for member, at_s in self._lost if now_s - at_s < LOST_WITHIN_S)
        return tuple(sorted(member for member, count in counts.items() if count >= LOST_MIN))

    def banning_members(self, *, now_s: float) -> tuple[str, ...]:
        """Return the members whose nodes have banned this one."""
        return tuple(sorted(member for member, at_s in self._banned_s.items() if now_s - at_s < BANNED_WITHIN_S))

    def is_key_in_use_elsewhere(self, *, now_s: float) -> bool:
        """Return whether a second node connects to the peers with this node's key."""
        peers = [peer for peer, at_s in self._displaced if now_s - at_s < DISPLACED_WITHIN_S]
        return any(peers.count(peer) >= DISPLACED_MIN for peer in set(peers))

    def note_repeated(self, member: str, *, now_s: float) -> None:
        """Note that a member's node has connected while it was already connected."""
        self._repeated.append((member, now_s))

    def copied_members(self, *, now_s: float) -> tuple[str, ...]:
        """Return the members whose node key is used by two processes."""
        counts = Counter(member for member, at_s in self._repeated if now_s - at_s < REPEATED_WITHIN_S)
        return tuple(sorted(member for member, count in counts.items() if count >= REPEATED_MIN))

    def note_foreign(self, address: str, *, now_s: float) -> None:
        """Note that the node at an address has a different genesis."""
        self._foreign.append((address, now_s))

    def foreign_addresses(self, *, now_s: float) -> tuple[str, ...]:
        """Return the addresses at which nodes with a different genesis were just seen."""
        return tuple(sorted({address for address, at_s in self._foreign if now_s - at_s < FOREIGN_WITHIN_S}))
