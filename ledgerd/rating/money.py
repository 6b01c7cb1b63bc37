"""Formats amounts of money. They are integers: prices per minute in 10^-8 of the currency, prices of calls in 10^-4.

Each total is rounded half up, and so is each price of a call unless an agreement says otherwise.
"""

from collections.abc import Sequence
from decimal import Decimal
from itertools import cycle, islice
from typing import Final

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.tables.amounts import parse_cell

RATE_PLACES: Final = 8
"""Decimals of a price per minute in a price list."""
CALL_PLACES: Final = 4
"""Decimals of the price of a call."""
TOTAL_PLACES: Final = 2
AMOUNT: Final = Setting("amount")


def to_call_units(amount: Decimal | int) -> int:
    """Convert an amount of money to the unit of call prices, 10^-4 of the currency: 12.5 becomes 125000."""
    return int(Decimal(amount).scaleb(CALL_PLACES))


def format_total(call_units: int, places: int = TOTAL_PLACES) -> str:
    """Return a sum of call prices (in 10^-4 of the currency) rounded as it is billed: ``1234.57``."""
    rounded = Decimal(round_total(call_units, places)).scaleb(-CALL_PLACES)
    return f"{rounded:.{places}f}"


def minor_unit(places: int) -> int:
    """Return the smallest amount with so many decimals, in 10^-4 of the currency."""
    return int(10 ** (CALL_PLACES - places))


def round_total(call_units: int, places: int = TOTAL_PLACES) -> int:
    """Return a sum of call prices rounded half away from zero, still in 10^-4 of the currency."""
    unit = minor_unit(places)
    rounded = (abs(call_units) + unit // 2) // unit * unit
    return rounded if call_units >= 0 else -rounded


def format_price(call_units: int) -> str:
    """Return the price of one call (in 10^-4 of the currency) with all its decimals: ``0.0423``."""
    return str(Decimal(call_units).scaleb(-CALL_PLACES))


def parse_amount(amount: str, where: str | Setting = AMOUNT) -> int:
    """Return an amount that a user typed, in 10^-4 of the currency. Raises ConfigError.

    The decimal separator may be a point or a comma, but ``1,234`` and ``1.234`` are refused: they have two readings.
    where: the setting or key, for errors.
    """
    written = parse_cell(amount)
    # A currency would be ignored, and might not be the account's.
    is_bare_number = written is not None and written.number == amount.strip()
    values = sorted(set(written.readings.values())) if written and is_bare_number else []
    if len(values) > 1:
        fraction, whole = values
        raise ConfigError("ambiguous amount", where=where, expected=f"{whole} or {fraction:.4f}", actual=amount)
    units = values[0].scaleb(CALL_PLACES) if values else None
    if units is None or units != units.to_integral_value() or units >= 2**63:
        expected = "a number such as 12.50, with at most four decimal places"
        raise ConfigError("invalid amount", where=where, expected=expected, actual=amount)
    return int(units)


def format_amount(units: int) -> str:
    """Return an amount, given in 10^-4 of the currency, with two or four decimals."""
    return format_price(units).removesuffix("00")


def round_to_total(call_units: Sequence[int], total: str, places: int = TOTAL_PLACES) -> list[str]:
    """Round amounts so that they add up to ``total``, their rounded sum.

    Each amount is rounded half up. If the rounded amounts add up to 3 cents too much, the 3 amounts that were rounded
    up most are reduced by a cent each. If the sum is too small, amounts are increased in the same way.
    """
    unit = minor_unit(places)
    rounded = [round_total(units, places) for units in call_units]
    shortfall = to_call_units(Decimal(total)) - sum(rounded)
    step = unit if shortfall > 0 else -unit
    errors = {index: rounded[index] - units for index, units in enumerate(call_units) if units}
    furthest_first = sorted(errors, key=lambda index: step * errors[index])
    for index in islice(cycle(furthest_first), abs(shortfall) // unit):
        rounded[index] += step
    return [format_total(units, places) for units in rounded]
