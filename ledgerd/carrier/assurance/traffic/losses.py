"""Finds the destinations that lost money, and the rate change with which each loss began.

Source: docs/settle/traffic.md, "Losses".
"""

from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from typing import Final, NamedTuple

import msgspec

from ledger.partner_references import UNKNOWN_ORIGIN
from ledgerd.carrier.assurance.traffic.conversion import (
    MARGIN,
    WITH_FACTORS,
    format_sum,
    prepare_cost_factors,
    prepare_factors,
)
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRates
from ledgerd.carrier.assurance.traffic.leg_reader import Span
from ledgerd.carrier.assurance.traffic.report import Omission
from ledgerd.carrier.assurance.traffic.selection import Selection
from ledgerd.carrier.assurance.traffic.sums import UNSUMMED, losses_sql
from ledgerd.carrier.assurance.traffic.table import TrafficTable
from ledgerd.rating.money import RATE_PLACES
from ledgerd.rating.periods import format_day
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.pricer import Pricer, charge_for
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Rate, Tariff
from ledgerd.rating.schedule.tariff_rates import TariffRates

DESTINATIONS_MAX: Final = 25
RatesOf = Callable[[Tariff, int], TariffRates]
"""Returns a tariff's rates in the account that is in force at a time."""


class LossCause(msgspec.Struct, frozen=True, kw_only=True):
    """The change of a rate since which a call costs more than it earns."""

    partner: str
    direction: str
    """``outgoing`` for a supplier's rate, ``incoming`` for a customer's."""
    prefix: str
    from_ms: int
    old_rate: str
    new_rate: str
    currency: str
    file: str


class LosingDestination(msgspec.Struct, frozen=True, kw_only=True):
    """A destination to which some calls cost more than they earned."""

    destination: str
    margin: str
    """Of all its calls."""
    loss: str
    """Of the ``loss_calls`` alone."""
    loss_calls: int
    first_day: str
    """The day of the first of them."""
    customer: str
    """With ``supplier``, the route of the call that lost most."""
    supplier: str
    cause: LossCause | None
    """Null if that call would have lost money at all earlier rates too."""


class TrafficLosses(msgspec.Struct, frozen=True):
    """The destinations with the lowest margins, among those with calls at a loss."""

    currency: str
    destinations: list[LosingDestination]
    destination_count: int
    left_out: list[Omission] = []


class _LosingCall(NamedTuple):
    customer: str
    product: str
    supplier: str
    supplier_product: str
    prefix: str
    answer_ms: int
    seconds: int
    revenue_factor: float
    cost_factor: float


def read_losses(
    table: TrafficTable, selection: Selection, rates: ExchangeRates, rates_of: RatesOf, *, currency: str
) -> TrafficLosses:
    """Return the destinations at a loss: first those that lost money as a whole, then by their losing calls."""
    selection = selection.as_spelt_in(table)
    currency, _ = prepare_factors(table, selection.days, rates, currency)
    prepare_cost_factors(table, Span.of_days(selection.days).condition, rates)
    if selection.has_long_prefix:
        calls = f"(FROM {selection.read_calls(table)} WHERE {selection.condition})"
        sums = selection.sums_of_calls_sql(calls)
        losses = f"({losses_sql(calls, 0)})"
    else:
        sums = selection.stored_sums_sql(table, ["destination"])
        losses = f"(FROM (FROM loss_sums UNION ALL ({losses_sql(UNSUMMED, 0)})) WHERE {selection.condition})"
    query = f"""WITH losing AS (
            SELECT destination, sum(lost) AS loss, sum(calls) AS calls, min(day) AS first_day,
                arg_max(struct_pack(
                    customer, product, supplier, supplier_product, prefix := worst.prefix, answer_ms := worst.answer_ms,
                    seconds := worst.seconds, revenue_factor, cost_factor
                ), worst.cost * cost_factor - worst.revenue * revenue_factor) AS worst
            FROM (SELECT *, cost * cost_factor - revenue * revenue_factor AS lost FROM {losses} losses {WITH_FACTORS})
            WHERE lost > 0 GROUP BY 1
        ), whole AS (
            SELECT destination, sum({MARGIN}) AS margin FROM {sums} sums {WITH_FACTORS} WHERE NOT is_failover GROUP BY 1
        ) SELECT *, count(*) OVER () AS destinations FROM losing JOIN whole USING (destination)
        ORDER BY least(margin, 0), loss DESC, destination LIMIT {DESTINATIONS_MAX}"""
    if not (rows := table.fetch_dicts(query, selection.values)):
        return TrafficLosses(currency, [], 0)
    worst = {row["destination"]: _LosingCall(**row["worst"]) for row in rows}
    destinations = [
        LosingDestination(
            destination=row["destination"],
            margin=format_sum(row["margin"], currency),
            loss=format_sum(row["loss"], currency),
            loss_calls=row["calls"],
            first_day=format_day(row["first_day"]),
            customer=worst[row["destination"]].customer,
            supplier=worst[row["destination"]].supplier,
            cause=_find_cause(worst[row["destination"]], rates_of),
        )
        for row in rows
    ]
    return TrafficLosses(currency, destinations, rows[0]["destinations"])


