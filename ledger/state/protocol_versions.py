"""Lists what each version of the protocol adds to the previous version.

Version 1 is everything that is not named in this module, and never changes. A later version only adds:

- kinds of transactions: ``ADDED_KINDS``, each with its checks and its effect on the state;
- actions that members may propose: ``ADDED_ACTIONS``;
- kinds of entries in the state: ``ledger.state_entries.ADDED_ENTRIES``;
- fields at the end of a call record: ``ledger.cdr.RECORD_TYPES``;
- limits for blocks: ``ledger.state.allowance``, since version 3;
- words of written rules: ``has``, since version 5.

The version of a chain is in its state, under ``["protocol"]``.

Source: docs/spec/protocol.md, "Versions".
"""

from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from ledger.codec import Wire, decode
from ledger.crypto import is_valid_signature
from ledger.errors import InvalidTransaction
from ledger.genesis import Role
from ledger.state.agreements import (
    Agreement,
    EncryptedMessage,
    Mailbox,
    apply_agreement,
    apply_mailbox,
    apply_message,
    check_agreement,
    check_mailbox,
    without_contents,
)
from ledger.state.anchors import ANCHORS_SINCE, apply_checkpoint, check_checkpoint
from ledger.state.decision import SignedDecision, apply_signed_decision, check_signed_decision
from ledger.state.disputes import DisputeStep, apply_step, check_step
from ledger.state.erasures import ErasureNotes, apply_erasures, check_erasures
from ledger.state.governance import apply_non_record_payload as apply_first
from ledger.state.governance_payloads import PAYLOADS, ROLES, IsValid, TransactionContext
from ledger.state.governance_payloads import read_payload as read_first
from ledger.state.numbering import (
    AnnouncingChange,
    Grant,
    InterconnectionChange,
    WarningChange,
    apply_announcing,
    apply_grant,
    apply_interconnection,
    apply_warning,
    check_interconnection,
    check_prefixes,
)
from ledger.state.state import State
from ledger.state.statements import StatementDigest, apply_statement, check_statement
from ledger.state_entries import CarrierCheckpoint, Proposal, ProposalAction
from ledger.texts import Command, Text
from ledger.transaction import Kind

LATER_PROTOCOL_HINT: Final = Text("It requires a later protocol version", Text(": see ", Command("ledgerctl upgrade")))


class AddedKind(NamedTuple):
    """A kind of transaction that was added after version 1. It has one item, the encoded payload."""

    since: int
    """The first version with this kind."""
    payload: type[Wire]
    role: Role
    """The role of the key that signs it."""
    check: Callable[[Any], None] | None
    """Raises InvalidTransaction or EncodingError for a payload that is wrong in any state."""
    apply: Callable[[State, Any, TransactionContext], State]
    """Returns the state after it. Raises UnusableTransaction if it does not fit the state."""
    brief: Callable[[Any], Wire] | None = None
    """Returns the part of a long payload that ``apply`` needs, to be kept while the transaction is pending."""


