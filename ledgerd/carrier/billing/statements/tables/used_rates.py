"""Finds the rates that priced the calls of a statement, so that its recipient can recompute each price.

The settlement database stores a call's price, but not its rate, its caller or the time for which it was rated. So this
module works backwards: it tries the rates that the call may have had, and keeps those that give its price.
``statement_lines`` writes their IDs into calls.csv, and ``list_rows`` supplies rates.csv.

Terms:

- A *tariff* names one price list: a partner, a direction and a product.
- A *rate* is the price of calls to numbers with one *prefix* during a span of time. The longest prefix wins. It may
  have several rates with different *conditions*, such as the caller's region or the time of day.
- A ``Route`` has the fields of a call that decide its *candidates*: the rates of all prefixes of its number.
- A call's price is in *units* of 10^-4 of the currency.

Steps of ``UsedRates.match``:

1. Read the candidates of the routes that are new (``_read_routes``).
2. Try the rate that the route remembers from an earlier call. This is the fast path.
3. Otherwise search the candidates (``_search``), and number the rates that are used for the first time (``_use_of``).

Example. Prefix 44 costs 0.01 a minute and 447 costs 0.06. A call of 60 s to 4477 has the price 0.06. The search finds
the rate of 447, which gets ID 1. Later calls on this route try that rate first, until any candidate begins or ends.

Invariants: a rate is named only if it gives the call's exact price, and never for a call that began after the rate's
end. IDs never change, even when the caches are cleared.

Tests: tests/ledgerd/carrier/billing/statements/tables/test_closed_files.py and
tests/integration/carrier/billing/statements/test_signed_statements.py.

Source: docs/spec/statement-file.md, "Amounts".
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal
from functools import cache
from itertools import chain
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
    """The first digits of the number by which the call is rated."""
    currency: str
    destination: str


@dataclass(frozen=True, slots=True, eq=False)
class RateUse:
    """What calls with the same destination and rates share. They share the object too, so it is hashed by identity."""

    charged_by: str
    currency: str
    destination: str
    rate_ids: str
    """The IDs of the rates that give the price, separated by spaces; empty if there are none."""
    durations: Durations | None
    """The terms by which the first of these rates rounds a duration; None if there is no rate."""


_RoundedRate = tuple[Rate, CallRounding]
"""A rate, and how charges were rounded when it was used. It is a plain tuple, because each search makes several."""


class _RateKey(msgspec.Struct, frozen=True, gc=False):
    """What distinguishes one row of rates.csv from the others."""

    tariff: Tariff
    currency: str
    rate: Rate
    rounding: CallRounding


class _RouteKey(msgspec.Struct, frozen=True, gc=False):
    """What routes must have in common to share one ``_RouteRates``."""

    tariff: Tariff
    currency: str
    destination: str
    longest_prefix: str
    """The longest prefix that has rates, which determines the shorter ones; empty if there is none."""


class _Call(NamedTuple):
    """A call whose rates are being searched for."""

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

    def __init__(self, carrier: str, partner: str, rates_of: Callable[[Tariff], TariffRates]) -> None:
        self._carrier = carrier
        self._partner = partner
        self._rates_of = cache(rates_of)
        self._ids: dict[_RateKey, int] = {}
        self._uses: dict[tuple[str, str, str, str], RateUse] = {}
        """The only instance of each ``RateUse``, by its first four fields."""
        # The other three are caches, which ``match`` clears together.
        self._by_prefix = defaultdict[Tariff, dict[str, list[Rate]]](dict)
        self._by_route: dict[Route, _RouteRates] = {}
        self._shared: dict[_RouteKey, _RouteRates] = {}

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
        """Return the rates of each call. Raises StoreError.

        The arguments are parallel columns, with an item for each call. A price is None if the call has none. Calls are
        matched fastest in order of time.
        """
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
        """Cache the candidates of new routes, with one read for each tariff."""
        by_tariff = defaultdict[Tariff, list[Route]](list)
        for route in routes:
            by_tariff[Tariff(self._partner, INCOMING if route.is_incoming else OUTGOING, route.product)].append(route)
        for tariff, tariff_routes in by_tariff.items():
            rates = self._rates_of(tariff)
            prefixes = {route.digits: _prefixes_of(route.digits, rates) for route in tariff_routes}
            by_prefix = self._by_prefix[tariff]
            unread = set(chain.from_iterable(prefixes.values())).difference(by_prefix)
            by_prefix.update(rates.read(unread))
            for route in tariff_routes:
                rated_prefixes = [prefix for prefix in prefixes[route.digits] if prefix in by_prefix]
                key = _RouteKey(tariff, route.currency, route.destination, rated_prefixes[0] if rated_prefixes else "")
                shared = self._shared.get(key)
                if shared is None:
                    candidates = [by_prefix[prefix] for prefix in rated_prefixes]
                    shared = _RouteRates(tariff, route.currency, route.destination, candidates)
                    self._shared[key] = shared
                self._by_route[route] = shared

    def _search(self, route: _RouteRates, call: _Call) -> RateUse:
        """Try all candidates. If only one could apply to the call, remember it until the route's next change."""
        rates = self._rates_of(route.tariff)
        matches = _find_rates(call, route.candidates, rates)
        use = self._use_of(route, matches)
        is_sole_rate = len(matches) == 1 and matches == _longest_in_force_at(call.start_ms, route.candidates, rates)
        if is_sole_rate:
            rate, rounding = matches[0]
            route.sole = rate, rounding, use
            route.from_ms = call.start_ms
            route.until_ms = min(_changes_after(call.start_ms, route.candidates, rates))
        return use

    def _use_of(self, route: _RouteRates, matches: Sequence[_RoundedRate]) -> RateUse:
        """Return the shared ``RateUse`` for some rates, and give each new rate the next ID."""
        ids = []
        for rate, rounding in matches:
            rate_key = _RateKey(route.tariff, route.currency, rate, rounding)
            ids.append(self._ids.setdefault(rate_key, len(self._ids) + 1))
        key = self._charged_by(route.tariff), route.currency, route.destination, " ".join(map(str, ids))
        if key not in self._uses:
            durations = None
            if matches:
                rate, _ = matches[0]
                durations = Durations(rate.minimum_s, rate.increment_s, rate.grace_s, rate.included_s)
            self._uses[key] = RateUse(*key, durations)
        return self._uses[key]

    def _charged_by(self, tariff: Tariff) -> str:
        """Return who charges for a call: the carrier that receives it."""
        return self._carrier if tariff.direction == INCOMING else self._partner

    def list_rows(self) -> Iterator[dict[str, object]]:
        """Yield the rows of the statement's table of rates."""
        for key, rate_id in self._ids.items():
            rate = key.rate
            assert rate.rate is not None
            yield {
                "id": rate_id,
                "charged_by": self._charged_by(key.tariff),
                "product": escape_formula(key.tariff.product),
                "prefix": rate.prefix,
                "destination": escape_formula(rate.destination),
                "condition": rate.condition,
                "from_utc": format_utc(rate.from_ms),
                "until_utc": format_utc(rate.until_ms + 999) if rate.until_ms < FOREVER_MS else "",
                "currency": key.currency,
                "rate": _format_rate(rate.rate),
                "first_rate": _format_rate(rate.rate if rate.first_rate is None else rate.first_rate),
                "fee": _format_rate(rate.fee),
                "minimum_charge": _format_rate(rate.least),
                "minimum_s": rate.minimum_s,
                "increment_s": rate.increment_s,
                "grace_s": rate.grace_s,
                "included_s": rate.included_s,
                "decimals": key.rounding.places,
                "rounding": "up" if key.rounding.is_up else "half-up",
            }


