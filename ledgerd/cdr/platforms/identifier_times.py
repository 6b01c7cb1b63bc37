"""Determines the time zone of a call's local times, by the UTC time contained in its identifier.

Asterisk's unique id, ``1795514400.410``, begins with the start of the channel in seconds since 1970, possibly after a
system name. Since version 20, an id of 3CX, ``a18e785d90010000_32452``, begins with the start in milliseconds, lowest
byte first. Older ids of 3CX use the local clock, and do not help.

Sources: Asterisk, ``channel.c`` (``ast_channel_alloc``); rows of 3CX 20 beside the server's own log.
"""

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final, NamedTuple

from ledger.errors import FieldError
from ledger.util.time_units import HOUR_MS
from ledgerd.base.tables.dates import DateOrder
from ledgerd.cdr.platforms.local_times import possible_times

NEAR_MS: Final = 450_000
"""Half of the smallest difference between two time zones. If a row's time is this near to its identifier's, the
configured time zone is right."""
START_TOLERANCE_MS: Final = 3000
"""The greatest usual difference between the start in a row and the time in its identifier. Either may be the earlier
one."""
SECOND_ROW_WINDOW_MS: Final = 180_000
"""The time within which a second row of the same call usually begins, such as a row for voicemail after the telephone
rang."""
FAR_MS: Final = 27 * HOUR_MS
"""More than the greatest difference between two time zones. If the times differ by more, the identifier does not
contain a time."""

OTHER_ZONE: Final = "the call ID shows that the times are not in the configured time zone: they were read as "
"""The beginning of a note, which ends with the offset, such as ``UTC+01:00``."""

_SECONDS: Final = re.compile(r"(?:.*[^0-9.])?([1-3][0-9]{9})(?:\.[0-9]+)?", re.DOTALL | re.ASCII)
_MILLISECONDS: Final = re.compile(r"(?:.*[^0-9.])?([1-3][0-9]{12})", re.DOTALL | re.ASCII)
_DAY_AND_MONTH: Final = re.compile(r"([01]?[0-9])([-/.])([01]?[0-9])\2(?:[0-9]{4}|[0-9]{2})(?![0-9])", re.ASCII)
_DAY: Final = timedelta(days=1)
_3CX_20: Final = re.compile(r"([0-9a-fA-F]{12})0000_[0-9]+", re.ASCII)
_OFFSETS_MIN: Final = sorted(
    [*range(-12 * 60, 14 * 60 + 1, 60), -570, -210, -150, 210, 270, 330, 345, 390, 525, 570, 630, 765, 825],
    reverse=True,
)
"""All offsets from UTC that are in use, in minutes."""


class CallStart(NamedTuple):
    """The start of a call, and the time zone of its times."""

    setup_ms: tuple[int, ...]
    """All possible moments of the start, in milliseconds since 1970."""
    zone: tzinfo
    is_other: bool
    """The time zone differs from the configured one."""
    is_skipped: bool
    """A clock change skipped this local time."""

    @property
    def other_zone_note(self) -> str:
        """Return the note for a call whose time zone differs from the configured one."""
        return f"{OTHER_ZONE}{self.zone}"


def start_time_in_identifier(identifier: str) -> int | None:
    """Return the start of the call in milliseconds since 1970, None if its id contains no time."""
    if not identifier[-1:].isdecimal():
        return None
    found = _SECONDS.fullmatch(identifier)
    if found:
        return int(found[1]) * 1000
    found = _MILLISECONDS.fullmatch(identifier)
    if found:
        return int(found[1])
    found = _3CX_20.fullmatch(identifier)
    return int.from_bytes(bytes.fromhex(found[1]), "little") if found else None


def has_ambiguous_date(text: str) -> bool:
    """Return whether a text begins with a date whose first two numbers may both be a month."""
    return _DAY_AND_MONTH.match(text) is not None


