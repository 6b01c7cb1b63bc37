"""Computes the parts of the one-way delay of a call, in microseconds.

Such a delay budget gives the least delay of a call over some links, with a codec and a jitter buffer, before anybody
has measured it: 300 km of fibre cannot take less than 1.5 ms. Figures are the planning values of ITU-T G.114 (05/2003),
Annex A, table A.1, one way.
"""

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from ledger.errors import FieldError

US_PER_KM: Final[Mapping[str, int]] = MappingProxyType(
    {
        "cable": 4,
        "radio relay": 4,
        "fibre": 5,
        "submarine cable": 6,
    }
)
"""One-way delay in microseconds for each kilometre of a medium, including its repeaters."""

KM_MAX: Final = 100_000
"""Longest plausible route over ground, two and a half times around the earth; a longer one is a typing error."""

LOOK_AHEAD_US: Final[Mapping[str, tuple[int, int]]] = MappingProxyType(
    {
        "PCMU": (125, 0),
        "PCMA": (125, 0),
        "G726-40": (125, 0),
        "G726-32": (125, 0),
        "G726-24": (125, 0),
        "G726-16": (125, 0),
        "G728": (625, 0),
        "G729": (10_000, 5_000),
        "G729A": (10_000, 5_000),
        "G723-6.3": (30_000, 7_500),
        "G723-5.3": (30_000, 7_500),
        "GSM": (20_000, 0),
        "GSM-EFR": (20_000, 0),
        "AMR": (20_000, 5_000),
        "AMR-12.2": (20_000, 5_000),
    }
)
"""Frame and look-ahead of a codec in microseconds, by its name in the registry (G.114, table A.2, and the codecs' own
recommendations). A codec that is not here has no confirmed figure."""


class DelayPart(NamedTuple):
    """One cause of the one-way delay of a call, such as the jitter buffer, and its microseconds."""

    name: str
    us: int


def codec_delays(codec: str, packet_us: int) -> list[DelayPart]:
    """Return the delays of a codec that sends packets of ``packet_us``: packetisation, look-ahead and processing.

    A packet of N frames can leave only when its last frame is full. G.114 adds at least the time of one more frame, in
    which coder and decoder compute. So the sum is N + 1 frames and the look-ahead. For a codec without a known figure,
    only the packet time is returned: a lower bound.
    """
    if packet_us < 0:
        raise FieldError("invalid packet time", where="packet_us", expected="at least 0", actual=packet_us)
    parts = [DelayPart("packetisation", packet_us)]
    if codec in LOOK_AHEAD_US:
        frame_us, look_ahead_us = LOOK_AHEAD_US[codec]
        parts += [DelayPart("codec look-ahead", look_ahead_us), DelayPart("codec processing", frame_us)]
    return parts


def jitter_buffer_delay(nominal_us: int) -> DelayPart:
    """Return the delay that a jitter buffer adds to packets which arrive on time."""
    _check_range("nominal_us", nominal_us, 10_000_000)
    return DelayPart("jitter buffer", nominal_us)


def total_us(parts: Iterable[DelayPart]) -> int:
    """Return the sum of the parts of a one-way delay."""
    return sum(part.us for part in parts)


def _check_range(name: str, value: int, most: int) -> None:
    """Raise FieldError unless 0 <= value <= most."""
    if not 0 <= value <= most:
        raise FieldError("value out of range", where=name, expected=f"0 to {most}", actual=value)
