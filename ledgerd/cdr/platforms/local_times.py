"""Parses local times of PBXes, and chooses the times of a call if a local time has several meanings.

A local time is ambiguous in the hour in which clocks go back, and a time of day without a date is ambiguous on every
day. Of all combinations, the one that agrees best with the row's durations is chosen, then the shortest call, then the
earliest. A local time that the clock skipped is read with the offset before the change, and noted.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache
from itertools import product
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from ledger.errors import ConfigError, FieldError
from ledger.texts import Setting
from ledgerd.base.tables.cell_values import mask_text
from ledgerd.base.tables.dates import (
    DateOrder,
    ParsedTime,
    date_order_of_format,
    normalize_date,
    parse_date,
    split_zone_name,
)
from ledgerd.cdr.platforms.base import TIME_MS_MAX, decimal_seconds_to_ms

_SECONDS: Final = re.compile(r"[0-9]{9,10}(?:\.[0-9]{1,9})?", re.ASCII)
_USUAL_FORMS: Final = {"%Y-%m-%d %H:%M:%S": "-", "%Y/%m/%d %H:%M:%S": "/"}
"""The two most usual formats, with the separator in their dates."""
_USUAL: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2} (?!24)[0-9]{2}:[0-9]{2}:[0-9]{2}", re.ASCII)
"""The format of most PBXes, which can be parsed in a tenth of the time."""
_HOUR_24: Final = re.compile(r"[0-9-]{8,10}.24")
"""The hour 24, which some versions of Python read as the next midnight. With every version it is refused."""
DAY_CHARACTERS_MAX: Final = 10
"""The length of a date in ISO 8601."""
_DAY_ALONE: Final = re.compile(r"[0-9]{1,4}([-/.])[0-9]{1,2}\1[0-9]{1,4}|20[0-9]{6}|[0-9]{4}-W[0-9]{2}-[1-7]", re.ASCII)
_ZONE_NAME: Final = re.compile(r"(?<!%)%Z")
_ZONE: Final = re.compile(r"\b[A-Z]{3,5}\b", re.ASCII)
EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_DAY: Final = timedelta(days=1)
TIMES_REMEMBERED: Final = 8192
"""The most local times that are cached. On a busy platform, many calls have times in the same second."""


class CallTimes(NamedTuple):
    """Setup, answer (0: never) and end of a call, in milliseconds since 1970."""

    setup_ms: int
    answer_ms: int
    end_ms: int


def parse_zone(name: object, where: str | Setting) -> tzinfo:
    """Return a time zone by its name. Raises ConfigError for an unknown one."""
    if name == "UTC":
        return UTC
    try:
        return ZoneInfo(name)  # type: ignore[arg-type]
    except OSError, ValueError, TypeError, AttributeError, LookupError:
        expected = "an IANA name, e.g. Europe/Vienna"
        raise ConfigError("unknown time zone", where=where, expected=expected, actual=name) from None


@lru_cache(TIMES_REMEMBERED)
def parse_time(text: str, field: str, order: DateOrder = "") -> ParsedTime:
    """Return a time in any unambiguous format, or in seconds since 1970. Raises FieldError.

    order: of day and month, if known.
    """
    if _SECONDS.fullmatch(text):
        time_ms = decimal_seconds_to_ms(text, field)
        return ParsedTime(EPOCH + timedelta(milliseconds=time_ms), 1 if "." in text else 1000)
    if _USUAL.fullmatch(text):
        try:
            return ParsedTime(datetime.fromisoformat(text), 1000)
        except ValueError:
            pass  # Such as 30 February, for which ``parse_date`` has the error.
    written = parse_date(text, field, order)
    if written is None:
        expected = "e.g. 2026-11-21 12:30:05, or seconds since 1970"
        raise FieldError("invalid time", where=field, expected=expected, actual=mask_text(text))
    return written


@lru_cache(TIMES_REMEMBERED)
def parse_utc_ms(text: str, field: str) -> int:
    """Return a time in any format, in milliseconds since 1970; without a time zone it is UTC. Raises FieldError."""
    time = parse_time(text.strip(), field).time
    return ((time if time.tzinfo else time.replace(tzinfo=UTC)) - EPOCH) // _MILLISECOND


@lru_cache(TIMES_REMEMBERED)
def parse_time_in_format(text: str, form: str, field: str, zone: tzinfo = UTC, order: DateOrder = "") -> ParsedTime:
    """Return a time in the format of its column, or in another unambiguous one. Raises FieldError.

    form: ``iso``, or a strptime format. zone: the time zone of the clock, for names such as CEST. order: of day and
    month in this file, for dates with other separators than in the format.
    """
    # Routers write an asterisk or a point before the time if their clock was never set.
    for spelled in (text, text[1:]) if text[:1] in "*." else (text,):
        with suppress(ValueError, OverflowError):
            return ParsedTime(_parse_in_exact_format(spelled, form, zone, field), 1)
    own, mark = date_order_of_format(form)
    written = parse_date(text, field, own or order, mark, order)
    if written is None and (named := split_zone_name(normalize_date(text)))[1]:
        return _apply_zone_name(parse_time_in_format(named[0], form, field, zone, order), named[1], zone, field)
    if written is None and _DAY_ALONE.fullmatch(text):
        # Otherwise, all calls of a day would begin at midnight.
        raise FieldError(
            "the date has no time of day", where=field, expected="e.g. 2026-11-24 10:00:00", actual=mask_text(text)
        )
    if written is None:
        expected = "ISO 8601" if form == "iso" else form
        raise FieldError("the time does not match the format", where=field, expected=expected, actual=mask_text(text))
    return written


def _apply_zone_name(written: ParsedTime, name: str, zone: tzinfo, field: str) -> ParsedTime:
    """Return a time with the UTC offset of the abbreviation that followed it, such as CEST (``name``).

    zone: the platform's time zone. It is needed because abbreviations are ambiguous: CST is used in Chicago, Havana and
    Beijing. Raises FieldError if ``zone`` does not have this abbreviation.
    """
    own = UTC if name in {"UTC", "GMT"} else zone
    for fold in (0, 1):
        local = written.time.replace(tzinfo=own, fold=fold)
        if local.tzname() == name.replace("GMT", "UTC"):
            return ParsedTime(local, written.step_ms)
    hint = "Correct the timezone in the mapping"
    raise FieldError(f"unexpected time zone {name}", where=field, expected=f"a time in {zone}", hint=hint)


def _parse_in_exact_format(text: str, form: str, zone: tzinfo, field: str) -> datetime:
    """Parse a time in exactly this format. Raises ValueError or OverflowError if it has another one.

    Raises FieldError if the name of a time zone follows the time, such as CEST, but ``zone`` does not have it.
    """
    if form == "iso":
        if len(text) <= DAY_CHARACTERS_MAX or text.isdecimal():
            # In a text of only digits, Python would take one digit for the separator between day and time.
            raise ValueError("invalid date and time")
        if _HOUR_24.match(text):
            raise ValueError("invalid hour")
        return datetime.fromisoformat(text)
    mark = _USUAL_FORMS.get(form)
    if mark is not None and text.count(mark) == 2 and _USUAL.fullmatch(usual := text.replace(mark, "-")):
        return datetime.fromisoformat(usual)
    if _ZONE_NAME.search(form):
        # strptime only knows the names of this machine's time zone, and ignores their offset.
        for name in _ZONE.findall(text):
            with suppress(ValueError):
                local = datetime.strptime(text, _ZONE_NAME.sub(name, form))  # noqa: DTZ007 - the zone follows
                return _apply_zone_name(ParsedTime(local, 1), name, zone, field).time
        raise ValueError("unknown time zone")
    return datetime.strptime(text, form)  # noqa: DTZ007 - the zone comes from the mapping


def possible_times(time: datetime, zone: tzinfo, field: str, *, next_day: bool = False) -> tuple[list[int], bool]:
    """Return all moments that a local time can mean, and whether a clock change skipped it.

    zone: used if the time names none. next_day: the time may also be on the day after its date. Raises FieldError for a
    time before 1970 or after 2099.
    """
    if time.tzinfo is None and zone is UTC and not next_day:
        return [_to_epoch_ms(datetime.combine(time, time.time(), UTC), field)], False
    if time.tzinfo is None:
        found, is_skipped = _possible_local_times(time, zone, field, next_day)
        return list(found), is_skipped
    try:
        return [_to_epoch_ms(day, field) for day in ((time, time + _DAY) if next_day else (time,))], False
    except OverflowError:
        raise FieldError("time out of range", where=field, expected="1970 to 2099", actual=time) from None


@lru_cache(TIMES_REMEMBERED)
def _possible_local_times(time: datetime, zone: tzinfo, field: str, next_day: bool) -> tuple[tuple[int, ...], bool]:
    """Return the result of ``possible_times`` for a time without a zone.

    Only times without a zone are cached: two times with a zone can be equal in Python although they are an hour apart.
    """
    try:
        found: set[int] = set()
        skipped = False
        for local in (time, time + _DAY) if next_day else (time,):
            first = local.replace(tzinfo=zone)
            found.add(_to_epoch_ms(first, field))
            second = local.replace(tzinfo=zone, fold=1) if zone is not UTC else first
            if first.utcoffset() == second.utcoffset():
                continue
            if first.astimezone(UTC).astimezone(zone).replace(tzinfo=None) != local:
                skipped = skipped or local is time
            else:
                found.add(_to_epoch_ms(second, field))
    except OverflowError:
        raise FieldError("time out of range", where=field, expected="1970 to 2099", actual=time) from None
    return tuple(sorted(found)), skipped


def _to_epoch_ms(time: datetime, field: str) -> int:
    time_ms = (time - EPOCH) // _MILLISECOND
    if not 0 <= time_ms < TIME_MS_MAX:
        raise FieldError("time out of range", where=field, expected="1970 to 2099", actual=time)
    return time_ms


def choose_times(
    setup: Sequence[int],
    answer: Sequence[int],
    end: Sequence[int],
    durations: tuple[int | None, int | None],
    step_ms: int,
    where: str = "setup, answer, end",
) -> tuple[CallTimes, bool]:
    """Return the most plausible times of a call, and whether other times fit equally well.

    setup, answer, end: all possible moments of each, in milliseconds since 1970. durations: milliseconds from setup to
    end, and from answer to end; missing times are calculated from them. step_ms: precision of the times; smaller
    contradictions are corrected. where: the field named in the error if no combination is possible. Raises FieldError
    if nothing fits.
    """
    if len(setup) <= 1 and len(answer) <= 1 and len(end) <= 1:
        only = _complete_times(_only(setup), _only(answer), _only(end), *durations, step_ms)
        if only is not None:
            return only, False
    found: dict[CallTimes, tuple[int, ...]] = {}
    for moments in product(setup or (None,), answer or (None,), end or (None,)):
        times = _complete_times(*moments, *durations, step_ms)
        if times is not None:
            found[times] = _implausibility(times, *durations)
    if not found:
        has_end = end or (setup and durations[0] is not None) or (answer and durations[1] is not None)
        if not has_end or (not setup and not answer):
            raise FieldError("missing value", where="setup, end", expected="two of setup, end and duration")
        named = (("setup", setup), ("answer", answer), ("end", end))
        shown = (f"{name} {times_ms[0]}" for name, times_ms in named if times_ms)
        actual = f"{', '.join(shown)} ms"
        raise FieldError("times are out of order", where=where, expected="setup, then answer, then end", actual=actual)
    best, *others = sorted(found, key=lambda times: found[times])
    return best, any(found[other][0] == found[best][0] for other in others)


def _only(moments: Sequence[int]) -> int | None:
    return moments[0] if moments else None


def refine_times(times: CallTimes, duration_ms: int | None, talk_ms: int | None, step_ms: int) -> CallTimes:
    """Return times corrected by the durations, if these are more precise than the platform's clock.

    This applies to clocks without seconds, and to clocks without fractions if the durations have them. step_ms: the
    precision of the clock. Durations that differ from the clock's times by more than this are ignored.
    """
    setup_ms, answer_ms, end_ms = times
    if step_ms < 1000 or (step_ms == 1000 and not ((duration_ms or 0) % 1000 or (talk_ms or 0) % 1000)):
        return times
    if duration_ms is None and answer_ms and talk_ms is not None:
        return times._replace(end_ms=answer_ms + talk_ms) if abs(end_ms - answer_ms - talk_ms) <= step_ms else times
    if duration_ms is None or abs(end_ms - setup_ms - duration_ms) > step_ms:
        return times
    end_ms = setup_ms + duration_ms
    if answer_ms:
        is_within = talk_ms is not None and talk_ms <= duration_ms
        answer_ms = end_ms - (talk_ms or 0) if is_within else min(answer_ms, end_ms)
    return CallTimes(setup_ms, answer_ms, end_ms)


def _complete_times(
    setup: int | None, answer: int | None, end: int | None, duration: int | None, talk: int | None, step_ms: int
) -> CallTimes | None:
    """Return the times with missing ones calculated; None if that is impossible or they are out of order."""
    if end is None:
        if setup is not None and duration is not None:
            end = setup + duration
        elif answer is not None and talk is not None:
            end = answer + talk
        else:
            return None
    if setup is None:
        setup = end - duration if duration is not None else answer
    if setup is None:
        return None
    if answer is None and talk:
        answer = end - talk
    if end < setup <= end + step_ms - 1:
        end = setup
    if answer is None:
        return CallTimes(setup, 0, end) if setup <= end else None
    if answer < setup <= answer + step_ms - 1:
        answer = setup
    if end < answer <= end + step_ms - 1:
        end = answer
    return CallTimes(setup, answer, end) if 0 < setup <= answer <= end else None


def _implausibility(times: CallTimes, duration: int | None, talk: int | None) -> tuple[int, ...]:
    """Return a sort key that is lowest for the most plausible times.

    It consists of the difference from the platform's durations, the length of the call, and its start.
    """
    length = times.end_ms - times.setup_ms
    off = abs(length - duration) if duration is not None else 0
    if talk is not None and times.answer_ms:
        off += abs(times.end_ms - times.answer_ms - talk)
    return off, length, times.setup_ms
