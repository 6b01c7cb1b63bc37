"""The simulation detects each deliberately broken rule within its fixed seeds."""

import re
from collections.abc import Callable

import pytest

from consensus import snapshot_records, tree
from consensus.engine import Engine
from consensus.pending_transactions import PendingTransactions
from consensus.rule_changes import RuleChangeSupport
from consensus.tree import BlockNode
from consensus.votes import BranchFinality, VoteGuard, VotingSet
from ledger.block import block_id_of
from ledger.state import decision, governance
from ledger.state.governance_payloads import Evidence
from ledger.state.state import State
from ledger.state.transition import BodyBuilder, block_time_ms
from ledger.state.validation import CheckedTransaction
from ledger.state_entries import EjectionEntry
from ledger.storage.store import WriteBatch
from ledgerd.audit.archive.storage import ArchiveStorage
from ledgerd.node.core import final_data_checks, peer_fetcher
from ledgerd.node.core.block_archiver import BlockArchiver
from ledgerd.node.core.segment_repair import SegmentRepair
from ledgerd.node.simulator.archiving_node import ArchivingNode
from ledgerd.node.simulator.cluster import ALL_FAULTS, Fault, run_plan
from ledgerd.node.simulator.disk import SegmentedStore, SimStore
from ledgerd.node.simulator.node import SimNode
from ledgerd.node.simulator.plan import SLOTS, draw_plan
from ledgerd.node.simulator.schedules import LONG_SLOTS
from tests.simulation.kit import FixedPacer

SEEDS = range(200)
"""A broken rule is found long before the last of them; whatever else changes, there is room."""
CRASHES = frozenset({Fault.DELAY, Fault.CRASH})


def first_violation(
    faults: frozenset[Fault],
    *,
    extra_members: int = 0,
    rule_change: bool = False,
    archiving: bool = False,
    allowances: bool = False,
    known_seed: int = 0,
) -> str:
    """Return what the first of the fixed seeds that finds something finds.

    known_seed: is tried first, which saves the search for as long as it exposes the fault. The seed found is printed.
    """
    slots = LONG_SLOTS if archiving else SLOTS
    for seed in sorted(SEEDS, key=lambda seed: seed != known_seed):
        plan = draw_plan(
            seed,
            4,
            faults,
            extra_members=extra_members,
            rule_change=rule_change,
            archiving=archiving,
            peering=archiving,
            slots=slots,
            allowances=allowances,
        )
        violation = run_plan(plan).violation
        if violation:
            print(f"seed {seed}: {violation}")
            return violation
    return "nothing found"


def patch_vote_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep an engine without V1 from voting for one block for ever."""
    vote: Callable[[Engine], None] = Engine._vote

    def vote_once(self: Engine) -> None:
        if not any(self.votes.signature(self.head.link, key_id) for key_id in self.ids_of_own_keys):
            vote(self)

    monkeypatch.setattr(Engine, "_vote", vote_once)


def test_sealing_a_decision_beyond_the_allowance_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    add_decision = PendingTransactions._add_decision

    def without_allowance(self, builder, may_put_into_force):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(BodyBuilder, "fits", lambda *_: True)
            return add_decision(self, builder, may_put_into_force)

    monkeypatch.setattr(PendingTransactions, "_add_decision", without_allowance)
    assert re.search(
        "rejects a block of honest .* allowance", first_violation(frozenset(), allowances=True, known_seed=19)
    )


def test_removing_rule_v1_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    patch_vote_once(monkeypatch)
    monkeypatch.setattr(VoteGuard, "may_vote", lambda self, link: link.source.height >= self.max_source)
    assert first_violation(ALL_FAULTS)[:3] == "V1:"


def test_removing_rule_v2_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(VoteGuard, "may_vote", lambda self, link: link.target.height >= self.next_target)
    assert first_violation(ALL_FAULTS, known_seed=15)[:3] == "V2:"


def test_removing_rule_v3_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(VoteGuard, "after_seal", lambda self, _slot: self)
    assert first_violation(CRASHES, known_seed=36)[:3] == "V3:"


def test_sending_a_vote_before_storing_it_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    def speak_first(self: SimNode, engine: Engine) -> None:
        ready = engine.take_ready()
        for message in ready.messages:
            self.pass_crash_point("before a message")
            self.announce(message)
        if ready.puts:
            self.write(WriteBatch(list(ready.puts), []))
        engine.written()
        for event in ready.events:
            self._observer.on_event(self, event)

    monkeypatch.setattr(SimNode, "flush", speak_first)
    assert first_violation(CRASHES)[:3] in {"V1:", "V2:", "V3:"}


def test_unpersisted_vote_guard_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Engine, "_set_guard", lambda self, guard: setattr(self, "guard", guard))
    assert first_violation(CRASHES)[:3] in {"V1:", "V2:", "V3:"}


def test_replaying_a_torn_batch_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """What LevelDB's checksums and the tail of the segments are for."""

    def replay_what_is_there(self: SimStore) -> None:
        torn, self.torn = self.torn, []
        self.write(WriteBatch(torn))

    monkeypatch.setattr(SimStore, "recover", replay_what_is_there)
    assert first_violation(CRASHES, known_seed=25) != "nothing found"


