"""What a supplier's accepted invoice has charged is owed once, whenever our own figure catches up with it."""

from datetime import date
from decimal import Decimal
from random import Random

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.billing.books.double_entry import list_postings
from ledgerd.carrier.billing.books.facts import EarlierCost, MonthCharges
from ledgerd.carrier.billing.books.invoice_offsets import due_offsets
from ledgerd.rating.periods import parse_period_days
from tests.ledgerd.carrier.billing.books.kit import Books

MONTHS = [f"2027-{month:02}" for month in range(1, 7)]


class SupplierBooks(Books):
    today = date(2027, 8, 1)

    def close_month(self, month, cost, earlier=()):
        costs = tuple(EarlierCost(parse_period_days(period), 10_000 * amount) for period, amount in earlier)
        months = tuple(MonthCharges(each.days, each.days[1], revenue=0, cost=each.amount) for each in costs)
        self.close(month, cost=cost + sum(amount for _, amount in earlier), earlier_costs=costs, other_months=months)

    def cost_of_january(self):
        postings = list_postings(self.read(), date(2027, 1, 1), date(2027, 1, 31))
        return sum(each.debit - each.credit for each in postings if each.account == "expenses:calls")

    def owed(self):
        self.book_offsets()
        assert due_offsets(self.read(), self.author.time_ms) == []
        return -Decimal(self.statement().closing_balance)


@pytest.mark.parametrize(
    ("invoiced", "change", "owed"),
    [(1040, 40, 1040), (1040, 50, 1050), (1040, 30, 1040), (1000, 40, 1040), (960, -40, 960), (1040, -40, 1000)],
)
def test_only_the_difference_of_the_invoice_is_taken_off(tmp_path, invoiced, change, owed):
    books = SupplierBooks(tmp_path)
    books.close_month("2027-01", 1000)
    invoice = books.add("invoice", str(invoiced), "2027-01")
    books.close_month("2027-02", 500, [("2027-01", change)])
    assert (books.owed(), books.cost_of_january()) == (owed + 500, owed)
    books.reverse(invoice.id)
    assert (books.owed(), books.cost_of_january()) == (1500 + change, 1000 + change)


def test_a_held_amount_stays_in_doubt_until_it_is_released_or_credited(tmp_path):
    books = SupplierBooks(tmp_path)
    books.close_month("2027-01", 1000)
    books.add("invoice", "1040", "2027-01", hold_back="difference")
    books.close_month("2027-02", 500, [("2027-01", 30)])
    assert (books.owed(), books.column("in_doubt")) == (1500, -40)
    books.add("release", "30", "2027-01")
    books.add("credit_note", "10", "2027-01", creditor="partner")
    books.close_month("2027-03", 0, [("2027-01", 5)])
    assert (books.owed(), books.column("in_doubt")) == (1535, 0)
    (offset,) = (line for line in books.statement().lines if line.type == "invoice_offset")
    assert not offset.is_reversible
    with pytest.raises(ConfigError, match="follows from an accepted invoice"):
        books.reverse(offset.id)


@pytest.mark.parametrize("seed", range(12))
def test_the_true_cost_is_owed_in_any_order_of_closings_and_invoices(tmp_path, seed):
    draw, books = Random(seed), SupplierBooks(tmp_path)
    billed = {month: draw.randint(500, 900) for month in MONTHS}
    signs, true, changes = {month: draw.choice([-1, 1]) for month in MONTHS}, dict(billed), {}
    for number, month in enumerate(MONTHS):
        changes[month] = [(each, signs[each] * draw.randint(1, 50)) for each in MONTHS[:number] if draw.random() < 0.5]
        for earlier, amount in changes[month]:
            true[earlier] += amount
    uninvoiced, accepted = [], {}
    for month in MONTHS:
        books.close_month(month, billed[month], changes[month])
        uninvoiced += [month] * (month in MONTHS[: seed % 6 + 1])
        while draw.random() < 0.7 or (uninvoiced and month == MONTHS[-1]):
            if draw.random() < 0.5:
                books.owed()
            if accepted and draw.random() < 0.2:
                uninvoiced.append(wrong := draw.choice(list(accepted)))
                books.reverse(accepted.pop(wrong).id)
            elif uninvoiced:
                period = uninvoiced.pop(draw.randrange(len(uninvoiced)))
                accepted[period] = books.add("invoice", str(true[period]), period)
    assert books.owed() == sum(true.values())


@pytest.mark.parametrize(("late", "owed"), [(40, 1040), (55, 1055), (0, 1040)])
def test_late_calls_that_an_additional_invoice_charges_are_owed_once(tmp_path, late, owed):
    books = SupplierBooks(tmp_path)
    books.close_month("2027-01", 1000)
    books.add("invoice", "1000", "2027-01")
    books.add("invoice", "40", "2027-01", additional=True)
    books.close_month("2027-02", 500, [("2027-01", late)])
    assert (books.owed(), books.cost_of_january()) == (owed + 500, owed)
