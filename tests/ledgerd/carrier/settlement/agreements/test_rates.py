"""A rate notice from a file to the statement, with two carriers' real clients and services."""

from contextlib import closing

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.billing.statements.account_views import review_statement
from ledgerd.carrier.settlement.agreements.rates import (
    describe_notice,
    draft_notice,
    list_notices,
    send_notice,
)
from ledgerd.rating.periods import parse_period_days
from tests.ledgerd.carrier.billing.postings.kit import start_with
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, at


@pytest.fixture(scope="module")
def carriers(tmp_path_factory):
    with closing(Carriers(tmp_path_factory.mktemp("rates"), at(2))) as carriers:
        start_with(carriers, notice_days=7)
        yield carriers


def draft(carriers, path, rows, effective="", **options):
    path.write_text(f"prefix,rate,increment,currency\n{rows}\n")
    return draft_notice(
        carriers.beta.client, "alpha", path, effective, **{"is_complete": False, "actor": "b"} | options
    )


@pytest.mark.parametrize(
    ("rows", "effective", "message"),
    [
        ("44,2.00,1/1,EUR", "2027-01-09", "require 7 days' notice; the earliest effective date is 2027-01-10"),
        ("44,0.50,1/1,EUR", "2027-01-01", "past days require a new agreement"),
        ("44,0.50,1/1,EUR", "next week", "invalid date"),
        ("44,0.50,1/1,USD", "", "wrong currency"),
        ("44,1.00,1/1,EUR", "", "same rates as the agreement"),
    ],
)
def test_a_notice_that_cannot_work_is_not_sent(carriers, tmp_path, rows, effective, message):
    blocks = len(carriers.chain.blocks)
    with pytest.raises(ConfigError, match=message):
        send_notice(carriers.beta.client, draft(carriers, tmp_path / "rates.csv", rows, effective))
    assert len(carriers.chain.blocks) == blocks


@pytest.mark.slow
def test_both_carriers_bill_the_new_rate_from_its_day_also_after_a_rebuild(carriers, tmp_path):
    alpha, beta = carriers.both
    carriers.call("before the notice", at(1), 60)
    carriers.sync()
    send_notice(beta.client, draft(carriers, tmp_path / "rates.csv", "44,2.00,1/1,EUR\n44207,4.00,1/1,EUR"))
    carriers.sync()
    details = describe_notice(alpha.tables, *list_notices(alpha.client.list_terms()))
    assert (details.notice.increases, details.impact.before, details.impact.after) == (2, "1.00", "4.00")

    carriers.chain.now_ms = at(12)
    carriers.call("last second of the old rate", at(9, 86_399), 60)
    carriers.call("new rate", at(10, 0), 60, called="+441632960000")
    carriers.call("new prefix", at(11), 60)
    carriers.call("other direction", at(11, 50_000), 30, charged_by="alpha")
    for is_rebuilt in (False, True):
        alpha.restart(is_rebuilt=is_rebuilt)
        carriers.sync()
        for carrier in carriers.both:
            review = review_statement(carrier.client, carrier.tables, carrier.partner, parse_period_days("2027-01"))
            assert [(payment.pays, payment.amount) for payment in review.payments] == [("alpha", "7.50")]
