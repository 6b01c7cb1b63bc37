"""What a key may sign once its wait is over, at which times it seals, and what its node recalls after a start."""

import pytest

from consensus.restart_guard import PeerReport, SigningStatus
from consensus.signing_permissions import LATE_HEARTBEATS
from consensus.votes import Link, VoteGuard
from ledger.block import Block, Vote
from ledgerd.node.simulator.sim_chain import EPOCH_SLOTS, HEARTBEAT_SLOTS, member_name, producer_key
from tests.consensus.bench_kit import make_certificate, point
from tests.consensus.test_signing_permissions import TellingBench, founded

FAR_SLOT = 1_000_000


def with_waiting_key():
    """Return a chain that producer 3 has followed for over an epoch without signing, and that producer's engine."""
    bench = TellingBench()
    bench.tell_all(0, to=[0, 1, 2])
    bench.run(1, 16, silent=[3])
    bench.tell_all(17, to=[3])
    bench.run(17, 1)
    assert bench.standing(3) is SigningStatus.NEW
    return bench, bench.engines[3]


@pytest.mark.parametrize("first_slot", [18, FAR_SLOT])
def test_after_a_wait_a_key_signs_nothing_at_or_below_the_present_chain(first_slot):
    """It may have signed for all of these before it lost its record. A time that nobody confirms is not the present."""
    bench, engine = with_waiting_key()
    slots = iter(range(first_slot, first_slot + EPOCH_SLOTS + 1))
    while bench.standing(3) is not SigningStatus.ALLOWED:
        # The head's slot is within two heartbeats of these, or else the clock has jumped.
        engine.signing.update_waits(slot := next(slots))
    head = engine.head
    present_slot = head.slot if first_slot == FAR_SLOT else slot
    assert engine.guard == VoteGuard(head.height + 1, head.finality.justified.height, present_slot + 1)


def test_without_reports_a_producer_seals_only_within_two_heartbeats_of_the_head():
    bench = founded()
    bench.restart(0)
    engine = bench.engines[0]
    last_slot = engine.head.slot + LATE_HEARTBEATS * HEARTBEAT_SLOTS
    assert [engine.signing.is_time_confirmed(slot) for slot in (last_slot, last_slot + 1)] == [True, False]


def test_a_far_time_is_confirmed_by_more_voters_than_may_be_faulty():
    signing = founded().engines[0].signing
    confirmed = []
    for number in (1, 1, 9, 2):
        signing.receive_report(producer_key(number).key_id, PeerReport(0, FAR_SLOT), [], [], slot=FAR_SLOT)
        confirmed.append(signing.is_time_confirmed(FAR_SLOT))
    assert confirmed == [False, False, False, True]


def test_a_sole_voter_needs_no_confirmation_of_its_time():
    assert TellingBench(1).engines[0].signing.is_time_confirmed(FAR_SLOT)


def test_a_report_counts_for_the_member_of_its_key(monkeypatch):
    """During a rotation, a peer connects with one key and votes with another."""
    signing, members = founded().engines[0].signing, []
    monkeypatch.setattr(signing.restart_guard, "receive_report", lambda *_, member_id: members.append(member_id))
    monkeypatch.setattr(signing._times, "add", lambda peer, **_: members.append(peer))
    for number in (1, 9):
        signing.receive_report(producer_key(number).key_id, PeerReport(0, 13), [], [], slot=13)
    assert members == [member_name(1), member_name(1), "", producer_key(9).key_id]


def test_an_unknown_vote_of_its_own_in_a_certificate_stops_a_key():
    bench = founded()
    engine = bench.engines[0]
    sets = engine.head.next_voting
    engine.signing.add_certificate(
        make_certificate(bench.chain_id, sets[0], Link(point(40), point(50)), range(4)), sets
    )
    assert (bench.standing(0), engine.guard.next_target) == (SigningStatus.RECORD_OUTDATED, 51)


def test_after_a_restart_a_node_still_reports_the_signatures_in_final_blocks():
    bench = founded()
    final = bench.engines[1].final
    blocks = [message.sealed for sent in bench.sent.values() for message in sent if isinstance(message, Block)]
    newest = {
        sealed.header.producer_key_id: sealed.header.slot for sealed in blocks if sealed.header.height <= final.height
    }
    bench.restart(1)
    votes, headers = bench.engines[1].signing.latest_signatures_of(newest)
    recalled = {sealed.header.producer_key_id: sealed.header.slot for sealed in headers}
    assert all(recalled[key_id] >= slot for key_id, slot in newest.items())
    assert [sealed.header.slot for sealed in headers] == sorted(recalled.values(), reverse=True)
    assert all(isinstance(vote, Vote) for vote in votes)
    assert len(votes) >= 3


def test_one_of_two_restored_producers_signs_before_an_epoch_has_passed(monkeypatch):
    """The chain needs every vote, so its wait ends once the nodes of the chain, and no other keys, have reported."""
    bench = TellingBench(2)
    for sender in (0, 1):
        bench.tell(sender, 1 - sender, 0)
    bench.run(1, 4)
    bench.restart(0)
    signing = bench.engines[0].signing
    monkeypatch.setattr(signing.restart_guard, "_epoch_slots", 1_000)
    signing.add_vote(Link(point(40), point(50)), producer_key(0).key_id, b"")
    standings = []
    for slot in range(5, 200):
        bench.tell(1, 0, slot)
        standings.append(bench.standing(0))
    assert (standings[0], standings[-1]) == (SigningStatus.RECORD_OUTDATED, SigningStatus.ALLOWED)
