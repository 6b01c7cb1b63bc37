"""Lists the balances of all partners at the end of a day, split by how long they had been overdue.

Source: docs/settle/books.md, "Balances on a day".
"""

import datetime as dt
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Final

from ledgerd.carrier.billing.books.balances import find_awaiting, settle_debts
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.records import Entry, Record, Reversal
from ledgerd.carrier.billing.books.replay import AccountKey
from ledgerd.carrier.billing.books.views import AgedBalance, AgedBalances
from ledgerd.rating.currencies import format_money
from ledgerd.rating.periods import Days

_AGES: Final = ("not_due", "overdue_1_30", "overdue_31_60", "overdue_61_90", "overdue_over_90")
_AGE_LIMITS_DAYS: Final = (0, 30, 60, 90)
"""The most days after the due date for each of ``_AGES`` but the last."""
_PARTS: Final = (*_AGES, "on_account")
AGEING_COLUMNS: Final = ("date", "partner", "currency", "balance", *_PARTS)


def age_balances(
    books: CarrierBooks, day: int, accounts: Iterable[AccountKey], open_periods: Mapping[str, Sequence[Days]]
) -> tuple[list[AgedBalance], list[AgedBalance]]:
    """Return the totals by currency, and the balance of each account.

    accounts: those to list even without entries. open_periods: as for ``compute_balances``.
    """
    later_statements = (period for period in books.periods_in_force if period.days[1] > day)
    awaiting = find_awaiting(books, open_periods).union(*(period.entry_ids for period in later_statements))
    balances = settle_debts(_books_on(books, day), day, awaiting)
    parts = defaultdict[AccountKey, Counter[str]](Counter, {account: Counter() for account in accounts})
    for debt in balances.debts:
        days_overdue = day - debt.due_day if debt.is_overdue else 0
        age = _AGES[bisect_left(_AGE_LIMITS_DAYS, days_overdue)]
        parts[AccountKey(debt.partner, debt.currency)][age] += debt.outstanding
    for account, amount in balances.on_account.items():
        parts[account]["on_account"] += amount
    totals = defaultdict[AccountKey, Counter[str]](Counter)
    for account, amounts in parts.items():
        totals[AccountKey("", account.currency)].update(amounts)
    return _describe(totals), _describe(parts)


def _books_on(books: CarrierBooks, day: int) -> CarrierBooks:
    """Return the books with what a statement of account has up to a day, whenever it was entered."""

    def counts(record: Record) -> bool:
        if isinstance(record, Reversal):
            # A payment counts until the bank returns it, whereas a mistake was wrong from the start.
            is_due = record.day <= day or books.is_mistake(record.entry_id)
            return is_due and counts(books.entries[record.entry_id])
        return not isinstance(record, Entry) or record.effective_day <= day

    return books.only(counts, lambda period: period.days[1] <= day)


def _describe(parts: Mapping[AccountKey, Counter[str]]) -> list[AgedBalance]:
    return [
        AgedBalance(
            partner=partner,
            currency=currency,
            balance=format_money(amounts.total(), currency),
            **{name: format_money(amounts[name], currency) for name in _PARTS},
        )
        for (partner, currency), amounts in sorted(parts.items())
    ]


def ageing_rows(balances: AgedBalances) -> Iterator[tuple[object, ...]]:
    """Yield the rows of a file with ``AGEING_COLUMNS``."""
    for row in balances.partners:
        amounts = (Decimal(getattr(row, name)) for name in ("balance", *_PARTS))
        yield dt.date.fromisoformat(balances.day), row.partner, row.currency, *amounts
