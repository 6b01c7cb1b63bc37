"""Finds the rates that priced the calls of a statement, so that its recipient can recompute each price.

Source: docs/spec/statement-file.md, "Amounts".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal
from functools import cache
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import HOUR_MS
from ledgerd.audit.statements.files import format_utc
from ledgerd.base.tables.workbooks import escape_formula
from ledgerd.carrier.billing.sums.account_calls import OwnCall
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.money import RATE_PLACES
from ledgerd.rating.rate_layers import FOREVER_MS
from ledgerd.rating.schedule.billed_duration import Durations
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.pricer import charge_for
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Rate, Tariff
from ledgerd.rating.schedule.tariff_rates import TariffRates

ROUTES_MAX: Final = 100_000
"""How many routes keep their rates in memory."""


class Route(NamedTuple):
    """The fields of an ``OwnCall`` that decide which rates it may have."""

    is_incoming: bool
    product: str
    digits: str
    currency: str
    destination: str


@dataclass(frozen=True, slots=True, eq=False)
class RateUse:
    """What calls with the same destination and rates share. They share the object too, so it is hashed by identity."""

    charged_by: str
    currency: str
    destination: str
    rate_ids: str
    """Separated by spaces; empty if no rate gives the price."""
    durations: Durations | None
    """Of the first of these rates."""


class _Call(NamedTuple):
    start_ms: int
    destination: str
    seconds: int
    units: int


class _RouteRates(msgspec.Struct, gc=False):
    """The rates that the calls of some routes may have."""

    tariff: Tariff
    currency: str
    destination: str
    candidates: list[list[Rate]]
    """The rates of each prefix, the longest first."""
    sole: tuple[Rate, CallRounding, RateUse] | None = None
    """The only rate that the longest valid prefix has between ``from_ms`` and ``until_ms``, once a call has used it."""
    from_ms: int = 0
    until_ms: int = 0


class UsedRates:
    """Numbers rates in the order in which calls first use them."""

    def __init__(self, own: str, partner: str, rates_of: Callable[[Tariff], TariffRates]) -> None:
        self._own = own
        self._partner = partner
        self._rates_of = cache(rates_of)
        self._ids: dict[tuple[Tariff, str, Rate, CallRounding], int] = {}
        self._uses: dict[tuple[str, str, str, str], RateUse] = {}
        self._by_prefix = defaultdict[Tariff, dict[str, list[Rate]]](dict)
        self._by_route: dict[Route, _RouteRates] = {}
        self._shared: dict[tuple[Tariff, str, str, str], _RouteRates] = {}
        """By tariff, currency, destination and longest prefix with rates, which many routes share."""

    def identify(self, calls: Sequence[OwnCall]) -> dict[str, list[int]]:
        """Return the IDs of the rates of each call, by record. Raises StoreError."""
        uses = self.match(
            [Route(call.is_incoming, call.product, call.digits, call.currency, call.destination) for call in calls],
            [call.start_ms for call in calls],
            [call.seconds for call in calls],
            [call.units for call in calls],
        )
        return {call.record: list(map(int, use.rate_ids.split())) for call, use in zip(calls, uses, strict=True)}

    def match(
        self,
        routes: Sequence[Route],
        starts_ms: Sequence[int],
        durations_s: Sequence[int],
        prices: Sequence[int | None],
    ) -> list[RateUse]:
        """Return the rates of calls that are given by column. It is fastest in order of time. Raises StoreError."""
        if len(self._by_route) > ROUTES_MAX:
            self._by_prefix.clear()
            self._by_route.clear()
            self._shared.clear()
        self._read_routes(set(routes).difference(self._by_route))
        uses = []
        route_rates = map(self._by_route.__getitem__, routes)
        for route, start_ms, seconds, units in zip(route_rates, starts_ms, durations_s, prices, strict=True):
            if units is None:
                uses.append(self._use_of(route, []))
                continue
            if route.sole is not None and route.from_ms <= start_ms < route.until_ms:
                rate, rounding, use = route.sole
                if _charge(rate, rounding, seconds) == units:
                    uses.append(use)
                    continue
            uses.append(self._search(route, _Call(start_ms, route.destination, seconds, units)))
        return uses

    def _read_routes(self, routes: Iterable[Route]) -> None:
        by_tariff = defaultdict[Tariff, list[Route]](list)
        for route in routes:
            by_tariff[Tariff(self._partner, INCOMING if route.is_incoming else OUTGOING, route.product)].append(route)
        for tariff, of_tariff in by_tariff.items():
            rates = self._rates_of(tariff)
            prefixes = {route.digits: _prefixes_of(route.digits, rates) for route in of_tariff}
            by_prefix = self._by_prefix[tariff]
            by_prefix |= rates.read(
                {prefix for of_call in prefixes.values() for prefix in of_call}.difference(by_prefix)
            )
            for route in of_tariff:
                rated = [prefix for prefix in prefixes[route.digits] if prefix in by_prefix]
                new = _RouteRates(tariff, route.currency, route.destination, [by_prefix[prefix] for prefix in rated])
                key = tariff, route.currency, route.destination, rated[0] if rated else ""
                self._by_route[route] = self._shared.setdefault(key, new)

    def _search(self, route: _RouteRates, call: _Call) -> RateUse:
        """Try all rates of a route. If the call had no other, remember its rate until the next change."""
        rates = self._rates_of(route.tariff)
        matches = _find_rates(call, route.candidates, rates)
        use = self._use_of(route, matches)
        by_length = (_in_force_at(call.start_ms, of_prefix, rates) for of_prefix in route.candidates)
        if len(matches) == 1 and matches == next(filter(None, by_length), None):
            route.sole = *matches[0], use
            route.from_ms = call.start_ms
            route.until_ms = min(_changes_after(call.start_ms, route.candidates, rates))
        return use

    def _use_of(self, route: _RouteRates, matches: Sequence[tuple[Rate, CallRounding]]) -> RateUse:
        ids = [self._ids.setdefault((route.tariff, route.currency, *match), len(self._ids) + 1) for match in matches]
        key = self._charged_by(route.tariff), route.currency, route.destination, " ".join(map(str, ids))
        if key not in self._uses:
            durations = (
                Durations(rate.minimum_s, rate.increment_s, rate.grace_s, rate.included_s) for rate, _ in matches
            )
            self._uses[key] = RateUse(*key, next(durations, None))
        return self._uses[key]

    def _charged_by(self, tariff: Tariff) -> str:
        return self._own if tariff.direction == INCOMING else self._partner

    def list_rows(self) -> Iterator[dict[str, object]]:
        """Yield the rows of the statement's table of rates."""
        for (tariff, currency, rate, rounding), rate_id in self._ids.items():
            assert rate.rate is not None
            yield {
                "id": rate_id,
                "charged_by": self._charged_by(tariff),
                "product": escape_formula(tariff.product),
                "prefix": rate.prefix,
                "destination": escape_formula(rate.destination),
                "condition": rate.condition,
                "from_utc": format_utc(rate.from_ms),
                "until_utc": format_utc(rate.until_ms + 999) if rate.until_ms < FOREVER_MS else "",
                "currency": currency,
                "rate": _format_rate(rate.rate),
                "first_rate": _format_rate(rate.rate if rate.first_rate is None else rate.first_rate),
                "fee": _format_rate(rate.fee),
                "minimum_charge": _format_rate(rate.least),
                "minimum_s": rate.minimum_s,
                "increment_s": rate.increment_s,
                "grace_s": rate.grace_s,
                "included_s": rate.included_s,
                "decimals": rounding.places,
                "rounding": "up" if rounding.is_up else "half-up",
            }


