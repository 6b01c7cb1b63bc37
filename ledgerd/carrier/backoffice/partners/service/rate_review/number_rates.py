"""Looks up a number's rate at every supplier and for every customer.

Source: docs/settle/rates.md, "Look up a number".
"""

import re
from decimal import Decimal
from typing import TYPE_CHECKING

from msgspec import Struct

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.backoffice.partners.service.rate_review.effects import describe_destination
from ledgerd.carrier.billing.terms.entered_terms import parse_day
from ledgerd.carrier.billing.terms.rate_views import RateView, rate_view
from ledgerd.carrier.service.partner_rates import list_tariffs, rates_of
from ledgerd.rating.periods import format_day
from ledgerd.rating.rate_layers import FOREVER_MS
from ledgerd.rating.schedule.rates import Rate, Tariff
from ledgerd.rating.schedule.tariff_rates import TariffRates

if TYPE_CHECKING:
    from ledgerd.carrier.service.carrier_service import CarrierService


class NumberRate(Struct, frozen=True):
    """A rate that applies to a number, and where it came from."""

    partner: str
    direction: str
    """``outgoing`` for a supplier's rate, ``incoming`` for a customer's."""
    product: str
    rate: RateView | None = None
    """Null if no code matches."""
    currency: str = ""
    prefix: str = ""
    destination: str = ""
    from_ms: int | None = None
    until_ms: int | None = None
    upload: int | None = None
    file: str = ""
    """Empty for the rates of an agreement, and for those that release 1.2.0 stored."""
    row: int | None = None


class NumberRates(Struct, frozen=True):
    """The rates of a number on a day in UTC, by direction and currency, the cheapest first."""

    number: str
    day: str
    rates: list[NumberRate]
    missing_chains: list[str]
    """The chains whose rates are left out, because they are closed, stopped or still starting."""


def look_up_number(service: CarrierService, number: str, day_text: str) -> NumberRates:
    """Return a number's rates on a day; by default, today. Raises LedgerError."""
    digits = re.sub(r"^(?:\+|00|011)", "", re.sub(r"\(0\)|[\s()./-]", "", number))
    if not re.fullmatch("[1-9][0-9]{0,14}", digits):
        expected = "a number or prefix with its country code, e.g. +442079460123"
        raise ConfigError("invalid number", where=Setting("number", option="NUMBER"), expected=expected)
    day = parse_day(day_text, Setting("day")) if day_text else now_ms() // DAY_MS
    rates = list[NumberRate]()
    for tariff in list_tariffs(service):
        tariff_rates = rates_of(service, tariff, day * DAY_MS)
        matches = _rates_during(tariff_rates, digits, day * DAY_MS)
        rates += [_describe(tariff, tariff_rates, rate) for rate in matches] or [NumberRate(*tariff)]
    starting = [
        name
        for name, runner in list(service.chains.items())
        if runner.partners and not ((follower := runner.settlement.follower) and follower.caught_up.is_set())
    ]
    return NumberRates(f"+{digits}", format_day(day), sorted(rates, key=_rank), sorted({*service.closed, *starting}))


def _rates_during(rates: TariffRates, digits: str, start_ms: int) -> list[Rate]:
    """Return every rate that applies to a number at some time of a day."""
    end_ms = start_ms + DAY_MS
    candidates = rates.read({digits[:length] for length in rates.lengths}, start_ms, end_ms)
    changes = {time_ms for own in candidates.values() for rate in own for time_ms in (rate.from_ms, rate.until_ms)}
    return list(
        dict.fromkeys(rate for time_ms in sorted(changes - {end_ms}) for rate in rates.look_up(digits, time_ms))
    )


def _describe(tariff: Tariff, rates: TariffRates, rate: Rate) -> NumberRate:
    upload = rates.uploads[rate.upload]
    return NumberRate(
        *tariff,
        rate=rate_view(rate),
        currency=upload.terms.currency,
        prefix=rate.prefix,
        destination=describe_destination(rate),
        from_ms=rate.from_ms or None,
        until_ms=rate.until_ms if rate.until_ms < FOREVER_MS else None,
        upload=upload.number if upload.file else None,
        file=upload.file,
        row=rates.line_of(rate),
    )


def _rank(entry: NumberRate) -> tuple[str, bool, str, Decimal]:
    amount = entry.rate.rate if entry.rate and entry.rate.terms else ""
    return entry.direction, not amount, entry.currency, Decimal(amount or 0)
