"""What a node finds out before it asks anybody for a snapshot."""

import asyncio

import pytest
from aiohttp.test_utils import TestClient, TestServer

from ledger.errors import ConfigError
from ledger.storage.store import MemoryStore
from ledgerd.node.core.snapshot_join import SnapshotJoin
from ledgerd.node.service.snapshot_start import join_by_snapshot, make_progress_api
from ledgerd.setup.config.options import NodeConfig
from tests.ledger.ledger_samples import GENESIS, NODE_KEYS


async def listen(*_given: object) -> None:
    raise AssertionError("nothing is to be served")


@pytest.mark.parametrize(("peers", "where"), [((), "--peers"), (("ws://127.0.0.1:9",), "--initial-sync")])
def test_impossible_snapshot_join_fails_at_once(peers: tuple[str, ...], where: str) -> None:
    """Without peers, or by a chain that may have counted what its state will never name."""
    config = NodeConfig(initial_sync="snapshot", peers=peers)
    with pytest.raises(ConfigError) as caught:
        asyncio.run(join_by_snapshot(config, GENESIS, MemoryStore(), [NODE_KEYS["alba"]], listen, asyncio.Event()))  # type: ignore[arg-type]
    assert caught.value.where == where


async def test_status_reports_progress() -> None:
    joining = SnapshotJoin(GENESIS, MemoryStore())
    async with TestClient(TestServer(make_progress_api(joining, ()))) as client:
        health = await client.get("/healthz")
        assert (health.status, (await health.json())["status"]) == (503, "joining")
        for path in ("/v1/status", "/", "/v1/records"):
            answer = await client.get(path)
            problem = await answer.json()
            assert (answer.status, problem["type"]) == (503, "urn:ledgerd:problem:joining")
            assert "no peer is connected" in problem["detail"]
            assert "peer connection failed" in problem["hint"]
        assert (await client.get("/healthz", headers={"Host": "elsewhere.example"})).status == 421
