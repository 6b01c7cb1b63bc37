"""Statements have the decimals of their currency as soon as both carriers support that."""

from contextlib import closing
from decimal import Decimal

import pytest

from ledger.codec import decode, encode
from ledgerd.carrier.upkeep.leaving.archive_file import ArchivedStatement
from tests.ledgerd.carrier.billing.postings import steps
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carriers, at, deck


@pytest.mark.slow
@pytest.mark.parametrize(
    ("currency", "rate", "before", "after"), [("JPY", "10", "110.83", "111"), ("KWD", "0.012", "0.13", "0.133")]
)
def test_decimals_change_once_both_carriers_support_them(tmp_path, currency, rate, before, after):
    with closing(Carriers(tmp_path, at(34))) as pair:
        alpha, beta = pair.both
        pair.start(deck(rate), currency=currency)
        for day in (1, 2, 3):
            pair.call(f"call-{day}", at(day), 665, charged_by="alpha")
        steps.sync(pair)
        alpha.service.send_confirmations()
        assert steps.settle(pair, alpha, "2027-01-01") == f"beta pays alpha {before} {currency}."
        steps.send(pair, alpha, "2027-01-02")

        height = len(pair.chain.blocks)
        for carrier in (beta, beta, alpha):
            carrier.service.send_confirmations()
        assert len(pair.chain.blocks) == height + 1
        assert steps.agree(pair, beta, "2027-01-02") == f"beta pays alpha {before} {currency}."
        assert steps.drafts(pair, "2027-01-03") == {f"beta pays alpha {after} {currency}."}
        assert steps.settle(pair, beta, "2027-01-03") == f"beta pays alpha {after} {currency}."

        assert steps.adjustments(pair) == []
        rows = steps.export(pair, alpha, "2027-01-03")
        assert sum(amount for kind, _, amount in rows if kind in {"call", "rounding"}) == Decimal(after)
        billed = [(period.revenue, period.cost) for period in alpha.service.read_money(0, 0)[0].billed]
        assert billed == [(Decimal(amount) * 10_000, 0) for amount in (before, before, after)]
        mail = alpha.client.correspondence("beta")
        for digest, details in mail.details.items():
            archived = encode(ArchivedStatement(mail.statements[digest], details))
            assert decode(archived, ArchivedStatement).details == details


@pytest.mark.slow
def test_new_terms_apply_from_their_first_day(tmp_path):
    with closing(Carriers(tmp_path, at(34))) as pair:
        pair.start(deck("1.00"))
        for day in (1, 2):
            pair.call(f"call-{day}", at(day), 60)
        pair.agree_terms(deck("2.00"), FIRST_DAY + 1, currency="USD")
        assert steps.drafts(pair, "2027-01-01") == {"alpha pays beta 1.00 EUR."}
        assert steps.drafts(pair, "2027-01-02") == {"alpha pays beta 2.00 USD."}
