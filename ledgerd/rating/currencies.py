"""The decimals in which each currency can be paid: its minor unit in ISO 4217.

Closed statements are rounded by this table whenever they are read, so changing it needs a new kind of statement.

Source: docs/spec/protocol.md, "Accounts".
"""

from collections.abc import Callable, Iterable
from typing import Final

from ledgerd.rating.money import CALL_PLACES, TOTAL_PLACES, format_total, round_total

PlacesOf = Callable[[str], int]
"""Returns the decimals of a total in a currency."""
_CODES_BY_PLACES: Final = {
    0: "BIF CLP DJF GNF ISK JPY KMF KRW PYG RWF UGX UYI VND VUV XAF XOF XPF",
    3: "BHD IQD JOD KWD LYD OMR TND",
    4: "CLF UYW",
}
_PLACES: Final = {code: places for places, codes in _CODES_BY_PLACES.items() for code in codes.split()}


def iso_places(currency: str) -> int:
    """Return the decimals of a currency; two if ISO 4217 gives it no minor unit."""
    return _PLACES.get(currency, TOTAL_PLACES)


def two_places(_currency: str) -> int:
    """Return the decimals to which releases up to 1.2.0 round every total."""
    return TOTAL_PLACES


def has_unusual_places(currencies: Iterable[str]) -> bool:
    """Return whether any of some currencies does not have two decimals."""
    return any(currency in _PLACES for currency in currencies)


def format_money(units: int, currency: str) -> str:
    """Return an amount with the decimals of its currency, or more if it was billed with more. It is never rounded."""
    candidates = iso_places(currency), TOTAL_PLACES, CALL_PLACES
    return format_total(units, next(places for places in candidates if round_total(units, places) == units))
