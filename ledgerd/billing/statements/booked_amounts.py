"""Adds the fees, notes and payments in the books to a statement of an own account.

Source: docs/settle/own-statements.md, "The PDF".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS
from ledgerd.billing.accounts.earlier_costs import find_earlier_costs
from ledgerd.billing.accounts.lines import make_lines
from ledgerd.billing.accounts.views import Line, Payment, StatementReview
from ledgerd.billing.formats.balance import statement_places
from ledgerd.billing.journal.logged_steps import home_of_account
from ledgerd.billing.journal.own_journal import OwnJournal
from ledgerd.billing.statements.account_state import NO_CURRENCY
from ledgerd.bookkeeping.books import CarrierBooks
from ledgerd.bookkeeping.books_file import BooksFile
from ledgerd.bookkeeping.facts import BilledPeriod
from ledgerd.bookkeeping.invoice_offsets import due_offsets
from ledgerd.bookkeeping.monthly_fees import due_fees
from ledgerd.bookkeeping.movements import Movement, list_movements
from ledgerd.bookkeeping.records import PaymentTerm
from ledgerd.rating.currencies import format_money
from ledgerd.rating.money import to_call_units
from ledgerd.rating.periods import Days, format_day, overlaps, parse_period_days
from ledgerd.runtime.clock import now_ms

ENTRY: Final = "entry"
"""The cause of a line that comes from the books."""


class AccountRow(NamedTuple):
    """A row of the account's summary. Its amount is positive if the partner owes it."""

    date: str
    text: str
    amount: str


class BookedStatement(NamedTuple):
    """A statement with what the books have for its days."""

    review: StatementReview
    """Its lines and payments include the period's fees and notes."""
    due_date: str = ""
    accounts: Mapping[str, list[AccountRow]] = {}
    """By currency, from the balance before the period to that after it."""


class _ClosedAt(NamedTuple):
    digest: str
    last_day: int
    time_ms: int


def add_booked_amounts(review: StatementReview, journal: OwnJournal | None) -> BookedStatement:
    """Return a statement with its entries; unchanged for a partner on a chain, or for days that are closed otherwise.

    A closed statement has what was entered before its closing. Raises StoreError.
    """
    days, home = parse_period_days(review.period), None if journal is None else home_of_account(journal.path.parent)
    if journal is None or home is None:
        return BookedStatement(review)
    present = _with_closings(BooksFile(home).read(), journal, review)
    closings = [
        _ClosedAt(step.closing.digest.hex(), step.closing.statement.period.last_day, step.time_ms)
        for step in journal.entries()
        if step.closing
    ]
    if review.state == "draft":
        if any(each.partner == review.partner and overlaps(each.days, days) for each in present.periods_in_force):
            return BookedStatement(review)
        present = replace(present, periods=(*present.periods, *_periods_of(review.lines, days, review.partner)))
    digests = [closing.digest for closing in closings]
    place = digests.index(review.digest) if review.digest in digests and review.state != "draft" else len(closings)
    books = _books_at(present, closings[place:], days[1])
    movements = _movements_until(books, review.partner, days[1])
    previous = _find_previous(present, closings, place, review)
    entries = [each for each in movements if _is_for_period(each, days) and each.id in books.entries]
    lines = [*review.lines, *(_line_of(each, review) for each in entries)]
    payments = {payment.currency: payment for payment in review.payments}
    payments |= {each.currency: _payment_of(lines, each.currency, review) for each in entries}
    currencies = sorted({each.currency for each in (*movements, *(previous or ()))})
    return BookedStatement(
        review=replace(review, lines=lines, payments=list(payments.values())),
        due_date=format_day(books.due_day(review.partner, days)),
        accounts={currency: list(_account_rows(movements, previous, currency, days)) for currency in currencies},
    )


def _books_at(books: CarrierBooks, closings: Sequence[_ClosedAt], last_day: int) -> CarrierBooks:
    """Return the books as they were at the first of some closings, or else now, with all entries that were due."""
    time_ms = closings[0].time_ms if closings else now_ms()
    if closings:
        later = {closing.digest for closing in closings[1:]}
        periods = tuple(period for period in books.periods if period.digest not in later)
        books = replace(books, periods=periods, log=tuple(each for each in books.log if each.time_ms <= time_ms))
    return replace(books, log=(*books.log, *due_fees(books, last_day + 1), *due_offsets(books, time_ms)))


def _find_previous(
    books: CarrierBooks, closings: Sequence[_ClosedAt], place: int, review: StatementReview
) -> list[Movement] | None:
    """Return the movements in the balance of the statement before the one at ``place``; None if it is the first."""
    first_day, _ = parse_period_days(review.period)
    earlier = [(each.last_day, index) for index, each in enumerate(closings[:place]) if each.last_day < first_day]
    if not earlier:
        return None
    last_day, index = max(earlier)
    return _movements_until(_books_at(books, closings[index:], last_day), review.partner, last_day)


def with_total(review: StatementReview, journal: OwnJournal | None) -> StatementReview:
    """Return a statement with its field ``total``. Damaged books are among its obstacles."""
    with suppress(StoreError):
        booked = add_booked_amounts(review, journal).review
        if len(booked.lines) > len(review.lines):
            return replace(review, total=booked.payments)
    return review


