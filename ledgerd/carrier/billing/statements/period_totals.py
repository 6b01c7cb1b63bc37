"""Adds the bills to the periods of an own account, so that lists agree with the documents.

Source: docs/settle/own-statements.md, "The bill".
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import cast

from msgspec.structs import replace

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.biller import Biller
from ledgerd.carrier.billing.books.bills import Bill
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import AccountFacts, BilledPeriod, EarlierCost, OpenAmount
from ledgerd.carrier.billing.books.invoice_offsets import UNBILLED
from ledgerd.carrier.billing.books.records import Entry, MonthlyFee
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.postings.earlier_costs import find_earlier_costs
from ledgerd.carrier.billing.postings.views import Account, AccountPeriod
from ledgerd.carrier.billing.statements.account_books import (
    find_fee_days,
    find_periods_of,
    make_payment,
    owed_by,
    read_account_books,
    read_books_of,
)
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.account_state import NO_CURRENCY
from ledgerd.carrier.billing.statements.statement_bills import describe_bills, has_books, list_totals, read_bills
from ledgerd.rating.money import to_call_units
from ledgerd.rating.periods import Cycle, Days, format_day, format_period, parse_period_days, period_of

EarlierCosts = Mapping[str, tuple[EarlierCost, ...]]
"""By currency, those that the next statement will have."""


def _has_charges(books: CarrierBooks) -> bool:
    return any(isinstance(each, MonthlyFee) or (isinstance(each, Entry) and each.creditor) for each in books.log)


def _bill_in_order(
    biller: Biller, partner: str, calls: Mapping[Days, Mapping[str, int]], earlier_costs: EarlierCosts
) -> Iterator[tuple[Days, list[Bill]]]:
    """Yield the bills of open periods, as if they were closed now. calls: what the partner owes in each currency."""
    for days in sorted(calls):
        owed = dict.fromkeys(earlier_costs, 0) | dict(calls[days])
        periods = [
            _as_draft(partner, days, currency, amount, earlier_costs.get(currency, ()))
            for currency, amount in owed.items()
            if currency != NO_CURRENCY
        ]
        yield days, biller.close(days, format_period(days), periods, now_ms()).bills
        # Only the next statement has them.
        earlier_costs = {}


def _as_draft(partner: str, days: Days, currency: str, owed: int, costs: tuple[EarlierCost, ...]) -> BilledPeriod:
    return BilledPeriod(
        partner=partner,
        days=days,
        digest="",
        currency=currency,
        revenue=max(owed, 0),
        cost=max(-owed, 0),
        booked_day=0,
        earlier_costs=costs,
    )


def with_period_totals(accounts: Iterable[Account], log: AccountLog) -> Iterator[Account]:
    """Yield accounts with their bills, and with the periods that have only fees and notes.

    Damaged books leave the accounts as they are. Each statement then has them among its obstacles.
    """
    books: CarrierBooks | None = None
    for account in accounts:
        complete = account
        with suppress(StoreError):
            if (journal := log.journal_of(account.partner)) is not None and has_books(journal):
                books = books or read_books_of(journal)
                complete = _with_totals(account, books, journal, log.member_id)
        yield complete


def _with_totals(account: Account, books: CarrierBooks, journal: OwnJournal, own: str) -> Account:
    """Return an account in which each period has its bill: the stored one if it is closed, and else its draft's."""
    partner = account.partner
    partner_books = read_account_books(journal, books)
    periods = _with_periods_of_fees(account, partner_books, own)
    stored = read_bills(journal)
    with_calls = [parse_period_days(each.period) for each in account.periods if not each.digest]
    biller = Biller(partner_books, partner, stored, with_calls, journal.listing.title)
    drafts = _draft_bills(biller, account, periods)
    with_bills = []
    for period in periods:
        bills = stored.get(period.digest, []) if period.digest else drafts[parse_period_days(period.period)]
        total = period.total
        if any(bill.fees for bill in bills):
            total = list_totals(bills, period.total or period.payments, own, partner)
        with_bills.append(replace(period, total=total, bill=describe_bills(bills, own, partner)))
    return replace(account, periods=with_bills)


def _with_periods_of_fees(account: Account, partner_books: CarrierBooks, own: str) -> list[AccountPeriod]:
    """Return an account's periods and those that have only fees and notes, the latest first."""
    if not _has_charges(partner_books):
        return list(account.periods)
    fee_days = find_fee_days(partner_books, account.partner, cast("Cycle", account.cycle))
    periods = [*account.periods, *find_further_periods(account, fee_days)]
    periods.sort(key=lambda each: (each.last_day, each.first_day), reverse=True)
    return _move_adjustments(account, periods, own)


def _draft_bills(biller: Biller, account: Account, periods: Sequence[AccountPeriod]) -> dict[Days, list[Bill]]:
    """Return the bills of the open ones among an account's periods."""
    partner = account.partner
    currencies = {line.currency for line in account.adjustments}
    earlier_costs = {name: find_earlier_costs(account.adjustments, UNBILLED, partner, name) for name in currencies}
    open_periods = (each for each in periods if not each.digest)
    calls = {parse_period_days(each.period): owed_by(partner, each.total or each.payments) for each in open_periods}
    return dict(_bill_in_order(biller, partner, calls, earlier_costs))


