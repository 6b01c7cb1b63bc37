"""Everything that a user can decide about how files are read, whether by option, in a profile or on a page.

Each field is named after its option. An empty value leaves the decision to the program.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.tables.code_pages import CODE_PAGES
from ledgerd.base.tables.guesses import OptionValue
from ledgerd.cdr.platforms.local_times import parse_zone
from ledgerd.file_checks.verdict.layouts import Layout
from ledgerd.rating.decks.deck_choices import NONE, DeckChoices, parse_country
from ledgerd.rating.periods import parse_holiday, parse_period

SWITCHES: Final = ("mvts", "oracle", "ribbon", "sansay", "vos3000", "yeti")
"""The included profiles, which are in the directory ``switches``."""
ALLOWED_VALUES: Final[Mapping[str, tuple[str, ...]]] = {
    "switch": (*SWITCHES, NONE),
    "post_dial_unit": ("seconds", "centiseconds", "milliseconds"),
    "ringing": ("billed",),
    "encoding": tuple(CODE_PAGES),
    "dates": ("day-first", "month-first", "year-first"),
    "direction": ("outbound", "inbound", "all"),
    "rate_by": ("lrn", "number"),
    **dict.fromkeys(("part_durations", "theirs_part_durations"), ("incremental", "cumulative")),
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
    part_durations: str = ""
    dates: str = ""
    post_dial_unit: str = ""
    switch: str = ""
    layout: Layout | None = None
    encoding: str = ""


class Choices(DeckChoices, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """How to read call files, rate decks and an invoice. ``ledgerctl invoice --help`` describes each option."""

    # The switch that wrote our file: an included profile, or a layout of the user's.
    switch: str = ""
    layout: Layout | None = None

    # Column names by field, such as ``called``.
    columns: dict[str, str] = msgspec.field(default_factory=dict)
    ours_columns: dict[str, str] = msgspec.field(default_factory=dict)
    theirs_columns: dict[str, str] = msgspec.field(default_factory=dict)
    invoice_columns: dict[str, str] = msgspec.field(default_factory=dict)

    # Times and durations.
    timezone: str = ""
    theirs_timezone: str = ""
    duration_unit: str = ""
    theirs_duration_unit: str = ""
    part_durations: str = ""
    theirs_part_durations: str = ""
    post_dial_unit: str = ""
    ringing: str = ""

    # Numbers.
    strip_prefix: tuple[str, ...] = ()

    # Which calls.
    where: tuple[str, ...] = ()
    direction: str = ""
    inbound: tuple[str, ...] = ()
    period: str = ""

    # Invoices.
    invoice_timezone: str = ""
    include_lines: tuple[str, ...] = ()
    exclude_lines: tuple[str, ...] = ()
    replaced_invoice: tuple[str, ...] = ()
    added_invoice: tuple[str, ...] = ()

    # Matching and resources.
    talk_tolerance: float = 2.0
    time_tolerance: float = 0.0
    memory_mib: int = 0

    def for_side(self, side: str) -> CallFileChoices:
        """Return the choices for the call file ``ours`` or ``theirs``."""
        if side == "ours":
            return CallFileChoices(
                columns=self.columns | self.ours_columns,
                timezone=self.timezone,
                duration_unit=self.duration_unit,
                part_durations=self.part_durations,
                dates=self.dates,
                post_dial_unit=self.post_dial_unit,
                switch=self.switch,
                layout=self.layout,
                encoding=self.encoding,
            )
        return CallFileChoices(
            # With a layout, ``columns`` are those of its records.
            columns=({} if self.layout else self.columns) | self.theirs_columns,
            timezone=self.theirs_timezone or self.timezone,
            duration_unit=self.theirs_duration_unit,
            part_durations=self.theirs_part_durations,
            dates=self.dates,
            switch=NONE if self.switch == NONE else "",
            encoding=self.encoding,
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
        if self.layout is not None:
            self.layout.check()
        for condition in self.where:
            parse_condition(condition)
        for condition in self.inbound:
            parse_condition(condition, "inbound")
        for end in self.period.split("..", 1) if self.period else ():
            parse_period(end, Setting("period"))
        holidays = tuple(parse_holiday(day, Setting("holiday")) for day in self.holiday)
        return msgspec.structs.replace(self, country=parse_country(self.country), holiday=holidays)


class Condition(NamedTuple):
    """A ``--where`` or ``--inbound`` option."""

    column: str
    value: str
    """In ``--where``, it may contain ``*`` for any text."""
    is_negated: bool


def parse_condition(text: str, setting: str = "where") -> Condition:
    """Parse ``COLUMN=VALUE`` or ``COLUMN!=VALUE``. Raises ConfigError."""
    column, equals, value = text.partition("=")
    if not (equals and column.removesuffix("!").strip()):
        raise ConfigError(
            "invalid condition", where=Setting(setting), expected="COLUMN=VALUE, e.g. trunk=alpha", actual=text
        )
    return Condition(column.removesuffix("!").strip(), value.strip(), column.endswith("!"))


def add_options(choices: Choices, options: Mapping[str, OptionValue]) -> Choices:
    """Return the choices with further options. As on a command line, repeatable options add to the earlier ones."""
    changes: dict[str, OptionValue] = {}
    for field, value in options.items():
        old = getattr(choices, field)
        changes[field] = old | value if isinstance(value, dict) else old + value if isinstance(value, tuple) else value
    return msgspec.structs.replace(choices, **changes)
