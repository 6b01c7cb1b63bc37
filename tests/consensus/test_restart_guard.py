"""A key that may have lost its signing history waits until it can sign safely, and no longer."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from consensus.election import Producer
from consensus.restart_guard import ChainStatus, PeerReport, RestartGuard, SigningStatus, SigningWait
from consensus.votes import VotingSet
from ledgerd.node.simulator.sim_chain import producer_key

EPOCH_SLOTS = 10
OWN = producer_key(0).key_id


def producers(*numbers: int) -> VotingSet:
    """Return a voting set of these producers."""
    keys = [(n, producer_key(n)) for n in numbers]
    return VotingSet(0, tuple(Producer(f"member-{n}", key.key_id, key.public_key) for n, key in keys))


FOUR = (producers(0, 1, 2, 3),)


def view(slot: int, head: int = 50, final_slot: int = 90, sets: tuple[VotingSet, ...] = FOUR) -> ChainStatus:
    """Return what an engine sees in ``slot``, on a chain that is not young any more."""
    return ChainStatus(slot, head, head - 2, final_slot, sets)


def begin(standing: SigningStatus, slot: int = 100) -> RestartGuard:
    """Return the guard of a node that has just started with its one key."""
    guard = RestartGuard(EPOCH_SLOTS)
    guard.add_key(OWN, standing)
    assert guard.update_waits(view(slot)) == []
    return guard


def tell(guard: RestartGuard, *numbers: int, final: int = 48, slot: int = 100) -> None:
    """Let peers tell that they have seen nothing unknown."""
    for n in numbers:
        guard.receive_report(producer_key(n).key_id, PeerReport(final, slot))


def test_key_with_a_record_may_sign_once_a_quorum_has_reported() -> None:
    guard = begin(SigningStatus.AWAITING_REPORTS)
    assert guard.longest_wait(view(100)) == SigningWait(SigningStatus.AWAITING_REPORTS, reports=2)
    tell(guard, 1)
    assert guard.update_waits(view(100)) == []
    assert guard.longest_wait(view(100)) == SigningWait(SigningStatus.AWAITING_REPORTS, reports=1)
    tell(guard, 2)
    assert guard.update_waits(view(100)) == [OWN]
    assert guard.may_vote(OWN)
    # A block for the slot of the start, or an early one for the next, may not have reached the peers yet.
    assert [guard.may_seal(OWN, slot) for slot in (100, 101, 102)] == [False, False, True]
    assert guard.longest_wait(view(100)) == SigningWait(SigningStatus.ALLOWED)


def test_report_of_a_non_producer_does_not_count() -> None:
    guard = begin(SigningStatus.AWAITING_REPORTS)
    tell(guard, 1, 7, 8, 9)
    assert guard.update_waits(view(100)) == []


def test_report_counts_for_a_member_whose_key_is_rotating() -> None:
    """A peer's report counts for its member, even if it uses the old key and the next voting set has the new one."""
    rotated = producer_key(9)
    coming = VotingSet(1, (*producers(0, 1).producers, Producer("member-2", rotated.key_id, rotated.public_key)))
    sets = (producers(0, 1, 2), coming)
    guard = begin(SigningStatus.AWAITING_REPORTS)
    tell(guard, 1, 2)
    assert guard.update_waits(view(100, sets=sets)) == []
    guard.receive_report(producer_key(2).key_id, PeerReport(48, 100), member_id="member-2")
    assert guard.update_waits(view(100, sets=sets)) == [OWN]


def test_with_its_record_it_may_seal_in_a_later_slot_before_anybody_told() -> None:
    """A key with its signing history may seal in a later slot before any peer reports, but may not vote.

    Records thus get into blocks even when too few producers are running to form a quorum.
    """
    guard = begin(SigningStatus.AWAITING_REPORTS)
    assert [guard.may_seal(OWN, slot) for slot in (99, 100, 101, 102)] == [False, False, False, True]
    assert not guard.may_vote(OWN)


