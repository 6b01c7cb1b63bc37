"""The payloads of governance transactions, and their checks without the state.

``ledger.state.governance`` applies them to the state.

Source: docs/spec/protocol.md, "Governance".
"""

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Annotated, Any, Final, NamedTuple

from msgspec import Meta

from ledger.block import Header, Vote, block_id_of, vote_digest
from ledger.codec import Bytes20, Bytes32, Bytes33, Bytes64, MemberId, Wire, decode, encode
from ledger.crypto import check_public_key, is_valid_signature, key_id_of
from ledger.errors import FieldError, InvalidTransaction
from ledger.genesis import Candidate, Role
from ledger.state_entries import ALLOWANCE_MB_MIN, Proposal, ProposalAction
from ledger.transaction import Kind

KEY_CHANGES_MAX = 16
DELEGATION_PARTS_MAX = 64


class KeyOperation(IntEnum):
    """The kind of a change of a member's keys."""

    ADD = 1
    """``public_key`` becomes a key of the member with ``roles``."""
    ROTATE = 2
    """``public_key`` replaces ``key_id``, with its roles and its candidacy."""
    REVOKE = 3
    """``key_id`` becomes invalid, and ends the candidacy that uses it."""


class KeyChange(Wire, frozen=True):
    """One change of a member's keys; fields that the operation does not use are null or zero."""

    operation: KeyOperation
    public_key: Bytes33 | None
    roles: Annotated[int, Meta(ge=0, le=7)]
    key_id: Bytes20 | None


class KeyChanges(Wire, frozen=True):
    """Payload of a ``key`` transaction: changes of the sender's keys, which take effect together."""

    changes: Annotated[list[KeyChange], Meta(min_length=1, max_length=KEY_CHANGES_MAX)]


class CandidateChange(Wire, frozen=True):
    """Payload of a ``candidate`` transaction: the sender becomes a candidate for a seat, or withdraws."""

    candidate: Candidate | None


class DelegationPart(Wire, frozen=True):
    """A part of the sender's voting weight, given to a candidate."""

    candidate_id: MemberId
    weight: Annotated[int, Meta(ge=1, le=1_000_000_000)]


class Delegations(Wire, frozen=True):
    """Payload of a ``delegate`` transaction: replaces all earlier delegations of the member."""

    parts: Annotated[list[DelegationPart], Meta(max_length=DELEGATION_PARTS_MAX)]
    """Ascending by candidate_id."""


class Approval(Wire, frozen=True):
    """Payload of an ``approve`` transaction: the sender approves a proposal."""

    proposal_id: Bytes32
    """Id of the transaction that made the proposal."""


class SignedHeader(Wire, frozen=True):
    """A block header with the signature of its producer."""

    header: Header
    signature: Bytes64


class Evidence(Wire, frozen=True):
    """Payload of an ``evidence`` transaction: two votes or two headers of one key that contradict each other."""

    public_key: Bytes33
    """The key that signed both."""
    votes: Annotated[list[Vote], Meta(max_length=2)]
    """Two votes for blocks of the same height (E1), or one vote whose source and target (see ``ledger.block.Vote``)
    enclose those of the other (E2); ascending by encoding."""
    headers: Annotated[list[SignedHeader], Meta(max_length=2)]
    """Two blocks in one slot; ascending by encoding."""

    @property
    def height(self) -> int:
        """Return the height at which the fault was committed: that of the higher vote or block."""
        return max([vote.t_height for vote in self.votes] + [signed.header.height for signed in self.headers])

    @property
    def fault(self) -> str:
        """Return ``double-block``, ``double-vote`` (E1) or ``surrounding-vote`` (E2)."""
        if self.headers:
            return "double-block"
        return "double-vote" if self.votes[0].t_height == self.votes[1].t_height else "surrounding-vote"


FAULTS: Final = ("double-vote", "surrounding-vote", "double-block")
"""The values of ``Evidence.fault``."""

IsValid = Callable[[bytes, bytes, bytes], bool]
"""Tells whether a signature is by a public key over a digest."""


class TransactionContext(NamedTuple):
    """The sender of a transaction, and the block that contains it."""

    member_id: str
    tx_id: bytes
    height: int
    """Of the block."""
    time_ms: int
    """Of the block."""
    chain_id: bytes


