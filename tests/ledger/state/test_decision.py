"""A decision to change the rules takes effect only if it is well-formed and applicable to the state."""

from collections.abc import Iterable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.codec import decode, encode
from ledger.crypto import PrivateKey
from ledger.errors import FieldError, UnusableTransaction
from ledger.genesis import GenesisMember, MemberKey, Role, RuleSetPin, TablePin, rule_set_id_of
from ledger.state.decision import (
    Decision,
    KeySignature,
    SignedDecision,
    apply_decision,
    apply_signed_decision,
    check_signed_decision,
    decision_id_of,
    has_two_thirds,
)
from ledger.state.governance_payloads import TransactionContext
from ledger.state.state import EMPTY_STATE, State, changed_entry_rows, genesis_state, state_changes, state_from_rows
from ledger.state_entries import EpochEntry, KeyStatus, MemberEntry, ProtocolEntry
from tests.ledger.ledger_samples import CHAIN_ID, GENESIS

NAMES = ("alba", "bora", "cima")
KEYS = {name: PrivateKey.from_seed(f"decides {name}".encode()) for name in NAMES}
MEMBERS = [
    GenesisMember(name, 100, [MemberKey(KEYS[name].public_key, Role.GOVERN)], GENESIS.members[0].candidate)
    for name in NAMES
]
STATE = genesis_state(replace(GENESIS, members=MEMBERS, delegations=[]))
RULES = RuleSetPin([], [TablePin("some", bytes(32))])
FIRST = Decision(1, 2, replace(GENESIS.parameters, heartbeat_slots=99), RULES, 0, 5)


def wanted_by(decision: Decision, names: Iterable[str]) -> SignedDecision:
    decision_id = decision_id_of(CHAIN_ID, decision)
    keys = sorted((KEYS[name] for name in names), key=lambda key: key.key_id)
    return SignedDecision(decision, [KeySignature(key.key_id, key.sign(decision_id)) for key in keys])


def apply(amendment: SignedDecision, state: State = STATE) -> State:
    return apply_signed_decision(state, amendment, TransactionContext("", bytes(32), 7, 0, CHAIN_ID))


def test_a_decision_takes_effect() -> None:
    after = apply(wanted_by(FIRST, ["alba", "cima"]))
    assert after.protocol == ProtocolEntry(2, 1, 7)
    assert after.parameters == FIRST.parameters
    assert after.rule_set == rule_set_id_of(RULES) != STATE.rule_set
    assert state_changes(STATE, after).keys() == {("protocol",), ("parameters",), ("rules",)}
    again = apply(wanted_by(Decision(2, 2, None, None, 0, 0), NAMES), after)
    assert state_changes(after, again) == {("protocol",): ProtocolEntry(2, 2, 7)}
    rows = [(key, value) for key, value in changed_entry_rows(state_changes(EMPTY_STATE, again)) if value is not None]
    assert state_from_rows(rows, again.tree.root).protocol == again.protocol


@pytest.mark.parametrize(
    ("changes", "where"),
    [
        ({"number": 2}, "decision.number"),
        ({"parameters": replace(GENESIS.parameters, slot_ms=999)}, "decision.parameters.slot_ms"),
        ({"parameters": replace(GENESIS.parameters, epoch_slots=1)}, "decision.parameters.epoch_slots"),
        ({"first_epoch": 1}, "decision.first_epoch"),
    ],
)
def test_inapplicable_decision_is_refused(changes: dict[str, Any], where: str) -> None:
    with pytest.raises(UnusableTransaction) as caught:
        apply(wanted_by(replace(FIRST, **changes), NAMES))
    assert caught.value.where == where


def test_decision_is_rejected_after_its_last_epoch() -> None:
    late = STATE.changed({("epoch",): EpochEntry(6, bytes(32), [])})
    with pytest.raises(UnusableTransaction, match="the decision is not valid in this epoch"):
        apply(wanted_by(FIRST, NAMES), late)


def test_protocol_version_cannot_be_lowered() -> None:
    third = STATE.changed({("protocol",): ProtocolEntry(3, 1, 5)})
    with pytest.raises(UnusableTransaction, match="the protocol version cannot be lowered"):
        apply(wanted_by(replace(FIRST, number=2), NAMES), third)


