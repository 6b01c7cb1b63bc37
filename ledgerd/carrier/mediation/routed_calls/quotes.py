"""The interface by which the router learns what calls would cost. The carrier's service has the rates."""

from collections.abc import Callable, Sequence
from typing import NamedTuple


class QuotedCall(NamedTuple):
    """An answered call to price."""

    partner: str
    direction: str
    product: str
    called: str
    """In international form, with or without the plus."""
    caller: str
    """With a plus if it is in international form; may be empty."""
    answer_ms: int
    talk_ms: int
    lrn: str = ""
    """In international form; empty unless the called number is ported."""


class Quote(NamedTuple):
    """What a call would cost."""

    units: int
    """In 10^-4 of the currency."""
    currency: str
    destination: str = ""


PriceCalls = Callable[[Sequence[QuotedCall]], Sequence[Quote | None]]
"""Returns the price of each call; None if it has no rate. Blocks; raises StoreError."""


def without_rates(calls: Sequence[QuotedCall]) -> list[Quote | None]:
    """Price no call."""
    return [None] * len(calls)
