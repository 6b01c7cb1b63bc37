"""Disputes of two members about a statement, step by step.

One member makes a claim in an encrypted message that names the calls, and the other answers. If an answer is overdue by
block time, the dispute ends without any transaction, and the agreement of the two members says how.

::

    open --> WAITING <--> (counter)
               | reject                 accept -> ACCEPTED     from any stage that is not the end
               v                      withdraw -> WITHDRAWN
            REJECTED -- refer --> REFERRED -- decide --> DECIDED

Source: docs/spec/protocol.md, "Statements and disputes".
"""

from enum import IntEnum
from typing import Final, Literal

from msgspec.structs import replace

from ledger.codec import Bytes32, Bytes64, MemberId, TimeMs, Wire
from ledger.crypto import hash_of, is_valid_signature
from ledger.errors import InvalidTransaction, UnusableTransaction
from ledger.state.agreements import check_members, pair_of
from ledger.state.governance_payloads import TransactionContext
from ledger.state.state import State
from ledger.state_entries import (
    DISPUTES_PER_MEMBER_MAX,
    AgreementEntry,
    DisputeEntry,
    DisputeReason,
    DisputeStage,
    DisputeState,
    OverdueOutcome,
    StatementEntry,
)
from ledger.storage.store import KeySpace
from ledger.util.time_units import DAY_MS

KEPT_MS: Final = 90 * DAY_MS
"""How long the state keeps a dispute after its end."""
STEP_PREFIX: Final = KeySpace.META.value + b"dispute/"
"""Beginning of the keys of steps in disputes: height (8 bytes) and id (32 bytes) of a final transaction -> StepRow."""


class Step(IntEnum):
    """A step that a member can take in a dispute."""

    OPEN = 1
    ACCEPT = 2
    """Accept the other member's last claim."""
    REJECT = 3
    COUNTER = 4
    """Make another claim, which the other member has to answer."""
    WITHDRAW = 5
    REFER = 6
    """Refer the dispute to the arbiter."""
    DECIDE = 7
    """Submit the award that the arbiter has signed."""


class DisputeOpening(Wire, frozen=True):
    """The reason for a new dispute, and the statement that it is about."""

    reason: DisputeReason
    statement: Bytes32
    """Digest of a statement that one of the two members submitted."""


class DisputeStep(Wire, frozen=True):
    """Payload of a ``dispute`` transaction; fields that the step does not use are null."""

    member_id: MemberId
    """The other member."""
    step: Step
    opening: DisputeOpening | None
    """Only in ``open``."""
    dispute_id: Bytes32 | None
    """Id of the transaction that opened the dispute; null in ``open``."""
    document: Bytes32 | None
    """In ``open`` and ``counter`` the id of an encrypted message, in ``decide`` the digest of the award."""
    signature: Bytes64 | None
    """In ``decide``: the arbiter's signature over ``award_digest``."""


class StepRow(Wire, frozen=True):
    """A step in a dispute, stored by each node to show the history of the dispute."""

    member_id: MemberId
    """The member that took the step."""
    other: MemberId
    time_ms: TimeMs
    step: Step
    dispute_id: Bytes32
    document: Bytes32 | None


_FIELDS: Final = {
    Step.OPEN: (True, False, True, False),
    Step.COUNTER: (False, True, True, False),
    Step.DECIDE: (False, True, True, True),
}
"""Which of the last four fields each step has; other steps have only ``dispute_id``."""


def award_digest(chain_id: bytes, dispute_id: bytes, award: bytes) -> bytes:
    """Return the digest that an arbiter signs to decide a dispute; award: digest of the document with the decision."""
    return hash_of("award", (chain_id, dispute_id, award))


def make_step_row(member_id: str, payload: DisputeStep, tx_id: bytes, time_ms: int) -> StepRow:
    """Return the row that a node stores for a step in a dispute."""
    return StepRow(member_id, payload.member_id, time_ms, payload.step, payload.dispute_id or tx_id, payload.document)


