"""Reads billing increments, rate units and the rounding of calls, as decks and users write them.

Source: docs/settle/rate-decks.md, "Increments and units".
"""

import re
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.rating.money import CALL_PLACES

INCREMENT_S_MAX: Final = 3_600


class Increment(NamedTuple):
    """How the duration of a call is rounded: up to the minimum, then in whole steps."""

    minimum_s: int
    step_s: int
    grace_s: int = 0
    """Shorter calls are free."""

    def __str__(self) -> str:
        return f"{self.minimum_s}/{self.step_s}"


PER_SECOND: Final = Increment(1, 1)
PER_MINUTE: Final = Increment(60, 60)
COMMON_INCREMENTS: Final = (
    PER_SECOND,
    *(Increment(*pair) for pair in ((6, 6), (30, 1), (30, 6), (60, 1), (30, 30), (60, 6), (60, 30))),
    PER_MINUTE,
)


class RateUnit(NamedTuple):
    """The unit of the rates in a deck."""

    seconds: int = 60
    """The duration that a rate pays for; 0: one billing increment."""
    is_in_cents: bool = False

    def __str__(self) -> str:
        time = {60: "per minute", 0: "per increment"}.get(self.seconds, f"per {self.seconds} s")
        return f"in cents {time}" if self.is_in_cents else time


class CallRounding(NamedTuple):
    """How the charge of each call is rounded."""

    places: int = CALL_PLACES
    is_up: bool = False
    """Always round up, instead of half up."""

    def __str__(self) -> str:
        return f"{self.places}-up" if self.is_up else str(self.places)


_MINUTE: Final = r"m|min[a-z]*\.?|мин[а-я]*\.?"  # noqa: RUF001 - Russian
_SECOND: Final = r"s|se[ckg][a-z]*\.?|сек[а-я]*\.?|\""  # noqa: RUF001 - Russian
_DURATION: Final = rf"([0-9]{{1,4}})(?:\.0+)? ?(?:({_MINUTE})|({_SECOND}))?"
_PART: Final = re.compile(_DURATION)
_BETWEEN: Final = re.compile(r"\s*(?:[/+|\\;,:_x*\u2013-]|\bthen\b)\s*|\s+(?=[0-9])")
_FILLER: Final = re.compile(r"\b(?:billing|billed|increments?|takt(?:ung)?|per|by|the|pro|par|por|la|al?)\b|[()]")
_WORD: Final = re.compile(rf"({_MINUTE})|{_SECOND}")
_MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_ISO_DAY: Final = re.compile(r"(19|20)([0-9]{2})-([0-9]{2})-([0-9]{2})(?: 00:00:00)?")
_NO_VALUE: Final = re.compile(r"|-+|null|none|n/?a|\\n")

