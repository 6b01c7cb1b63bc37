"""Finds the time zone that the call IDs of sample calls imply, for ``ledgerctl connect``."""

from collections.abc import Sequence
from datetime import datetime, timezone
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from ledgerd.cdr.platforms.identifier_times import OTHER_ZONE
from ledgerd.cli.agent.cdr_trial import ConvertedCall

FIXED_ZONES: Final = "Etc/GMT"


def is_in_other_zone(call: ConvertedCall) -> bool:
    """Return whether a call's ID contradicts the time zone in which its times were first read."""
    return any(note.startswith(OTHER_ZONE) for note in call.notes)


def find_implied_zone(calls: Sequence[ConvertedCall]) -> str:
    """Return a time zone that fits the calls, if the newest one contradicts the configured zone; else an empty text.

    IDs only show offsets from UTC, so a zone with a fixed offset is preferred to a guess at the city.
    """
    if not calls or not is_in_other_zone(max(calls, key=lambda call: call.record.setup_ms)):
        return ""
    offsets = {
        call.record.setup_ms // 1000: note.removeprefix(OTHER_ZONE)
        for call in calls
        for note in call.notes
        if note.startswith(OTHER_ZONE)
    }
    cities = sorted(available_timezones(), key=lambda name: (not name.startswith(FIXED_ZONES), name))
    names = ["UTC", *(name for name in cities if "/" in name)]
    newest_s = max(offsets)
    fitting = [name for name in names if offset_name(name, newest_s) == offsets[newest_s]]
    fitting_all = (name for name in fitting if all(offset_name(name, at_s) == text for at_s, text in offsets.items()))
    return next(fitting_all, fitting[0] if fitting else "")


def offset_name(zone: str, time_s: int) -> str:
    """Return a zone's offset at a time, such as ``UTC+01:00``."""
    offset = datetime.fromtimestamp(time_s, ZoneInfo(zone)).utcoffset()
    return "" if offset is None else str(timezone(offset))
