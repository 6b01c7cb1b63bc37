"""Adds the fees and notes in the books to the periods of an own account, so that lists agree with the documents.

Source: docs/settle/own-statements.md, "The PDF".
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import cast

from msgspec.structs import replace

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.postings.earlier_costs import find_earlier_costs
from ledgerd.carrier.billing.postings.views import Account, AccountPeriod, Payment
from ledgerd.carrier.books.books import CarrierBooks
from ledgerd.carrier.books.facts import AccountFacts, BilledPeriod, EarlierCost, OpenAmount
from ledgerd.carrier.books.invoice_offsets import UNBILLED
from ledgerd.carrier.books.movements import Movement
from ledgerd.carrier.books.records import Entry, FeeEnd, MonthlyFee, Reversal
from ledgerd.carrier.statements.account_log import AccountLog
from ledgerd.carrier.statements.billed_entries import find_billed_entries, find_periods_of, list_closings
from ledgerd.carrier.statements.booked_amounts import (
    books_at,
    find_fee_days,
    find_stated_entries,
    read_books_of,
    with_closings,
)
from ledgerd.rating.currencies import format_money
from ledgerd.rating.money import to_call_units
from ledgerd.rating.periods import Cycle, Days, format_day, format_period, parse_period_days, period_of

EarlierCosts = Mapping[str, tuple[EarlierCost, ...]]
"""By currency, those that the next statement will have."""


class _PartnerBooks:
    """One partner's part of the books. It is small enough to be restored to its state at every closing."""

    def __init__(self, books: CarrierBooks, journal: OwnJournal, own: str, partner: str) -> None:
        """Raises StoreError."""
        places = _find_records(books, partner)
        periods = tuple(period for period in books.periods if period.partner == partner)
        part = CarrierBooks(periods=periods, log=tuple(books.log[place] for place in places))
        self._partner = partner
        self.books = with_closings(part, journal, own, partner)
        self._closings = [
            each if each.position is None else each._replace(position=bisect_left(places, each.position))
            for each in list_closings(journal)
        ]
        self.has_charges = any(
            isinstance(record, MonthlyFee) or (isinstance(record, Entry) and record.creditor is not None)
            for record in self.books.log
        )

    def list_closed_entries(self) -> dict[Days, list[Movement]]:
        """Return the entries on each closed statement."""
        entries = {}
        for place, closing in enumerate(self._closings):
            books = books_at(self.books, self._closings, place, closing.days[1])
            entries[closing.days] = find_stated_entries(books, self._closings, place, self._partner, closing.days)
        return entries

    def list_open_entries(self, periods: Sequence[Days], earlier_costs: EarlierCosts) -> dict[Days, list[Movement]]:
        """Return the entries that each open period will have if they are closed in order, the earliest first."""
        entries = defaultdict[Days, list[Movement]](list)
        if not periods:
            return entries
        drafts = (
            BilledPeriod(
                partner=self._partner,
                days=periods[0],
                digest="",
                currency=currency,
                revenue=0,
                cost=0,
                booked_day=now_ms() // DAY_MS,
                earlier_costs=costs,
            )
            for currency, costs in earlier_costs.items()
        )
        span = (periods[0][0], periods[-1][1])
        books = replace(self.books, periods=(*self.books.periods, *drafts))
        books = books_at(books, self._closings, len(self._closings), span[1])
        for each in find_billed_entries(books, self._partner, span, self._closings):
            days = next(days for days in periods if each.effective_day <= days[1])
            if each.effective_day >= days[0] or books.entries[each.id].is_our_charge:
                entries[days].append(each)
        return entries


def _find_records(books: CarrierBooks, partner: str) -> list[int]:
    """Return the positions of a partner's records in the log."""
    places = []
    ids = set[str]()
    for place, record in enumerate(books.log):
        if isinstance(record, Reversal):
            is_included = record.entry_id in ids
        elif isinstance(record, FeeEnd):
            is_included = record.fee_id in ids
        elif (is_included := record.partner == partner) and isinstance(record, Entry | MonthlyFee):
            ids.add(record.id)
        if is_included:
            places.append(place)
    return places


def with_period_totals(accounts: Iterable[Account], log: AccountLog) -> Iterator[Account]:
    """Yield accounts whose totals include the entries, with the periods that have only these.

    Damaged books leave the accounts as they are. Each statement then has them among its obstacles.
    """
    books: CarrierBooks | None = None
    for account in accounts:
        complete = account
        with suppress(StoreError):
            if (journal := log.journal_of(account.partner)) is not None:
                books = books or read_books_of(journal)
                complete = _with_totals(account, books, journal, log.member_id)
        yield complete


def _with_totals(account: Account, books: CarrierBooks, journal: OwnJournal, own: str) -> Account:
    partner = account.partner
    part = _PartnerBooks(books, journal, own, partner)
    if not part.has_charges:
        return account
    fee_days = find_fee_days(part.books, partner, cast("Cycle", account.cycle))
    periods = [*account.periods, *find_further_periods(account, fee_days)]
    periods.sort(key=lambda each: (each.last_day, each.first_day), reverse=True)
    open_days = sorted(parse_period_days(each.period) for each in periods if not each.digest)
    periods = _move_adjustments(account, periods, own)
    currencies = {line.currency for line in account.adjustments}
    costs = {name: find_earlier_costs(account.adjustments, UNBILLED, partner, name) for name in currencies}
    entries = part.list_closed_entries() | part.list_open_entries(open_days, costs)

    def add_entries(period: AccountPeriod) -> AccountPeriod:
        if not (movements := entries.get(parse_period_days(period.period))):
            return period
        return replace(period, total=_add_up(period.total or period.payments, movements, own, partner))

    return replace(account, periods=list(map(add_entries, periods)))


