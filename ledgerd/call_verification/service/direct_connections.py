"""Direct connections between the call services of two nodes, which bypass the nodes' own connections.

All messages are encrypted for the two nodes, so the connections need no TLS. Each side proves who it is with its first
message. If a firewall blocks such connections, the messages go through the nodes.

Source: docs/spec/protocol.md, "Calls".
"""

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from ledger.errors import EncodingError
from ledgerd.base.runtime.listeners import start_listening
from ledgerd.base.runtime.logs import format_traceback, get_log
from ledgerd.call_verification.service.framing import FrameConnection
from p2p import limits
from p2p.call_messages import Sealed
from p2p.messages import Message, decode_message, encode_message
from p2p.peer_scores import PeerId

CONNECTIONS_MAX: Final = 2
"""Largest number of connections with one peer: both may have connected at the same moment."""
UNPROVEN_MAX: Final = limits.HANDSHAKES_MAX
"""Maximum number of incoming connections whose other side has not proven yet which node it is.

If there are more, the oldest is closed, so that strangers cannot lock out peers.
"""
PROOF_S: Final = 5.0
OFFER_S: Final = (1.0, 64.0)
"""Shortest and longest time until a peer is told again at which port to connect."""
UNACKNOWLEDGED_MS: Final = 5_000
"""The operating system closes a connection on which sent data was not acknowledged for so long."""


class DirectConnections:
    """The direct connections between one node's call service and the call services of its peers.

    make_proof: returns a message that proves to a peer who this node is, or None.
    verify_proof: returns which node has made such a message, or None.
    receive: processes a message; returns for how many seconds the connection must not be read.
    """

    def __init__(
        self,
        make_proof: Callable[[PeerId], Sealed | None],
        verify_proof: Callable[[Sealed], PeerId | None],
        receive: Callable[[PeerId, Sealed], float | None],
    ) -> None:
        self.make_proof = make_proof
        self.verify_proof = verify_proof
        self.receive = receive
        self._by_peer: dict[PeerId, list[DirectConnection]] = {}
        """Connections by peer; the last one in each list is used to send."""
        self._open: dict[DirectConnection, None] = {}
        """All connections, in the order in which they were opened."""
        self._connecting: set[PeerId] = set()
        self._server: asyncio.Server | None = None
        self._hosts: dict[PeerId, str] = {}
        self._offers_s: dict[PeerId, tuple[float, float]] = {}
        """By peer: when the peer is told the port next, and after how many seconds it is told again."""

    def __len__(self) -> int:
        return len(self._by_peer)

    def peer_up(self, peer_id: PeerId, host: str) -> None:
        """Allow direct connections with a peer, to which the node has a connection at ``host``."""
        self._hosts[peer_id] = host
        self._offers_s[peer_id] = 0.0, OFFER_S[0]

    def peer_down(self, peer_id: PeerId) -> None:
        """Close all connections with a peer that the node has lost."""
        self._hosts.pop(peer_id, None)
        self._offers_s.pop(peer_id, None)
        for connection in self._by_peer.pop(peer_id, ()):
            connection.abort()

    def take_due_offers(self, time_s: float) -> list[PeerId]:
        """Return the peers that have to be told now at which port this node accepts direct connections.

        Each is told again at growing intervals, until there is a connection.
        """
        due = [peer for peer, (at_s, _) in self._offers_s.items() if time_s >= at_s and peer not in self._by_peer]
        for peer_id in due:
            _, pause_s = self._offers_s[peer_id]
            self._offers_s[peer_id] = time_s + pause_s, min(2 * pause_s, OFFER_S[1])
        return due

    async def listen(self, host: str, port: int) -> int:
        """Accept connections; return the port. Raises OSError."""
        self._server = await start_listening(lambda: DirectConnection(self), host, port)
        return int(self._server.sockets[0].getsockname()[1])

    async def connect(self, peer_id: PeerId, port: int) -> None:
        """Connect to a peer unless there is a connection; a failure is ignored."""
        host = self._hosts.get(peer_id)
        if not host or peer_id in self._by_peer or peer_id in self._connecting:
            return
        self._connecting.add(peer_id)
        try:
            async with asyncio.timeout(PROOF_S):
                await asyncio.get_running_loop().create_connection(lambda: DirectConnection(self, peer_id), host, port)
        except OSError, TimeoutError:
            pass
        finally:
            self._connecting.discard(peer_id)

    def has_peer(self, peer_id: PeerId) -> bool:
        """Return whether there is a connection with a peer."""
        return peer_id in self._by_peer

    def send(self, peer_id: PeerId, message: Message) -> bool:
        """Send a message to a peer; return False if there is no connection with it, or it reads nothing."""
        connections = self._by_peer.get(peer_id)
        return connections is not None and connections[-1].send_frame(encode_message(message))

    def close(self) -> None:
        """Close all connections, and accept no more."""
        if self._server is not None:
            self._server.close()
        for connection in list(self._open):
            connection.abort()

    # -- for connections ---------------------------------------------------------------------------------------------

    def add(self, connection: DirectConnection) -> None:
        """Add a connection. If too many have not proven yet from which node they come, close the oldest of these."""
        self._open[connection] = None
        unproven = [one for one in self._open if one.is_unproven]
        if len(unproven) > UNPROVEN_MAX:
            unproven[0].abort()

    def assign_peer(self, connection: DirectConnection, peer_id: PeerId) -> bool:
        """Use a connection for the peer that has proven its identity; return False if the node has no such peer."""
        if peer_id not in self._hosts:
            return False
        connection.peer_id = peer_id
        connections = self._by_peer.setdefault(peer_id, [])
        connections.append(connection)
        if len(connections) > CONNECTIONS_MAX:
            # The peer has lost it, or it would not have opened another one.
            connections.pop(0).abort()
        return True

    def remove(self, connection: DirectConnection) -> None:
        """Remove a connection."""
        self._open.pop(connection, None)
        for peer_id, connections in list(self._by_peer.items()):
            if connection in connections:
                connections.remove(connection)
                if not connections:
                    del self._by_peer[peer_id]