def _prefixes_of(digits: str, rates: TariffRates) -> list[str]:
    return [digits[:length] for length in rates.lengths if length <= len(digits)]


def _find_rates(
    call: _Call, candidates: Sequence[Sequence[Rate]], rates: TariffRates
) -> list[tuple[Rate, CallRounding]]:
    """Return the rates that give a call its price. candidates: those of each of its prefixes, the longest first.

    The database keeps neither the caller nor the answer time. So this returns every condition that has the call's
    price, and tries the changes that may have taken effect while it rang.
    """
    if matches := _find_rates_at(call.start_ms, call, candidates, rates):
        return matches
    changes = _changes_after(call.start_ms, candidates, rates)
    while_ringing = sorted(time_ms for time_ms in changes if time_ms <= call.start_ms + HOUR_MS)
    for time_ms in while_ringing:
        if matches := _find_rates_at(time_ms, call, candidates, rates):
            return matches
    return []


def _find_rates_at(
    time_ms: int, call: _Call, candidates: Sequence[Sequence[Rate]], rates: TariffRates
) -> list[tuple[Rate, CallRounding]]:
    for of_prefix in candidates:
        in_force = _in_force_at(time_ms, of_prefix, rates)
        if matches := [(rate, rounding) for rate, rounding in in_force if _gives_price(rate, rounding, call)]:
            return matches
        if any(not rate.condition for rate, _ in in_force):
            break
    return []


def _in_force_at(time_ms: int, of_prefix: Sequence[Rate], rates: TariffRates) -> list[tuple[Rate, CallRounding]]:
    return [
        (rate, rates.uploads[rate.upload].terms.rounding_at(time_ms))
        for rate in of_prefix
        if rate.from_ms <= time_ms < rate.until_ms
    ]


def _changes_after(start_ms: int, candidates: Sequence[Sequence[Rate]], rates: TariffRates) -> set[int]:
    """Return the later times at which one of some rates begins, ends or gets another rounding."""
    changes = set[int]()
    for rate in (rate for of_prefix in candidates for rate in of_prefix):
        changes.update((rate.from_ms, rate.until_ms))
        changes.update(time_ms for time_ms, _ in rates.uploads[rate.upload].terms.later_roundings)
    return {time_ms for time_ms in changes if time_ms > start_ms}


def _gives_price(rate: Rate, rounding: CallRounding, call: _Call) -> bool:
    return _charge(rate, rounding, call.seconds) == call.units and rate.destination in {"", call.destination}


def _charge(rate: Rate, rounding: CallRounding, seconds: int) -> int | None:
    try:
        return charge_for(rate, 1000 * seconds, rounding)
    except PriceError:
        return None


def _format_rate(units: int) -> str:
    return f"{Decimal(units).scaleb(-RATE_PLACES).normalize():f}"
