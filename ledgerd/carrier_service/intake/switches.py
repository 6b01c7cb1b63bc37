"""Tells apart the switches of one source, so that each has its own pattern of hours. No I/O.

CDRs are told apart by the address or the watch that they came from. Imported files have no sender, so they are dealt
into *lanes*, in each of which they follow each other. Files with other calls of the same hours fill further lanes.

Source: docs/connect/import.md, "Hours without calls".
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from operator import sub
from typing import Final, NamedTuple

from ledgerd.agent.routing.sources.source_counts import HourCount
from ledgerd.carrier_service.intake.empty_hours import Hours

SPAN_HOURS_MIN: Final = 3
"""Shorter files may follow each other within an hour."""
_OUTLYING_PARTS: Final = 10
"""A file's first and last tenth of calls may be late ones, or lie in an hour that it shares with the next file."""
_LANES_MAX: Final = 16


class _File(NamedTuple):
    first_hour: int
    last_hour: int
    hours: Hours


def split_by_sender(source: str, hours: Hours, senders: Mapping[str, Hours]) -> dict[str, Hours]:
    """Return the hours of each sender by a name for it, and under the source's own name those of the other calls."""
    first = min(min(own) for own in senders.values())
    rest = {hour: count for hour, count in hours.items() if hour >= first}
    for own in senders.values():
        for hour in rest.keys() & own.keys():
            rest[hour] = HourCount(*map(sub, rest[hour], own[hour]))
    unknown = {hour: count for hour, count in rest.items() if count.rows}
    return {f"{source} at {sender}": own for sender, own in senders.items()} | {source: unknown}


def split_by_files(source: str, files: Iterable[Hours]) -> dict[str, Hours]:
    """Return the hours of each lane but the first by a name for it. The larger files get the first lanes."""
    spanning = [file for hours in files if (file := _without_outliers(hours)) is not None]
    lanes, filled = list[dict[int, HourCount]](), list[set[int]]()
    for file in sorted(spanning, key=lambda file: (-sum(count.calls for count in file.hours.values()), file[:2])):
        inner = range(file.first_hour + 1, file.last_hour)
        free = next((at for at, hours in enumerate(filled) if hours.isdisjoint(inner)), len(lanes))
        if free == _LANES_MAX:
            continue
        if free == len(lanes):
            lanes.append({})
            filled.append(set())
        filled[free].update(inner)
        for hour, count in file.hours.items():
            lanes[free][hour] = HourCount(*map(sum, zip(count, lanes[free].get(hour, (0, 0, 0)), strict=True)))
    return {f"switch {number} of {source}": lane for number, lane in enumerate(lanes[1:], start=2)}


def _without_outliers(hours: Hours) -> _File | None:
    """Return when most of a file's new calls began; None if that is within too few hours."""
    total, counted, central = sum(count.calls for count in hours.values()), 0, list[int]()
    outlying = total // _OUTLYING_PARTS
    for hour, count in sorted(hours.items()):
        if count.calls and counted + count.calls > outlying and counted < total - outlying:
            central.append(hour)
        counted += count.calls
    return _File(central[0], central[-1], hours) if central and central[-1] - central[0] >= SPAN_HOURS_MIN - 1 else None