def find_date_order(text: str, id_ms: int | None) -> DateOrder:
    """Return the order of day and month in a date, if the call's identifier shows it; else an empty text.

    ``11/05/2026`` is in November if the call's identifier contains a time in November.
    """
    if id_ms is None or (found := _DAY_AND_MONTH.match(text)) is None or found[1] == found[3]:
        return ""
    day = datetime.fromtimestamp(id_ms / 1000, UTC)
    near = {(each.day, each.month) for each in (day - _DAY, day, day + _DAY)}
    first = int(found[1])
    following = int(found[3])
    is_dmy = (first, following) in near
    is_mdy = (following, first) in near
    return "" if is_dmy == is_mdy else "dmy" if is_dmy else "mdy"


def find_start(time: datetime, zone: tzinfo, field: str, id_ms: int | None, step_ms: int = 1000) -> CallStart:
    """Return the start of a call from its local ``time`` and the UTC time in its identifier.

    zone: the configured time zone, UTC by default. id_ms: the time in the identifier. step_ms: the precision of the
    row's time. Raises FieldError if the row seems to be earlier than its identifier, and no other time zone explains
    it.
    """
    found, is_skipped = possible_times(time, zone, field)
    behind = {ms: ms - id_ms for ms in found} if id_ms is not None and time.tzinfo is None else {}
    if not behind or min(map(abs, behind.values())) > FAR_MS:
        return CallStart(tuple(found), zone, is_other=False, is_skipped=is_skipped)
    if min(map(abs, behind.values())) < NEAR_MS and not is_skipped:
        return CallStart((min(found, key=lambda ms: abs(behind[ms])),), zone, is_other=False, is_skipped=False)
    (as_utc_ms,), _ = possible_times(time, UTC, field)
    ahead_ms = as_utc_ms - (id_ms or 0)
    apart_ms = max(START_TOLERANCE_MS, step_ms)
    # All rows of a call have the same identifier, so later rows may begin any time after it.
    later = tuple(ms for ms in found if behind[ms] > 0)
    # UTC is also the default if no time zone is configured.
    late_ms = HOUR_MS - 1 if not later else max(SECOND_ROW_WINDOW_MS, apart_ms) if zone is UTC else apart_ms
    offset_min = _utc_offset_minutes(ahead_ms, apart_ms, late_ms)
    if offset_min is not None:
        offset = timedelta(minutes=offset_min)
        return CallStart((as_utc_ms - offset_min * 60_000,), timezone(offset), is_other=True, is_skipped=False)
    if not later:
        expected = "a later time; check that the configured time zone matches the file"
        raise FieldError("this time is earlier than the timestamp in the call ID", where=field, expected=expected)
    return CallStart(later, zone, is_other=False, is_skipped=is_skipped)


def _utc_offset_minutes(ahead_ms: int, early_ms: int, late_ms: int) -> int | None:
    """Return the offset from UTC in minutes of the clock that wrote a row, None if it is unclear.

    ahead_ms: the row's local time minus the UTC time in the call's identifier. The call may begin up to ``early_ms``
    before or ``late_ms`` after the identifier's time. If several offsets fit, the greatest one is used, but only if the
    call then begins at almost the same time as its identifier says.
    """
    fitting = [minutes for minutes in _OFFSETS_MIN if -early_ms <= ahead_ms - minutes * 60_000 <= late_ms]
    if not fitting:
        return None
    is_plain = len(fitting) == 1 or ahead_ms - fitting[0] * 60_000 <= max(SECOND_ROW_WINDOW_MS, early_ms)
    return fitting[0] if is_plain else None


def possible_later_times(
    begun: CallStart | None, time: datetime, zone: tzinfo, field: str, *, has_duration: bool, next_day: bool = False
) -> tuple[list[int], bool]:
    """Return all possible moments of a call's answer or end, and whether the local time was skipped by a clock change.

    begun: the start of the call, which may have determined another time zone than ``zone``. has_duration: the row has
    the call's duration, so a clock change during the call can be considered.
    """
    if begun is None or not begun.is_other or time.tzinfo is not None:
        return possible_times(time, zone, field, next_day=next_day)
    found, is_skipped = possible_times(time, begun.zone, field, next_day=next_day)
    changes = (0, HOUR_MS, -HOUR_MS) if has_duration else (0,)
    return sorted({ms + change for ms in found for change in changes}), is_skipped
