"""Reads the stored bills of an own account, and adds them to its statements.

Source: docs/settle/own-statements.md, "The bill".
"""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from ledgerd.backup.books_gap import read_books_gap
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.biller import Biller
from ledgerd.carrier.billing.books.bills import Bill, BillRow
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.journal.logged_steps import home_of_account
from ledgerd.carrier.billing.journal.own_journal import JournalEntry, OwnJournal
from ledgerd.carrier.billing.postings.views import AccountRow, BillView, EarlierDraft, Line, Payment, StatementReview
from ledgerd.carrier.billing.statements.account_books import (
    make_payment,
    make_periods,
    read_account_books,
    read_books_of,
)
from ledgerd.carrier.billing.statements.account_state import NO_CURRENCY
from ledgerd.carrier.billing.statements.without_bills.bills import compute_earlier_bills
from ledgerd.rating.currencies import format_money
from ledgerd.rating.periods import Days, format_day, overlaps, parse_period_days

ENTRY: Final = "entry"
"""The cause of a line that comes from the books."""


def has_books(journal: OwnJournal) -> bool:
    """Return False while an account is being prepared, or is on a chain of its own."""
    return home_of_account(journal.path.parent) is not None


def read_bills(journal: OwnJournal) -> dict[str, list[Bill]]:
    """Return the bills of all closings by digest, in the order in which they were closed. Raises StoreError."""
    bills = _read_stored(journal) | _compute_missing(journal)
    return {closing.digest.hex(): bills[closing.digest.hex()] for closing in journal.closings}


def store_earlier_bills(journal: OwnJournal, *, is_closing: bool = False) -> None:
    """Store the bills of the closings that have none. Raises LedgerError.

    Books that may have lost records would give other amounts, so this waits for their repair, or for the next closing.
    """
    home = home_of_account(journal.path.parent)
    if home is None or not _list_missing(journal):
        return
    known_records = max(closing.books_position or 0 for closing in journal.closings)
    if is_closing or (read_books_gap(home) is None and len(read_books_of(journal).log) >= known_records):
        with journal.changing():
            if bills := _compute_missing(journal):
                journal.append(JournalEntry(now_ms(), journal.next_height(), earlier_bills=bills))


def _read_stored(journal: OwnJournal) -> dict[str, list[Bill]]:
    bills = {closing.digest.hex(): closing.bills for closing in journal.closings if closing.bills is not None}
    for step in journal.entries():
        bills |= step.earlier_bills
    return bills


def _list_missing(journal: OwnJournal) -> set[str]:
    return {closing.digest.hex() for closing in journal.closings} - _read_stored(journal).keys()


def _compute_missing(journal: OwnJournal) -> dict[str, list[Bill]]:
    if not (digests := _list_missing(journal)):
        return {}
    return compute_earlier_bills(read_books_of(journal), journal, digests)


def open_biller(journal: OwnJournal, open_periods: Sequence[Days], books: CarrierBooks | None = None) -> Biller:
    """Return an account as it is now. open_periods: those with calls. books: if they are at hand. Raises StoreError."""
    part = read_account_books(journal, books)
    return Biller(part, journal.partner, read_bills(journal), open_periods, journal.listing.title)


def with_closed_bill(review: StatementReview, journal: OwnJournal | None) -> StatementReview:
    """Return a closed statement with its bill; unchanged for a partner on a chain. Raises StoreError."""
    if journal is None or not has_books(journal):
        return review
    return _with_bills(review, read_bills(journal)[review.digest])


def with_draft_bill(
    review: StatementReview, journal: OwnJournal, open_periods: Sequence[Days], earlier: Sequence[EarlierDraft]
) -> StatementReview:
    """Return a draft with the bill that it will have if it is closed now, after some earlier ones. Raises StoreError.

    open_periods: those with calls.
    """
    days = parse_period_days(review.period)
    if not has_books(journal) or any(overlaps(closing.days, days) for closing in journal.closings):
        return review
    biller = open_biller(journal, open_periods)
    bills = list[Bill]()
    for draft in (*earlier, EarlierDraft(review.period, "", review.lines)):
        days = parse_period_days(draft.period)
        bills = biller.close(days, draft.period, list(make_periods(draft.lines, days, review.partner)), now_ms()).bills
    return _with_bills(review, bills)


def _with_bills(review: StatementReview, bills: Sequence[Bill]) -> StatementReview:
    own = review.made_by
    fees = sorted(((fee, bill.currency) for bill in bills for fee in bill.fees), key=lambda pair: pair[0].day)
    return replace(
        review,
        total=list_totals(bills, review.payments, own, review.partner) if fees else [],
        entry_lines=[_line_of(fee, currency, review) for fee, currency in fees],
        bill=describe_bills(bills, own, review.partner),
    )


def list_totals(bills: Sequence[Bill], payments: Sequence[Payment], own: str, partner: str) -> list[Payment]:
    """Return the payments for some calls, with the fees and notes of their bills."""
    totals = {payment.currency: payment for payment in payments}
    totals |= {bill.currency: make_payment(bill.total, bill.currency, own, partner) for bill in bills if bill.fees}
    return list(totals.values())


def _line_of(fee: BillRow, currency: str, review: StatementReview) -> Line:
    is_ours = fee.creditor == "us"
    return Line(
        period=review.period,
        causes=[ENTRY],
        reference=fee.key,
        text=fee.text,
        charged_by=review.made_by if is_ours else review.partner,
        currency=currency,
        calls=0,
        seconds=0,
        amount=format_money(fee.amount if is_ours else -fee.amount, currency),
    )


def describe_rows(rows: Iterable[BillRow], currency: str) -> list[AccountRow]:
    """Return rows as users see them."""
    return [AccountRow(format_day(row.day), row.text, format_money(row.amount, currency)) for row in rows]


def describe_bills(bills: Sequence[Bill], own: str, partner: str) -> list[BillView]:
    """Return bills as users see them."""
    return [_describe_bill(bill, own, partner) for bill in bills if bill.currency != NO_CURRENCY]


def _describe_bill(bill: Bill, own: str, partner: str) -> BillView:
    currency = bill.currency
    payment = make_payment(bill.total, currency, own, partner)
    return BillView(
        currency=currency,
        brought_forward=format_money(bill.brought_forward, currency),
        rows=describe_rows(bill.rows, currency),
        fees=describe_rows(bill.fees, currency),
        total=format_money(bill.total, currency),
        amount_to_pay=format_money(bill.amount_to_pay, currency),
        payment=replace(payment, amount=format_money(abs(bill.amount_to_pay), currency)),
        earlier_unpaid=None if bill.printed else format_money(bill.earlier_unpaid, currency),
        on_account=None if bill.printed else format_money(bill.on_account, currency),
        balance=format_money(bill.balance, currency),
        due_date=format_day(bill.due_day),
    )
