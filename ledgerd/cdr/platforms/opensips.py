"""Adapter for OpenSIPS: reads its accounting events in JSON.

``E_ACC_CDR`` is a whole call, ``E_ACC_MISSED_EVENT`` a failed attempt. Both arrive as a JSON-RPC notification, or as an
object that a script made from the event's parameters. docs/connect/opensips.md describes the fields.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from ledger.cdr import OCTETS_MAX, Observer, QualityMethod, ReleasedBy
from ledger.errors import FieldError
from ledgerd.cdr.platforms.added_fields import CALLER_POST_DIAL_FIELD, POST_DIAL_FIELD, parse_delay_ms, read_lrn
from ledgerd.cdr.platforms.base import COUNTER_MAX, TIME_MS_MAX, U32_MAX, Adapter, DocumentKind
from ledgerd.cdr.platforms.fields import (
    Values,
    check_options,
    check_raw_size,
    choose_option,
    decode_object,
    decode_utf8,
)
from ledgerd.cdr.platforms.hangup_causes import (
    TIMER_EXPIRED,
    parse_reason_header,
    parse_sip_status,
    released_by_code,
)
from ledgerd.cdr.platforms.leg_by_trunk import parse_leg
from ledgerd.cdr.platforms.local_times import CallTimes
from ledgerd.cdr.platforms.outgoing_attempts import (
    ATTEMPT_FIELD,
    ATTEMPTS_MAX,
    LOST_FIELD,
    as_attempt,
    lost_call_error,
)
from ledgerd.cdr.platforms.parsed_calls import Source, SourceCall, SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.party_fields import CALLEE, CALLER, SENT_TO
from ledgerd.cdr.platforms.quality.relayed_audio import has_relayed_fields, read_relayed_audio
from ledgerd.cdr.platforms.questions import LAST_SEEN_FIELD, TIMED_OUT, end_without_bye, read_lost_call
from ledgerd.cdr.platforms.row_documents import split_json_lines
from ledgerd.cdr.redundant_figures import compare_durations

NAME: Final = "opensips"

EVENT_CDR: Final = "E_ACC_CDR"
EVENT_MISSED: Final = "E_ACC_MISSED_EVENT"
EVENTS: Final = (EVENT_CDR, EVENT_MISSED)

SECONDS_MAX: Final = TIME_MS_MAX // 1000
SECONDS_MIN: Final = 946_684_800
"""The year 2000. An earlier time is a duration, or from a clock that was never set."""
RINGING_S_MAX: Final = 24 * 3600
"""The longest time from INVITE to answer, in seconds."""

_METHODS: Final[Mapping[str, QualityMethod]] = {
    "rtpengine-10": QualityMethod.RTPENGINE_10,
    "rtpengine-13": QualityMethod.RTPENGINE_13,
}


def make_opensips(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for OpenSIPS' accounting events. Raises ConfigError naming the option."""
    check_options(NAME, options, frozenset({"mos_method"}))
    method = choose_option(NAME, options, "mos_method", _METHODS)
    return Adapter(NAME, DocumentKind.OPENSIPS, partial(read_event, method), split_json_lines)


