"""What a rate schedule consists of: tariffs, the decks that were uploaded for them, and their rates."""

import re
from functools import lru_cache
from typing import Final, Literal, NamedTuple

import msgspec

from ledgerd.rating.decks.deck_choices import RateBy
from ledgerd.rating.decks.price_conditions import OriginSheets
from ledgerd.rating.decks.rate_table import RateTerms

INCOMING: Final = "incoming"
OUTGOING: Final = "outgoing"
Mode = Literal["amend", "replace"]
_NAME_CHARACTERS_MAX: Final = 60
_NAME_DIGITS_MAX: Final = 6


@lru_cache(maxsize=1_024)
def destination_name(text: str) -> str:
    """Return a deck's name for a destination as statements have it: short, and without a telephone number."""
    if len(re.findall("[0-9]", text)) > _NAME_DIGITS_MAX:
        text = re.sub("[0-9]", "", text)
    return "".join(each if each.isprintable() else " " for each in text[:_NAME_CHARACTERS_MAX])


class Tariff(NamedTuple):
    """The calls that one series of rate decks prices."""

    partner: str
    direction: str
    """We charge for incoming calls, and the partner charges for outgoing ones."""
    product: str = ""
    """Empty for the partner's default product."""


class Rate(msgspec.Struct, frozen=True, gc=False):
    """The price of calls to a prefix for some time. Amounts are in 10^-8 of the currency."""

    prefix: str
    condition: str
    """The calls that have this price (see ``price_conditions``); empty: those that meet no other condition."""
    from_ms: int
    until_ms: int
    rate: int | None
    """Per minute. None: the prefix is blocked, so no shorter prefix prices its calls either."""
    first_rate: int | None
    """Per minute of the minimum duration; None: as ``rate``."""
    fee: int
    least: int
    """The minimum charge for a call."""
    minimum_s: int
    increment_s: int
    grace_s: int
    """Shorter calls are free."""
    included_s: int
    """Deducted from the duration of each call."""
    destination: str
    upload: int = 0
    """The number of the upload that set this rate."""
    index: int = 0
    """Its position among that upload's rows for the prefix."""


class RatingAnswer(msgspec.Struct, frozen=True):
    """A user's answer to which number a tariff rates ported calls by."""

    rate_by: RateBy
    actor: str
    time_ms: int


class Upload(msgspec.Struct, frozen=True, kw_only=True):
    """A rate deck that was applied to a tariff."""

    number: int
    tariff: Tariff
    mode: Mode
    from_ms: int
    """The deck changes nothing before this time."""
    terms: RateTerms
    lengths: tuple[int, ...]
    """The lengths that its prefixes have."""
    rates: int
    origin_sheets: OriginSheets = ""
    last_change_ms: int = 0
    """When its last dated row takes effect."""
    first_change_ms: int = 0
    """When its first row takes effect; 0 if that was not stored."""
    file: str = ""
    actor: str = ""
    time_ms: int = 0
    undone_ms: int | None = None
    undone_by: str = ""
    answer: RatingAnswer | None = None
    """Applies if the deck does not say by which number it rates ported calls."""

    @property
    def effective_ms(self) -> int:
        """When it first changes a rate. A full deck closes the codes that it lacks at its start."""
        return max(self.from_ms, self.first_change_ms) if self.mode == "amend" else self.from_ms
