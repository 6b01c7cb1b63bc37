"""The verifier's arithmetic."""

from decimal import Decimal
from types import SimpleNamespace

import pytest

from ledger.errors import InvalidProof
from ledgerd.audit.statements.amounts import check_payments, compute_price
from ledgerd.audit.statements.files import AmountDue
from tests.ledgerd.audit.statements.priced_calls import priced_calls


def test_verifier_prices_calls_as_the_account_does():
    for rate, seconds, units in priced_calls():
        assert compute_price(rate, seconds) * 10_000 == units, (rate, seconds)


@pytest.mark.parametrize(
    ("ours", "theirs", "right", "wrong"),
    [("110.5", "0.4", "111", "110"), ("1.005", "-0.005", "1.02", "1.01"), ("0.1325", "0", "0.133", "0.132")],
)
def test_each_partys_charges_are_rounded_separately(ours, theirs, right, wrong):
    def check(amount):
        statement = SimpleNamespace(issuer="a", recipient="b", payments=[AmountDue("b", "a", amount, "XTS")])
        check_payments(statement, {("a", "XTS"): Decimal(ours), ("b", "XTS"): Decimal(theirs)})

    check(right)
    with pytest.raises(InvalidProof):
        check(wrong)
