"""Finds the lines of a statement that change what a supplier charges for the calls of earlier periods."""

from collections.abc import Iterable
from decimal import Decimal

from ledgerd.carrier.billing.books.facts import EarlierCost
from ledgerd.carrier.billing.postings.views import Line
from ledgerd.rating.money import to_call_units
from ledgerd.rating.periods import Days, parse_period_days


def find_earlier_costs(lines: Iterable[Line], days: Days, partner: str, currency: str) -> tuple[EarlierCost, ...]:
    """Return the late calls, corrections and rate changes. A dispute or a note is agreed in addition to an invoice."""
    charges = (line for line in lines if (line.charged_by, line.currency) == (partner, currency) and not line.reference)
    costs = (EarlierCost(parse_period_days(line.period), to_call_units(Decimal(line.amount))) for line in charges)
    return tuple(cost for cost in costs if cost.days != days and cost.amount)