class _PriceHistory:
    """What one side of a call would have cost at any earlier time, at the exchange rate of its own day."""

    def __init__(self, call: _LosingCall, tariff: Tariff, factor: float, rates_of: RatesOf) -> None:
        self._call = call
        self._tariff = tariff
        self._factor = factor
        self._rates = rates = rates_of(tariff, call.answer_ms)
        by_prefix = rates.read({call.prefix[:length] for length in rates.lengths})
        self._pricer = Pricer(by_prefix.get, rates.lengths, {key: each.terms for key, each in rates.uploads.items()})
        limits = (time_ms for own in by_prefix.values() for rate in own for time_ms in (rate.from_ms, rate.until_ms))
        self.changes = {time_ms for time_ms in limits if 0 < time_ms <= call.answer_ms}

    def _rate_at(self, time_ms: int) -> Rate:
        rate = self._pricer.find(self._call.prefix, UNKNOWN_ORIGIN, time_ms)
        if rate is None or rate.rate is None:
            raise PriceError("there is no rate")
        return rate

    def price_at(self, time_ms: int) -> float:
        """Raises PriceError if the call would have had no price."""
        rate = self._rate_at(time_ms)
        rounding = self._rates.uploads[rate.upload].terms.rounding_at(self._call.answer_ms)
        units = charge_for(rate, 1000 * self._call.seconds, rounding)
        return self._factor * (units or 0)

    def describe(self, time_ms: int) -> LossCause:
        old = self._rate_at(time_ms - 1)
        new = self._rate_at(time_ms)
        upload = self._rates.uploads[new.upload]
        return LossCause(
            partner=self._tariff.partner,
            direction=self._tariff.direction,
            prefix=new.prefix,
            from_ms=time_ms,
            old_rate=_format_rate(old),
            new_rate=_format_rate(new),
            currency=upload.terms.currency,
            file=upload.file if new.from_ms == time_ms else "",
        )


def _find_cause(call: _LosingCall, rates_of: RatesOf) -> LossCause | None:
    """Return the latest change before which a call would not have lost money."""
    sold = _PriceHistory(call, Tariff(call.customer, INCOMING, call.product), call.revenue_factor, rates_of)
    bought = _PriceHistory(call, Tariff(call.supplier, OUTGOING, call.supplier_product), call.cost_factor, rates_of)
    for time_ms in sorted(sold.changes | bought.changes, reverse=True):
        with suppress(PriceError):
            old_revenue = sold.price_at(time_ms - 1)
            new_revenue = sold.price_at(time_ms)
            old_cost = bought.price_at(time_ms - 1)
            new_cost = bought.price_at(time_ms)
            if old_cost <= old_revenue and new_cost > new_revenue:
                cost_rose_more = new_cost - old_cost >= old_revenue - new_revenue
                return (bought if cost_rose_more else sold).describe(time_ms)
    return None


def _format_rate(rate: Rate) -> str:
    return f"{Decimal(rate.rate or 0).scaleb(-RATE_PLACES).normalize():f}"