def check_step(payload: DisputeStep) -> None:
    """Check that a step in a dispute has the fields that it needs, and no others. Raises InvalidTransaction."""
    given = payload.opening, payload.dispute_id, payload.document, payload.signature
    # [REJECT] The payload has the fields of its step, and no others
    if tuple(each is not None for each in given) != _FIELDS.get(payload.step, (False, True, False, False)):
        raise InvalidTransaction("invalid fields for this dispute step", where="step", actual=payload.step.name.lower())


def dispute_at(dispute: DisputeState, time_ms: int) -> DisputeState:
    """Return the state of a dispute at ``time_ms``: if an answer is overdue by then, the dispute has ended."""
    due_ms = dispute.due_ms
    if due_ms is None or time_ms < due_ms:
        return dispute
    return replace(dispute, stage=stage_if_unanswered(dispute), changed_ms=due_ms, due_ms=None)


def stage_if_unanswered(dispute: DisputeState) -> DisputeStage:
    """Return the stage in which a dispute ends if the next answer does not come in time."""
    is_accepted = dispute.stage is DisputeStage.WAITING and dispute.rules.silence is OverdueOutcome.ACCEPTED
    return DisputeStage.ACCEPTED if is_accepted else DisputeStage.DROPPED


def is_over(dispute: DisputeState) -> bool:
    """Return whether a dispute is in a final stage.

    dispute: as returned by ``dispute_at``, which ends a dispute whose answer is overdue.
    """
    return dispute.stage >= DisputeStage.ACCEPTED


def allowed_steps(dispute: DisputeState, member_index: int) -> list[Step]:
    """Return the steps that one of the two members may take next; ``member_index``: 0 or 1, alphabetically."""
    if is_over(dispute):
        return []
    is_asked = member_index != dispute.said_by
    allowed = {
        Step.ACCEPT: is_asked,
        Step.REJECT: is_asked and dispute.stage is DisputeStage.WAITING,
        Step.COUNTER: is_asked,
        Step.WITHDRAW: member_index == dispute.opened_by,
        Step.REFER: dispute.stage is DisputeStage.REJECTED and dispute.rules.arbiter is not None,
        Step.DECIDE: dispute.stage is DisputeStage.REFERRED,
    }
    return [step for step, is_allowed in allowed.items() if is_allowed]


def apply_step(state: State, payload: DisputeStep, context: TransactionContext) -> State:
    """Return the state after a step of the sender in a dispute. Raises UnusableTransaction."""
    member_id = context.member_id
    time_ms = context.time_ms
    check_members(state, member_id, payload.member_id)
    pair = pair_of(member_id, payload.member_id)
    member_index: Literal[0, 1] = 0 if pair[0] == member_id else 1
    entry: DisputeEntry = state.entries_of("dispute").get(pair, DisputeEntry([]))
    present = [dispute_at(dispute, time_ms) for dispute in entry.disputes]
    present = [dispute for dispute in present if not is_over(dispute) or dispute.changed_ms > time_ms - KEPT_MS]
    if payload.opening is not None:
        opened = _new_dispute(state, pair, member_index, payload, context)
        present = [*_drop_oldest_ended(present, member_index), opened]
    else:
        index = next((i for i, one in enumerate(present) if one.dispute_id == payload.dispute_id), None)
        # [IGNORE] The two members have this dispute, and it is not over
        if index is None or is_over(present[index]):
            raise UnusableTransaction(
                "no such open dispute between these members", "dispute_id", "", payload.dispute_id
            )
        present[index] = _dispute_after(present[index], member_index, payload, context)
    return state.changed({("dispute", *pair): DisputeEntry(present)})


