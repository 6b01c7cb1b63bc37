"""Finds the time zone that a call file states apart from its times: in a column, a header, or brackets after a time.

Source: docs/settle/call-files.md, "Times and durations".
"""

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, NamedTuple

from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.duration_columns import is_no_value
from ledgerd.base.tables.sql import render_sql
from ledgerd.file_checks.calls.column_contents import Column
from ledgerd.file_checks.calls.column_roles import is_named_utc
from ledgerd.rating.decks.zone_names import find_zone

TIME_ZONE: Final = "time zone"
"""The subject of the guesses about zones."""
ZONE_FIELD: Final = "timezone"
"""The field by which the user names the column of zones, or ``none``."""
ZONES_MAX: Final = 1_000
_OF_CALL: Final = "(?:(?:call|cdr|start|answer|connect|local|switch) )?(?:(?:date|time) )*"
_OFFSET_NAME: Final = re.compile(rf"{_OF_CALL}(?:utc|gmt|tz|time ?zone) ?offset(?: h| hours)?")
_ZONE_NAME: Final = re.compile(
    rf"{_OF_CALL}(?:(?:time)?zone|tz|offset)(?: name| id)?|zeitzone|fuseau horaire|zona horaria|{_OFFSET_NAME.pattern}"
)
"""A name such as ``Caller Time Zone`` says where a party is, and not how the times are written."""
_CERTAIN_NAME: Final = re.compile(
    rf"{_OF_CALL}(?:time ?zone|tz|(?:utc|gmt|tz|time ?zone) ?offset)(?: name| id| (?:in )?(?:min\w*|sec\w*))?"
)
"""Unlike ``Zone`` or ``Offset``, these names can mean nothing else."""
_ZONE_CELL: Final = re.compile(r"[\w/+-]+|(?:UTC|GMT)? ?[-+\u2212] ?[0-9]{1,2}(?::?[0-9]{2})?|[A-Za-z ]+ Time")
"""Windows writes ``(UTC+01:00) Berlin`` even in summer, so an offset counts only if it is the whole cell."""
_BARE_HOURS: Final = re.compile(r"[-+]?[0-9]{1,2}(?::[0-9]{2})?")
_IN_HEADER: Final = re.compile(r"(?i:\b(?:utc|gmt)) ?[-+\u2212] ?[0-9].*|[(\[].*|(?<=(?i:time|date)) .*")
"""Finds the part of a header that may name a zone. Elsewhere, ``EST`` may stand for "established"."""
_HAS_OFFSET: Final = re.compile(r"(?:utc|gmt) ?[-+\u2212] ?0*[1-9]", re.IGNORECASE)
_IN_BRACKETS: Final = r"[ T][0-9:.]+\[([A-Za-z]+/[\w/+-]+)\]$"


class RowZones(NamedTuple):
    """The zones that the rows of a file state for their times."""

    sql: str
    """Of the text that names a row's zone."""
    zones: Mapping[str, str]
    """The IANA name for each such text that is understood."""
    is_complete: bool
    """Every row of the sample has such a text."""
    column: Column | None = None
    """None if the zones are in the times' own cells."""

    def time_sql(self, local_sql: Callable[[str], str], default: str) -> str:
        """Return the SQL of a time in UTC milliseconds; null in a row whose zone is not understood.

        Args:
            local_sql: returns the SQL of the time, given the zone of the cells that have no offset.
            default: the zone of the rows that state none.
        """
        cases = " ".join(render_sql(t"WHEN {text} THEN {zone}") for text, zone in self.zones.items())
        zone = render_sql(t"CASE coalesce(trim({self.sql:sql}), '') {cases:sql} WHEN '' THEN {default or 'UTC'} END")
        written = local_sql("")
        # A cell with an offset of its own is the same instant in any zone.
        has_offset = f"{written} = {local_sql('Etc/GMT-1')}"
        converted = f"epoch_ms(timezone({zone}, make_timestamp(({written}) * 1000)))"
        return f"CASE WHEN {has_offset} THEN {written} ELSE {converted} END"


