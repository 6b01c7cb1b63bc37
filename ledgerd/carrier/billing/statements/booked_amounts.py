"""A statement as its PDF and its workbook show it: with fees and notes, the amount to pay, and the account.

Source: docs/settle/own-statements.md, "The PDF".
"""

from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from typing import NamedTuple

from msgspec.structs import replace

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.monthly_fees import with_due_fees
from ledgerd.carrier.billing.books.replay import usable_part
from ledgerd.carrier.billing.formats.balance import statement_lines
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.postings.books import Books
from ledgerd.carrier.billing.postings.views import AccountRow, BillView, StatementReview
from ledgerd.carrier.billing.statements.account_books import make_periods, owed_by, read_books_of
from ledgerd.carrier.billing.statements.dated_account import ClosedAt, books_at, list_accounts
from ledgerd.carrier.billing.statements.letterhead import read_title
from ledgerd.carrier.billing.statements.statement_bills import describe_rows, has_books, read_bills
from ledgerd.carrier.billing.statements.statement_history import StatementHistory
from ledgerd.carrier.billing.statements.without_bills.amounts import find_unpaid
from ledgerd.rating.currencies import format_money
from ledgerd.rating.periods import format_day, overlaps, parse_period_days


class BookedStatement(NamedTuple):
    """A statement with what the books have for its days."""

    review: StatementReview
    """Its lines and payments include the period's fees and notes."""
    due_date: str = ""
    accounts: Mapping[str, list[AccountRow]] = {}
    """By currency, from the balance before the period to that after it."""
    amounts_due: Mapping[str, str] = {}
    """By currency, what is left of the amount to pay after any prepayment or other money on account."""
    titles: Mapping[str, str] = {}
    """By short name, the name of each company that has another."""

    def title_of(self, member: str) -> str:
        """Return the name by which the statement addresses a carrier."""
        return self.titles.get(member, member)


def add_booked_amounts(review: StatementReview, journal: OwnJournal | None) -> BookedStatement:
    """Return a statement with the contents of its bill; unchanged if it has none. Raises StoreError."""
    if journal is None or not has_books(journal):
        return BookedStatement(review)
    stored = read_bills(journal).get(review.digest, []) if review.state == "agreed" else []
    if not review.bill:
        # A review leaves out the bill if the books are damaged. A document must not.
        read_books_of(journal)
        return BookedStatement(review)
    accounts = {bill.currency: list(_list_account(bill, review)) for bill in review.bill}
    accounts |= {bill.currency: describe_rows(bill.printed.rows, bill.currency) for bill in stored if bill.printed}
    title = read_title(journal, review.digest)
    return BookedStatement(
        review=replace(review, lines=[*review.lines, *review.entry_lines], payments=review.total or review.payments),
        due_date=review.bill[0].due_date,
        accounts={currency: rows for currency, rows in accounts.items() if rows},
        amounts_due={bill.currency: bill.payment.amount for bill in review.bill},
        titles={review.partner: title} if title else {},
    )


def _list_account(bill: BillView, review: StatementReview) -> Iterator[AccountRow]:
    if bill.rows or bill.fees or Decimal(bill.brought_forward) or Decimal(bill.total):
        yield AccountRow(review.first_day, "Balance brought forward", bill.brought_forward)
        yield from bill.rows
        yield AccountRow(review.last_day, "This statement", bill.total)
        yield AccountRow(max([review.last_day, *(row.date for row in bill.rows)]), "Balance", bill.balance)


def add_shared_account(
    review: StatementReview, books: CarrierBooks, history: StatementHistory, signings: Sequence[ClosedAt]
) -> BookedStatement:
    """Return a statement on a chain with its due date and account. Its amount to pay stays the signed one."""
    if review.state == "agreed" and review.obstacles:
        # It supersedes another statement, or the reverse, so the account has no single row for these days.
        return BookedStatement(review)
    booked_digests = {period.digest for period in books.periods}
    periods = list(books.periods)
    # The service copies a period to the books only when it next reads the account.
    for agreed in Books(0, statements=history.agreed).in_force:
        sent = None if agreed.digest.hex() in booked_digests else history.find(agreed.digest)
        if sent is not None:
            lines = statement_lines(sent.statement, sent.details)
            periods += make_periods(lines, sent.days, review.partner, sent.digest.hex())
    books = replace(books, periods=tuple(periods))
    partner = review.partner
    days = parse_period_days(review.period)
    if review.state != "agreed":
        if any(period.partner == partner and overlaps(period.days, days) for period in books.periods_in_force):
            return BookedStatement(review)
        # Show the account as it would be if this statement were agreed now.
        books, signings = _sign_earlier_drafts(review, books, signings)
        books = replace(books, periods=(*books.periods, *make_periods(review.lines, days, partner)))
    digests = [signing.digest for signing in signings]
    index = digests.index(review.digest) if review.digest in digests and review.state != "draft" else len(signings)
    then = books_at(books, signings, index, days[1])
    accounts = list_accounts(books, signings, index, partner, days)
    deducts_credit = index < len(signings) and signings[index].deducts_credit
    return BookedStatement(
        review=review,
        due_date=format_day(then.due_day(partner, days)),
        accounts={currency: describe_rows(rows, currency) for currency, rows in accounts.items()},
        amounts_due=_deduct_credit(review, then, signings[: index + 1]) if deducts_credit else {},
    )


def _deduct_credit(review: StatementReview, books: CarrierBooks, signings: Sequence[ClosedAt]) -> dict[str, str]:
    """Return what the PDF of the last of some signings asked for, if it deducts credit."""
    return {
        currency: format_money(abs(usable_part(find_unpaid(books, review.partner, currency, signings), owed)), currency)
        for currency, owed in owed_by(review.partner, review.payments).items()
    }


def _sign_earlier_drafts(
    review: StatementReview, books: CarrierBooks, signings: Sequence[ClosedAt]
) -> tuple[CarrierBooks, Sequence[ClosedAt]]:
    """Return the books and the signings as they would be if the periods before a draft were agreed now, in order."""
    if not review.earlier_drafts:
        return books, signings
    periods = list(books.periods)
    signings = list(signings)
    _, last_day = parse_period_days(review.earlier_drafts[-1].period)
    books = with_due_fees(books, last_day)
    for draft in review.earlier_drafts:
        days = parse_period_days(draft.period)
        digest = draft.digest or draft.period
        periods += make_periods(draft.lines, days, review.partner, digest)
        if all(signing.digest != digest for signing in signings):
            signings.append(ClosedAt(digest, days, now_ms(), len(books.log), frozenset()))
    return replace(books, periods=tuple(periods)), signings
