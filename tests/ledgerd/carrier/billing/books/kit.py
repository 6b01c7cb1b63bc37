"""A bookkeeper's steps, as the routes take them."""

from datetime import date
from decimal import Decimal
from hashlib import sha256

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.books.account_statement import make_statement
from ledgerd.carrier.billing.books.adjustments import make_adjustment, make_reversal
from ledgerd.carrier.billing.books.balances import compute_balances
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.books.facts import BilledPeriod
from ledgerd.carrier.billing.books.invoice_offsets import due_offsets
from ledgerd.carrier.billing.books.monthly_fees import due_fees, start_fee
from ledgerd.carrier.billing.books.movements import list_movements
from ledgerd.carrier.billing.books.payments import make_payment
from ledgerd.carrier.billing.books.positions import describe_periods, sum_positions
from ledgerd.carrier.billing.books.records import PaymentTerm
from ledgerd.carrier.billing.books.replay import AccountKey
from ledgerd.carrier.billing.books.requests import Author, EntryRequest, MonthlyFeeRequest, PaymentRequest
from ledgerd.rating.periods import EPOCH, parse_period_days


def day_of(day):
    return (day - EPOCH).days


class Books(BooksFile):
    today, currencies = date(2027, 4, 10), ("EUR",)

    @property
    def author(self):
        return Author("ann", day_of(self.today) * DAY_MS)

    def close(self, period, revenue=0, cost=0, *, partner="beta", currency="EUR", **more):
        days, digest = parse_period_days(period), sha256(f"{partner} {period}".encode()).hexdigest()
        amounts = (int(Decimal(amount) * 10_000) for amount in (revenue, cost))
        self.add_periods([BilledPeriod(partner, days, digest, currency, *amounts, days[1] + 1, **more)])

    def record(self, request, actor, time_ms):
        return self.enter(lambda books: make_payment(books, request, Author(actor, time_ms), self.currencies))

    def _with_defaults(self, fields):
        return {"partner": "beta", "date": self.today, "reference": f"R-{len(self.read().log)}"} | fields

    def pay(self, period="", amount="", **fields):
        return self.record(PaymentRequest(period=period, amount=amount, **self._with_defaults(fields)), *self.author)[0]

    def add(self, kind, amount="", period="", **fields):
        request = EntryRequest(kind=kind, amount=amount, period=period, **self._with_defaults(fields))
        return self.enter(lambda books: make_adjustment(books, request, self.author, self.currencies))[0]

    def book_offsets(self):
        self.append(lambda books: due_offsets(books, self.author.time_ms))

    def reverse(self, entry_id, reason="mistake", *author, returned_on=None):
        author = Author(*author) if author else self.author
        books = self.append(lambda books: make_reversal(books, books.entries[entry_id], reason, author, returned_on))
        return books.reversals[entry_id]

    def add_monthly_fee(self, amount, first_month, **fields):
        defaults = {"partner": "beta", "creditor": "us", "reference": "Trunk"}
        request = MonthlyFeeRequest(amount=amount, first_month=first_month, **defaults | fields)
        return self.append(lambda books: start_fee(books, request, self.author, self.currencies)).log[-1]

    def book_fees(self):
        self.append(lambda books: due_fees(books, day_of(self.today)))

    def set_term(self, partner, days, first_day=0):
        self.append(lambda _: [PaymentTerm(partner=partner, days=days, first_day=first_day, **self.author._asdict())])

    def balances(self):
        return compute_balances(self.read(), day_of(self.today))

    def outstanding(self):
        """Return what is left to pay by period; negative if we owe it."""
        rows = describe_periods(self.read(), (debt for debt in self.balances().debts if debt.outstanding))
        return {row.period: "-" * (row.direction == "payable") + row.outstanding for row in rows}

    def column(self, name, partner="beta", currency="EUR"):
        """Return the net amount in a column of the start page."""
        positions = (each for each in sum_positions(self.balances(), {})[1] if each.partner == partner)
        owed = (getattr(each, name) for each in positions if each.currency == currency)
        return sum(Decimal(each.receivable) - Decimal(each.payable) for each in owed)

    def statement(self, partner="beta", currency="EUR", first=date.min, last=date.max):
        books = self.read()
        return make_statement(
            books, list_movements(books), AccountKey(partner, currency), (day_of(first), day_of(last))
        )
