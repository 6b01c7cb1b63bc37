"""A receipt is verified with the genesis file alone, and fails if any field is changed."""

import json
from base64 import b64decode, b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.cdr import CallRecord
from ledger.codec import decode
from ledger.errors import InvalidProof, StoreDamaged, StoreError
from ledger.genesis import Genesis, genesis_from_json
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import KeySpace, MemoryStore, Store, WriteBatch
from ledgerd.audit.receipts.receipt import make_receipt, verify_receipt
from ledgerd.carrier.settlement.disputes.evidence import EVIDENCE_BYTES_MAX, EVIDENCE_CALLS_MAX
from tests.ledgerd.audit.chains import make_genesis
from tests.ledgerd.audit.receipts.made_chain import World
from tests.ledgerd.audit.receipts.receipt_changes import (
    LONGEST_NAMES,
    PACKED,
    changed,
    check_every_field,
    others,
    refused,
)
from tests.ledgerd.audit.tamper import Parts

H = 9


@pytest.fixture(scope="module")
def store(data_dir: Path) -> Iterator[Store]:
    opened = LevelStore(data_dir)
    yield opened
    opened.close()


@pytest.fixture(scope="module")
def receipt(store: Store, original: Parts, genesis: Genesis) -> bytes:
    """A record that counts, in a block some way below the final one."""
    return make_receipt(store, genesis, original.body(H)[0].tx_id, 5)


@pytest.fixture(scope="module")
def newest(store: Store, original: Parts, genesis: Genesis) -> bytes:
    """A record of the final block."""
    return make_receipt(store, genesis, original.body(14)[0].tx_id, 2)


def test_valid_receipt_proves_its_record_and_block(receipt: bytes, original: Parts, genesis: Genesis) -> None:
    verdict = verify_receipt(receipt, genesis)
    transaction = original.transaction(H)
    assert verdict.record == decode(transaction.items[5], CallRecord)
    assert (verdict.member_id, verdict.index, verdict.void) == ("alfa", 5, False)
    assert (verdict.tx_id, verdict.height) == (original.body(H)[0].tx_id, H)
    assert verdict.block_id == original.blocks[H - 1].stated_id
    assert verdict.block_ms == genesis.genesis_time_ms + original.header(H).slot * 1000
    assert (verdict.final_height, verdict.set_id, verdict.revealed) == (14, 0, ())
    assert verdict.sentence().endswith("2026-09-21T14:14:08Z, proven final at height 14 by voting set 0; it counts")
    document = json.loads(receipt)
    assert (document["height"], document["block_ms"]) == (H, verdict.block_ms)
    assert (document["personal_data"], document["set_changes"], "revealed" in document) == (0, [], False)
    assert len(b64decode(document["history_path"])) == 4 * 32
    assert document["record"]["sip_code"] == verdict.record.sip_code
    assert [line.split(":")[0] for line in receipt.decode().splitlines()][:2] == ['{"version"', '"personal_data"']


def test_every_record_of_the_chain_has_one(store: Store, original: Parts, genesis: Genesis) -> None:
    for height in range(1, 15):
        for position, item in enumerate(original.body(height)):
            for index, raw in enumerate(original.transaction(height, position).items):
                verdict = verify_receipt(make_receipt(store, genesis, item.tx_id, index), genesis)
                assert (verdict.record, verdict.height) == (decode(raw, CallRecord), height)
                is_void = bool(item.void_bitmap) and bool(item.void_bitmap[0] >> index & 1)
                assert (verdict.void, verdict.final_height) == (is_void, 14)


def test_receipt_from_the_final_block_needs_no_history_path(newest: bytes, genesis: Genesis) -> None:
    verdict = verify_receipt(newest, genesis)
    assert (verdict.height, verdict.final_height) == (14, 14)
    document = json.loads(newest)
    assert (document["header"], document["history_path"]) == (None, "")


def test_receipt_is_refused_with_another_genesis(receipt: bytes) -> None:
    with pytest.raises(InvalidProof) as caught:
        verify_receipt(receipt, make_genesis(name="another"))
    assert caught.value.where == "chain_id"


# -- every field -----------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_any_field_changed_is_refused(receipt: bytes, genesis: Genesis) -> None:
    assert check_every_field(json.loads(receipt), genesis) > 500


def test_any_field_changed_is_refused_of_the_final_block(newest: bytes, genesis: Genesis) -> None:
    assert check_every_field(json.loads(newest), genesis) > 350


@pytest.mark.slow
def test_any_field_changed_is_refused_after_changes_of_the_set() -> None:
    world = World(changes=[("bravo", "echo"), ("alfa", "bravo", "charlie")], pending=("alfa",), blocks=300, entries=8)
    assert verify_receipt(world.receipt(), world.genesis).set_id == 2
    assert check_every_field(json.loads(world.receipt()), world.genesis) > 900


def test_any_field_missing_or_added_is_refused(receipt: bytes, genesis: Genesis) -> None:
    document = json.loads(receipt)
    for name in document:
        assert refused(json.dumps({k: v for k, v in document.items() if k != name}).encode(), genesis) == name
    assert refused(json.dumps({**document, "note": 1}).encode(), genesis) == "note"
    assert refused(receipt.replace(b'"version":3,', b'"version":3,"version":3,', 1), genesis) == "version"


