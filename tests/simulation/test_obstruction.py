"""Producers that work against finality while votes are slow: docs/spec/consensus.md, "When votes are slow"."""

from functools import cache, partial
from itertools import cycle
from random import Random
from statistics import fmean

import pytest

from consensus import engine as engine_module
from consensus.epochs import producer_at
from consensus.sealing import certificate_to_carry, finality_with, seal_block
from consensus.votes import quorum_of
from ledger.block import Block
from ledger.state.record_index import RecordsOnBranch
from ledger.state.transition import BodyBuilder, block_time_ms
from ledgerd.node.simulator.sim_chain import SLOT_MS
from tests.simulation.kit import WARM_SLOTS, FixedPacer, make_cluster, measure, set_delay

# -- a producer that does not wait for slow votes --------------------------------------------------------------------


def run_release_1_9(node):
    node.engine.pacer.__class__ = FixedPacer
    node.engine.obstruction.note_block = lambda *_, **__: None


def omit_certificates(node):
    run_release_1_9(node)
    seal = node.engine._seal

    def seal_without_certificate(*arguments):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(engine_module, "certificate_to_carry", lambda *_: None)
            return seal(*arguments)

    node.engine._seal = seal_without_certificate


def mean_wait_ms(behave, producers, way_ms):
    """Return the mean time to finality if f producers behave like this."""
    cluster = make_cluster(producers, way_ms)
    honest = quorum_of(producers)
    for node in cluster.nodes[honest:]:
        behave(node)
    return fmean(measure(cluster, range(honest), seconds=140, gap_ms=2_500))


@pytest.mark.parametrize(
    ("behave", "producers", "way_ms"),
    [
        (run_release_1_9, 4, 700),
        (run_release_1_9, 4, 1_500),
        (run_release_1_9, 4, 2_200),
        (omit_certificates, 4, 1_200),
        (omit_certificates, 4, 1_800),
        (omit_certificates, 7, 1_450),
    ],
)
def test_producers_that_obstruct_finality_are_treated_as_down(behave, producers, way_ms):
    """If the others followed their blocks, nothing would become final at most of these delays."""
    silent_ms = mean_wait_ms(lambda node: node.stop(), producers, way_ms)
    assert mean_wait_ms(behave, producers, way_ms) <= 1.2 * silent_ms


def test_obstructing_producer_is_followed_again_once_a_quorum_needs_it():
    """It has voted far up its own branch. No round ends, and none is measured as fast, until the others follow it."""
    cluster = make_cluster(way_ms=2_200)
    run_release_1_9(cluster.nodes[3])
    measure(cluster, range(3), seconds=20, gap_ms=2_500)
    assert cluster.nodes[0].engine.obstruction.producers == {cluster.nodes[3].key.key_id}

    cluster.nodes[2].stop()
    cluster.submit_live_calls(range(2), 30)
    cluster.run(30)
    set_delay(cluster, 50)
    assert measure(cluster, range(2), seconds=20, learning_s=100)[-1] <= 4 * SLOT_MS
    assert not cluster.nodes[0].engine.obstruction.producers


@pytest.mark.parametrize("seed", range(6))
def test_partitions_leave_no_honest_producer_passed_over(seed):
    """Without a quorum, each side seals blocks that lack certificates."""
    random = Random(seed)
    producers = random.choice([4, 7])
    cluster = make_cluster(producers, 1_500)
    measure(cluster, range(producers), seconds=10, gap_ms=4_000)
    for _ in range(4):
        cluster.submit(random.randrange(producers))
        cluster.network.groups = {number: random.randrange(3) for number in range(producers)}
        cluster.run(random.randint(20, 80))
        cluster.network.groups = {}
        assert measure(cluster, range(producers), seconds=10, gap_ms=2_000, learning_s=0)[-1] <= 45 * SLOT_MS
    assert not any(node.engine.obstruction.producers for node in cluster.nodes)


def test_chain_goes_on_if_every_producer_takes_itself_for_the_culprit():
    cluster = make_cluster(way_ms=1_500)
    measure(cluster, range(4), seconds=10, gap_ms=4_000)
    for node in cluster.nodes:
        node.engine.obstruction.note_block = lambda _block: None
        node.engine.obstruction.producers = {node.key.key_id}
    assert measure(cluster, range(4), seconds=20, gap_ms=4_000, learning_s=0)[-1] <= 70 * SLOT_MS


# -- producers that split the votes ----------------------------------------------------------------------------------