def read_event(method: QualityMethod, document: bytes) -> Source:
    """Parse an accounting event into a call. method: the formula by which rtpengine computed the MOS."""
    raw = decode_utf8(document)
    check_raw_size(len(raw.encode("utf-8", "replace")))
    notes: list[str] = []
    event, values = _event_parameters(decode_object(document), notes)
    if values.text(LOST_FIELD):
        if (lost := read_lost_call(NAME, values.text, raw)) is None:
            raise lost_call_error()
        return lost
    sip_code = int(parse_sip_status(values.exact_text("sip_code")) or values.integer("sip_code", 699) or 0)
    if 0 < sip_code < 100:
        raise FieldError("invalid SIP status", where=values.path("sip_code"), expected="100 to 699", actual=sip_code)
    from_tag = values.required("from_tag")
    to_tag = values.text("to_tag")
    bye_from = values.text("bye_from")
    duration_ms = _duration_ms(values)
    # Up to release 2.4.6, a missed call has the duration of the previous one. It is recognized by its refusal without a
    # BYE.
    is_missed = event == EVENT_MISSED or duration_ms is None or (not event and sip_code >= 300 and not bye_from)
    times = _missed_times(values, sip_code, duration_ms) if is_missed else _answered_times(values, duration_ms or 0)
    if not is_missed and (stated_s := values.raw_text("duration") or "").isdecimal() and len(stated_s) <= 10:
        notes += compare_durations(times, talk_ms=1000 * int(stated_s))
    # opensips.cfg saves the sender of each BYE, so an empty field means that there was none.
    is_without_bye = not is_missed and values.contains_field("bye_from") and not bye_from
    ended_by = released_by_code(sip_code) if is_missed else ReleasedBy.NETWORK if is_without_bye else None
    end_ms = times.end_ms
    question = ""
    if is_without_bye:
        last_seen_ms = 1000 * (values.optional_number(LAST_SEEN_FIELD, SECONDS_MAX) or 0)
        end_ms, question = end_without_bye(times.answer_ms, end_ms, last_seen_ms, values.text(TIMED_OUT.field))
    position = values.optional_number(ATTEMPT_FIELD, ATTEMPTS_MAX)
    call = SourceCall(
        call_id=values.required("callid", "call_id"),
        from_tag=from_tag,
        to_tag=to_tag,
        invite_cseq=values.optional_number("cseq", U32_MAX) or 0,
        caller=values.text("from") or CALLER.read(values.text),
        callee=values.text("to") or CALLEE.read(values.text),
        source_address=values.text("src_ip"),
        setup_ms=times.setup_ms,
        answer_ms=times.answer_ms,
        end_ms=end_ms,
        sip_code=sip_code,
        q850_cause=TIMER_EXPIRED if is_without_bye else parse_reason_header(values.text("reason")),
        released_by=_released_by(bye_from, from_tag, to_tag) if ended_by is None else ended_by,
        codec=values.text("codec").partition("/")[0],
        caller_packets=values.optional_number("packets_a", COUNTER_MAX),
        caller_octets=values.optional_number("octets_a", OCTETS_MAX),
        callee_packets=values.optional_number("packets_b", COUNTER_MAX),
        callee_octets=values.optional_number("octets_b", OCTETS_MAX),
        qualities=() if is_missed else _qualities(values, method),
        raw=raw,
        platform=NAME,
        leg=parse_leg(values.text("leg")),
        time_step_ms=1000,
        notes=tuple(notes),
        request_uri=SENT_TO.read(values.text),
        lrn=read_lrn(values.names(), values.text),
        post_dial_ms=parse_delay_ms(values.raw_text(POST_DIAL_FIELD)),
        relayed=read_relayed_audio(values.optional_number, method)
        if has_relayed_fields(values.contains_field)
        else None,
        caller_post_dial_ms=parse_delay_ms(values.raw_text(CALLER_POST_DIAL_FIELD)),
        question=question,
    )
    return as_attempt(call, position)


def _event_parameters(document: dict[str, Any], notes: list[str]) -> tuple[str, Values]:
    """Return name and parameters of an event: from a JSON-RPC notification, or from a plain object without a name."""
    if "jsonrpc" not in document and "params" not in document:
        return "", Values(document, notes)
    parameters = document.get("params")
    if not isinstance(parameters, dict):
        expected = "an object with the event's named parameters"
        raise FieldError("invalid parameters", where="params", expected=expected, actual=type(parameters).__name__)
    # With event_stream's event_param, the event's name is among the parameters and ``method`` is a command's.
    names = (document.get("method"), *parameters.values())
    event = next((name for name in names if isinstance(name, str) and name in EVENTS), None)
    if event is None:
        expected = " or ".join(EVENTS)
        raise FieldError("unsupported event", where="method", expected=expected, actual=repr(document.get("method")))
    return event, Values(parameters, notes, "params.")


def _unix_time_s(values: Values) -> int | None:
    """Return ``time`` in seconds since 1970, None if it is not set. Raises FieldError if it is invalid."""
    time_s = values.integer("time", SECONDS_MAX)
    if time_s and time_s < SECONDS_MIN:
        expected = "seconds since 1970, not a duration"
        raise FieldError("implausible call time", where=values.path("time"), expected=expected, actual=time_s)
    return time_s or None


def _duration_ms(values: Values) -> int | None:
    """Return the talk time in milliseconds, None if unknown.

    It is only exact to the second if the event has no ``ms_duration``.
    """
    duration_ms = values.optional_number("ms_duration", U32_MAX * 1000)
    if duration_ms is not None:
        return duration_ms
    duration_s = values.optional_number("duration", U32_MAX)
    return None if duration_s is None else 1000 * duration_s


def _ringing_s(values: Values) -> int:
    """Return the seconds from INVITE to answer or failure; 0 if the clock was set back meanwhile."""
    waited_s = values.optional_number("setuptime", U32_MAX) or 0
    return waited_s if waited_s <= RINGING_S_MAX else 0


def _invite_time_s(values: Values, time_s: int | None) -> int | None:
    """Return the time of the INVITE, None if the event has none or it belongs to another call."""
    created_s = values.optional_number("created", SECONDS_MAX) or None
    if created_s is not None and created_s < (time_s - RINGING_S_MAX if time_s else SECONDS_MIN):
        values.note_left_out("created", "the time of the INVITE in seconds")
        return None
    return created_s


