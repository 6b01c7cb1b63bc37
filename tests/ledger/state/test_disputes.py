"""Disputes and statements enforce each party's permitted steps and deadlines, and their state is bounded."""

from calendar import monthrange
from contextlib import nullcontext
from datetime import date
from itertools import product

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.election import founding_state
from ledger.codec import decode, encode
from ledger.crypto import PrivateKey
from ledger.errors import InvalidTransaction, UnusableTransaction
from ledger.state.disputes import (
    KEPT_MS,
    DisputeOpening,
    DisputeStep,
    Step,
    apply_step,
    award_digest,
    check_step,
    dispute_at,
    is_over,
)
from ledger.state.governance_payloads import TransactionContext
from ledger.state.state import State
from ledger.state.statements import StatementDigest, apply_statement, check_statement, is_month
from ledger.state_entries import (
    DISPUTES_PER_MEMBER_MAX,
    STATED_PERIODS_MAX,
    AgreementEntry,
    DisputeEntry,
    DisputeReason,
    DisputeRules,
    DisputeStage,
    DisputeState,
    MemberEntry,
    OverdueOutcome,
    PeriodStatementDigests,
    StatementEntry,
)
from tests.ledger.ledger_samples import CHAIN_ID, GENESIS, NOW_MS

PAIR = ("anna", "berta")
DAY_MS = 86_400_000
ARBITER = PrivateKey.from_seed(b"arbiter")
STATEMENT, CLAIM, OFFER = (bytes([number]) * 32 for number in (1, 2, 3))


def agreed(silence: OverdueOutcome = OverdueOutcome.ACCEPTED, arbiter: bytes | None = ARBITER.public_key) -> State:
    """Return the state in which the two may dispute one statement."""
    rules = DisputeRules(10, silence, arbiter)
    period = PeriodStatementDigests(1, 1, [STATEMENT, None], None)
    return founding_state(msgspec.structs.replace(GENESIS, version=2)).changed(
        {
            **{("member", name): MemberEntry(1) for name in PAIR},
            ("agreement", *PAIR): AgreementEntry(1, 1, None, bytes(32), [bytes(33)] * 2, rules),
            ("statement", *PAIR): StatementEntry([period]),
        }
    )


class Course:
    """The course of disputes between the two."""

    def __init__(self, state: State) -> None:
        self.state, self.now_ms, self.count = state, NOW_MS, 0

    def open(self, own: int) -> bytes:
        """Open a dispute, and return its id."""
        self.count += 1
        dispute_id = self.count.to_bytes(32)
        payload = DisputeStep(
            PAIR[1 - own], Step.OPEN, DisputeOpening(DisputeReason.RATE, STATEMENT), None, CLAIM, None
        )
        self._apply(own, payload, dispute_id)
        return dispute_id

    def go_on(self, own: int, step: Step, dispute_id: bytes) -> DisputeStage:
        """Take a step in a dispute, and return how far it is."""
        document = OFFER if step in {Step.COUNTER, Step.DECIDE} else None
        signature = ARBITER.sign(award_digest(CHAIN_ID, dispute_id, OFFER)) if step is Step.DECIDE else None
        self._apply(own, DisputeStep(PAIR[1 - own], step, None, dispute_id, document, signature), bytes(32))
        return next(one.stage for one in self.disputes() if one.dispute_id == dispute_id)

    def disputes(self) -> list[DisputeState]:
        entry: DisputeEntry = self.state.entries_of("dispute").get(PAIR, DisputeEntry([]))
        return entry.disputes

    def _apply(self, own: int, payload: DisputeStep, tx_id: bytes) -> None:
        self.state = apply_step(self.state, payload, TransactionContext(PAIR[own], tx_id, 1, self.now_ms, CHAIN_ID))


@pytest.mark.parametrize(
    ("steps", "end"),
    [
        ([(1, Step.ACCEPT)], DisputeStage.ACCEPTED),
        ([(0, Step.WITHDRAW)], DisputeStage.WITHDRAWN),
        ([(1, Step.COUNTER), (0, Step.ACCEPT)], DisputeStage.ACCEPTED),
        ([(1, Step.REJECT), (1, Step.ACCEPT)], DisputeStage.ACCEPTED),
        ([(1, Step.REJECT), (1, Step.COUNTER), (0, Step.COUNTER)], DisputeStage.WAITING),
        ([(1, Step.REJECT), (0, Step.REFER), (1, Step.DECIDE)], DisputeStage.DECIDED),
        ([(1, Step.REJECT), (1, Step.REFER), (1, Step.COUNTER), (0, Step.ACCEPT)], DisputeStage.ACCEPTED),
    ],
)
def test_each_step_sequence_ends_in_the_expected_stage(steps: list[tuple[int, Step]], end: DisputeStage) -> None:
    course = Course(agreed())
    dispute = course.open(0)
    for own, step in steps:
        stage = course.go_on(own, step, dispute)
    assert stage is end


