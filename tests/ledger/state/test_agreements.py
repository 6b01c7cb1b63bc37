"""Blocks limit the number, size and senders of encrypted messages and agreements."""

from itertools import pairwise
from typing import Any

import msgspec
import pytest

from consensus.election import founding_state
from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.errors import FieldError, InvalidTransaction, UnusableTransaction
from ledger.state.agreements import (
    LETTER_BYTES_MAX,
    LETTERS_PER_BLOCK_MAX,
    LETTERS_PER_MEMBER_MAX,
    EncryptedMessage,
    Mailbox,
)
from ledger.state.governance_payloads import Delegations
from ledger.state.record_index import RecordIndex, RecordsOnBranch
from ledger.state.state import State, state_changes
from ledger.state.transition import BodyBuilder
from ledger.state.validation import CheckedTransaction, check_transaction
from ledger.state_entries import KeyEntry, KeyStatus, MailboxEntry, MemberEntry
from ledger.storage.store import MemoryStore
from ledger.transaction import Kind, make_transaction
from tests.ledger.ledger_samples import CHAIN_ID, GENESIS, NOW_MS, NoRules

NAMES = [f"m{number}" for number in range(LETTERS_PER_BLOCK_MAX // LETTERS_PER_MEMBER_MAX + 1)]
KEYS = {name: PrivateKey.from_seed(name.encode()) for name in NAMES}
BOXES = {name: PrivateKey.from_seed(f"mailbox {name}".encode()).public_key for name in NAMES}


def _with_mailboxes() -> State:
    changes: dict[Any, Any] = {}
    for name, key in KEYS.items():
        changes["member", name] = MemberEntry(1)
        changes["key", key.key_id] = KeyEntry(name, key.public_key, 7, KeyStatus.ACTIVE)
        changes["mailbox", name] = MailboxEntry(BOXES[name])
    return founding_state(msgspec.structs.replace(GENESIS, version=2)).changed(changes)


STATE = _with_mailboxes()


def signed(member: str, kind: Kind, payload: Any, *, number: int = 0, version: int = 2) -> CheckedTransaction:
    """Return a checked transaction; ``number`` tells those of one payload apart."""
    rules = NoRules()
    rules.version = version
    transaction = make_transaction(
        [encode(payload)],
        key=KEYS[member],
        member_id=member,
        chain_id=CHAIN_ID,
        created_ms=NOW_MS - 1_000 + number,
        expires_ms=NOW_MS + 60_000,
        kind=kind,
    )
    return check_transaction(encode(transaction), chain_id=CHAIN_ID, key_of=STATE.keys.get, rules=rules)


def letter(by: str, to: str, *, size: int = 100, number: int = 0) -> CheckedTransaction:
    return signed(by, Kind.LETTER, EncryptedMessage(to, BOXES[by], BOXES[to], bytes(size)), number=number)


def new_block() -> BodyBuilder:
    return BodyBuilder(STATE, 4, NOW_MS, RecordsOnBranch(RecordIndex(MemoryStore()), []), lambda _: [])


def test_checked_message_drops_its_ciphertext_and_size_is_limited() -> None:
    long = letter("m0", "m1", size=LETTER_BYTES_MAX)
    assert long.payload == EncryptedMessage("m1", BOXES["m0"], BOXES["m1"], b"")
    assert long.size > LETTER_BYTES_MAX
    with pytest.raises(FieldError) as caught:
        letter("m0", "m1", size=LETTER_BYTES_MAX + 1)
    assert caught.value.where == "sealed"


def test_messages_leave_room_for_governance() -> None:
    """Encrypted messages are limited per member and per block, so that governance transactions still fit."""
    block = new_block()
    for by, to in pairwise(NAMES):
        for number in range(LETTERS_PER_MEMBER_MAX):
            tx = letter(by, to, number=number)
            assert block.fits(tx)
            block.add(tx)
        assert not block.fits(letter(by, to, number=99))
        assert block.fits(signed(by, Kind.DELEGATE, Delegations([])))
    assert len(block.body) == LETTERS_PER_BLOCK_MAX
    assert not block.fits(letter(NAMES[-1], "m0"))
    assert {name[0] for name in state_changes(STATE, block.state)} <= {"horizon", "spent"}


def test_message_its_recipient_cannot_decrypt_is_in_no_block() -> None:
    block = new_block()
    block.add(signed("m1", Kind.MAILBOX, Mailbox(KEYS["m1"].public_key)))
    with pytest.raises(UnusableTransaction, match="the key is not this member's current mailbox key") as caught:
        block.add(letter("m0", "m1"))
    assert caught.value.where == "addressee_key"


@pytest.mark.parametrize("kind", [Kind.MAILBOX, Kind.LETTER, Kind.AGREEMENT])
def test_agreement_transactions_are_rejected_on_version_1(kind: Kind) -> None:
    with pytest.raises(InvalidTransaction, match="this transaction kind is not enabled on this chain"):
        signed("m0", kind, Mailbox(None), version=1)
