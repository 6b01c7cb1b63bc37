"""Determines setup, answer and end of the call in a row, according to a mapping file."""

from datetime import timedelta
from typing import Final, NamedTuple

from ledger.errors import FieldError
from ledgerd.base.tables.dates import DateOrder, ParsedTime, parse_date
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.cdr.platforms.fields import NO_FIGURE
from ledgerd.cdr.platforms.identifier_times import (
    CallStart,
    find_date_order,
    find_start,
    has_ambiguous_date,
    possible_later_times,
    start_time_in_identifier,
)
from ledgerd.cdr.platforms.local_times import EPOCH, CallTimes, choose_times, parse_time_in_format, refine_times
from ledgerd.cdr.platforms.mapping.mapped_values import RowValues
from ledgerd.cdr.platforms.mapping.mapping_file import (
    CLOCKS,
    SPANS,
    TIMES,
    CdrMapping,
    ColumnSource,
    QuantitySource,
    TimeSource,
)
from ledgerd.cdr.redundant_figures import compare_durations

SKIPPED: Final = "a local time does not exist because of a clock change: the offset before the change was used"
INEXACT: Final = "the times are not accurate to the second because a spreadsheet rounded them"

RINGING_UNKNOWN: Final = "the ringing time is unknown: recorded as zero"
SECOND_MS: Final = 1000

_NOTHING: Final[frozenset[str]] = frozenset()
_NOT_BILLED: Final = frozenset(("answer", *SPANS))
_RESPONSE_OK: Final = "2xx"
_NEVER_BEFORE: Final = 1971
"""The first plausible year. An earlier one means that something has not happened: platforms write the first day of
their clocks, in 1970, 1900 or the year 1."""


class RowTimes(NamedTuple):
    """The times of a call, and their precision."""

    times: CallTimes
    step_ms: int


class _Durations(NamedTuple):
    """Durations in milliseconds, None for unknown ones."""

    duration: int | None
    talk: int | None
    ringing: int | None


def find_times(mapping: CdrMapping, values: RowValues, order: DateOrder = "") -> RowTimes:
    """Return the times of the call in a row. Raises FieldError if they are unknown or out of order.

    order: of day and month in the row's file, if its columns show it.
    """
    answered = _answered_state(mapping, values)
    # The times and durations of an unanswered call are not billed, so invalid ones are left out.
    optional = _NOT_BILLED if answered == "false" else _NOTHING
    order_by_id = _date_order_by_identifier(mapping, values)
    written = {
        name: _read_time(clock, values, order, order_by_id, is_optional=name in optional)
        for name, clock in mapping.clocks.items()
    }
    if written.get("end") and "setup" in written and mapping.clocks["setup"].is_fallback:
        written["setup"] = None
    durations, stated_talk_ms = _read_durations(mapping, values, optional)
    if answered == _RESPONSE_OK:
        answered = "true" if durations.talk == 0 else ""
    is_missed = answered == "false" or (not answered and durations.talk == 0)
    if mapping.is_json and durations.duration is None and "setup" in mapping.clocks and written["setup"] is None:
        _require_setup_time(mapping.clocks["setup"].source, values)
    moments, step_ms = _possible_times(mapping, values, written, has_duration=durations.duration is not None)
    setup, answer, end = (moments.get(name, []) for name in ("setup", "answer", "end"))
    if answered == "false":
        # Some platforms leave the values of the previous call in these columns.
        answer = []
        durations = durations._replace(talk=None)
    elif durations.ringing is not None:
        setup, answer, durations = _derive_from_ringing(setup, answer, durations, is_answered=answered == "true")
    if durations.duration is None and durations.ringing is not None and not answer and not durations.talk:
        durations = durations._replace(duration=durations.ringing)
    if is_missed and durations.duration is None and setup and not answer and not end:
        durations = durations._replace(duration=0)
        values.notes.append(RINGING_UNKNOWN)
    if answered == "true" and not answer and durations.talk is None:
        raise FieldError("missing value", where="answer", expected="an answer time or talk time for an answered call")
    step_ms = max(mapping.time_step_ms, step_ms)
    if durations.duration and durations.talk and durations.duration < durations.talk <= durations.duration + SECOND_MS:
        # One of the durations was rounded down to whole seconds, the other one up.
        durations = durations._replace(talk=durations.duration)
    try:
        times, _ = choose_times(setup, answer, end, (durations.duration, durations.talk), step_ms)
    except FieldError:
        _check_talk_time(mapping, durations, step_ms)
        raise
    # The call was answered, and ended within the precision of the clock: the answer counts as simultaneous with the
    # end.
    times = times._replace(answer_ms=times.end_ms) if answered == "true" and not times.answer_ms else times
    times = refine_times(times, durations.duration, durations.talk, step_ms)
    talk_ms = durations.talk if stated_talk_ms is None else stated_talk_ms
    values.notes += compare_durations(times, talk_ms=talk_ms, duration_ms=durations.duration, step_ms=step_ms)
    return RowTimes(times, step_ms)