def test_sole_voter_seals_at_once_after_a_start() -> None:
    guard = RestartGuard(EPOCH_SLOTS)
    guard.add_key(OWN, SigningStatus.AWAITING_REPORTS)
    guard.update_waits(ChainStatus(100, 0, 0, 0, [VotingSet(0, (Producer("own", OWN, bytes(33)),))]))
    assert guard.may_seal(OWN, 100)


def test_before_the_first_look_nothing_is_signed() -> None:
    guard = RestartGuard(EPOCH_SLOTS)
    guard.add_key(OWN, SigningStatus.AWAITING_REPORTS)
    assert (guard.may_vote(OWN), guard.may_seal(OWN, 10**9)) == (False, False)


def test_a_whole_cluster_that_restarts_waits_for_words_only() -> None:
    cautions = []
    for own in range(4):
        guard = RestartGuard(EPOCH_SLOTS)
        guard.add_key(producer_key(own).key_id, SigningStatus.AWAITING_REPORTS)
        guard.update_waits(view(100))
        tell(guard, *({1, 2, 3} - {own}))
        cautions.append((own, guard))
    assert [c.update_waits(view(100)) for _, c in cautions] == [[producer_key(own).key_id] for own, _ in cautions]


def test_sole_producer_needs_no_reports() -> None:
    sets = (producers(0),)
    for standing in (SigningStatus.AWAITING_REPORTS, SigningStatus.NEW):
        guard = RestartGuard(EPOCH_SLOTS)
        guard.add_key(OWN, standing)
        assert guard.update_waits(ChainStatus(0, 0, 0, -1, sets)) == [OWN]


def test_reports_are_required_from_every_voting_set() -> None:
    sets = (producers(0, 1, 2, 3), producers(0, 4, 5, 6))
    guard = begin(SigningStatus.AWAITING_REPORTS)
    tell(guard, 1, 2)
    assert guard.update_waits(view(100, sets=sets)) == []
    assert guard.longest_wait(view(100, sets=sets)).reports == 2
    tell(guard, 4, 5)
    assert guard.update_waits(view(100, sets=sets)) == [OWN]


def test_one_without_a_seat_needs_a_quorum_of_others() -> None:
    sets = (producers(1, 2, 3, 4),)
    guard = begin(SigningStatus.AWAITING_REPORTS)
    tell(guard, 1, 2)
    assert guard.update_waits(view(100, sets=sets)) == []
    tell(guard, 3)
    assert guard.update_waits(view(100, sets=sets)) == [OWN]


def test_signing_waits_until_the_node_reaches_the_reported_height() -> None:
    """A key waits until the node reaches the reported final height, and so has seen its signatures in those blocks."""
    guard = begin(SigningStatus.AWAITING_REPORTS)
    tell(guard, 1, 2, final=60)
    assert guard.update_waits(view(100, head=59)) == []
    assert guard.longest_wait(view(100, head=59)) == SigningWait(SigningStatus.AWAITING_REPORTS, height=60)
    assert guard.update_waits(view(100, head=60)) == [OWN]


def test_false_report_cannot_cause_a_wait_for_missing_blocks() -> None:
    guard = begin(SigningStatus.AWAITING_REPORTS)
    tell(guard, 1, final=2**60)
    tell(guard, 2, final=50)
    assert guard.update_waits(view(100)) == [OWN]


def test_key_restored_from_a_backup_does_not_sign_for_an_epoch() -> None:
    guard = begin(SigningStatus.AWAITING_REPORTS)
    assert guard.note_signature(OWN, is_beyond_record=True)
    tell(guard, 1, 2, 3)
    # Other blocks becoming final does not shorten it.
    assert [guard.update_waits(view(slot, final_slot=slot - 1)) for slot in range(101, 110)] == [[]] * 9
    assert guard.longest_wait(view(109)) == SigningWait(SigningStatus.RECORD_OUTDATED, until_slot=110)
    assert (guard.may_vote(OWN), guard.may_seal(OWN, 109)) == (False, False)
    assert guard.update_waits(view(110)) == [OWN]


