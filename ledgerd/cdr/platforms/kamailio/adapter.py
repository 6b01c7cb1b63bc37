"""Adapter for Kamailio's CDRs in JSON (``acc_json``), with the quality figures of rtpengine.

All values in such a document are strings, and ``""`` means null. docs/kamailio/kamailio.cfg defines the field names,
and docs/reference/cdr-fields.md their meaning. Unknown fields are kept in ``raw`` and otherwise ignored.

A CDR is refused if its Call-ID, From tag or times are missing or invalid, or if its SIP status is invalid. Any other
invalid field is left out with a note.

Units of rtpengine's figures: MOS with one decimal, round trips in microseconds, jitter in whole milliseconds, loss in
whole percent, moments as minutes:seconds. Fields with the suffix ``_a`` are what the caller heard, ``_b`` what the
callee heard.

No I/O. Invalid input raises FieldError or EncodingError, never anything else.

A valid CDR is read in a single pass. Any other is read again by ``kamailio_tolerant``, without its invalid values.
"""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache, partial
from typing import Any, Final

import msgspec

from ledger.cdr import OCTETS_MAX, Observer, QualityMethod
from ledger.commitment import PRIVATE_TEXT_MAX
from ledger.errors import ConfigError, FieldError
from ledgerd.cdr.platforms.added_fields import (
    CALLER_POST_DIAL_FIELD,
    POST_DIAL_FIELD,
    lrn_fields,
    parse_delay_ms,
    read_lrn,
)
from ledgerd.cdr.platforms.base import (
    COUNTER_MAX,
    U32_MAX,
    Adapter,
    DocumentKind,
    decimal_seconds_to_ms,
    decode_or_none,
)
from ledgerd.cdr.platforms.fields import DIGITS_MAX, NO_NUMBER, RTP_HEADER_OCTETS, UNSET, parse_scaled_number
from ledgerd.cdr.platforms.hangup_causes import TIMER_EXPIRED, parse_sip_status
from ledgerd.cdr.platforms.kamailio.cdr_fields import (
    INTEGER_DIGITS_MAX,
    JITTER_MS_MAX,
    LOSS_PERCENT_MAX,
    MOS_MORE_FIGURES,
    OTHER_FIELDS,
    PPM_PER_PERCENT,
    RECORDED_FIELDS,
    RINGING_MS_MAX,
    US_PER_MS,
    find_released_by,
    is_usual_time,
    parse_moment_ms,
    parse_mos_milli,
    reason_cause,
)
from ledgerd.cdr.platforms.kamailio.tolerant import (
    BY_PARAMETER,
    NOT_TEXT,
    add_kamailio_cfg_names,
    checked_object,
    decode_each_value,
    describe_mistyped_fields,
    describe_unread_mos,
    is_like_mos,
    original_name,
    read_tolerantly,
)
from ledgerd.cdr.platforms.leg_by_trunk import parse_leg
from ledgerd.cdr.platforms.outgoing_attempts import (
    ATTEMPT_FIELD,
    ATTEMPTS_MAX,
    LOST_FIELD,
    as_attempt,
    lost_call_error,
)
from ledgerd.cdr.platforms.parsed_calls import Source, SourceCall, SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.party_fields import CALLEE, CALLER, PARTY_FIELDS, SENT_TO
from ledgerd.cdr.platforms.quality.relayed_audio import has_relayed_fields, read_relayed_audio
from ledgerd.cdr.platforms.quality.rtpengine_formulas import method_of_options
from ledgerd.cdr.platforms.questions import (
    DURATION,
    LAST_SEEN_FIELD,
    RINGING,
    STARTED_FIELD,
    TALK,
    TIMED_OUT,
    end_without_bye,
    read_lost_call,
    ringing_error,
)
from ledgerd.cdr.redundant_figures import compare_durations

NAME: Final = "kamailio"

TIME_MS_MIN: Final = 946_684_800_000
"""The year 2000. An earlier time is a duration, or from a clock that was never set."""


