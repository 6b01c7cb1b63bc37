"""Reads the voice quality of each side of a call from the columns of an export.

Source: docs/reference/exports.md, "Further columns".
"""

import re
from collections.abc import Callable, Mapping
from functools import partial
from statistics import median
from typing import Final

from ledger.cdr import AudioBand
from ledger.models.mos_scales import mos_of_r
from ledger.models.quality_rating import PPM
from ledgerd.file_checks.calls.column_contents import Column

MOS_MILLI: Final = (1_000, 5_000)
R_MILLI: Final = (1_000, 100_000)
COUNT_MAX: Final = 2**31
DELAY_US_MAX: Final = 10_000_000
_DECIMAL: Final = re.compile(r"[0-9]{1,12}(?:[.,][0-9]{1,20})?")

Parser = Callable[[str], int | None]


def parse_decimal(text: str) -> float | None:
    """Return the number in a cell, which may have a decimal comma."""
    return float(text.replace(",", ".")) if _DECIMAL.fullmatch(text) else None


def positive_numbers(column: Column) -> list[float]:
    """Return the numbers above zero in the first cells of a column."""
    return [number for cell in column.filled if (number := parse_decimal(cell))]


def parse_scaled(text: str, factor: float, bounds: tuple[int, int]) -> int | None:
    """Return a cell's number times a factor; None if it has none, or that is out of bounds."""
    number = parse_decimal(text)
    return round(number * factor) if number is not None and bounds[0] <= round(number * factor) <= bounds[1] else None


def has_mos_scale(column: Column) -> bool:
    """Return whether the numbers of a column are mostly at most 5."""
    scores = positive_numbers(column)
    return not scores or 1000 * median(scores) <= MOS_MILLI[1]


def _parse_declared_mos(text: str) -> int | None:
    """Also read a MOS without its decimal point, such as 43 or 430, which is unambiguous."""
    factors = (1000, 100, 10) if text.isdecimal() else (1000,)
    return next(filter(None, (parse_scaled(text, factor, MOS_MILLI) for factor in factors)), None)


def _parse_r_factor(text: str) -> int | None:
    r_milli = parse_scaled(text, 1000, R_MILLI)
    return None if r_milli is None else max(mos_of_r(r_milli, AudioBand.NARROWBAND), MOS_MILLI[0])


def parse_loss(text: str) -> int | None:
    """Return a percentage in parts per million."""
    return parse_scaled(text.removesuffix("%").rstrip(), PPM / 100, (0, PPM))


parse_mos: Final[Parser] = partial(parse_scaled, factor=1000, bounds=MOS_MILLI)
_parse_count: Final[Parser] = partial(parse_scaled, factor=1, bounds=(0, COUNT_MAX))
_parse_milliseconds: Final[Parser] = partial(parse_scaled, factor=1000, bounds=(0, DELAY_US_MAX))

QUALITY_FIELDS: Final[Mapping[str, tuple[str, Parser]]] = {
    "r_factor": ("mos_milli", _parse_r_factor),
    "mos": ("mos_milli", _parse_declared_mos),
    "loss": ("loss_ppm", parse_loss),
    "packets_received": ("packets_received", _parse_count),
    "packets_lost": ("packets_lost", _parse_count),
    "delay": ("delay_us", _parse_milliseconds),
    "jitter": ("jitter_us", _parse_milliseconds),
}
"""For each field of a profile, that of ``RowDetails`` and how to read a cell. A MOS overrides an R factor."""
