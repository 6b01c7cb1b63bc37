"""Routes encrypted messages about calls from one node to another: directly, or through one peer. Does no I/O.

Each node reports to its peers to which nodes it is connected, and relays encrypted messages between them. A message is
relayed only once.

Source: docs/spec/protocol.md, "Calls".
"""

from collections.abc import Callable
from enum import Enum

from p2p import limits
from p2p.call_messages import Reaches, Sealed
from p2p.peer_scores import PeerId
from p2p.rate_limit import RateLimit


class Action(Enum):
    """What the node does with an encrypted message that arrives: decrypt, relay or drop it."""

    DECRYPT = "open"
    """It is for this node."""
    RELAY = "relay"
    """It is for a peer."""
    TOO_MANY = "too many"
    """Drop it: the peer sends too many."""
    NO_ROUTE = "no way"
    """Drop it: its addressee is not connected, it was relayed already, or too many are relayed for its sender."""


class _Peer:
    """A connected peer: to which nodes it can relay messages, and how many it may send, get and have relayed."""

    __slots__ = ("reaches", "received", "relayed", "sent")

    def __init__(self) -> None:
        self.reaches: frozenset[PeerId] = frozenset()
        self.received = RateLimit(limits.CALL_MESSAGES_BURST_MAX, limits.CALL_MESSAGES_PER_S, 1_000)
        self.sent = RateLimit(limits.CALL_MESSAGES_SENT_BURST_MAX, limits.CALL_MESSAGES_SENT_PER_S, 1_000)
        self.relayed = RateLimit(limits.RELAYED_BURST_MAX, limits.RELAYED_PER_S, 1_000)


class CallRouting:
    """Decides to which peers a message about a call is sent, and limits the rates.

    member_of: returns the id of the member that owns a node key, given the key's id; empty if it is unknown.
    """

    def __init__(self, member_of: Callable[[PeerId], str]) -> None:
        self._member_of = member_of
        self._peers: dict[PeerId, _Peer] = {}
        self._sent_reaches = Reaches([])

    @property
    def peers(self) -> list[PeerId]:
        """Return the connected peers."""
        return list(self._peers)

    def peer_up(self, peer_id: PeerId) -> None:
        """Add a peer that has connected."""
        self._peers[peer_id] = _Peer()

    def peer_down(self, peer_id: PeerId) -> None:
        """Remove a peer that has disconnected."""
        self._peers.pop(peer_id, None)

    def changed_reaches(self) -> Reaches | None:
        """Return a message with this node's peers, to be sent to all of them; None if they have not changed."""
        reaches = self.reaches()
        if reaches == self._sent_reaches:
            return None
        self._sent_reaches = reaches
        return reaches

    def reaches(self) -> Reaches:
        """Return the message that tells peers to which nodes this node can relay messages: to its own peers."""
        return Reaches(sorted(self._peers))

    def receive_reaches(self, message: Reaches, sender: PeerId) -> None:
        """Record to which nodes a peer can relay messages."""
        if sender in self._peers:
            self._peers[sender].reaches = frozenset(message.key_ids)

    def next_hops(self, addressee: PeerId) -> list[PeerId]:
        """Return the peers to which a message for ``addressee`` has to be sent.

        That is the addressee itself if it is connected, else up to two peers that can relay the message. The two belong
        to different members, so that no member can suppress a call alone.
        """
        if addressee in self._peers:
            return [addressee]
        hops: dict[str, PeerId] = {}
        for peer_id, peer in self._peers.items():
            if addressee in peer.reaches:
                hops.setdefault(self._member_of(peer_id), peer_id)
                if len(hops) == limits.NEXT_HOPS_MAX:
                    break
        return list(hops.values())

    def may_send(self, peer_id: PeerId, *, now_ms: int) -> bool:
        """Return whether another message may be sent to a peer now, and count it."""
        peer = self._peers.get(peer_id)
        return peer is not None and peer.sent.take(now_ms=now_ms)

    def may_receive(self, peer_id: PeerId, *, now_ms: int) -> bool:
        """Return whether another message of a peer may be processed now, and count it."""
        peer = self._peers.get(peer_id)
        return peer is not None and peer.received.take(now_ms=now_ms)

    def receive(self, message: Sealed, sender: PeerId, own_key_id: bytes, *, now_ms: int) -> Action:
        """Return whether to decrypt, relay or drop an encrypted message that ``sender`` has sent."""
        peer = self._peers.get(sender)
        if peer is None:
            return Action.NO_ROUTE
        if not peer.received.take(now_ms=now_ms):
            return Action.TOO_MANY
        if message.addressee == own_key_id:
            return Action.DECRYPT
        if message.sender != sender or message.addressee not in self._peers:
            return Action.NO_ROUTE
        return Action.RELAY if peer.relayed.take(now_ms=now_ms) else Action.NO_ROUTE
