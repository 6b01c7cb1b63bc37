"""Chooses random actions of members, such as proposals, delegations and key changes, and makes their transactions.

In whatever order the actions take effect, no voting set may have more dishonest members than it tolerates. So there is
at most one dishonest member, and PERMANENT_MEMBERS honest members never leave.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random

from ledger.block import Block, Vote
from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.genesis import Candidate, MemberKey, Role
from ledger.state.governance_payloads import (
    Approval,
    CandidateChange,
    DelegationPart,
    Delegations,
    Evidence,
    KeyChange,
    KeyChanges,
    KeyOperation,
    Payload,
    SignedHeader,
    is_vote_fault,
)
from ledger.state.state import State
from ledger.state_entries import ALLOWANCE_MB_MIN, Proposal, ProposalAction
from ledger.transaction import Kind
from ledgerd.node.simulator.plan_events import (
    Approve,
    BecomeCandidate,
    Delegate,
    GovernanceEvent,
    ProposalKind,
    Propose,
    RevokeKey,
    RotateKey,
    SubmitEvidence,
    WithdrawCandidacy,
)
from ledgerd.node.simulator.sim_chain import (
    LIFETIME_MS,
    MEMBER_WEIGHT,
    SLOT_MS,
    govern_key,
    member_name,
    producer_key,
    rotated_producer_key,
    submit_key,
)

PERMANENT_MEMBERS = 4
"""Number of honest members that never leave: a voting set of four tolerates one dishonest member."""
ACTIONS_PER_SLOT_MILLI = 300
APPROVAL_MS = 3 * SLOT_MS
"""Time in which members approve a proposal."""


# -- random actions ----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class MemberCounts:
    """How many members a simulated chain has, and which of them are dishonest.

    Attributes:
        nodes: number of nodes, one for each member.
        founders: number of members from the start.
        seats: number of producers at the start.
        liars: the dishonest members.
    """

    nodes: int
    founders: int
    seats: int
    liars: Sequence[int]

    @property
    def leavers(self) -> list[int]:
        """Return the members who may leave: all except the first honest founders."""
        core = [n for n in range(self.founders) if n not in self.liars][:PERMANENT_MEMBERS]
        return [n for n in range(self.nodes) if n not in core]


def draw_governance_events(random: Random, members: MemberCounts, slots: int) -> list[GovernanceEvent]:
    """Return random governance actions of members in the first ``slots`` slots, not sorted by time."""
    events: list[GovernanceEvent] = []
    for slot in range(slots):
        if random.randrange(1000) < ACTIONS_PER_SLOT_MILLI:
            events += _draw_action(random, members, slot * SLOT_MS + random.randrange(SLOT_MS))
    for _ in range(random.randrange(3)):
        events += _draw_landslide(random, members, random.randrange(max(1, slots * SLOT_MS * 2 // 3)))
    for liar in members.liars:
        accuser = random.randrange(members.founders)
        at_ms = random.randrange(slots * SLOT_MS + 1)
        events.append(SubmitEvidence(at_ms, accuser, liar))
    if members.founders < members.nodes:
        events += _draw_new_member(random, members, slots)
    return events


def draw_allowance_changes(random: Random, members: MemberCounts, slots: int) -> list[GovernanceEvent]:
    """Return proposals, with their approvals, that lower and raise the daily allowances of members."""
    events: list[GovernanceEvent] = []
    for _ in range(random.randint(2, 4)):
        megabytes = ALLOWANCE_MB_MIN * random.choice([1, 1, 1, 2, 10])
        subject = random.randrange(members.nodes)
        at_ms = random.randrange(slots * SLOT_MS // 2 + 1)
        events += _propose_with_approvals(random, members, ProposalKind.ALLOWANCE, subject, megabytes, at_ms)
    return events


def _draw_action(random: Random, members: MemberCounts, at_ms: int) -> list[GovernanceEvent]:
    node = random.randrange(members.nodes)
    leavers = members.leavers
    draw = random.randrange(12)
    if draw < 6 or not leavers:
        return [_draw_delegation(random, members, node, at_ms)]
    leaver = random.choice(leavers)
    match draw:
        case 6:
            return [WithdrawCandidacy(at_ms, leaver)]
        case 7:
            return [BecomeCandidate(at_ms, leaver)]
        case 8 | 9:
            return [RotateKey(at_ms, node)]
        case 10 if members.liars:
            return [SubmitEvidence(at_ms, node, random.choice(members.liars))]
        case 10:
            return [RevokeKey(at_ms, leaver)]
        case _:
            return _draw_proposal(random, members, leaver, at_ms)


def _draw_delegation(random: Random, members: MemberCounts, node: int, at_ms: int) -> Delegate:
    """Return a delegation to one or two candidates, sometimes of more weight than the member has."""
    parts = [(candidate, random.choice([50, 100])) for candidate in random.sample(range(members.nodes), 2)]
    return Delegate(at_ms, node, sorted(parts[: random.randint(1, 2)]))


def _draw_landslide(random: Random, members: MemberCounts, at_ms: int) -> list[GovernanceEvent]:
    """Return delegations by which all members elect few candidates, so that most of the voting set changes."""
    winners = random.sample(range(members.nodes), members.seats)
    moments = [at_ms + random.randrange(2 * SLOT_MS) for _ in range(members.nodes)]
    return [Delegate(moments[n], n, [(random.choice(winners), MEMBER_WEIGHT)]) for n in range(members.nodes)]


def _draw_proposal(random: Random, members: MemberCounts, leaver: int, at_ms: int) -> list[GovernanceEvent]:
    deed = random.choice([ProposalKind.REWEIGH, ProposalKind.REMOVE, ProposalKind.READMIT, ProposalKind.SEATS])
    subject = leaver if deed in {ProposalKind.REMOVE, ProposalKind.READMIT} else random.randrange(members.nodes)
    amount = (
        random.randint(PERMANENT_MEMBERS, members.nodes)
        if deed is ProposalKind.SEATS
        else random.choice([50, 100, 150])
    )
    return _propose_with_approvals(random, members, deed, subject, amount, at_ms)


def _draw_new_member(random: Random, members: MemberCounts, slots: int) -> list[GovernanceEvent]:
    """Return the events for a new member: admission, candidacy, and a delegation to it."""
    at_ms = random.randrange(max(1, slots * SLOT_MS // 3))
    new_member = random.randrange(members.founders, members.nodes)
    later = [at_ms + APPROVAL_MS + random.randrange(APPROVAL_MS) for _ in range(2)]
    supporter = random.randrange(members.founders)
    return [
        *_propose_with_approvals(random, members, ProposalKind.ADMIT, new_member, MEMBER_WEIGHT, at_ms),
        BecomeCandidate(later[0], new_member),
        Delegate(later[1], supporter, [(new_member, MEMBER_WEIGHT)]),
    ]


def _propose_with_approvals(
    random: Random, members: MemberCounts, deed: ProposalKind, subject: int, amount: int, at_ms: int
) -> list[GovernanceEvent]:
    ballot = random.randrange(1_000_000)
    proposer = random.randrange(members.founders)
    others = [n for n in range(members.nodes) if n != proposer and random.randrange(8)]
    approvals = [Approve(at_ms + 100 + random.randrange(APPROVAL_MS), n, ballot) for n in others]
    return [Propose(at_ms, proposer, ballot, deed, subject, amount), *approvals]


# -- transactions ------------------------------------------------------------------------------------------------


@dataclass
class GovernancePayloadMaker:
    """Makes the contents of transactions for planned actions of members, such as approving a proposal.

    It records the ids of proposals to approve, and what dishonest nodes have signed, as evidence of double signing.

    Attributes:
        ballots: transaction ids of proposals, by the number of the ballot in the plan.
        votes: votes of each dishonest node.
        blocks: headers sealed by each dishonest node.
    """

    ballots: dict[int, bytes] = field(default_factory=dict)
    votes: dict[int, list[Vote]] = field(default_factory=dict)
    blocks: dict[int, list[SignedHeader]] = field(default_factory=dict)

    def record(self, liar: int, message: Block | Vote) -> None:
        """Record a block or vote of a dishonest node."""
        if isinstance(message, Vote):
            self.votes.setdefault(liar, []).append(message)
        else:
            signed = SignedHeader(message.sealed.header, message.sealed.signature)
            self.blocks.setdefault(liar, []).append(signed)

    def make_payload(self, event: GovernanceEvent, state: State, now_ms: int) -> tuple[Kind, Payload] | None:
        """Return kind and content of the transaction for an event.

        Returns None if there is nothing to submit: the proposal to approve is unknown, or there is no evidence.
        state: the state at the member's own node.
        """
        own = producer_key(event.node)
        if not state.key_with_role(own.key_id, Role.NODE):
            own = rotated_producer_key(event.node)
        match event:
            case Delegate():
                parts = [DelegationPart(member_name(candidate), weight) for candidate, weight in event.parts]
                return Kind.DELEGATE, Delegations(parts)
            case BecomeCandidate():
                return Kind.CANDIDATE, CandidateChange(Candidate(own.key_id, "", ""))
            case WithdrawCandidacy():
                return Kind.CANDIDATE, CandidateChange(None)
            case RotateKey():
                new = rotated_producer_key(event.node)
                return Kind.KEY, KeyChanges([KeyChange(KeyOperation.ROTATE, new.public_key, 0, own.key_id)])
            case RevokeKey():
                return Kind.KEY, KeyChanges([KeyChange(KeyOperation.REVOKE, None, 0, own.key_id)])
            case Propose():
                return Kind.PROPOSE, _make_proposal(event, now_ms)
            case Approve():
                proposal_id = self.ballots.get(event.ballot)
                return None if proposal_id is None else (Kind.APPROVE, Approval(proposal_id))
            case SubmitEvidence():
                evidence = self._find_evidence(event.liar)
                return None if evidence is None else (Kind.EVIDENCE, evidence)

    def _find_evidence(self, liar: int) -> Evidence | None:
        """Return evidence that a node signed two contradictory votes or blocks, None if it did not."""
        votes = self.votes.get(liar, [])
        for place, vote in enumerate(votes):
            for other in votes[:place]:
                if other.key_id == vote.key_id and is_vote_fault(other, vote):
                    return Evidence(_public_key(liar, vote.key_id), sorted([other, vote], key=encode), [])
        blocks = self.blocks.get(liar, [])
        for place, block in enumerate(blocks):
            for second in blocks[:place]:
                header = second.header
                if header.slot == block.header.slot and header != block.header:
                    key = _public_key(liar, header.producer_key_id)
                    return Evidence(key, [], sorted([second, block], key=encode))
        return None


def _public_key(node: int, key_id: bytes) -> bytes:
    return next(k.public_key for k in (producer_key(node), rotated_producer_key(node)) if k.key_id == key_id)


def _make_proposal(event: Propose, now_ms: int) -> Proposal:
    action = ProposalAction[event.deed.name]
    name = None if event.deed is ProposalKind.SEATS else member_name(event.subject)
    weight = event.amount if event.deed in {ProposalKind.ADMIT, ProposalKind.REWEIGH, ProposalKind.ALLOWANCE} else 0
    keys = []
    if event.deed is ProposalKind.ADMIT:
        keys = [
            MemberKey(producer_key(event.subject).public_key, Role.NODE),
            MemberKey(submit_key(event.subject, stand_in=True).public_key, Role.SUBMIT),
            MemberKey(govern_key(event.subject).public_key, Role.GOVERN),
        ]
    seats = event.amount if event.deed is ProposalKind.SEATS else 0
    return Proposal(action, name, weight, keys, seats, now_ms + LIFETIME_MS)


def signing_key(event: GovernanceEvent, state: State) -> PrivateKey:
    """Return the key that signs the transaction of an event: the govern key, or for evidence the node key."""
    if not isinstance(event, SubmitEvidence):
        return govern_key(event.node, stand_in=True)
    keys = (producer_key(event.node), rotated_producer_key(event.node))
    return next((key for key in keys if state.key_with_role(key.key_id, Role.NODE)), keys[0])
