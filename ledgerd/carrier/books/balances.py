"""Sets payments against periods: what is left to pay for each, what is on account, and what is held back."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from ledgerd.carrier.books.books import CarrierBooks
from ledgerd.carrier.books.records import FEES_AND_NOTES, Entry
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
    awaits_statement: bool = False
    """It has only fees and notes that will be due with a statement that is not closed yet."""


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
        left = Counter[Days]()
        for debt in self.debts:
            if (debt.partner, debt.currency) == account:
                left[debt.days] += debt.outstanding
        return dict(left)


def usable_part(paid: int, owed: int) -> int:
    """Return the part of a payment that settles a debt. Both are positive if the partner is the payer."""
    lowest, highest = sorted((0, owed))
    return max(lowest, min(paid, highest))


def compute_balances(books: CarrierBooks, today: int, open_periods: Mapping[str, Sequence[Days]] = {}) -> Balances:
    """Return the state of all accounts.

    open_periods: those with calls, for each partner whose statements list fees and notes. These are not due before.
    """
    return settle_debts(books, today, find_awaiting(books, open_periods))


def find_awaiting(books: CarrierBooks, open_periods: Mapping[str, Sequence[Days]]) -> set[str]:
    """Return the IDs of the fees and notes that await a statement. open_periods: as for ``compute_balances``."""
    return {
        entry.id
        for entry in books.entries_in_force
        if entry.partner in open_periods and _awaits_statement(books, entry, open_periods[entry.partner])
    }


def settle_debts(books: CarrierBooks, today: int, awaiting: Collection[str], newest: Days | None = None) -> Balances:
    """Return the state of all accounts. Money on account settles the periods that are due first.

    awaiting: the IDs of the fees and notes that await a statement. They take credit last.
    newest: a period that takes credit after the others, even if it is due before them.
    """
    billed, paid, held, credited, unstated = (Counter[PeriodKey]() for _ in range(5))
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
                key = account, books.due_period(entry, share.days)
                billed[key] += share.amount
                if entry.id in awaiting:
                    unstated[key] += share.amount
                elif entry.kind == "credit_note" and entry.creditor == "us":
                    credited[key] -= share.amount
                held[account, share.days] += entry.held

    for (account, days), credit in credited.items():
        # E.g. a credit note of 5 for a period of 2 clears that period, and leaves 3 on account.
        charged = billed[account, days] + credit
        if 0 < charged < credit:
            billed[account, days] = 0
            unused[account] += credit - charged

    unpaid = billed.copy()
    for (account, days), amount in paid.items():
        used = usable_part(amount, billed[account, days])
        unpaid[account, days] -= used
        unused[account] += amount - used

    due_days = {(account, days): books.due_day(account.partner, days) for account, days in billed}
    order = sorted(billed, key=lambda key: (key[1] == newest, due_days[key], key))
    stated_claims = [(key, unpaid[key] - unstated[key]) for key in order]
    whole_claims = [(key, unpaid[key]) for key in order]
    for (account, days), claim in (*stated_claims, *whole_claims):
        used = usable_part(unused[account], usable_part(claim, unpaid[account, days]))
        unused[account] -= used
        unpaid[account, days] -= used

    debts = []
    for (account, days), due_day in due_days.items():
        outstanding = unpaid[account, days]
        debt = Debt(
            due_day=due_day,
            partner=account.partner,
            days=days,
            currency=account.currency,
            billed=billed[account, days],
            outstanding=outstanding,
            is_overdue=outstanding != 0 and due_day < today,
        )
        debts += _split(debt, unstated[account, days], today)
    on_account = {account: -amount for account, amount in unused.items() if amount}
    return Balances(sorted(debts), on_account, held=dict(+held))


def _awaits_statement(books: CarrierBooks, entry: Entry, open_periods: Sequence[Days]) -> bool:
    """The partner's own fees and notes never cause a statement, so they await only that of a period with calls."""
    if entry.creditor != "partner" or entry.kind not in FEES_AND_NOTES or not entry.periods:
        return books.awaits_statement(entry)
    day = min(entry.day, entry.periods[0][1])
    return any(first <= day <= last for first, last in open_periods)


def _split(debt: Debt, unstated: int, today: int) -> list[Debt]:
    """Separate the fees and notes that await a statement from the rest of a period, which is paid first."""
    if not unstated:
        return [debt]
    stated = debt.billed - unstated
    paid = debt.billed - debt.outstanding
    stated_left = stated - usable_part(paid, stated)
    later = debt._replace(
        billed=unstated, outstanding=debt.outstanding - stated_left, is_overdue=False, awaits_statement=True
    )
    rest = debt._replace(billed=stated, outstanding=stated_left, is_overdue=stated_left != 0 and debt.due_day < today)
    return [rest, later] if stated else [later]