_REQUIRED: Final = frozenset({"call_id", "from_tag", "start_time", "end_time", "sip_code", LOST_FIELD})
"""The fields whose faults no record can be made without."""
_decode_text: Final = msgspec.json.Decoder(dict[str, str]).decode
_encode_sorted: Final = msgspec.json.Encoder(order="sorted").encode

_NOT_TEXT, _NULL, _C_NULL = (text.encode() for text in (NOT_TEXT, *sorted(UNSET, reverse=True)))


_READINGS: Final = ("mos_{}", "loss_{}", "jitter_{}", "rtt_{}", "mos_{}_at")
_QUALITIES: Final = tuple(
    (
        observer,
        f"mos_samples{suffix}",
        [[name.format(which) + suffix for name in _READINGS] for which in ("avg", "min", "max")],
    )
    for suffix, observer in (("", Observer.BOTH), ("_a", Observer.CALLER), ("_b", Observer.CALLEE))
)
"""For each observer: the field with the number of reports, and the fields of the mean, lowest and highest reading."""

_UNKNOWN: Final[Mapping[str, int | None]] = dict.fromkeys(("", "-1"))
_LOSS_PPM: Final = {**_UNKNOWN, **{str(percent): percent * PPM_PER_PERCENT for percent in range(LOSS_PERCENT_MAX + 1)}}
_JITTER_US: Final = {**_UNKNOWN, **{str(jitter_ms): jitter_ms * US_PER_MS for jitter_ms in range(1_000)}}
"""With ``_LOSS_PPM``, the usual values by their text. A CDR has eighteen, and parsing them takes longer."""

_OTHER_NAMES: Final = {
    "call_id": frozenset({"callid", "call-id", "Call-ID"}),
    "from_tag": frozenset({"fromtag", "ftag", "from-tag"}),
    "to_tag": frozenset({"totag", "ttag", "to-tag"}),
}
"""Names that proxies use in ``cdr_extra`` instead of those in kamailio.cfg; acc itself writes ``callid``."""

_READ: Final = _REQUIRED | {
    *BY_PARAMETER,
    *PARTY_FIELDS,
    *("duration", "setup_ts", ATTEMPT_FIELD, LAST_SEEN_FIELD, STARTED_FIELD, TIMED_OUT.field, DURATION.field),
    *RECORDED_FIELDS,
}
"""All fields whose values are used in records."""
_KNOWN: Final = _READ | OTHER_FIELDS

_BESIDE_MEAN: Final = frozenset(
    name for _, samples_name, (average_names, *_) in _QUALITIES for name in (samples_name, *average_names[1:4])
)
"""Fields that may be missing beside a mean MOS."""


_LOST_MARK: Final = LOST_FIELD.encode()
_has_no_bye: Final = re.compile(rb'"bye_from"\s*:\s*""').search
_has_setup: Final = re.compile(rb'"setup_t(?:ime|s)"\s*:\s*"?[0-9]').search
_has_success: Final = re.compile(rb'"sip_code"\s*:\s*"2').search


def _may_have_question(document: bytes) -> bool:
    """Return whether a timer may have ended a call, or the CDR may be acc's own, or is the report of a lost call."""
    if _has_no_bye(document) and _has_success(document):
        return True
    return not _has_setup(document) and (b'"duration"' in document or _LOST_MARK in document)