@pytest.mark.parametrize("step", Step)
def test_each_step_has_its_fields_and_no_others(step: Step) -> None:
    # The table "Statements and disputes" in docs/spec/protocol.md.
    expected = {
        "opening": step is Step.OPEN,
        "dispute_id": step is not Step.OPEN,
        "document": step in {Step.OPEN, Step.COUNTER, Step.DECIDE},
        "signature": step is Step.DECIDE,
    }
    values = {
        "opening": DisputeOpening(DisputeReason.RATE, STATEMENT),
        "dispute_id": bytes(32),
        "document": CLAIM,
        "signature": bytes(64),
    }
    for present in product([True, False], repeat=len(values)):
        fields = {name: values[name] if is_given else None for name, is_given in zip(values, present, strict=True)}
        with nullcontext() if present == tuple(expected.values()) else pytest.raises(InvalidTransaction):
            check_step(DisputeStep("berta", step, **fields))


def test_wrong_party_steps_and_referral_without_arbiter_are_rejected() -> None:
    course = Course(agreed(arbiter=None))
    dispute = course.open(0)
    for own, step in ((0, Step.ACCEPT), (0, Step.REJECT), (0, Step.COUNTER), (1, Step.WITHDRAW), (1, Step.REFER)):
        with pytest.raises(UnusableTransaction, match="not allowed to perform this action"):
            course.go_on(own, step, dispute)
    course.go_on(1, Step.REJECT, dispute)
    with pytest.raises(UnusableTransaction, match="at this stage"):
        course.go_on(0, Step.REFER, dispute)


def test_nobody_but_the_arbiter_decides() -> None:
    course = Course(agreed())
    other, dispute = course.open(0), course.open(0)
    for step in (Step.REJECT, Step.REFER):
        course.go_on(1, step, dispute)
    for key, signed in (
        (PrivateKey.from_seed(b"anna"), award_digest(CHAIN_ID, dispute, OFFER)),
        (ARBITER, award_digest(CHAIN_ID, other, OFFER)),
        (ARBITER, award_digest(CHAIN_ID, dispute, CLAIM)),
        (ARBITER, award_digest(bytes(32), dispute, OFFER)),
    ):
        payload = DisputeStep(PAIR[1], Step.DECIDE, None, dispute, OFFER, key.sign(signed))
        with pytest.raises(UnusableTransaction, match="signature is missing or invalid"):
            apply_step(course.state, payload, TransactionContext(PAIR[0], bytes(32), 1, course.now_ms, CHAIN_ID))
    assert course.go_on(0, Step.DECIDE, dispute) is DisputeStage.DECIDED


@pytest.mark.parametrize(
    ("silence", "is_rejected", "end"),
    [
        (OverdueOutcome.ACCEPTED, False, DisputeStage.ACCEPTED),
        (OverdueOutcome.DROPPED, False, DisputeStage.DROPPED),
        (OverdueOutcome.ACCEPTED, True, DisputeStage.DROPPED),
    ],
)
def test_overdue_dispute_ends_with_the_agreed_outcome(
    silence: OverdueOutcome, is_rejected: bool, end: DisputeStage
) -> None:
    course = Course(agreed(silence))
    dispute = course.open(0)
    if is_rejected:
        course.go_on(1, Step.REJECT, dispute)
    due_ms = course.now_ms + 10 * DAY_MS
    (present,) = course.disputes()
    assert dispute_at(present, due_ms - 1) == present
    assert dispute_at(present, due_ms).stage is end
    course.now_ms = due_ms
    with pytest.raises(UnusableTransaction, match="no such open dispute"):
        course.go_on(1, Step.ACCEPT, dispute)


def test_closing_a_dispute_frees_a_slot_under_the_member_limit() -> None:
    course = Course(agreed())
    opened = [course.open(0) for _ in range(DISPUTES_PER_MEMBER_MAX)]
    with pytest.raises(UnusableTransaction, match="too many"):
        course.open(0)
    course.open(1)
    course.go_on(0, Step.WITHDRAW, opened[3])
    course.open(0)
    assert opened[3] not in [one.dispute_id for one in course.disputes()]


moves = st.lists(
    st.tuples(st.integers(0, 1), st.sampled_from([Step.OPEN, *Step]), st.integers(0, 15), st.integers(0, 15)),
    max_size=40,
)


