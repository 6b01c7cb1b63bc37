"""What the call service knows of its node, and the methods with which the two processes call each other.

Source: docs/adr/0040.
"""

from collections.abc import Callable
from typing import Final, Protocol

from ledger.crypto import PrivateKey
from ledger.errors import LedgerError
from ledger.state.governance import node_key_in
from ledger.state.state import EMPTY_STATE, changes_from_rows
from ledger.state_entries import KeyEntry
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.keyfile import key_from_process
from ledgerd.call_verification.alarms import Alarm, AlarmHistory
from ledgerd.call_verification.service.call_results import CallFigures
from ledgerd.call_verification.service.direct_connections import DirectConnections
from ledgerd.call_verification.service.rpc import RpcObjects
from p2p.call_messages import Sealed
from p2p.messages import Message, decode_message, encode_message
from p2p.peer_scores import PeerId
from p2p.transport import Transport

PAUSE_MS: Final = 1_000
"""If the node has not updated the call service for so long, it counts as paused, and passes on no messages of peers."""
RECOVERY_MS: Final = 500
"""How long the node needs after a pause to pass on the messages that its peers have sent meanwhile."""
STALE_MS: Final = 60_000
"""If the node sends no update for so long, the call service may not know the present state of the chain."""
UNKNOWN_LAG_BLOCKS: Final = 1_000_000


class PeerLinks(Protocol):
    """What the call service uses of a node's connections to its peers."""

    transport: Transport | None

    def reject(self, peer_id: PeerId, error: LedgerError) -> None:
        """Penalise a peer for an invalid message."""


class NodeActions:
    """The methods of a node that its call service, which may be another process, can call.

    Attributes:
        alarms: the alarms that the call service has raised.
        figures: the call service's counters, about a second old.
        silent_updates: number of updates sent to the call service since it last sent its counters; many show that it
            does not answer.
        on_notice: called for each new notice, with the member that has published it.
    """

    def __init__(self, peers: PeerLinks) -> None:
        self.alarms = AlarmHistory()
        self.figures = CallFigures()
        self.silent_updates = 0
        self.on_notice: Callable[[str, bytes], None] = lambda _member_id, _raw: None
        self._peers = peers
        self._paused: set[PeerId] = set()

    def send(self, peer_id: PeerId, frame: bytes, is_first: bool) -> None:
        """Send an encoded message (frame) to a peer; if ``is_first``, ahead of all others."""
        if self._peers.transport is not None:
            send = self._peers.transport.send_urgent if is_first else self._peers.transport.send
            send(peer_id, decode_message(frame))

    def pause(self, peer_id: PeerId) -> None:
        """Stop reading from a peer for a while after its next message, because it sends too many."""
        self._paused.add(peer_id)

    def take_pause_request(self, peer_id: PeerId) -> bool:
        """Return whether ``pause`` was called for a peer since the last call of this method."""
        is_paused = peer_id in self._paused
        self._paused.discard(peer_id)
        return is_paused

    def reject(self, peer_id: PeerId, error: LedgerError) -> None:
        """Penalise a peer for an invalid message."""
        self._peers.reject(peer_id, error)

    def raise_alarm(self, alarm: Alarm) -> None:
        """Add an alarm to the list that the API shows."""
        self.alarms.add(alarm)

    def pass_notice(self, member_id: str, raw: bytes) -> None:
        """Take a new notice."""
        self.on_notice(member_id, raw)

    def set_figures(self, figures: CallFigures) -> None:
        """Store the counters that the call service sends every second."""
        self.figures = figures
        self.silent_updates = 0


class NodeView:
    """The call service's view of its node, which updates it several times a second.

    Attributes:
        key: the node key in use.
        member_id: None while the chain does not know the node's keys.
        state: the part of the newest state that matters to calls.
        connections: direct connections to other nodes' call services; None if all messages go through the node.
    """

    def __init__(self, chain_id: bytes, key: PrivateKey, node: RpcObjects) -> None:
        """node: calls the methods of the node's ``NodeActions``, also in another process."""
        self.chain_id = chain_id
        self.key = key
        self.member_id: str | None = None
        self.state = EMPTY_STATE
        self.connections: DirectConnections | None = None
        self._node = node
        self._behind_blocks = 0
        self._updated_ms = self._paused_until_ms = steady_ms()

    def update(
        self, rows: list[tuple[bytes, bytes | None]], member_id: str | None, behind_blocks: int, key: bytes
    ) -> None:
        """Apply changes of the chain's state and of the node.

        rows: changed rows of the state. key: the new node key, from ``key_for_process``; empty if it has not changed.
        """
        time_ms = steady_ms()
        if time_ms - self._updated_ms > PAUSE_MS:
            self._paused_until_ms = time_ms + RECOVERY_MS
        self._updated_ms = time_ms
        self.member_id = member_id
        self._behind_blocks = behind_blocks
        if key:
            self.key = key_from_process(key)
        if rows:
            self.state = self.state.changed(changes_from_rows(rows))

    @property
    def behind_blocks(self) -> int:
        """Return how many blocks the node lacks."""
        return UNKNOWN_LAG_BLOCKS if steady_ms() - self._updated_ms > STALE_MS else self._behind_blocks

    def node_key(self, key_id: bytes) -> KeyEntry | None:
        """Return the chain's entry for a node key, or None if no node uses the key."""
        return node_key_in(self.state, key_id)

    def has_prompt_connection(self, node_id: PeerId) -> bool:
        """Return whether messages of another node arrive without delay.

        Messages on a direct connection do. All others are passed on by this service's own node, and are late if that
        node is paused.
        """
        time_ms = steady_ms()
        is_paused = time_ms < self._paused_until_ms or time_ms - self._updated_ms > PAUSE_MS
        return not is_paused or (self.connections is not None and self.connections.has_peer(node_id))

    def send_urgent(self, peer_id: PeerId, message: Message) -> bool:
        """Send a message to a peer, ahead of all others; return False if that is impossible."""
        if isinstance(message, Sealed) and self.connections is not None and self.connections.send(peer_id, message):
            return True
        return self._node.notify(NodeActions.send, peer_id, encode_message(message), True)

    def send(self, peer_id: PeerId, message: Message) -> None:
        """Send a message to a peer."""
        self._node.notify(NodeActions.send, peer_id, encode_message(message), False)

    def reject(self, peer_id: PeerId, error: LedgerError) -> None:
        """Penalise a peer for an invalid message."""
        self._node.notify(NodeActions.reject, peer_id, error)