class KamailioAdapter(Adapter):
    """Reads ``acc_json`` CDRs; each is one call."""

    def __init__(self, method: QualityMethod = QualityMethod.RTPENGINE_10) -> None:
        """method: the formula of the MOS for calls whose figures fit several formulas."""
        super().__init__(NAME, DocumentKind.KAMAILIO, self.read_document)
        self.method = method

    def split(self, body: bytes) -> tuple[list[bytes], bool]:
        """Return the documents in a post. A single one is not validated, because ``validate_or_parse`` does that."""
        if body[:1] == b"{" and body[-1:] == b"}":
            return [body], False
        return super().split(body)

    def may_have_question(self, document: bytes) -> bool:
        """Return whether a CDR may be of a call that a timer ended, or may not be from ledger.cfg."""
        return _may_have_question(document)

    def read_document(self, document: bytes) -> Source:
        """Parse a CDR into a call, or the report of a lost call into its end."""
        if _LOST_MARK in document and (values := decode_or_none(document, dict[str, str])) and values.get(LOST_FIELD):
            raw = _encode_sorted(values).decode()
            if len(raw) <= PRIVATE_TEXT_MAX and (lost := read_lost_call(NAME, lambda key: values.get(key, ""), raw)):
                return lost
        return self.read_call(document)

    def read_call(self, document: bytes) -> SourceCall:
        """Parse a CDR into a call."""
        if len(document) <= PRIVATE_TEXT_MAX:
            try:
                values = _decode_text(document)
                raw = _encode_sorted(values)
                may_misname_mos = not values.get("mos_avg") and _has_unknown_mos_field(tuple(values))
                is_whole = bool(values.get("from") and values.get("to")) and not may_misname_mos
                if is_whole and _NOT_TEXT not in raw and _NULL not in raw and _C_NULL not in raw:
                    return _make_call(values, raw, self.method)
            except msgspec.MsgspecError, UnicodeError, RecursionError, FieldError:
                # The tolerant parser finds out what is wrong, and whether it matters.
                pass
        return parse_cdr(decode_each_value(document), self.method)


@lru_cache(maxsize=256)
def _has_unknown_mos_field(names: tuple[str, ...]) -> bool:
    """Return whether one of a CDR's fields is unknown, but seems to be a MOS. A proxy writes few sets of names."""
    return any(is_like_mos(name) for name in names if name not in _KNOWN)


def make_kamailio(options: Mapping[str, Any]) -> KamailioAdapter:
    """Return the adapter for Kamailio's CDRs. Raises ConfigError. options: see ``method_of_options``.

    The option ``duration`` answers the question of that name.
    """
    others = dict(options)
    answer = others.pop(DURATION.name, None)
    adapter = KamailioAdapter(method_of_options(NAME, others))
    if answer is not None:
        if answer not in list(DURATION.answers):
            where = f"sources.{NAME}.{DURATION.name}"
            raise ConfigError("invalid value", where=where, expected=" or ".join(DURATION.answers), actual=answer)
        adapter.answers = {DURATION.name: answer}
    return adapter


def parse_cdr(document: object, method: QualityMethod = QualityMethod.RTPENGINE_10) -> SourceCall:
    """Return the call in a CDR; its notes list the values left out.

    document: the decoded JSON object. Required are ``call_id``, ``from_tag``, ``start_time`` and ``end_time``. Raises
    FieldError naming the field, the expected value and the actual one.
    """
    members = checked_object(document)
    for name, others in _OTHER_NAMES.items():
        if name not in members:
            members = {name if each in others else each: value for each, value in members.items()}
    added = {POST_DIAL_FIELD, CALLER_POST_DIAL_FIELD, *lrn_fields(tuple(members))}
    values, raw, notes = read_tolerantly(members, core=_REQUIRED, read=_READ, optional=added)
    for name, party in (("from", CALLER), ("to", CALLEE), ("ruri", SENT_TO)):
        if not values.get(name) and (uri := party.read(values.get)):
            values[name] = uri
    unknown = {name: value for name, value in members.items() if name not in _KNOWN}
    mistyped = describe_mistyped_fields([name for name in ("from", "to") if not values.get(name)], unknown)
    notes += [*mistyped, *describe_unread_mos(values, unknown)]
    while True:
        try:
            return _make_call(values, raw, method, notes, is_mistyped=bool(mistyped))
        except FieldError as error:
            name = error.where
            value = values.get(name, "")
            if value != value.strip():
                values[name] = value.strip()
                continue
            if name == "sip_code" and (status := parse_sip_status(value)) and status != value:
                values[name] = status
                continue
            if name in _REQUIRED or name == "duration" or (name in values and not value):
                raise
            notes.append(f"{original_name(values, name)} left out: expected {error.expected}")
            values[name] = "0" if name in _BESIDE_MEAN else ""


