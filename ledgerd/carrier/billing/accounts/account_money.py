"""Divides an account into what is billed, awaits approval, is still running or is in doubt, from sums by day.

Source: docs/settle/books.md, "Who owes whom".
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from operator import attrgetter
from typing import cast

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.facts import (
    AccountFacts,
    BilledPeriod,
    DayCharges,
    EarlierCost,
    MonthCharges,
    OpenAmount,
    OpenState,
)
from ledgerd.carrier.billing.books.invoice_offsets import UNBILLED
from ledgerd.carrier.billing.formats.balance import statement_payments, statement_places
from ledgerd.carrier.billing.postings.books import BilledStatement
from ledgerd.carrier.billing.postings.call_months import find_split_periods, sum_other_months, sum_split_months
from ledgerd.carrier.billing.postings.earlier_costs import find_earlier_costs
from ledgerd.carrier.billing.postings.entries import Entry, other_side
from ledgerd.carrier.billing.postings.lines import charged_total, make_lines, make_payments
from ledgerd.carrier.billing.postings.rulings import decide_calls
from ledgerd.carrier.billing.postings.views import AccountPeriod, Payment
from ledgerd.carrier.billing.statements.account_state import NO_CURRENCY, AccountState
from ledgerd.carrier.billing.statements.account_views import draft_calls, list_adjustments, list_periods
from ledgerd.rating.money import round_total, to_call_units
from ledgerd.rating.periods import Days, format_period, overlaps, parse_period_days


def account_facts(
    account: AccountState,
    term_days: int | None,
    days: list[DayCharges] | None = None,
    periods: Sequence[AccountPeriod] = (),
) -> AccountFacts:
    """Return the amounts of an account.

    days: its ``day_charges``, if its sums are no longer by day. periods: its ``list_periods``, if they are at hand.
    """
    open_amounts = *_open_periods(account, periods or list_periods(account)), *account.list_claims()
    unreadable = [format_period(each.days) for each in account.closed.in_force if not each.is_readable]
    closed = (account.history.find(statement.digest) for statement in account.closed.in_force)
    billing = account.billing_on(now_ms() // DAY_MS)
    return AccountFacts(
        partner=account.partner,
        billed=billed_periods(account),
        open=[item for item in open_amounts if item.currency != NO_CURRENCY],
        days=day_charges(account) if days is None else days,
        term_days=term_days,
        currencies=sorted({*billing.currencies} - {NO_CURRENCY}),
        is_synced=account.is_synced,
        problem=f"the agreed statement for {', '.join(unreadable)} cannot be read" if unreadable else "",
        earlier_costs=_open_earlier_costs(account),
        fees_and_notes=[entry for sent in closed if sent is not None for entry in sent.fees_and_notes],
        cycle=billing.cycle,
    )


def _open_earlier_costs(account: AccountState) -> dict[str, tuple[EarlierCost, ...]]:
    lines = list_adjustments(account)
    currencies = {line.currency for line in lines}
    return {currency: find_earlier_costs(lines, UNBILLED, account.partner, currency) for currency in currencies}


def billed_periods(account: AccountState) -> list[BilledPeriod]:
    """Return what each agreed statement bills in each currency."""
    periods = []
    in_force = account.closed.in_force
    for statement in account.history.agreed:
        if (sent := account.history.find(statement.digest)) is None:
            continue
        booked_day = _agreed_day(account, statement)
        signers = {each.member: each.actor for each in account.history.signatures(sent, is_agreed=True)}
        successors = [each for each in in_force if overlaps(each.days, statement.days) and statement not in in_force]
        superseded_day = max((max(booked_day, _agreed_day(account, each)) for each in successors), default=None)
        lines = make_lines(statement.entries, account.members, statement_places(sent.details))
        for currency, balance in _owed_to_us(account, statement_payments(sent.statement, sent.details)).items():
            places = statement_places(sent.details)(currency)
            revenue = charged_total(statement.entries, currency, account.own, places)
            if currency != NO_CURRENCY:
                period = BilledPeriod(
                    partner=account.partner,
                    days=statement.days,
                    digest=statement.digest.hex(),
                    currency=currency,
                    revenue=revenue,
                    cost=revenue - balance,
                    booked_day=booked_day,
                    superseded_day=superseded_day,
                    actor=signers.get(account.members[account.own], ""),
                    earlier_costs=find_earlier_costs(lines, statement.days, account.partner, currency),
                    other_months=tuple(sum_other_months(lines, statement.days, account.partner, currency)),
                    split_months=_split_months(account, statement, currency, places),
                    **sent.mark._asdict(),
                )
                periods.append(period)
    return periods


def _split_months(
    account: AccountState, statement: BilledStatement, currency: str, places: int
) -> tuple[MonthCharges, ...] | None:
    if not find_split_periods(statement):
        return ()
    return tuple(sum_split_months(account.books, statement, currency, places)) if account.is_synced else None


def _agreed_day(account: AccountState, statement: BilledStatement) -> int:
    """Return the day of the last signature whose time is known, but at least the day after the period."""
    sent = account.history.find(statement.digest)
    signatures = [] if sent is None else account.history.signatures(sent, is_agreed=True)
    return max([statement.days[1] + 1, *((signature.time_ms or 0) // DAY_MS for signature in signatures)])


def _owed_to_us(account: AccountState, payments: Sequence[Payment]) -> Counter[str]:
    signs = {account.partner: 1, account.members[account.own]: -1}
    return Counter({each.currency: signs[each.pays] * to_call_units(Decimal(each.amount)) for each in payments})


def _net(account: AccountState, entries: Sequence[Entry]) -> Counter[str]:
    return _owed_to_us(account, make_payments(entries, account.members, account.places_of))


def _open_periods(account: AccountState, periods: Iterable[AccountPeriod]) -> Iterator[OpenAmount]:
    adjustments = Counter[str]()
    for line in list_adjustments(account):
        sign = -1 if line.charged_by == account.partner else 1
        adjustments[line.currency] += sign * to_call_units(Decimal(line.amount))
    unstated = adjustments.copy()
    pending = account.history.latest_pending()
    rows = sorted((each for each in periods if each.state not in {"agreed", "superseded"}), key=attrgetter("first_day"))
    # A day that is on several statements counts with the longest.
    sent_days = [parse_period_days(each.period) for each in rows if each.digest]
    sent_days.sort(key=lambda days: days[0] - days[1])
    for period in rows:
        days = parse_period_days(period.period)
        amounts = _owed_to_us(account, period.payments)
        totals = _owed_to_us(account, period.total or period.payments)
        is_outdated = False
        if not period.digest:
            yield from _nonzero(account, "difference", _differences(account, days, sent_days), period.period)
        elif counted := [other for other in sent_days[: sent_days.index(days)] if overlaps(other, days)]:
            rest = _net(account, draft_calls(account.books, days, pending[days].basis, counted))
            amounts = Counter({currency: rest[currency] for currency in amounts})
        elif account.is_synced:
            draft = account.draft(days, pending[days].basis)
            is_outdated = account.is_outdated(pending[days], draft)
            change = _net(account, draft.entries)
            change.subtract(amounts)
            # The draft includes the open adjustments.
            unstated.subtract(adjustments)
            if is_outdated:
                unstated.update(change)
            else:
                yield from _nonzero(account, "difference", change, period.period)
        state = cast("OpenState", period.state)
        for currency, amount in amounts.items():
            additions = totals[currency] - amount
            yield OpenAmount(
                state, currency, amount, period.period, is_outdated, digest=period.digest, additions=additions
            )
    yield from _nonzero(account, "adjustments", unstated)


def _nonzero(account: AccountState, state: OpenState, amounts: Counter[str], period: str = "") -> Iterator[OpenAmount]:
    rounded = ((currency, round_total(amount, account.places_of(currency))) for currency, amount in amounts.items())
    return (OpenAmount(state, currency, amount, period) for currency, amount in rounded if amount)


def _differences(account: AccountState, days: Days, counted: Sequence[Days]) -> Counter[str]:
    """Return how much more the partner would owe by its own records of the calls that differ, and are undecided.

    counted: periods with rows of their own.
    """
    amounts = Counter[str]()
    decided = {call.group for call in decide_calls(account.books)} if account.books.rulings else set()
    for group in account.books.groups:
        if group.outcome != "differs" or not group.currency or not days[0] <= group.day <= days[1]:
            continue
        if group not in decided and not any(first <= group.day <= last for first, last in counted):
            ours = group.recorded[account.own]
            theirs = group.recorded[other_side(account.own)]
            # A record without a price counts as zero, which is no evidence of a difference.
            change = theirs.amount - ours.amount
            if not (theirs.unpriced and change < 0):
                amounts[group.currency] += change if group.charged_by == account.own else -change
    return amounts


def day_charges(account: AccountState, first_day: int = 0) -> list[DayCharges]:
    """Return what each day's calls cost by our records."""
    amounts = defaultdict[tuple[int, str], list[int]](lambda: [0, 0])
    for each in account.sums:
        if each.day >= first_day and each.currency:
            amounts[each.day, each.currency][0 if each.is_incoming else 1] += each.amount(account.own)
    return [DayCharges(day, currency, revenue, cost) for (day, currency), (revenue, cost) in sorted(amounts.items())]
