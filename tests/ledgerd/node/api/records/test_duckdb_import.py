"""The rows of the table of records: compiled and uncompiled, they are the same."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.block import BodyItem, void_bitmap
from ledger.cdr import QualityMethod
from ledger.codec import encode
from ledger.errors import StoreDamaged
from ledger.rules.user_records import USER_RECORD_PREFIX
from ledger.transaction import Kind
from ledgerd.node.api.records import duckdb_import
from ledgerd.node.api.records.duckdb_import import encode_rows
from tests.ledger.compiled.kit import needs_compiled
from tests.ledger.record_samples import good_record
from tests.ledger.rules.kit import sign_items
from tests.ledgerd.audit.reference.records import vector_records

VECTORS = [encode(record) for record in vector_records()]
"""Calls with and without a partner reference, and streams."""
METHODS = st.sampled_from([None, *QualityMethod])


@needs_compiled
@settings(max_examples=40, deadline=None)
@given(st.randoms(use_true_random=True), METHODS)
def test_the_compiled_module_makes_the_same_rows(random: Random, method: QualityMethod | None) -> None:
    transactions, items = [], []
    for number in range(random.randint(1, 6)):
        records = [random.choice([encode(good_record(random, method)), random.choice(VECTORS)]) for _ in range(3)]
        users = replace(good_record(random), call_commitment=USER_RECORD_PREFIX * 2, energy=None)
        records = random.sample([*records, encode(users)], random.randint(1, 4))
        member_id = random.choice(["alba", "null", "x" * 31, "x" * 32])
        transactions.append(
            encode(sign_items(records, member_id=member_id, kind=random.choice([Kind.RECORDS] * 9 + [Kind.KEY])))
        )
        voids = {index for index in range(len(records)) if random.random() < 0.3}
        items.append(BodyItem(bytes([number]) * 32, void_bitmap(voids, len(records))))
    compiled = b"".join(encode_rows(7, items, transactions))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(duckdb_import, "load_compiled", lambda _name: None)
        assert b"".join(encode_rows(7, items, transactions)).replace(b'"', b"") == compiled.replace(b'"', b"")


@needs_compiled
def test_usual_calls_are_left_to_the_compiled_module(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise nothing would differ, and nothing be gained."""
    monkeypatch.setattr(duckdb_import, "add_rows", None)
    raws = [encode(sign_items([encode(good_record(Random(seed)))])) for seed in range(50)]
    rows = b"".join(encode_rows(1, [BodyItem(bytes(32), b"")] * 50, raws))
    assert [line.split(b",")[0] for line in rows.splitlines()] == [b"%d" % ((1 << 20) + n) for n in range(50)]


def test_a_missing_or_damaged_transaction_is_named() -> None:
    raw = encode(sign_items([encode(good_record(Random(1)))]))
    for bad in (None, raw[:-1], encode(sign_items([b"\xc1"]))):
        with pytest.raises(StoreDamaged, match="02020202"):
            list(encode_rows(1, [BodyItem(b"\1" * 32, b""), BodyItem(b"\2" * 32, b"")], [raw, bad]))
