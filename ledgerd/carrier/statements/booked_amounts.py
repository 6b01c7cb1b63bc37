"""Adds the fees, notes and payments in the books to a statement.

A closed statement must never change, so it uses the books as they were at its closing. Functions here name a closing
by its index among the account's closings; the index after the last one stands for a draft.

Source: docs/settle/own-statements.md, "The PDF".
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.balance import statement_lines, statement_places
from ledgerd.carrier.billing.journal.logged_steps import home_of_account
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.postings.books import Books
from ledgerd.carrier.billing.postings.earlier_costs import find_earlier_costs
from ledgerd.carrier.billing.postings.lines import make_lines
from ledgerd.carrier.billing.postings.views import Line, Payment, StatementReview
from ledgerd.carrier.books.balances import settle_debts, usable_part
from ledgerd.carrier.books.books import CarrierBooks
from ledgerd.carrier.books.books_file import BooksFile
from ledgerd.carrier.books.facts import BilledPeriod
from ledgerd.carrier.books.invoice_offsets import due_offsets
from ledgerd.carrier.books.movements import REVERSAL_SUFFIX, Movement, format_periods, list_movements
from ledgerd.carrier.books.records import Entry, PaymentTerm, Record
from ledgerd.carrier.statements.account_state import NO_CURRENCY
from ledgerd.carrier.statements.billed_entries import (
    ClosedAt,
    find_awaiting_entries,
    find_billed_entries,
    list_closings,
    list_fees_and_notes,
    with_due_fees,
)
from ledgerd.carrier.statements.letterhead import read_title
from ledgerd.carrier.statements.statement_history import StatementHistory
from ledgerd.rating.currencies import format_money
from ledgerd.rating.money import to_call_units
from ledgerd.rating.periods import Cycle, Days, format_day, overlaps, parse_period_days, period_of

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
    amounts_due: Mapping[str, str] = {}
    """By currency, what is left of the amount to pay after any prepayment or other money on account."""
    titles: Mapping[str, str] = {}
    """By short name, the name of each company that has another."""

    def title_of(self, member: str) -> str:
        """Return the name by which the statement addresses a carrier."""
        return self.titles.get(member, member)


def add_booked_amounts(review: StatementReview, journal: OwnJournal | None) -> BookedStatement:
    """Return a statement with its entries; unchanged for a partner on a chain, or for days that are closed otherwise.

    A closed statement has what was entered before its closing. Raises StoreError.
    """
    if journal is None or home_of_account(journal.path.parent) is None:
        return BookedStatement(review)
    books = with_closings(read_books_of(journal), journal, review.made_by, review.partner)
    return _book(review, books, list_closings(journal), read_title(journal, review.digest))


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
            periods += _make_periods(lines, sent.days, review.partner, sent.digest.hex())
    return _book(review, replace(books, periods=tuple(periods)), signings, "")


def _book(review: StatementReview, present: CarrierBooks, closings: Sequence[ClosedAt], title: str) -> BookedStatement:
    """present: the books, with the periods of all closings. title: the partner's display name, if it has one."""
    partner = review.partner
    days = parse_period_days(review.period)
    _, last_day = days
    if review.state != "agreed":
        if any(period.partner == partner and overlaps(period.days, days) for period in present.periods_in_force):
            return BookedStatement(review)
        # Show the account as it would be if this statement were closed now.
        present, closings = _close_earlier_drafts(review, present, closings)
        present = replace(present, periods=(*present.periods, *_make_periods(review.lines, days, partner)))
    digests = [closing.digest for closing in closings]
    is_closed = review.digest in digests and review.state != "draft"
    index = digests.index(review.digest) if is_closed else len(closings)
    books = books_at(present, closings, index, last_day)

    entries = []
    if review.form.has_fees_and_notes:
        entries = _with_title(find_stated_entries(books, closings, index, partner, days), title)
    lines = [*review.lines, *(_line_of(entry, review) for entry in entries)]
    payments = {payment.currency: payment for payment in review.payments}
    for entry in entries:
        payments[entry.currency] = _payment_of(lines, entry.currency, review)
    entry_ids = frozenset(entry.id for entry in list_fees_and_notes(books, entries))
    draft = ClosedAt(review.digest, days, now_ms(), len(books.log), entry_ids, review.form.has_fees_and_notes)
    closing = closings[index]._replace(days=days, entry_ids=entry_ids) if is_closed else draft
    unpaid = _find_unpaid(books, partner, closing, closings[:index])

    movements = _with_title(_movements_until(books, partner, last_day), title)
    previous = _find_previous(present, closings, index, review)
    if previous is not None:
        previous = _with_title(previous, title)
    accounts = {}
    for currency in sorted({movement.currency for movement in movements + (previous or [])}):
        accounts[currency] = list(_account_rows(movements, previous, entries, currency, days))
    return BookedStatement(
        review=replace(review, lines=lines, payments=list(payments.values())),
        due_date=format_day(books.due_day(partner, days)),
        accounts=accounts,
        amounts_due={currency: _amount_due(payments[currency], partner, unpaid[currency]) for currency in payments},
        titles={partner: title} if title else {},
    )


