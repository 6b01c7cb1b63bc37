"""Conditions of prices: the caller's region or first digits, the US states of caller and callee, or the hour.

A price list has at most one of these kinds. Its column ``condition`` says which calls a price is for. A price without a
condition is for all calls to the prefix that meet no other condition.
"""

import re
from collections import Counter, defaultdict
from functools import cache
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import msgspec

from ledger.texts import Setting, Text
from ledgerd.base.tables.sql import render_sql
from ledgerd.cdr.possible_callers import possible_numbers_pattern
from ledgerd.rating.decks.peak_hours import USUAL_PEAK_HOURS, PeakHours
from ledgerd.rating.decks.place_names import north_american_places
from ledgerd.rating.decks.zone_names import describe_zone

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

ORIGIN: Final = ("inside", "outside", "no_number")
"""Conditions by the caller's region: inside, outside, or without a valid number."""
JURISDICTION: Final = ("interstate", "intrastate", "indeterminate")
"""Conditions by the US states of caller and callee: different ones, the same one, or unknown."""
HOURS: Final = ("day", "evening", "weekend")
"""Conditions by the hour at which a call is answered."""
CONDITION_KINDS: Final = (ORIGIN, JURISDICTION, HOURS)
CALLERS_FROM: Final = "from "
"""The beginning of conditions that list the first digits of callers' numbers, such as ``from 30,31``."""
INVALID_CALLERS: Final = f"{CALLERS_FROM}invalid"
"""Beside such lists, the condition for callers without a valid number. Agreements cannot contain it."""
ORIGIN_DIGITS: Final = 4
"""A call's record has only this many digits of the caller's number."""
OriginSheets = Literal["", "rates", "surcharges"]
"""What a deck's further sheets state for groups of callers."""
CONDITION_WORDS: Final = {
    INVALID_CALLERS: "for callers without a valid number",
    "inside": "for callers inside the region",
    "outside": "for callers outside the region",
    "no_number": "for callers without a valid number",
    "interstate": "between states",
    "intrastate": "within a state",
    "indeterminate": "where the state is unknown",
    "day": "in the daytime",
    "evening": "in the evening and at night",
    "weekend": "at weekends and on holidays",
}
CONDITION_SEPARATOR: Final = "; "
"""Separates the conditions of a call that meets several of them."""
SHOWN_CHARACTERS: Final = 40
"""Number of characters of a long condition that are shown."""
FALLBACK_CONDITIONS: Final = {"no_number": "outside", "indeterminate": "interstate", "weekend": "evening"}
"""By condition: another condition, whose price is used if the list has no price for the first one."""

CURRENCY_TIME_ZONES: Final = {
    "GBP": "Europe/London",
    "CHF": "Europe/Zurich",
    "PLN": "Europe/Warsaw",
    "CZK": "Europe/Prague",
}
"""The time zone for prices by the hour, by currency, if the user names none."""
_EEA_CODES: Final = (
    "30 31 32 33 34 351 352 353 354 356 357 358 359 36 370 371 372 385 386 39 40 420 421 423 43 45 46 47 48 49"
)
_OVERSEAS_CODES: Final = ("262", "590", "594", "596")
"""The French regions that belong to the EEA but have their own country codes."""
_EEA: Final = re.compile(r"\b(eea|eer|eu)\b", re.IGNORECASE)
_NUMBER_DIGITS: Final = (5, 15)
_CALLER_DIGITS: Final = "CAST(caller_number AS VARCHAR)"


REGIONS: Final = ("the EEA", "Europe")


def find_eea_or_europe(text: str) -> str:
    """Return the region in a text of a price list: the EEA (without the UK) if the text names it, else Europe."""
    return REGIONS[0] if _EEA.search(text) else REGIONS[1]


class PriceListConditions(NamedTuple):
    """The conditions on which the prices of a list depend."""

    names: tuple[str, ...]
    """All values of the column ``condition``; none if each price is for all calls."""
    region: str
    """One of REGIONS, or empty if only ``codes`` define it. Callers from it meet the condition ``inside``."""
    zone: str
    """Time zone for prices by the hour."""
    holidays: tuple[str, ...]
    """Days with weekend prices, as 2026-12-25."""
    codes: tuple[str, ...] = ()
    """First digits of telephone numbers in the region. A stored deck may have none."""
    peak: PeakHours = USUAL_PEAK_HOURS

    def inside_codes(self) -> tuple[str, ...]:
        """Return the first digits of the callers that meet the condition ``inside``."""
        return self.codes or _original_region_codes(self.region)


