"""No pending transaction halts the chain or makes a healthy node report that it is stalled."""

import pytest

from consensus.engine import STALL_SLOTS
from consensus.rows import read_unfinal_ids
from ledger.errors import InvalidBlock
from ledger.state.decision import Decision, decision_id_of
from ledger.state.governance_payloads import Approval
from ledger.state.transition import BodyBuilder
from ledger.state_entries import ALLOWANCE_MB_MIN, Proposal, ProposalAction
from ledger.transaction import Kind
from ledgerd.node.simulator.rule_change import make_decision_payload
from ledgerd.node.simulator.sim_chain import LIFETIME_MS, SimChain, member_name, producer_key
from tests.consensus.bench_kit import Bench, time_of


class Network(Bench):
    """Four producers and a node without a seat, on a chain where three transactions use up the smallest allowance."""

    def __init__(self):
        super().__init__(4, world=SimChain(4, version=3, is_heavy=True))
        self.slot = 0

    def run(self, slots, silent=()):
        """Play some slots; return the nodes that were stalled in any of them."""
        stalled = set()
        for _ in range(slots):
            self.slot += 1
            self.run_slot(self.slot, silent=silent)
            stalled |= {n for n, engine in enumerate(self.engines) if engine.is_stalled(time_of(self.slot))}
        return stalled - set(silent)

    def record(self, calls, member=0):
        return self.submit(calls, member=member, now_ms=time_of(self.slot), lifetime_ms=LIFETIME_MS)

    def set_allowance(self, megabytes):
        """Set the allowance of member 0, by the votes of the others."""
        proposal = Proposal(ProposalAction.ALLOWANCE, member_name(0), megabytes, [], 0, time_of(3_000))
        proposal_id = self.govern(1, Kind.PROPOSE, proposal, slot=self.slot)
        self.run(1)
        for member in (2, 3):
            self.govern(member, Kind.APPROVE, Approval(proposal_id), slot=self.slot)
        self.run(3)

    def submit_decision_over_allowance(self):
        for n in range(2):
            self.govern(0, Kind.PROPOSE, Proposal(ProposalAction.SEATS, None, 0, [], 4, time_of(3_000 + n)))
        self.set_allowance(ALLOWANCE_MB_MIN)
        decision = Decision(1, 3, self.world.genesis.parameters, None, 0, 10**6)
        payload = make_decision_payload(self.chain_id, decision, range(4))
        tx_id = self.hand_in(
            self.world.make_governance_transaction(0, Kind.AMEND, payload, now_ms=time_of(0), key=producer_key(0))
        )
        self.support = [decision_id_of(self.chain_id, decision)]
        self.announce_support()
        return tx_id

    def announce_support(self):
        for engine in self.engines:
            for n in range(4):
                engine.set_supported_decisions(producer_key(n).key_id, self.support)

    def restart(self):
        self.engines = [self.make(n) for n in range(len(self.stores))]

    def is_final(self, tx_id):
        return all(engine.final_height(tx_id) is not None for engine in self.engines)


def test_a_decision_over_the_allowance_waits_until_the_allowance_is_raised():
    network = Network()
    decision = network.submit_decision_over_allowance()
    records = network.record([1], member=2)
    assert network.run(STALL_SLOTS + 5) == set()
    assert (network.is_final(records), network.is_final(decision)) == (True, False)
    network.set_allowance(100 * ALLOWANCE_MB_MIN)
    network.run(3)
    assert network.is_final(decision)


def test_producers_discard_their_invalid_blocks_at_the_start_and_sign_no_slot_twice(monkeypatch):
    network = Network()
    network.submit_decision_over_allowance()
    first_slot = network.slot + 1
    with monkeypatch.context() as patch:
        # As release 1.0.0 did, each producer seals the decision, and then blocks on top of it that nobody accepts.
        patch.setattr(BodyBuilder, "fits", lambda *_: True)
        for slot in range(first_slot, first_slot + 8):
            for n in range(4):
                network.engines[n].handle_timer(now_ms=time_of(slot))
                network.flush(n)
    network.slot = slot
    heads = [engine.head for engine in network.engines[:4]]
    with pytest.raises(InvalidBlock, match="allowance"):
        network.observer.receive_block(heads[0].parent.block, now_ms=time_of(slot))

    network.restart()
    for n, head in enumerate(heads):
        engine = network.engines[n]
        assert [block_id for _, block_id, _ in engine.discarded] == [head.parent.block_id]
        engine.handle_timer(now_ms=time_of(head.slot))
        assert network.flush(n).messages == []
        assert not {head.block_id, head.parent.block_id} & set(read_unfinal_ids(network.stores[n]))
    network.announce_support()
    records = network.record([1], member=2)
    network.run(8)
    assert network.is_final(records)
    network.restart()
    assert [engine.discarded for engine in network.engines] == [[]] * 5


@pytest.mark.parametrize("delay_slots", [0, 1, 5, 40])
@pytest.mark.parametrize("restarts", [False, True])
def test_duplicates_from_a_second_agent_are_dropped_by_every_node(delay_slots, restarts):
    network = Network()
    network.record([1, 2, 3])
    network.run(delay_slots)
    network.record([3, 2, 1])
    if restarts:
        network.restart()
    assert network.run(5) == set()
    assert [len(engine.pool) for engine in network.engines] == [0] * 5
    network.restart()
    assert [len(engine.pool) for engine in network.engines] == [0] * 5


def test_records_over_the_allowance_do_not_count_as_a_stall():
    network = Network()
    network.set_allowance(ALLOWANCE_MB_MIN)
    tx_ids = [network.record([call]) for call in range(4)]
    assert network.run(STALL_SLOTS + 5) == set()
    assert [network.is_final(tx_id) for tx_id in tx_ids] == [True, True, True, False]


def test_records_that_were_signed_long_ago_do_not_count_as_a_stall_on_arrival():
    network = Network()
    network.run(STALL_SLOTS + 2)
    network.submit([1], now_ms=time_of(0))
    assert not any(engine.is_stalled(time_of(network.slot)) for engine in network.engines)
    assert network.run(4) == set()


@pytest.mark.parametrize("silent", [{0, 1}, {0, 1, 2, 3}])
def test_records_without_a_quorum_are_a_stall_until_they_are_final(silent):
    network = Network()
    network.record([1])
    assert network.run(STALL_SLOTS - 1, silent) == set()
    assert network.run(3, silent) == set(range(5)) - silent
    network.run(8)
    assert network.run(1) == set()
