"""A node that skips idle slots makes the same blocks, at the same times, as one that wakes up in every slot."""

from collections import Counter
from types import SimpleNamespace

import pytest

from consensus.engine import Engine
from ledger.crypto import PrivateKey
from ledger.storage.store import MemoryStore
from ledgerd.node.core import driver as driver_module
from ledgerd.node.service.node import Node
from ledgerd.node.simulator.sim_chain import SimChain
from p2p.clock_and_signature_reports import PeerReportExchange
from p2p.links import ideal_link
from p2p.messages import Votes

SLOTS = 200
SUBMITTED_SLOTS = (50.1, 71.9, 72.4, 141.5)
LOSSY_SLOTS = range(95, 125)
"""Votes are lost during these slots, which include a heartbeat."""


async def play(patch: pytest.MonkeyPatch) -> tuple[list[tuple[int, int, int, int]], Counter[str]]:
    """Return each change of a node's head and final block with its time, and the numbers of turns and votes."""
    world = SimChain(2)
    parameters = world.genesis.parameters
    time_ms = first_ms = world.genesis.genesis_time_ms
    patch.setattr(driver_module, "steady_ms", lambda: time_ms)
    keys, changes, counts = [PrivateKey.from_seed(b"node %d" % number) for number in (0, 1)], [], Counter[str]()
    nodes = [Node(world.genesis, MemoryStore(), key=key, clock=lambda: time_ms) for key in keys]

    def send(peer_id: bytes, message: object) -> None:
        to = peer_id == keys[1].key_id
        counts["votes"] += isinstance(message, Votes)
        if not (isinstance(message, Votes) and (time_ms - first_ms) // parameters.slot_ms in LOSSY_SLOTS):
            nodes[to].driver.receive(keys[not to].key_id, message)

    for node, other in zip(nodes, reversed(keys), strict=True):
        transport = SimpleNamespace(
            send=send, peers=[other], link_state=ideal_link, close_connections_with_old_keys=lambda: None
        )
        node.driver.attach(transport)
        node.driver.peer_up(other.key_id)
    submissions = [first_ms + round(slot * parameters.slot_ms) for slot in SUBMITTED_SLOTS]
    due_ms = [time_ms, time_ms]
    while time_ms < first_ms + SLOTS * parameters.slot_ms:
        if submissions and submissions[0] == time_ms:
            nodes[0].driver.submit(world.make_transaction(0, [len(submissions)], now_ms=submissions.pop(0)))
        for number, node in enumerate(nodes):
            if node.driver._wake.is_set() or due_ms[number] <= time_ms:
                before = node.engine.head.slot, node.engine.final.slot
                node.driver._wake.clear()
                await node.driver._run_turn()
                counts["turns"] += 1
                due_ms[number] = time_ms + node.driver._wait_ms()
                if (after := (node.engine.head.slot, node.engine.final.slot)) != before:
                    changes.append((time_ms, number, *after))
        if not any(node.driver._wake.is_set() for node in nodes):
            time_ms = max(time_ms, min([*due_ms, *submissions]))
    assert [node.counters.records_final for node in nodes] == [len(SUBMITTED_SLOTS)] * 2
    for node in nodes:
        node.driver._writer.shutdown()
    return sorted(changes), counts


async def test_skipping_idle_slots_delays_no_block_and_no_lost_vote(monkeypatch: pytest.MonkeyPatch) -> None:
    changes, counts = await play(monkeypatch)
    monkeypatch.setattr(Engine, "idle_until_ms", lambda *_: None)
    monkeypatch.setattr(PeerReportExchange, "is_delivered", lambda *_: False)
    expected, without_skipping = await play(monkeypatch)
    assert changes == expected
    assert counts["turns"] < 0.7 * without_skipping["turns"]
    assert counts["votes"] < 0.5 * without_skipping["votes"]