def test_naive_finality_produces_conflicting_final_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Final once a quorum of producers has built on it, which is what plain delegated proof of stake does."""
    update: Callable[[Engine], None] = Engine._update_head

    def update_and_finalise(self: Engine) -> None:
        update(self)
        builders: set[bytes] = set()
        for node in self.head.branch():
            if node is self.tree.root or node.block is None:
                return
            builders.add(node.block.sealed.header.producer_key_id)
            if len(builders) >= self.quorum:
                self._finalise(node)
                return

    monkeypatch.setattr(Engine, "_update_head", update_and_finalise)
    # Such conflicts are rare. With every block at the start of its slot, one of the first seeds has one.
    monkeypatch.setattr(Engine, "next_timer_ms", lambda self: block_time_ms(self.genesis, self._timer_slot + 1))
    monkeypatch.setattr("consensus.engine.Pacer", FixedPacer)
    assert first_violation(ALL_FAULTS)[:11] == "conflicting"


def test_single_quorum_at_a_set_change(monkeypatch: pytest.MonkeyPatch) -> None:
    """The new set votes alone as soon as its election is in the chain."""

    def new_set_at_once(state: State) -> tuple[VotingSet, ...]:
        voting = state.voting
        if voting.pending is None:
            return (VotingSet(voting.set_id, tuple(voting.producers)),)
        return (VotingSet(voting.set_id + 1, tuple(voting.pending.producers)),)

    monkeypatch.setattr(tree, "voting_sets", new_set_at_once)
    assert "carries a certificate of 1 sets, not 2" in first_violation(ALL_FAULTS, extra_members=1)


def test_completing_a_set_change_before_finality_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    begin = tree.state_before_block

    def state_before_child(self: BlockNode, slot: int, finality: BranchFinality) -> State:
        return begin(self.position, self.schedule_at(slot), self.election_before(slot), slot, finality.justified)

    monkeypatch.setattr(BlockNode, "state_before_child", state_before_child)
    assert "completes a change that is not final yet" in first_violation(ALL_FAULTS, extra_members=1)


def test_ejecting_an_honest_producer_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """A strike that hits another than who signed."""
    strike = governance._eject

    def strike_another(state: State, evidence: Evidence, height: int) -> State:
        struck = strike(state, evidence, height)
        victim = min(state.candidates.keys() - struck.struck.keys())
        return state.changed({("struck", victim): EjectionEntry(height, 0)})

    monkeypatch.setattr(governance, "_eject", strike_another)
    assert "which is honest" in first_violation(ALL_FAULTS, extra_members=1)


def test_rule_change_without_quorum_support_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RuleChangeSupport, "has_quorum_for", lambda *_: True)
    assert "voters support" in first_violation(ALL_FAULTS, rule_change=True)


def test_switching_to_unsupported_rules_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RuleChangeSupport, "may_put_into_force", RuleChangeSupport.has_quorum_for)
    assert "switches to rules that it does not support" in first_violation(ALL_FAULTS, rule_change=True, known_seed=5)


def test_rule_change_with_too_few_approvals_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decision, "has_two_thirds", lambda _state, _signers: True)
    assert "applies a decision without enough approvals" in first_violation(ALL_FAULTS, rule_change=True)


def test_records_checked_under_outdated_rules_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CheckedTransaction, "is_checked_for", lambda _self, _state: True)
    assert "contains a record that violates the rules" in first_violation(ALL_FAULTS, rule_change=True)


LOST = "which was final"


def test_dropping_unarchived_blocks_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BlockArchiver, "_archive", lambda _self, _span: None)
    assert LOST in first_violation(ALL_FAULTS, archiving=True)


def test_blocks_dropped_before_their_archive_is_read_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ArchiveStorage, "put", lambda self, draft, name: self._publish_draft(draft, name))
    assert LOST in first_violation(ALL_FAULTS, archiving=True)


def test_trusting_an_invalid_archive_file_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """What an attempt left that was cut short, or another node."""
    monkeypatch.setattr(BlockArchiver, "_has_valid_archive", lambda _self, _span: True)
    assert LOST in first_violation(ALL_FAULTS, archiving=True)


def test_storing_unverified_transactions_from_peers_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """Where a disk rots, what a liar gives instead of what was lost."""

    monkeypatch.setattr(peer_fetcher, "is_authentic_transaction", lambda *_: True)
    assert "stores a transaction that no member signed" in first_violation(ALL_FAULTS, archiving=True, known_seed=4)


def test_backfilling_unverified_headers_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    def has_id(sealed, block_id, _key_of):
        return block_id_of(sealed.header) == block_id

    monkeypatch.setattr(final_data_checks, "is_authentic_header", has_id)
    assert "stores a header that no producer signed" in first_violation(ALL_FAULTS, archiving=True, known_seed=37)


def test_serving_damaged_transactions_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SegmentedStore, "body", SegmentedStore.read_unchecked)
    monkeypatch.setattr(SegmentedStore, "is_undamaged", lambda _self: True)
    violation = first_violation(ALL_FAULTS, archiving=True, known_seed=18)
    assert re.search("serves a transaction|returns the wrong data", violation)


def test_unrepaired_damage_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    async def leave(_self: SegmentRepair, _number: int) -> int:
        return 0

    monkeypatch.setattr(SegmentRepair, "repair", leave)
    assert "damage has not been repaired" in first_violation(ALL_FAULTS, archiving=True, known_seed=8)


def test_accepting_unverified_snapshot_records_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_records, "verify_day", lambda *_: None)
    violation = first_violation(frozenset({Fault.BYZANTINE}), archiving=True, known_seed=60)
    assert re.search("has a different record index|rejects a block of honest .* already in the chain", violation)


def test_voting_immediately_after_a_snapshot_join_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """It does not know what it signed before it lost its disk."""
    monkeypatch.setattr(ArchivingNode, "is_cautious", False)
    assert first_violation(ALL_FAULTS, archiving=True, known_seed=1)[:3] in {"V1:", "V2:", "V3:"}


def test_deleting_transactions_of_recent_blocks_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BlockArchiver, "_is_unneeded", lambda _self, _tx_id: True)
    assert LOST in first_violation(ALL_FAULTS, archiving=True)