def find_fee_days(books: CarrierBooks, partner: str) -> set[int]:
    """Return the days on which the fees that we charge a partner count, up to yesterday."""
    books = replace(books, log=(*books.log, *due_fees(books, now_ms() // DAY_MS)))
    movements = _movements_until(books, partner, now_ms() // DAY_MS - 1)
    return {each.effective_day for each in movements if each.type == "fee" and each.contra == "fee_revenue"}


def read_books_of(journal: OwnJournal) -> CarrierBooks:
    """Return the books of the carrier that has an account; empty ones outside a carrier. Raises StoreError."""
    home = home_of_account(journal.path.parent)
    return CarrierBooks() if home is None else BooksFile(home).read()


def _with_closings(books: CarrierBooks, journal: OwnJournal, review: StatementReview) -> CarrierBooks:
    """Add what the service copies to the books only when it next reads the account."""
    partner, members = review.partner, sorted((review.made_by, review.partner))
    known, periods = {period.digest for period in books.periods}, list(books.periods)
    for closing in journal.closings:
        if closing.digest.hex() not in known:
            lines = make_lines(closing.details.entries, members, statement_places(closing.details))
            periods += _periods_of(
                lines, (closing.statement.period.first_day, closing.statement.period.last_day), partner
            )
    log = books.log
    if journal.payment_days is not None:
        log = (*log, PaymentTerm(partner=partner, days=journal.payment_days, first_day=0, actor="", time_ms=0))
    return replace(books, periods=tuple(periods), log=log)


def _periods_of(lines: Sequence[Line], days: Days, partner: str) -> Iterator[BilledPeriod]:
    for currency in sorted({line.currency for line in lines} - {NO_CURRENCY}):
        revenue, cost = _sum_charges(lines, currency, partner)
        yield BilledPeriod(
            partner=partner,
            days=days,
            digest="",
            currency=currency,
            revenue=revenue,
            cost=cost,
            booked_day=now_ms() // DAY_MS,
            earlier_costs=find_earlier_costs(lines, days, partner, currency),
        )


def _sum_charges(lines: Sequence[Line], currency: str, partner: str) -> tuple[int, int]:
    """Return what we charge, and what the partner charges."""
    by_partner = Counter[bool]()
    for line in lines:
        if line.currency == currency:
            by_partner[line.charged_by == partner] += to_call_units(Decimal(line.amount))
    return by_partner[False], by_partner[True]


def _movements_until(books: CarrierBooks, partner: str, last_day: int) -> list[Movement]:
    """Return the movements of an account in order, without the entries that were wrong from the start."""
    mistakes = {name for name in books.reversals if books.entries[name].kind != "payment"}
    movements = (
        each
        for each in list_movements(books)
        if each.partner == partner and each.effective_day <= last_day and each.amount
    )
    valid = (each for each in movements if each.id.removesuffix("-reversal") not in mistakes)
    return sorted(valid, key=lambda each: each.effective_day)


def _is_for_period(movement: Movement, days: Days) -> bool:
    """Return whether a movement is a charge or a note that falls due with a statement."""
    return movement.effective_day >= days[0] and movement.due_day is not None and movement.group != "opening"


def _text_of(movement: Movement) -> str:
    """Return what the partner reads. The reasons for write-offs and reversals are internal."""
    if movement.contra in {"write_offs", "bank_charges"}:
        return "Adjustment"
    has_reference = movement.reference and not movement.type.endswith(("_reversal", "revenue", "cost"))
    return f"{movement.text}: {movement.reference}" if has_reference else movement.text


def _line_of(movement: Movement, review: StatementReview) -> Line:
    is_ours = movement.contra in {"revenue", "fee_revenue"}
    return Line(
        period=review.period,
        causes=[ENTRY],
        reference=movement.id,
        text=_text_of(movement),
        charged_by=review.made_by if is_ours else review.partner,
        currency=movement.currency,
        calls=0,
        seconds=0,
        amount=format_money(movement.amount if is_ours else -movement.amount, movement.currency),
    )


def _payment_of(lines: Sequence[Line], currency: str, review: StatementReview) -> Payment:
    revenue, cost = _sum_charges(lines, currency, review.partner)
    pays, to = (review.partner, review.made_by) if revenue >= cost else (review.made_by, review.partner)
    return Payment(pays, to, format_money(abs(revenue - cost), currency), currency)


def _account_rows(
    movements: Sequence[Movement], previous: Sequence[Movement] | None, currency: str, days: Days
) -> Iterator[AccountRow]:
    """Yield the rows that lead from the balance on the previous statement to the balance on this one."""

    def row(day: int, text: str, amount: int) -> AccountRow:
        return AccountRow(format_day(day), text, format_money(amount, currency))

    own = [each for each in movements if each.currency == currency]
    before = [each for each in own if each.effective_day < days[0]]
    stated = before if previous is None else [each for each in previous if each.currency == currency]
    yield row(days[0], "Balance brought forward", sum(each.amount for each in stated))
    amounts_now, amounts_stated = _sum_by_day_and_text(before), _sum_by_day_and_text(stated)
    for day, text in sorted({*amounts_now, *amounts_stated}):
        if change := amounts_now[day, text] - amounts_stated[day, text]:
            title = "Not on the previous statement" if (day, text) in amounts_now else "Cancelled"
            yield row(day, f"{title}: {text}", change)
    for each in own:
        if each.effective_day >= days[0] and not _is_for_period(each, days):
            yield row(each.effective_day, _text_of(each), each.amount)
    yield row(days[1], "This statement", sum(each.amount for each in own if _is_for_period(each, days)))
    yield row(days[1], "Balance", sum(each.amount for each in own))


def _sum_by_day_and_text(movements: Sequence[Movement]) -> Counter[tuple[int, str]]:
    """An offset that is not in the books yet has no lasting ID, so movements are compared as the partner reads them."""
    sums = Counter[tuple[int, str]]()
    for each in movements:
        sums[each.effective_day, _text_of(each)] += each.amount
    return sums