Payload = KeyChanges | CandidateChange | Delegations | Proposal | Approval | Evidence

PAYLOADS: Final[dict[Kind, type[Any]]] = {
    Kind.KEY: KeyChanges,
    Kind.CANDIDATE: CandidateChange,
    Kind.DELEGATE: Delegations,
    Kind.PROPOSE: Proposal,
    Kind.APPROVE: Approval,
    Kind.EVIDENCE: Evidence,
}
"""The type of each kind of transaction's contents in version 1 of the protocol; records have their own."""

ROLES: Final[dict[Kind, Role]] = {
    Kind.RECORDS: Role.SUBMIT,
    Kind.KEY: Role.GOVERN,
    Kind.CANDIDATE: Role.GOVERN,
    Kind.DELEGATE: Role.GOVERN,
    Kind.PROPOSE: Role.GOVERN,
    Kind.APPROVE: Role.GOVERN,
    Kind.EVIDENCE: Role.NODE,
}
"""The role that a key needs to sign each kind in version 1."""


def read_payload(
    kind: Kind,
    items: Sequence[bytes],
    chain_id: bytes,
    is_valid: IsValid = is_valid_signature,
    *,
    version: int = 1,
) -> Payload:
    """Return the payload of a governance transaction, after all checks that need no state.

    This is for the kinds that version 1 of the protocol has; ``ledger.state.protocol_versions`` has a function for all
    kinds.

    version: protocol version of the chain.
    Raises InvalidTransaction or EncodingError naming the field.
    """
    # [REJECT] The transaction has exactly one item
    if len(items) != 1:
        raise InvalidTransaction(
            "a governance transaction must have exactly one item", where="items", expected=1, actual=len(items)
        )
    # [REJECT] The payload is canonically encoded, and each field is within its bounds
    payload: Payload = decode(items[0], PAYLOADS[kind])
    match payload:
        case KeyChanges():
            for index, change in enumerate(payload.changes):
                _check_key_change(change, f"changes[{index}]")
        case Delegations():
            names = [part.candidate_id for part in payload.parts]
            # [REJECT] The delegations are sorted by candidate, and no candidate has two
            if names != sorted(set(names)):
                raise InvalidTransaction("values must be sorted and unique", where="parts.candidate_id")
        case Proposal():
            _check_proposal(payload)
        case Evidence():
            _check_evidence(payload, chain_id, is_valid, version)
        case CandidateChange() | Approval():
            pass
    return payload


def _check_key_change(change: KeyChange, where: str) -> None:
    operation = change.operation
    given = (change.public_key is not None, change.roles > 0, change.key_id is not None)
    right = {
        KeyOperation.ADD: (True, True, False),
        KeyOperation.ROTATE: (True, False, True),
        KeyOperation.REVOKE: (False, False, True),
    }[operation]
    # [REJECT] A key change has the fields of its operation and no others
    if given != right:
        raise InvalidTransaction(
            "invalid fields for this operation",
            where=where,
            expected={
                KeyOperation.ADD: "public_key and roles",
                KeyOperation.ROTATE: "public_key and key_id",
                KeyOperation.REVOKE: "key_id",
            }[operation],
        )
    if change.public_key is not None:
        # [REJECT] A new key is a point on P-256
        check_public_key(change.public_key, where=f"{where}.public_key")


