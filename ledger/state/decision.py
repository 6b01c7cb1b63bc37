"""Decisions by which members change the rules of their chain, and the transaction that puts a decision into force.

The transaction is the only one in its block. That block already names the new version, but follows the old rules, so
that a program without the new version can still verify the change.

Source: docs/spec/protocol.md, "Decisions".
"""

from typing import Annotated, Any, Final

from msgspec import Meta

from ledger.codec import Bytes20, Bytes64, Count, Wire
from ledger.crypto import hash_of, is_valid_signature
from ledger.errors import FieldError, UnusableTransaction
from ledger.genesis import MEMBERS_MAX, Parameters, Role, RuleSetPin, check_rule_set_pin
from ledger.rules.written_rule_compiler import check_written_rules
from ledger.state.governance_payloads import TransactionContext
from ledger.state.state import State, StateKey
from ledger.state_entries import ProtocolEntry, WrittenRules, WrittenRulesEntry
from ledger.texts import Command, Text

FIXED_PARAMETERS: Final = ("slot_ms", "epoch_slots")
"""Parameters that no decision can change, since the time of every block follows from them."""


class Decision(Wire, frozen=True):
    """A change of a chain's rules. Parts that are null stay the same."""

    number: Annotated[int, Meta(ge=1, le=2**32)]
    """One more than the number of decisions that took effect before it."""
    version: Annotated[int, Meta(ge=2, le=0xFFFF)]
    """Version of the protocol after the decision; never lower than before."""
    parameters: Parameters | None
    rules: RuleSetPin | None
    """The complete new modules and tables."""
    first_epoch: Count
    """The first epoch in which it may take effect."""
    last_epoch: Count
    """The last epoch in which it may take effect, so that it cannot surprise anybody years later."""
    written: WrittenRules | None = None
    """The complete new list of rules that members wrote; ascending by name."""


class KeySignature(Wire, frozen=True):
    """A signature with the id of its key."""

    key_id: Bytes20
    signature: Bytes64


class SignedDecision(Wire, frozen=True):
    """Payload of an ``amend`` transaction: puts a decision into force, with the signatures of enough members."""

    decision: Decision
    consents: Annotated[list[KeySignature], Meta(min_length=1, max_length=MEMBERS_MAX)]
    """Signatures by govern keys over ``decision_id_of``; ascending by key id."""


def decision_id_of(chain_id: bytes, decision: Decision) -> bytes:
    """Return the id of a decision, which members sign to consent: ``H("decision", [chain_id, decision])``."""
    return hash_of("decision", (chain_id, decision))


def withdrawal_digest(decision_id: bytes) -> bytes:
    """Return the digest that a key signs to withdraw its consent to a decision."""
    return hash_of("decision", (decision_id, "withdrawn"))


def check_decision(decision: Decision) -> None:
    """Raise FieldError if the parts of a decision contradict each other."""
    # [REJECT] The decision's last epoch is not before its first
    if decision.last_epoch < decision.first_epoch:
        raise FieldError(
            "the last epoch is before the first epoch",
            where="decision.last_epoch",
            expected=f">= {decision.first_epoch}",
            actual=decision.last_epoch,
        )
    if decision.rules is not None:
        # [REJECT] The decision's rule set is well formed
        check_rule_set_pin(decision.rules, where="decision.rules")
    if decision.written is not None:
        # [REJECT] The decision's written rules are well formed
        check_written_rules(decision.written, decision.version)


def check_signed_decision(amendment: SignedDecision) -> None:
    """Check the form of a decision and its signatures' order; the state is not needed. Raises FieldError."""
    check_decision(amendment.decision)
    ids = [consent.key_id for consent in amendment.consents]
    # [REJECT] The consents are sorted by key, and no key has two
    if ids != sorted(set(ids)):
        raise FieldError("values must be sorted and unique", where="consents.key_id")


