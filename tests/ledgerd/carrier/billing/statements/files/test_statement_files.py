"""The export of every call adds up to its statement, and shows by how much the calls themselves do not."""

import csv
from decimal import Decimal
from io import StringIO

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledgerd.carrier.billing.postings.entries import Cause, Entry
from ledgerd.carrier.billing.postings.lines import make_lines, make_payments
from ledgerd.carrier.billing.postings.views import PostedCall
from ledgerd.carrier.billing.statements.files.statement_files import write_calls_csv
from ledgerd.rating.money import format_price
from ledgerd.rating.periods import parse_period_days
from tests.ledgerd.carrier.billing.statements.kit import REVIEW

MEMBERS = ("alfa", "bravo")
DAYS = parse_period_days(REVIEW.period)


@given(
    calls=st.lists(st.tuples(st.integers(0, 1), st.none() | st.integers(0, 99_999), st.booleans()), max_size=20),
    currencies=st.sampled_from([("EUR", "EUR"), ("EUR", "USD")]),
    adjustment=st.integers(-50_000, 50_000),
    overbilled=st.sampled_from([0, 0, 10_000]),
)
def test_the_amounts_add_up_to_each_payment(calls, currencies, adjustment, overbilled):
    totals = [sum(units or 0 for by, units, is_late in calls if by == side and not is_late) for side in (0, 1)]
    totals[1] += overbilled
    entries = [Entry(*DAYS, int(Cause.CALLS), None, side, currencies[side], 1, 1, totals[side], 0) for side in (0, 1)]
    entries.append(Entry(DAYS[0] - 1, DAYS[0] - 1, int(Cause.LATE), None, 0, "EUR", 1, 1, adjustment, 0))
    review = replace(REVIEW, lines=make_lines(entries, MEMBERS), payments=make_payments(entries, MEMBERS))
    posted = [
        PostedCall(0, MEMBERS[by], "=1+1", "matched", "a", "b", 1, 1, price, price, currencies[by], 1, price, is_late)
        for by, units, is_late in calls
        for price in [None if units is None else format_price(units)]
    ]
    file = StringIO()
    write_calls_csv(file, review, posted)
    rows = list(csv.DictReader(file.getvalue().splitlines()))
    for payment in review.payments:
        amounts = [Decimal(row["amount"]) for row in rows if row["currency"] == payment.currency]
        assert sum(amounts) == Decimal(payment.amount)
    assert [row["description"] for row in rows if row["kind"].endswith("call")] == ["'=1+1"] * len(calls)
    assert [row["charged_by"] for row in rows if row["kind"] == "difference"] == ["bravo"] * bool(overbilled)