@given(moves, st.sampled_from(OverdueOutcome))
def test_whatever_they_do(moves: list[tuple[int, Step, int, int]], silence: OverdueOutcome) -> None:
    course, ended = Course(agreed(silence)), dict[bytes, DisputeState]()
    for own, step, which, days in moves:
        course.now_ms += days * DAY_MS
        before = course.disputes()
        try:
            if step is Step.OPEN:
                course.open(own)
            elif before:
                course.go_on(own, step, before[which % len(before)].dispute_id)
        except UnusableTransaction:
            assert course.disputes() == before
            continue
        present = course.disputes()
        assert decode(encode(DisputeEntry(present)), DisputeEntry).disputes == present
        for one in present:
            assert ended.get(one.dispute_id, one) == one
            assert (one.due_ms is not None) == (one.stage in {DisputeStage.WAITING, DisputeStage.REJECTED})
            if is_over(one):
                ended[one.dispute_id] = one
                assert one.changed_ms > course.now_ms - KEPT_MS
        assert all(sum(one.opened_by == side for one in present) <= DISPUTES_PER_MEMBER_MAX for side in (0, 1))


def test_period_is_agreed_once_both_sides_publish_the_same_digest() -> None:
    state, today = agreed(), NOW_MS // DAY_MS
    days = (today - 1, today - 1)

    def name(state: State, own: int, digest: bytes) -> tuple[State, bytes | None]:
        state = apply_statement(
            state,
            StatementDigest(PAIR[1 - own], *days, digest),
            TransactionContext(PAIR[own], bytes(32), 1, NOW_MS, CHAIN_ID),
        )
        (period,) = state.entries_of("statement")[PAIR].periods
        return state, period.agreed

    state, first = name(state, 0, CLAIM)
    state, second = name(state, 1, OFFER)
    state, third = name(state, 1, CLAIM)
    state, fourth = name(state, 0, OFFER)
    assert [first, second, third, fourth] == [None, None, CLAIM, CLAIM]


def test_a_statement_is_of_a_day_or_of_a_month_of_the_calendar() -> None:
    for year, month in product((2023, 2024, 2100), range(1, 13)):
        first = (date(year, month, 1) - date(1970, 1, 1)).days
        last = first + monthrange(year, month)[1] - 1
        check_statement(StatementDigest(PAIR[1], first, last, CLAIM))
        check_statement(StatementDigest(PAIR[1], last, last, CLAIM))
        for days in ((first, last - 1), (first, last + 1), (first + 1, last), (first - 1, last), (last, first)):
            with pytest.raises(InvalidTransaction, match="the period must be a day or a month"):
                check_statement(StatementDigest(PAIR[1], *days, CLAIM))


def test_statement_needs_a_recent_ended_period_and_an_agreement() -> None:
    """A statement is published once, for a recent period that has ended, to a member with which there was an agreement.

    See docs/spec/protocol.md, "Statements and disputes".
    """
    today = (date(2026, 3, 4) - date(1970, 1, 1)).days
    context = TransactionContext(PAIR[0], bytes(32), 1, today * DAY_MS, CHAIN_ID)

    def state_days(state: State, first: int, last: int, other: str = PAIR[1]) -> State:
        return apply_statement(state, StatementDigest(other, first, last, CLAIM), context)

    month = [(date(2025, 1, day) - date(1970, 1, 1)).days for day in (1, 31)]  # 397 days before
    for days in ((today - 1, today - 1), (today - 62, today - 62), month):
        stated = state_days(agreed(), *days)
        with pytest.raises(UnusableTransaction, match="already published this statement"):
            state_days(stated, *days)
    for days in ((today, today), (today - 63, today - 63), [day - 31 for day in month]):
        with pytest.raises(UnusableTransaction, match="the period has not ended, or is too old"):
            state_days(agreed(), *days)
    alone = agreed().changed({("agreement", *PAIR): None})
    with pytest.raises(UnusableTransaction, match="never had an agreement"):
        state_days(alone, today - 1, today - 1)
    with pytest.raises(UnusableTransaction, match="the partner must be another member"):
        state_days(agreed(), today - 1, today - 1, PAIR[0])


def test_number_of_stored_statement_periods_stays_bounded() -> None:
    state, first = agreed(), NOW_MS // DAY_MS
    longest, month = 0, first
    for today in range(first + 1, first + 500):
        stated = [StatementDigest(PAIR[1], today - 1, today - 1, CLAIM)]
        if is_month(month, today - 1):
            stated.append(StatementDigest(PAIR[1], month, today - 1, CLAIM))
        if is_month(today, today + 27) or any(is_month(today, today + days) for days in (28, 29, 30)):
            month = today
        for payload in stated:
            state = apply_statement(state, payload, TransactionContext(PAIR[0], bytes(32), 1, today * DAY_MS, CHAIN_ID))
        longest = max(longest, len(state.entries_of("statement")[PAIR].periods))
    assert 62 + 12 <= longest <= STATED_PERIODS_MAX