class CallerRules(msgspec.Struct, frozen=True):
    """How the callers in a file are classified, apart from what the conditions say."""

    checks_numbers: bool = True
    """Whether a number that cannot exist is invalid. Under an agreement, any number of 5 to 15 digits is valid."""
    earlier_regions: tuple[tuple[int, tuple[str, ...]], ...] = ()
    """When each earlier definition of the region ended, and its codes; the earliest first."""


AGREED_RULES: Final = CallerRules(checks_numbers=False)


def region_codes(region: str) -> tuple[str, ...]:
    """Return the first digits of the telephone numbers of a region, for a deck that is read now."""
    return _original_region_codes(region) + (_OVERSEAS_CODES if region == REGIONS[0] else ())


def _original_region_codes(region: str) -> tuple[str, ...]:
    """Return the codes for a deck that was stored without them. Changing these would change its amounts."""
    return tuple(_EEA_CODES.split()) if region == REGIONS[0] else ("3", "4")


def region_with_codes(codes: tuple[str, ...]) -> str:
    """Return the region that any release has defined by these codes; empty if there is none."""
    return next((name for name in REGIONS if codes in {region_codes(name), _original_region_codes(name)}), "")


def condition_name_sql(
    db: DuckDBPyConnection,
    conditions: PriceListConditions,
    called: str = "number",
    *,
    rules: CallerRules = AGREED_RULES,
) -> str:
    """Return an SQL expression for the name of the price condition that a call meets, such as ``weekend``.

    Returns an empty text if the prices have no conditions. called: SQL of the called number. This also creates the
    temporary tables that the SQL needs.
    """
    names = set(conditions.names)
    if names & set(ORIGIN):
        return _caller_region_condition_sql(conditions.inside_codes(), rules)
    if names & set(JURISDICTION):
        return _jurisdiction_condition_sql(db, called)
    if names & set(HOURS):
        return _hour_condition_sql(conditions.zone, conditions.holidays, conditions.peak)
    return _caller_prefix_condition_sql(db, conditions.names, rules) if names else ""


def country_code_sql(digits: str) -> str:
    """Return the SQL of the country code at the beginning of a number."""
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE as KNOWN

    return f"regexp_extract({digits}, '^({'|'.join(map(str, KNOWN))})')"


def describe_condition(condition: str) -> str:
    """Return the words for a price condition, such as ``at weekends and on holidays`` for ``weekend``."""
    known = CONDITION_WORDS.get(condition)
    return known or (f"for callers {condition[:SHOWN_CHARACTERS]}" if condition else "for all other callers")


def describe_conditions(conditions: PriceListConditions) -> str | Text:
    """Return a sentence that says on what the prices of a list depend; empty if they have no conditions."""
    names = set(conditions.names)
    if names & set(ORIGIN):
        region = conditions.region or f"a country with calling code {', '.join(conditions.codes)}"
        return f"rates depend on whether the caller's number is from {region}"
    if names & set(JURISDICTION):
        return "rates depend on the US states of the calling and called numbers"
    if names & set(HOURS):
        days = ", ".join(conditions.holidays) or Text("none", Text("; specify them with ", Setting("holiday")))
        hours = f"daytime is {conditions.peak} in {describe_zone(conditions.zone)}"
        return Text(f"rates depend on the time of day: {hours}; holidays: ", days)
    return "rates depend on the prefix of the caller's number" if names else ""


def _is_invalid_caller_sql(rules: CallerRules) -> str:
    """Return the SQL condition that a call has no valid caller. A number in national format (-1) is valid."""
    low, high = _NUMBER_DIGITS
    is_valid = f"length({_CALLER_DIGITS}) BETWEEN {low} AND {high}"
    if rules.checks_numbers:
        is_valid += f" AND regexp_full_match({_CALLER_DIGITS}, '{possible_numbers_pattern()}')"
    return f"NOT coalesce(caller_number = -1 OR {is_valid}, FALSE)"


def _caller_region_condition_sql(codes: tuple[str, ...], rules: CallerRules) -> str:
    """Return an SQL expression for the caller's region: its value is ``inside``, ``outside`` or ``no_number``.

    codes: first digits of telephone numbers in the region.
    """

    def region_sql(inside: tuple[str, ...]) -> str:
        pattern = f"^({'|'.join(inside)})"
        return render_sql(t"CASE WHEN regexp_matches({_CALLER_DIGITS:sql}, {pattern}) THEN 'inside' ELSE 'outside' END")

    earlier = " ".join(
        render_sql(t"WHEN answer_ms < {until_ms} THEN {region_sql(old):sql}") for until_ms, old in rules.earlier_regions
    )
    # A number in national format is of the same country.
    return f"""CASE WHEN caller_number = -1 THEN 'inside' WHEN {_is_invalid_caller_sql(rules)} THEN 'no_number'
        {earlier} ELSE {region_sql(codes)} END"""