def _read_durations(mapping: CdrMapping, values: RowValues, optional: frozenset[str]) -> tuple[_Durations, int | None]:
    """Return the durations from which times may be calculated, and the talk time if it is only to be compared."""
    is_check_only = "talk" in mapping.durations and mapping.durations["talk"].is_check_only
    optional = optional | {"talk"} if is_check_only else optional
    durations = _Durations(*(_duration_ms(mapping, name, values, is_optional=name in optional) for name in SPANS))
    return (durations._replace(talk=None), durations.talk) if is_check_only else (durations, None)


def _check_talk_time(mapping: CdrMapping, durations: _Durations, step_ms: int) -> None:
    """Raise FieldError if the talk time exceeds the call's duration: the column may have billed minutes instead."""
    if durations.talk is not None and durations.duration is not None and durations.talk >= durations.duration + step_ms:
        where = mapping.durations["talk"].source.name
        expected = f"at most {durations.duration / 1000:g} s"
        raise FieldError(
            "talk time exceeds the call's duration",
            where=where,
            expected=expected,
            actual=f"{durations.talk / 1000:g} s",
        )


def _duration_ms(mapping: CdrMapping, name: str, values: RowValues, *, is_optional: bool) -> int | None:
    """Return the ``duration``, ``talk`` or ``ringing`` time, None if unknown.

    is_optional: an invalid duration is left out with a note, and None returned.
    """
    span = mapping.durations.get(name)
    # Carriers write -1 seconds of talk where nobody answered.
    if span is None or (name != "duration" and values.text(span.source).removesuffix(".0") == "-1"):
        return None
    if is_optional:
        return values.read_optional(span.source, lambda: values.amount(span, TIME_MS_MAX))
    return values.amount(span, TIME_MS_MAX)


def _answered_state(mapping: CdrMapping, values: RowValues) -> str:
    """Return whether a call was answered, as the text ``true`` or ``false``; empty if unknown.

    If only the SIP code shows that it was answered, the result is _RESPONSE_OK.
    """
    source = mapping.sources.get("answered")
    if source is not None:
        if mapping.is_json and not source.optional and not values.contains_column(source):
            # Otherwise, a call to a busy callee would count as answered.
            raise FieldError("missing JSON field", where=source.name, expected="the call's answer status")
        found = values.text(source)
        if found:
            return found
    source = mapping.sources.get("sip_code")
    code = (values.sip_code(source) or 0) if source is not None and source.columns else 0
    if 200 <= code < 300:
        _require_answer_time(mapping, values)
        return _RESPONSE_OK
    # A refused call may have the times of the previous call.
    return "false" if code >= 300 else ""


def _require_setup_time(source: ColumnSource, values: RowValues) -> None:
    """Raise FieldError if a JSON row lacks its setup time: the call would seem to begin with the answer."""
    if not source.optional and not values.contains_column(source):
        raise FieldError("missing JSON field", where=source.name, expected="the setup time")


def _require_answer_time(mapping: CdrMapping, values: RowValues) -> None:
    """Raise FieldError if an answered call in JSON lacks its answer time: it would count as unanswered."""
    clock = mapping.clocks.get("answer")
    if not mapping.is_json or clock is None or "talk" in mapping.durations or clock.source.optional:
        return
    if not values.contains_column(clock.source):
        raise FieldError("missing JSON field", where=clock.source.name, expected="the answer time")


