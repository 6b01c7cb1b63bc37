"""The terms of an agreement between two carriers: price lists, currency, tolerances, rounding and deadlines.

Both carriers and the chain have the same digest of the terms. Terms contain no free text and no telephone numbers.

Source: docs/spec/protocol.md, "Letters".
"""

from enum import IntEnum
from hashlib import sha256
from typing import Annotated, Final, Literal

from msgspec import Meta

from ledger.codec import Bytes32, Wire, encode
from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.billing.formats.price_lists import PriceListDigest

_TERMS: Final = b"ledgerd/settlement/terms/1\0"


class Rounding(IntEnum):
    """The rule by which prices of calls and totals are rounded."""

    HALF_UP = 1


class Terms(Wire, frozen=True):
    """The terms of an agreement. The chain has only their digest."""

    version: Literal[1, 2, 3]
    """2: the agreement also has ``BillingTerms``.
    3: it also has ``ProductDecks``."""
    salt: Bytes32
    """Random; from version 2 the digest of the billing terms."""
    currency: Annotated[str, Meta(pattern=r"^[A-Z]{3}\Z", max_length=3, description="a currency such as EUR")]
    decks: Annotated[list[PriceListDigest | None], Meta(min_length=2, max_length=2)]
    """Price lists of both carriers, in the order of their names; null for a carrier that accepts no calls."""
    talk_tolerance_ms: Annotated[int, Meta(ge=0, le=60_000)]
    """Talk times that differ by no more are equal."""
    clock_tolerance_ms: Annotated[int, Meta(ge=0, le=HOUR_MS)]
    """How far the two clocks may be apart."""
    call_places: Annotated[int, Meta(ge=0, le=8)]
    """Decimals of the price of a call."""
    total_places: Annotated[int, Meta(ge=0, le=8)]
    rounding: Rounding
    dispute_days: Annotated[int, Meta(ge=1, le=366)]
    """Days allowed for objecting to a statement: a contractual term that is recorded and shown, but not enforced."""


def terms_digest(terms: Terms) -> bytes:
    """Return the digest by which an offer names its terms."""
    return sha256(_TERMS + encode(terms)).digest()
