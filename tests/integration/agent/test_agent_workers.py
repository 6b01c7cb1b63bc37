"""No call is lost or duplicated if the agent or its workers are killed during a backlog."""

import os
import signal
from pathlib import Path

import aiohttp
import pytest

from tests.integration.agent.agent_kit import AgentProcess, FakeNode, Proxy, cdr, configure, serving
from tests.kits.processes import children_of, is_gone
from tests.kits.waiting import until
from tests.ledgerd.agent.agent_kit import World, record_key

RECORDS = 40_000
PER_POST = 1_000


@pytest.mark.timeout(400)
async def test_no_record_is_lost_when_the_agent_and_its_workers_are_killed(tmp_path: Path) -> None:
    node = FakeNode(World(tmp_path))
    async with serving(node) as node_url, aiohttp.ClientSession() as session:
        # Without a node it makes no records, so that all of them wait, however slow this machine is.
        agent = AgentProcess(configure(tmp_path, "http://127.0.0.1:1"))
        proxy = Proxy(session, await agent.url())
        for first in range(0, RECORDS, PER_POST):
            # With a field that no usual CDR has: those two cores make without workers.
            cdrs = [cdr(number, trunk="north") for number in range(first, first + PER_POST)]
            status, _ = await proxy.post(cdrs)
            assert status == 202
        assert await agent.end(signal.SIGTERM) == 0
        config = configure(tmp_path, node_url)
        agent = AgentProcess(config)
        await until(lambda: children_of(agent.process.pid))
        workers = children_of(agent.process.pid)
        os.kill(workers[0], signal.SIGKILL)
        # One that is replaced, or the agent itself, goes on; then all of it is gone at once.
        before = len(node.taken)
        await until(lambda: len(node.taken) > before)
        workers = children_of(agent.process.pid)
        assert await agent.end(signal.SIGKILL) == -signal.SIGKILL
        await until(lambda: all(map(is_gone, workers)))
        assert len(node.taken) < RECORDS
        agent = AgentProcess(config)
        await agent.url()
        await until(lambda: len(node.taken) == RECORDS)
        workers = children_of(agent.process.pid)
        assert await agent.end(signal.SIGTERM) == 0
        assert all(map(is_gone, workers))
    assert node.taken == {record_key(f"call-{number}") for number in range(RECORDS)}
