"""Adds up an own account's days by period, so that showing it costs little more after a year than after a week."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Sequence
from functools import cache

from ledgerd.carrier.billing.books.facts import month_end
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.sums.call_sums import CallSums
from ledgerd.rating.periods import Days, period_of


class PeriodSums:
    """Keeps the sums of one account's past days, merged as far as its periods allow.

    This would not do for a partner on a chain, whose open statements and disputes may concern any days.
    """

    def __init__(self) -> None:
        self._source: object = None
        self._merged: list[CallSums] = []

    def merge(self, account: AccountState, sums: Sequence[CallSums]) -> list[CallSums]:
        """Return fewer sums that give the same amount for each period and month, but not for each day."""
        today = account.breakdown.today
        past = [each for each in sums if each.day < today]
        if (source := (past, len(account.history.agreed), len(account.terms))) != self._source:
            self._source = source
            self._merged = _merge_days(account, past)
        return [*self._merged, *(each for each in sums if each.day >= today)]


def _merge_days(account: AccountState, sums: Sequence[CallSums]) -> list[CallSums]:
    books = account.closed
    cut_offs = sorted({0, *account.breakdown.cut_offs})
    open_parts = cache(books.open_parts)

    @cache
    def period_with(day: int) -> Days:
        if day in books.closed_by:
            return books.in_force[books.closed_by[day]].days
        parts = open_parts(period_of(day, account.billing_on(day).cycle))
        return next((first, last) for first, last in parts if first <= day <= last)

    alike = defaultdict[object, list[CallSums]](list)
    for each in sums:
        kind = each.is_incoming, each.currency, each.outcome, each.is_corrected
        # A statement bills only the calls up to its block, so those on either side of a cut-off stay apart.
        cut_off = bisect_left(cut_offs, max(each.last_heights))
        alike[period_with(each.day), month_end(each.day), kind, cut_off].append(each)
    return list(map(_add_up, alike.values()))


def _add_up(group: Sequence[CallSums]) -> CallSums:
    """Return the sum of some days, under the first of them."""
    return group[0]._replace(
        first_heights=min(each.first_heights for each in group),
        last_heights=max(each.last_heights for each in group),
        totals=tuple(map(sum, zip(*(each.totals for each in group), strict=True))),
    )
