"""Offers between two carriers on a chain in memory: what each of them sees, and which offers can be accepted."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from hashlib import sha256

import pytest

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.terms.entered_terms import parse_day
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.settlement.agreements.browser_key import SignatureRelay
from ledgerd.carrier.settlement.agreements.offers import decline_offer, record_step
from ledgerd.carrier.settlement.agreements.proposal import draft_offer, send_offer
from ledgerd.carrier.settlement.agreements.views import describe_draft, describe_offer, export_deck, list_agreements
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, at


@pytest.fixture
def carriers(tmp_path):
    carriers = Carriers(tmp_path, at(1))
    carriers.beta.client.publish_mailbox_key()
    yield carriers
    carriers.close()


@pytest.fixture
def deck(tmp_path):
    path = tmp_path / "deck.csv"
    path.write_text('prefix,destination,rate,increment\n44,"=HYPERLINK(""x"")",0.0042,30/6\n33,France,0.02,1/1\n')
    return path


def draft(deck, **terms):
    return draft_offer("alpha", "beta", ProposedTerms(currency="EUR", **terms), prices=deck, their_prices=None)


def states(carrier):
    (partner,) = list_agreements(carrier.client)
    return [offer.state for offer in reversed(partner.offers)]


@pytest.mark.slow
def test_both_carriers_see_the_same_state_of_every_offer(carriers, deck):
    alpha, beta = carriers.alpha.client, carriers.beta.client
    terms = draft(deck)
    offers = [
        send_offer(alpha, replace(each, valid_days=days)).terms.hex()
        for each, days in ((terms, 1), (draft(deck), 9), (draft(deck), 9), (draft(deck), 9))
    ]
    carriers.chain.now_ms += DAY_MS
    decline_offer(beta, "alpha", offers[1], comment="Too high, see ticket 20270104", actor="billing")
    # Only the recipient can decline.
    record_step(alpha, "beta", bytes.fromhex(offers[2]), "decline", actor="")
    assert states(carriers.alpha) == states(carriers.beta) == ["expired", "declined", "open", "open"]
    (step,) = describe_offer(alpha, "beta", offers[1]).offer.steps
    assert (step.member, step.actor, step.words) == ("beta", "billing", "Too high, see ticket 20270104")
    for closed in offers[:2]:
        with pytest.raises(ConfigError, match="no such offer"):
            beta.accept_offer("alpha", closed)

    beta.accept_offer("alpha", offers[2])
    assert states(carriers.alpha) == states(carriers.beta) == ["void", "declined", "agreed", "void"]
    beta.accept_offer("alpha", send_offer(alpha, draft(deck)).terms.hex())
    assert states(carriers.alpha) == ["earlier", "declined", "earlier", "earlier", "agreed"]


def test_the_partner_sees_what_the_preview_showed(carriers, deck):
    offer = draft(deck, cycle="week", call_rounding="2-up", dispute_threshold_percent="1.5%", notice_days=0)
    preview = describe_draft(carriers.alpha.client, offer)
    offer_id = send_offer(carriers.alpha.client, offer).terms.hex()
    received = describe_offer(carriers.beta.client, "alpha", offer_id)
    assert (received.terms, received.decks, received.problem) == (preview.terms, preview.decks, "")
    assert (received.terms.cycle, received.terms.dispute_threshold_percent) == ("week", "1.5")
    assert [(rate.prefix, rate.price.rate) for rate in received.decks[0].rates] == [("33", "0.0200"), ("44", "0.0042")]
    exported = export_deck(carriers.beta.client, "alpha", offer_id, "alpha").decode()
    assert '44,"\'=HYPERLINK(""x"")",0.00420000,0.00000000,30,6' in exported
    assert export_deck(carriers.beta.client, "alpha", offer_id, "beta") is None


def test_preview_notes_do_not_mention_command_line_options(carriers, deck):
    deck.write_text("prefix,peak rate,off-peak rate,weekend rate\n44,0.03,0.02,0.01\n")
    offer = draft(deck)
    preview = describe_draft(carriers.alpha.client, offer)
    assert "--holiday" in str(offer.notes[-1])
    assert preview.notes[-1].endswith("holidays: none")
    assert preview.decks[0].conditions.endswith("holidays: none")


def test_an_offer_cannot_be_swapped_for_one_with_the_same_id(carriers, deck):
    reviewed = draft(deck)
    offer_id = send_offer(carriers.alpha.client, reviewed).terms.hex()
    send_offer(carriers.alpha.client, replace(reviewed, first_day=reviewed.first_day - 300))
    with pytest.raises(ConfigError, match="two different offers have the same id"):
        carriers.beta.client.accept_offer("alpha", offer_id)


def test_an_offer_without_billing_terms_is_readable_by_release_1_0(deck):
    assert (draft(deck).terms.version, draft(deck, notice_days=0).terms.version) == (1, 2)


def test_the_arbiter_is_never_read_from_a_file(deck):
    deck.with_name("key").write_text(PrivateKey.from_seed(b"arbiter").public_key.hex())
    with pytest.raises(ConfigError, match="invalid public key"):
        draft(deck, arbiter=str(deck.with_name("key")))


def test_offer_dates_must_be_between_1970_and_2099():
    assert (parse_day("1970-01-01", "--from"), parse_day("2099-12-31", "--from")) == (0, 47_481)
    for wrong in ("1969-12-31", "2100-01-01", "tomorrow"):
        with pytest.raises(ConfigError, match="invalid date"):
            parse_day(wrong, "--from")


def test_the_relay_takes_only_a_valid_signature_from_the_same_session():
    relay, key = SignatureRelay(), PrivateKey.from_seed(b"govern")
    signature = key.sign(sha256(b"message").digest())
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(relay.request_signature, "mine", key.public_key, b"message")
        while relay.exchange("mine", b"") is None:
            assert not waiting.done()
        assert relay.exchange("other", signature) is None
        assert relay.exchange("mine", key.sign(bytes(32))) == b"message"
        assert relay.exchange("mine", signature) is None
        assert waiting.result() == signature
    with pytest.raises(ConfigError, match="timed out waiting for a signature"):
        SignatureRelay(timeout_s=0).request_signature("mine", key.public_key, b"message")