def _date_order_by_identifier(mapping: CdrMapping, values: RowValues) -> DateOrder:
    """Return the order of day and month in an ambiguous setup date, by the time that the call's identifier contains.

    Returns an empty text if the date is not ambiguous, or the identifier does not settle it.
    """
    clock = mapping.clocks.get("setup")
    if clock is None or clock.epoch_in is None:
        return ""
    if not values.matches(clock.source, has_ambiguous_date):
        return ""
    return find_date_order(values.text(clock.source), start_time_in_identifier(values.identifier(clock.epoch_in)))


def _read_time(
    clock: TimeSource, values: RowValues, order: DateOrder, order_by_id: DateOrder, *, is_optional: bool
) -> ParsedTime | None:
    """Return the time in a column, None if it is null.

    order, order_by_id: order of day and month, by the other rows and by this call's identifier. is_optional: an invalid
    time is left out with a note, and None returned.
    """
    if is_optional:
        return values.read_optional(
            clock.source, lambda: _read_time(clock, values, order, order_by_id, is_optional=False)
        )
    text = values.text(clock.source)
    source = clock.source
    if not text.strip("0-/.:T Z") or (text[0].isalpha() and text.lower() in NO_FIGURE):
        return None
    if order_by_id and (written := parse_date(text, clock.source.name, order_by_id)):
        return written
    if clock.form in CLOCKS and not parse_date(text, source.name, order):
        time_ms = values.amount(QuantitySource(source, *CLOCKS[clock.form]), TIME_MS_MAX)
        return ParsedTime(EPOCH + timedelta(milliseconds=time_ms), 1) if time_ms else None
    written = parse_time_in_format(text, "iso" if clock.form in CLOCKS else clock.form, source.name, clock.zone, order)
    return None if written.time.year < _NEVER_BEFORE else written


def _possible_times(
    mapping: CdrMapping, values: RowValues, written: dict[str, ParsedTime | None], *, has_duration: bool
) -> tuple[dict[str, list[int]], int]:
    """Return all possible moments of each time in a row, and the precision of the times."""
    found: dict[str, list[int]] = {}
    begun: CallStart | None = None
    step_ms = 1
    is_any_skipped = False
    for name in TIMES:
        time = written.get(name)
        if time is None:
            continue
        clock = mapping.clocks[name]
        field = clock.source.name
        if clock.epoch_in is not None:
            begun = find_start(
                time.time, clock.zone, field, start_time_in_identifier(values.identifier(clock.epoch_in)), time.step_ms
            )
            found[name] = list(begun.setup_ms)
            is_skipped = begun.is_skipped
        else:
            found[name], is_skipped = possible_later_times(
                begun, time.time, clock.zone, field, has_duration=has_duration, next_day=clock.next_day
            )
        step_ms = max(step_ms, time.step_ms)
        is_any_skipped = is_any_skipped or is_skipped
    if begun is not None and begun.is_other:
        values.notes.append(begun.other_zone_note)
    if is_any_skipped:
        values.notes.append(SKIPPED)
    if step_ms > max(1000, mapping.time_step_ms):
        values.notes.append(INEXACT)
    return found, step_ms


def _derive_from_ringing(
    setup: list[int], answer: list[int], durations: _Durations, *, is_answered: bool
) -> tuple[list[int], list[int], _Durations]:
    """Return times and durations, with missing ones calculated from the ringing time."""
    ringing = durations.ringing or 0
    if answer and not setup:
        setup = [ms - ringing for ms in answer]
    if durations.duration is None and durations.talk is not None:
        durations = durations._replace(duration=ringing + durations.talk)
    elif durations.talk is None and not answer:
        if durations.duration is not None and (is_answered or durations.duration > ringing + 1000):
            durations = durations._replace(talk=max(0, durations.duration - ringing))
        elif is_answered:
            answer = [ms + ringing for ms in setup]
    return setup, answer, durations
