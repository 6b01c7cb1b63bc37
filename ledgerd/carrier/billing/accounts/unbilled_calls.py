"""Finds the charges of an account that no agreed statement has billed, by the day to which they belong.

Source: docs/settle/books.md, "Calls on no statement".
"""

from collections import Counter
from collections.abc import Iterator

from ledgerd.carrier.billing.books.facts import UnbilledCharge
from ledgerd.carrier.billing.postings.books import Basis, CallGroup
from ledgerd.carrier.billing.postings.entries import Side
from ledgerd.carrier.billing.statements.account_state import NO_CURRENCY, AccountState
from ledgerd.rating.periods import Days


def list_unbilled_charges(account: AccountState) -> Iterator[UnbilledCharge]:
    """Yield those of open periods, and the adjustments to closed ones. The account's sums must be by day."""
    books = account.books

    def charge(day: int, side: Side, currency: str, amount: int, *, is_late: bool) -> UnbilledCharge:
        return UnbilledCharge(account.partner, currency, day, amount, is_revenue=side == account.own, is_late=is_late)

    def is_late_call(group: CallGroup) -> bool:
        first_height = min(filter(None, group.heights), default=0)
        return not group.is_corrected and books.billed_on(group.day, first_height) is None

    adjustments = Counter[tuple[Days, Side, str]]()
    for entry in account.adjustments:
        adjustments[entry.days, entry.charged_by, entry.currency] += entry.amount
    for group in books.groups:
        if group.currency in {"", NO_CURRENCY}:
            continue
        if group.day not in books.closed_by:
            amount = group.recorded[account.own].amount
            yield charge(group.day, group.charged_by, group.currency, amount, is_late=False)
            continue
        # An adjustment is for a whole period, which may span New Year. Only its late calls have days of their own.
        key = books.in_force[books.closed_by[group.day]].days, group.charged_by, group.currency
        if key in adjustments and is_late_call(group):
            amount = group.counted(Basis(account.own)).amount
            adjustments[key] -= amount
            yield charge(group.day, group.charged_by, group.currency, amount, is_late=True)
    for ((_, last_day), side, currency), rest in adjustments.items():
        yield charge(last_day, side, currency, rest, is_late=True)
