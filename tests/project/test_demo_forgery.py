"""The demo's forger changes one answered call, whatever else the store holds."""

from contextlib import closing
from itertools import permutations

import pytest
from demos.demo.forgery import forge_record
from msgspec.structs import asdict

from ledger.cdr import LinkedRecord
from ledger.codec import decode, encode
from ledger.state.governance_payloads import Approval
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import WriteBatch
from ledger.transaction import Kind, Transaction, make_transaction
from tests.ledger.ledger_samples import CHAIN_ID, MINUTE_MS, NOW_MS, SUBMIT_KEY, make_record, sign_records

UNANSWERED = make_record(1, answer_ms=0, sip_code=486)
ANSWERED = make_record(2)
LONGER = make_record(2, answer_ms=ANSWERED.answer_ms - MINUTE_MS)
TRANSACTIONS = {
    "vote": make_transaction(
        [encode(Approval(bytes(32)))],
        key=SUBMIT_KEY,
        member_id="alba",
        chain_id=CHAIN_ID,
        created_ms=NOW_MS,
        expires_ms=NOW_MS + MINUTE_MS,
        kind=Kind.APPROVE,
    ),
    "unanswered": sign_records([UNANSWERED]),
    "answered": sign_records([UNANSWERED, ANSWERED]),
}


@pytest.mark.parametrize("order", list(permutations(TRANSACTIONS)), ids="-".join)
def test_only_the_answered_call_is_forged_in_any_order_of_transactions(tmp_path, order):
    """The store is ordered by transaction ID, which differs in each run of the demo."""
    ids = {name: bytes([position]) * 32 for position, name in enumerate(order, 1)}
    with closing(LevelStore(tmp_path / "data")) as store:
        store.write(WriteBatch(bodies=[(ids[name], encode(TRANSACTIONS[name])) for name in order]))

    message = forge_record(tmp_path / "data")

    with closing(LevelStore(tmp_path / "data")) as store:
        items = {name: decode(store.body(tx_id), Transaction).items for name, tx_id in ids.items()}
    assert items == {
        "vote": TRANSACTIONS["vote"].items,
        "unanswered": [encode(UNANSWERED)],
        "answered": [encode(UNANSWERED), encode(LONGER)],
    }
    assert message.startswith(f"record {ids['answered'].hex()[:16]}.../1 ")


def test_a_record_with_a_link_is_forged_too(tmp_path):
    def linked(record):
        return LinkedRecord(**asdict(record) | {"version": 2, "link": bytes(40)})

    with closing(LevelStore(tmp_path / "data")) as store:
        store.write(WriteBatch(bodies=[(bytes(32), encode(sign_records([linked(ANSWERED)])))]))

    forge_record(tmp_path / "data")

    with closing(LevelStore(tmp_path / "data")) as store:
        assert decode(store.body(bytes(32)), Transaction).items == [encode(linked(LONGER))]
