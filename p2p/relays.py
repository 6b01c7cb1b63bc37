"""Connects nodes that cannot dial each other through a common peer, and is that relay for other nodes.

A connection in a tunnel has the same handshake and messages as a direct one, so the rest of the node treats both alike.

Source: docs/spec/protocol.md, "Relays".
"""

import asyncio
import random
import secrets
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from typing import Any, NamedTuple

from ledger.errors import PeerError
from p2p import limits
from p2p.connection import Connection
from p2p.handshake import Side
from p2p.messages import Message, Relay, Relayed, TunnelStep
from p2p.peer_scores import PeerId
from p2p.tunnel import Tunnel


class _Route(NamedTuple):
    relay: PeerId
    target: PeerId
    tunnel_id: bytes


class Relays:
    """The tunnels of one node.

    connections: the node's connections, kept up to date by its transport.
    send: queues a message for a peer.
    serve: runs the handshake and the connection in a tunnel, given the address to report. Raises PeerError.
    is_wanted: returns whether a key belongs to a node that this one should be connected to.
    """

    def __init__(
        self,
        connections: Mapping[PeerId, Connection],
        *,
        send: Callable[[PeerId, Message], bool],
        serve: Callable[[Tunnel, str], Awaitable[None]],
        is_wanted: Callable[[PeerId], bool],
        on_refused: Callable[[str, str], None],
    ) -> None:
        self._connections = connections
        self._send = send
        self._serve = serve
        self._is_wanted = is_wanted
        self._on_refused = on_refused
        self._tunnels: dict[_Route, Tunnel] = {}
        self._reachable: dict[PeerId, set[PeerId]] = {}
        """By relay: those of its peers that cannot dial this node, or be dialled by it."""
        self._diallers: dict[PeerId, asyncio.Task[None]] = {}
        self.tasks: set[asyncio.Task[None]] = set()

    def introduce(self, relay: PeerId, target: PeerId) -> None:
        """Note that ``relay`` is connected to ``target``, and keep a tunnel to ``target`` open if one is needed."""
        if self._relay(relay) is None:
            return
        reachable = self._reachable.setdefault(relay, set())
        if len(reachable) < limits.PEERS_MAX:
            reachable.add(target)
            if target not in self._diallers:
                self._diallers[target] = self._start(self._keep_dialling(target))

    def peer_down(self, peer: PeerId) -> None:
        """End the tunnels through a peer that has disconnected."""
        self._reachable.pop(peer, None)
        for route, tunnel in self._tunnels.items():
            if route.relay == peer:
                tunnel.end()

    def relay_of(self, tunnel: Tunnel) -> Connection | None:
        """Return the connection that carries a tunnel; None if the tunnel has ended."""
        return next((self._relay(route.relay) for route, other in self._tunnels.items() if other is tunnel), None)

    def receive(self, message: Relay | Relayed, sender: PeerId) -> None:
        """Pass a step of a tunnel on, or deliver it. Raises PeerError if the sender may not send it."""
        # [REJECT] The message came over a direct connection.
        if self._relay(sender) is None:
            raise PeerError("unexpected relay message", where="frame")
        if isinstance(message, Relayed):
            self._deliver(message, _Route(sender, message.source, message.tunnel_id))
        elif message.step is not TunnelStep.UNREACHABLE:
            self._pass_on(message, sender)

    def _pass_on(self, message: Relay, sender: PeerId) -> None:
        """Pass a step on, or end its tunnel: waiting for a slow target would delay the sender's other messages."""
        target = message.target
        tunnel_id = message.tunnel_id
        connection = self._relay(target)
        if connection is not None and _queued_bytes(connection) < limits.RELAY_QUEUED_BYTES_MAX:
            self._send(target, Relayed(sender, tunnel_id, message.step, message.data))
        elif message.step is not TunnelStep.CLOSE:
            step = TunnelStep.UNREACHABLE if connection is None else TunnelStep.CLOSE
            self._send(sender, Relayed(target, tunnel_id, step, b""))

    def _deliver(self, message: Relayed, route: _Route) -> None:
        own = [tunnel for other, tunnel in self._tunnels.items() if other.relay == route.relay]
        tunnel = self._tunnels.get(route)
        if message.step is TunnelStep.UNREACHABLE:
            self._reachable.get(route.relay, set()).discard(route.target)
        if tunnel is None and message.step is TunnelStep.OPEN and len(own) < 2 * limits.PEERS_MAX:
            tunnel = self._add_tunnel(route, Side.ACCEPTOR)
            self._start(self._run(route, tunnel))
        if tunnel is None:
            if message.step in {TunnelStep.OPEN, TunnelStep.DATA}:
                self._send(route.relay, Relay(route.target, route.tunnel_id, TunnelStep.CLOSE, b""))
        elif message.step in {TunnelStep.CLOSE, TunnelStep.UNREACHABLE}:
            tunnel.end()
        elif sum(other.waiting_bytes for other in own) + len(message.data) > limits.TUNNEL_WAITING_BYTES_MAX:
            max([tunnel, *own], key=lambda other: other.waiting_bytes).end()
        elif not tunnel.closed:
            tunnel.deliver(message.data)

    async def _keep_dialling(self, target: PeerId) -> None:
        """Open a tunnel whenever ``target`` is not connected, for as long as a relay reaches it."""
        wait_ms = limits.TUNNEL_DELAY_MS
        clock = asyncio.get_running_loop().time
        while True:
            await asyncio.sleep(wait_ms * random.uniform(0.5, 1.5) / 1000)  # noqa: S311 - jitter
            relays = [relay for relay, reachable in self._reachable.items() if target in reachable]
            began = clock()
            if not relays:
                del self._diallers[target]
                return
            if target in self._connections:
                await asyncio.wait([self._connections[target].end])
            elif self._is_wanted(target):
                # The relay is chosen at random, so that no single relay can keep two nodes apart.
                route = _Route(secrets.choice(relays), target, secrets.token_bytes(16))
                await self._run(route, self._add_tunnel(route, Side.DIALLER))
            has_lasted = 1000 * (clock() - began) > wait_ms
            wait_ms = limits.TUNNEL_DELAY_MS if has_lasted else min(2 * wait_ms, limits.BACKOFF_MAX_MS)

    def _add_tunnel(self, route: _Route, side: Side) -> Tunnel:
        tunnel = self._tunnels[route] = Tunnel(side, partial(self._send_step, route))
        return tunnel

    async def _run(self, route: _Route, tunnel: Tunnel) -> None:
        address = f"{route.target.hex()} through {route.relay.hex()}"
        try:
            await self._serve(tunnel, address)
        except PeerError as error:
            self._on_refused(address, error.sentence())
        except ConnectionError as error:
            self._on_refused(address, str(error))
        finally:
            del self._tunnels[route]

    async def _send_step(self, route: _Route, step: TunnelStep, data: bytes) -> None:
        """Send a step once little is queued for the relay, so that tunnels do not crowd out other messages."""
        while (connection := self._relay(route.relay)) is not None:
            if _queued_bytes(connection) < limits.TUNNEL_QUEUED_BYTES_MAX:
                self._send(route.relay, Relay(route.target, route.tunnel_id, step, data))
                return
            await asyncio.sleep(limits.BUNDLE_DELAY_MS / 1000)
        raise ConnectionError("the relay has disconnected")

    def _relay(self, peer: PeerId) -> Connection | None:
        """Return the connection to a peer if it can carry tunnels."""
        connection = self._connections.get(peer)
        return None if connection is None or connection.is_relayed else connection

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work, name="tunnel")
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task


def _queued_bytes(connection: Connection) -> int:
    return connection.queue.size + len(connection.queue) * limits.TUNNEL_MESSAGE_OVERHEAD_BYTES
