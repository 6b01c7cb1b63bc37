"""Finds what a statement bills for the calls of other months than its last.

Source: docs/settle/books.md, "Calls of another month".
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from decimal import Decimal

from ledgerd.carrier.billing.books.facts import MonthCharges, month_end
from ledgerd.carrier.billing.postings.books import BilledStatement, Books
from ledgerd.carrier.billing.postings.entries import Side, other_side
from ledgerd.carrier.billing.postings.views import Line
from ledgerd.rating.money import round_total, to_call_units
from ledgerd.rating.periods import Days, parse_period_days


def sum_other_months(lines: Iterable[Line], days: Days, partner: str, currency: str) -> Iterator[MonthCharges]:
    """Yield the sums of a statement's lines for each period that ends in another month than its own ``days``."""
    by_period = defaultdict[Days, Counter[bool]](Counter)
    for line in lines:
        if line.currency == currency:
            by_period[parse_period_days(line.period)][line.charged_by == partner] += to_call_units(Decimal(line.amount))
    for period, by_partner in sorted(by_period.items()):
        if month_end(period[1]) != month_end(days[1]):
            yield MonthCharges(period, month_end(period[1]), revenue=by_partner[False], cost=by_partner[True])


def find_split_periods(statement: BilledStatement) -> list[Days]:
    """Return the periods that span several months, among those whose calls a statement bills."""
    periods = {entry.days for entry in statement.entries if entry.reference is None}
    return sorted((first, last) for first, last in periods if month_end(first) < last)


def sum_split_months(books: Books, statement: BilledStatement, currency: str, places: int) -> Iterator[MonthCharges]:
    """Yield what a statement and those before it bill for each month of its split periods, apart from the last."""
    for period in find_split_periods(statement):
        if period[0] < books.final_before_day or statement not in books.in_force:
            continue
        digests = {each.digest for each in books.in_force[: books.in_force.index(statement) + 1]}
        first_day = period[0]
        while (last_day := month_end(first_day)) < period[1]:
            charged = _sum_billed_calls(books, (first_day, last_day), currency, digests)
            revenue, cost = (round_total(charged[side], places) for side in (books.own, other_side(books.own)))
            yield MonthCharges(period, last_day, revenue=revenue, cost=cost)
            first_day = last_day + 1


def _sum_billed_calls(books: Books, days: Days, currency: str, digests: set[bytes]) -> Counter[Side]:
    charged = Counter[Side]()
    for group in books.groups:
        if days[0] <= group.day <= days[1] and group.currency == currency:
            billed = books.billed_on(group.day, max(group.heights))
            if billed is not None and billed.digest in digests:
                charged[group.charged_by] += group.counted(billed.basis).amount
    return charged