_CENTS: Final = re.compile(
    r"\b(cents?|cts?|pence|penny|ppm|ppc|gbx|(?:euro|us) ?cents?|centimes?|c[eé]ntimos|centesimi|centavos|rappen|"
    r"[pc] ?/ ?min\w*|[pc] per (?:min\w*|call))\b|\((p|c)\)|¢",
    re.IGNORECASE,
)
_PER_SECONDS: Final = re.compile(
    r"(?:\b(?:per|a|al|pro|je|par|por)|(?<![0-9 ]) ?/|(?<![0-9]) /) ?([0-9]*) ?"
    r"(?:s|secs?|second[seo]?|sek|sekunden?|segundos?)\b",
    re.IGNORECASE,
)
"""Shows that a rate is for a number of seconds. ``1/6 s`` is a billing increment."""
_PER_INCREMENT: Final = re.compile(
    r"(?:\b(?:per|pro|je|par|por)|/) ?(?:billing |charging )?"
    r"(?:unit|pulse|increment|block|interval|step|takt|einheit|impuls\w*|unidad|unité|scatto)\b|"
    r"\b(?:pulse|block) (?:rate|price|cost)\b",
    re.IGNORECASE,
)
_STATED_INCREMENT: Final = re.compile(r"(?<![0-9/+.:])([0-9]{1,3}) ?s?(?:/|\+) ?([0-9]{1,2})(?![0-9/+]|[.:][0-9])")
_BILLING_WORDS: Final = re.compile(r"bill|increment|interval|round|takt|pulse|factur|tarifi|charg|step", re.IGNORECASE)
_STATED_WORDS: Final = re.compile(
    r"(?:per|by the)[ -](second|minute) (?:billing|increments?)|(?:billed|billing:?) (?:per|by the) (second|minute)|"
    r"charged (?:per|by the) (second)|rounded (?:up )?to (?:the |a )?(?:next |nearest )?(?:full |whole )?(minute)",
    re.IGNORECASE,
)
_STATED_DURATION: Final = re.compile(
    r"(?<![0-9.,:/+])(?<!per )(?<!pro )(?<!par )(?<!por )([1-9][0-9]{0,2}|one|six|thirty|sixty)[ -]?"
    r"(?:(min(?:s|ut\w+)?)|s|se[ck]s?|second\w*|sekund\w*|segundos?)\b",
    re.IGNORECASE,
)
_NUMBER_WORDS: Final = {"one": "1", "six": "6", "thirty": "30", "sixty": "60"}
_STATED_ROUNDING: Final = re.compile(
    r"\b(?:calls?|charges?)\b.{0,30}\bround\w* (up )?to (?:the (?:nearest|next) )?(?:whole )?"
    r"(?:([0-4])(?:th|nd|rd)? (?:decimal|d\.?p)|cent|penny)",
    re.IGNORECASE,
)


def parse_durations(text: str) -> list[int] | None:
    """Return the seconds in a cell such as ``60``, ``30/6``, ``0-60-1`` or ``per minute``; None for other text."""
    text = text.strip().lower()
    if _NO_VALUE.fullmatch(text):
        return []
    if re.search(r"^0,|,0", text):
        # An amount with a decimal comma.
        return None
    if undone := _undo_date(text):
        return undone
    text = _FILLER.sub(" ", text).strip()
    if word := _WORD.fullmatch(text):
        return [60 if word[1] else 1]
    parts = [_PART.fullmatch(part.strip()) for part in _BETWEEN.split(text)]
    matches = [part for part in parts if part]
    if len(matches) != len(parts) or len(matches) > 3:
        return None
    # In "1/1 min" the unit is that of both numbers.
    is_minutes = bool(matches[-1][2])
    seconds = [int(match[1]) * (60 if match[2] or (is_minutes and not match[3]) else 1) for match in matches]
    return seconds if max(seconds) <= INCREMENT_S_MAX else None


def _undo_date(text: str) -> list[int]:
    """Return the increment that a spreadsheet took for a date: it saves 30/6 as 30 June, and 60/1 as January 1960."""
    numbers: list[int] = []
    if day := _ISO_DAY.fullmatch(text):
        numbers = [int(day[2] if day[1] == "19" else day[4]), int(day[3])]
    elif len(parts := text.split("-")) == 2 and sum(part in _MONTHS for part in parts) == 1:
        numbers = [
            _MONTHS.index(part) + 1 if part in _MONTHS else int(part) if part.isdecimal() else 0 for part in parts
        ]
    numbers.sort(reverse=True)
    return numbers if numbers and numbers[1] in {1, 6} and numbers[0] in {1, 6, 12, 18, 30, 60} else []


