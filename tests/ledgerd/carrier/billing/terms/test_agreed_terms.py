"""Selecting the terms that apply to calls, and the messages when they are unavailable."""

from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec.structs import replace

from ledger.partner_references import ReferenceSecret
from ledger.state.agreements import Offer
from ledger.state.decision import KeySignature
from ledger.state_entries import AgreementEntry, DisputeRules, OverdueOutcome
from ledgerd.carrier.billing.formats.price_lists import PriceRow, price_list_digest
from ledgerd.carrier.billing.terms.agreed_terms import AgreedTerms
from ledgerd.carrier.settlement.agreements.terms_reader import read_agreed_terms, update_keys_and_read_terms
from ledgerd.carrier.settlement.messages.agreement_terms import Rounding, Terms, terms_digest
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedOffer
from ledgerd.carrier.settlement.messages.encrypted_messages import OfferWithTerms
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient

OURS = [PriceRow("44", 0, None, 1, 0, 1, 1, "ours")]
THEIRS = [PriceRow("3312", 0, None, 2, 0, 1, 1, "theirs")]
RULES = DisputeRules(30, OverdueOutcome.DROPPED, None)
PINS = [price_list_digest(OURS), price_list_digest(THEIRS)]
TERMS = Terms(1, bytes(32), "EUR", [*PINS], 1_000, 60_000, 4, 2, Rounding.HALF_UP, 30)
PRICES = {PINS[0].digest: OURS, PINS[1].digest: THEIRS}
LINK = ReferenceSecret("bora", 1, 20_000, None, bytes(32))


class FakeClient:
    """What a node and the letters tell ``alba``."""

    member_id = "alba"

    def __init__(self, agreed: Terms, *sent: Terms, prices: dict[bytes, list[PriceRow]], number: int = 1) -> None:
        self._entry = AgreementEntry(number, 20_000, None, terms_digest(agreed), [bytes(33)] * 2, RULES)
        signed = KeySignature(bytes(20), bytes(64))
        offers = [OfferWithTerms(Offer(1, 20_000, terms_digest(one), bytes(33), 1, RULES), signed, one) for one in sent]
        self._mail = Correspondence([ReceivedOffer("alba", 1, one) for one in offers], prices, 2)

    def partners(self) -> set[str]:
        return {"bora"}

    def agreement_with(self, _other: str) -> AgreementEntry:
        return self._entry

    def correspondence(self, _other: str) -> Correspondence:
        return self._mail


def gathered(told: Any, *links: ReferenceSecret) -> AgreedTerms:
    return read_agreed_terms(cast("SettlementClient", told), links or [LINK])


@pytest.mark.parametrize(("key_reads", "problems"), [([[], [LINK]], 0), ([[], []], 1), ([[LINK]], 0)])
def test_keys_are_reported_missing_only_if_they_cannot_be_derived(key_reads, problems):
    client = FakeClient(TERMS, TERMS, prices=PRICES)
    client.update_reference_keys_with = client.agreement_with
    client.signer = SimpleNamespace(get=lambda _: {"first_height": 1})
    client.key_store = SimpleNamespace(read_reference_keys=iter(key_reads).__next__)
    links, agreed = update_keys_and_read_terms(client, [])
    assert (links, len(agreed.problems)) == (key_reads[-1], problems)


@pytest.mark.parametrize(("offers", "first_height", "problems"), [([], 1, 1), ([], 2_049, 2), ([TERMS], 2_049, 0)])
def test_missing_terms_on_a_node_from_a_snapshot_ask_for_a_backfill(offers, first_height, problems) -> None:
    client = FakeClient(TERMS, *offers, prices=PRICES)
    client.update_reference_keys_with = client.agreement_with
    client.key_store = SimpleNamespace(read_reference_keys=lambda: [LINK])
    client.signer = SimpleNamespace(get={"/v1/status": {"first_height": first_height}}.get)
    _, agreed = update_keys_and_read_terms(client, [])
    assert len(agreed.problems) == problems
    assert all('block 2,049; restart it with initial_sync = "backfill"' in text for text in agreed.problems[1:])


def test_each_direction_has_its_prices() -> None:
    other = replace(TERMS, salt=b"1" * 32)
    found = gathered(FakeClient(TERMS, other, TERMS, prices=PRICES))
    assert found.problems == []
    (terms,) = found.terms
    assert (terms.ours, terms.theirs, terms.digits) == (OURS, THEIRS, 4)
    assert (terms.currency, terms.talk_tolerance_ms, terms.clock_tolerance_ms) == ("EUR", 1_000, 60_000)


@pytest.mark.parametrize(
    ("told", "said"),
    [
        (
            FakeClient(TERMS, prices=PRICES),
            "the message containing the agreed terms is missing; 2 messages cannot be read",
        ),
        (
            FakeClient(TERMS, replace(TERMS, currency="USD"), prices=PRICES),
            "the message containing the agreed terms is missing",
        ),
        (FakeClient(TERMS, TERMS, prices={}), "not all rates have been received"),
        (
            FakeClient(replace(TERMS, call_places=6), replace(TERMS, call_places=6), prices=PRICES),
            "with 6 decimal places",
        ),
        (FakeClient(TERMS, TERMS, prices=PRICES, number=2), "agreement 2 with bora: the link keys are missing"),
    ],
    ids=["unread", "not alike", "no prices", "decimals", "no links"],
)
def test_missing_terms_are_reported(told: FakeClient, said: str) -> None:
    found = gathered(told)
    assert len(found.problems) == 1
    assert said in found.problems[0]
