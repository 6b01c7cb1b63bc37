"""Finds the time zone in a deck's title, column name or cell."""

import re
from functools import cache
from typing import Final
from zoneinfo import available_timezones

_OFFSET: Final = re.compile(
    r"(?:\b(?:GMT|UTC) ?|^)([-+\u2212\u2013]) ?([01]?[0-9])(?::?([0-5][0-9]))?(?![0-9]|\.[0-9])"
)
_PART_HOUR_ZONES: Final = {
    "+3:30": "Asia/Tehran", "+4:30": "Asia/Kabul", "+5:30": "Asia/Kolkata", "+5:45": "Asia/Kathmandu",
    "+6:30": "Asia/Yangon", "+9:30": "Australia/Darwin",
}  # fmt: skip
_NAMES: Final = {
    "Europe/London": "BST|(?i:(?:UK|London|British) (?:local )?time)",
    "Europe/Berlin": "CES?T|MES?Z|(?i:Central European)",
    "Europe/Athens": "EES?T|(?i:Eastern European)",
    "Europe/Moscow": "MSK",
    "America/New_York": "E[SD]T|(?i:(?<!Australian )Eastern (?:Standard )?Time)",
    "America/Los_Angeles": "P[SD]T|(?i:Pacific (?:Standard )?Time)",
    "Africa/Johannesburg": "SAST",
    "Asia/Singapore": "SGT",
    "Asia/Hong_Kong": "HKT",
    "Asia/Tokyo": "JST",
    "Australia/Sydney": "AE[SD]T",
    "UTC": "(?i:UTC|GMT)(?! ?[-+] ?[0-9])",
}
"""Abbreviations with several meanings, such as CST and IST, are left to the user."""
_known_zones: Final = cache(available_timezones)


def find_zone(text: str) -> str:
    """Return the IANA name of the zone that a text names, as in ``GMT+8`` or ``CET``; empty if it is not certain."""
    for name in re.findall(r"\b[A-Z][a-z]+/[A-Z][\w/+-]+", text):
        if name in _known_zones():
            return str(name)
    if offset := _OFFSET.search(text.upper()):
        is_east = offset[1] == "+"
        hours = int(offset[2])
        minutes = int(offset[3] or 0)
        if minutes:
            return _PART_HOUR_ZONES.get(f"{offset[1]}{hours}:{minutes}", "")
        # These names have the opposite sign.
        name = f"Etc/GMT{'-' if is_east else '+'}{hours}" if hours else "UTC"
        return name if name in _known_zones() else ""
    return next((zone for zone, pattern in _NAMES.items() if re.search(rf"\b(?:{pattern})\b", text)), "")


def describe_zone(zone: str) -> str:
    """Return a zone's name for people: ``Etc/GMT-8`` is ``UTC+8``."""
    return zone.replace("Etc/GMT-", "UTC+").replace("Etc/GMT+", "UTC-")