def test_after_the_epoch_it_still_needs_the_words_of_a_quorum() -> None:
    guard = begin(SigningStatus.RECORD_LOST)
    tell(guard, 1)
    assert [guard.update_waits(view(slot)) for slot in range(101, 130)] == [[]] * 29
    assert guard.longest_wait(view(130)) == SigningWait(SigningStatus.RECORD_LOST, reports=1, until_slot=129)
    tell(guard, 3)
    assert guard.update_waits(view(130)) == [OWN]


def test_signature_made_elsewhere_stops_a_running_key_from_sealing() -> None:
    guard = begin(SigningStatus.AWAITING_REPORTS)
    tell(guard, 1, 2)
    assert guard.update_waits(view(100)) == [OWN]
    assert not guard.note_signature(OWN, is_beyond_record=False)
    assert guard.may_vote(OWN)
    assert guard.note_signature(OWN, is_beyond_record=True)
    assert guard.status(OWN) is SigningStatus.RECORD_OUTDATED
    assert not guard.may_seal(OWN, 105)


def test_signatures_of_other_keys_are_ignored() -> None:
    guard = begin(SigningStatus.AWAITING_REPORTS)
    assert not guard.note_signature(producer_key(1).key_id, is_beyond_record=True)


def test_founding_waits_for_a_quorum_only() -> None:
    guard = RestartGuard(EPOCH_SLOTS)
    guard.add_key(OWN, SigningStatus.NEW)
    start = ChainStatus(3, 0, 0, -1, FOUR)
    assert guard.update_waits(start) == []
    assert not guard.may_seal(OWN, 4)
    tell(guard, 1, 2, final=0, slot=3)
    assert guard.update_waits(start) == [OWN]


def test_new_key_on_a_young_chain_may_sign_once_it_has_caught_up() -> None:
    guard = RestartGuard(EPOCH_SLOTS)
    guard.add_key(OWN, SigningStatus.NEW)
    tell(guard, 1, 2, final=7, slot=3)
    assert guard.update_waits(ChainStatus(30, 0, 0, -1, FOUR)) == []
    assert guard.update_waits(ChainStatus(30, EPOCH_SLOTS - 1, 7, 20, FOUR)) == [OWN]


def test_a_new_key_waits_until_a_block_sealed_after_its_start_is_final() -> None:
    guard = begin(SigningStatus.NEW)
    tell(guard, 1, 2)
    assert guard.update_waits(view(102, final_slot=101)) == []
    assert guard.longest_wait(view(102)) == SigningWait(SigningStatus.NEW, final_slot=101, until_slot=110)
    assert guard.update_waits(view(103, final_slot=102)) == [OWN]


def test_new_key_waits_an_epoch_without_finality() -> None:
    guard = begin(SigningStatus.NEW)
    tell(guard, 1, 2)
    assert [guard.update_waits(view(slot)) for slot in range(101, 110)] == [[]] * 9
    assert guard.update_waits(view(110)) == [OWN]


def test_slow_clock_does_not_end_a_new_keys_wait_early() -> None:
    guard = begin(SigningStatus.NEW, slot=100)
    tell(guard, 1, 2, slot=500)
    assert guard.update_waits(view(102, final_slot=102)) == []
    assert guard.update_waits(view(103, final_slot=501)) == []
    assert guard.update_waits(view(103, final_slot=502)) == [OWN]


def test_a_clock_that_jumps_does_not_shorten_the_wait() -> None:
    guard = begin(SigningStatus.RECORD_LOST)
    tell(guard, 1, 2)
    assert guard.update_waits(view(10_000)) == []
    assert guard.longest_wait(view(10_000)).until_slot == 10_000 + EPOCH_SLOTS - 2
    assert guard.update_waits(view(50)) == []
    assert guard.longest_wait(view(50)).until_slot == 50 + EPOCH_SLOTS - 2


