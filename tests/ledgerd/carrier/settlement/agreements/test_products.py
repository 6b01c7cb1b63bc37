"""Products and a currency for each direction, in an agreement between two carriers."""

from dataclasses import replace

import msgspec
import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.settlement.agreements.proposal import draft_offer, send_offer
from ledgerd.carrier.settlement.agreements.rates import describe_notice, draft_notice, send_notice
from ledgerd.carrier.settlement.agreements.views import describe_offer, export_deck
from ledgerd.records.partners.call_routes import CallRoute, encode_routes
from tests.ledgerd.carrier.billing.postings.steps import review
from tests.ledgerd.carrier.settlement.carriers_kit import Cdr, at

TERMS = ProposedTerms(first_day="2027-01-01", currency="EUR", their_currency="USD", notice_days=0)


def deck(folder, rate):
    (folder / f"{rate}.csv").write_text(f"prefix,rate,increment\n44,{rate},1/1\n")
    return folder / f"{rate}.csv"


def draft(folder, **products):
    return draft_offer("alpha", "beta", TERMS, prices=deck(folder, 0.01), their_prices=deck(folder, 0.02), **products)


def record(pair, start_ms, product, charged_by):
    for one in pair.both:
        one.record(Cdr(str(start_ms), start_ms, 60, is_incoming=one is charged_by))
        one.store_routes({next(reversed(one.vault)): encode_routes((CallRoute(one.partner, product=product),))})
        pair.sync()


@pytest.mark.slow
def test_both_carriers_price_each_product_by_its_own_deck_and_notices(pair, tmp_path):
    alpha, beta = pair.both
    beta.client.publish_mailbox_key()
    offer_id = send_offer(alpha.client, draft(tmp_path, product_prices={"premium": deck(tmp_path, 0.3)})).terms.hex()
    shown = [(each.charged_by, each.product) for each in describe_offer(beta.client, "alpha", offer_id).decks]
    assert shown == [("alpha", ""), ("beta", ""), ("alpha", "premium")]
    assert b"44,,0.30000000" in export_deck(beta.client, "alpha", offer_id, "alpha", "premium")
    beta.client.accept_offer("alpha", offer_id)
    alpha.client.update_reference_keys_with("beta")
    for one in pair.both:
        one.restart_agent()
    for second, (product, charged_by) in enumerate([("", alpha), ("premium", alpha), ("", beta), ("premium", beta)]):
        record(pair, at(20, 600 * second), product, charged_by)
    options = {"is_complete": True, "actor": "", "product": "premium"}
    with pytest.raises(ConfigError, match="no rates of yours for this product"):
        draft_notice(beta.client, "alpha", deck(tmp_path, 0.5), "", **options)
    notice = send_notice(alpha.client, draft_notice(alpha.client, "beta", deck(tmp_path, 0.5), "", **options))
    assert describe_notice(alpha.tables, notice).impact.difference == "0.20"
    pair.chain.now_ms = at(51)
    record(pair, at(50), "premium", alpha)
    record(pair, at(50, 600), "", alpha)
    for one in pair.both:
        january, february = (review(pair, one, month) for month in ("2027-01", "2027-02"))
        assert {each.currency: each.amount for each in january.payments} == {"EUR": "0.31", "USD": "0.02"}
        assert "unpriced" in [obstacle.code for obstacle in january.obstacles]
        assert {each.currency: each.amount for each in february.payments}["EUR"] == "0.51"


@pytest.mark.slow
def test_an_offer_covers_the_decks_of_its_products(pair, tmp_path):
    pair.beta.client.publish_mailbox_key()
    offer = draft(tmp_path, product_prices={"premium": deck(tmp_path, 0.3), "cli": deck(tmp_path, 0.2)})
    fewer = msgspec.structs.replace(offer.products, decks=offer.products.decks[:1])
    sent = send_offer(pair.alpha.client, replace(offer, products=fewer))
    with pytest.raises(ConfigError, match="not all rates"):
        pair.beta.client.accept_offer("alpha", sent.terms.hex())


@pytest.mark.slow
def test_only_an_offer_with_products_has_terms_that_earlier_releases_reject(tmp_path):
    assert draft(tmp_path).terms.version == 2
    assert draft(tmp_path, their_product_prices={"premium": deck(tmp_path, 0.3)}).terms.version == 3


def test_the_name_of_a_product_has_no_room_for_a_telephone_number(tmp_path):
    with pytest.raises(ConfigError, match="invalid product"):
        draft(tmp_path, product_prices={"tel-794-60100": deck(tmp_path, 0.3)})
