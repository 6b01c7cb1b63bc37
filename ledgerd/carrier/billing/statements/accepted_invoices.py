"""Adds a supplier's accepted invoices to the statements whose amounts they replace.

Source: docs/settle/books.md, "Accept a supplier's invoice".
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from ledger.errors import StoreError
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.books.records import Entry
from ledgerd.carrier.billing.postings.views import AcceptedInvoice, Account, AccountPeriod, StatementReview
from ledgerd.carrier.billing.statements.shared_particulars import home_of_settlement
from ledgerd.rating.currencies import format_money
from ledgerd.rating.periods import Days, format_period, is_within, parse_period_days


class AcceptedInvoices:
    """The accepted invoices in a carrier's books. There are none outside a carrier, or if the books are damaged."""

    def __init__(self, folder: Path) -> None:
        """folder: that of a chain's settlement service."""
        self._entries: Sequence[Entry] = ()
        with suppress(StoreError):
            if (home := home_of_settlement(folder)) is not None:
                entries = BooksFile(home).read().entries_in_force
                self._entries = [entry for entry in entries if entry.kind in {"invoice", "release"}]

    def add_to_account(self, account: Account) -> Account:
        """Return an account whose periods have their invoices."""
        invoices = list(self._describe(account.partner))
        return replace(account, periods=[_with_invoices(period, invoices) for period in account.periods])

    def add_to_review(self, review: StatementReview) -> StatementReview:
        """Return a statement with its invoices."""
        return _with_invoices(review, list(self._describe(review.partner)))

    def _describe(self, partner: str) -> Iterator[tuple[Days, AcceptedInvoice]]:
        entries = [entry for entry in self._entries if entry.partner == partner]
        held = Counter[tuple[Days, str]]()
        for entry in entries:
            held[entry.periods[0], entry.currency] += entry.held
        for entry in (entry for entry in entries if entry.kind == "invoice"):
            days = entry.periods[0]
            currency = entry.currency
            # A release names only its period, so what is still held goes to the earliest invoices.
            still_held = min(entry.held, held[days, currency])
            held[days, currency] -= still_held
            invoice = AcceptedInvoice(
                period=format_period(days),
                reference=entry.reference,
                currency=currency,
                total=format_money(entry.face_amount, currency),
                accepted=format_money(entry.face_amount - still_held, currency),
                is_additional=entry.is_additional,
            )
            yield days, invoice


def _with_invoices[Statement: (AccountPeriod, StatementReview)](
    statement: Statement, invoices: Sequence[tuple[Days, AcceptedInvoice]]
) -> Statement:
    if not invoices or statement.state != "agreed":
        return statement
    days = parse_period_days(statement.period)
    return replace(statement, invoices=[invoice for covered, invoice in invoices if is_within(days, covered)])