def _caller_prefix_condition_sql(db: DuckDBPyConnection, names: tuple[str, ...], rules: CallerRules) -> str:
    """Return an SQL expression for the conditions that a caller's number meets, such as ``from 30,31``.

    If it meets several, they are joined by CONDITION_SEPARATOR, the one with the longest prefix first, and otherwise
    in the order of ``names``. This creates the table ``listed`` with the prefixes.
    """
    rows = [(name, code) for name in names for code in name.removeprefix(CALLERS_FROM).split(",")]
    db.execute("CREATE OR REPLACE TEMP TABLE listed (name VARCHAR, code VARCHAR)")
    db.executemany("INSERT INTO listed VALUES (?, ?)", rows)
    lengths = sorted({len(code) for _, code in rows})
    beginnings = ", ".join(f"left({_CALLER_DIGITS}, {length})" for length in lengths)
    met = f"""coalesce((SELECT string_agg(name, '{CONDITION_SEPARATOR}' ORDER BY length(code) DESC, listed.rowid)
        FROM listed WHERE code IN ({beginnings})), '')"""
    invalid = INVALID_CALLERS if INVALID_CALLERS in names else ""
    return f"CASE WHEN {_is_invalid_caller_sql(rules)} THEN '{invalid}' ELSE {met} END"


def _jurisdiction_condition_sql(db: DuckDBPyConnection, called: str) -> str:
    """Return an SQL expression for the US states of both numbers: ``intrastate``, ``interstate`` or ``indeterminate``.

    This creates the table ``area`` with the state of each area code.
    """
    db.execute("CREATE OR REPLACE TEMP TABLE area (code VARCHAR PRIMARY KEY, state VARCHAR)")
    db.executemany("INSERT INTO area VALUES (?, ?)", list(states_by_area_code().items()))
    caller_state, called_state = (
        f"(SELECT state FROM area WHERE code = CAST({number} AS VARCHAR)[2:4] AND {number} // 10000000000 = 1)"
        for number in ("caller_number", called)
    )
    return f"""CASE WHEN {caller_state} IS NULL OR {called_state} IS NULL THEN 'indeterminate'
        WHEN {caller_state} = {called_state} THEN 'intrastate' ELSE 'interstate' END"""


@cache
def states_by_area_code() -> dict[str, str]:
    """Return the state or province of each area code of North America, from the library ``phonenumbers``."""
    areas: dict[str, str] = {}
    codes: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for prefix, name in north_american_places():
        if len(prefix) == 4:
            areas[prefix[1:]] = name
        if city := re.search(r", ([A-Z]{2})$", name):
            codes[prefix[1:4]][city[1]] += 1
    found = {area: count.most_common(1)[0][0] for area, count in codes.items()}
    # The library calls a state by its name or its code. Areas that have both show which belong together.
    short = {areas[area]: code for area, code in found.items() if area in areas and "," not in areas[area]}
    # Some area codes, such as Brooklyn's 718, have entries only for their exchanges. The territories have none.
    territories = {"787": "PR", "939": "PR", "671": "GU", "340": "VI"}
    return {area: short.get(name, name) for area, name in areas.items()} | found | territories


def _hour_condition_sql(zone: str, holidays: tuple[str, ...], peak: PeakHours) -> str:
    """Return an SQL expression for the hour of the answer: its value is ``day``, ``evening`` or ``weekend``."""
    local = f"make_timestamp(({local_time_sql('answer_ms', zone)}) * 1000)"
    days = [t"DATE {day}" for day in holidays]
    is_holiday = render_sql(t"OR CAST({local:sql} AS DATE) IN ({days})") if holidays else ""
    return render_sql(t"""CASE WHEN isodow({local:sql}) NOT IN [{peak.days}] {is_holiday:sql} THEN 'weekend'
        WHEN hour({local:sql}) * 60 + minute({local:sql})
            BETWEEN {peak.start_minute} AND {peak.end_minute - 1} THEN 'day'
        ELSE 'evening' END""")


def local_time_sql(milliseconds: str, zone: str) -> str:
    """Return the SQL that converts a time from UTC to a time zone.

    milliseconds: SQL of the time, in milliseconds since 1970 in UTC. The result is in milliseconds since 1970-01-01
    00:00 in local time.
    """
    if zone == "UTC":
        return milliseconds
    return render_sql(t"epoch_ms(timezone({zone}, to_timestamp({milliseconds:sql} / 1000)))")