def check_applicable(state: State, decision: Decision) -> None:
    """Raise UnusableTransaction if a decision can never take effect on ``state``, even with all signatures."""
    protocol = state.protocol
    parameters = decision.parameters
    # [IGNORE] The decision has the chain's next number
    if decision.number != protocol.decisions + 1:
        hint = (
            "If other decisions have taken effect in the meantime, propose this one again. Otherwise, "
            "wait until this node has caught up"
        )
        raise UnusableTransaction(
            "wrong decision number", "decision.number", protocol.decisions + 1, decision.number, hint
        )
    # [IGNORE] The decision does not lower the protocol version
    if decision.version < protocol.version:
        raise UnusableTransaction(
            "the protocol version cannot be lowered", "decision.version", f">= {protocol.version}", decision.version
        )
    for name in FIXED_PARAMETERS if parameters is not None else ():
        # [IGNORE] The decision leaves the fixed parameters, which define slots and epochs, unchanged
        present = getattr(state.parameters, name)
        wanted = getattr(parameters, name)
        if wanted != present:
            raise UnusableTransaction(
                "this parameter cannot be changed", f"decision.parameters.{name}", present, wanted
            )


def has_two_thirds(state: State, signers: set[str]) -> bool:
    """Return whether these members have at least two thirds of the voting weight."""
    total = sum(member.weight for member in state.members.values())
    return 3 * sum(state.members[name].weight for name in signers if name in state.members) >= 2 * total


def consenting_member(state: State, decision_id: bytes, consent: KeySignature) -> str | None:
    """Return the member that consents to a decision; None unless ``consent`` is signed by an active govern key."""
    key = state.key_with_role(consent.key_id, Role.GOVERN)
    if key is None or not is_valid_signature(key.public_key, decision_id, consent.signature):
        return None
    return key.member_id


def apply_signed_decision(state: State, amendment: SignedDecision, context: TransactionContext) -> State:
    """Return the state after a transaction that puts a decision into force.

    state: at the beginning of the block. Raises UnusableTransaction if the decision may not take effect in this block.
    """
    decision = amendment.decision
    epoch = state.epoch.epoch
    check_applicable(state, decision)
    # [IGNORE] The present epoch is one of those in which the decision may take effect
    if not decision.first_epoch <= epoch <= decision.last_epoch:
        expected = f"epoch {decision.first_epoch} to {decision.last_epoch}"
        hint = "Wait for that epoch or, if it has passed, propose the decision again"
        raise UnusableTransaction(
            "the decision is not valid in this epoch", "decision.first_epoch", expected, f"epoch {epoch}", hint
        )
    decision_id = decision_id_of(context.chain_id, decision)
    keys = [state.key_with_role(consent.key_id, Role.GOVERN) for consent in amendment.consents]
    # [IGNORE] The consenting members have two thirds of the weight. This is cheaper than the signatures, so it is first
    if not has_two_thirds(state, {key.member_id for key in keys if key is not None}):
        raise UnusableTransaction(
            "not enough approvals",
            where="consents",
            expected="signatures from members with two thirds of the voting weight",
            hint=Text("Other members can approve it", Text(" with: ", Command("ledgerctl approve"))),
        )
    for index, consent in enumerate(amendment.consents):
        # [IGNORE] Each consent is signed by an active govern key
        if consenting_member(state, decision_id, consent) is None:
            what = "the signature is not from an active govern key"
            raise UnusableTransaction(what, f"consents[{index}]", "", consent.key_id)
    return apply_decision(state, decision, context.height)


def apply_decision(state: State, decision: Decision, height: int) -> State:
    """Return the state after a decision takes effect in the block at ``height``; signatures are not checked."""
    changes: dict[StateKey, Any] = {("protocol",): ProtocolEntry(decision.version, decision.number, height)}
    if decision.parameters is not None:
        changes["parameters",] = decision.parameters
    if decision.rules is not None:
        changes["rules",] = decision.rules
    if decision.written is not None:
        changes["written",] = WrittenRulesEntry(decision.written) if decision.written else None
    return state.changed(changes)