def _close_earlier_drafts(
    review: StatementReview, books: CarrierBooks, closings: Sequence[ClosedAt]
) -> tuple[CarrierBooks, Sequence[ClosedAt]]:
    """Return the books and the closings as they would be if the periods before a draft were closed now, in order."""
    if not review.earlier_drafts:
        return books, closings
    periods = list(books.periods)
    closings = list(closings)
    _, last_day = parse_period_days(review.earlier_drafts[-1].period)
    books = with_due_fees(books, last_day)
    for draft in review.earlier_drafts:
        days = parse_period_days(draft.period)
        digest = draft.digest or draft.period
        entries = find_billed_entries(books, review.partner, days, closings) if review.form.has_fees_and_notes else []
        entry_ids = tuple(entry.id for entry in list_fees_and_notes(books, entries))
        draft_periods = _make_periods(draft.lines, days, review.partner, digest)
        periods += (replace(period, entry_ids=entry_ids) for period in draft_periods)
        if all(closing.digest != digest for closing in closings):
            closings.append(ClosedAt(digest, days, now_ms(), len(books.log), frozenset(entry_ids)))
    return replace(books, periods=tuple(periods)), closings


def follows_open_period(review: StatementReview) -> bool:
    """Return whether a draft leaves the adjustments and late fees to an earlier period."""
    return any(obstacle.code == "order" for obstacle in review.obstacles)


def find_stated_entries(
    books: CarrierBooks, closings: Sequence[ClosedAt], index: int, partner: str, days: Days
) -> list[Movement]:
    """Return the entries on the statement at ``index``. books: as ``books_at`` returns them."""
    is_of_earlier_release = index < len(closings) and closings[index].position is None
    return find_billed_entries(books, partner, days, [] if is_of_earlier_release else closings[:index])


def _find_unpaid(books: CarrierBooks, partner: str, closing: ClosedAt, earlier: Sequence[ClosedAt]) -> Counter[str]:
    """Return by currency what the books leave to pay for a period, once its entries are due with it."""
    days = closing.days
    periods = tuple(
        replace(period, entry_ids=tuple(closing.entry_ids)) if period.days == days else period
        for period in books.periods
        if period.partner == partner
    )
    _, last_day = days
    books = replace(books, periods=periods)
    if closing.takes_credit_in_turn:
        # Earlier statements have deducted their credit already, even if they are due later than this one.
        balances = settle_debts(books, last_day, find_awaiting_entries(books, partner, [*earlier, closing]), days)
    else:
        balances = settle_debts(books, last_day, awaiting=())
    debts = (debt for debt in balances.debts if (debt.partner, debt.days) == (partner, days))
    return Counter({debt.currency: debt.outstanding for debt in debts if not debt.awaits_statement})


