"""Lists what is left to pay for each, what is on account, and what is held back."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.replay import AccountKey, UsedCredit, replay_books
from ledgerd.rating.periods import Days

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
    credits: tuple[UsedCredit, ...] = ()


class Balances(NamedTuple):
    """The balance of an account is the sum of its outstanding amounts and what is on account."""

    debts: list[Debt]
    """All periods, including paid ones, the earliest due date first."""
    on_account: dict[AccountKey, int]
    """Prepayments, overpayments and credits that no period has used up. Negative if they are the partner's."""
    held: dict[PeriodKey, int]
    """What we hold back from suppliers' invoices."""

    def outstanding(self, account: AccountKey) -> dict[Days, int]:
        """Return what is left to pay for each period of an account, without what awaits a statement."""
        left = Counter[Days]()
        for debt in self.debts:
            if (debt.partner, debt.currency) == account and not debt.awaits_statement:
                left[debt.days] += debt.outstanding
        return dict(left)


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
        if entry.partner in open_periods and books.awaits_statement(entry, open_periods[entry.partner])
    }


def settle_debts(books: CarrierBooks, today: int, awaiting: Collection[str]) -> Balances:
    """Return the state of all accounts. awaiting: the IDs of the fees and notes that await a statement."""
    accounts = replay_books(books, awaiting)
    debts = []
    for (partner, currency), account in accounts.items():
        for days, billed, outstanding, used_credits in account.list_items():
            due_day = books.due_day(partner, days)
            is_overdue = outstanding != 0 and due_day < today
            debts.append(
                Debt(
                    due_day,
                    partner,
                    days,
                    currency,
                    billed=billed,
                    outstanding=outstanding,
                    is_overdue=is_overdue,
                    credits=used_credits,
                )
            )
    held = Counter[PeriodKey]()
    unstated = Counter[PeriodKey]()
    for entry in books.entries_in_force:
        if entry.held or entry.id in awaiting:
            key = AccountKey(entry.partner, entry.currency), entry.periods[0]
            held[key] += entry.held
            unstated[key] += entry.amount if entry.id in awaiting else 0
    debts += (
        Debt(
            books.due_day(partner, days),
            partner,
            days,
            currency,
            billed=amount,
            outstanding=amount,
            is_overdue=False,
            awaits_statement=True,
        )
        for ((partner, currency), days), amount in unstated.items()
        if amount
    )
    on_account = {key: amount for key, account in accounts.items() if (amount := account.on_account)}
    return Balances(sorted(debts), on_account, held=dict(+held))