def zone_in_header(column: Column) -> str:
    """Return the zone that a column's name states, as in ``Start (UTC+2)``; empty if it states none that is known."""
    name = column.name.replace("_", " ")
    if is_named_utc(column) and not _HAS_OFFSET.search(name):
        return "UTC"
    part = _IN_HEADER.search(name)
    return find_zone(part[0]) if part else ""


def find_zone_column(columns: Iterable[Column], *, is_given: bool) -> RowZones | None:
    """Return the zones in the first column that has some. is_given: the user has named the column."""
    for column in columns:
        name = split_column_name(column.name)
        if not (is_given or _ZONE_NAME.fullmatch(name)):
            continue
        texts = column.sample.distinct(f"trim({column.sql})", ZONES_MAX)
        has_hours = is_given or _OFFSET_NAME.fullmatch(name) is not None
        zones = {text: zone for text in texts if (zone := _read_zone(text, has_hours=has_hours))}
        # A column called "Zone" may have tariff zones, of which one happens to be spelt like a time zone.
        if zones and column.mostly(zones.get):
            empty = ["", *filter(is_no_value, texts)]
            sql = render_sql(t"CASE WHEN trim({column.sql:sql}) NOT IN ({empty}) THEN {column.sql:sql} END")
            return RowZones(sql, zones, is_complete=len(column.filled) == len(column.cells), column=column)
    return None


def find_unread_zone_column(columns: Iterable[Column], offsets_s: Collection[int]) -> Column | None:
    """Return a column of zones that ``find_zone_column`` does not understand, unless it agrees with some offsets.

    offsets_s: those from UTC that the chosen zone has during the calls, in summer and winter.
    """
    for column in columns:
        if _CERTAIN_NAME.fullmatch(split_column_name(column.name)):
            texts = {cell.strip() for cell in column.filled if not is_no_value(cell.strip())}
            if not all(_may_have_offset(text, offsets_s) for text in texts):
                return column
    return None


def _may_have_offset(text: str, offsets_s: Collection[int]) -> bool:
    """Return whether a cell such as ``-120`` or ``(UTC+01:00) Berlin`` may stand for one of some offsets from UTC."""
    if re.fullmatch("[-+]?[0-9]{1,5}", text):
        return any(abs(int(text)) * unit_s == abs(offset_s) for offset_s in offsets_s for unit_s in (1, 60, 3_600))
    stated = re.match(r"\((?:UTC|GMT)(?:([-+])([0-9]{2}):([0-9]{2}))?\)", text)
    if stated is None:
        return False
    sign, hours, minutes = stated.groups("0")
    return (int(hours) * 3_600 + int(minutes) * 60) * (-1 if sign == "-" else 1) in offsets_s


def find_bracketed_zones(column: Column) -> RowZones | None:
    """Return the zones of times such as ``2026-12-28T14:10:30[Europe/Athens]``, which have no offset."""
    has_zone = [re.search(_IN_BRACKETS, cell) is not None for cell in column.time_cells]
    if not any(has_zone):
        return None
    sql = f"regexp_extract(trim({column.sql}), '{_IN_BRACKETS}', 1)"
    zones = {text: zone for text in column.sample.distinct(sql, ZONES_MAX) if (zone := find_zone(text))}
    return RowZones(sql, zones, is_complete=all(has_zone))


def _read_zone(text: str, *, has_hours: bool) -> str:
    """Return the zone in a cell. has_hours: a small number is an offset, and not the ID of a zone."""
    if _BARE_HOURS.fullmatch(text) and (has_hours or ":" in text):
        return find_zone(text if text[0] in "+-" else f"+{text}")
    # -120 may be minutes, which some programs count to the west and others to the east.
    is_number = re.fullmatch("[-+]?[0-9]{1,3}", text)
    return find_zone("UTC" if text == "Z" else text) if _ZONE_CELL.fullmatch(text) and not is_number else ""
