"""Everything that a user can decide about how files are read, whether by option, in a profile or on a page.

Each field is named after its option. An empty value leaves the decision to the program.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.cdr.platforms.local_times import parse_zone
from ledgerd.rating.decks.increments import parse_increment_option, parse_rate_unit_option, parse_rounding_option
from ledgerd.rating.decks.price_list_reader import DeckTerms
from ledgerd.rating.periods import parse_holiday, parse_period
from ledgerd.tables.guesses import OptionValue

NONE: Final = "none"
"""As ``country`` or ``strip_prefix``: take the numbers as they are written."""
ALLOWED_VALUES: Final[Mapping[str, tuple[str, ...]]] = {
    "dates": ("day-first", "month-first", "year-first"),
    "direction": ("outbound", "inbound", "all"),
    "rate_by": ("lrn", "number"),
    **dict.fromkeys(
        ("duration_unit", "theirs_duration_unit"),
        (
            "seconds",
            "minutes",
            "milliseconds",
            "centiseconds",
            "microseconds",
            "nanoseconds",
            "hours",
            "days",
            "minutes.seconds",
            "hhmmss",
        ),
    ),
}
"""The values of the fields that are a choice from a list."""
TOLERANCE_S_MAX: Final = 86_400


class CallFileChoices(NamedTuple):
    """The choices that apply to one carrier's call file."""

    columns: Mapping[str, str]
    timezone: str
    duration_unit: str


class Choices(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """How to read call files, rate decks and an invoice. ``ledger-settle invoice --help`` describes each option."""

    # Column names by field, such as ``called``.
    columns: dict[str, str] = {}
    ours_columns: dict[str, str] = {}
    theirs_columns: dict[str, str] = {}
    price_columns: dict[str, str] = {}
    invoice_columns: dict[str, str] = {}

    # Times and durations.
    timezone: str = ""
    theirs_timezone: str = ""
    dates: str = ""
    duration_unit: str = ""
    theirs_duration_unit: str = ""

    # Numbers.
    country: str = ""
    strip_prefix: tuple[str, ...] = ()
    rate_by: str = ""

    # Which calls.
    where: tuple[str, ...] = ()
    direction: str = ""
    period: str = ""

    # Rate decks.
    currency: str = ""
    holiday: tuple[str, ...] = ()
    increment: str = ""
    rate_unit: str = ""
    call_rounding: str = ""

    # Invoices.
    invoice_timezone: str = ""
    include_lines: tuple[str, ...] = ()
    exclude_lines: tuple[str, ...] = ()

    # Matching and resources.
    talk_tolerance: float = 2.0
    time_tolerance: float = 0.0
    memory_mib: int = 0

    def for_side(self, side: str) -> CallFileChoices:
        """Return the choices for the call file ``ours`` or ``theirs``."""
        if side == "ours":
            return CallFileChoices(self.columns | self.ours_columns, self.timezone, self.duration_unit)
        zone = self.theirs_timezone or self.timezone
        return CallFileChoices(self.columns | self.theirs_columns, zone, self.theirs_duration_unit)

    def deck_terms(self) -> DeckTerms:
        """Return the terms that the user states for the rate deck. Raises ConfigError."""
        return DeckTerms(
            parse_increment_option(self.increment) if self.increment else None,
            parse_rate_unit_option(self.rate_unit) if self.rate_unit else None,
            parse_rounding_option(self.call_rounding) if self.call_rounding else None,
        )

    def checked(self) -> Choices:
        """Return the choices in their standard spelling. Raises ConfigError for an invalid one."""
        for name, allowed in ALLOWED_VALUES.items():
            if (value := getattr(self, name)) and value not in allowed:
                expected = f"one of {', '.join(allowed)}"
                raise ConfigError("invalid value", where=Setting(name), expected=expected, actual=value)
        for name in ("timezone", "theirs_timezone", "invoice_timezone"):
            if zone := getattr(self, name):
                parse_zone(zone, Setting(name))
        for name in ("talk_tolerance", "time_tolerance"):
            if not 0 <= (seconds := getattr(self, name)) <= TOLERANCE_S_MAX:
                expected = f"0 to {TOLERANCE_S_MAX} seconds"
                raise ConfigError("invalid tolerance", where=Setting(name), expected=expected, actual=seconds)
        for prefix in self.strip_prefix:
            if not re.fullmatch(rf"[0-9]{{1,12}}[#*]?|{NONE}", prefix):
                raise ConfigError(
                    "invalid prefix", where=Setting("strip_prefix"), expected="digits, e.g. 4401", actual=prefix
                )
        for condition in self.where:
            parse_condition(condition)
        for end in self.period.split("..", 1) if self.period else ():
            parse_period(end, Setting("period"))
        holidays = tuple(parse_holiday(day, Setting("holiday")) for day in self.holiday)
        return msgspec.structs.replace(self, country=_parse_country(self.country), holiday=holidays)


class Condition(NamedTuple):
    """A ``--where`` option."""

    column: str
    value: str
    """May contain ``*`` for any text."""
    is_negated: bool


def parse_condition(text: str) -> Condition:
    """Parse ``COLUMN=VALUE`` or ``COLUMN!=VALUE``. Raises ConfigError."""
    column, equals, value = text.partition("=")
    if not (equals and column.removesuffix("!").strip()):
        raise ConfigError(
            "invalid condition", where=Setting("where"), expected="COLUMN=VALUE, e.g. trunk=alpha", actual=text
        )
    return Condition(column.removesuffix("!").strip(), value.strip(), column.endswith("!"))


def _parse_country(text: str) -> str:
    """Return the calling code for ``44``, ``+44`` or ``GB``. Raises ConfigError."""
    if text in {"", NONE}:
        return text
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE, country_code_for_region

    digits = text.removeprefix("+")
    code = int(digits) if re.fullmatch("[0-9]{1,3}", digits) else country_code_for_region(text.upper())
    if code not in COUNTRY_CODE_TO_REGION_CODE:
        raise ConfigError("unknown country", where=Setting("country"), expected="a calling code, e.g. 44", actual=text)
    return str(code)


def add_options(choices: Choices, options: Mapping[str, OptionValue]) -> Choices:
    """Return the choices with further options. As on a command line, repeatable options add to the earlier ones."""
    changes: dict[str, OptionValue] = {}
    for field, value in options.items():
        old = getattr(choices, field)
        changes[field] = old | value if isinstance(value, dict) else old + value if isinstance(value, tuple) else value
    return msgspec.structs.replace(choices, **changes)
