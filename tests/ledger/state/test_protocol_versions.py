"""Additions to the protocol are accepted from their version on, and never by a chain of version 1."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

import msgspec
import pytest

from ledger import state_entries
from ledger.cdr import (
    CallRecord,
    LinkedRecord,
    Service,
    StreamRecord,
    StreamRecordService,
    read_record,
    read_records,
    record_type_of_json,
)
from ledger.codec import Count, MemberId, Wire, encode
from ledger.errors import EncodingError, InvalidTransaction, UnusableTransaction
from ledger.genesis import Role, rule_set_id_of
from ledger.state import protocol_versions, state
from ledger.state.protocol_versions import (
    AddedKind,
    TransactionContext,
    apply_non_record_payload,
    read_payload,
)
from ledger.state.state import State, changed_entry_rows, genesis_state, state_changes, state_from_rows, state_path
from ledger.state.validation import CheckedTransaction, check_transaction
from ledger.state_entries import ProtocolEntry
from ledger.streaming_session import AudioCodec, DeliveryMethod, LiveOrOnDemand, ScreenClass, Stream
from ledger.transaction import Kind, make_transaction
from tests.ledger.ledger_samples import (
    CHAIN_ID,
    GENESIS,
    NODE_KEYS,
    NOW_MS,
    STATE,
    NoRules,
    make_record,
    sign_records,
)

SECOND = genesis_state(msgspec.structs.replace(GENESIS, version=2))
"""The state of a chain that was founded at version 2."""


class Range(Wire, frozen=True):
    """A sample of what a later version may add: who serves some numbers."""

    prefix: MemberId


def _check(payload: Range) -> None:
    if payload.prefix == "0":
        raise InvalidTransaction("no prefix", where="prefix")


def _apply(before: State, payload: Range, place: TransactionContext) -> State:
    if payload.prefix in before.entries_of("range"):
        raise UnusableTransaction("served already", where="prefix")
    return before.changed({("range", payload.prefix): place.height})


@pytest.fixture
def with_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let version 2 have the samples."""
    entries: Mapping[str, Any] = MappingProxyType({**state_entries.ADDED_ENTRIES, "range": Count})
    monkeypatch.setattr(state, "ADDED_ENTRIES", entries)
    kind = AddedKind(2, Range, Role.GOVERN, _check, _apply)
    monkeypatch.setattr(protocol_versions, "ADDED_KINDS", MappingProxyType({Kind.AMEND: kind}))


def _checked(version: int, payload: Range) -> CheckedTransaction:
    key = NODE_KEYS["bora"]
    rules = NoRules()
    rules.version = version
    tx = make_transaction(
        [encode(payload)],
        key=key,
        member_id="bora",
        chain_id=CHAIN_ID,
        created_ms=NOW_MS,
        expires_ms=NOW_MS + 1,
        kind=Kind.AMEND,
    )
    return check_transaction(encode(tx), chain_id=CHAIN_ID, key_of=STATE.keys.get, rules=rules)


def test_protocol_entry_is_in_the_state_tree_only_after_version_1() -> None:
    assert STATE.protocol == ProtocolEntry(1, 0, 0)
    assert SECOND.protocol == ProtocolEntry(2, 0, 0)
    assert SECOND.tree.root == STATE.tree.set(state_path("protocol"), encode([2, 0, 0])).root
    assert SECOND.rule_set == STATE.rule_set == rule_set_id_of(GENESIS.rules)


@pytest.mark.usefixtures("with_ranges")
def test_an_added_kind_is_taken_from_its_version_on() -> None:
    tx = _checked(2, Range("44"))
    assert tx.payload == Range("44")
    with pytest.raises(InvalidTransaction, match="not enabled") as caught:
        _checked(1, Range("44"))
    assert "amend" not in caught.value.expected
    with pytest.raises(InvalidTransaction, match="no prefix"):
        _checked(2, Range("0"))
    with pytest.raises(InvalidTransaction, match="one item"):
        read_payload(Kind.AMEND, [encode(Range("44"))] * 2, CHAIN_ID, version=2)


