"""Applies governance transactions to the state: keys, candidacies, delegations, proposals and evidence.

Within a block, later transactions see the changes of earlier ones, but who may sign is judged by the state at the
beginning of the block.

Source: docs/spec/protocol.md, "Governance".
"""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from ledger.crypto import key_id_of
from ledger.errors import UnusableTransaction
from ledger.genesis import KEYS_MAX, MEMBERS_MAX, Role
from ledger.state.governance_payloads import (
    Approval,
    CandidateChange,
    Delegations,
    Evidence,
    KeyChanges,
    KeyOperation,
    Payload,
)
from ledger.state.state import State, StateKey
from ledger.state_entries import (
    ALL_MEMBERS,
    AllowanceEntry,
    EjectionEntry,
    KeyEntry,
    KeyStatus,
    MemberEntry,
    Proposal,
    ProposalAction,
    ProposalEntry,
)
from ledger.util.time_units import DAY_MS

PROPOSALS_PER_MEMBER_MAX = 8
"""Most open proposals of one member. There is no limit for all members together, which a few could use up."""
PROPOSAL_LIFETIME_MS_MAX = 30 * DAY_MS
LIFETIME_KEYS_MAX = 4_096
"""Most keys of one member, including revoked ones: the state keeps them for ever, so that no id is used twice."""


def apply_non_record_payload(
    state: State, payload: Payload, *, member_id: str, tx_id: bytes, height: int, time_ms: int
) -> State:
    """Return the state after a governance transaction of ``member_id`` in the block at ``height``.

    time_ms: time of the block. Raises UnusableTransaction naming the field that does not fit this state.
    """
    # [IGNORE] The sender is still a member
    if member_id not in state.members:
        raise UnusableTransaction("unknown member", "envelope.member_id", actual=member_id)
    match payload:
        case KeyChanges():
            return _change_keys(state, member_id, payload, time_ms)
        case CandidateChange():
            return _change_candidate(state, member_id, payload)
        case Delegations():
            return _delegate(state, member_id, payload)
        case Proposal():
            return _propose(state, member_id, payload, tx_id, time_ms, height)
        case Approval():
            return _approve(state, member_id, payload, time_ms, height)
        case Evidence():
            return _eject(state, payload, height)


# -- a member's own affairs ----------------------------------------------------------------------------------------


def _change_keys(state: State, member_id: str, payload: KeyChanges, time_ms: int) -> State:
    """Return the state after changes of a member's keys, which take effect together or not at all."""
    office = keys_in_office(state)
    reserved = _reserved_keys(state, time_ms)
    own = {key_id: entry for key_id, entry in state.keys.items() if entry.member_id == member_id}
    before = dict(own)
    candidate = state.candidates.get(member_id)
    for index, change in enumerate(payload.changes):
        where = f"changes[{index}]"
        roles = change.roles
        new_id = b""
        if change.key_id is not None:
            roles = _active_key(own, change.key_id, where).roles
            own[change.key_id] = _revoked_entry(own[change.key_id], change.key_id in office)
        if change.public_key is not None:
            new_id = key_id_of(change.public_key)
            # [IGNORE] The added key is new to the chain, and no open proposal would admit a member with it
            if new_id in state.keys or new_id in own or change.public_key in reserved:
                hint = (
                    "The key is reserved by an open proposal to admit a member" if change.public_key in reserved else ""
                )
                raise UnusableTransaction(
                    "the key is already registered on this chain", f"{where}.public_key", actual=new_id, hint=hint
                )
            own[new_id] = KeyEntry(member_id, change.public_key, roles, KeyStatus.ACTIVE)
        if candidate is not None and candidate.key_id == change.key_id:
            candidate = replace(candidate, key_id=new_id) if change.operation is KeyOperation.ROTATE else None
    _check_own_keys(own)
    changes: dict[StateKey, Any] = {("key", k): entry for k, entry in own.items() if before.get(k) is not entry}
    if candidate != state.candidates.get(member_id):
        changes["candidate", member_id] = candidate
    return state.changed(changes)


def _active_key(own: Mapping[bytes, KeyEntry], key_id: bytes, where: str) -> KeyEntry:
    entry = own.get(key_id)
    # [IGNORE] The key to be changed is an active key of the sender
    if entry is None or entry.standing is not KeyStatus.ACTIVE:
        raise UnusableTransaction("the key is not an active key of this member", f"{where}.key_id", actual=key_id)
    return entry


