"""Reads the terms that a deck states in free text: its unit, time zone, peak hours, effective date and scope.

Each sentence is kept with the effect that it had, so that no text changes a price without being shown.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from ledgerd.base.tables.table_file import TableFile
from ledgerd.rating.decks.increments import RateUnit, find_stated_rounding, find_stated_unit
from ledgerd.rating.decks.peak_hours import find_peak_hours
from ledgerd.rating.decks.side_notes import read_side_notes
from ledgerd.rating.decks.zone_names import find_zone

AMENDMENT: Final = "amendment"
FULL: Final = "full"
SENTENCE_CHARACTERS_MAX: Final = 3_000
SENTENCES_MAX: Final = 5_000

_SENTENCE_END: Final = re.compile(r"(?<=[\w%)]{2}[.;!])\s+(?=[A-Z][a-z ])")
_UNIT_CLAUSE: Final = re.compile(
    r"\b(?:rates?|prices?|preise?|tarif\w*|prix|precios?|charges|unit)[:,]{0,2} (?:[^\W\d]+ ){0,3}?"
    r"(?:in|en|are|per|pro|je|par|por)\b(?:[^,;(0-9]|(?<=per |pro |par |por )[0-9]+)*|"
    r"(?<![0-9] )\b(?:pence|cents?) ?(?:per |/ ?)(?:min|sec)\w*",
    re.IGNORECASE,
)
_END_OF_UNIT: Final = re.compile(
    r"(?:(?<=\bmin)|\b(?:with|and|but|round|billed (?:per|by)|charged (?:per|by)|calculated|abgerechnet)).*|"
    r"per[ -]second (?:bill|incr|basis|charg).*",
    re.IGNORECASE,
)
"""What follows the unit of the rates says how calls are billed."""
_OTHER_CHARGE: Final = re.compile(r"connect|set[ -]?up|minimum|surcharge|\bsms\b", re.IGNORECASE)
_ABOUT_TIMES: Final = re.compile(r"zone|\btimes?\b|\bdates\b|effective|valid|gültig|peak|daytime", re.IGNORECASE)
_OTHER_TIMES: Final = re.compile(r"\b(?:support|office|noc|invoic\w+|issued?|generated|created|sent)\b", re.IGNORECASE)
_NAMES_ZONE: Final = re.compile(
    r"(?i:time ?zone\W+\w|zeitzone|local time|times are in)|\b(?:[CIMA]ST|[CM]DT|GMT|UTC)\b"
)
_EFFECTIVE: Final = re.compile(
    r"\b(?:effective|valid from|valid as of|with effect|takes? effect|appl\w+ from|start date|gültig ab|w\.e\.f)"
    r"(?![^0-9]{0,8}\b(?:until|to|till|through)\b)(?:(?!immediate)[^0-9]){0,25}?"
    r"((?:[0-9]{1,4}[./-][0-9]{1,2}[./-][0-9]{2,4}|[0-9]{1,2}(?:st|nd|rd|th|\.)?[ -][^\W\d]{3,9},?[ -][0-9]{2,4}|"
    r"\b[^\W\d]{3,9} [0-9]{1,2}(?:st|nd|rd|th)?,? [0-9]{4}))"
    r"(?:(?:,? ?|T| at )([0-9]{1,2}:[0-9]{2}(?::[0-9]{2})?(?: ?[ap]m)?))?",
    re.IGNORECASE,
)
_ABOUT_VALIDITY: Final = re.compile(
    r"\b(?:effective|valid|effect|expir\w+|gültig|(?:rates?|prices?) (?:from|as of|start\w*))\b", re.IGNORECASE
)
_MONTH: Final = (
    r"(?:jan|feb|m[aä]r|apr|ma[yi]|jun|jul|aug|sep|o[ck]t|nov|de[cz])(?:uary?|ruary?|ch|il|ust|t?ember|ober|[eiytz])?\b"
)
_ANY_DATE: Final = re.compile(
    rf"[0-9](?:st|nd|rd|th|\.)?(?: of)?[ -]{_MONTH}|\b{_MONTH}\.? [0-9]|\b[0-9]{{1,4}}([./-])[0-9]{{1,2}}\1[0-9]{{2}}|"
    r"\bat [0-9]{1,2} ?[ap]m\b",
    re.IGNORECASE,
)
_DELAYED_INCREASES: Final = re.compile(r"increases?\b.{0,40}\beffect.{0,20}\b(?:[0-9]+|seven) days", re.IGNORECASE)
_OF_EARLIER_DECK: Final = re.compile(r"(?:replaces?|supersedes?) (?:the|our|those) \w+(?: list)? $", re.IGNORECASE)
_NOT_ABOUT_THIS_FILE: Final = re.compile(
    r"\b(?:is not|isn't|not (?:an?|the)|available|portal|website|download\w*|request|contact|refer|see|appl\w+ to|"
    r"under amendment|(?<=other )terms|remains? blocked)\b",
    re.IGNORECASE,
)
"""In a sentence that mentions a full deck or an amendment, these words deny it or point to another document."""
_SCOPES: Final = {
    AMENDMENT: re.compile(
        r"(?<!to )(?<!any )\bamendment\b|\bpartial\b(?! min| sec)|\bchanges only\b|\bonly (?:the )?change[sd]\b|"
        r"\b(?:other|not listed|unlisted|not mentioned|not included)\b.{0,60}\b(?:unchanged|remains?|unaffected)\b",
        re.IGNORECASE,
    ),
    FULL: re.compile(
        r"(?<!not a )\b(?:full|complete) (?:a-?z|a to z|rate ?(?:deck|sheet|list)|deck|price ?list|replace\w*)|"
        r"\b(?:replaces?|supersedes?) all (?:previous|prior|earlier)(?!.*\b(?:for|listed)\b)|"
        r"\b(?:type|content)\W{1,4}(?:full|a-z)\b",
        re.IGNORECASE,
    ),
}


class Sentence(NamedTuple):
    """A sentence that a deck has beside its rates."""

    text: str
    where: str = ""
    """Words such as ``in Terms``; empty for the lines above and below the table."""


class NoteReading(NamedTuple):
    """A sentence, and what it did."""

    text: str
    effect: str
    """Empty if it had none."""


class StatedTerms:
    """The terms in the text of one deck. Each attribute has the different values that are stated, with their sentence.

    Attributes:
        dates: the effective dates as they are written, other than those for increases only.
        applied_increments: the sentences that set the increments of some destinations.
    """

    def __init__(self, sheet: TableFile) -> None:
        self.sentences = list(dict.fromkeys(islice(_read_sentences(sheet), SENTENCES_MAX)))
        self._effects: dict[str, list[str]] = {}
        self.applied_increments: set[str] = set()
        self.units = self._collect(_find_unit)
        self.zones = self._collect(lambda text: find_zone(text) if _is_about_times(text) else None)
        self.peak_hours = self._collect(find_peak_hours)
        self.roundings = self._collect(find_stated_rounding)
        self.scopes = self._collect(_find_scope)
        self.dates: dict[str, str] = {}
        self.increase_dates: dict[str, str] = {}
        for text, _ in self.sentences:
            self._add_dates(text)

    def _collect[Value](self, find: Callable[[str], Value | None]) -> dict[Value, str]:
        values: dict[Value, str] = {}
        for text, _ in self.sentences:
            if value := find(text):
                values.setdefault(value, text)
        return values

    def _add_dates(self, text: str) -> None:
        clause_start = 0
        for match in _EFFECTIVE.finditer(text):
            clause = text[clause_start : match.end()].lower()
            clause_start = match.end()
            if _OF_EARLIER_DECK.search(text[: match.start()]):
                continue
            clause = clause.rpartition("immediate")[2]
            dates = self.increase_dates if "increase" in clause and "decrease" not in clause else self.dates
            day = re.sub(r"(?<=[0-9])(?:st|nd|rd|th)", "", match[1])
            dates.setdefault(f"{day} {match[2] or ''}".strip(), text)

    def unread_dates(self, *, marks_increases: bool) -> list[str]:
        """Return the sentences that say when rates apply, with a date, time or delay that was not understood."""
        texts = (text for text, _ in self.sentences if _ABOUT_VALIDITY.search(text))
        return [
            text
            for text in texts
            if (_ANY_DATE.search(_EFFECTIVE.sub("", text)) and not _OTHER_TIMES.search(text))
            or (marks_increases and not self.increase_dates and _DELAYED_INCREASES.search(text))
        ]

    def unknown_zones(self, column_names: Iterable[str]) -> list[str]:
        """Return the sentences and column names with a time zone that cannot be identified."""
        texts = [*column_names, *(text for text, _ in self.sentences if _is_about_times(text))]
        return [text for text in texts if _NAMES_ZONE.search(text) and not find_zone(text)]

    def record(self, text: str, effect: str) -> None:
        """Record what a sentence did."""
        effects = self._effects.setdefault(text, [])
        if effect not in effects:
            effects.append(effect)

    def readings(self) -> list[NoteReading]:
        """Return the sentences that had an effect, and then the others above and below the table."""
        texts = dict.fromkeys([*self._effects, *(text for text, where in self.sentences if not where)])
        return [NoteReading(text, "; ".join(self._effects.get(text, ()))) for text in texts]


def split_sentences(text: str) -> list[str]:
    """Return the sentences of a line or a cell."""
    parts = (part.strip('" ')[:SENTENCE_CHARACTERS_MAX] for part in _SENTENCE_END.split(text))
    return list(filter(None, parts))


def _read_sentences(sheet: TableFile) -> Iterator[Sentence]:
    # A label and its value may be in two cells.
    lines = [("", re.sub(r"(?<![0-9])[,;\t]+ ?|[,;\t]{2,}", ", ", line)) for line in sheet.above]
    for where, line in (*lines, *read_side_notes(sheet)):
        yield from (Sentence(text, where) for text in split_sentences(re.sub(r": ?,", ":", line)))


def _find_unit(text: str) -> RateUnit | None:
    """Return the unit that a sentence gives the rates, unless it is the usual one."""
    clause = _UNIT_CLAUSE.search(text)
    if clause is None or _OTHER_CHARGE.search(text[: clause.start()]):
        return None
    seconds = find_stated_unit(_END_OF_UNIT.sub("", clause[0])).seconds
    is_in_cents = find_stated_unit(re.sub(r"(?i)\bround.*", "", clause[0])).is_in_cents
    unit = RateUnit(seconds, is_in_cents)
    return None if unit == RateUnit() else unit


def _is_about_times(text: str) -> bool:
    is_explicit = re.search("time ?zone|effective", text, re.IGNORECASE)
    return bool(is_explicit or (_ABOUT_TIMES.search(text) and not _OTHER_TIMES.search(text)))


def _find_scope(text: str) -> str | None:
    scopes = [scope for scope, pattern in _SCOPES.items() if pattern.search(text)]
    return scopes[0] if len(scopes) == 1 and not _NOT_ABOUT_THIS_FILE.search(text) else None
