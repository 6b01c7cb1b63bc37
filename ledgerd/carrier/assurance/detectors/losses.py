"""Finds routes whose calls cost more than they are sold for."""

from collections import defaultdict
from typing import Final, NamedTuple

from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.assurance.detectors.findings import CURRENT_MS, AlarmFinding, Amounts, Calls

BELOW_COST: Final = "below-cost"
LOSS_EUROS_MIN: Final = 2
CALLS_MIN: Final = 10
"""With fewer calls, a small loss may be due to different billing increments."""
LARGE_LOSS_EUROS: Final = 20


class _Sale(NamedTuple):
    """One customer's calls on a route. The loss is in the customer's currency."""

    customer: str
    calls: int
    loss: float
    currency: str


def find_losses(calls: Calls) -> tuple[list[AlarmFinding], set[str]]:
    """Return the routes that lose money, and why others could not be checked."""
    findings: dict[tuple[str, str], AlarmFinding] = {}
    unchecked = set[str]()
    # The shorter window shows a new rate before it has used up the earlier margin.
    for window_ms in (HOUR_MS, CURRENT_MS):
        routes = defaultdict[tuple[str, str], list[_Sale]](list)
        for supplier, destination, customer, sold_in, bought_in, count, revenue, cost in calls.query(
            f"""SELECT supplier, destination, customer, revenue_currency, cost_currency,
                count(*), sum(revenue), sum(cost)
            FROM call WHERE {calls.ended_within(window_ms)} AND revenue IS NOT NULL AND cost > 0
            GROUP BY ALL HAVING sum(cost) > sum(revenue) OR revenue_currency != cost_currency"""
        ):
            factor = calls.factor(bought_in, sold_in)
            if factor is None:
                unchecked.add(f"Calls bought in {bought_in} and sold in {sold_in} are not checked for losses")
            elif (loss := cost * factor - revenue) > 0:
                routes[supplier, destination].append(_Sale(customer, count, loss, sold_in))
        for route, sales in routes.items():
            euros = sum(sale.loss / calls.euro(sale.currency) for sale in sales)
            has_many_calls = sum(sale.calls for sale in sales) >= CALLS_MIN
            if euros >= (LOSS_EUROS_MIN if has_many_calls else LARGE_LOSS_EUROS):
                findings[route] = _describe(calls, route, sales, window_ms)
    return list(findings.values()), unchecked


def _describe(calls: Calls, route: tuple[str, str], sales: list[_Sale], window_ms: int) -> AlarmFinding:
    supplier, destination = route
    loss = Amounts()
    for sale in sales:
        loss.add(sale.currency, sale.loss)
    customer = sales[0].customer if len(sales) == 1 else ""
    count = sum(sale.calls for sale in sales)
    senders = customer or format_count(len(sales), "customer")
    return AlarmFinding(
        kind=BELOW_COST,
        partner=supplier,
        subject=destination,
        title=f"Calls to {destination or 'an unnamed destination'} via {supplier} are sold below cost",
        text=f"You lost {loss} on {format_count(count, 'call')} from {senders} in {calls.describe_window(window_ms)}.",
        stake=loss.total(calls),
        since_ms=calls.now_ms - window_ms,
        filters={"supplier": supplier, "destination": destination, "customer": customer},
    )
