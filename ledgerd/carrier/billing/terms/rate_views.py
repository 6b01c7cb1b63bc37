"""Describes a rate for pages and commands."""

from decimal import Decimal

import msgspec

from ledgerd.rating.money import RATE_PLACES
from ledgerd.rating.schedule.rates import Rate


class RateView(msgspec.Struct, frozen=True):
    """A rate per minute, with a description of its billing increments and fees."""

    rate: str
    terms: str


def rate_view(rate: Rate) -> RateView:
    """Return a rate as pages show it."""
    if rate.rate is None:
        return RateView("blocked", "")
    terms = [
        f"{rate.minimum_s}/{rate.increment_s}",
        f"fee {_format_rate(rate.fee)}" if rate.fee else "",
        f"first rate {_format_rate(rate.first_rate or 0)}" if rate.first_rate not in {None, rate.rate} else "",
        f"minimum charge {_format_rate(rate.least)}" if rate.least else "",
        f"free under {rate.grace_s} s" if rate.grace_s else "",
        f"{rate.included_s} s included" if rate.included_s else "",
    ]
    return RateView(_format_rate(rate.rate), ", ".join(filter(None, terms)))


def _format_rate(units: int) -> str:
    """Return a rate with at least four decimals."""
    text = f"{Decimal(units).scaleb(-RATE_PLACES):.{RATE_PLACES}f}"
    return text[:-4] + text[-4:].rstrip("0")
