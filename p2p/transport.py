"""Connects to peers by WebSocket, and sends and receives messages.

The node that opens a connection is its *dialler*, and the other is its *acceptor*. If neither of two nodes can dial the
other, ``p2p.relays`` connects them by a *tunnel* through a common peer. A peer's id is the id of its node key.

Every connection takes the same path:

1. ``_keep_dialling``, ``accept`` or a relay opens a channel, and passes it to ``_serve``.
2. ``_run_handshake`` has both sides prove their keys.
3. ``_admit`` registers the connection and calls ``on_peer_up``, unless the peer is banned, has a better connection
   already, or is one too many.
4. ``_run`` runs three tasks. ``_read`` passes messages to ``on_message``, a few from each peer in turn. ``_write``
   sends what ``send`` has queued. ``_watch`` detects a peer that no longer responds.
5. Whatever wants the connection to end calls ``_end_connection``, and ``_run`` then closes the socket.

Invariants:

- There is at most one registered connection to each peer. If two nodes dial each other, both keep the one that was
  dialled by the node with the lower key id, so they agree without a further message.
- ``on_peer_down`` is called once for each ``on_peer_up``, and before a new connection of that peer is reported.
- ``send`` never waits. Messages wait in a limited ``p2p.send_queue``, and a peer that is too slow is disconnected.
- Only an invalid frame is reported as the peer's fault. Silence, resets and timeouts just end the connection.

Nothing is stored. The queued messages are lost with their connection, and bans and learned addresses with the process.

Source: docs/spec/protocol.md, "Peering".
"""

import asyncio
import random
import secrets
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from hashlib import sha256
from itertools import count

import aiohttp
from aiohttp import web

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, EncodingError, PeerError
from ledger.state_entries import KeyEntry
from ledger.util.caches import drop_oldest
from p2p import limits
from p2p.addresses import DialledPeers, announced_endpoint, check_url, host_in, is_loopback, is_remote
from p2p.connection import (
    Channel,
    CloseReason,
    Connection,
    ConnectionLostError,
    HandshakeLimiter,
    HandshakeReadBuffer,
    close,
    receive_frame,
    unverified_tls_context,
)
from p2p.farewells import Farewells
from p2p.handshake import (
    NONCE_BYTES,
    AuthenticatedPeer,
    Handshake,
    NonceMemory,
    RefusedError,
    SelfDialError,
    Side,
    accept_no_key,
)
from p2p.links import LinkReport, LinkState
from p2p.messages import (
    Close,
    CloseCode,
    Hello,
    Message,
    PeerAddress,
    Peers,
    Proof,
    Relay,
    Relayed,
    encode_message,
)
from p2p.peer_scores import Ban, PeerId
from p2p.relays import Relays
from p2p.traffic import Traffic
from p2p.tunnel import Tunnel

PATH = "/p2p/1"
"""The HTTP path at which a node accepts peers."""
LEARNED_FAILURES_MAX = 5
"""An address learned from peers is dropped after this many failures in a row, unless it is a candidate's."""


@dataclass(frozen=True, slots=True)
class TransportConfig:
    """Network settings of a node.

    Attributes:
        peers: The addresses to dial, as ``ws://host:port`` or ``wss://host:port``.
        endpoint: The address to announce to peers. If it is empty, none is announced.
        allow_plaintext: Whether connections with other hosts are allowed without TLS.
        certificate: The TLS certificate of this node in DER, or None.
        refusal: If this is set, every connection is closed with this reason after its handshake.
    """

    peers: tuple[str, ...] = ()
    endpoint: str = ""
    allow_plaintext: bool = False
    certificate: bytes | None = None
    refusal: str = ""


def server_socket[ServerSocket: web.WebSocketResponse](kind: type[ServerSocket]) -> ServerSocket:
    """Return a WebSocket of class ``kind`` with the settings for accepting a peer."""
    return kind(
        max_msg_size=limits.FRAME_BYTES_MAX,
        timeout=limits.CLOSE_TIMEOUT_MS / 1000,
        autoping=False,
        compress=False,
    )