def test_new_key_with_a_known_signature_is_marked_record_lost() -> None:
    guard = begin(SigningStatus.NEW)
    assert guard.note_signature(OWN, is_beyond_record=False)
    tell(guard, 1, 2)
    assert guard.status(OWN) is SigningStatus.RECORD_LOST
    assert guard.update_waits(view(104, final_slot=103)) == []


def test_each_key_has_its_own_signing_wait() -> None:
    """During a key rotation, the new key's wait does not stop the old key from voting."""
    second = producer_key(9).key_id
    guard = begin(SigningStatus.AWAITING_REPORTS)
    guard.add_key(second, SigningStatus.NEW)
    tell(guard, 1, 2)
    assert guard.update_waits(view(101)) == [OWN]
    assert (guard.may_vote(OWN), guard.may_vote(second)) == (True, False)
    assert guard.longest_wait(view(101)).status is SigningStatus.NEW


def test_a_clock_that_is_off_stops_sealing_but_no_votes() -> None:
    guard = begin(SigningStatus.AWAITING_REPORTS)
    tell(guard, 1, 2)
    guard.update_waits(view(100))
    guard.is_clock_off = True
    assert (guard.may_vote(OWN), guard.may_seal(OWN, 102)) == (True, False)
    guard.is_clock_off = False
    assert guard.may_seal(OWN, 102)


def slot_of_release(voters, nodes, reporting, *, signed_at=(), status=SigningStatus.RECORD_OUTDATED):
    """Return the slot in which a restored key signs again, if peers report every five slots. An epoch has 1,000."""
    guard, keys = RestartGuard(1_000), [producer_key(n).key_id for n in nodes]
    guard.add_key(OWN, status)
    for slot in range(2_000):
        if slot in signed_at:
            guard.note_signature(OWN, is_beyond_record=True)
        if slot % 5 == 0:
            tell(guard, *reporting(slot), slot=slot)
        if guard.update_waits(ChainStatus(slot, 5_000, 48, 0, (producers(*voters),), keys, heartbeat_slots=30)):
            return slot
    return None


def test_one_of_two_signs_again_after_two_quiet_heartbeats() -> None:
    assert slot_of_release((0, 1), (0, 1), lambda _: [1]) == 65
    assert slot_of_release((0, 1), (0, 1), lambda _: [1], status=SigningStatus.RECORD_LOST) == 65
    assert slot_of_release((0, 1), (0, 1), lambda slot: [1] * (slot >= 300)) == 360


def test_the_wait_lasts_an_epoch_while_any_node_may_hold_an_unreported_vote() -> None:
    assert slot_of_release((0, 1), (0, 1, 7), lambda _: [1]) == 1_000
    assert slot_of_release((0, 1), (0, 1, 7), lambda slot: [1, 7] if slot < 50 else [1]) == 1_000
    assert slot_of_release((0, 1), (0, 1, 7), lambda _: [1, 7]) == 65
    assert slot_of_release((0, 1), (0, 1), lambda _: []) is None


def test_the_wait_lasts_an_epoch_if_the_chain_can_do_without_the_key() -> None:
    assert slot_of_release((0, 1, 2, 3), (0, 1, 2, 3), lambda _: [1, 2, 3]) == 1_000


def test_the_wait_lasts_an_epoch_while_the_original_is_running() -> None:
    assert slot_of_release((0, 1), (0, 1), lambda _: [1], signed_at=range(0, 2_000, 30)) == 1_000
    assert slot_of_release((0, 1), (0, 1), lambda _: [1], signed_at=[1], status=SigningStatus.ALLOWED) == 1_000


def test_a_twin_is_remembered_while_it_goes_on_signing() -> None:
    """Its second signature arrives when the key is waiting already, and must not make the wait shorter."""
    assert slot_of_release((0, 1), (0, 1), lambda _: [1], signed_at=[1, 2], status=SigningStatus.ALLOWED) == 1_000


