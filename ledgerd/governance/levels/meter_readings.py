"""The electricity that a member's meter showed each month, and the periods of a report.

Source: docs/reference/energy.md, "The monthly report" and "Metered energy".
"""

import re
from decimal import Decimal
from pathlib import Path
from threading import Lock
from typing import Annotated, Final, Protocol

import msgspec

from ledger.errors import FieldError, StoreError
from ledger.models.carbon import intensity_mg_per_kwh
from ledger.storage.durable_files import disk_errors, is_present, read_json_file, replace_file
from ledger.texts import Command, Setting, Text

READINGS_FILE: Final = "metered-energy.json"
WH_PER_KWH: Final = 1_000
MONTHS_MAX: Final = 120
_KWH: Final = re.compile(r"[0-9]{1,9}(?:\.[0-9]{1,3})?", re.ASCII)
_MONTH: Final = re.compile(r"2[01][0-9]{2}-(?:0[1-9]|1[0-2])", re.ASCII)
_MONTH_OR_YEAR: Final = re.compile(r"(2[01][0-9]{2})(?:-(0[1-9]|1[0-2]))?", re.ASCII)
_SAVING: Final = Lock()


class MeterReading(msgspec.Struct, frozen=True):
    """The electricity that the carrier's own servers used in one month, with the grid that supplied it."""

    wh: Annotated[int, msgspec.Meta(ge=0)]
    grid_zone: str
    intensity_table: str
    intensity_mg_per_kwh: int


class MeteredMonth(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What the carrier's own servers used in a month, including cooling."""

    month: str
    kwh: str
    """Empty to remove the reading."""


class Site(Protocol):
    """The grid that supplies a member's servers."""

    @property
    def grid_zone(self) -> str:
        """Such as ``GB``."""

    @property
    def intensity_table(self) -> str:
        """The ID of the table with its carbon intensity."""


def parse_kwh(text: str) -> int:
    """Return an amount of kilowatt-hours in watt-hours. Raises FieldError."""
    if not _KWH.fullmatch(text.strip()):
        expected = "a number with a decimal point and no thousands separator, e.g. 1250.5"
        raise FieldError("invalid amount of energy", where=Setting("kwh"), expected=expected, actual=text[:40])
    return int(Decimal(text) * WH_PER_KWH)


def read_meter_readings(path: Path) -> dict[str, MeterReading]:
    """Return the readings by month, such as ``2027-01``. Raises StoreError."""
    hint = "Restore the file, or delete it and enter the readings again"
    damaged = StoreError("the meter readings are damaged", where=str(path), hint=hint)
    return read_json_file(path, dict[str, MeterReading], damaged) or {}


def enter_reading(path: Path, entered: MeteredMonth, profile: Site | None, current_month: str) -> None:
    """Store or remove a month's reading, with the site's present grid. Raises FieldError or StoreError."""
    if not _MONTH.fullmatch(entered.month):
        raise FieldError("invalid month", where=Setting("month"), expected="e.g. 2027-01", actual=entered.month[:40])
    if entered.month > current_month:
        raise FieldError("the month has not begun", where=Setting("month"), actual=entered.month)
    wh = parse_kwh(entered.kwh) if entered.kwh else None
    with _SAVING:
        readings = read_meter_readings(path)
        if wh is None:
            readings.pop(entered.month, None)
        elif profile is None:
            what = "the site's country is required for the emissions"
            hint = Text("Set it first", Text(", e.g. with: ", Command("ledgerctl energy country DE")))
            raise FieldError(what, where=Setting("kwh"), hint=hint)
        else:
            intensity = intensity_mg_per_kwh(profile.intensity_table, profile.grid_zone) or 0
            readings[entered.month] = MeterReading(wh, profile.grid_zone, profile.intensity_table, intensity)
        replace_keeping_mode(path, msgspec.json.encode(readings, order="sorted"))


def replace_keeping_mode(path: Path, contents: bytes) -> None:
    """Replace a file, or create a private one. Raises StoreError."""
    with disk_errors(path):
        mode = path.stat().st_mode & 0o777 if is_present(path) else 0o600
        replace_file(path, contents)
        path.chmod(mode)


def parse_months(period: str, current_month: str) -> list[str]:
    """Return the months of a month, a year, or a range of either. Raises FieldError.

    Months that have not begun are left out, unless none has.
    """
    ends = [_MONTH_OR_YEAR.fullmatch(end) for end in period.split("..", 1)]
    first = ends[0]
    last = ends[-1]
    if first is None or last is None:
        expected = "a month, a year or a range, e.g. 2027-01, 2026 or 2026-04..2027-03"
        raise FieldError("invalid month", where=Setting("month"), expected=expected, actual=period[:40])
    numbers = range(12 * int(first[1]) + int(first[2] or 1) - 1, 12 * int(last[1]) + int(last[2] or 12))
    if not numbers:
        raise FieldError("the last month is before the first", where=Setting("month"), actual=period[:40])
    if len(numbers) > MONTHS_MAX:
        raise FieldError(f"a report covers at most {MONTHS_MAX} months", where=Setting("month"), actual=period[:40])
    months = [f"{number // 12}-{number % 12 + 1:02}" for number in numbers]
    return [month for month in months if month <= current_month] or months
