"""Prices legs by the rates of their tariff. It reads only the rates that their numbers need.

Source: docs/settle/rate-decks.md, and docs/settle/ported-numbers.md.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from ledger.partner_references import UNKNOWN_ORIGIN
from ledgerd.carrier.billing.legs.leg import Leg, PortedNumber
from ledgerd.carrier.billing.legs.leg_facts import LegFacts
from ledgerd.rating.decks.deck_choices import BY_LRN
from ledgerd.rating.schedule.kept_rates import KeptRates
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.pricer import Pricer
from ledgerd.rating.schedule.tariff_rates import TariffRates

NORTH_AMERICA: Final = "1"
LRN_SHOWN_DIGITS: Final = 7
"""The digits of an LRN before its last four."""


class NumberToRate(msgspec.Struct, gc=False):
    """The digits that may decide the rate of a leg."""

    digits: str
    """Of the called number; empty if it is unknown."""
    shown_digits: int | None
    """How many digits come before the number's last four; None if ``digits`` has none of these four."""
    lrn: str | None = None
    """None unless the number is ported; empty if its LRN is unreadable or was erased."""


class _Price(NamedTuple):
    units: int | None = None
    destination: str | None = None


_UNANSWERED: Final = _Price(units=0)


def price_legs(rates: TariffRates, calls: Sequence[tuple[Leg, NumberToRate]], kept: KeptRates) -> str:
    """Give legs their prefixes and prices. Raises StoreError.

    Returns:
        Why some of them could not be priced although they have a rate; empty if all could.
    """
    numbers = [number.digits for _, number in calls] + [number.lrn for _, number in calls if number.lrn]
    times_ms = [leg.rated_ms for leg, _ in calls]
    pricing = _Pricing(rates, kept.pricer(rates, numbers, min(times_ms), max(times_ms)))
    for leg, number in calls:
        pricing.price(leg, number)
    return pricing.error


class _Pricing:
    def __init__(self, rates: TariffRates, pricer: Pricer) -> None:
        self._rates = rates
        self._pricer = pricer
        self.error = ""

    def price(self, leg: Leg, number: NumberToRate) -> None:
        answer_ms = leg.billed_answer_ms
        pricers = () if answer_ms is None else (self._pricer,)
        leg.prefix = digits_to_keep(number.digits, number.shown_digits, pricers)
        rated = number.digits
        if self._rates.uploads:
            leg.units, leg.destination = _UNANSWERED if answer_ms is None else self._price_by(leg, leg.prefix)
        if number.lrn is not None and leg.prefix and leg.prefix.startswith(NORTH_AMERICA):
            lrn = digits_to_keep(number.lrn, LRN_SHOWN_DIGITS, pricers) or ""
            rated = self._price_ported(leg, PortedNumber(leg.prefix, lrn))
        if not leg.destination:
            name_destination(leg.facts, self._pricer, rated, origin=leg.origin, time_ms=answer_ms or leg.start_ms)

    def _price_ported(self, leg: Leg, number: PortedNumber) -> str:
        """Give a leg that is priced by its dialled number the price that counts; return the digits that rate it."""
        rate_by = self._rates.rate_by(leg.rated_ms)
        rated = number.dialled
        if rate_by == BY_LRN:
            leg.prefix = rated = number.lrn or number.dialled
            leg.units, leg.destination = self._price_by(leg, number.lrn, number.dialled)
        elif not rate_by:
            units_by_lrn = self._price_by(leg, number.lrn, number.dialled).units
            if units_by_lrn != leg.units:
                leg.units_in_doubt = abs((units_by_lrn or 0) - (leg.units or 0))
        if leg.billed_answer_ms is not None or leg.is_corrected:
            leg.ported = number
        return rated

    def _price_by(self, leg: Leg, digits: str | None, dialled: str = "") -> _Price:
        origin = leg.origin or UNKNOWN_ORIGIN
        try:
            price = self._pricer.price(digits, origin, leg.billed_answer_ms, leg.billed_talk_ms, dialled=dialled)
        except PriceError as error:
            self.error = str(error)
            return _Price()
        return _Price(*price)


def digits_to_keep(digits: str, shown_digits: int | None, pricers: Iterable[Pricer]) -> str | None:
    """Return the digits of a number to store: of its last four, only those that a rate deck needs."""
    if shown_digits is not None and len(digits) > shown_digits:
        digits = digits[: max([shown_digits, *(pricer.digits_needed(digits) for pricer in pricers)])]
    return digits or None


def name_destination(facts: LegFacts, pricer: Pricer, digits: str, *, origin: int | None, time_ms: int) -> None:
    """Note the deck's name and code for a call whose price has not named it, such as an unanswered one."""
    try:
        rate = pricer.find(digits, origin or UNKNOWN_ORIGIN, time_ms)
    except PriceError:
        return
    if rate is not None:
        facts.destination = rate.destination
        facts.code_digits = len(rate.prefix)
