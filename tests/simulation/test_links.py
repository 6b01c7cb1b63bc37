"""Real gossip and sync over distant, narrow and failing links. The times are virtual, so the bounds are exact."""

from collections import Counter

import pytest
from msgspec.structs import replace

from ledgerd.node.simulator import sim_chain
from ledgerd.node.simulator.plan_events import LoseConnections
from ledgerd.node.simulator.sim_chain import SLOT_MS
from p2p import limits
from p2p.inventory_entries import raw_transaction_id
from tests.simulation.kit import NARROW_KBIT_PER_S, Cluster


@pytest.fixture(autouse=True)
def large_blocks(monkeypatch):
    """Make room for many transactions of 1,000 records in a block, so that only the links limit the chain."""
    make_genesis = sim_chain.make_genesis

    def with_large_blocks(*arguments):
        genesis = make_genesis(*arguments)
        return replace(genesis, parameters=replace(genesis.parameters, block_records_max=50_000, block_bytes_max=10**7))

    monkeypatch.setattr(sim_chain, "make_genesis", with_large_blocks)
    monkeypatch.setattr(sim_chain, "_founding_state", sim_chain._founding_state.__wrapped__)


@pytest.mark.parametrize("importer", [3, 1], ids=["the slow member imports", "a fast member imports"])
def test_an_import_over_a_needed_slow_link_delays_no_other_member(importer):
    cluster = Cluster()
    cluster.nodes[2].stop()
    cluster.narrow(3)
    imported = [cluster.submit(importer, 1_000) for _ in range(16)]
    assert sum(map(len, imported)) > 12 * NARROW_KBIT_PER_S * 1_000 // 8
    cluster.submit_live_calls([0], 20)
    cluster.run(40)
    assert cluster.waits_ms([0])[-1] <= 6_000
    assert cluster.waits_ms([importer])[-1] > 12_000


def test_a_live_call_overtakes_its_own_members_import():
    cluster = Cluster()
    cluster.narrow(3)
    for _ in range(12):
        cluster.submit(3, 1_000)
    cluster.run(2)
    live = raw_transaction_id(cluster.submit(3))
    cluster.run(5)
    assert (3, live) in cluster.final_ms
    assert sum(key in cluster.final_ms for key in cluster.submitted_ms) < 8


def test_full_links_cause_back_pressure_and_an_outage_does_not(monkeypatch):
    monkeypatch.setattr(limits, "BACKLOG_BYTES_MAX", 300_000)
    cluster = Cluster()
    gossip = cluster.nodes[3].gossip
    cluster.narrow(3)
    cluster.network.groups = {3: 1}
    cluster.run(2)
    for _ in range(8):
        cluster.submit(3, 1_000)
    cluster.run(5)
    assert not gossip.is_backlogged()
    cluster.network.groups = {}
    cluster.run(4)
    assert gossip.is_backlogged()
    assert not gossip.is_backlogged(is_short=True)
    cluster.run(30)
    assert not gossip.is_backlogged()
    assert len(cluster.waits_ms([3])) == 8


def test_catching_up_over_a_narrow_link_downloads_everything_once():
    cluster = Cluster()
    cluster.nodes[3].stop()
    size = sum(len(cluster.submit(0, 1_000)) for _ in range(9))
    cluster.run(6)
    # Each transaction takes longer than the timeout while three peers share the link.
    cluster.narrow(3, kbit_per_s=500)
    cluster.nodes[3].start()
    cluster.run(int(1.2 * size * 8 / 500_000) + 4)
    assert all((3, tx_id) in cluster.final_ms for _, tx_id in cluster.submitted_ms)
    assert cluster.network.downlinks[3].carried_bytes < 1.2 * size


def test_catching_up_on_small_transactions_takes_few_round_trips():
    cluster = Cluster(one_way_ms=(75, 75))
    cluster.nodes[3].stop()
    for _ in range(1_200):
        cluster.submit(0)
    cluster.run(6)
    cluster.network.cut = {(3, 1), (3, 2)}
    cluster.nodes[3].start()
    cluster.run(4)
    assert all((3, tx_id) in cluster.final_ms for _, tx_id in cluster.submitted_ms)
    assert cluster.received[0, "GetTransactions"] <= 8


def test_silent_losses_of_connections_stall_the_chain_briefly_and_penalise_nobody():
    cluster = Cluster()
    cluster.submit_live_calls([0, 3], 45)
    for _ in range(2):
        cluster.run(2)
        cluster.simulation.apply(LoseConnections(0, 2, [0, 1, 3]))
        cluster.simulation.apply(LoseConnections(0, 3, [0, 1]))
        cluster.run(23)
    assert 8_000 < cluster.waits_ms([0, 3])[-1] <= 15_000
    assert not cluster.simulation.watch.seen["lie refused"]


def test_a_connection_that_dies_unnoticed_does_not_stall_a_bare_quorum():
    """Both ends still count as connected, so only the offers of the third node bring the blocks and votes across."""
    cluster = Cluster(one_way_ms=(40, 60))
    cluster.nodes[2].stop()
    cluster.run(1)
    cluster.simulation.apply(LoseConnections(0, 0, [3]))
    cluster.submit_live_calls([0, 3], 3)
    cluster.run(8)
    assert len(cluster.waits_ms([0, 3])) == 6
    assert cluster.received[1, "Want"]


def test_a_full_mesh_forwards_nothing():
    cluster = Cluster(7)
    cluster.received.clear()
    sealed_before = cluster.nodes[0].engine.head.height
    cluster.submit_live_calls(range(7), 5)
    cluster.run(9)
    blocks = cluster.nodes[0].engine.head.height - sealed_before
    totals = Counter()
    for (_, kind), count in cluster.received.items():
        totals[kind] += count
    assert totals["Block"] == 6 * blocks
    assert totals["Announce"] == totals["Want"] == totals["GetTransactions"] == 0
    assert set(cluster.copies.values()) == {1}


@pytest.mark.parametrize("records", [1, 300])
def test_a_ring_is_as_quick_as_if_producers_did_not_wait_for_a_quorum(records):
    """No node hears from a quorum that it has stored a transaction."""
    chords = [(a, b) for a in range(5) for b in range(5) if (a - b) % 5 in {2, 3}]
    medians_ms = {}
    for never_waits in (False, True):
        cluster = Cluster(5, cut=chords, one_way_ms=(20, 60))
        if never_waits:
            for node in cluster.nodes:
                node.engine.pending.new_spread_check = lambda: lambda _tx_id, _size: True
        for step in range(9):
            cluster.clock.call_later(1_111 * step, cluster.submit, step % 5, records)
        cluster.run(14)
        medians_ms[never_waits] = cluster.waits_ms(range(5))[4]
    assert medians_ms[False] <= medians_ms[True] + 100


def test_a_full_link_with_a_deep_queue_is_not_taken_for_a_wrong_clock():
    cluster = Cluster()
    cluster.narrow(3, queue_ms=2_000)
    for _ in range(24):
        cluster.submit(3, 1_000)
    cluster.run(24)
    slow = cluster.nodes[3]
    assert max(slow.seen.round_trip_ms(node.key.key_id) for node in cluster.nodes[:3]) > 2 * SLOT_MS // 3
    assert max(map(abs, slow.seen.skews_ms)) <= SLOT_MS // 4
