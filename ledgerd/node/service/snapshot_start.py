"""Starts a node by fetching a snapshot first; meanwhile its API reports the progress.

Source: docs/operate/history.md, "Three ways to join".
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack

from aiohttp import web

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError
from ledger.genesis import Genesis, chain_id_of
from ledger.state.daily_record_digests import will_allow_snapshots
from ledger.storage.store import MemoryStore, Store
from ledger.texts import Command, Text
from ledgerd.base.http.access import host_check_middleware
from ledgerd.base.http.errors import Joining
from ledgerd.base.http.json_responses import json_response, problem_middleware, problem_response
from ledgerd.base.http.probes import unready_routes
from ledgerd.base.http.request_log import log_requests
from ledgerd.base.http.routes import add_routes
from ledgerd.base.runtime.logs import get_log
from ledgerd.node.core.snapshot_join import SnapshotJoin, has_partial_snapshot, is_empty
from ledgerd.node.service.node import Node, bind_store
from ledgerd.setup.config.options import Address, NodeConfig
from p2p.handshake import AuthenticatedPeer
from p2p.transport import Transport, TransportConfig

Listen = Callable[[AsyncExitStack, web.Application, Address, str], Awaitable[Address]]
"""Serves an application at an address until a stack is closed; returns the actual address."""


def needs_snapshot(config: NodeConfig, store: Store) -> bool:
    """Return whether the node has to fetch a snapshot before it can start."""
    return has_partial_snapshot(store) or (config.initial_sync != "blocks" and is_empty(store))


class Stopped(Exception):
    """Raised if the process is told to stop while the node is still fetching a snapshot or rebuilding its index."""


async def join_by_snapshot(
    config: NodeConfig, genesis: Genesis, store: Store, keys: Sequence[PrivateKey], listen: Listen, stop: asyncio.Event
) -> Address:
    """Fetch a snapshot into ``store``, while an API reports the progress; return the address of this API.

    Raises ConfigError without peers or if the chain has no snapshots, StoreError, ProgramTooOld, and Stopped once
    ``stop`` is set.
    """
    if not config.peers:
        raise ConfigError(
            "at least one peer is required to join from a snapshot",
            where="--peers",
            hint="Add peers, or start without --initial-sync",
        )
    if not will_allow_snapshots(genesis):
        raise ConfigError(
            "this chain does not support snapshots because it was created with an early version of the protocol",
            where="--initial-sync",
            hint="Start without --initial-sync to fetch every block",
        )
    bind_store(store, chain_id_of(genesis))
    joining = SnapshotJoin(genesis, store)
    async with AsyncExitStack() as stack:
        api = await listen(stack, make_progress_api(joining, config.allowed_hosts), config.api, "--api")
        get_log("ledgerd").info("joining by a snapshot", api=f"http://{api}", chain=genesis.name)
        await fetch_snapshot(config, genesis, keys, joining, stop)
    return api


async def fetch_snapshot(
    config: NodeConfig, genesis: Genesis, keys: Sequence[PrivateKey], joining: SnapshotJoin, stop: asyncio.Event
) -> None:
    """Connect to the peers, and run a transfer. Raises StoreError, ProgramTooOld, and Stopped once ``stop`` is set.

    keys: the node key, and the next one during or after a rotation.
    """
    # Only for checking the keys of peers, which needs just the genesis.
    node = Node(genesis, MemoryStore(), key=keys[0], next_key=next(iter(keys[1:]), None), is_joining=True)
    log = get_log("peering")

    def on_peer_up(peer: AuthenticatedPeer) -> None:
        log.info("peer up", peer=peer.key_id.hex(), member=peer.member_id, endpoint=peer.endpoint)
        joining.peer_up(peer.key_id)

    def on_peer_down(peer_id: bytes, reason: str) -> None:
        log.info("peer down", peer=peer_id.hex(), reason=reason)
        joining.peer_down(peer_id)

    def on_refused(address: str, reason: str) -> None:
        log.warning("peer connection failed", address=address, reason=reason)
        if not transport.peers:
            node.identity.offer_other_key(reason)

    transport = Transport(
        TransportConfig(config.peers, "", config.allow_plaintext),
        key=lambda: node.identity.connection_key,
        chain_id=node.chain_id,
        node_key=node.identity.node_key,
        on_message=joining.receive,
        on_peer_up=on_peer_up,
        on_peer_down=on_peer_down,
        on_refused=on_refused,
        is_producer_or_candidate=node.identity.is_producer_or_candidate,
        may_have_joined=node.identity.may_have_joined,
    )
    async with AsyncExitStack() as stack:
        stack.push_async_callback(transport.stop)
        await transport.start()
        work = asyncio.create_task(joining.run(transport))
        stopped = asyncio.create_task(stop.wait())
        await asyncio.wait({work, stopped}, return_when=asyncio.FIRST_COMPLETED)
        stopped.cancel()
        if work.done():
            work.result()
            return
        work.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await work
        raise Stopped


def make_progress_api(joining: SnapshotJoin, hosts: tuple[str, ...]) -> web.Application:
    """Return an application that answers all requests with the progress."""

    async def get_health(_request: web.Request) -> web.Response:
        document = {"status": "joining", "head_height": 0, "final_height": 0, "reason": joining.progress.sentence()}
        return json_response(document, status=503)

    async def refuse(_request: web.Request) -> web.Response:
        progress = joining.progress
        return problem_response(Joining(progress.sentence(), hint=Text(Command(progress.hint))))

    app = web.Application(middlewares=[log_requests, problem_middleware, host_check_middleware(hosts)])
    app.router.add_get("/healthz", get_health)
    add_routes(app, unready_routes("the node is fetching a snapshot"))
    app.router.add_route("*", "/{path:.*}", refuse)
    return app