def _answered_times(values: Values, duration_ms: int) -> CallTimes:
    """Return the times of an answered call.

    ``time`` is when the call was established, in whole seconds, rounded down. ``ms_duration`` has milliseconds.
    """
    answer_s = _unix_time_s(values)
    if answer_s is None:
        expected = "seconds since 1970"
        found = values.exact_text("time") or "none"
        raise FieldError("missing value", where=values.path("time"), expected=expected, actual=found)
    end_ms = answer_s * 1000 + duration_ms
    if end_ms > TIME_MS_MAX:
        expected = "an end time before the year 2100"
        raise FieldError(
            "the duration is too long", where=values.path("ms_duration"), expected=expected, actual=duration_ms
        )
    setup_s = _invite_time_s(values, answer_s) or answer_s - _ringing_s(values)
    return CallTimes(min(setup_s, answer_s) * 1000, answer_s * 1000, end_ms)


def _missed_times(values: Values, sip_code: int, duration_ms: int | None) -> CallTimes:
    """Return the times of a failed attempt, whose ``time`` is that of its INVITE in whole seconds."""
    if sip_code < 300:
        expected = "ms_duration in an E_ACC_CDR event, or a sip_code of 300 or higher"
        found = values.raw_text("ms_duration") or values.raw_text("duration") or "none"
        hint = (
            ""
            if found != "none"
            else "Enable the cdr flag of do_accounting: E_ACC_EVENT does not describe a complete call"
        )
        raise FieldError("missing value", where=values.path("ms_duration"), expected=expected, actual=found, hint=hint)
    time_s = _unix_time_s(values)
    if duration_ms and time_s:
        # These values are left over from the previous call.
        for name in ("duration", "ms_duration", "created", "setuptime"):
            if values.raw_text(name):
                values.note_left_out(name, "no value for an unanswered call")
        return CallTimes(time_s * 1000, 0, time_s * 1000)
    setup_s = _invite_time_s(values, time_s) or time_s
    if setup_s is None:
        expected = "seconds since 1970"
        raise FieldError("missing value", where=values.path("time"), expected=expected, actual="none")
    return CallTimes(setup_s * 1000, 0, (setup_s + _ringing_s(values)) * 1000)


def _released_by(bye_from: str, from_tag: str, to_tag: str) -> ReleasedBy:
    """Return who sent the BYE, by the tag that the OpenSIPS script saved."""
    if not bye_from:
        return ReleasedBy.UNKNOWN
    if bye_from == from_tag:
        return ReleasedBy.CALLER
    return ReleasedBy.CALLEE if bye_from == to_tag else ReleasedBy.UNKNOWN


def _qualities(values: Values, method: QualityMethod) -> tuple[SourceQuality, ...]:
    """Return rtpengine's quality figures for both legs together, as in ``$rtpstat``, and those of each side.

    Of the worst and best reading of both legs, only MOS and time are used: ``$rtpstat(jitter-min)`` is the lowest
    jitter, not the jitter at the lowest MOS.
    """
    qualities = []
    for suffix, observer in (("", Observer.BOTH), ("_a", Observer.CALLER), ("_b", Observer.CALLEE)):
        average = _reading(values, f"avg{suffix}")
        if average is None:
            continue
        quality = SourceQuality(
            observer=observer,
            # $rtpstat has no number of reports: the mean is one figure.
            samples=values.optional_number(f"mos_samples{suffix}", U32_MAX) or 1,
            average=average,
            lowest=_extreme_reading(values, "min", suffix),
            highest=_extreme_reading(values, "max", suffix),
            method=method,
        )
        qualities.append(quality)
    return tuple(qualities)


def _mos_milli(values: Values, name: str) -> int | None:
    """Return a MOS, which rtpengine multiplies by ten; None if it is not set or 0."""
    text = values.raw_text(name) or ""
    if text.strip() in {"0", "0.0"}:
        return None
    return values.optional_number(name, 5_000, least=1_000, places=3 if "." in text else 2)


def _extreme_reading(values: Values, kind: str, suffix: str) -> SourceQualityReading | None:
    """Return the worst or best reading. kind: ``min`` or ``max``."""
    reading = _reading(values, kind + suffix)
    if reading is None:
        return None
    at_ms = values.optional_number(f"mos_{kind}_at{suffix}", U32_MAX, places=3)
    return replace(reading, at_ms=at_ms) if suffix else SourceQualityReading(reading.mos_milli, at_ms=at_ms)


def _reading(values: Values, ending: str) -> SourceQualityReading | None:
    """Return the figures whose names have this ending, such as ``avg_a``; None if they have no MOS."""
    mos_milli = _mos_milli(values, f"mos_{ending}")
    if mos_milli is None:
        return None
    return SourceQualityReading(
        mos_milli=mos_milli,
        rtt_us=values.optional_number(f"rtt_{ending}", U32_MAX),
        jitter_us=values.optional_number(f"jitter_{ending}", U32_MAX, places=3),
        loss_ppm=values.optional_number(f"loss_{ending}", 1_000_000, places=4),
    )
