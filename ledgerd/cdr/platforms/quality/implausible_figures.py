"""Removes implausible quality figures, such as a jitter of minutes, and keeps the MOS beside them.

Causes are jumps in timestamps, counters that were never set, and phones that report an R factor of 173. If figures
contradict the MOS itself, ``ledgerd.records.record_quality`` leaves out the whole quality.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from msgspec.structs import astuple, replace

from ledger.cdr import Levels, Quality
from ledgerd.cdr.platforms.parsed_calls import SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.quality.rtpengine_formulas import METHODS

DELAY_US_MAX: Final = 10_000_000
"""The greatest plausible round trip or jitter: ten seconds. Telephones discard packets that are later than that."""
PPM_MAX: Final = 1_000_000

_NO_COUNTERS: Final = {"packets_expected": 0, "packets_lost": 0, "packets_discarded": 0, "loss_events": 0}
_WITHOUT: Final[Mapping[str, Mapping[str, Any]]] = {
    "samples": {"samples": 0},
    "r_milli": {"r_milli": None},
    "one_way_us": {"one_way_us": None},
    **dict.fromkeys(_NO_COUNTERS, _NO_COUNTERS),
    "worst": {"worst": None},
    "best": {"best": None},
}
"""The changes that remove a figure from a quality, by the figure's name."""


_WITH_LEVEL: Final[Mapping[str, tuple[str, ...]]] = {
    "jitter_buffer_ms": ("jitter_buffer_ms", "jitter_buffer_max_ms"),
    "burst_density": ("burst_density", "burst_ms"),
    "gap_density": ("burst_density", "gap_density"),
}
"""The levels that are removed together, because any of them may be the wrong one."""


class BrokenRule(NamedTuple):
    """The rule that a quality or signal level violates."""

    why: str
    field: str = ""
    """The field of Quality or Levels that can be removed to comply with the rule; empty if there is none."""


def remove_figure(quality: Quality, field: str) -> Quality | None:
    """Return ``quality`` without the figure ``field``; None if this figure is required, or already missing."""
    changes = _WITHOUT.get(field, {})
    if all(getattr(quality, name) == value for name, value in changes.items()):
        return None
    return replace(quality, **changes)


def remove_signal_level(found: Levels, field: str) -> Levels | None:
    """Return signal levels without ``field``, and without those that contradict it; None if none are left."""
    if getattr(found, field, None) is None:
        return None
    lesser = replace(found, **dict.fromkeys(_WITH_LEVEL.get(field, (field,))))
    return lesser if any(value is not None for value in astuple(lesser)) else None


def is_plausible(found: SourceQuality, duration_ms: int) -> bool:
    """Return whether no delay is longer than the call or ten seconds, and no loss exceeds 100 %."""
    most_us = _max_delay_us(duration_ms)
    for reading in (found.average, found.lowest, found.highest):
        if reading is not None and (
            (reading.rtt_us or 0) > most_us or (reading.jitter_us or 0) > most_us or (reading.loss_ppm or 0) > PPM_MAX
        ):
            return False
    return True


def remove_implausible(found: SourceQuality, duration_ms: int, notes: list[str]) -> SourceQuality:
    """Return ``found`` without implausible figures; a sentence for each is added to ``notes``."""
    most_us = _max_delay_us(duration_ms)
    average = _clear_implausible(found.average, most_us, notes)
    lowest = found.lowest and _clear_implausible(found.lowest, most_us, notes)
    highest = found.highest and _clear_implausible(found.highest, most_us, notes)
    if found.method in METHODS:
        # rtpengine computes the MOS of a reading from all its figures, so a reading that lacks one is left out.
        lowest = lowest if lowest == found.lowest else None
        highest = highest if highest == found.highest else None
    return replace(found, average=average, lowest=lowest, highest=highest)


def _max_delay_us(duration_ms: int) -> int:
    return min(DELAY_US_MAX, 1000 * duration_ms + 1_000_000)


def _clear_implausible(reading: SourceQualityReading, most_us: int, notes: list[str]) -> SourceQualityReading:
    """Return ``reading`` with each implausible figure replaced by None, which means unknown."""
    changes: dict[str, None] = {}
    for name, value, most, shown, unit in (
        ("round trip", "rtt_us", most_us, 1000, "ms"),
        ("jitter", "jitter_us", most_us, 1000, "ms"),
        ("loss", "loss_ppm", PPM_MAX, 10_000, "%"),
    ):
        figure = getattr(reading, value)
        if (figure or 0) > most:
            changes[value] = None
            notes.append(f"{name} left out: expected at most {most // shown} {unit}")
    return replace(reading, **changes) if changes else reading
