"""A simulated cluster with real gossip and sync, which times its transactions."""

import itertools
from collections import Counter
from random import Random

from msgspec.structs import replace

from consensus.engine_output import BlockFinal
from consensus.pacing import Pacer, SlotUse
from ledger.codec import encode
from ledgerd.node.simulator.cluster import Simulation
from ledgerd.node.simulator.network import NetworkFaults
from ledgerd.node.simulator.plan import draw_plan
from ledgerd.node.simulator.plan_events import NarrowLink
from ledgerd.node.simulator.sim_chain import GENESIS_MS, SLOT_MS, make_record
from p2p.inventory_entries import raw_transaction_id
from p2p.messages import Transactions

NARROW_KBIT_PER_S = 1_000
WARM_SLOTS = 4
LONG_EPOCH_SLOTS = 36_000
LEARNING_S = 40
"""Time for producers to measure slow votes, or to notice an absent producer."""


class FixedPacer(Pacer):
    """The policy of release 1.9: never early, no waiting, and no empty slots."""

    def is_early_block_due(self, slot):
        return False

    def use_of_slot(self, slot, now_ms, *, is_new_slot, was_waiting):
        return SlotUse.SEAL if is_new_slot or not self._is_too_late(slot, now_ms) else SlotUse.SKIP


class Cluster:
    """Producers with round trips of 80 to 250 ms, which records when each transaction is submitted and final."""

    def __init__(self, producers=4, *, cut=(), one_way_ms=(40, 125), **plan_changes):
        plan = draw_plan(1, producers, frozenset(), slots=200, peering=True)
        self.simulation = Simulation(replace(plan, **plan_changes))
        self.nodes = self.simulation.nodes
        self.clock = self.simulation.clock
        self.network = self.simulation.network
        self.network.faults = NetworkFaults(*one_way_ms)
        self.submitted_ms = {}
        self.final_ms = {}
        self.received = Counter()
        """Messages by receiver and type."""
        self.copies = Counter()
        """Transactions by receiver and content."""
        self._calls = itertools.count(1)
        self._watch_finality()
        for node in self.nodes:
            self._watch_messages(node)
        self.simulation.start()
        self.simulation.schedule_transactions(1, 1)
        self.run(WARM_SLOTS)
        # Only now, because a node that has just started needs the reports of a quorum.
        self.network.cut = set(cut)

    def _watch_finality(self):
        on_event = self.simulation.watch.on_event

        def note(node, event):
            if isinstance(event, BlockFinal):
                self.final_ms.update({(node.number, item.tx_id): self.clock.now_ms for item in event.block.body})
            on_event(node, event)

        self.simulation.watch.on_event = note

    def _watch_messages(self, node):
        deliver = node.deliver_on_connection

        def note(sender, message):
            self.received[node.number, type(message).__name__] += 1
            if isinstance(message, Transactions):
                self.copies.update((node.number, raw) for raw in message.raws)
            deliver(sender, message)

        node.deliver_on_connection = note

    def run(self, seconds):
        self.simulation.run_until((self.clock.now_ms - GENESIS_MS) // SLOT_MS + seconds)

    def narrow(self, number, *, kbit_per_s=NARROW_KBIT_PER_S, queue_ms=100):
        self.simulation.apply(NarrowLink(0, number, kbit_per_s, queue_ms))

    def submit(self, number, records=1):
        """Submit a transaction at a node, and return it."""
        now_ms = self.clock.now_ms
        record = make_record(1, now_ms)
        items = [encode(replace(record, call_commitment=next(self._calls).to_bytes(16))) for _ in range(records)]
        raw = self.simulation.sim_chain.pack(number, items, now_ms)
        self.submitted_ms[number, raw_transaction_id(raw)] = now_ms
        self.nodes[number].submit(raw)
        return raw

    def submit_live_calls(self, numbers, seconds):
        """Have each of the nodes submit a call every second, at a different moment in each slot."""
        for second, number in itertools.product(range(seconds), numbers):
            self.clock.call_later(1_000 * second + 137 * (second + 3 * number) % 1_000, self.submit, number)

    def waits_ms(self, numbers):
        """Return the sorted times from submission to finality at these nodes. Fails if a transaction is not final."""
        return sorted(self.final_ms[key] - at_ms for key, at_ms in self.submitted_ms.items() if key[0] in numbers)


def make_cluster(producers=4, way_ms=50, *, jitter_percent=10, **plan_changes):
    """Return a cluster whose nodes have all started to vote, and whose messages take ``way_ms`` from now on."""
    cluster = Cluster(producers, one_way_ms=(20, 20), **{"epoch_slots": LONG_EPOCH_SLOTS} | plan_changes)
    set_delay(cluster, way_ms, jitter_percent)
    return cluster


def set_delay(cluster, way_ms, jitter_percent=10):
    spread_ms = way_ms * jitter_percent // 100
    cluster.network.faults = NetworkFaults(way_ms - spread_ms, way_ms + spread_ms)


def measure(cluster, numbers, *, seconds=60, gap_ms=1_000, learning_s=LEARNING_S):
    """Submit calls at random moments to these nodes; return their sorted times to finality. All must become final.

    The calls of the first ``learning_s`` seconds do not count.
    """
    random = Random(1)
    after_ms = 0
    while (after_ms := after_ms + 1 + int(random.expovariate(1 / gap_ms))) < 1_000 * (learning_s + seconds):
        cluster.clock.call_later(after_ms, cluster.submit, random.choice(numbers))
    cluster.run(learning_s)
    cluster.submitted_ms.clear()
    cluster.run(seconds)
    for _ in range(60):
        if cluster.submitted_ms.keys() <= cluster.final_ms.keys():
            break
        cluster.run(1)
    return cluster.waits_ms(numbers)
