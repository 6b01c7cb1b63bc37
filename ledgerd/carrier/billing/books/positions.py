"""Computes due dates, overdue amounts, totals and tasks from the books and the accounts, without I/O."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Final

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.books.balances import Balances, Debt
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import AccountFacts, OpenAmount
from ledgerd.carrier.billing.books.movements import format_periods
from ledgerd.carrier.billing.books.records import Entry, Reversal
from ledgerd.carrier.billing.books.replay import AccountKey, UsedCredit
from ledgerd.carrier.billing.books.views import (
    DayTotal,
    Direction,
    MoneyTask,
    OnAccount,
    Owed,
    PaymentEntry,
    PeriodBalance,
    PeriodCredit,
    Position,
    TaskKind,
    TaskTotal,
    UnstatedAmount,
)
from ledgerd.rating.currencies import format_money, iso_places
from ledgerd.rating.money import format_total, round_to_total
from ledgerd.rating.periods import format_day, format_period

CHART_DAYS: Final = 35
DUE_SOON_DAYS: Final = 7
"""A payment that we owe becomes a task this long before it is due."""
_COLUMNS: Final = (
    "overdue",
    "unpaid",
    "awaiting_you",
    "awaiting_partner",
    "running",
    "in_doubt",
    "balance",
    "unstated",
    "upcoming_fees",
)
_COLUMN_OF: Final = {
    "received": "awaiting_you", "sent": "awaiting_partner", "running": "running", "due": "running",
    "adjustments": "running", "difference": "in_doubt", "claim": "in_doubt",
}  # fmt: skip
Accounts = Mapping[str, Sequence[AccountFacts]]
"""The accounts on each chain."""


def sum_positions(
    balances: Balances, accounts: Accounts, upcoming_fees: Iterable[Entry] = ()
) -> tuple[list[Position], list[Position]]:
    """Return the totals by currency, and by partner and currency."""
    sums = defaultdict[AccountKey, Counter[tuple[str, Direction]]](Counter)
    fees = ((AccountKey(fee.partner, fee.currency), "upcoming_fees", fee.amount) for fee in upcoming_fees)
    for account, column, amount in (*_column_amounts(balances, accounts), *fees):
        for key in (AccountKey("", account.currency), account):
            sums[key][column, _direction_of(amount)] += abs(amount)
    positions = [_make_position(key, sides) for key, sides in sorted(sums.items())]
    return [each for each in positions if not each.partner], [each for each in positions if each.partner]


def _column_amounts(balances: Balances, accounts: Accounts) -> Iterator[tuple[AccountKey, str, int]]:
    closing_balances = Counter(balances.on_account)
    for debt in balances.debts:
        key = AccountKey(debt.partner, debt.currency)
        closing_balances[key] += debt.outstanding
        yield key, "overdue" if debt.is_overdue else "unpaid", debt.outstanding
        if debt.awaits_statement:
            yield key, "unstated", debt.outstanding
    yield from ((key, "unpaid", amount) for key, amount in balances.on_account.items())
    yield from ((key, "balance", amount) for key, amount in closing_balances.items())
    yield from ((key, "in_doubt", -amount) for (key, _), amount in balances.held.items())
    for _, account, item in _open_amounts(accounts):
        amount = -item.amount if item.is_anticipated else item.amount
        yield AccountKey(account.partner, item.currency), _COLUMN_OF[item.state], amount


def _make_position(key: AccountKey, sides: Counter[tuple[str, Direction]]) -> Position:
    columns = {
        name: Owed(
            receivable=format_money(sides[name, "receivable"], key.currency),
            payable=format_money(sides[name, "payable"], key.currency),
        )
        for name in _COLUMNS
    }
    return Position(key.partner, key.currency, **columns)


def sum_days(accounts: Accounts, today: int) -> list[DayTotal]:
    """Return the revenue and cost of recent days, rounded so that they add up to the rounded sum of their calls."""
    revenue = Counter[tuple[int, str]]()
    cost = Counter[tuple[int, str]]()
    for charges in (charges for facts in accounts.values() for account in facts for charges in account.days):
        if charges.day > today - CHART_DAYS:
            revenue[charges.day, charges.currency] += charges.revenue
            cost[charges.day, charges.currency] += charges.cost
    revenues = _round_days(revenue)
    costs = _round_days(cost)
    return [DayTotal(format_day(key[0]), key[1], revenues[key], costs[key]) for key in sorted(revenue)]


def _round_days(amounts: Mapping[tuple[int, str], int]) -> dict[tuple[int, str], str]:
    rounded: dict[tuple[int, str], str] = {}
    for currency in {currency for _, currency in amounts}:
        keys = sorted(key for key in amounts if key[1] == currency)
        units = [amounts[key] for key in keys]
        places = iso_places(currency)
        rounded.update(zip(keys, round_to_total(units, format_total(sum(units), places), places), strict=True))
    return rounded


def find_tasks(debts: Sequence[Debt], accounts: Accounts, today: int) -> list[MoneyTask]:
    """Return what needs action, the largest amount first."""
    tasks = [*_payment_tasks(debts, today), *_statement_tasks(accounts)]
    return sorted(tasks, key=lambda task: -Decimal((task.total or task).amount))


def needs_payment(debt: Debt, today: int) -> bool:
    """Return whether a period is overdue, or we must pay it soon."""
    is_due_soon = debt.due_day <= today + DUE_SOON_DAYS and not debt.awaits_statement
    return debt.is_overdue or (debt.outstanding < 0 and is_due_soon)


def _payment_tasks(debts: Sequence[Debt], today: int) -> Iterator[MoneyTask]:
    groups = defaultdict[tuple[TaskKind, str, str, Direction], list[Debt]](list)
    for debt in debts:
        if needs_payment(debt, today):
            kind: TaskKind = "overdue" if debt.is_overdue else "payment-due"
            groups[kind, debt.partner, debt.currency, _direction_of(debt.outstanding)].append(debt)
    for (kind, partner, currency, direction), group in groups.items():
        yield MoneyTask(
            kind=kind,
            partner=partner,
            period=format_period(group[0].days),
            periods=len(group),
            direction=direction,
            amount=format_money(sum(abs(debt.outstanding) for debt in group), currency),
            currency=currency,
            due_date=format_day(group[0].due_day),
        )


def _statement_tasks(accounts: Accounts) -> Iterator[MoneyTask]:
    # Daily cycles may have many periods without a statement, so these share a task.
    groups = defaultdict[tuple[TaskKind, str, str, str, str], list[OpenAmount]](list)
    for chain, account, item in _open_amounts(accounts):
        if (kind := _task_kind(item)) is not None:
            subject = "" if kind == "prepare" else item.dispute_id or item.period
            groups[kind, chain, account.partner, item.currency, subject].append(item)
    for (kind, chain, partner, currency, _), group in groups.items():
        amount = sum(item.amount for item in group)
        total = amount + sum(item.additions for item in group)
        asked = TaskTotal(_direction_of(total or amount), format_money(abs(total), currency))
        yield MoneyTask(
            kind=kind,
            partner=partner,
            period=group[0].period,
            periods=len(group),
            direction=_direction_of(amount),
            amount=format_money(abs(amount), currency),
            currency=currency,
            chain=chain,
            dispute_id=group[0].dispute_id,
            deadline_ms=group[0].deadline_ms,
            total=None if total == amount else asked,
        )


def _task_kind(item: OpenAmount) -> TaskKind | None:
    if item.is_outdated:
        return "outdated"
    if item.dispute_id:
        return "claim"
    return "approve" if item.state == "received" else "prepare" if item.state == "due" else None


def _open_amounts(accounts: Accounts) -> Iterator[tuple[str, AccountFacts, OpenAmount]]:
    return ((chain, account, item) for chain, facts in accounts.items() for account in facts for item in account.open)


def _direction_of(amount: int) -> Direction:
    return "payable" if amount < 0 else "receivable"


def describe_periods(books: CarrierBooks, debts: Iterable[Debt]) -> list[PeriodBalance]:
    """Return one row for each period and currency that can be paid."""
    return [
        PeriodBalance(
            partner=debt.partner,
            period=format_period(debt.days),
            currency=debt.currency,
            direction=_direction_of(debt.outstanding or debt.billed),
            amount=format_money(abs(debt.billed), debt.currency),
            paid=format_money(abs(debt.billed - debt.outstanding), debt.currency),
            outstanding=format_money(abs(debt.outstanding), debt.currency),
            due_date=format_day(debt.due_day),
            state="overdue" if debt.is_overdue else "unpaid" if debt.outstanding else "paid",
            first_day=format_day(debt.days[0]),
            last_day=format_day(debt.days[1]),
            credits=[_describe_credit(books, credit) for credit in debt.credits],
        )
        for debt in debts
        if not debt.awaits_statement
    ]


def _describe_credit(books: CarrierBooks, credit: UsedCredit) -> PeriodCredit:
    entry = books.entries[credit.entry_id]
    # A fee becomes a credit when it is reversed after its statement.
    name = f"{'cancelled ' if entry.id in books.reversals else ''}{entry.kind.replace('_', ' ')}"
    return PeriodCredit(entry.id, f"{name} {entry.shown_reference}", format_money(abs(credit.amount), entry.currency))


def list_unstated(balances: Balances) -> list[UnstatedAmount]:
    """Return the fees and notes that await a statement, by period."""
    return [
        UnstatedAmount(
            partner=debt.partner,
            period=format_period(debt.days),
            currency=debt.currency,
            direction=_direction_of(debt.billed),
            amount=format_money(abs(debt.billed), debt.currency),
        )
        for debt in balances.debts
        if debt.awaits_statement
    ]


def list_on_account(balances: Balances) -> list[OnAccount]:
    """Return the money on account as users see it."""
    return [
        OnAccount(partner, currency, _direction_of(amount), format_money(abs(amount), currency))
        for (partner, currency), amount in sorted(balances.on_account.items())
    ]


def describe_payment(books: CarrierBooks, payment: Entry) -> PaymentEntry:
    """Return a payment as users see it."""
    reversal = books.reversals.get(payment.id)
    on_account = sum(abs(share.amount) for share in payment.shares if share.days is None)
    return PaymentEntry(
        id=payment.id,
        partner=payment.partner,
        period=format_periods(payment.periods),
        currency=payment.currency,
        direction="received" if payment.amount < 0 else "sent",
        amount=format_money(payment.face_amount, payment.currency),
        on_account=format_money(on_account, payment.currency),
        date=format_day(payment.day),
        reference=payment.reference,
        recorded_by=payment.actor,
        recorded_ms=payment.time_ms,
        reversed_by=reversal.actor if reversal else "",
        reversed_on=format_day(_undone_day(reversal)) if reversal else "",
        reversal_kind="" if reversal is None else "mistake" if reversal.is_mistake else "returned",
        reversal_reason=reversal.shown_reason if reversal else "",
    )


def _undone_day(reversal: Reversal) -> int:
    return reversal.time_ms // DAY_MS if reversal.is_mistake else reversal.day