def _move_adjustments(account: Account, periods: list[AccountPeriod], own: str) -> list[AccountPeriod]:
    """Return periods, the latest first, whose earliest open one has the adjustments even if it has no calls."""
    earliest = next((each for each in reversed(periods) if not each.digest), None)
    if earliest is None or earliest in account.periods:
        return periods
    owed = Counter[str]()
    for line in account.adjustments:
        owed[line.currency] += to_call_units(Decimal(line.amount)) * (1 if line.charged_by == own else -1)
    total = [make_payment(amount, currency, own, account.partner) for currency, amount in owed.items()]
    return [replace(each, total=total if each is earliest else []) for each in periods]


def with_due_totals(account: AccountFacts, books: CarrierBooks, journal: OwnJournal) -> AccountFacts:
    """Return an account whose ended periods, even those without calls, add up to what their drafts ask for.

    Raises StoreError.
    """
    if account.problem:
        return account
    partner_books = read_account_books(journal, books)
    if not (partner_books.log or account.has_adjustments):
        return account
    return replace(account, open=_add_differences(account.open, _find_asked(account, partner_books, journal)))


def _find_asked(account: AccountFacts, partner_books: CarrierBooks, journal: OwnJournal) -> dict[tuple[str, str], int]:
    """Return what the drafts of the ended periods ask for, by period and currency."""
    with_calls = account.list_periods("running", "due")
    without_calls = _find_periods_without_calls(account, partner_books, with_calls)
    owed = _sum_due_amounts(account, sorted([*account.list_periods("due"), *without_calls]), with_calls)
    biller = Biller(partner_books, account.partner, read_bills(journal), with_calls)
    return {
        (format_period(days), bill.currency): bill.amount_to_pay
        for days, bills in _bill_in_order(biller, account.partner, owed, account.earlier_costs)
        for bill in bills
        if bill.fees or bill.total
    }


def _add_differences(items: Sequence[OpenAmount], asked: Mapping[tuple[str, str], int]) -> list[OpenAmount]:
    """Return open amounts in order, in which the calls and additions of each ended period come to what is asked."""
    unlisted = dict(asked)
    adjusted = []
    for item in items:
        if item.state == "due":
            amount_to_pay = unlisted.pop((item.period, item.currency), 0)
            adjusted.append(replace(item, additions=amount_to_pay - item.amount))
        else:
            adjusted.append(item)
    for (period, currency), amount_to_pay in unlisted.items():
        adjusted.append(OpenAmount("due", currency, 0, period, additions=amount_to_pay))
    return sorted(adjusted, key=lambda item: parse_period_days(item.period) if item.period else UNBILLED)


def _sum_due_amounts(
    account: AccountFacts, periods: Sequence[Days], with_calls: Sequence[Days]
) -> dict[Days, Counter[str]]:
    """Return the calls and adjustments of the ended periods, in each currency. The earliest bills the adjustments."""
    amounts = {days: Counter(dict.fromkeys(account.currencies, 0)) for days in periods}
    # The account lists adjustments as additions to its first period with calls, but an earlier one takes them over.
    starts_without_calls = bool(periods) and periods[0] < min(with_calls, default=UNBILLED)
    for item in account.open:
        if item.state == "due":
            adjustments = 0 if starts_without_calls else item.additions
            amounts[parse_period_days(item.period)][item.currency] += item.amount + adjustments
        elif item.state == "adjustments" and starts_without_calls:
            amounts[periods[0]][item.currency] += item.amount
    return amounts


def _find_periods_without_calls(
    account: AccountFacts, partner_books: CarrierBooks, with_calls: Sequence[Days]
) -> list[Days]:
    """Return the ended periods that bill fees. Late fees and adjustments need one only if no other period is open."""
    today = now_ms() // DAY_MS
    closed = [each.days for each in partner_books.periods_in_force]
    fee_days = find_fee_days(partner_books, account.partner, account.cycle)
    periods = find_periods_of(fee_days, account.cycle, with_calls, closed)
    has_late_items = account.has_adjustments or any(
        partner_books.awaits_statement(each, ()) for each in partner_books.entries_in_force
    )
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


def find_further_periods(account: Account, days: Iterable[int]) -> list[AccountPeriod]:
    """Return the periods of some days, except those that the account lists, and those before a closed one."""
    taken = [parse_period_days(each.period) for each in account.periods]
    closed = [parse_period_days(each.period) for each in account.periods if each.state == "agreed"]
    today = now_ms() // DAY_MS

    def describe(period: Days) -> AccountPeriod:
        due = AccountPeriod(format_period(period), format_day(period[0]), format_day(period[1]), "due", "", [])
        return due if period[1] < today else replace(due, state="running")

    return list(map(describe, find_periods_of(days, cast("Cycle", account.cycle), taken, closed)))