def test_decision_needs_enough_consents_from_unrevoked_keys() -> None:
    with pytest.raises(UnusableTransaction, match="not enough approvals"):
        apply(wanted_by(FIRST, ["alba"]))
    ended = STATE.keys[KEYS["alba"].key_id]
    without = STATE.changed({("key", KEYS["alba"].key_id): replace(ended, standing=KeyStatus.REVOKED)})
    with pytest.raises(UnusableTransaction, match="not enough approvals"):
        apply(wanted_by(FIRST, ["alba", "bora"]), without)
    with pytest.raises(UnusableTransaction) as caught:
        apply(wanted_by(FIRST, NAMES), without)
    assert caught.value.where.startswith("consents[")


def test_a_consent_is_to_this_decision_on_this_chain() -> None:
    good = wanted_by(FIRST, NAMES)
    with pytest.raises(UnusableTransaction) as caught:
        apply(replace(good, decision=replace(FIRST, last_epoch=6)))
    assert caught.value.where == "consents[0]"
    with pytest.raises(UnusableTransaction) as caught:
        apply_signed_decision(STATE, good, TransactionContext("", bytes(32), 7, 0, bytes(32)))
    assert caught.value.where == "consents[0]"


def test_one_member_with_two_keys_is_one_member() -> None:
    second = PrivateKey.from_seed(b"decides alba twice")
    entry = replace(STATE.keys[KEYS["alba"].key_id], public_key=second.public_key)
    state = STATE.changed({("key", second.key_id): entry})
    decision_id = decision_id_of(CHAIN_ID, FIRST)
    keys = sorted([KEYS["alba"], second], key=lambda key: key.key_id)
    twice = SignedDecision(FIRST, [KeySignature(key.key_id, key.sign(decision_id)) for key in keys])
    with pytest.raises(UnusableTransaction, match="not enough approvals"):
        apply(twice, state)


def test_malformed_decision_is_refused() -> None:
    good = wanted_by(FIRST, NAMES)
    check_signed_decision(good)
    with pytest.raises(FieldError, match="the last epoch is before the first epoch"):
        check_signed_decision(wanted_by(replace(FIRST, first_epoch=6), NAMES))
    with pytest.raises(FieldError, match="tables must be sorted and unique"):
        check_signed_decision(wanted_by(replace(FIRST, rules=RuleSetPin([], RULES.tables * 2)), NAMES))
    for consents in (good.consents[::-1], good.consents[:1] * 2):
        with pytest.raises(FieldError, match="values must be sorted and unique"):
            check_signed_decision(replace(good, consents=consents))


@given(st.lists(st.integers(1, 10**9), min_size=1, max_size=12), st.data())
def test_two_thirds_of_the_weight(weights: list[int], data: st.DataObject) -> None:
    members = {("member", f"m{place}"): MemberEntry(weight) for place, weight in enumerate(weights)}
    state = EMPTY_STATE.changed(members)
    signers = data.draw(st.sets(st.integers(0, len(weights))))
    share = sum(weight for place, weight in enumerate(weights) if place in signers)
    assert has_two_thirds(state, {f"m{place}" for place in signers}) == (share * 3 >= sum(weights) * 2)


@given(
    st.integers(1, 2**32),
    st.integers(2, 0xFFFF),
    st.booleans(),
    st.booleans(),
    st.integers(0, 2**62),
    st.integers(0, 9),
)
def test_a_decision_says_all_that_changes(
    number: int, version: int, has_parameters: bool, has_rules: bool, first_epoch: int, epochs: int
) -> None:
    parameters = FIRST.parameters if has_parameters else None
    rules = RULES if has_rules else None
    decision = Decision(number, version, parameters, rules, first_epoch, first_epoch + epochs)
    assert decode(encode(decision), Decision) == decision
    changes = state_changes(STATE, apply_decision(STATE, decision, 3))
    wanted = {("protocol",): True, ("parameters",): has_parameters, ("rules",): has_rules}
    assert changes.keys() == {name for name, is_there in wanted.items() if is_there}