class LostRecords(RuleBasedStateMachine):
    """One producer of four that loses its disk or is restored, over and over.

    Whatever it signs is seen by two others at least, as every vote is that may be in a certificate with an honest
    one's; peers that restart forget nothing here.
    """

    def __init__(self) -> None:
        super().__init__()
        self.slot = 100
        self.chain_height = 50
        self.height = 50
        self.signed = 0
        self.seen = {1: 0, 2: 0, 3: 0}
        self.record: int | None = None
        self.backups: list[tuple[int | None, int]] = [(None, 0)]
        self.waits: SigningStatus | None = None
        self.start()

    def start(self) -> None:
        """Begin with what the disk holds."""
        self.guard = RestartGuard(EPOCH_SLOTS)
        self.guard.add_key(
            OWN, self.waits or (SigningStatus.NEW if self.record is None else SigningStatus.AWAITING_REPORTS)
        )
        self.record = self.record or 0
        self.look()

    def look(self) -> None:
        """Let time be noticed; keep on disk what is waited for."""
        was = self.guard.status(OWN)
        if (
            self.guard.update_waits(ChainStatus(self.slot, self.height, self.height - 2, self.slot - 2, FOUR))
            and was is not SigningStatus.AWAITING_REPORTS
        ):
            self.record = max(self.record or 0, self.height)
        standing = self.guard.status(OWN)
        self.waits = standing if standing not in {SigningStatus.AWAITING_REPORTS, SigningStatus.ALLOWED} else None

    @rule(slots=st.integers(1, 3), blocks=st.integers(0, 1), is_here=st.booleans())
    def pass_time(self, slots: int, blocks: int, is_here: bool) -> None:
        self.slot += slots
        self.chain_height += blocks
        self.height = self.chain_height if is_here else self.height
        self.look()

    @rule(number=st.integers(1, 3))
    def tell(self, number: int) -> None:
        if self.seen[number]:
            self.guard.note_signature(OWN, is_beyond_record=self.seen[number] > (self.record or 0))
            self.record = max(self.record or 0, self.seen[number])
        self.guard.receive_report(producer_key(number).key_id, PeerReport(self.chain_height - 2, self.slot))
        self.look()

    @precondition(lambda self: self.guard.may_vote(OWN) and self.height > self.record)
    @rule(unaware=st.integers(1, 3))
    def vote(self, unaware: int) -> None:
        assert self.height > self.signed, "it contradicts itself"
        self.record = self.signed = self.height
        for number in self.seen:
            if number != unaware:
                self.seen[number] = self.height

    @rule()
    def back_up(self) -> None:
        self.backups.append((self.record, self.height))

    @rule()
    def restart(self) -> None:
        self.start()

    @rule(data=st.data())
    def restore(self, data: st.DataObject) -> None:
        """From any backup, or none: what was waited for is not in it."""
        self.record, self.height = data.draw(st.sampled_from(self.backups))
        self.waits = None
        self.start()

    @invariant()
    def while_it_may_vote_its_record_has_all_that_it_signed(self) -> None:
        if self.guard.may_vote(OWN):
            assert (self.record or 0) >= self.signed


LostRecords.TestCase.settings = settings(max_examples=200, stateful_step_count=30, deadline=None)
test_it_never_contradicts_what_it_forgot = pytest.mark.slow(LostRecords.TestCase)


def test_new_key_that_started_with_its_clock_ahead_waits_only_for_a_block_after_the_correction() -> None:
    guard = begin(SigningStatus.NEW, slot=1_000_000)
    tell(guard, 1, 2)
    assert guard.update_waits(view(1_000_001, final_slot=99)) == []
    assert guard.update_waits(view(102, final_slot=101)) == []
    assert guard.update_waits(view(105, final_slot=104)) == [OWN]
