"""Finds the rates that priced the calls of a statement, so that its recipient can recompute each price.

Source: docs/spec/statement-file.md, "Amounts".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from functools import cache

from ledger.util.time_units import HOUR_MS
from ledgerd.audit.statements.files import format_utc
from ledgerd.base.tables.workbooks import escape_formula
from ledgerd.carrier.billing.sums.account_calls import OwnCall
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.money import RATE_PLACES
from ledgerd.rating.rate_layers import FOREVER_MS
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.pricer import charge_for
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Rate, Tariff
from ledgerd.rating.schedule.tariff_rates import TariffRates


class UsedRates:
    """Numbers rates in the order in which calls first use them."""

    def __init__(self, own: str, partner: str, rates_of: Callable[[Tariff], TariffRates]) -> None:
        self._own = own
        self._partner = partner
        self._rates_of = cache(rates_of)
        self._ids: dict[tuple[Tariff, str, Rate, CallRounding], int] = {}

    def identify(self, calls: Sequence[OwnCall]) -> dict[str, list[int]]:
        """Return the IDs of the rates of each priced call, by record. Raises StoreError."""
        by_tariff = defaultdict[Tariff, list[OwnCall]](list)
        ids = {}
        for call in calls:
            if call.units is not None:
                by_tariff[Tariff(self._partner, INCOMING if call.is_incoming else OUTGOING, call.product)].append(call)
        for tariff, priced in by_tariff.items():
            rates = self._rates_of(tariff)
            prefixes = {call.digits: _prefixes_of(call.digits, rates) for call in priced}
            by_prefix = rates.read({prefix for of_call in prefixes.values() for prefix in of_call})
            for call in priced:
                candidates = [by_prefix[prefix] for prefix in prefixes[call.digits] if prefix in by_prefix]
                keys = ((tariff, call.currency, *match) for match in _find_rates(call, candidates, rates))
                ids[call.record] = [self._ids.setdefault(key, len(self._ids) + 1) for key in keys]
        return ids

    def list_rows(self) -> Iterator[dict[str, object]]:
        """Yield the rows of the statement's table of rates."""
        for (tariff, currency, rate, rounding), rate_id in self._ids.items():
            assert rate.rate is not None
            yield {
                "id": rate_id,
                "charged_by": self._own if tariff.direction == INCOMING else self._partner,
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
    call: OwnCall, candidates: Sequence[Sequence[Rate]], rates: TariffRates
) -> list[tuple[Rate, CallRounding]]:
    """Return the rates that give a call its price. candidates: those of each of its prefixes, the longest first.

    The database keeps neither the caller nor the answer time. So this returns every condition that has the call's
    price, and tries the changes that may have taken effect while it rang.
    """
    if matches := _find_rates_at(call.start_ms, call, candidates, rates):
        return matches
    changes = {time_ms for of_prefix in candidates for rate in of_prefix for time_ms in (rate.from_ms, rate.until_ms)}
    terms = (rates.uploads[rate.upload].terms for of_prefix in candidates for rate in of_prefix)
    changes.update(time_ms for each in terms for time_ms, _ in each.later_roundings)
    while_ringing = sorted(time_ms for time_ms in changes if call.start_ms < time_ms <= call.start_ms + HOUR_MS)
    for time_ms in while_ringing:
        if matches := _find_rates_at(time_ms, call, candidates, rates):
            return matches
    return []


def _find_rates_at(
    time_ms: int, call: OwnCall, candidates: Sequence[Sequence[Rate]], rates: TariffRates
) -> list[tuple[Rate, CallRounding]]:
    for of_prefix in candidates:
        in_force = [rate for rate in of_prefix if rate.from_ms <= time_ms < rate.until_ms]
        rounded = ((rate, rates.uploads[rate.upload].terms.rounding_at(time_ms)) for rate in in_force)
        if matches := [(rate, rounding) for rate, rounding in rounded if _gives_price(rate, rounding, call)]:
            return matches
        if any(not rate.condition for rate in in_force):
            break
    return []


def _gives_price(rate: Rate, rounding: CallRounding, call: OwnCall) -> bool:
    try:
        units = charge_for(rate, 1000 * call.seconds, rounding)
    except PriceError:
        return False
    return units == call.units and rate.destination in {"", call.destination}


def _format_rate(units: int) -> str:
    return f"{Decimal(units).scaleb(-RATE_PLACES).normalize():f}"
