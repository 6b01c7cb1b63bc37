"""Sets payments against periods: what is left to pay for each, what is on account, and what is held back."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from ledgerd.bookkeeping.books import CarrierBooks
from ledgerd.rating.periods import Days


class AccountKey(NamedTuple):
    """The account with a partner in one currency."""

    partner: str
    currency: str


PeriodKey = tuple[AccountKey, Days]


class Debt(NamedTuple):
    """A period in one currency, with what is left to pay."""

    due_day: int
    partner: str
    days: Days
    currency: str
    billed: int
    """Includes its notes, fees and write-offs."""
    outstanding: int
    is_overdue: bool


class Balances(NamedTuple):
    """The balance of an account is the sum of its outstanding amounts and what is on account."""

    debts: list[Debt]
    """All periods, including paid ones, the earliest due date first."""
    on_account: dict[AccountKey, int]
    """Prepayments, overpayments and credits that no period has used up. Negative if they are the partner's."""
    held: dict[PeriodKey, int]
    """What we hold back from suppliers' invoices."""

    def outstanding(self, account: AccountKey) -> dict[Days, int]:
        """Return what is left to pay for each period of an account."""
        return {debt.days: debt.outstanding for debt in self.debts if (debt.partner, debt.currency) == account}


def usable_part(paid: int, owed: int) -> int:
    """Return the part of a payment that settles a debt. Both are positive if the partner is the payer."""
    lowest, highest = sorted((0, owed))
    return max(lowest, min(paid, highest))


def compute_balances(books: CarrierBooks, today: int) -> Balances:
    """Return the state of all accounts. Money on account settles the periods that are due first."""
    billed, paid, held = Counter[PeriodKey](), Counter[PeriodKey](), Counter[PeriodKey]()
    unused = Counter[AccountKey]()
    for period in books.periods:
        net_charge = period.revenue - period.cost if period.superseded_day is None else 0
        billed[AccountKey(period.partner, period.currency), period.days] += net_charge
    for entry in books.entries_in_force:
        account = AccountKey(entry.partner, entry.currency)
        for share in entry.shares:
            if share.days is None:
                unused[account] -= share.amount
            elif entry.kind == "payment":
                paid[account, share.days] -= share.amount
            else:
                billed[account, books.due_period(entry, share.days)] += share.amount
                held[account, share.days] += entry.held

    unpaid = billed.copy()
    for (account, days), amount in paid.items():
        used = usable_part(amount, billed[account, days])
        unpaid[account, days] -= used
        unused[account] += amount - used

    debts = []
    for due_day, account, days in sorted((books.due_day(key.partner, days), key, days) for key, days in billed):
        used = usable_part(unused[account], unpaid[account, days])
        unused[account] -= used
        outstanding = unpaid[account, days] - used
        debt = Debt(
            due_day=due_day,
            partner=account.partner,
            days=days,
            currency=account.currency,
            billed=billed[account, days],
            outstanding=outstanding,
            is_overdue=outstanding != 0 and due_day < today,
        )
        debts.append(debt)
    on_account = {account: -amount for account, amount in unused.items() if amount}
    return Balances(sorted(debts), on_account, held=dict(+held))
