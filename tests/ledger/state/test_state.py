"""The state of a chain and its root."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.codec import decode, encode
from ledger.crypto import hash_of
from ledger.errors import FieldError
from ledger.genesis import Role, rule_set_id_of
from ledger.number_entries import NumberRangeEntry
from ledger.state.state import State, genesis_state, state_changes, state_path
from ledger.state.state_tree import StateTree, verify_state_proof
from ledger.state_entries import KeyEntry, MemberEntry
from tests.ledger.ledger_samples import GENESIS, NODE_KEYS, STATE, SUBMIT_KEY, plain


def test_the_root_is_over_every_entry() -> None:
    """The state root equals that of a tree built independently from the specification, in another order."""
    entries: dict[tuple[object, ...], object] = {
        ("rules",): plain(GENESIS.rules),
        ("parameters",): plain(GENESIS.parameters),
    }
    for member in GENESIS.members:
        entries["member", member.member_id] = [member.weight, 0]
        for key in member.keys:
            key_id = hash_of("key", key.public_key)[:20]
            entries["key", key_id] = [member.member_id, key.public_key, key.roles, 1]
        assert member.candidate is not None
        entries["candidate", member.member_id] = plain(member.candidate)
    for delegation in GENESIS.delegations:
        entries["delegation", delegation.member_id, delegation.candidate_id] = delegation.weight
    tree = StateTree.empty()
    for key, value in reversed(entries.items()):
        tree = tree.set(hash_of("state", list(key)), msgpack.packb(value))
    assert STATE.tree.root == tree.root
    assert len(entries) == 2 + 4 + 5 + 4 + 4


def test_genesis_state_has_members_keys_delegations_and_rules() -> None:
    assert dict(STATE.members) == dict.fromkeys(NODE_KEYS, MemberEntry(100))
    assert STATE.keys[SUBMIT_KEY.key_id] == KeyEntry("alba", SUBMIT_KEY.public_key, Role.SUBMIT, 1)
    assert dict(STATE.delegations) == {(name, name): 100 for name in NODE_KEYS}
    assert STATE.candidates["bora"].key_id == NODE_KEYS["bora"].key_id
    assert STATE.rule_set == rule_set_id_of(GENESIS.rules)
    assert genesis_state(GENESIS).tree.root == STATE.tree.root


ranges = st.dictionaries(st.text("123", max_size=2), st.sampled_from(["alba", "bora"]), max_size=8)


@given(ranges, ranges)
def test_what_leads_from_one_state_to_another(before: dict[str, str], after: dict[str, str]) -> None:
    def state_with(held: dict[str, str]) -> State:
        return STATE.changed({("range", prefix): NumberRangeEntry(name, 0, None) for prefix, name in held.items()})

    old, new = state_with(before), state_with(after)
    changes = state_changes(old, new)
    assert old.changed(changes).tree.root == new.tree.root
    assert changes.keys() == {("range", key) for key in {*before, *after} if before.get(key) != after.get(key)}


def test_state_mappings_are_read_only() -> None:
    for state in (STATE, STATE.changed({("member", "zeta"): MemberEntry(1)})):
        for name in ("members", "keys", "candidates", "delegations", "proposals", "struck", "added"):
            with pytest.raises(TypeError, match="does not support item assignment"):
                getattr(state, name)["eve"] = MemberEntry(1)


def test_keys_with_roles() -> None:
    assert STATE.key_with_role(SUBMIT_KEY.key_id, Role.SUBMIT) == STATE.keys[SUBMIT_KEY.key_id]
    assert STATE.key_with_role(SUBMIT_KEY.key_id, Role.NODE) is None
    assert STATE.key_with_role(NODE_KEYS["alba"].key_id, Role.GOVERN) is not None
    assert STATE.key_with_role(bytes(20), Role.NODE) is None


def test_presence_and_absence_are_provable() -> None:
    path = state_path("member", "alba")
    verify_state_proof(STATE.tree.root, path, encode(MemberEntry(100)), STATE.tree.prove(path))
    absent = state_path("member", "zeta")
    verify_state_proof(STATE.tree.root, absent, None, STATE.tree.prove(absent))


def test_paths_of_different_kinds_differ() -> None:
    assert state_path("member", "a") == hash_of("state", ["member", "a"])
    assert (
        len({state_path("member", "a"), state_path("member", b"a"), state_path("membera"), state_path("key", "a")}) == 4
    )


@pytest.mark.parametrize(
    ("index", "value", "where"), [(2, 0, "roles"), (2, 8, "roles"), (3, 3, "standing"), (1, b"", "public_key")]
)
def test_key_entry_with_an_out_of_range_field_is_rejected(index: int, value: object, where: str) -> None:
    fields = plain(STATE.keys[SUBMIT_KEY.key_id])
    fields[index] = value
    with pytest.raises(FieldError) as caught:
        decode(msgpack.packb(fields), KeyEntry)
    assert caught.value.where == where