def _prefixes_of(digits: str, rates: TariffRates) -> list[str]:
    """Return a number's prefixes of the lengths that the tariff uses, the longest first."""
    return [digits[:length] for length in rates.lengths if length <= len(digits)]


def _find_rates(call: _Call, candidates: Sequence[Sequence[Rate]], rates: TariffRates) -> list[_RoundedRate]:
    """Return the rates that give a call its price.

    A ``_Call`` has neither the caller nor the answer time. So this returns every condition that has the call's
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
) -> list[_RoundedRate]:
    """Return the rates in force at a time that give the call's price, from the longest prefix that has any."""
    for prefix_rates in candidates:
        in_force = _in_force_at(time_ms, prefix_rates, rates)
        if matches := [(rate, rounding) for rate, rounding in in_force if _gives_price(rate, rounding, call)]:
            return matches
        # A rate without a condition takes all remaining calls, so no shorter prefix can have applied.
        if any(not rate.condition for rate, _ in in_force):
            break
    return []


def _longest_in_force_at(time_ms: int, candidates: Sequence[Sequence[Rate]], rates: TariffRates) -> list[_RoundedRate]:
    """Return the rates in force at a time, from the longest prefix that has any."""
    for prefix_rates in candidates:
        if in_force := _in_force_at(time_ms, prefix_rates, rates):
            return in_force
    return []


def _in_force_at(time_ms: int, prefix_rates: Sequence[Rate], rates: TariffRates) -> list[_RoundedRate]:
    return [
        (rate, rates.uploads[rate.upload].terms.rounding_at(time_ms))
        for rate in prefix_rates
        if rate.from_ms <= time_ms < rate.until_ms
    ]


def _changes_after(start_ms: int, candidates: Sequence[Sequence[Rate]], rates: TariffRates) -> set[int]:
    """Return the later times at which one of some rates begins, ends or gets another rounding."""
    changes = set[int]()
    for rate in chain.from_iterable(candidates):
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
