"""What a member signs when it sends an offer."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from ledger.codec import Wire, encode
from ledger.crypto import PrivateKey, is_valid_signature
from ledger.errors import ConfigError, LedgerError
from ledger.readable_json import to_readable
from ledger.state.agreements import EncryptedMessage, offer_digest
from ledger.state_entries import DisputeRules, MailboxEntry, MemberEntry, OverdueOutcome, ProtocolEntry
from ledger.transaction import Kind, make_transaction
from ledgerd.carrier.billing.formats.price_lists import ConditionalPriceRow, PriceConditions
from ledgerd.carrier.settlement.messages.agreement_terms import Rounding, Terms
from ledgerd.carrier.settlement.messages.encrypted_messages import decrypt_message, recover_message_key
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.governance.governance import TransactionProgress, TransactionSubmitter
from ledgerd.remote import ApiFault

CHAIN_ID = b"\x11" * 32
BOX = PrivateKey.from_seed(b"mailbox bora")
TERMS = Terms(1, bytes(32), "EUR", [None, None], 1_000, 60_000, 4, 2, Rounding.HALF_UP, 30)


class FakeSigner:
    """Signs for ``alba``, and has a node with a state for whoever asks."""

    member_id, chain_id = "alba", CHAIN_ID
    sign_value = TransactionSubmitter.sign_value

    def __init__(self, state: dict[str, Wire]) -> None:
        self.key = PrivateKey.from_seed(b"govern alba")
        self.state, self.clients = state, [self]
        self.signed: list[tuple[Kind, Any]] = []

    def post(self, _path: str, _body: bytes, *, content_type: str) -> Any:
        raise ApiFault("no such route", status=404)

    def get(self, path: str) -> Any:
        if path == "/v1/members":
            return {"members": [{"member_id": name} for name in ("alba", "bora")]}
        entry = self.state.get(path.removeprefix("/v1/state?key="))
        return {"value": None if entry is None else to_readable(entry)}

    def sign(self, kind: Kind, payload: Wire, *, lifetime_ms: int) -> Wire:
        assert lifetime_ms > 0
        self.signed.append((kind, payload))
        return make_transaction(
            [encode(payload)], key=self.key, member_id="alba", chain_id=CHAIN_ID, created_ms=1, expires_ms=2, kind=kind
        )

    def submit(self, _raw: bytes) -> None:
        """Take it."""

    def wait_until_final(self, _client: None, _transaction: Wire, *, timeout_s: float) -> SimpleNamespace:
        assert timeout_s > 0
        return SimpleNamespace(state="final")


def test_offer_is_bound_to_the_current_holder_of_the_member_name(tmp_path: Path) -> None:
    """Who was admitted under it at another height cannot accept it."""
    signer = FakeSigner({"member/bora": MemberEntry(50, 40), "mailbox/bora": MailboxEntry(BOX.public_key)})
    alba = SettlementClient(
        cast("TransactionSubmitter", signer), cast("TransactionSubmitter", signer), tmp_path / "settle", b"s" * 32
    )
    offer = alba.offer_agreement(
        "bora", TERMS, [], first_day=20_000, days=3, disputes=DisputeRules(30, OverdueOutcome.DROPPED, None)
    )
    (letter,) = [payload for _, payload in signer.signed if isinstance(payload, EncryptedMessage)]
    offered = decrypt_message(letter.sealed, recover_message_key(letter, BOX, chain_id=CHAIN_ID, sender="alba")).offered
    assert offered is not None
    assert offered.offer == offer
    signed_for = [
        height
        for height in (0, 39, 40)
        if is_valid_signature(
            signer.key.public_key,
            offer_digest(CHAIN_ID, "alba", "bora", offer, cleared_height=height),
            offered.consent.signature,
        )
    ]
    assert signed_for == [40]


def test_prices_that_depend_on_the_call_need_version_3(tmp_path: Path) -> None:
    """Earlier records do not have the caller's origin."""
    row = ConditionalPriceRow("44", 0, None, 1, 0, 1, 1, "UK", 1, 0, "inside")
    deck = ([row], PriceConditions(["33"], "UTC", []))
    state: dict[str, Wire] = {"member/bora": MemberEntry(50, 40), "mailbox/bora": MailboxEntry(BOX.public_key)}
    signer = FakeSigner(state | {"protocol": ProtocolEntry(2, 1, 1)})
    alba = SettlementClient(
        cast("TransactionSubmitter", signer), cast("TransactionSubmitter", signer), tmp_path / "settle", b"s" * 32
    )
    rules = DisputeRules(30, OverdueOutcome.DROPPED, None)
    with pytest.raises(ConfigError, match="newer protocol version"):
        alba.offer_agreement("bora", TERMS, [deck], first_day=20_000, days=3, disputes=rules)
    assert signer.signed == []
    signer.state["protocol"] = ProtocolEntry(3, 2, 2)
    alba.offer_agreement("bora", TERMS, [deck], first_day=20_000, days=3, disputes=rules)
    assert [kind for kind, _ in signer.signed] == [Kind.MAILBOX, Kind.LETTER, Kind.LETTER]


def test_a_timeout_names_the_transaction_id(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake = FakeSigner({"member/bora": MemberEntry(50, 40), "mailbox/bora": MailboxEntry(BOX.public_key)})
    monkeypatch.setattr(fake, "wait_until_final", lambda *_, **__: TransactionProgress("stored", None))
    signer = cast("TransactionSubmitter", fake)
    alba = SettlementClient(signer, signer, tmp_path / "settle", b"s" * 32)
    rules = DisputeRules(30, OverdueOutcome.DROPPED, None)
    with pytest.raises(LedgerError, match=r"ledgerctl show tx [0-9a-f]{64}\b"):
        alba.offer_agreement("bora", TERMS, [], first_day=20_000, days=3, disputes=rules)