def _make_call(
    values: Mapping[str, str],
    raw: bytes,
    method: QualityMethod,
    notes: Sequence[str] = (),
    *,
    is_mistyped: bool = False,
) -> SourceCall:
    """Return the call of a CDR, given as the texts of its fields.

    raw: the CDR as JSON with sorted names. is_mistyped: as in ``SourceCall``. Raises FieldError for the first invalid
    field, even if it is optional.
    """
    if values.get(LOST_FIELD):
        raise lost_call_error()
    if values.get("mos_more"):
        values = _expand_mos_more(values)
    if "mos_average" in values:
        values = add_kamailio_cfg_names(values)
    setup_ms, answer_ms, end_ms, sip_code = _times(values)
    end_ms, question = _end_and_question(values, answer_ms, end_ms)
    is_without_bye = _is_without_bye(values, answer_ms)
    from_tag = _required(values, "from_tag")
    to_tag = values.get("to_tag", "")
    caller_packets, caller_octets = _counters(values, "packets_a", "octets_a")
    callee_packets, callee_octets = _counters(values, "packets_b", "octets_b")
    call = SourceCall(
        platform=NAME,
        call_id=_required(values, "call_id"),
        from_tag=from_tag,
        to_tag=to_tag,
        invite_cseq=_integer(values, "cseq", U32_MAX) or 0,
        caller=values.get("from", ""),
        callee=values.get("to", ""),
        source_address=values.get("src_ip", ""),
        setup_ms=setup_ms,
        answer_ms=answer_ms,
        end_ms=end_ms,
        sip_code=sip_code,
        q850_cause=reason_cause(values.get("reason", "")) or (TIMER_EXPIRED if is_without_bye else 0),
        released_by=find_released_by(values.get("bye_from", ""), from_tag, to_tag, sip_code, answer_ms),
        codec=(values.get("codec_a") or values.get("codec_b", "")).partition("/")[0],
        caller_packets=caller_packets,
        caller_octets=caller_octets,
        callee_packets=callee_packets,
        callee_octets=callee_octets,
        qualities=_qualities(values, method),
        raw=raw.decode(),
        leg=parse_leg(values.get("leg", "")),
        notes=(*notes, *_compare_duration(values, (setup_ms, answer_ms, end_ms))),
        request_uri=values.get("ruri", ""),
        is_mistyped=is_mistyped,
        lrn=read_lrn(values, values.get),
        post_dial_ms=parse_delay_ms(values.get(POST_DIAL_FIELD)),
        relayed=read_relayed_audio(partial(_integer, values), method)
        if has_relayed_fields(values.__contains__)
        else None,
        caller_post_dial_ms=parse_delay_ms(values.get(CALLER_POST_DIAL_FIELD)),
        question=question,
    )
    return as_attempt(call, _integer(values, ATTEMPT_FIELD, ATTEMPTS_MAX))


def _end_and_question(values: Mapping[str, str], answer_ms: int, end_ms: int) -> tuple[int, str]:
    """Return the end of a call, and the name of the question on which its duration depends, if there is one."""
    if not answer_ms:
        return end_ms, ""
    if _is_without_bye(values, answer_ms):
        if values.get("final_time"):
            return end_ms, ""
        last_seen_ms = _time(values, LAST_SEEN_FIELD) if values.get(LAST_SEEN_FIELD) else 0
        return end_without_bye(answer_ms, end_ms, last_seen_ms, values.get(TIMED_OUT.field, ""))
    # The acc module's own CDR begins at the INVITE or at the answer, and does not show which.
    is_of_acc = values.get("duration") and not (values.get("setup_time") or values.get("setup_ts"))
    if not is_of_acc or end_ms == answer_ms or values.get(DURATION.field) == TALK:
        return end_ms, ""
    if values.get(DURATION.field) == RINGING:
        raise ringing_error()
    return end_ms, DURATION.name


