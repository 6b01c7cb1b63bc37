"""Rebuilds the damaged index of a node's store from peers; meanwhile its API reports the progress.

The new index begins with a snapshot, so that the node votes again after a time that does not depend on the age of the
chain. The backfill restores the earlier blocks afterwards. Only without a snapshot are all blocks applied again.

Source: docs/operate/runbook.md, "The store is damaged".
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Final

from aiohttp import web

from ledger.crypto import PrivateKey
from ledger.errors import StoreDamaged, StoreError
from ledger.genesis import Genesis
from ledger.state.daily_record_digests import will_allow_snapshots
from ledger.state.transition import block_time_ms
from ledger.storage.damaged_index import BodyPointer, open_damaged_rows, read_intact_bodies
from ledger.storage.data_directory import lock
from ledger.storage.leveldb import LevelStore
from ledger.storage.rebuilt_rows import begin_rebuild, replace_rows
from ledger.storage.store import WriteBatch
from ledgerd.base.http.access import host_check_middleware
from ledgerd.base.http.json_responses import json_response, problem_middleware, problem_response
from ledgerd.base.http.probes import unready_routes
from ledgerd.base.http.request_log import log_requests
from ledgerd.base.http.routes import add_routes
from ledgerd.base.runtime.clock import confirmed_ms, now_ms
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.scrubber import describe_damage
from ledgerd.node.api.chain.checkpoints import NOTES_ROW
from ledgerd.node.core.backfill.goal import read_first_height
from ledgerd.node.core.decisions import DECISIONS_ROW
from ledgerd.node.core.snapshot_join import SnapshotJoin
from ledgerd.node.service.index_rebuild_preparation import (
    PreservedRows,
    find_unfinal_bodies,
    is_caught_up,
    is_index_damage,
    read_preserved_rows,
    write_pending_transactions,
    write_preserved_rows,
)
from ledgerd.node.service.kafka_export import ROW as KAFKA_POSITION_ROW
from ledgerd.node.service.node import Node
from ledgerd.node.service.peer_transport import make_transport
from ledgerd.node.service.snapshot_start import Listen, Stopped, fetch_snapshot
from ledgerd.setup.config.options import NodeConfig
from p2p.messages import Message, Stored
from p2p.peer_scores import PeerId
from p2p.transport import Transport

CHECK_S: Final = 0.5
"""Interval of checks for completion."""
TIMEOUT_S: Final = 600.0
"""If no block arrives for this long, the node continues with the damaged index as long as it can."""
REFUSED_S: Final = 3.0
"""If all connected peers have refused a snapshot for this long, no other is expected to connect and offer one."""


def is_rebuild_enabled(config: NodeConfig) -> bool:
    """Return whether rebuilding is enabled and there are peers."""
    return config.rebuild != "no" and bool(config.peers)


def can_rebuild(config: NodeConfig, error: StoreDamaged) -> bool:
    """Return whether rebuilding the index can repair ``error``."""
    return is_rebuild_enabled(config) and is_index_damage(error, config.data)


class _NoSnapshot(StoreError):
    """Peers are connected, but none of them sends a snapshot."""


class _UnconfirmingTransport(Transport):
    """Connects to peers, but never confirms stored transactions: they are not safe before the rebuild is complete."""

    def send(self, peer: PeerId, message: Message) -> bool:
        """Send a message to a peer, unless it confirms stored transactions; return whether it was sent."""
        return not isinstance(message, Stored) and super().send(peer, message)


class _TimedStore(LevelStore):
    """A store that remembers the time of its last write, to detect that no more parts of a snapshot arrive."""

    written_s = 0.0

    def write(self, batch: WriteBatch) -> None:
        """Write a batch of rows and transactions, and remember the time."""
        super().write(batch)
        self.written_s = time.monotonic()


class _Progress:
    """The progress of a rebuild, for users of the API."""

    def __init__(self, target: int) -> None:
        self._target = target
        self.snapshot: SnapshotJoin | None = None
        self.node: Node | None = None

    @property
    def height(self) -> int:
        """Return the final height so far."""
        return 0 if self.node is None else self.node.engine.final.height

    def sentence(self) -> str:
        """Return the progress as a sentence."""
        if self.node is None and self.snapshot is not None:
            return f"the store is damaged: the index is being rebuilt ({self.snapshot.progress.sentence()})"
        if self.node is None:
            return "the store is damaged: its transactions are being checked to rebuild the index"
        target = max(self._target, self.node.sync.status().target_height)
        return f"the store is damaged: the index is being rebuilt (block {self.height} of {target})"


async def rebuild_store(
    config: NodeConfig, genesis: Genesis, damage: StoreDamaged, listen: Listen, stop: asyncio.Event
) -> bool:
    """Rebuild the index of the store in ``config.data``, and replace the damaged one.

    Returns False if the rebuild fails, for example because peers lack blocks. Then the damaged index is kept. Raises
    ProgramTooOld, StoreLocked and, once ``stop`` is set, Stopped.
    """
    # No other process may use the damaged index meanwhile.
    lock_fd = lock(config.data)
    try:
        height = await _rebuild_index(config, genesis, damage, listen, stop)
    except StoreError as error:
        get_log("store").warning("repair of damaged rows failed, trying again", reason=error.sentence())
        return False
    finally:
        os.close(lock_fd)
    get_log("store").info("damaged rows repaired", height=height)
    return True


async def _rebuild_index(
    config: NodeConfig, genesis: Genesis, damage: StoreDamaged, listen: Listen, stop: asyncio.Event
) -> int:
    """Rebuild the index; return its final height. Raises StoreError if that fails."""
    keys = [read_key(path, is_dev=config.dev) for path in (config.key, config.next_key) if path is not None]
    key_ids = [key.key_id for key in keys]
    kept, unfinal = await asyncio.to_thread(_read_preserved, config.data, key_ids)
    if kept.goal_height is None and (first_height := read_first_height(config.data)) > 1:
        kept = kept._replace(goal_height=first_height)
    can_replay = not _lacks_blocks(config, kept)
    if not can_replay and not will_allow_snapshots(genesis):
        raise StoreError(
            "cannot rebuild the index: this node is missing old blocks, and its chain does not support snapshots",
            where=str(config.data),
        )
    get_log("store").error("repairing damaged rows", error=describe_damage(damage), height=kept.final_height)
    progress = _Progress(kept.final_height)
    async with _serve_progress(config, progress, listen):
        path = await _begin_new_store(config, genesis, keys, progress, stop, can_replay=can_replay)
        with closing(LevelStore(path)) as store:
            next_key = keys[1] if keys[1:] else None
            node = Node(genesis, store, key=keys[0], next_key=next_key, is_joining=True, is_observer=True)
            progress.node = node
            await _catch_up(config, node, kept.final_height, stop)
            candidates = read_intact_bodies(config.data, unfinal)
            time_ms = confirmed_ms(now_ms(), block_time_ms(genesis, node.engine.final.slot))
            await asyncio.to_thread(write_pending_transactions, store, node.engine, candidates, time_ms)
            await asyncio.to_thread(write_preserved_rows, store, kept, key_ids)
    await asyncio.to_thread(replace_rows, config.data)
    return progress.height


def _lacks_blocks(config: NodeConfig, kept: PreservedRows) -> bool:
    """Return whether the store lacked old blocks. Applying all blocks again could then fill the disk."""
    had_snapshot = config.initial_sync == "snapshot" if kept.goal_height is None else kept.goal_height > 1
    had_archived = config.retention is not None if kept.archived_below is None else kept.archived_below > 0
    return had_snapshot or had_archived


def _read_preserved(data: Path, key_ids: Sequence[bytes]) -> tuple[PreservedRows, list[BodyPointer]]:
    """Return the rows to preserve, and the transactions that may be pending."""
    with suppress(StoreDamaged), open_damaged_rows(data / "db") as rows:
        kept = read_preserved_rows(rows, key_ids, (DECISIONS_ROW, NOTES_ROW, KAFKA_POSITION_ROW))
        return kept, find_unfinal_bodies(data, rows, now_ms())
    return PreservedRows(), find_unfinal_bodies(data, None, now_ms())


@asynccontextmanager
async def _serve_progress(config: NodeConfig, progress: _Progress, listen: Listen) -> AsyncIterator[None]:
    """Serve an API that reports the progress while the context is open."""

    async def get_health(_request: web.Request) -> web.Response:
        height = progress.height
        document = {"status": "damaged", "head_height": height, "final_height": height, "reason": progress.sentence()}
        return json_response(document, status=503)

    async def get_metrics(_request: web.Request) -> web.Response:
        return web.Response(text=f"ledgerd_store_damaged 1.0\nledgerd_final_height {progress.height}.0\n")

    async def refuse(_request: web.Request) -> web.Response:
        return problem_response(StoreDamaged(progress.sentence(), hint="Retry later, or query another node"))

    app = web.Application(middlewares=[log_requests, problem_middleware, host_check_middleware(config.allowed_hosts)])
    app.router.add_get("/healthz", get_health)
    add_routes(app, unready_routes("the node is rebuilding its index"))
    app.router.add_get("/metrics", get_metrics)
    app.router.add_route("*", "/{path:.*}", refuse)
    async with AsyncExitStack() as stack:
        await listen(stack, app, config.api, "--api")
        yield


async def _begin_new_store(
    config: NodeConfig,
    genesis: Genesis,
    keys: Sequence[PrivateKey],
    progress: _Progress,
    stop: asyncio.Event,
    *,
    can_replay: bool,
) -> Path:
    """Make a new store with a snapshot, or else with the old transactions; return its path.

    Raises StoreError, and Stopped once ``stop`` is set.
    """
    if will_allow_snapshots(genesis):
        path = await asyncio.to_thread(begin_rebuild, config.data)
        try:
            with closing(_TimedStore(path)) as store:
                progress.snapshot = SnapshotJoin(genesis, store)
                await _fetch_snapshot(config, genesis, keys, progress.snapshot, store, stop)
        except _NoSnapshot as error:
            if not can_replay:
                raise
            get_log("store").warning("repair applies every block again", reason=error.sentence())
            progress.snapshot = None
        else:
            return path
    path = await asyncio.to_thread(begin_rebuild, config.data)
    with closing(LevelStore(path)) as store:
        while await asyncio.to_thread(store.index_more_bodies):
            if stop.is_set():
                raise Stopped
    return path


async def _fetch_snapshot(
    config: NodeConfig,
    genesis: Genesis,
    keys: Sequence[PrivateKey],
    joining: SnapshotJoin,
    store: _TimedStore,
    stop: asyncio.Event,
) -> None:
    """Run the transfer of a snapshot into ``store``. Raises StoreError if no peer sends one, and Stopped."""
    over = asyncio.Event()
    task = asyncio.create_task(fetch_snapshot(config, genesis, keys, joining, over))
    try:
        await _watch_transfer(task, joining, store, stop)
    finally:
        over.set()
        await asyncio.gather(task, return_exceptions=True)
    task.result()


async def _watch_transfer(
    task: asyncio.Task[None], joining: SnapshotJoin, store: _TimedStore, stop: asyncio.Event
) -> None:
    """Return once a transfer has ended or ``stop`` is set. Raises StoreError if no peer sends a snapshot."""
    began_s = hopeful_s = time.monotonic()
    while not task.done() and not stop.is_set():
        now_s = time.monotonic()
        hopeful_s = hopeful_s if joining.is_refused else now_s
        if now_s > hopeful_s + REFUSED_S or now_s > max(began_s, store.written_s) + TIMEOUT_S:
            kind = _NoSnapshot if joining.has_peers else StoreError
            raise kind("no peer provided a snapshot", where="--peers", actual=joining.progress.problem)
        await asyncio.wait({task}, timeout=CHECK_S)


async def _catch_up(config: NodeConfig, node: Node, final_height: int, stop: asyncio.Event) -> None:
    """Sync a node at least to ``final_height``, without signing. Raises StoreError if blocks stop arriving."""
    async with _running_driver(config, node) as driver:
        stopped = asyncio.create_task(stop.wait())
        height = -1
        received_s = time.monotonic()
        try:
            while not is_caught_up(node, final_height):
                if node.engine.final.height != height:
                    height = node.engine.final.height
                    received_s = time.monotonic()
                if time.monotonic() > received_s + TIMEOUT_S:
                    raise StoreError(f"no peer has a complete copy of block {height + 1}", where="--peers")
                await asyncio.wait({driver, stopped}, timeout=CHECK_S, return_when=asyncio.FIRST_COMPLETED)
                if stopped.done():
                    raise Stopped
                if driver.done():
                    driver.result()
                    raise node.driver.failure or StoreError("the node stopped", where=str(config.data))
        finally:
            stopped.cancel()


@asynccontextmanager
async def _running_driver(config: NodeConfig, node: Node) -> AsyncIterator[asyncio.Task[None]]:
    """Run a node with connections to its peers while the context is open; yield the task that runs it."""
    transport = make_transport(node, config, "", None, _UnconfirmingTransport)
    node.driver.attach(transport)
    driver = asyncio.create_task(node.driver.run(), name="driver")
    try:
        await transport.start()
        yield driver
    finally:
        await transport.stop()
        driver.cancel()
        await asyncio.wait([driver])