@pytest.mark.usefixtures("with_ranges")
def test_an_added_entry_is_in_the_tree_and_comes_back_from_its_rows() -> None:
    place = TransactionContext("bora", bytes(32), 7, NOW_MS, CHAIN_ID)
    after = apply_non_record_payload(SECOND, Kind.AMEND, Range("44"), place)
    assert after.entries_of("range") == {"44": 7}
    assert after.tree.root == SECOND.tree.set(state_path("range", "44"), encode(7)).root
    assert state_changes(SECOND, after) == {("range", "44"): 7}
    rows = [
        (key, value) for key, value in changed_entry_rows(state_changes(state.EMPTY_STATE, after)) if value is not None
    ]
    assert state_from_rows(rows, after.tree.root).added == after.added
    with pytest.raises(UnusableTransaction, match="served already"):
        apply_non_record_payload(after, Kind.AMEND, Range("44"), place)
    without = after.changed({("range", "44"): None})
    assert (without.added, without.tree.root) == (SECOND.added, SECOND.tree.root)


def test_record_with_appended_fields_is_read_from_protocol_2_on() -> None:
    plain = make_record(1)
    linked = LinkedRecord(2, *[getattr(plain, name) for name in CallRecord.__struct_fields__[1:]], bytes(range(40)))
    assert LinkedRecord.__struct_fields__ == (*CallRecord.__struct_fields__, "link")
    assert len(encode(linked)) - len(encode(plain)) == 42
    items = [encode(record) for record in (plain, linked, plain)]
    assert read_records(items, 2) == [plain, linked, plain]
    assert read_records(items[1:2], 2) == [linked]
    with pytest.raises(EncodingError) as caught:
        read_records(items, 1, where="items")
    assert caught.value.where == "items[1].version"
    with pytest.raises(EncodingError) as caught:
        read_records([*items, encode([*msgspec.to_builtins(linked, builtin_types=[bytes]), 5])], 2)
    assert caught.value.where == "[3].LinkedRecord"
    assert read_record(items[1]) == linked


def test_a_record_of_a_stream_is_read_from_protocol_2_on() -> None:
    plain = make_record(1)
    fields = {name: getattr(plain, name) for name in CallRecord.__struct_fields__}
    stream = Stream(
        LiveOrOnDemand.LIVE,
        DeliveryMethod.REAL_TIME,
        ScreenClass.UNKNOWN,
        0,
        0,
        59_000,
        [],
        None,
        AudioCodec.OPUS,
        64,
        *[None] * 4,
    )
    record = StreamRecord(**fields | {"version": 3, "service": StreamRecordService.STREAMING}, stream=stream)
    assert StreamRecord.__struct_fields__ == (*CallRecord.__struct_fields__, "stream")
    items = [encode(one) for one in (plain, record)]
    assert read_records(items, 2) == [plain, record]
    with pytest.raises(EncodingError) as caught:
        read_records(items, 1, where="items")
    assert caught.value.where == "items[1].version"
    with pytest.raises(EncodingError) as caught:
        read_record(encode(msgspec.structs.replace(record, service=Service.VOICE)))
    assert caught.value.where == "service"


def test_the_type_of_a_record_in_json() -> None:
    assert [record_type_of_json({"version": 2}, version) for version in (1, 2)] == [CallRecord, LinkedRecord]
    assert [record_type_of_json({"version": 3}, version) for version in (1, 2)] == [CallRecord, StreamRecord]
    for version in (None, 1, True, "2", -1, 900):
        assert record_type_of_json({"version": version}) is CallRecord
    assert record_type_of_json(None) is record_type_of_json([]) is record_type_of_json({}) is CallRecord


def test_transaction_with_an_unsupported_record_version_is_rejected() -> None:
    tx = sign_records([make_record(1)])
    newer = b"".join([tx.items[0][:3], b"\x02", tx.items[0][4:]])
    forged = make_transaction(
        [newer],
        key=NODE_KEYS["bora"],
        member_id="bora",
        chain_id=CHAIN_ID,
        created_ms=NOW_MS,
        expires_ms=NOW_MS + 1,
    )
    keys = {key: msgspec.structs.replace(entry, roles=7) for key, entry in STATE.keys.items()}
    with pytest.raises(EncodingError) as caught:
        check_transaction(encode(forged), chain_id=CHAIN_ID, key_of=keys.get, rules=NoRules())
    assert caught.value.where == "items[0].version"
