"""Converts the amounts of a view into one currency, each at the rate of its day."""

from collections import Counter
from typing import Final

from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRates
from ledgerd.carrier.assurance.traffic.sums import current_sql
from ledgerd.carrier.assurance.traffic.table import TrafficTable
from ledgerd.carrier.billing.legs.bulk_insert import create_table
from ledgerd.rating.currencies import iso_places
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import Days

DEFAULT_CURRENCY: Final = "EUR"
_ALL_DAYS: Final = (0, 2**31 - 1)
WITH_FACTORS: Final = """
    LEFT JOIN (SELECT day, currency AS revenue_currency, factor AS revenue_factor FROM factor) sold
        USING (day, revenue_currency)
    LEFT JOIN (SELECT day, currency AS cost_currency, factor AS cost_factor FROM factor) bought
        USING (day, cost_currency)"""
"""Follows a table of calls or sums. A factor is NULL without an exchange rate, so ``sum`` leaves the amount out."""
MARGIN: Final = "(revenue - unpaired_revenue) * revenue_factor - (cost - unpaired_cost) * cost_factor"


def prepare_factors(table: TrafficTable, days: Days, rates: ExchangeRates, currency: str) -> tuple[str, list[str]]:
    """Prepare ``WITH_FACTORS``; return the currency of the view, and those that the calls have.

    currency: empty for the one in which most calls are sold. All days count, so that it does not vary with the view.
    """
    query = f"""SELECT day, revenue_currency, cost_currency, sum(attempts) FROM {table.sums_sql("sums")}
        WHERE day BETWEEN ? AND ? GROUP BY ALL"""
    sold = Counter[str]()
    bought = Counter[str]()
    needed = set[tuple[int, str]]()
    for day, sold_in, bought_in, attempts in table.fetch_rows(query, days if currency else _ALL_DAYS):
        sold[sold_in] += attempts
        bought[bought_in] += attempts
        if days[0] <= day <= days[1]:
            needed.update((day, name) for name in (sold_in, bought_in) if name)
    used = sorted({name for _, name in needed})
    currency = currency or max(used, key=lambda name: (sold[name], bought[name]), default=DEFAULT_CURRENCY)
    factors = [{"day": day, "currency": name, "factor": rates.factor(name, currency, day)} for day, name in needed]
    create_table(table.cursor, "factor", {"day": "INTEGER", "currency": "VARCHAR", "factor": "DOUBLE"}, factors)
    return currency, used


def prepare_cost_factors(table: TrafficTable, condition: str, rates: ExchangeRates) -> None:
    """Create the table ``cost_factor``, which converts a cost into the currency of its revenue.

    condition: selects the rows of ``sums`` whose days and currencies it has.
    """
    pairs = table.fetch_dicts(f"""SELECT DISTINCT day, revenue_currency, cost_currency FROM {current_sql("sums")}
        WHERE {condition} AND revenue_currency <> '' AND cost_currency <> ''""")
    for pair in pairs:
        pair["factor"] = rates.factor(pair["cost_currency"], pair["revenue_currency"], pair["day"])
    columns = {"day": "INTEGER", "revenue_currency": "VARCHAR", "cost_currency": "VARCHAR", "factor": "DOUBLE"}
    create_table(table.cursor, "cost_factor", columns, pairs)


def format_sum(units: float, currency: str) -> str:
    """Return an amount in 10^-4 of a currency with that currency's decimals."""
    return format_total(round(units), iso_places(currency))