def _ignore(_subject: object, _reason: str) -> None:
    """Do nothing: the callback for reports if no other is given."""


class Transport:
    """The connections of one node to its peers; call all methods in the thread of the event loop.

    Args:
        config: The network settings.
        key: This node's key, or a function that returns it if it may change.
        chain_id: The id of the chain. Peers must have the same.
        node_key: Returns a node key by its id, or None if no peer may use it.
        on_message: Receives a peer's message and the length of its frame. A result other than None is awaited before
            that peer's next message is read.
        on_peer_up: Is called when a peer has connected.
        on_peer_down: Is called with the reason when that connection has ended.
        on_fault: Is called when a peer sends an undecodable message. Its connection is closed.
        on_refused: Is called with the address and the reason when connecting or the handshake has failed.
        is_producer_or_candidate: Returns whether a key id belongs to a producer, or to a candidate for producer. This
            node connects to them as soon as it learns their addresses from another peer.
        may_have_joined: Returns whether an unknown key may have been admitted in blocks that this node does not have
            yet. Such peers are accepted, but only at addresses that the operator configured.
    """

    def __init__(
        self,
        config: TransportConfig,
        *,
        key: PrivateKey | Callable[[], PrivateKey],
        chain_id: bytes,
        node_key: Callable[[bytes], KeyEntry | None],
        on_message: Callable[[PeerId, Message, int], Awaitable[object] | None],
        on_peer_up: Callable[[AuthenticatedPeer], None],
        on_peer_down: Callable[[PeerId, str], None],
        on_fault: Callable[[PeerId, str], None] = _ignore,
        on_refused: Callable[[str, str], None] = _ignore,
        is_producer_or_candidate: Callable[[bytes], bool] = accept_no_key,
        may_have_joined: Callable[[bytes], bool] = accept_no_key,
    ) -> None:
        for url in config.peers:
            check_url(url, allow_plaintext=config.allow_plaintext)

        self._config = config
        self.certificate = config.certificate
        self._device_turn = asyncio.Lock()
        """Lets only one handshake at a time wait for a signature from a key in a hardware token."""
        self._current_key = key if callable(key) else lambda: key
        self._key = self._current_key()
        self._chain_id = chain_id
        self._node_key = node_key

        self._on_message = on_message
        self._on_peer_up = on_peer_up
        self._on_peer_down = on_peer_down
        self._on_fault = on_fault
        self._on_refused = on_refused
        self._is_producer_or_candidate = is_producer_or_candidate
        self._may_have_joined = may_have_joined

        self._nonces = NonceMemory()
        self._connections: dict[PeerId, Connection] = {}
        self._bans: OrderedDict[PeerId, tuple[float, str]] = OrderedDict()
        """The end of each peer's ban, in seconds by the clock of the event loop, and its reason."""
        self._dials: dict[str, asyncio.Task[None]] = {}
        """The task that keeps dialling each address."""
        self._dialled_peers = DialledPeers()
        self._running: set[asyncio.Task[object]] = set()
        """The tasks that are serving a connection or its handshake, for which ``stop`` waits."""
        self._handshakes = HandshakeLimiter()
        self._session: aiohttp.ClientSession | None = None
        self._stopping = False
        self._encoded: tuple[Message, bytes] | None = None
        """The message that was last encoded, and its frame."""
        self._relays = Relays(
            self._connections,
            send=self.send,
            serve=self._serve_tunnel,
            is_wanted=lambda key_id: is_producer_or_candidate(key_id) and not self._stopping,
            on_refused=on_refused,
        )
        self.traffic = Traffic()
        self.farewells = Farewells()

    # --- For the driver -------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Connect to the configured peers, and reconnect whenever a connection is lost."""
        self._session = aiohttp.ClientSession(
            timeout=aiohttp.ClientTimeout(sock_connect=limits.CONNECT_TIMEOUT_MS / 1000)
        )
        for url in self._config.peers:
            self._dial(url)

    async def stop(self) -> None:
        """Close all connections, and wait until they are closed."""
        self._stopping = True
        for connection in list(self._connections.values()):
            self._end_connection(connection, CloseReason("this node is shutting down", CloseCode.SHUTDOWN))
        if self._running:
            await asyncio.wait(set(self._running), timeout=3 * limits.CLOSE_TIMEOUT_MS / 1000)

        # Remaining tasks wait to dial again, or for a slow handshake.
        remaining_tasks = {*self._dials.values(), *self._relays.tasks, *self._running}
        for task in remaining_tasks:
            task.cancel()
        await asyncio.gather(*remaining_tasks, return_exceptions=True)
        if self._session is not None:
            await self._session.close()

    @property
    def peers(self) -> list[AuthenticatedPeer]:
        """The connected peers."""
        return [connection.peer for connection in self._connections.values()]

    @property
    def is_key_in_use_elsewhere(self) -> bool:
        """Whether a second node connects to the peers with this node's key."""
        return self.farewells.is_key_in_use_elsewhere(now_s=asyncio.get_running_loop().time())

    @property
    def copied_peers(self) -> tuple[str, ...]:
        """The members from which two nodes keep connecting with one key."""
        return self.farewells.copied_members(now_s=asyncio.get_running_loop().time())

    @property
    def reconnecting_peers(self) -> tuple[str, ...]:
        """The members whose connections are lost again and again."""
        return self.farewells.reconnecting_members(now_s=asyncio.get_running_loop().time())

    @property
    def foreign_peers(self) -> tuple[str, ...]:
        """The addresses of nodes that were just refused because they have a different genesis."""
        return self.farewells.foreign_addresses(now_s=asyncio.get_running_loop().time())

    @property
    def bans(self) -> tuple[Ban, ...]:
        """The peers that are banned now."""
        bans: list[Ban] = []
        for key_id, (end_s, reason) in self._bans.items():
            remaining_ms = int(1000 * (end_s - asyncio.get_running_loop().time()))
            if remaining_ms > 0:
                entry = self._node_key(key_id)
                bans.append(Ban(key_id, entry.member_id if entry else "", reason, remaining_ms))
        return tuple(bans)

    @property
    def banned_by(self) -> tuple[str, ...]:
        """The members whose nodes have banned this one."""
        return self.farewells.banning_members(now_s=asyncio.get_running_loop().time())

    def link_state(self, peer: PeerId) -> LinkState:
        """Return the figures by which gossip and sync pace what they send to a peer."""
        connection = self._connections.get(peer)
        if connection is None:
            return LinkState()
        state = connection.state()
        relay = self._relays.relay_of(connection.ws) if isinstance(connection.ws, Tunnel) else None
        if relay is None:
            return state

        # Of a tunnel, only the half from here to the relay can be measured. The other half is assumed to be as long.
        first_half = relay.state()
        return state._replace(
            round_trip_ms=2 * first_half.round_trip_ms,
            bytes_per_s=first_half.bytes_per_s,
            queued_bytes=state.queued_bytes + first_half.queued_bytes,
            full_ms=max(state.full_ms, first_half.full_ms),
        )

    def link_report(self, peer: PeerId) -> LinkReport:
        """Return the figures of the connection to a peer for the operator."""
        return self._connections[peer].report() if peer in self._connections else LinkReport()

    def sole_relay(self, own_member: str) -> str:
        """Return the member whose node alone has an endpoint, and so connects all others; empty if there is none."""
        connections = list(self._connections.values())
        other_members = {connection.peer.member_id for connection in connections} - {own_member}
        if len(other_members) < 2:
            return ""

        reachable = [connection for connection in connections if connection.peer.endpoint]
        direct = [connection for connection in connections if not connection.is_relayed]
        has_endpoint = any(announced_endpoint(self._config.endpoint, connection.peer.host) for connection in direct)
        if has_endpoint:
            # This node is the sole relay, unless a peer can be dialled too.
            has_dialled = any(connection.side is Side.DIALLER for connection in direct)
            return "" if reachable or has_dialled else own_member

        is_one_peer_reachable = len(direct) == 1 and reachable == direct
        return direct[0].peer.member_id if is_one_peer_reachable else ""

    def is_open_plaintext(self, peer: PeerId) -> bool:
        """Return whether a peer is on another machine and connected without TLS."""
        return peer in self._connections and self._connections[peer].is_open_plaintext

    def send(self, peer: PeerId, message: Message) -> bool:
        """Queue a message; return whether the peer is connected. A peer that is too slow is disconnected."""
        connection = self._connections.get(peer)
        if connection is None:
            return False
        frame = self._encode_frame(message)
        self.traffic.count_sent(message, len(frame))
        # The result is None if the message was queued, and otherwise describes what is waiting.
        overflow = connection.put(message, frame)
        if overflow is not None:
            self._end_connection(connection, CloseReason(f"the peer is too slow: {overflow}", CloseCode.SLOW))
        return overflow is None

    def send_urgent(self, peer: PeerId, message: Message) -> bool:
        """Queue a message ahead of all others; return False if the peer is not connected or too slow."""
        connection = self._connections.get(peer)
        if connection is None:
            return False
        frame = self._encode_frame(message)
        if not connection.put_urgent(frame):
            return False
        self.traffic.count_sent(message, len(frame))
        return True

    def ban(self, peer: PeerId, reason: str) -> None:
        """Close a peer's connection and refuse it for ``limits.BAN_MS``."""
        end_s = asyncio.get_running_loop().time() + limits.BAN_MS / 1000
        self._bans[peer] = (end_s, reason)
        drop_oldest(self._bans, limits.SCORED_PEERS_MAX)
        connection = self._connections.get(peer)
        if connection is not None:
            self._end_connection(connection, CloseReason(reason, CloseCode.BANNED))

    def close_connections_with_old_keys(self) -> None:
        """Close connections to peers whose keys are no longer valid, or all connections if this node's key changed."""
        self._key = self._current_key()
        for connection in list(self._connections.values()):
            if connection.own_key_id != self._key.key_id:
                self._end_connection(
                    connection, CloseReason("this node is switching to its next key", CloseCode.SHUTDOWN)
                )

        for key_id, connection in list(self._connections.items()):
            entry = self._node_key(key_id)
            if entry is not None:
                # The peer's member is filled in, in case its key was unknown here when it connected.
                connection.peer = replace(connection.peer, member_id=entry.member_id)
            elif connection.peer.member_id or not self._may_have_joined(key_id):
                # The key was known and is no longer valid, or it is unknown and can no longer be taken for a new one.
                self._end_connection(
                    connection, CloseReason("the peer's key is no longer a node key", CloseCode.HANDSHAKE)
                )

    # --- Accepting ------------------------------------------------------------------------------------------------

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Accept the connection of a peer, a request to ``PATH``, and serve it until it ends."""
        address = request.remote or "?"
        refusal = self._refusal(request)
        if refusal is not None:
            self._on_refused(address, refusal.text or "")
            return refusal
        ws = server_socket(web.WebSocketResponse)
        await ws.prepare(request)
        await self.accept(request, ws)
        return ws

    async def accept(self, request: web.Request, ws: web.WebSocketResponse) -> None:
        """Serve an open WebSocket from ``server_socket`` until it ends. The caller decides whether it needs TLS."""
        address = request.remote or "?"
        certificate = self.certificate if request.secure else None
        try:
            await self._serve(ws, Side.ACCEPTOR, address, certificate)
        except PeerError as error:
            self._on_refused(address, error.sentence())

    def _refusal(self, request: web.Request) -> web.Response | None:
        """Return the error response if a request is not allowed, else None."""
        if self._stopping:
            return web.Response(status=503, text="this node is shutting down")
        if not request.secure and not self._config.allow_plaintext and not is_loopback(request.remote or ""):
            return web.Response(
                status=403, text="peering without TLS is allowed only on loopback (see --allow-plaintext)"
            )
        if request.secure and self.certificate is None:
            return web.Response(status=501, text="this node has no TLS certificate configured")
        return None

    # --- Dialling -------------------------------------------------------------------------------------------------

    def _dial(self, url: str, *, learned: bool = False) -> None:
        """Start dialling ``url`` unless that is under way. A ``learned`` address came from a peer, not the operator."""
        if url in self._dials or len(self._dials) >= limits.DIALS_MAX or self._stopping:
            return
        task = asyncio.get_running_loop().create_task(self._keep_dialling(url, learned), name=f"dial {url}")
        self._dials[url] = task
        task.add_done_callback(lambda _: self._dials.pop(url, None))

    async def _keep_dialling(self, url: str, learned: bool) -> None:
        """Stay connected to ``url``; after a failure, wait with jittered exponential backoff."""
        backoff_ms = limits.BACKOFF_MIN_MS
        failures = 0
        now_s = asyncio.get_running_loop().time
        while not self._stopping:
            began_s = now_s()
            has_failed = False
            try:
                connection = self._connections.get(self._dialled_peers.peer_at(url))
                if connection is not None and not connection.is_relayed:
                    # The peer at this address is connected already, so there is nothing to dial until that ends.
                    await asyncio.wait([connection.end])
                else:
                    await self._dial_once(url)
            except SelfDialError as error:
                self._on_refused(url, error.sentence())
                return
            except PeerError as error:
                self._on_refused(url, error.sentence())
                has_failed = True

            failures = failures + 1 if has_failed else 0
            may_give_up = learned and failures >= LEARNED_FAILURES_MAX
            if may_give_up and not self._is_producer_or_candidate(self._dialled_peers.peer_still_at(url)):
                self._dialled_peers.forget(url)
                return

            # A connection that ended at once was refused by the peer: this needs the backoff as well.
            has_lasted = not has_failed and 1000 * (now_s() - began_s) > backoff_ms
            backoff_ms = limits.BACKOFF_MIN_MS if has_lasted else min(2 * backoff_ms, limits.BACKOFF_MAX_MS)
            connection = self._connections.get(self._dialled_peers.peer_at(url))
            lacks_direct_connection = connection is None or connection.is_relayed
            if not self._stopping and lacks_direct_connection:
                pause_s = backoff_ms * random.uniform(0.5, 1.5) / 1000  # noqa: S311 - jitter
                # An attempt that timed out has waited already.
                has_waited = has_failed and 1000 * (now_s() - began_s) >= limits.CONNECT_TIMEOUT_MS
                await asyncio.sleep(0 if has_waited else pause_s)

    async def _dial_once(self, url: str) -> None:
        """Connect, and run the connection until it ends. Raises PeerError if connecting failed."""
        assert self._session is not None
        try:
            async with asyncio.timeout(limits.DIAL_TIMEOUT_MS / 1000):
                ws = await self._session.ws_connect(
                    url + PATH,
                    max_msg_size=limits.FRAME_BYTES_MAX,
                    timeout=aiohttp.ClientWSTimeout(ws_close=limits.CLOSE_TIMEOUT_MS / 1000),
                    autoping=False,
                    compress=0,
                    ssl=unverified_tls_context() if url.startswith("wss:") else True,
                )
        except TimeoutError:
            raise PeerError("cannot connect: the attempt timed out", where=url) from None
        except aiohttp.ClientConnectorError as error:
            # aiohttp's own text repeats the address, and shows the TLS context as an object.
            raise PeerError(f"cannot connect: {error.os_error.strerror or error.os_error}", where=url) from None
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise PeerError(f"cannot connect: {error}", where=url) from None

        # TLS has not verified the peer's certificate. Instead, the handshake signs its hash with the node keys.
        certificate = None
        if url.startswith("wss:"):
            certificate = ws.get_extra_info("ssl_object").getpeercert(binary_form=True)
        try:
            await self._serve(ws, Side.DIALLER, url, certificate)
        finally:
            await ws.close()

    # --- Running a connection ------------------------------------------------------------------------------------

    async def _serve_tunnel(self, tunnel: Tunnel, address: str) -> None:
        await self._serve(tunnel, tunnel.side, address, await tunnel.exchange_keys())

    async def _serve(self, ws: Channel, side: Side, address: str, certificate: bytes | None) -> None:
        """Run a connection until it ends. Raises PeerError if the handshake failed."""
        task = asyncio.current_task()
        assert task is not None
        self._running.add(task)
        try:
            await self._serve_running(ws, side, address, certificate)
        finally:
            self._running.discard(task)

    async def _serve_running(self, ws: Channel, side: Side, address: str, certificate: bytes | None) -> None:
        """Run the handshake, admit the connection, and serve it. Raises PeerError if either side refuses it."""
        self._key = self._current_key()
        own_key_id = self._key.key_id
        try:
            # A node that is far behind may not know its peers' keys. It accepts an unknown key only at an address that
            # the operator configured.
            is_configured = side is Side.DIALLER and address in self._config.peers
            accepts_unknown_key = self._may_have_joined if is_configured else accept_no_key
            peer = await self._run_handshake(ws, side, address, certificate, accepts_unknown_key)
        except PeerError as error:
            if isinstance(error, RefusedError) and is_configured:
                self.farewells.note_refusal(error.close)
            if error.where == "handshake.hello.chain_id":
                self.farewells.note_foreign(address, now_s=asyncio.get_running_loop().time())
            await close(ws, CloseReason(error.sentence(), CloseCode.HANDSHAKE))
            raise

        is_direct = not isinstance(ws, Tunnel)
        if side is Side.DIALLER and is_direct:
            self._dialled_peers.set_peer(address, peer.key_id)
        is_open_plaintext = certificate is None and is_remote(address)
        peer = replace(peer, host=host_in(address) if is_direct else "", is_direct=is_direct)
        connection = Connection(peer, ws, side, own_key_id, is_open_plaintext=is_open_plaintext)

        refusal = self._admit(connection)
        if refusal is not None:
            await close(ws, refusal)
            # A duplicate is no failure, because the peer is connected.
            if refusal.code is not CloseCode.DUPLICATE:
                raise PeerError(refusal.text, where=address)
            return
        await self._run(connection)

    async def _run_handshake(
        self,
        ws: Channel,
        side: Side,
        address: str,
        certificate: bytes | None,
        accepts_unknown_key: Callable[[bytes], bool],
    ) -> AuthenticatedPeer:
        """Exchange Hello and Proof, and return the peer that has proven its key. Raises PeerError."""
        handshake = Handshake(
            side,
            key=self._key,
            chain_id=self._chain_id,
            nonce=secrets.token_bytes(NONCE_BYTES),
            node_key=self._node_key,
            nonces=self._nonces,
            endpoint=announced_endpoint(self._config.endpoint, address),
            fingerprints=[] if certificate is None else [sha256(certificate).digest()],
            accepts_unknown_key=accepts_unknown_key,
        )
        try:
            async with self._handshakes.begin(side):
                reader = None if isinstance(ws, Tunnel) else HandshakeReadBuffer(ws)
                await ws.send_bytes(handshake.start())
                while handshake.peer is None:
                    answer = handshake.receive(await receive_frame(ws))
                    needs_external_signature = answer is None and handshake.peer is None
                    if needs_external_signature:
                        # Anyone can cause this signature, so it must delay neither the loop nor votes and blocks.
                        async with self._device_turn:
                            answer = await asyncio.to_thread(handshake.make_proof)
                    if answer is not None:
                        await ws.send_bytes(answer)
                if reader is not None:
                    reader.release()
        except TimeoutError:
            raise PeerError(
                "the handshake timed out", where="handshake", expected=f"at most {limits.HANDSHAKE_TIMEOUT_MS} ms"
            ) from None
        except ConnectionLostError as error:
            raise PeerError(error.what, where="handshake") from None
        except (OSError, aiohttp.ClientError) as error:
            raise PeerError(f"the connection was lost: {error}", where="handshake") from None
        return handshake.peer

    def _admit(self, connection: Connection) -> CloseReason | None:
        """Register a connection as the only one to its peer; return None, or why it has to be closed instead."""
        peer = connection.peer
        if peer.key_id in self._bans:
            ban_end_s, _ = self._bans[peer.key_id]
            if asyncio.get_running_loop().time() < ban_end_s:
                return CloseReason("this key is temporarily banned", CloseCode.BANNED)
        if self._stopping or self._config.refusal:
            return CloseReason(self._config.refusal or "this node is shutting down", CloseCode.SHUTDOWN)

        old = self._connections.get(peer.key_id)
        if old is not None:
            # A peer that keeps connecting again may be two nodes with one key. If this node dialled, the duplicate is
            # of its own making, and does not count.
            if connection.side is Side.ACCEPTOR and old.is_relayed == connection.is_relayed:
                self.farewells.note_repeated(peer.member_id, now_s=asyncio.get_running_loop().time())
            if self._is_better(old, connection):
                return CloseReason("duplicate connection", CloseCode.DUPLICATE)
            # The same side dialled again because it lost the old connection, or the new connection is the one to keep.
            self._end_connection(old, CloseReason("duplicate connection", CloseCode.DUPLICATE))
        elif len(self._connections) >= limits.PEERS_MAX:
            spare = connection.replaceable_connection(self._connections.values(), self._is_producer_or_candidate)
            if spare is None:
                return CloseReason("too many peers", CloseCode.BUSY)
            self._end_connection(
                spare, CloseReason("disconnected to make room for a producer candidate", CloseCode.BUSY)
            )

        self._connections[peer.key_id] = connection
        self.farewells.absence = ""
        self._on_peer_up(peer)
        if not connection.is_relayed:
            self._exchange_addresses(peer)
        return None

    def _is_better(self, old: Connection, new: Connection) -> bool:
        """Return whether to keep the old of two connections to one peer.

        A direct connection is better than a relayed one; otherwise that which the node with the lower key id dialled.
        """
        if old.is_relayed != new.is_relayed:
            return new.is_relayed
        kept_side = Side.DIALLER if self._key.key_id < old.peer.key_id else Side.ACCEPTOR
        return old.side is not new.side and old.side is kept_side

    async def _run(self, connection: Connection) -> None:
        """Read and write until the connection is to be closed."""
        tasks = [asyncio.create_task(work(connection)) for work in (self._read, self._write, self._watch)]
        try:
            reason = await connection.end
        finally:
            self._end_connection(connection, CloseReason("cancelled"))
            for task in tasks:
                task.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)

        if reason.is_dead:
            connection.reset()
        await close(connection.ws, reason)
        for result in results:
            # Any other exception is a bug in this program, and must not be hidden.
            if isinstance(result, Exception):
                raise result

    async def _read(self, connection: Connection) -> None:
        """Pass the peer's messages to ``on_message``, in turns with those of other peers."""
        peer = connection.peer.key_id
        reason = CloseReason("internal error", CloseCode.SHUTDOWN)
        try:
            for frames in count(1):
                received = await connection.receive()
                if connection.end.done():
                    return
                if received is not None:
                    message, size = received
                    peer_close_reason = await self._deliver(connection, message, size)
                    if peer_close_reason is not None:
                        reason = peer_close_reason
                        return
                # Frames that are buffered are read without waiting, so other peers get their turn explicitly.
                if frames % limits.INBOX_TURN_MESSAGES == 0:
                    await asyncio.sleep(0)
        except ConnectionLostError as error:
            reason = CloseReason(error.sentence())
            self._note_loss(connection)
        except (EncodingError, PeerError) as error:
            # [REJECT] Every frame can be decoded, and no message is out of place.
            reason = CloseReason(error.sentence(), CloseCode.FAULT)
            self._on_fault(peer, error.sentence())
        finally:
            self._end_connection(connection, reason)

    async def _deliver(self, connection: Connection, message: Message, size: int) -> CloseReason | None:
        """Process a message or pass it on; return None, or the reason if the peer has closed. Raises PeerError."""
        peer = connection.peer
        self.traffic.count_received(message, size)
        if isinstance(message, Close):
            now_s = asyncio.get_running_loop().time()
            self.farewells.note_close(peer.key_id, message, now_s=now_s, member=peer.member_id)
            return CloseReason(f"the peer closed: {message.reason}")
        # [REJECT] No handshake message follows the handshake.
        if isinstance(message, Hello | Proof):
            raise PeerError(f"{type(message).__name__} after the handshake")
        if isinstance(message, Peers):
            self._dial_candidates(message, peer)
            await asyncio.sleep(limits.ADDRESSES_PAUSE_MS / 1000)
        elif isinstance(message, Relay | Relayed):
            self._relays.receive(message, peer.key_id)
        else:
            backpressure = self._on_message(peer.key_id, message, size)
            if backpressure is not None:
                await backpressure
        return None

    async def _watch(self, connection: Connection) -> None:
        """End the connection once it is dead."""
        with suppress(OSError, aiohttp.ClientError):
            await connection.watch()
            peer = connection.peer
            self.farewells.note_dead_connection(peer.key_id, peer.member_id, now_s=asyncio.get_running_loop().time())
            self._note_loss(connection)
            self._end_connection(connection, CloseReason("the peer does not respond", is_dead=True))

    async def _write(self, connection: Connection) -> None:
        """Send queued messages."""
        try:
            await connection.write()
        except (OSError, aiohttp.ClientError) as error:
            self._note_loss(connection)
            self._end_connection(connection, CloseReason(f"the connection was lost: {error}"))

    def _note_loss(self, connection: Connection) -> None:
        """Count a direct connection that is about to end without a Close message."""
        if not connection.end.done() and not connection.is_relayed:
            peer = connection.peer
            name = peer.member_id or peer.key_id.hex()
            self.farewells.note_lost_connection(name, now_s=asyncio.get_running_loop().time())

    def _end_connection(self, connection: Connection, reason: CloseReason) -> None:
        """Unregister a connection and report its end to ``on_peer_down``; ``_run`` closes it afterwards."""
        if connection.end.done():
            return
        connection.end.set_result(reason)
        if self._connections.get(connection.peer.key_id) is connection:
            del self._connections[connection.peer.key_id]
            self._relays.peer_down(connection.peer.key_id)
            self._on_peer_down(connection.peer.key_id, reason.text)

    # --- Addresses ------------------------------------------------------------------------------------------------

    def _exchange_addresses(self, peer: AuthenticatedPeer) -> None:
        """Send a new peer the addresses of the other direct peers, and send them its address, even if it has none."""
        direct_peers = (connection.peer for connection in self._connections.values() if not connection.is_relayed)
        others = [other for other in direct_peers if other.key_id != peer.key_id]
        if others:
            addresses = [PeerAddress(other.key_id, other.endpoint) for other in others]
            self.send(peer.key_id, Peers(addresses[: limits.PEER_ADDRESSES_MAX]))
        news = Peers([PeerAddress(peer.key_id, peer.endpoint)])
        for other in others:
            self.send(other.key_id, news)

    def _dial_candidates(self, message: Peers, sender: AuthenticatedPeer) -> None:
        """Connect to the producers and candidates that a peer names: at their addresses, or else through that peer."""
        has_endpoint = bool(announced_endpoint(self._config.endpoint, sender.host))
        for address in message.addresses:
            if address.key_id == self._key.key_id:
                continue
            can_both_be_dialled = has_endpoint and address.endpoint
            if not can_both_be_dialled:
                self._relays.introduce(sender.key_id, address.key_id)

            # [IGNORE] The address is allowed, and is that of a producer or candidate that is not connected yet.
            is_connected = address.key_id in self._connections
            if is_connected or not address.endpoint or not self._is_producer_or_candidate(address.key_id):
                continue
            try:
                check_url(address.endpoint, allow_plaintext=self._config.allow_plaintext)
            except ConfigError:
                continue
            self._dial(address.endpoint, learned=True)

    def _encode_frame(self, message: Message) -> bytes:
        """Return the frame of a message. A message that is sent to several peers in a row is encoded only once."""
        if self._encoded is not None:
            last_message, last_frame = self._encoded
            if last_message is message:
                return last_frame
        frame = encode_message(message)
        self._encoded = (message, frame)
        return frame
