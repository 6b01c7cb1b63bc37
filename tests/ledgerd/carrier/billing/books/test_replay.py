"""Money stays where it went."""

from tests.ledgerd.carrier.billing.books.kit import Books


def test_payments_in_both_directions_settle_their_own_periods(tmp_path):
    """Neither names a period."""
    books = Books(tmp_path)
    books.close("2027-01", 100)
    books.close("2027-02", cost=100)
    books.pay(amount="100", direction="received")
    books.pay(amount="100", direction="sent")
    assert (books.outstanding(), books.balances().on_account) == ({}, {})