def _expand_mos_more(values: Mapping[str, str]) -> Mapping[str, str]:
    """Return ``values`` with the figures in ``mos_more`` as separate fields.

    The field contains ``loss_min=0;jitter_min=4;...``, because Kamailio's acc module allows 64 fields by default.
    """
    found = dict(values)
    for pair in values["mos_more"].split(";"):
        name, _, value = pair.partition("=")
        if name in MOS_MORE_FIGURES and name not in values:
            found[name] = value
    return found


def _required(values: Mapping[str, str], name: str) -> str:
    """Return a required field's text. Raises FieldError if it is missing."""
    value = values.get(name, "")
    if not value:
        found = "an empty string" if name in values else "no such field"
        raise FieldError("missing value", where=name, expected="a non-empty string", actual=found)
    return value


def _integer(values: Mapping[str, str], name: str, most: int) -> int | None:
    """Return an integer field from 0 to ``most``; None if it is not set, or ``-1`` as rtpengine writes for unknown."""
    value = values.get(name, "")
    if value in _UNKNOWN:
        return None
    if value.isdecimal() and value.isascii() and len(value) <= INTEGER_DIGITS_MAX and (number := int(value)) <= most:
        return number
    raise FieldError("invalid number", where=name, expected=f"0 to {most}", actual=value)


def _scaled(values: Mapping[str, str], name: str, most: int, factor: int) -> int | None:
    """Return a field like ``_integer``, multiplied by ``factor``, a power of ten. It may have decimals."""
    value = values.get(name, "")
    if value in _UNKNOWN:
        return None
    is_whole = value.isdecimal() and value.isascii() and len(value) <= DIGITS_MAX
    number = int(value) * factor if is_whole else parse_scaled_number(value, len(str(factor)) - 1)
    if number is None or not 0 <= number <= most * factor:
        raise FieldError("invalid number", where=name, expected=f"0 to {most}", actual=value)
    return number


def _time(values: Mapping[str, str], name: str) -> int:
    """Return a time of the call in milliseconds. Raises FieldError if it is invalid."""
    text = values.get(name) or _required(values, name)
    if is_usual_time(text):
        return int(text[:10] + text[11:14].ljust(3, "0"))
    time_ms = decimal_seconds_to_ms(text, name)
    # acc_json always has the duration, and Kamailio 5.6 wrote it in place of both times for some days.
    if time_ms < TIME_MS_MIN and values.get("duration"):
        expected = "seconds since 1970, e.g. 1795231128.494, not a duration or a time from an unset clock"
        raise FieldError("implausible call time", where=name, expected=expected, actual=text)
    return time_ms


def _times(values: Mapping[str, str]) -> tuple[int, int, int, int]:
    """Return setup, answer and end in milliseconds, and the SIP code.

    ``start_time`` is when the dialog was confirmed, or when it was created if it never was confirmed.
    """
    start_ms = _time(values, "start_time")
    end_ms = _time(values, "end_time")
    sip_code = _integer(values, "sip_code", 699) or 0
    if 0 < sip_code < 100:
        raise FieldError("invalid SIP status", where="sip_code", expected="100 to 699", actual=sip_code)
    answered = 200 <= sip_code <= 299 or (end_ms > start_ms and _was_answered(values, sip_code))
    if not answered and values.get("final_time"):
        end_ms = max(end_ms, _time(values, "final_time"))
    elif 200 <= sip_code <= 299 and values.get("final_time") and _is_without_bye(values, start_ms):
        # The BYE was lost, and the media ended then.
        end_ms = max(start_ms, min(end_ms, _time(values, "final_time")))
    if end_ms < start_ms:
        raise FieldError(
            "this time is earlier than start_time",
            where="end_time",
            expected=f"at least {start_ms} ms",
            actual=f"{end_ms} ms",
        )
    # The start of a failed dialog is its creation, which may be a millisecond before ``setup_time``.
    limit_ms = start_ms if answered else end_ms
    # setup_time has microseconds; setup_ts, of older configurations, whole seconds.
    name = "setup_time" if values.get("setup_time") else "setup_ts"
    setup_ms = _time(values, name) if values.get(name) else start_ms
    if not limit_ms - RINGING_MS_MAX <= setup_ms <= limit_ms + 1000:
        expected = f"a time in the 24 hours before {limit_ms} ms"
        raise FieldError("implausible setup time for this call", where=name, expected=expected, actual=f"{setup_ms} ms")
    return min(setup_ms, limit_ms), start_ms if answered else 0, end_ms, sip_code


