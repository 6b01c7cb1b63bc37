"""One account's part of the carrier's books, with the closings that the service has not copied to them yet."""

from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal

from msgspec.structs import replace

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.books.facts import BilledPeriod
from ledgerd.carrier.billing.books.monthly_fees import due_fees
from ledgerd.carrier.billing.books.records import Entry, PaymentTerm
from ledgerd.carrier.billing.formats.balance import statement_places
from ledgerd.carrier.billing.journal.logged_steps import home_of_account
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.postings.earlier_costs import find_earlier_costs
from ledgerd.carrier.billing.postings.lines import make_lines
from ledgerd.carrier.billing.postings.views import Line, Payment
from ledgerd.carrier.billing.statements.account_state import NO_CURRENCY
from ledgerd.carrier.billing.statements.statement_history import mark_closing
from ledgerd.rating.currencies import format_money
from ledgerd.rating.money import to_call_units
from ledgerd.rating.periods import Cycle, Days, period_of


def read_payment_term(journal: OwnJournal, partner: str, last_day: int) -> PaymentTerm:
    """Return the term within which a period is to be paid. Raises StoreError."""
    return _with_first_term(read_books_of(journal), journal, partner).term(partner, last_day)


def read_books_of(journal: OwnJournal) -> CarrierBooks:
    """Return the books of the carrier that has an account; empty ones outside a carrier. Raises StoreError."""
    home = home_of_account(journal.path.parent)
    return CarrierBooks() if home is None else BooksFile(home).read()


def read_account_books(journal: OwnJournal, all_books: CarrierBooks | None = None) -> CarrierBooks:
    """Return an account's part of the books with all its closings. all_books: if at hand. Raises StoreError."""
    all_books = all_books or read_books_of(journal)
    books = all_books.part_of(journal.partner)
    booked_digests = {period.digest for period in books.periods}
    listed_until_ms = dict[str, int]()
    periods = list(books.periods)
    fees_and_notes: list[Entry] = []
    for step in journal.entries():
        if (closing := step.closing) is None:
            continue
        digest = closing.digest.hex()
        mark = mark_closing(closing, step.time_ms)
        fees_and_notes += closing.fees_and_notes
        if digest not in booked_digests:
            members = closing.statement.period.members
            lines = make_lines(closing.details.entries, members, statement_places(closing.details))
            position = (
                len(books.log) if mark.position is None else all_books.count_before(journal.partner, mark.position)
            )
            fields = mark._replace(position=position)._asdict() | {"booked_day": closing.details.time_ms // DAY_MS}
            periods += (replace(each, **fields) for each in make_periods(lines, closing.days, journal.partner, digest))
        elif mark.listed_until_ms:
            listed_until_ms[digest] = mark.listed_until_ms
    periods = [
        replace(period, listed_until_ms=listed_until_ms[period.digest]) if period.digest in listed_until_ms else period
        for period in periods
    ]
    log = (*books.log, *books.lacking(fees_and_notes))
    return _with_first_term(replace(books, periods=tuple(periods), log=log), journal, journal.partner)


def _with_first_term(books: CarrierBooks, journal: OwnJournal, partner: str) -> CarrierBooks:
    if journal.payment_days is None:
        return books
    term = PaymentTerm(partner=partner, days=journal.payment_days, first_day=0, actor="", time_ms=0)
    return replace(books, log=(*books.log, term))


def make_periods(lines: Sequence[Line], days: Days, partner: str, digest: str = "") -> Iterator[BilledPeriod]:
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


def owed_by(partner: str, payments: Iterable[Payment]) -> dict[str, int]:
    """Return by currency what a partner pays; negative if it receives the amount."""
    return {
        payment.currency: to_call_units(Decimal(payment.amount)) * (1 if payment.pays == partner else -1)
        for payment in payments
    }


def make_payment(amount: int, currency: str, own: str, partner: str) -> Payment:
    """Return an amount that the partner owes as users see it."""
    pays, to = (partner, own) if amount >= 0 else (own, partner)
    return Payment(pays, to, format_money(abs(amount), currency), currency)


def find_fee_days(books: CarrierBooks, partner: str, cycle: Cycle) -> set[int]:
    """Return the days on which our fees and notes to a partner count, up to the end of the current period."""
    _, last_day = period_of(now_ms() // DAY_MS, cycle)
    entries = (*books.entries_in_force, *due_fees(books, last_day + 1))
    issued = (entry for entry in entries if entry.partner == partner and (entry.is_our_charge or entry.is_our_credit))
    return {entry.effective_day for entry in issued if entry.periods and entry.effective_day <= last_day}


def find_periods_of(days: Iterable[int], cycle: Cycle, listed: Sequence[Days], closed: Sequence[Days]) -> list[Days]:
    """Return the periods that bill the entries of some days, unless they are listed already, or before a closed one."""
    closed_until = max((last for _, last in closed), default=-1)
    periods = list[Days]()
    for day in sorted(day for day in days if day > closed_until):
        taken = [*listed, *closed, *periods]
        if not any(first <= day <= last for first, last in taken):
            first, last = period_of(day, cycle)
            first = max([first, *(other_last + 1 for _, other_last in taken if other_last < day)])
            last = min([last, *(other_first - 1 for other_first, _ in taken if other_first > day)])
            periods.append((first, last))
    return periods