def _new_dispute(
    state: State, pair: tuple[str, str], member_index: Literal[0, 1], payload: DisputeStep, context: TransactionContext
) -> DisputeState:
    agreement: AgreementEntry | None = state.entries_of("agreement").get(pair)
    # [IGNORE] The two members have, or once had, an agreement
    if agreement is None:
        raise UnusableTransaction("these members have never had an agreement", "member_id", "", payload.member_id)
    opening = payload.opening
    document = payload.document
    rules = agreement.disputes
    assert opening is not None
    assert document is not None
    stated: StatementEntry = state.entries_of("statement").get(pair, StatementEntry([]))
    # [IGNORE] One of the two members has submitted the digest of the disputed statement
    if not any(opening.statement in (*one.digests, one.agreed) for one in stated.periods):
        raise UnusableTransaction(
            "no such statement between these members",
            "opening.statement",
            "a statement on the chain",
            opening.statement,
        )
    due_ms = context.time_ms + rules.answer_days * DAY_MS
    return DisputeState(
        dispute_id=context.tx_id,
        opened_by=member_index,
        said_by=member_index,
        reason=opening.reason,
        statement=opening.statement,
        document=document,
        stage=DisputeStage.WAITING,
        changed_ms=context.time_ms,
        due_ms=due_ms,
        rules=rules,
    )


def _drop_oldest_ended(present: list[DisputeState], member_index: int) -> list[DisputeState]:
    """Return the disputes of two members that the state keeps when one of the two opens another dispute.

    If this member has already opened as many as are allowed, the one that ended first is dropped. Raises
    UnusableTransaction if none of them has ended.
    """
    mine = [dispute for dispute in present if dispute.opened_by == member_index]
    if len(mine) < DISPUTES_PER_MEMBER_MAX:
        return present
    ended = [dispute for dispute in mine if is_over(dispute)]
    # [IGNORE] A member at its limit of disputes has one that has ended, which can be dropped
    if not ended:
        expected = f"< {DISPUTES_PER_MEMBER_MAX}"
        raise UnusableTransaction("too many open disputes with this member", "opening", expected, len(mine))
    oldest = min(ended, key=lambda dispute: dispute.changed_ms)
    return [dispute for dispute in present if dispute is not oldest]


def _dispute_after(
    dispute: DisputeState, member_index: Literal[0, 1], payload: DisputeStep, context: TransactionContext
) -> DisputeState:
    """Return an open dispute after a member's step. Raises UnusableTransaction if the member may not take it now."""
    step = payload.step
    stage = dispute.stage
    document = payload.document
    time_ms = context.time_ms
    # [IGNORE] The sender may take this step at the dispute's present stage
    if step not in allowed_steps(dispute, member_index):
        raise UnusableTransaction(
            "this member is not allowed to perform this action at this stage of the dispute",
            "step",
            "",
            step.name.lower(),
        )
    due_ms = time_ms + dispute.rules.answer_days * DAY_MS
    match step:
        case Step.REJECT:
            return replace(dispute, stage=DisputeStage.REJECTED, changed_ms=time_ms, due_ms=due_ms)
        case Step.COUNTER if stage is DisputeStage.REFERRED:
            # The dispute stays with the arbiter, so its stage and its deadline do not change.
            return replace(dispute, said_by=member_index, document=document, changed_ms=time_ms)
        case Step.COUNTER:
            return replace(
                dispute,
                said_by=member_index,
                document=document,
                stage=DisputeStage.WAITING,
                changed_ms=time_ms,
                due_ms=due_ms,
            )
        case Step.DECIDE:
            _check_award(dispute, payload, context.chain_id)
            return replace(dispute, document=document, stage=DisputeStage.DECIDED, changed_ms=time_ms)
    ends = {
        Step.ACCEPT: DisputeStage.ACCEPTED,
        Step.WITHDRAW: DisputeStage.WITHDRAWN,
        Step.REFER: DisputeStage.REFERRED,
    }
    return replace(dispute, stage=ends[step], changed_ms=time_ms, due_ms=None)


def _check_award(dispute: DisputeState, payload: DisputeStep, chain_id: bytes) -> None:
    arbiter = dispute.rules.arbiter
    award = payload.document
    signature = payload.signature
    assert arbiter is not None
    assert award is not None
    assert signature is not None
    # [IGNORE] The award is signed by the arbiter
    if not is_valid_signature(arbiter, award_digest(chain_id, dispute.dispute_id, award), signature):
        raise UnusableTransaction("the arbiter's signature is missing or invalid", "signature", "", arbiter)
