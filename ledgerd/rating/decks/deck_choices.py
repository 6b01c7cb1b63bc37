"""What a user can decide about how a rate deck is read: the answers to the questions that it leaves open."""

import re
from typing import Final, Literal, NamedTuple

import msgspec

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.tables.code_pages import CODE_PAGES
from ledgerd.cdr.platforms.local_times import parse_zone
from ledgerd.rating.decks.increments import (
    CallRounding,
    Increment,
    RateUnit,
    parse_increment_option,
    parse_rate_unit_option,
    parse_rounding_option,
)
from ledgerd.rating.decks.peak_hours import PeakHours, parse_peak_hours_option

NONE: Final = "none"
"""As a country or a tech prefix: take the numbers as they are written."""
RateBy = Literal["lrn", "number"]
"""Whether a call to a ported number is rated by its location routing number, or by the dialled number."""
BY_LRN: Final = "lrn"
BY_NUMBER: Final = "number"


class DeckTerms(NamedTuple):
    """The terms that the user states for a rate deck; None or empty: as the deck says."""

    increment: Increment | None = None
    """For rows without one."""
    unit: RateUnit | None = None
    rounding: CallRounding | None = None
    zone: str = ""
    peak_hours: PeakHours | None = None
    prefix_increments: tuple[tuple[str, Increment], ...] = ()
    """The increments of all codes that begin with a prefix, the shortest prefix first."""


class DeckChoices(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """How to read a rate deck. Each field is named after its option; an empty one leaves the decision to the deck."""

    price_columns: dict[str, str] = {}
    encoding: str = ""
    dates: str = ""
    country: str = ""
    currency: str = ""
    holiday: tuple[str, ...] = ()
    increment: str = ""
    prefix_increment: tuple[str, ...] = ()
    rate_unit: str = ""
    call_rounding: str = ""
    deck_timezone: str = ""
    peak_hours: str = ""
    deck_prefix: str = ""
    confirm_note: tuple[str, ...] = ()
    rate_by: str = ""

    def deck_terms(self) -> DeckTerms:
        """Return the terms that the user states for the rate deck. Raises ConfigError."""
        if not re.fullmatch(rf"[0-9]{{0,12}}|{NONE}", self.deck_prefix):
            raise ConfigError("invalid prefix", Setting("deck_prefix"), "digits, e.g. 9901", self.deck_prefix)
        if self.encoding not in {"", *CODE_PAGES}:
            raise ConfigError("invalid value", Setting("encoding"), f"one of {', '.join(CODE_PAGES)}", self.encoding)
        return DeckTerms(
            increment=parse_increment_option(self.increment) if self.increment else None,
            unit=parse_rate_unit_option(self.rate_unit) if self.rate_unit else None,
            rounding=parse_rounding_option(self.call_rounding) if self.call_rounding else None,
            zone=self.deck_timezone and str(parse_zone(self.deck_timezone, Setting("deck_timezone"))),
            peak_hours=parse_peak_hours_option(self.peak_hours) if self.peak_hours else None,
            prefix_increments=tuple(sorted(dict(map(_parse_prefix_increment, self.prefix_increment)).items())),
        )


def _parse_prefix_increment(text: str) -> tuple[str, Increment]:
    match = re.fullmatch(r"\+?([0-9]{1,15}) ?= ?([0-9]{1,3})/([1-9][0-9]{0,2})", text.strip())
    if match is None:
        raise ConfigError("invalid increment", Setting("prefix_increment"), "e.g. 52=60/60", text)
    return match[1], Increment(int(match[2]), int(match[3]))


def parse_country(text: str) -> str:
    """Return the calling code for ``44``, ``+44`` or ``GB``. Raises ConfigError."""
    if text in {"", NONE}:
        return text
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE, country_code_for_region

    digits = text.removeprefix("+")
    code = int(digits) if re.fullmatch("[0-9]{1,3}", digits) else country_code_for_region(text.upper())
    if code not in COUNTRY_CODE_TO_REGION_CODE:
        raise ConfigError("unknown country", where=Setting("country"), expected="a calling code, e.g. 44", actual=text)
    return str(code)
