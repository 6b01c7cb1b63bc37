"""When producers seal, with real gossip and sync on virtual time: docs/spec/consensus.md, "When a block is sealed"."""

from functools import cache
from random import Random
from statistics import fmean

import pytest

from consensus import engine as engine_module
from ledger.block import Block, Vote
from ledgerd.node.simulator.sim_chain import GENESIS_MS, SLOT_MS
from tests.simulation.kit import FixedPacer, make_cluster, measure, set_delay


def percentile(waits_ms, percent):
    return waits_ms[len(waits_ms) * percent // 100]


def strides(cluster):
    return {node.engine.pacer.vote_delay.stride for node in cluster.nodes if node.engine is not None}


# -- fast links ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("producers", [2, 4, 7])
def test_lone_record_is_final_after_five_message_delays(producers):
    """The record reaches the producer, and two blocks each go out and get their votes."""
    cluster = make_cluster(producers, 50, jitter_percent=0)
    cluster.submitted_ms.clear()
    for turn in range(producers):
        cluster.clock.call_later((2 * producers + 1) * turn * SLOT_MS + 2_100, cluster.submit, 0)
    cluster.run((2 * producers + 1) * producers + 2)
    assert max(cluster.waits_ms([0])) <= 6 * 50
    assert percentile(cluster.waits_ms([0]), 40) <= 5 * 50


def test_sole_producer_seals_a_lone_record_at_once_at_the_end_of_a_slot():
    cluster = make_cluster(1)
    cluster.run(3)
    cluster.submitted_ms.clear()
    cluster.clock.call_later(9 * SLOT_MS // 10, cluster.submit, 0)
    cluster.run(3)
    assert cluster.waits_ms([0])[0] < SLOT_MS // 20


def test_no_block_is_sealed_before_the_previous_slot_or_early_after_an_early_one():
    cluster = make_cluster(way_ms=20)
    lead_ms = {}
    on_sent = cluster.simulation.watch.on_sent

    def note(node, message):
        if isinstance(message, Block):
            slot = message.sealed.header.slot
            lead_ms[slot] = GENESIS_MS + slot * SLOT_MS - cluster.clock.now_ms
        on_sent(node, message)

    cluster.simulation.watch.on_sent = note
    measure(cluster, range(4), seconds=30, gap_ms=200, learning_s=0)
    early = {slot for slot, ahead_ms in lead_ms.items() if ahead_ms > SLOT_MS // 8}
    assert len(early) >= 14
    assert not early & {slot + 1 for slot in early}
    assert max(lead_ms.values()) < SLOT_MS


@pytest.mark.parametrize(
    ("producers", "down", "way_ms"), [(4, 0, 50), (4, 0, 250), (4, 1, 50), (7, 1, 50), (7, 2, 125)]
)
def test_slowest_records_take_at_most_a_tenth_longer_than_with_fixed_slots(producers, down, way_ms, monkeypatch):
    def waits_ms():
        cluster = make_cluster(producers, way_ms)
        for node in cluster.nodes[producers - down :]:
            node.stop()
        return measure(cluster, range(producers - down), seconds=50, gap_ms=400, learning_s=15)

    paced = waits_ms()
    monkeypatch.setattr(engine_module, "Pacer", FixedPacer)
    fixed = waits_ms()
    assert percentile(paced, 99) <= 1.1 * percentile(fixed, 99)
    assert percentile(paced, 50) <= 1.02 * percentile(fixed, 50)


def test_early_block_waits_for_the_clocks_of_a_quorum():
    """With one producer down, the vote of the one whose clock is behind is needed, and it would ignore the block."""
    cluster = make_cluster(way_ms=10, skews_ms=[0, 0, -300, 0])
    cluster.nodes[3].stop()
    cluster.run(6)
    engine = cluster.nodes[0].engine
    assert engine.pacer.early_start_ms(20) == pytest.approx(GENESIS_MS + 20 * SLOT_MS + 300, abs=10)


def test_one_clock_that_is_behind_does_not_delay_an_early_block():
    cluster = make_cluster(way_ms=10, skews_ms=[0, 0, -450, 0])
    assert cluster.nodes[0].engine.pacer.early_start_ms(20) == GENESIS_MS + 20 * SLOT_MS


# -- slow links ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("way_ms", "median_ms"), [(700, 6_000), (1_500, 13_000)])
@pytest.mark.parametrize(("producers", "down"), [(2, 0), (4, 0), (4, 1)])
def test_records_become_final_if_a_round_trip_exceeds_a_slot(producers, down, way_ms, median_ms):
    cluster = make_cluster(producers, way_ms)
    for node in cluster.nodes[producers - down :]:
        node.stop()
    assert percentile(measure(cluster, range(producers - down)), 50) <= median_ms


@pytest.mark.parametrize("seed", range(16))
def test_chain_keeps_finalising_with_any_delay_clocks_and_tolerated_failures(seed):
    """A record needs at most six round trips and four slots, or ten round trips if producers are down."""
    random = Random(seed)
    producers = random.choice([2, 3, 4, 4, 5, 6, 7])
    way_ms = random.choice([random.randrange(400, 900), random.randrange(900, 2_500)])
    skews_ms = [random.randint(-150, 150) for _ in range(producers)]
    cluster = make_cluster(producers, way_ms, jitter_percent=random.choice([0, 10, 40]), skews_ms=skews_ms)
    running = producers - random.randint(0, (producers - 1) // 3)
    for node in cluster.nodes[running:]:
        node.stop()
    waits_ms = measure(cluster, range(running), seconds=80, gap_ms=2_000)
    round_trips_max = 6 if running == producers else 10
    assert waits_ms[-1] <= round_trips_max * max(2 * way_ms, SLOT_MS) + 4 * SLOT_MS, (producers, running, way_ms)


def test_slow_validation_is_treated_like_a_slow_link():
    cluster = make_cluster(way_ms=20)
    for node in cluster.nodes:

        def validate_slowly(engine, block, sender, node=node, receive=node._receive_gossiped_block):
            cluster.clock.call_later(1_800, node.step, receive, block, sender)

        node._receive_gossiped_block = validate_slowly
    assert measure(cluster, range(4))[-1] <= 12_000
    assert strides(cluster) == {2}


def test_restarted_producer_learns_that_votes_are_slow():
    """It seals in each of its slots at first, so often that the others get no turn."""
    cluster = make_cluster(way_ms=2_200)
    measure(cluster, range(4), seconds=10)
    cluster.nodes[0].stop()
    cluster.nodes[0].start()
    assert measure(cluster, range(4), seconds=40)[-1] <= 30_000
    assert min(strides(cluster)) >= 4


def test_slots_are_used_again_once_the_links_are_fast():
    cluster = make_cluster(way_ms=1_500)
    measure(cluster, range(4), seconds=10)
    assert all(node.engine.pacer.vote_delay.is_slow for node in cluster.nodes)
    set_delay(cluster, 50)
    assert measure(cluster, range(4), seconds=20, learning_s=20)[-1] <= 2_300
    assert strides(cluster) == {1}


def test_an_outage_is_not_taken_for_slow_votes():
    cluster = make_cluster()
    cluster.submit_live_calls(range(4), 40)
    cluster.run(10)
    cluster.network.groups = {number: number % 2 for number in range(4)}
    seen = set()
    for second in range(30):
        if second == 15:
            cluster.network.groups = {}
        cluster.run(1)
        seen |= strides(cluster)
    assert seen == {1}


@pytest.mark.parametrize("is_reserve_running", [True, False])
@pytest.mark.parametrize("way_ms", [700, 1_500])
def test_chain_on_slow_links_keeps_finalising_through_its_elections(way_ms, is_reserve_running):
    """Empty slots count as missed, so the reserve candidate wins the seat of a healthy producer."""
    cluster = make_cluster(5, way_ms, seats=4, epoch_slots=40)
    engine = cluster.nodes[0].engine
    founders = {producer.key_id for producer in engine.producers}
    [reserve] = [node for node in cluster.nodes if node.key.key_id not in founders]
    if not is_reserve_running:
        reserve.stop()
    seated = set()
    for second in range(10, 240, 10):
        cluster.clock.call_later(1_000 * second, lambda: seated.update(seat.key_id for seat in engine.producers))

    numbers = [node.number for node in cluster.nodes if node is not reserve]
    assert measure(cluster, numbers, seconds=200, gap_ms=2_000)[-1] <= 20 * way_ms + 4 * SLOT_MS
    assert reserve.key.key_id in seated


# -- a dishonest producer --------------------------------------------------------------------------------------------


def delay_own(cluster, node, kind, delay_ms):
    announce = node.announce

    def announce_later(message):
        if isinstance(message, kind):
            cluster.clock.call_later(delay_ms, node.step, lambda _engine: announce(message))
        else:
            announce(message)

    node.announce = announce_later


def vote_late(cluster, node):
    delay_own(cluster, node, Vote, 1_900)


def release_blocks_late(cluster, node):
    delay_own(cluster, node, Block, 900)


def release_blocks_after_the_next(cluster, node):
    delay_own(cluster, node, Block, 3_500)


def vote_but_never_seal(cluster, node):
    node.engine.signing.restart_guard.is_clock_off = True


def report_a_slow_clock(cluster, node):
    node.set_clock(-450, 0)


def seal_at_the_first_moment(cluster, node):
    """Seal in the slot before its own, as soon as that slot has a block, and so without the certificate."""
    engine = node.engine
    engine.pacer.is_early_block_due = lambda slot: engine.head.slot == slot and engine.pacer._tried_slot <= slot


def waits_beside(behave, gap_ms):
    """Return the mean and the 95th percentile of the times to finality, with one of four producers misbehaving."""
    cluster = make_cluster()
    behave(cluster, cluster.nodes[3])
    waits_ms = measure(cluster, range(3), seconds=30 + gap_ms // 50, gap_ms=gap_ms, learning_s=15)
    assert {node.engine.pacer.vote_delay.stride for node in cluster.nodes[:3]} == {1}
    return fmean(waits_ms), percentile(waits_ms, 95)


@cache
def waits_beside_silence(gap_ms):
    return waits_beside(lambda _cluster, node: node.stop(), gap_ms)


@pytest.mark.parametrize("gap_ms", [500, 5_000], ids=["busy", "idle"])
@pytest.mark.parametrize(
    "misbehave",
    [
        vote_late,
        release_blocks_late,
        release_blocks_after_the_next,
        vote_but_never_seal,
        report_a_slow_clock,
        seal_at_the_first_moment,
    ],
)
def test_dishonest_producer_slows_the_chain_no_more_than_its_silence(misbehave, gap_ms):
    mean_ms, slow_ms = waits_beside(misbehave, gap_ms)
    silent_mean_ms, silent_slow_ms = waits_beside_silence(gap_ms)
    assert mean_ms <= 1.1 * silent_mean_ms
    assert slow_ms <= 1.1 * silent_slow_ms


def test_backdated_blocks_on_an_idle_chain_do_not_make_votes_seem_slow():
    """Nothing competes with a block that is released ten slots late, so all vote for it."""
    cluster = make_cluster()
    node = cluster.nodes[3]
    delay_own(cluster, node, Block, 10 * SLOT_MS)
    height = cluster.nodes[0].engine.head.height
    for _ in range(4):
        slot = node.engine.slot_at(cluster.clock.now_ms)
        own_slot = next(later for later in range(slot, slot + 5) if node.engine._sealing_key(later))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(engine_module, "is_empty_block_due", lambda *_, **__: True)
            node.step(lambda engine, own_slot=own_slot: engine._seal(node.key, own_slot, node.now_ms))
        cluster.run(12)
    assert cluster.nodes[0].engine.head.height == height + 4
    assert {honest.engine.pacer.vote_delay.stride for honest in cluster.nodes[:3]} == {1}