ADDED_KINDS: Final[Mapping[Kind, AddedKind]] = MappingProxyType(
    {
        # A chain reaches version 2 by this transaction, so version 1 must already accept it.
        Kind.AMEND: AddedKind(1, SignedDecision, Role.NODE, check_signed_decision, apply_signed_decision),
        Kind.ERASURE: AddedKind(2, ErasureNotes, Role.SUBMIT, check_erasures, apply_erasures),
        Kind.AGREEMENT: AddedKind(2, Agreement, Role.GOVERN, check_agreement, apply_agreement),
        # A submit key is enough: programs send encrypted messages, and a message commits the member to nothing.
        Kind.LETTER: AddedKind(2, EncryptedMessage, Role.SUBMIT, None, apply_message, without_contents),
        Kind.MAILBOX: AddedKind(2, Mailbox, Role.GOVERN, check_mailbox, apply_mailbox),
        # The billing service signs statements and disputes every day, and must not need a govern key for that.
        Kind.STATEMENT: AddedKind(2, StatementDigest, Role.SUBMIT, check_statement, apply_statement),
        Kind.DISPUTE: AddedKind(2, DisputeStep, Role.SUBMIT, check_step, apply_step),
        Kind.GRANT: AddedKind(2, Grant, Role.GOVERN, check_prefixes, apply_grant),
        Kind.ANNOUNCING: AddedKind(2, AnnouncingChange, Role.GOVERN, check_prefixes, apply_announcing),
        Kind.POINTS: AddedKind(2, InterconnectionChange, Role.GOVERN, check_interconnection, apply_interconnection),
        # A submit key is enough, so that a program can publish a warning as soon as it detects an attack.
        Kind.WARNING: AddedKind(2, WarningChange, Role.SUBMIT, None, apply_warning),
        Kind.ANCHOR: AddedKind(ANCHORS_SINCE, CarrierCheckpoint, Role.SUBMIT, check_checkpoint, apply_checkpoint),
    }
)
"""Every kind of transaction that was added after version 1."""


ADDED_ACTIONS: Final[Mapping[ProposalAction, int]] = MappingProxyType({ProposalAction.ALLOWANCE: 3})
"""Every action of a proposal that was added after version 1, with its first version."""


def is_in_use(kind: Kind, version: int) -> bool:
    """Return whether a chain at ``version`` accepts transactions of a kind."""
    return kind in ROLES or (kind in ADDED_KINDS and ADDED_KINDS[kind].since <= version)


def role_of(kind: Kind) -> Role:
    """Return the role that a key needs to sign transactions of a kind."""
    return ADDED_KINDS[kind].role if kind in ADDED_KINDS else ROLES[kind]


def payload_type(kind: Kind) -> type[Any]:
    """Return the payload class for a kind of transaction, other than those that contain records."""
    return ADDED_KINDS[kind].payload if kind in ADDED_KINDS else PAYLOADS[kind]


def read_payload(
    kind: Kind, items: Sequence[bytes], chain_id: bytes, is_valid: IsValid = is_valid_signature, *, version: int = 1
) -> Wire:
    """Return the payload of a transaction without records, after all checks that need no state.

    version: protocol version of the chain.
    Raises InvalidTransaction or EncodingError naming the field.
    """
    added = ADDED_KINDS.get(kind)
    if added is None:
        first = read_first(kind, items, chain_id, is_valid, version=version)
        # [REJECT] The proposed action exists in the chain's protocol version
        if isinstance(first, Proposal) and ADDED_ACTIONS.get(first.action, 1) > version:
            raise InvalidTransaction(
                "this action is not enabled on this chain",
                where="proposal.action",
                actual=first.action.name,
                hint=LATER_PROTOCOL_HINT,
            )
        return first
    # [REJECT] The transaction has exactly one item
    if len(items) != 1:
        raise InvalidTransaction(
            "a transaction of this kind must have exactly one item", where="items", expected=1, actual=len(items)
        )
    # [REJECT] The payload is canonically encoded, and each field is within its bounds
    payload = decode(items[0], added.payload)
    if added.check is not None:
        added.check(payload)
    return payload


def shorten_payload(kind: Kind, payload: Wire) -> Wire:
    """Return the part of a payload that ``apply_non_record_payload`` needs, without long encrypted contents."""
    brief = ADDED_KINDS[kind].brief if kind in ADDED_KINDS else None
    return payload if brief is None else brief(payload)


def apply_non_record_payload(state: State, kind: Kind, payload: Any, context: TransactionContext) -> State:
    """Return the state after a transaction without records. Raises UnusableTransaction if it does not fit the state."""
    added = ADDED_KINDS.get(kind)
    if added is not None:
        return added.apply(state, payload, context)
    member_id, tx_id, height, time_ms, _ = context
    return apply_first(state, payload, member_id=member_id, tx_id=tx_id, height=height, time_ms=time_ms)
