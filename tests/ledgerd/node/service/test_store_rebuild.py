"""A node whose rows are made anew says how far it is, and goes back to the old ones where nobody has the chain."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from consensus.rows import JOINED, JoinedSnapshotRow
from ledger.codec import encode
from ledger.errors import StoreDamaged, StoreLocked
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import KeySpace, WriteBatch
from ledgerd.base.runtime.clock import now_ms
from ledgerd.node.programs.ledgerd import read_genesis
from ledgerd.node.service import store_rebuild
from ledgerd.node.service.snapshot_start import Stopped
from ledgerd.node.service.store_rebuild import can_rebuild, rebuild_store
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.config.options import Address, NodeConfig, load_config

ROW = KeySpace.META.value + b"row"
DAMAGE = StoreDamaged("LevelDB detected corruption")


class Doors:
    """Serves what is to be served, one application after another."""

    def __init__(self) -> None:
        self._opened: asyncio.Queue[TestClient] = asyncio.Queue()

    async def listen(self, stack: AsyncExitStack, app: web.Application, address: Address, _option: str) -> Address:
        self._opened.put_nowait(await stack.enter_async_context(TestClient(TestServer(app))))
        return address

    async def next(self, work: asyncio.Task[bool]) -> TestClient:
        """Return a client of the next one, which ``work`` is to open."""
        opened = asyncio.create_task(self._opened.get())
        await asyncio.wait({work, opened}, return_when=asyncio.FIRST_COMPLETED)
        assert not work.done()
        return await opened


@pytest.fixture
async def config(tmp_path: Path) -> AsyncIterator[NodeConfig]:
    """A node with a store, and one peer that refuses to talk."""
    cluster = make_cluster(tmp_path, ("alpha", "beta", "gamma", "delta"), genesis_time_ms=now_ms())
    async with TestServer(web.Application()) as peer:
        config = load_config({}, {}, cluster.nodes[0].config)
        config.data.mkdir(exist_ok=True)
        store = LevelStore(config.data)
        store.write(WriteBatch([(ROW, b"old")]))
        store.close()
        yield replace(config, peers=(f"ws://127.0.0.1:{peer.port}",))


def row_of(config: NodeConfig) -> bytes | None:
    store = LevelStore(config.data)
    row = store.get(ROW)
    store.close()
    return row


async def test_damage_is_reported_until_the_node_stops(config: NodeConfig) -> None:
    doors, stop = Doors(), asyncio.Event()
    work = asyncio.create_task(rebuild_store(config, read_genesis(config), DAMAGE, doors.listen, stop))
    client = await doors.next(work)
    # At first the new store is still being created.
    while "index is being rebuilt" not in (health := await (await client.get("/healthz")).json())["reason"]:
        assert health["status"] == "damaged"
    assert (health["status"], "snapshot" in health["reason"]) == ("damaged", True)
    answer = await client.get("/v1/status")
    assert (answer.status, (await answer.json())["type"]) == (503, "urn:ledgerd:problem:store-damaged")
    assert "ledgerd_store_damaged 1.0\n" in await (await client.get("/metrics")).text()
    # Nobody else takes the damaged rows for a node's meanwhile.
    with pytest.raises(StoreLocked):
        LevelStore(config.data)
    stop.set()
    with pytest.raises(Stopped):
        await work
    assert row_of(config) == b"old"


@pytest.mark.parametrize("has_all", [True, False])
async def test_old_rows_are_retried_if_no_peer_has_the_chain(
    config: NodeConfig, has_all: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither its blocks nor, for a node that joined by one, a snapshot."""
    if not has_all:
        store = LevelStore(config.data)
        store.write(WriteBatch([(JOINED, encode(JoinedSnapshotRow(7, 0)))]))
        store.close()
    monkeypatch.setattr(store_rebuild, "TIMEOUT_S", 0.0)
    monkeypatch.setattr(store_rebuild, "CHECK_S", 0.01)
    assert not await rebuild_store(config, read_genesis(config), DAMAGE, Doors().listen, asyncio.Event())
    assert row_of(config) == b"old"


def test_rebuild_requires_index_damage_peers_and_the_operators_consent(tmp_path: Path) -> None:
    config = NodeConfig(data=tmp_path, peers=("ws://peer.example:9090",))
    rows = StoreDamaged("LevelDB detected corruption", where=str(tmp_path / "db"))
    assert can_rebuild(config, rows)
    assert can_rebuild(replace(config, rebuild="keep"), rows)
    assert not can_rebuild(replace(config, rebuild="no"), rows)
    assert not can_rebuild(replace(config, peers=()), rows)
    assert not can_rebuild(
        config, StoreDamaged("a segment file is missing", where=str(tmp_path / "segments" / "0.seg"))
    )