def _amount_due(payment: Payment, partner: str, unpaid: int) -> str:
    amount = to_call_units(Decimal(payment.amount))
    owed_by_partner = amount if payment.pays == partner else -amount
    return format_money(abs(usable_part(unpaid, owed_by_partner)), payment.currency)


def books_at(books: CarrierBooks, closings: Sequence[ClosedAt], index: int, last_day: int) -> CarrierBooks:
    """Return the books as they were at the closing at ``index``, or else now, with all entries that were due."""
    time_ms = now_ms()
    if index < len(closings):
        time_ms = closings[index].time_ms
        later_digests = {closing.digest for closing in closings[index + 1 :]}
        periods = [period for period in books.periods if period.digest not in later_digests]
        billed_ids = frozenset[str]().union(*(closing.entry_ids for closing in closings[: index + 1]))
        log = []
        for position, record in enumerate(books.log):
            is_billed = isinstance(record, Entry) and record.id in billed_ids
            if is_billed or closings[index].knows(position, record) or _is_first_term(record):
                log.append(record)
        books = replace(books, periods=tuple(periods), log=tuple(log))
    books = with_due_fees(books, last_day)
    return replace(books, log=(*books.log, *due_offsets(books, time_ms)))


def _is_first_term(record: Record) -> bool:
    """The terms with which a partner was added may be copied to the books after a closing."""
    return isinstance(record, PaymentTerm) and record.is_initial


def _find_previous(
    books: CarrierBooks, closings: Sequence[ClosedAt], index: int, review: StatementReview
) -> list[Movement] | None:
    """Return the movements in the balance of the statement before the one at ``index``; None if it is the first."""
    first_day, _ = parse_period_days(review.period)
    earlier = []
    for earlier_index, closing in enumerate(closings[:index]):
        _, last_day = closing.days
        if last_day < first_day:
            earlier.append((last_day, earlier_index))
    if not earlier:
        return None
    last_day, previous_index = max(earlier)
    return _movements_until(books_at(books, closings, previous_index, last_day), review.partner, last_day)


def with_total(review: StatementReview, journal: OwnJournal | None) -> StatementReview:
    """Return a statement with its fields ``total`` and ``entry_lines``. Damaged books are among its obstacles."""
    with suppress(StoreError):
        booked = add_booked_amounts(review, journal).review
        if len(booked.lines) > len(review.lines):
            return replace(review, total=booked.payments, entry_lines=booked.lines[len(review.lines) :])
    return review


def after_drafts(review: StatementReview, earlier: Sequence[StatementReview], books: CarrierBooks) -> StatementReview:
    """Return an own account's draft with the amounts that it will have once some earlier drafts are closed.

    Those bill the adjustments, the late fees, and the offsets for accepted invoices, which are not in the books yet.
    """
    if not (earlier and review.form.has_fees_and_notes):
        return review
    billed = {line.reference for draft in earlier for line in draft.entry_lines}
    _, last_day = parse_period_days(review.period)
    unbilled = with_due_fees(books, last_day).entries.keys() - billed
    lines = [line for line in review.lines if line.period == review.period]
    entry_lines = [line for line in review.entry_lines if line.reference in unbilled]
    if (lines, entry_lines) == (review.lines, review.entry_lines):
        return review
    payments = [_payment_of(lines, payment.currency, review) for payment in review.payments]
    total = []
    if entry_lines:
        total = [_payment_of(lines + entry_lines, payment.currency, review) for payment in review.total]
    return replace(review, lines=lines, entry_lines=entry_lines, payments=payments, total=total)