def _compare_duration(values: Mapping[str, str], times: tuple[int, int, int]) -> list[str]:
    """Return a note if ``duration`` contradicts the times. Without a BYE, it lasts until the dialog's timeout."""
    if not times[1]:
        return []
    seconds = values.get("duration", "").partition(".")[0]
    if not seconds.isdecimal() or len(seconds) > 10 or _is_without_bye(values, times[1]):
        return []
    return compare_durations(times, talk_ms=1000 * int(seconds))


def _is_without_bye(values: Mapping[str, str], answer_ms: int) -> bool:
    """Return whether an answered call ended without a BYE: the CDR's field for the sender of the BYE is empty."""
    return answer_ms > 0 and values.get("bye_from") == ""


def _was_answered(values: Mapping[str, str], sip_code: int) -> bool:
    """Return whether a call was answered although its SIP code is not 2xx.

    The code may come from a gateway that failed before another one answered, from a re-INVITE, or from a CANCEL that
    came too late. Only an answered dialog has a BYE or a duration.
    """
    return not sip_code or bool(values.get("bye_from") or values.get("duration", "").strip("0."))


def _counters(values: Mapping[str, str], packets_name: str, octets_name: str) -> tuple[int | None, int | None]:
    """Return packets and payload octets sent by one side, None if unknown."""
    packets = _integer(values, packets_name, COUNTER_MAX)
    octets = _integer(values, octets_name, OCTETS_MAX)
    if packets is None or packets in NO_NUMBER:
        return None, None
    if octets is None:
        return packets, None
    if octets < RTP_HEADER_OCTETS * packets:
        expected = f"at least {RTP_HEADER_OCTETS} for each of {packets} packets"
        raise FieldError("too few octets", where=octets_name, expected=expected, actual=octets)
    return packets, octets - RTP_HEADER_OCTETS * packets


def _qualities(values: Mapping[str, str], method: QualityMethod) -> tuple[SourceQuality, ...]:
    """Return the quality heard by the caller, by the callee, and the mean of both, as far as reported."""
    found = []
    for observer, samples_name, (average_names, lowest_names, highest_names) in _QUALITIES:
        if values.get(average_names[0]) and (average := _reading(values, average_names)) is not None:
            samples = _integer(values, samples_name, U32_MAX)
            lowest = _reading(values, lowest_names)
            highest = _reading(values, highest_names)
            found.append(SourceQuality(observer, samples, average, lowest, highest, method))
    return tuple(found)


def _reading(values: Mapping[str, str], names: Sequence[str]) -> SourceQualityReading | None:
    """Return the quality reading in these fields, None if its MOS is not set."""
    mos_name, loss_name, jitter_name, rtt_name, at_name = names
    mos = values.get(mos_name)
    if not mos:
        return None
    mos_milli = parse_mos_milli(mos)
    if not mos_milli:
        if mos_milli == 0:
            return None
        raise FieldError("invalid MOS", where=mos_name, expected="1.0 to 5.0", actual=mos)
    try:
        loss_ppm = _LOSS_PPM[values.get(loss_name, "")]
        jitter_us = _JITTER_US[values.get(jitter_name, "")]
    except KeyError:
        loss_ppm = _scaled(values, loss_name, LOSS_PERCENT_MAX, PPM_PER_PERCENT)
        jitter_us = _scaled(values, jitter_name, JITTER_MS_MAX, US_PER_MS)
    at_ms = None
    if moment := values.get(at_name):
        at_ms = parse_moment_ms(moment)
        if at_ms is None:
            raise FieldError("invalid time offset", where=at_name, expected="minutes:seconds, e.g. 0:03", actual=moment)
    return SourceQualityReading(mos_milli, _scaled(values, rtt_name, U32_MAX, 1), jitter_us, loss_ppm, at_ms)
