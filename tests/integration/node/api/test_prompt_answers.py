"""A sender is answered after one write, can read its record at once, and learns of finality without polling."""

import asyncio
import threading
from unittest.mock import patch

import pytest

from ledger.errors import StoreFull
from ledgerd.agent.delivery.delivery import Delivery
from ledgerd.node.api.chain.streamed_responses import OPEN_STREAMS
from ledgerd.node.core import events
from tests.integration.node.api.api_kit import AUTH, document, serving
from tests.kits.waiting import WAIT_S, until

WAITING = {"Prefer": "wait=30"}


@pytest.fixture(autouse=True)
def _without_delivery(monkeypatch):
    """The agent would submit its outbox too, and hide what the requests do."""
    monkeypatch.setattr(Delivery, "run", lambda _: asyncio.Event().wait())


async def post(api):
    """Unlike ``api.post``, return as soon as the sender is answered."""
    async with api.client.post("/v1/records", json=document(1), headers=AUTH) as response:
        assert response.status == 201
        return (await response.json())["url"]


async def test_sender_is_answered_before_the_nodes_write_and_its_reads_wait_for_that(tmp_path):
    async with serving(tmp_path) as api:
        may_write = threading.Event()
        write = api.node.driver._store.write
        with patch.object(api.node.driver._store, "write", lambda batch: may_write.wait(WAIT_S) and write(batch)):
            url = await post(api)
            assert not api.node.engine.pool
            tx_id = url.split("/")[3]
            reads = asyncio.gather(
                api.get(url), api.get(f"/v1/promises?tx_ids={tx_id}"), api.post("/v1/records", document(1))
            )
            assert (await api.client.get("/livez")).status == 200
            assert not reads.done()
            may_write.set()
            (_, record), (_, statuses), (repeat_status, repeat) = await reads
        states = {record["promise"]["state"], statuses["promises"][0]["state"]}
        assert states <= {"stored", "accepted", "included", "final"}
        assert (repeat_status, repeat["url"]) == (200, url)


async def test_url_resolves_after_a_restart_that_lost_the_nodes_write(tmp_path):
    async with serving(tmp_path) as api:
        url = await post(api)
    # The new node has an empty store, and the same vault.
    async with serving(tmp_path) as api:
        assert (await api.get(url))[0] == 200
        await api.node.tick(3)
        assert (await api.get(url))[1]["promise"]["state"] == "final"
        assert (await api.get(f"/v1/records/{'0' * 64}/0"))[0] == 404


async def test_url_is_unavailable_but_not_missing_while_the_nodes_disk_is_full(tmp_path):
    async with serving(tmp_path) as api:
        with patch.object(api.node.driver._store, "write", side_effect=StoreFull("the disk is full")):
            url = await post(api)
            assert (await api.get(url))[0] == 503
        assert (await api.get(url))[0] == 200


@pytest.mark.parametrize("path", ["/v1/records/{}/0", "/v1/transactions/{}", "/v1/promises?tx_ids={}"])
async def test_request_that_prefers_to_wait_is_answered_at_finality(tmp_path, path):
    async with serving(tmp_path) as api:
        with patch.object(api.node.engine.signing, "may_seal", return_value=False):
            path = path.format((await post(api)).split("/")[3])
            reading = asyncio.create_task(api.get(path, **WAITING))
            await until(lambda: api.client.app[OPEN_STREAMS])
            await api.node.tick()
            assert not reading.done()
        await api.node.tick(2)
        _, answer = await asyncio.wait_for(reading, WAIT_S)
        assert (answer.get("promise") or answer["promises"][0])["state"] == "final"
        assert not api.client.app[OPEN_STREAMS]


@pytest.mark.parametrize(("preference", "room"), [("wait=0", 1), ("wait=-1", 1), ("wait", 1), ("wait=30", 0)])
async def test_wait_that_is_invalid_or_finds_no_room_is_ignored(tmp_path, monkeypatch, preference, room):
    monkeypatch.setattr(events, "SUBSCRIPTIONS_MAX", room)
    async with serving(tmp_path) as api:
        with patch.object(api.node.engine.signing, "may_seal", return_value=False):
            status, record = await api.get(await post(api), Prefer=preference)
        assert (status, record["promise"]["state"] == "final") == (200, False)