def _check_own_keys(own: Mapping[bytes, KeyEntry]) -> None:
    active = [key for key in own.values() if key.standing is KeyStatus.ACTIVE]
    # [IGNORE] The member keeps an active govern key
    if not any(key.roles & Role.GOVERN for key in active):
        raise UnusableTransaction(
            "this would leave the member without a govern key",
            "changes",
            hint="Add another govern key in the same change",
        )
    # [IGNORE] The member stays within the limits of active keys and of all its keys, as revoked ones are kept for ever
    if len(active) > KEYS_MAX:
        raise UnusableTransaction("too many active keys", "changes", expected=f"<= {KEYS_MAX}", actual=len(active))
    if len(own) > LIFETIME_KEYS_MAX:
        raise UnusableTransaction(
            "too many keys, including revoked ones", "changes", expected=f"<= {LIFETIME_KEYS_MAX}"
        )


def _reserved_keys(state: State, time_ms: int) -> set[bytes]:
    """Return the public keys in open proposals to admit new members.

    No present member may add such a key, because the new member could then not be admitted.
    """
    proposals = (entry.proposal for entry in state.proposals.values())
    return {key.public_key for proposal in proposals if proposal.expires_ms > time_ms for key in proposal.keys}


def _revoked_entry(entry: KeyEntry, is_in_office: bool) -> KeyEntry:
    """Return the entry of a key that is revoked; while the key still seals blocks or votes, it is only retiring."""
    return replace(entry, standing=KeyStatus.RETIRING if is_in_office else KeyStatus.REVOKED)


def keys_in_office(state: State) -> set[bytes]:
    """Return the keys that may seal blocks now, or whose votes count now or in the next voting set."""
    pending = state.voting.pending
    office = [*state.epoch.seats, *state.voting.producers, *(pending.producers if pending else ())]
    return {producer.key_id for producer in office}


def node_key_in(state: State, key_id: bytes) -> KeyEntry | None:
    """Return a key by its id if a peer may use it: an active node key, or one still in the voting set; else None."""
    entry = state.key_with_role(key_id, Role.NODE)
    return state.keys[key_id] if entry is None and key_id in keys_in_office(state) else entry


def _change_candidate(state: State, member_id: str, payload: CandidateChange) -> State:
    candidate = payload.candidate
    if candidate is None:
        # [IGNORE] A member that withdraws its candidacy is a candidate
        if member_id not in state.candidates:
            raise UnusableTransaction("the member is not a candidate", "candidate")
        return state.changed({("candidate", member_id): None})
    # [IGNORE] A member that becomes a candidate has not been ejected
    if member_id in state.struck:
        raise UnusableTransaction(
            "the member was ejected", "candidate", hint="It must first be readmitted through a proposal"
        )
    key = state.key_with_role(candidate.key_id, Role.NODE)
    # [IGNORE] The candidate's key is an active node key of the sender
    if key is None or key.member_id != member_id:
        raise UnusableTransaction(
            "the key is not a node key of this member",
            "candidate.key_id",
            expected=f"an active node key of {member_id}",
            actual=candidate.key_id,
        )
    return state.changed({("candidate", member_id): candidate})


def _delegate(state: State, member_id: str, payload: Delegations) -> State:
    weight = state.members[member_id].weight
    total = sum(part.weight for part in payload.parts)
    # [IGNORE] A member delegates no more than its weight
    if total > weight:
        raise UnusableTransaction(
            "the delegated weight exceeds the member's weight", "parts", expected=f"<= {weight}", actual=total
        )
    for part in payload.parts:
        # [IGNORE] Each member that receives a delegation is a candidate, and has not been ejected
        if part.candidate_id not in state.candidates or part.candidate_id in state.struck:
            raise UnusableTransaction(
                "unknown candidate",
                "parts.candidate_id",
                expected="a member that is a producer candidate",
                actual=part.candidate_id,
            )
    changes: dict[StateKey, Any] = {("delegation", *pair): None for pair in state.delegations if pair[0] == member_id}
    changes |= {("delegation", member_id, part.candidate_id): part.weight for part in payload.parts}
    return state.changed(changes)


# -- what concerns all ---------------------------------------------------------------------------------------------


