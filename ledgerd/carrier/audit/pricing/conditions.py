"""Decides which conditions of a rate deck a call meets.

Source: docs/spec/protocol.md, "Letters".
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from functools import cache
from importlib.util import find_spec
from itertools import count
from pathlib import Path
from runpy import run_path
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from ledger.partner_references import NO_CALLER_NUMBER, UNKNOWN_ORIGIN

_BY_REGION: Final = frozenset({"inside", "outside", "no_number"})
_BY_STATE: Final = frozenset({"interstate", "intrastate", "indeterminate"})
_BY_HOUR: Final = frozenset({"day", "evening", "weekend"})
FALLBACKS: Final = {"no_number": "outside", "indeterminate": "interstate", "weekend": "evening"}
_CALLERS_FROM: Final = "from "
_INVALID_CALLERS: Final = "from invalid"
_EEA_CODES: Final = (
    "30 31 32 33 34 351 352 353 354 356 357 358 359 36 370 371 372 385 386 39 40 420 421 423 43 45 46 47 48 49"
)
_TERRITORIES: Final = {"787": "PR", "939": "PR", "671": "GU", "340": "VI"}
_FILLED_DIGITS: Final = 11


class PeakHours(NamedTuple):
    """When the condition ``day`` applies, in local time. Monday is day 1."""

    start_minute: int = 8 * 60
    end_minute: int = 18 * 60
    days: tuple[int, ...] = (1, 2, 3, 4, 5)


class Conditions(NamedTuple):
    """What the conditions of one deck mean."""

    names: tuple[str, ...]
    region: str
    zone: str
    holidays: tuple[str, ...]
    codes: tuple[str, ...] = ()
    """Of the callers inside the region. A stored condition may have only the region's name."""
    peak: PeakHours = PeakHours()

    @property
    def depend_on_caller(self) -> bool:
        """Whether the first digits of the caller's number can change a price."""
        return not _BY_HOUR.issuperset(self.names)


def lists_of_callers(decks: Iterable[Conditions]) -> tuple[str, ...]:
    """Return the conditions of some decks that list callers, in the order in which they rank."""
    return tuple(dict.fromkeys(name for deck in decks for name in deck.names if name.startswith(_CALLERS_FROM)))


def met_conditions(deck: Conditions, lists: tuple[str, ...], called: str, origin: int, time_ms: int) -> Sequence[str]:
    """Return the conditions that a call meets, the decisive one first. lists: of all decks of the tariff."""
    if not _BY_REGION.isdisjoint(deck.names):
        met = _region_of(deck, origin)
    elif not _BY_STATE.isdisjoint(deck.names):
        met = _jurisdiction_of(str(origin), called)
    elif not _BY_HOUR.isdisjoint(deck.names):
        met = _time_band_of(deck, time_ms)
    else:
        return _lists_with(lists, origin)
    return met, FALLBACKS.get(met, met)


def _region_of(deck: Conditions, origin: int) -> str:
    if origin == NO_CALLER_NUMBER:
        return "no_number"
    codes = deck.codes or (tuple(_EEA_CODES.split()) if deck.region == "the EEA" else ("3", "4"))
    is_inside = origin == UNKNOWN_ORIGIN or str(origin).ljust(_FILLED_DIGITS, "0").startswith(codes)
    return "inside" if is_inside else "outside"


def _jurisdiction_of(caller: str, called: str) -> str:
    states = {
        _states_by_area().get(number.ljust(_FILLED_DIGITS, "0")[1:4]) if number.startswith("1") else None
        for number in (caller, called)
    }
    return "indeterminate" if None in states else "intrastate" if len(states) == 1 else "interstate"


def _time_band_of(deck: Conditions, time_ms: int) -> str:
    local = datetime.fromtimestamp(time_ms // 1000, ZoneInfo(deck.zone))
    if local.isoweekday() not in deck.peak.days or str(local.date()) in deck.holidays:
        return "weekend"
    return "day" if deck.peak.start_minute <= 60 * local.hour + local.minute < deck.peak.end_minute else "evening"


@cache
def _lists_with(lists: tuple[str, ...], origin: int) -> Sequence[str]:
    """Return the lists that have a caller, by the length of the matching code."""
    if origin in {NO_CALLER_NUMBER, UNKNOWN_ORIGIN}:
        return [_INVALID_CALLERS] if origin == NO_CALLER_NUMBER else []
    caller = str(origin).ljust(_FILLED_DIGITS, "0")
    codes = [(code, name) for name in lists for code in name.removeprefix(_CALLERS_FROM).split(",")]
    return [name for code, name in sorted(codes, key=lambda pair: -len(pair[0])) if caller.startswith(code)]


@cache
def _states_by_area() -> dict[str, str]:
    """Return the state of each North American area code: that of most of its cities, or else the area's name."""
    names = dict[str, str]()
    cities = defaultdict[str, Counter[str]](Counter)
    for prefix, place in _north_american_places():
        if len(prefix) == len("1212"):
            names[prefix[1:]] = place
        if city := re.search(", ([A-Z]{2})$", place):
            cities[prefix[1:4]][city[1]] += 1
    states = {area: counts.most_common(1)[0][0] for area, counts in cities.items()}
    abbreviations = {names[area]: state for area, state in states.items() if "," not in names.get(area, ",")}
    return {area: abbreviations.get(name, name) for area, name in names.items()} | states | _TERRITORIES


def _north_american_places() -> Iterator[tuple[str, str]]:
    """Yield the first entries of the place names in ``phonenumbers``. Importing them all would take 100 MB."""
    spec = find_spec("phonenumbers")
    assert spec is not None
    for number in count():
        file = Path(str(spec.origin)).parent / "geodata" / f"data{number}.py"
        for prefix, names in run_path(str(file), run_name=f"phonenumbers.geodata.data{number}")["data"].items():
            if not prefix.startswith("1"):
                return
            if "en" in names:
                yield prefix, names["en"]
