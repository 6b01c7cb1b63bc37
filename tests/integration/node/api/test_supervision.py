"""What supervisors and other people's clients rely on: probes, time limits, shutdown and resumed event streams."""

import asyncio
import json

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from ledger.crypto import PrivateKey
from ledgerd.base.http.draining import drain_on_shutdown
from ledgerd.base.http.json_responses import problem_middleware
from ledgerd.base.http.request_bodies import BODY_MEMORY
from ledgerd.node.api.chain.event_replay import ResumedEvents
from ledgerd.node.service.snapshot_start import make_progress_api
from tests.integration.node.api.api_kit import AUTH, document, serving
from tests.kits.waiting import WAIT_S

POD = {"Host": "10.244.1.7:8080"}


@pytest.fixture
async def api(tmp_path):
    async with serving(tmp_path) as client:
        yield client


async def statuses(client, *paths):
    return [(await client.get(path, headers=POD)).status for path in paths]


async def test_only_the_probes_answer_at_any_address(api):
    assert await statuses(api.client, "/livez", "/readyz", "/healthz", "/v1/status") == [200, 200, 421, 421]


async def test_node_without_a_quorum_is_ready_but_not_healthy(api, monkeypatch):
    monkeypatch.setattr(api.node.engine, "is_quorum", lambda _: False)
    assert [(await api.get(path))[0] for path in ("/healthz", "/readyz")] == [503, 200]
    assert (await api.post("/v1/records", document(1)))[0] == 201


@pytest.mark.parametrize("fault", ["disk", "key"])
async def test_node_that_refuses_cdrs_is_alive_but_not_ready(api, monkeypatch, fault):
    if fault == "disk":
        monkeypatch.setattr("ledgerd.node.api.chain.endpoints.free_bytes", lambda _: 0)
    else:
        api.node.submit_key = PrivateKey.from_seed(b"not on the chain")
    assert await statuses(api.client, "/livez", "/readyz") == [200, 503]
    assert fault in (await api.get("/readyz"))[1]["reason"]


async def test_node_that_fetches_a_snapshot_is_alive_but_not_ready():
    async with TestClient(TestServer(make_progress_api(None, ()))) as client:
        assert await statuses(client, "/livez", "/readyz") == [200, 503]


@pytest.mark.parametrize("trickles", [False, True])
async def test_stalled_body_gets_408_and_frees_its_memory(api, monkeypatch, trickles):
    monkeypatch.setattr("ledgerd.base.http.request_bodies.BODY_PAUSE_S", 0.2)
    reader, writer = await asyncio.open_connection(api.client.host, api.client.port)
    head = f"Authorization: {AUTH['Authorization']}\r\nContent-Type: application/json\r\nContent-Length: 9000000"
    writer.write(f"POST /v1/records HTTP/1.1\r\nHost: localhost\r\n{head}\r\n\r\n".encode() + b" " * 1_000_000)
    answer = asyncio.create_task(reader.readline())
    async with asyncio.timeout(WAIT_S):
        while not (await asyncio.wait([answer], timeout=0.05))[0]:
            writer.write(b" " * trickles)
    writer.close()
    assert (b" 408 " in answer.result(), api.client.app[BODY_MEMORY].size) == (True, 0)


@pytest.mark.parametrize(("timeout_s", "status"), [(WAIT_S, 200), (0, 503)])
async def test_forwarded_request_is_finished_at_shutdown_or_gets_503(timeout_s, status):
    has_begun = asyncio.Event()
    may_end = asyncio.Event()
    is_stopped = False

    async def handle(_request):
        has_begun.set()
        await may_end.wait()
        if is_stopped:
            raise RuntimeError("cannot schedule new futures after shutdown")
        return web.Response()

    async def stop():
        nonlocal is_stopped
        await app.shutdown()
        is_stopped = True

    app = web.Application(middlewares=[problem_middleware])
    app.router.add_get("/", handle)
    drain_on_shutdown(app, timeout_s)
    async with TestClient(TestServer(app)) as client:
        response = asyncio.ensure_future(client.get("/"))
        await has_begun.wait()
        stopping = asyncio.create_task(stop())
        await asyncio.wait([stopping], timeout=0.1 if timeout_s else WAIT_S)
        may_end.set()
        await stopping
        assert (await response).status == status


async def add_blocks(api, count):
    for _ in range(count):
        await api.post("/v1/records", document(1 + api.node.submissions))
        await api.node.tick(2)


async def listen(api, last_id, blocks):
    """Return the ``final`` events of a stream during some new blocks, and its last ID."""
    async with api.client.get("/v1/events", headers={"Last-Event-ID": last_id}) as response:
        await add_blocks(api, blocks)
        api.node.events.close()
        lines = (await response.text()).splitlines()
    events = [json.loads(line.removeprefix("data: ")) for line in lines if line.startswith("data: ")]
    ids = [line.removeprefix("id: ") for line in lines if line.startswith("id: ")]
    return [event for event in events if event["event"] == "final"], ids[-1]


async def test_reconnecting_client_gets_each_final_block_once(api):
    _, start = await listen(api, "", 0)
    first, last_id = await listen(api, start, 2)
    await add_blocks(api, 2)
    second, _ = await listen(api, last_id, 2)
    assert [event["height"] for event in first + second] == list(range(1, api.node.engine.final.height + 1))
    assert (await listen(api, start, 0))[0] == first + second, "replayed events equal live ones"


@pytest.mark.parametrize("last_id", ["1", "final-00000000-1", "final--1", "x" * 500])
async def test_counter_of_an_earlier_release_or_id_of_another_chain_is_ignored(api, last_id):
    await add_blocks(api, 2)
    assert (await listen(api, last_id, 0))[0] == []


async def test_stream_that_ends_during_a_replay_leaves_no_gap(api):
    _, start = await listen(api, "", 0)
    await add_blocks(api, 2)
    events = ResumedEvents(api.node, start)
    await add_blocks(api, 1)
    heights = []
    async for event in events:
        heights.append(event["height"])
        events.close()
    assert heights == [1]