def find_fee_days(books: CarrierBooks, partner: str, cycle: Cycle) -> set[int]:
    """Return the days on which our fees and notes to a partner count, up to the end of the current period."""
    _, last_day = period_of(now_ms() // DAY_MS, cycle)
    entries = find_billed_entries(with_due_fees(books, last_day), partner, (0, last_day), ())
    return {entry.effective_day for entry in entries if is_ours(entry)}


def is_ours(movement: Movement) -> bool:
    """Return whether we have issued a fee or note."""
    return movement.contra in {"revenue", "fee_revenue"}


def read_payment_term(journal: OwnJournal, partner: str, last_day: int) -> PaymentTerm:
    """Return the term within which a period is to be paid. Raises StoreError."""
    return _with_first_term(read_books_of(journal), journal, partner).term(partner, last_day)


def read_books_of(journal: OwnJournal) -> CarrierBooks:
    """Return the books of the carrier that has an account; empty ones outside a carrier. Raises StoreError."""
    home = home_of_account(journal.path.parent)
    return CarrierBooks() if home is None else BooksFile(home).read()


def with_closings(books: CarrierBooks, journal: OwnJournal, own: str, partner: str) -> CarrierBooks:
    """Add what the service copies to the books only when it next reads the account."""
    members = sorted((own, partner))
    booked_digests = {period.digest for period in books.periods}
    periods = list(books.periods)
    fees_and_notes: list[Entry] = []
    for closing in journal.closings:
        fees_and_notes += closing.fees_and_notes
        if closing.digest.hex() not in booked_digests:
            lines = make_lines(closing.details.entries, members, statement_places(closing.details))
            days = (closing.statement.period.first_day, closing.statement.period.last_day)
            entry_ids = tuple(entry.id for entry in closing.fees_and_notes)
            closed_periods = _make_periods(lines, days, partner, closing.digest.hex())
            booked_day = closing.details.time_ms // DAY_MS
            periods += (replace(period, entry_ids=entry_ids, booked_day=booked_day) for period in closed_periods)
    log = (*books.log, *books.lacking(fees_and_notes))
    return _with_first_term(replace(books, periods=tuple(periods), log=log), journal, partner)


def _with_first_term(books: CarrierBooks, journal: OwnJournal, partner: str) -> CarrierBooks:
    if journal.payment_days is None:
        return books
    term = PaymentTerm(partner=partner, days=journal.payment_days, first_day=0, actor="", time_ms=0)
    return replace(books, log=(*books.log, term))


def _make_periods(lines: Sequence[Line], days: Days, partner: str, digest: str = "") -> Iterator[BilledPeriod]:
    """Yield a statement as the books have it: one period for each currency."""
    for currency in sorted({line.currency for line in lines} - {NO_CURRENCY}):
        revenue, cost = _sum_charges(lines, currency, partner)
        yield BilledPeriod(
            partner=partner,
            days=days,
            digest=digest,
            currency=currency,
            revenue=revenue,
            cost=cost,
            booked_day=now_ms() // DAY_MS,
            earlier_costs=find_earlier_costs(lines, days, partner, currency),
        )


def _sum_charges(lines: Sequence[Line], currency: str, partner: str) -> tuple[int, int]:
    """Return what we charge, and what the partner charges."""
    in_currency = [line for line in lines if line.currency == currency]
    revenue = sum(to_call_units(Decimal(line.amount)) for line in in_currency if line.charged_by != partner)
    cost = sum(to_call_units(Decimal(line.amount)) for line in in_currency if line.charged_by == partner)
    return revenue, cost


def _movements_until(books: CarrierBooks, partner: str, last_day: int) -> list[Movement]:
    """Return the movements of an account in order, without the entries that were wrong from the start."""
    mistakes = {name for name, entry in books.entries.items() if name in books.reversals and entry.kind != "payment"}
    movements = []
    for movement in list_movements(books):
        is_in_account = movement.partner == partner and movement.effective_day <= last_day
        if is_in_account and movement.amount and movement.id.removesuffix(REVERSAL_SUFFIX) not in mistakes:
            movements.append(movement)
    return sorted(movements, key=lambda movement: movement.effective_day)


def _with_title(movements: list[Movement], title: str) -> list[Movement]:
    """Return movements whose texts have the partner's display name. Their references are not in these texts."""

    def retitle(movement: Movement) -> Movement:
        pattern = rf"\b(to|from|by) {re.escape(movement.partner)}(?= for |$)"
        # With a function as the replacement, a backslash in the title stays text.
        return movement._replace(text=re.sub(pattern, lambda match: f"{match[1]} {title}", movement.text))

    return list(map(retitle, movements)) if title else movements


def _text_of(movement: Movement) -> str:
    """Return what the partner reads. The reasons for write-offs and reversals are internal."""
    if movement.contra in {"write_offs", "bank_charges"}:
        return "Adjustment"
    has_reference = movement.reference and not movement.type.endswith(("_reversal", "revenue", "cost"))
    return f"{movement.text}: {movement.reference}" if has_reference else movement.text


def _line_of(movement: Movement, review: StatementReview) -> Line:
    text = _text_of(movement)
    first_day, _ = parse_period_days(review.period)
    if movement.effective_day < first_day:
        text = f"{text}, for {format_periods(movement.periods)}"
    return Line(
        period=review.period,
        causes=[ENTRY],
        reference=movement.id,
        text=text,
        charged_by=review.made_by if is_ours(movement) else review.partner,
        currency=movement.currency,
        calls=0,
        seconds=0,
        amount=format_money(movement.amount if is_ours(movement) else -movement.amount, movement.currency),
    )


def _payment_of(lines: Sequence[Line], currency: str, review: StatementReview) -> Payment:
    revenue, cost = _sum_charges(lines, currency, review.partner)
    amount = format_money(abs(revenue - cost), currency)
    if revenue >= cost:
        return Payment(pays=review.partner, to=review.made_by, amount=amount, currency=currency)
    return Payment(pays=review.made_by, to=review.partner, amount=amount, currency=currency)


def _account_rows(
    movements: Sequence[Movement],
    previous: Sequence[Movement] | None,
    entries: Sequence[Movement],
    currency: str,
    days: Days,
) -> Iterator[AccountRow]:
    """Yield the rows that lead from the balance on the previous statement to the balance on this one.

    entries: those in this statement's amount to pay.
    """

    def row(day: int, text: str, amount: int) -> AccountRow:
        return AccountRow(format_day(day), text, format_money(amount, currency))

    first_day, last_day = days
    in_currency = [movement for movement in movements if movement.currency == currency]
    before = [movement for movement in in_currency if movement.effective_day < first_day]
    during = [movement for movement in in_currency if movement.effective_day >= first_day]
    stated = before if previous is None else [movement for movement in previous if movement.currency == currency]
    carried = [entry for entry in entries if entry.currency == currency and entry.effective_day < first_day]
    yield row(first_day, "Balance brought forward", sum(movement.amount for movement in stated))

    # The days before the period may have changed since the previous statement.
    amounts_now = _sum_by_day_and_text(before)
    amounts_stated = _sum_by_day_and_text(stated)
    amounts_carried = _sum_by_day_and_text(carried)
    for day, text in sorted({*amounts_now, *amounts_stated, *amounts_carried}):
        change = amounts_now[day, text] - amounts_stated[day, text] - amounts_carried[day, text]
        if not change:
            continue
        if (day, text) in amounts_carried:
            yield row(day, f"Moved to this statement: {text}", change)
        elif (day, text) in amounts_now:
            yield row(day, f"Not on the previous statement: {text}", change)
        else:
            yield row(day, f"Cancelled: {text}", change)

    # The calls and the entries on this statement share one row. Payments and the like have their own.
    statement_total = sum(entry.amount for entry in carried)
    entry_ids = {entry.id for entry in entries}
    for movement in during:
        if movement.id in entry_ids or movement.type in {"revenue", "cost"}:
            statement_total += movement.amount
        else:
            yield row(movement.effective_day, _text_of(movement), movement.amount)
    yield row(last_day, "This statement", statement_total)
    yield row(last_day, "Balance", sum(movement.amount for movement in in_currency))


def _sum_by_day_and_text(movements: Sequence[Movement]) -> Counter[tuple[int, str]]:
    """An offset that is not in the books yet has no lasting ID, so movements are compared as the partner reads them."""
    sums = Counter[tuple[int, str]]()
    for movement in movements:
        sums[movement.effective_day, _text_of(movement)] += movement.amount
    return sums
