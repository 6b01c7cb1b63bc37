"""Tells apart the switches of one source, so that each has its own pattern of hours. No I/O.

CDRs are told apart by the switch that they name, and by the address or the watch that they came from. Otherwise, files
are dealt into *lanes*, in each of which they follow each other. Files with other calls of the same hours fill further
lanes.

Source: docs/connect/import.md, "Hours without calls".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from ledgerd.carrier.sources.source_counts import Coverage

SPAN_HOURS_MIN: Final = 3
"""Shorter files may follow each other within an hour."""
_OUTLYING_PARTS: Final = 10
"""A file's first and last tenth of calls may be late ones, or lie in an hour that it shares with the next file."""
_LANES_MAX: Final = 16
_LATE_HOURS_MAX: Final = 96
"""Less than a weekly file spans without its first and last tenth."""
_NEIGHBOUR_HOURS: Final = 96
"""A switch's daily files follow each other within this time, even over a long weekend."""


class _File(NamedTuple):
    first_hour: int
    last_hour: int
    coverage: Coverage


class Switch(NamedTuple):
    """A source, or one of its switches."""

    source: str
    name: str = ""
    lane: int = 0
    """Counted from 1; 0 if it is not a lane."""

    def describe(self, title: str) -> str:
        """Return its name for a person, given that of its source."""
        place = f"{title} at {self.name}" if self.name else title
        return f"switch {self.lane} of {place}" if self.lane else place

    @property
    def key(self) -> str:
        """The name under which decisions about it are stored."""
        return self.describe(self.source)


def split_source(source: str, parts: Mapping[tuple[str, int], Coverage]) -> dict[Switch, Coverage]:
    """Return the switches of a source, if it has several. parts: by the name of a switch, and by file."""
    by_name = defaultdict[str, list[Coverage]](list)
    for (name, _), part in parts.items():
        by_name[name].append(part)
    if len(by_name.keys() - {""}) > 1:
        return {Switch(source, name): Coverage.sum_of(own) for name, own in by_name.items()}
    lanes, others = deal_into_lanes(part for (_, file), part in parts.items() if file)
    if len(lanes) < 2:
        return {}
    # A short file, or a CDR that is sent again, may fill the gap of a lane.
    rest = Coverage.sum_of([*others, *(part for (_, file), part in parts.items() if not file)])
    return {Switch(source, lane=number): lane for number, lane in enumerate(lanes, start=1)} | {Switch(source): rest}


def deal_into_lanes(files: Iterable[Coverage]) -> tuple[list[Coverage], list[Coverage]]:
    """Return the coverage of each lane, and the files that are in none. The larger files get the first lanes."""
    lanes, short, late = _deal(files)
    return lanes, short + late


def find_late_files(parts: Mapping[tuple[str, int], Coverage]) -> dict[int, Coverage]:
    """Return the files that are taken for late calls, although each may be the only one of a further switch."""
    if len({name for name, _ in parts} - {""}) > 1:
        return {}
    _, _, late = _deal(part for (_, file), part in parts.items() if file)
    return {file: part for (_, file), part in parts.items() if any(part is own for own in late)}


def _deal(files: Iterable[Coverage]) -> tuple[list[Coverage], list[Coverage], list[Coverage]]:
    """Return the lanes, the files that are too short for one, and the files of late calls."""
    trimmed = [(coverage, _without_outliers(coverage)) for coverage in files]
    spanning = [file for _, file in trimmed if file is not None]
    lanes, filled = list[list[_File]](), list[set[int]]()
    for file in sorted(spanning, key=lambda file: (-sum(own.calls for own in file.coverage.hours.values()), file[:2])):
        inner = range(file.first_hour + 1, file.last_hour)
        free = next((at for at, hours in enumerate(filled) if hours.isdisjoint(inner)), len(lanes))
        if free == _LANES_MAX:
            continue
        if free == len(lanes):
            lanes.append([])
            filled.append(set())
        filled[free].update(inner)
        lanes[free].append(file)
    short, all_late = [coverage for coverage, file in trimmed if file is None], list[Coverage]()
    first_hour = min((file.first_hour for file in spanning), default=0)
    for lane in lanes[1:]:
        late = [file for file in lane if _has_late_calls(file, lane, first_hour)]
        lane[:] = [file for file in lane if file not in late]
        all_late += (file.coverage for file in late)
    return [Coverage.sum_of(file.coverage for file in lane) for lane in lanes if lane], short, all_late


def _has_late_calls(file: _File, lane: Sequence[_File], first_hour: int) -> bool:
    """Return whether a file only supplements a few days of a source, instead of being one of a switch's series."""
    start, stop = file.first_hour - _NEIGHBOUR_HOURS, file.last_hour + _NEIGHBOUR_HOURS
    has_neighbour = any(other is not file and other.first_hour <= stop and other.last_hour >= start for other in lane)
    return start > first_hour and file.last_hour - file.first_hour < _LATE_HOURS_MAX and not has_neighbour


def _without_outliers(coverage: Coverage) -> _File | None:
    """Return when most of a file's new calls began; None if that is within too few hours."""
    hours = coverage.hours
    total, counted, central = sum(count.calls for count in hours.values()), 0, list[int]()
    outlying = total // _OUTLYING_PARTS
    for hour, count in sorted(hours.items()):
        if count.calls and counted + count.calls > outlying and counted < total - outlying:
            central.append(hour)
        counted += count.calls
    return (
        _File(central[0], central[-1], coverage) if central and central[-1] - central[0] >= SPAN_HOURS_MIN - 1 else None
    )