class DirectConnection(FrameConnection):
    """A direct connection between the call services of two nodes.

    Attributes:
        peer_id: the peer that has proven itself; None before that.
    """

    length_bytes = 2
    frame_bytes_max = limits.SEALED_BYTES_MAX + 256
    unsent_bytes_max = 1 << 20

    def __init__(self, connections: DirectConnections, connected_to: PeerId | None = None) -> None:
        """connected_to: the peer to which this node has connected; None for an incoming connection."""
        super().__init__()
        self.peer_id: PeerId | None = None
        self._connected_to = connected_to
        self._connections = connections
        self._proof_timer: asyncio.TimerHandle | None = None

    @property
    def is_unproven(self) -> bool:
        """Return whether this is an incoming connection that has not proven yet from which node it comes."""
        return self.peer_id is None and self._connected_to is None and self.transport is not None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Prove this node's identity to the other side if this node has opened the connection.

        The connection is closed if the other side does not prove its identity within ``PROOF_S``.
        """
        super().connection_made(transport)
        connection = transport.get_extra_info("socket")
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
        self._connections.add(self)
        self._proof_timer = asyncio.get_running_loop().call_later(PROOF_S, self._close_unproven)
        if self._connected_to is not None:
            self._send_proof(self._connected_to)

    def connection_lost(self, error: Exception | None) -> None:
        """Remove this connection after its end."""
        super().connection_lost(error)
        if self._proof_timer is not None:
            self._proof_timer.cancel()
        self._connections.remove(self)

    def frame_received(self, frame: bytes) -> None:
        """Check the proof of the other side, then process its messages."""
        try:
            message = decode_message(frame)
        except EncodingError:
            message = None
        if not isinstance(message, Sealed):
            self.abort()
        elif self.peer_id is not None:
            self._receive(self.peer_id, message)
        else:
            peer_id = self._connections.verify_proof(message)
            if peer_id is None or not self._connections.assign_peer(self, peer_id):
                self.abort()
            elif self._connected_to is None:
                self._send_proof(peer_id)

    def _send_proof(self, peer_id: PeerId) -> None:
        proof = self._connections.make_proof(peer_id)
        if proof is None:
            self.abort()
        else:
            self.send_frame(encode_message(proof))

    def _receive(self, peer_id: PeerId, message: Sealed) -> None:
        try:
            pause_s = self._connections.receive(peer_id, message)
        except Exception as error:  # noqa: BLE001 - a fault of this program is no reason to lose the connection
            get_log("calls").error("processing a call message failed", traceback=format_traceback(error))
            return
        if pause_s and self.transport is not None:
            self.transport.pause_reading()
            asyncio.get_running_loop().call_later(pause_s, self._resume)

    def _resume(self) -> None:
        if self.transport is not None:
            self.transport.resume_reading()

    def _close_unproven(self) -> None:
        if self.peer_id is None:
            self.abort()