def read_increment(minimum: str, step: str) -> Increment | None:
    """Return the increment in the cells for the minimum and the step; None if both are empty.

    Either cell may have both numbers. Raises ValueError with the cell that cannot be read.
    """
    first = parse_durations(minimum)
    following = parse_durations(step)
    if first is None or following is None:
        raise ValueError(minimum if first is None else step)
    numbers = following if len(following) > 1 else first if len(first) > 1 else [*first, *following]
    match numbers:
        case [grace, minimum_s, step_s] if step_s:
            return Increment(minimum_s, step_s, grace)
        case [minimum_s, step_s, *_]:
            # A minimum of 0 means that the first step is like the others.
            return Increment(minimum_s, max(step_s, 1))
        case [seconds]:
            return Increment(seconds, 1) if first else Increment(max(seconds, 1), max(seconds, 1))
    return None


def parse_increment_option(text: str) -> Increment:
    """Return the increment in ``--increment``. Raises ConfigError."""
    increment = read_increment("", text) if parse_durations(text) else None
    if increment is None:
        raise ConfigError("invalid increment", where=Setting("increment"), expected="e.g. 60/60 or 30/6", actual=text)
    return increment


def find_stated_increments(text: str) -> set[Increment]:
    """Return the increments that a sentence names, such as ``Billing 60/1`` or ``per-minute billing``."""
    if not _BILLING_WORDS.search(text):
        return set()
    pairs = [(int(first), int(step)) for first, step in _STATED_INCREMENT.findall(text)]
    increments = {Increment(first, step) for first, step in pairs if 0 < step <= first and 60 % step == 0}
    words = ["".join(match).lower() for match in _STATED_WORDS.findall(text)]
    increments = increments or {PER_MINUTE if word == "minute" else PER_SECOND for word in words}
    seconds = find_stated_seconds(text)
    if not pairs and len(seconds) == 2 and max(seconds) % min(seconds) == 0 and "minim" in text.lower():
        return {Increment(max(seconds), min(seconds))}
    return increments


def find_stated_seconds(text: str) -> set[int]:
    """Return the durations that a sentence names, such as 30 in ``a 30-second minimum``."""
    found = _STATED_DURATION.findall(text)
    return {int(_NUMBER_WORDS.get(number.lower(), number)) * (60 if minutes else 1) for number, minutes in found}


def find_stated_unit(text: str) -> RateUnit:
    """Return the unit that a column name or sentence states, such as ``Pence per 6 seconds``."""
    text = text.replace("_", " ")
    per_seconds = _PER_SECONDS.search(text)
    seconds = int(per_seconds[1] or 1) or 60 if per_seconds else 0 if _PER_INCREMENT.search(text) else 60
    return RateUnit(seconds, bool(_CENTS.search(text)))


def parse_rate_unit_option(text: str) -> RateUnit:
    """Return the unit in ``--rate-unit``, such as ``cents``, ``second`` or ``cents/increment``. Raises ConfigError."""
    match = re.fullmatch(r"(cents|pence)?/?(minute|second|increment)?", text.strip().lower())
    if match is None or not any(match.groups()):
        expected = "minute, second or increment, optionally in cents, e.g. cents/minute"
        raise ConfigError("invalid unit", where=Setting("rate_unit"), expected=expected, actual=text)
    return RateUnit({"second": 1, "increment": 0}.get(match[2], 60), bool(match[1]))


def find_stated_rounding(text: str) -> CallRounding | None:
    """Return the rounding that a sentence states, such as ``Calls are rounded up to 2 decimals``."""
    match = _STATED_ROUNDING.search(text)
    return match and CallRounding(int(match[2] or 2), bool(match[1]))


def parse_rounding_option(text: str) -> CallRounding:
    """Return the rounding in ``--call-rounding``, such as ``2`` or ``2-up``. Raises ConfigError."""
    match = re.fullmatch(rf"([0-{CALL_PLACES}])(-up)?", text.strip().lower())
    if match is None:
        expected = f"0 to {CALL_PLACES} decimal places, e.g. 2 or 2-up"
        raise ConfigError("invalid rounding", where=Setting("call_rounding"), expected=expected, actual=text)
    return CallRounding(int(match[1]), bool(match[2]))