@pytest.mark.parametrize(
    ("path", "where"),
    [
        (("record", "end_ms"), "item_path.root"),
        (("envelope", "created_ms"), "tx_id"),
        (("signature",), "signature"),
        (("key", "roles"), "key.path"),
        (("key", "standing"), "key.path"),
        (("void",), "void"),
        (("void_bitmap",), "tx_path.root"),
        (("tx_index",), "tx_path.root"),
        (("height",), "height"),
        (("block_ms",), "block_ms"),
    ],
)
def test_the_step_that_fails_is_named(path: tuple[str, ...], where: str, receipt: bytes, genesis: Genesis) -> None:
    document = json.loads(receipt)
    here: Any = document
    for step in path:
        here = here[step]
    values = {
        ("void",): 1 - here if path == ("void",) else None,
        ("void_bitmap",): "AQ==",
        ("key", "standing"): "revoked",
    }
    assert refused(changed(document, path, values.get(path, others(here)[0])), genesis) == where


@given(st.binary(max_size=100))
def test_arbitrary_bytes_are_refused(data: bytes) -> None:
    with pytest.raises(InvalidProof):
        verify_receipt(data, SMALL.genesis)


@given(st.recursive(st.none() | st.integers() | st.text(max_size=4), lambda c: st.lists(c, max_size=3)))
def test_arbitrary_json_is_refused(value: Any) -> None:
    with pytest.raises(InvalidProof):
        verify_receipt(json.dumps(value).encode(), SMALL.genesis)


@given(st.sampled_from(sorted(PACKED - {"path", "set_changes"})), st.binary(max_size=200))
def test_arbitrary_packed_bytes_are_refused(name: str, data: bytes) -> None:
    document = json.loads(SMALL_RECEIPT)
    if data != b64decode(document[name]):
        # A bitmap is part of a leaf: whether it fits is seen once the leaf is known to be the block's.
        where = "tx_path" if name == "void_bitmap" else name
        data = json.dumps({**document, name: b64encode(data).decode()}).encode()
        assert refused(data, SMALL.genesis).startswith(where)


SMALL = World(entries=4, blocks=30)
SMALL_RECEIPT = SMALL.receipt()


# -- size ------------------------------------------------------------------------------------------------------------

LARGE = {
    "entries": 5_000,
    "blocks": 1 << 24,
    "items": 1_000,
    "index": 999,
    "voids": 700,
    "transactions": 1_000,
    "position": 777,
    "mos_count": 8,
}


@pytest.mark.parametrize(("producers", "change_bytes_max"), [(4, 4 << 10), (7, 4 << 10), (21, 10 << 10)])
def test_receipt_size_is_bounded(producers: int, change_bytes_max: int) -> None:
    """Each change replaces every producer; the last one is under way in the final block."""
    sets = [LONGEST_NAMES[:producers], LONGEST_NAMES[21 : 21 + producers]]
    for changes in range(3):
        world = World(
            names=sets[0], seats=producers, changes=[sets[1 - number % 2] for number in range(changes)], **LARGE
        )
        data = world.receipt()
        assert verify_receipt(data, world.genesis).set_id == changes
        assert len(data) <= (8 << 10) + changes * change_bytes_max
        world.pending = sets[1 - changes % 2]
        assert len(world.receipt()) <= (8 << 10) + (changes + 1) * change_bytes_max


def test_evidence_of_21_producers_reaches_its_limit_after_about_70_changes() -> None:
    """As docs/settle/disputes.md says. Each change replaces one producer, and each call has two receipts."""
    names = [f"carrier-{number}" for number in range(22)]
    sets = [names[:21], names[1:]]

    def receipts_bytes(changes: int) -> int:
        world = World(names=sets[0], seats=21, changes=[sets[1 - number % 2] for number in range(changes)])
        return 2 * EVIDENCE_CALLS_MAX * len(json.dumps(world.receipt().decode()))

    assert receipts_bytes(65) < EVIDENCE_BYTES_MAX < receipts_bytes(75)


# -- vectors ---------------------------------------------------------------------------------------------------------

VECTORS = json.loads((Path(__file__).parents[3] / "vectors" / "receipts.json").read_text())


@pytest.mark.parametrize("case", VECTORS["receipts"], ids=lambda case: case["name"])
def test_published_receipts_verify_as_expected(case: dict[str, Any]) -> None:
    genesis = genesis_from_json(VECTORS["genesis"][case["genesis"]].encode(), where="genesis")
    found = verify_receipt(case["file"].encode(), genesis).to_json()
    expected = case["expected"]
    revealed = [{"name": one["name"], "value_hex": one["value"]} for one in found["revealed"]]
    assert {**{name: found[name] for name in expected}, "revealed": revealed} == expected


# -- making ----------------------------------------------------------------------------------------------------------


def test_receipt_for_an_unknown_transaction_or_record_is_refused(
    store: Store, original: Parts, genesis: Genesis
) -> None:
    with pytest.raises(StoreError, match="not final on this node"):
        make_receipt(store, genesis, bytes(32), 0)
    with pytest.raises(StoreError, match="no such record"):
        make_receipt(store, genesis, original.body(H)[0].tx_id, 7)
    with pytest.raises(StoreError, match="no such record"):
        make_receipt(store, genesis, original.body(H)[0].tx_id, -1)


def test_making_a_receipt_reports_a_damaged_store(genesis: Genesis) -> None:
    store = MemoryStore()
    store.write(WriteBatch(puts=[(KeySpace.LOCATION.value + bytes(32), (4).to_bytes(8))]))
    with pytest.raises(StoreDamaged, match="height 4"):
        make_receipt(store, genesis, bytes(32), 0)