class Saboteurs:
    """The last f producers. They do not vote, see each block as it is sealed, and reach any voter without delay."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.honest = cluster.nodes[: quorum_of(len(cluster.nodes))]
        self.keys = {node.key.key_id: node.key for node in cluster.nodes[len(self.honest) :]}
        self.used_slots = set()
        self.random = Random(1)
        for node in cluster.nodes[len(self.honest) :]:
            node.stop()

    def on_each_block(self, attack):
        """Call ``attack`` with the producer and the parent of each honest block, before any voter has that block."""
        on_sent = self.cluster.simulation.watch.on_sent

        def watch(node, message):
            on_sent(node, message)
            if isinstance(message, Block):
                attack(node, node.engine.tree.get(message.sealed.header.parent_id))

        self.cluster.simulation.watch.on_sent = watch

    def send_child(self, engine, parent, victims, *, has_certificate=True):
        """Seal an empty child of ``parent`` in a slot of a dishonest producer, if any, and send it to ``victims``."""
        now_slot = engine.slot_at(self.cluster.clock.now_ms)
        # Two blocks in one slot would get the producer ejected.
        slots = set(range(max(parent.slot, WARM_SLOTS + 1) + 1, now_slot + 2)) - self.used_slots
        owners = {slot: producer_at(parent.schedule_at(slot), slot).key_id for slot in sorted(slots)}
        own_slots = [slot for slot, key_id in owners.items() if key_id in self.keys]
        if not own_slots:
            return
        self.random.shuffle(own_slots)
        slot = min(own_slots, key=lambda slot: owners[slot] in engine.obstruction.producers)
        self.used_slots.add(slot)

        certificate = certificate_to_carry(parent, engine.votes, engine.best_certificate) if has_certificate else None
        state = parent.state_before_child(slot, finality_with(parent, certificate))
        earlier = RecordsOnBranch(engine.index, engine.tree.overlays(parent))
        time_ms = block_time_ms(engine.genesis, slot)
        builder = BodyBuilder(state, parent.height + 1, time_ms, earlier, engine.pending.read_items)
        block = seal_block(parent, slot, self.keys[owners[slot]], builder, certificate).block
        for victim in victims:
            self.cluster.clock.call_later(1, victim.step, victim._receive_gossiped_block, block, owners[slot])

    def send_rival(self, producer, parent, **options):
        """Win the vote of one honest node, which the block of ``producer`` needs."""
        victim = self.honest[(producer.number + 1) % len(self.honest)]
        self.send_child(producer.engine, parent, [victim], **options)


def stay_silent(saboteurs):
    pass


def contest_every_block(saboteurs):
    saboteurs.on_each_block(saboteurs.send_rival)


def contest_without_certificates(saboteurs):
    saboteurs.on_each_block(partial(saboteurs.send_rival, has_certificate=False))


def contest_two_producers(saboteurs):
    """Each of them is then in half of the conflicts."""
    saboteurs.on_each_block(lambda producer, parent: producer.number < 2 and saboteurs.send_rival(producer, parent))


def contest_now_and_then(saboteurs):
    """Blocks become final between the attacks."""
    is_attack = cycle([True] * 3 + [False] * 3)
    saboteurs.on_each_block(lambda producer, parent: next(is_attack) and saboteurs.send_rival(producer, parent))


def seal_at_random(saboteurs):
    """Send any possible block to any voters at any moment."""
    random = saboteurs.random

    def attack():
        engine = random.choice(saboteurs.honest).engine
        parent = random.choice(list(engine.head.branch())[:2])
        victims = random.sample(saboteurs.honest, random.randint(1, len(saboteurs.honest)))
        saboteurs.send_child(engine, parent, victims, has_certificate=random.random() < 0.7)
        saboteurs.cluster.clock.call_later(random.randrange(1, 4 * SLOT_MS), attack)

    saboteurs.cluster.clock.call_later(1, attack)


@cache
def mean_wait_beside_ms(attack, producers, way_ms):
    """Return the mean time to finality once the attack has lasted for 50 round trips."""
    cluster = make_cluster(producers, way_ms)
    saboteurs = Saboteurs(cluster)
    attack(saboteurs)
    span_s = 50 * 2 * way_ms // SLOT_MS
    waits_ms = measure(cluster, range(len(saboteurs.honest)), seconds=span_s, gap_ms=4 * way_ms, learning_s=span_s)
    assert attack is stay_silent or len(saboteurs.used_slots) > 10
    return fmean(waits_ms)


@pytest.mark.parametrize(("producers", "way_ms"), [(4, 600), (4, 1_500), (7, 2_200)])
@pytest.mark.parametrize(
    "attack",
    [contest_every_block, contest_without_certificates, contest_two_producers, contest_now_and_then, seal_at_random],
)
def test_producers_that_split_the_votes_are_treated_as_down(attack, producers, way_ms):
    """If the others followed their blocks, the first two attacks would prevent finality for good."""
    silent_ms = mean_wait_beside_ms(stay_silent, producers, way_ms)
    # Two victims of two producers are in as many conflicts as those, and may be passed over in their place.
    is_ambiguous = attack is contest_two_producers and producers == 7
    assert mean_wait_beside_ms(attack, producers, way_ms) <= (1.6 if is_ambiguous else 1.2) * silent_ms


def test_pacing_does_not_help_a_producer_that_splits_fast_votes(monkeypatch):
    def waits_ms():
        cluster = make_cluster()
        contest_every_block(Saboteurs(cluster))
        return measure(cluster, range(3), seconds=80, gap_ms=2_000, learning_s=10)

    paced = waits_ms()
    monkeypatch.setattr(engine_module, "Pacer", FixedPacer)
    assert fmean(paced) <= 1.05 * fmean(waits_ms())