def _propose(state: State, member_id: str, proposal: Proposal, tx_id: bytes, time_ms: int, height: int) -> State:
    # [IGNORE] The proposal has not expired, and expires within the longest allowed lifetime
    if not time_ms < proposal.expires_ms <= time_ms + PROPOSAL_LIFETIME_MS_MAX:
        raise UnusableTransaction(
            "the proposal's expiry is in the past or too far in the future",
            "expires_ms",
            expected=f"{time_ms + 1} to {time_ms + PROPOSAL_LIFETIME_MS_MAX}",
            actual=proposal.expires_ms,
        )
    expired = [i for i, entry in state.proposals.items() if entry.proposal.expires_ms <= time_ms]
    state = state.changed({("proposal", i): None for i in expired})
    own = sum(entry.proposer == member_id for entry in state.proposals.values())
    # [IGNORE] The sender stays within its limit of open proposals
    if own >= PROPOSALS_PER_MEMBER_MAX:
        raise UnusableTransaction(
            "this member has too many open proposals",
            "proposals",
            expected=f"< {PROPOSALS_PER_MEMBER_MAX}",
            actual=own,
        )
    # [IGNORE] The proposal could be carried out in the present state
    carry_out(state, proposal, height)
    return _count_approvals(state, tx_id, ProposalEntry(member_id, proposal, [member_id]), height)


def _approve(state: State, member_id: str, payload: Approval, time_ms: int, height: int) -> State:
    entry = state.proposals.get(payload.proposal_id)
    # [IGNORE] The proposal that the sender approves is still open, and has not expired
    if entry is None or entry.proposal.expires_ms <= time_ms:
        raise UnusableTransaction("no such open proposal", "proposal_id", actual=payload.proposal_id)
    # [IGNORE] The sender has not approved this proposal already
    if member_id in entry.approvals:
        raise UnusableTransaction(
            "the member has already approved this proposal",
            "proposal_id",
            expected="one approval per member",
            actual=payload.proposal_id,
        )
    entry = replace(entry, approvals=sorted([*entry.approvals, member_id]))
    return _count_approvals(state, payload.proposal_id, entry, height)


def _count_approvals(state: State, proposal_id: bytes, entry: ProposalEntry, height: int) -> State:
    """Carry out a proposal if two thirds of the weight approve it, else store its approvals; return the state.

    entry: the proposal with all approvals, including the new one.
    """
    total = sum(member.weight for member in state.members.values())
    approved = sum(state.members[name].weight for name in entry.approvals if name in state.members)
    if 3 * approved < 2 * total:
        return state.changed({("proposal", proposal_id): entry})
    return carry_out(state.changed({("proposal", proposal_id): None}), entry.proposal, height)


def carry_out(state: State, proposal: Proposal, height: int) -> State:
    """Return the state after a proposal is adopted. Raises UnusableTransaction if it does not fit the state."""
    match proposal.action:
        case ProposalAction.ADMIT:
            return _admit(state, proposal, height)
        case ProposalAction.SEATS:
            return state.changed({("parameters",): replace(state.parameters, producer_count=proposal.seats)})
        case ProposalAction.ALLOWANCE if proposal.member_id is None:
            return state.changed({("allowance", ALL_MEMBERS): AllowanceEntry(proposal.weight)})
    member_id = proposal.member_id or ""
    member = state.members.get(member_id)
    # [IGNORE] The member that the proposal concerns exists
    if member is None:
        raise UnusableTransaction(
            "unknown member", "proposal.member_id", expected="a member of this chain", actual=member_id
        )
    match proposal.action:
        case ProposalAction.REWEIGH:
            return state.changed(_change_weight(state, member_id, member, proposal.weight))
        case ProposalAction.REMOVE:
            return _remove(state, member_id)
        case ProposalAction.READMIT:
            # [IGNORE] The member to be readmitted has been ejected
            if member_id not in state.struck:
                raise UnusableTransaction("the member has not been ejected", "proposal.member_id", actual=member_id)
            cleared = replace(member, cleared_height=height)
            return state.changed({("struck", member_id): None, ("member", member_id): cleared})
        case ProposalAction.ALLOWANCE:
            return state.changed({("allowance", member_id): AllowanceEntry(proposal.weight)})
    raise AssertionError(proposal.action)


def _admit(state: State, proposal: Proposal, height: int) -> State:
    member_id = proposal.member_id or ""
    # [IGNORE] The member to be admitted is not one yet, and the chain is below its limit of members
    if member_id in state.members:
        raise UnusableTransaction(
            "the member already exists", "proposal.member_id", expected="an unused member id", actual=member_id
        )
    if len(state.members) >= MEMBERS_MAX:
        raise UnusableTransaction("too many members", "proposal.member_id", expected=f"< {MEMBERS_MAX}")
    changes: dict[StateKey, Any] = {("member", member_id): MemberEntry(proposal.weight, height)}
    for index, key in enumerate(proposal.keys):
        key_id = key_id_of(key.public_key)
        # [IGNORE] The new member's keys are new to the chain
        if key_id in state.keys:
            raise UnusableTransaction(
                "the key is already registered on this chain", f"proposal.keys[{index}].public_key", actual=key_id
            )
        changes["key", key_id] = KeyEntry(member_id, key.public_key, key.roles, KeyStatus.ACTIVE)
    return state.changed(changes)


