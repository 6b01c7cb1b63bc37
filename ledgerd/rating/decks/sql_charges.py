"""The SQL for what a call costs, given its ``seconds`` and the columns of its rate in ``price_list``."""

from typing import NamedTuple

from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.money import RATE_PLACES, minor_unit


class ChargeSql(NamedTuple):
    """Two SQL expressions, which are null for a call without a rate."""

    price: str
    """In 10^-4 of the currency."""
    billed_seconds: str
    """Invoices show the whole duration of a call, even if some of its seconds are included."""


def _after_minimum(seconds: str) -> str:
    """Return the seconds beyond the minimum duration, rounded up to whole increments."""
    return f"((greatest({seconds} - minimum_s, 0) + increment_s - 1) // increment_s * increment_s)"


def _zero_unless(condition: str, value: str) -> str:
    return f"({value}) * CAST({condition} AS INTEGER)"


def _rounded(amount: str, rounding: CallRounding) -> str:
    """Amounts are in units of the deck times 60 seconds, and are divided once, so that they are rounded once."""
    divisor = 60 * 10 ** (RATE_PLACES - rounding.places)
    bias = divisor - 1 if rounding.is_up else divisor // 2
    return f"({amount} + {bias}) // {divisor} * {minor_unit(rounding.places)}"


def charge_sql(rounding: CallRounding) -> ChargeSql:
    """Return the steps of ``schedule.pricer.charge_for`` as SQL."""
    for_minimum = "coalesce(first_rate, rate) * minimum_s"
    for_increments = f"rate * {_after_minimum('seconds - included_s')}"
    usage = _zero_unless("included_s = 0 OR seconds > included_s", f"{for_minimum} + {for_increments}")
    with_fee = f"{usage} + fee * 60"
    with_minimum_charge = f"greatest({with_fee}, least * 60)"
    is_past_grace = "seconds >= grace_s"
    return ChargeSql(
        price=_zero_unless(is_past_grace, _rounded(with_minimum_charge, rounding)),
        billed_seconds=_zero_unless(is_past_grace, f"minimum_s + {_after_minimum('seconds')}"),
    )