def _move_adjustments(account: Account, periods: list[AccountPeriod], own: str) -> list[AccountPeriod]:
    """Return periods, the latest first, whose earliest open one has the adjustments even if it has no calls."""
    earliest = next((each for each in reversed(periods) if not each.digest), None)
    if earliest is None or earliest in account.periods:
        return periods
    owed = Counter[str]()
    for line in account.adjustments:
        owed[line.currency] += to_call_units(Decimal(line.amount)) * (1 if line.charged_by == own else -1)
    total = _make_payments(owed, own, account.partner)
    return [replace(each, total=total if each is earliest else []) for each in periods]


def with_due_totals(account: AccountFacts, books: CarrierBooks, journal: OwnJournal, own: str) -> AccountFacts:
    """Return an account whose ended periods have their entries and adjustments in their totals, even without calls.

    Raises StoreError.
    """
    if account.problem:
        return account
    part = _PartnerBooks(books, journal, own, account.partner)
    if not (part.has_charges or account.has_adjustments):
        return account
    with_calls = account.list_periods("running", "due")
    periods = sorted([*account.list_periods("due"), *_find_periods_without_calls(account, part, with_calls)])
    items = account.open
    amounts = Counter[tuple[str, str]]()
    if periods and periods[0] < min(with_calls, default=UNBILLED):
        # The earliest period bills the adjustments.
        items = [replace(item, additions=0) for item in items]
        for item in (item for item in items if item.state == "adjustments"):
            amounts[format_period(periods[0]), item.currency] += item.amount
    for days, movements in part.list_open_entries(periods, account.earlier_costs).items():
        for each in movements:
            amounts[format_period(days), each.currency] += each.amount
    items = [
        replace(item, additions=item.additions + amounts.pop((item.period, item.currency), 0))
        if item.state == "due"
        else item
        for item in items
    ]
    items += (
        OpenAmount("due", currency, 0, period, additions=amount) for (period, currency), amount in amounts.items()
    )
    items.sort(key=lambda item: parse_period_days(item.period) if item.period else UNBILLED)
    return replace(account, open=items)


def _find_periods_without_calls(account: AccountFacts, part: _PartnerBooks, with_calls: Sequence[Days]) -> list[Days]:
    """Return the ended periods that bill fees. Late fees and adjustments need one only if no other period is open."""
    today = now_ms() // DAY_MS
    closed = [each.days for each in part.books.periods_in_force]
    fee_days = find_fee_days(part.books, account.partner, account.cycle)
    periods = find_periods_of(fee_days, account.cycle, with_calls, closed)
    has_late_items = account.has_adjustments or any(map(part.books.awaits_statement, part.books.entries_in_force))
    if has_late_items and not (periods or with_calls):
        return _find_last_ended(account.cycle, closed)
    return [days for days in periods if days[1] < today]


def _find_last_ended(cycle: Cycle, closed: Sequence[Days]) -> list[Days]:
    """Return the last period that has ended, unless it is closed."""
    return find_periods_of([period_of(now_ms() // DAY_MS, cycle)[0] - 1], cycle, [], closed)


def with_due_adjustments(account: AccountFacts) -> AccountFacts:
    """Return an account on a chain with a period for its adjustments, if no other is open to bill them."""
    if account.problem or account.list_periods("running", "due", "sent", "received"):
        return account
    due = (
        OpenAmount("due", item.currency, 0, format_period(days), additions=item.amount)
        for days in _find_last_ended(account.cycle, [period.days for period in account.billed])
        for item in account.open
        if item.state == "adjustments"
    )
    return replace(account, open=[*account.open, *due])


def _add_up(payments: Sequence[Payment], entries: Sequence[Movement], own: str, partner: str) -> list[Payment]:
    owed = Counter[str]()
    for payment in payments:
        owed[payment.currency] += to_call_units(Decimal(payment.amount)) * (1 if payment.pays == partner else -1)
    for entry in entries:
        owed[entry.currency] += entry.amount
    return _make_payments(owed, own, partner)


def _make_payments(owed: Mapping[str, int], own: str, partner: str) -> list[Payment]:
    return [
        Payment(*((partner, own) if amount >= 0 else (own, partner)), format_money(abs(amount), currency), currency)
        for currency, amount in owed.items()
    ]


def find_further_periods(account: Account, days: Iterable[int]) -> list[AccountPeriod]:
    """Return the periods of some days, except those that the account lists, and those before a closed one."""
    taken = [parse_period_days(each.period) for each in account.periods]
    closed = [parse_period_days(each.period) for each in account.periods if each.state == "agreed"]
    today = now_ms() // DAY_MS

    def describe(period: Days) -> AccountPeriod:
        due = AccountPeriod(format_period(period), format_day(period[0]), format_day(period[1]), "due", "", [])
        return due if period[1] < today else replace(due, state="running")

    return list(map(describe, find_periods_of(days, cast("Cycle", account.cycle), taken, closed)))