def _check_proposal(proposal: Proposal) -> None:
    action = proposal.action
    given = (proposal.member_id is not None, proposal.weight > 0, bool(proposal.keys), proposal.seats > 0)
    right, fields = {
        ProposalAction.ADMIT: ((True, True, True, False), "member_id, weight and keys"),
        ProposalAction.REWEIGH: ((True, True, False, False), "member_id and weight"),
        ProposalAction.REMOVE: ((True, False, False, False), "member_id"),
        ProposalAction.READMIT: ((True, False, False, False), "member_id"),
        ProposalAction.SEATS: ((False, False, False, True), "seats"),
        # An allowance proposal without a member id applies to all members that have no allowance of their own.
        ProposalAction.ALLOWANCE: ((given[0], True, False, False), "weight"),
    }[action]
    # [REJECT] A proposal has the fields of its action and no others
    if given != right:
        raise InvalidTransaction("invalid fields for this action", where="proposal", expected=fields)
    # [REJECT] A proposed allowance is large enough for the member's governance transactions
    if action is ProposalAction.ALLOWANCE and proposal.weight < ALLOWANCE_MB_MIN:
        raise InvalidTransaction(
            "the allowance is too small",
            where="proposal.weight",
            expected=f">= {ALLOWANCE_MB_MIN}",
            actual=proposal.weight,
        )
    ids = set()
    for index, key in enumerate(proposal.keys):
        # [REJECT] The keys of a new member are points on P-256, and are all different
        check_public_key(key.public_key, where=f"proposal.keys[{index}].public_key")
        ids.add(key_id_of(key.public_key))
    if len(ids) != len(proposal.keys):
        raise InvalidTransaction("a key is listed twice", where="proposal.keys")
    # [REJECT] A new member has a govern key
    if proposal.keys and not any(key.roles & Role.GOVERN for key in proposal.keys):
        raise InvalidTransaction("a key with the govern role is required", where="proposal.keys")


def _check_evidence(evidence: Evidence, chain_id: bytes, is_valid: IsValid, version: int) -> None:
    # [REJECT] The headers in the evidence are of a version that the chain has reached, so every node can read them
    for index, given in enumerate(evidence.headers):
        if given.header.version > version:
            raise FieldError(
                "unsupported protocol version for this chain",
                where=f"headers[{index}].header.version",
                expected=f"at most {version}",
                actual=given.header.version,
            )
    check_public_key(evidence.public_key, where="public_key")
    # [REJECT] The evidence has either two votes or two headers, in their canonical order
    if {len(evidence.votes), len(evidence.headers)} != {0, 2}:
        raise InvalidTransaction("must consist of two votes or two headers", where="evidence")
    pair: Sequence[Vote | SignedHeader] = evidence.votes or evidence.headers
    if encode(pair[0]) >= encode(pair[1]):
        raise FieldError(
            "the messages must be sorted by their encoding", where="votes" if evidence.votes else "headers"
        )
    # [REJECT] The two messages contradict each other
    if not (is_vote_fault(*evidence.votes) if evidence.votes else _is_double_block(*evidence.headers)):
        raise InvalidTransaction("the two messages do not contradict each other", where="evidence")
    signed = [
        (v.key_id, vote_digest(chain_id, v.s_height, v.s_id, v.t_height, v.t_id), v.signature) for v in evidence.votes
    ]
    for by, digest, signature in signed + [_read_signed_header(header, chain_id) for header in evidence.headers]:
        # [REJECT] Both messages are signed by the accused key
        if by != key_id_of(evidence.public_key) or not is_valid(evidence.public_key, digest, signature):
            raise InvalidTransaction(
                "the message was not signed by the accused key",
                where="evidence",
                expected=key_id_of(evidence.public_key),
                actual=by,
            )


def _read_signed_header(signed: SignedHeader, chain_id: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the id of the producer's key, the digest that it signed, and the signature.

    Raises InvalidTransaction if the header is of another chain.
    """
    # [REJECT] The header is of this chain
    if signed.header.chain_id != chain_id:
        raise InvalidTransaction(
            "the evidence belongs to a different chain", where="headers.header.chain_id", expected=chain_id
        )
    return signed.header.producer_key_id, block_id_of(signed.header), signed.signature


def is_vote_fault(a: Vote, b: Vote) -> bool:
    """Return whether two votes of one producer contradict each other, so that they are evidence to eject it.

    They do if they differ and their targets have the same height (E1), or if source and target of one vote enclose
    those of the other (E2).
    """
    if (a.s_height, a.s_id, a.t_height, a.t_id) == (b.s_height, b.s_id, b.t_height, b.t_id):
        return False
    if a.t_height == b.t_height:
        return True
    low, high = sorted((a, b), key=lambda vote: vote.t_height)
    return high.s_height < low.s_height


def _is_double_block(a: SignedHeader, b: SignedHeader) -> bool:
    return a.header.slot == b.header.slot and a.header != b.header