def _change_weight(state: State, member_id: str, member: MemberEntry, weight: int) -> Mapping[StateKey, Any]:
    """Return the changes that set a member's weight, and reduce its delegations if they exceed it."""
    changes: dict[StateKey, Any] = {("member", member_id): replace(member, weight=weight)}
    left = weight
    for pair, part in sorted(state.delegations.items()):
        if pair[0] == member_id:
            kept = min(part, left)
            left -= kept
            if kept != part:
                changes["delegation", *pair] = kept or None
    return changes


def _remove(state: State, member_id: str) -> State:
    # [IGNORE] The member to be removed is not the last one
    if len(state.members) == 1:
        raise UnusableTransaction("the last member cannot be removed", "proposal.member_id", actual=member_id)
    changes: dict[StateKey, Any] = {("member", member_id): None}
    if member_id in state.candidates:
        changes["candidate", member_id] = None
    if member_id in state.struck:
        changes["struck", member_id] = None
    changes |= {("delegation", *pair): None for pair in state.delegations if member_id in pair}
    for kind in ("mailbox", "points", "warning", "wishes", "allowance", "usage", "anchor"):
        changes |= {(kind, name): None for name in state.entries_of(kind) if name == member_id}
    for kind in ("agreement", "statement", "dispute"):
        changes |= {(kind, *pair): None for pair in state.entries_of(kind) if member_id in pair}
    changes |= _number_removal_changes(state, member_id)
    office = keys_in_office(state)
    for key_id, key in state.keys.items():
        if key.member_id == member_id and key.standing is not KeyStatus.REVOKED:
            changes["key", key_id] = _revoked_entry(key, key_id in office)
    # The member's approvals are removed, so that a later member with the same name does not inherit them.
    for proposal_id, entry in state.proposals.items():
        if member_id in entry.approvals:
            left = [name for name in entry.approvals if name != member_id]
            changes["proposal", proposal_id] = replace(entry, approvals=left)
    return state.changed(changes)


def _number_removal_changes(state: State, member_id: str) -> dict[StateKey, Any]:
    """Return the changes that remove a member's number ranges, and other members' votes to assign ranges to it."""
    ranges = state.entries_of("range")
    wishes = state.entries_of("wishes")
    changes: dict[StateKey, Any] = {("range", name): None for name, one in ranges.items() if one.member_id == member_id}
    for name, entry in wishes.items():
        left = [wish for wish in entry.wishes if wish.member_id != member_id]
        if name != member_id and len(left) < len(entry.wishes):
            changes["wishes", name] = replace(entry, wishes=left) if left else None
    return changes


def find_accused_member(state: State, evidence: Evidence) -> str:
    """Return the member that ``evidence`` would eject. Raises UnusableTransaction if it would eject nobody."""
    key = state.keys.get(key_id_of(evidence.public_key))
    member = state.members.get(key.member_id) if key else None
    # [IGNORE] The accused key belongs to a member
    if key is None or member is None:
        raise UnusableTransaction(
            "the accused key does not belong to a member", "public_key", actual=evidence.public_key
        )
    # [IGNORE] The accused key is not revoked, so that a thief cannot harm a member with a key that it has given up
    if key.standing is KeyStatus.REVOKED:
        raise UnusableTransaction("the accused key has been revoked", "public_key", actual=evidence.public_key)
    # [IGNORE] The member has not been ejected already, and was not readmitted after the fault
    if key.member_id in state.struck:
        raise UnusableTransaction("the member has already been ejected", "public_key", actual=key.member_id)
    if evidence.height <= member.cleared_height:
        raise UnusableTransaction(
            "the member was readmitted after this fault occurred",
            "evidence",
            expected=f"a fault above height {member.cleared_height}",
            actual=evidence.height,
        )
    return key.member_id


def _eject(state: State, evidence: Evidence, height: int) -> State:
    return state.changed({("struck", find_accused_member(state, evidence)): EjectionEntry(height, 0)})
