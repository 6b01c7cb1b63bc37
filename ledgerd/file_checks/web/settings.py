"""The page's name and list of values for each field of ``Choices``, and messages rewritten with these names."""

from __future__ import annotations

import re
from functools import cache
from typing import Final
from zoneinfo import available_timezones

from msgspec import Struct

from ledgerd.file_checks.verdict.choices import ALLOWED_VALUES, NONE
from ledgerd.tables.guesses import option_name

ROLE_NAMES: Final = {"invoice": "Invoice", "ours": "Your calls", "price": "Rate deck", "theirs": "Supplier's calls"}


class Setting(Struct):
    """A control on the page."""

    field: str
    role: str
    """The file with which it is shown."""
    label: str
    kind: str = "select"
    """Or ``list`` (comma-separated), ``seconds``, ``period``, ``conditions``."""
    values: list[tuple[str, str]] = []
    """Of a drop-down list, each with its label."""
    example: str = ""


def _labelled(*values: str) -> list[tuple[str, str]]:
    return [(value, capitalise(value.replace("-", " "))) for value in values]


def _countries() -> list[tuple[str, str]]:
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE
    from phonenumbers.geodata.locale import LOCALE_DATA

    names = {code: LOCALE_DATA.get(regions[0], {}).get("en") for code, regions in COUNTRY_CODE_TO_REGION_CODE.items()}
    names[1] = "United States and Canada"
    countries = sorted((name, code) for code, name in names.items() if name)
    return [(NONE, "All numbers are international"), *((str(code), f"{name} (+{code})") for name, code in countries)]


@cache
def page_settings() -> list[Setting]:
    """Return the controls for everything but columns."""
    zones = [(name, name.replace("_", " ")) for name in ["UTC", *sorted(z for z in available_timezones() if "/" in z)]]
    units = _labelled(*ALLOWED_VALUES["duration_unit"])
    increments = _labelled("1/1", "6/6", "18/6", "30/1", "30/6", "30/30", "60/1", "60/6", "60/30", "60/60")
    times = ("minute", "second", "increment")
    rate_units = [(time, f"Per {time}") for time in times] + [(f"cents/{t}", f"Cents or pence per {t}") for t in times]
    roundings = [(f"{n}{up}", f"{n} decimals{how}") for n in "234" for up, how in (("", ""), ("-up", ", rounded up"))]
    currencies = "EUR USD GBP AED AUD BRL CAD CHF CNY CZK DKK HKD HUF INR JPY MXN NOK NZD PLN RON SEK SGD TRY ZAR"
    rate_by = [("number", "Dialled number"), ("lrn", "Routing number (LRN)")]
    return [
        Setting("invoice_timezone", "invoice", "Invoice time zone", values=zones),
        Setting("include_lines", "invoice", "Lines to count as calls", "list", example="Text on the line"),
        Setting("exclude_lines", "invoice", "Lines that are not calls", "list", example="e.g. rental, SMS"),
        Setting("period", "ours", "Period", "period"),
        Setting("timezone", "ours", "Time zone", values=zones),
        Setting("dates", "ours", "Date order", values=_labelled(*ALLOWED_VALUES["dates"])),
        Setting("duration_unit", "ours", "Duration unit", values=units),
        Setting("country", "ours", "Country of national numbers", values=_countries()),
        Setting("strip_prefix", "ours", "Prefixes to remove", "list", example="e.g. 4401, 9"),
        Setting("direction", "ours", "Direction", values=_labelled(*ALLOWED_VALUES["direction"])),
        Setting("where", "ours", "Filter", "conditions"),
        Setting("currency", "price", "Currency", values=_labelled(*currencies.split())),
        Setting("increment", "price", "Default increment", values=increments),
        Setting("rate_unit", "price", "Rate unit", values=rate_units),
        Setting("call_rounding", "price", "Rounding per call", values=roundings),
        Setting("rate_by", "price", "Rate by", values=rate_by),
        Setting("holiday", "price", "Public holidays", "list", example="e.g. 2026-12-25"),
        Setting("theirs_timezone", "theirs", "Supplier's time zone", values=zones),
        Setting("theirs_duration_unit", "theirs", "Supplier's duration unit", values=units),
        Setting("talk_tolerance", "theirs", "Duration tolerance (seconds)", "seconds", example="2"),
        Setting("time_tolerance", "theirs", "Time tolerance (seconds)", "seconds", example="Automatic"),
    ]


@cache
def _names_by_option() -> dict[str, tuple[str, str]]:
    """Return the field and the page's words for each option."""
    words = {setting.field: f"the “{setting.label}” setting" for setting in page_settings()}
    words |= {f"{role}_columns": f"the columns under “{name}”" for role, name in ROLE_NAMES.items()}
    words |= {role.replace("price", "prices"): f"the “{name}” box" for role, name in ROLE_NAMES.items()}
    words |= {"columns": "the columns under “Your calls”", "memory_mib": "the server's memory limit"}
    return {option_name(field): (field, text) for field, text in words.items()}


_VALUE: Final = (
    r"'[^']*'|[^\s,;()]+=(?:'[^']*'|[^\s,;)]*[^\s,;).])|[+0-9](?:[^\s,;)]*[^\s,;).:])?|[A-Z]{2,}\b|\w+/[\w/+-]+|"
    rf"(?:{'|'.join(value for values in ALLOWED_VALUES.values() for value in values)}|{NONE}|minute|second|cents)\b"
)
_OPTION: Final = re.compile(rf"(?:,? (?:as|e\.g\.) )?(?<![\w-])(--[a-z]+(?:-[a-z]+)*)(?: (?:{_VALUE}))?")


def without_options(message: str) -> str:
    """Return a message for the command line as a sentence for the page: settings take the place of options."""
    names, seen = _names_by_option(), set[str]()

    def replace(match: re.Match[str]) -> str:
        if match[1] not in names:
            return match[0]
        words = names[match[1]][1]
        if words in seen:
            return "\0"
        seen.add(words)
        if not match[0].startswith("--"):
            return f" in {words}"
        return f"use {words}" if message.endswith(": ", 0, match.start()) else words

    text = re.sub(r"(?:,? (?:or|and)|,)? ?\0", "", _OPTION.sub(replace, message)).strip()
    return as_sentence(text)


def settings_in(message: str) -> list[str]:
    """Return the fields of ``Choices`` whose options a message names."""
    names = _names_by_option()
    return [names[match[1]][0] for match in _OPTION.finditer(message) if match[1] in names]


def capitalise(text: str) -> str:
    """Return a text with a capital first letter."""
    return text[:1].upper() + text[1:]


def as_sentence(text: str) -> str:
    """Return a text with a full stop, and with a capital letter unless it begins with a file name."""
    start = text[:1].upper() if re.match(r"[a-z']+(?: (?![^:,]{0,60}\.[a-z]{2,4}:)|[,:] )", text) else text[:1]
    return start + text[1:] + ("" if text.endswith((".", "?")) else ".")
