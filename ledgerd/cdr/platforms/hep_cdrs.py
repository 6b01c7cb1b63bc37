"""Writes and reads the CDRs of calls that are reconstructed from SIP traffic (HEP and packet captures).

They have the fields of Kamailio's CDRs, and figures for the audio in each direction, such as ``expected=500;lost=2``.
``rtp_a`` is what the caller heard by a capture, and ``rtp_b`` what the callee heard. ``rtcp_a`` and ``rtcp_b`` are the
same by RTCP reports, and ``rtcp`` is for reports whose side is unknown. The field ``uncertain`` lists the reasons why a
CDR may be wrong. If the audio ended long before the BYE, ``audio_end_time`` and ``bye_time`` have both times.

Source: docs/connect/hep.md.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ledger.cdr import Observer
from ledger.errors import FieldError
from ledger.models.quality_rating import PPM
from ledger.models.rounding import divide_half_up
from ledgerd.cdr.platforms.added_fields import CALLER_POST_DIAL_FIELD
from ledgerd.cdr.platforms.base import U32_MAX, Adapter, DocumentKind
from ledgerd.cdr.platforms.fields import Fields, Values, check_options, parse_pairs
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.cdr.platforms.kamailio.cdr_fields import PROXY
from ledgerd.cdr.platforms.outgoing_attempts import ATTEMPT_FIELD
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.quality.heard_audio import Heard, RatedAudio, rate_audio
from ledgerd.cdr.platforms.quality.rtcp_reports import RtcpQuality, read_reports
from ledgerd.cdr.sip.calls import Call, Side
from ledgerd.cdr.sip.receptions import PACKET_MS
from ledgerd.cdr.sip.timeline import Span, total_ms

NAME: Final = "hep"
UNCERTAIN: Final = "uncertain record"
TIME_MS_MAX: Final = 1 << 53

_REPORTED_FIELDS: Final = {Observer.CALLER: "rtcp_a", Observer.CALLEE: "rtcp_b", Observer.UNKNOWN: "rtcp"}
_AUDIO_FIELDS: Final = {"rtp_a": Observer.CALLER, "rtp_b": Observer.CALLEE} | {
    name: observer for observer, name in _REPORTED_FIELDS.items()
}
_OBSERVERS: Final = {True: Observer.CALLER, False: Observer.CALLEE, None: Observer.UNKNOWN}

_decode = msgspec.json.Decoder(dict[str, Any]).decode
_encode = msgspec.json.Encoder().encode
_read_cdr = KamailioAdapter().read_call


def make_hep(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for mirrored SIP traffic. Raises ConfigError if any option is set."""
    check_options(NAME, options)
    return Adapter(NAME, DocumentKind.HEP, read_call)


def read_call(document: bytes) -> SourceCall:
    """Parse a CDR into a call. Raises EncodingError or FieldError like Kamailio's adapter."""
    call = _read_cdr(document)
    notes = list(call.notes)
    qualities = call.qualities
    if (b'"rtcp' in document or b'"rtp_' in document) and (rated := rate_call(call)) is not None:
        notes += rated.notes
        qualities += rated.qualities
    if b'"uncertain"' in document:
        notes += _describe_doubts(Values(_decode(call.raw), notes), call.answer_ms)
    # A mirrored call without a BYE already ends at its last sign of life.
    return replace(call, platform=NAME, qualities=qualities, notes=tuple(notes), question="")


def rate_call(call: SourceCall) -> RatedAudio | None:
    """Return the rating of a call from the figures in its CDR; None if there are too few."""
    values = Values(_decode(call.raw), [])
    talk_ms = call.end_ms - call.answer_ms if call.answer_ms else 0
    texts = [(observer, values.text(name)) for name, observer in _AUDIO_FIELDS.items()]
    directions = [_parse_figures(observer, text, talk_ms) for observer, text in texts if text]
    return rate_audio(directions, values.text("codec_a") or call.codec, talk_ms) if directions else None


def _describe_doubts(values: Values, answer_ms: int) -> list[str]:
    doubts = values.text("uncertain")
    times = [values.optional_number(name, TIME_MS_MAX, places=3, unit="s") for name in ("audio_end_time", "bye_time")]
    if doubts and times[0] and times[1]:
        audio_s, bye_s = (divide_half_up(max((time_ms or 0) - answer_ms, 0), 1000) for time_ms in times)
        doubts += f" (the audio ended after {audio_s:,} s, and the BYE came after {bye_s:,} s)"
    return [f"{UNCERTAIN}: {doubts}"] if doubts else []


def make_cdr(call: Call, measured: Mapping[str, str] | None = None) -> bytes:
    """Return the CDR of a call. measured: the fields about the audio in a capture."""
    return _encode_fields(_fields_of(call, measured))


def make_attempt_cdrs(call: Call) -> list[bytes]:
    """Return a CDR for each of ``call.failed_attempts``. It has the identity of the call, and no incoming side."""
    cdrs = []
    for position, attempt in enumerate(call.failed_attempts, 1):
        values = _fields_of(replace(attempt, call_id=call.call_id, from_tag=call.from_tag, cseq=call.cseq))
        cdrs.append(_encode_fields(values | {ATTEMPT_FIELD: str(position), "src_ip": "", "src_port": ""}))
    return cdrs


def _encode_fields(values: Mapping[str, str]) -> bytes:
    return _encode({name: value for name, value in values.items() if value or name == "bye_from"})


def _fields_of(call: Call, measured: Mapping[str, str] | None = None) -> dict[str, str]:
    # Programs older than RFC 3261 send no tag, but a record needs one.
    from_tag = call.from_tag or "-"
    shown = [("From", f"<{call.shown}>")] if call.shown and call.shown != call.caller else []
    bye_from = {Side.CALLER: from_tag, Side.CALLEE: call.to_tag or "?", Side.NETWORK: PROXY, Side.UNKNOWN: ""}
    values = {
        "call_id": call.call_id,
        "from_tag": from_tag,
        "to_tag": call.to_tag,
        "cseq": str(call.cseq),
        "from": call.caller,
        "to": call.callee,
        "ruri": call.request_uri,
        "src_ip": call.source.host(),
        "dst_ip": call.destination.host(),
        "dialled": call.dialled,
        "src_port": str(call.source.port or ""),
        "dst_port": str(call.destination.port or ""),
        "pdd_ms": "" if call.post_dial_ms is None else str(call.post_dial_ms),
        "setup_time": _format_seconds(call.setup_ms),
        "start_time": _format_seconds(call.answer_ms or call.setup_ms),
        "end_time": _format_seconds(call.end_ms if call.answer_ms else call.setup_ms),
        "final_time": "" if call.answer_ms else _format_seconds(call.end_ms),
        "sip_code": str(call.sip_code),
        "sip_reason": call.sip_reason,
        "reason": call.reason,
        "bye_from": bye_from[call.ended_by],
        "headers": "".join(f"{name}: {value}\n" for name, value in (*shown, *call.headers)),
        "uncertain": ",".join(call.doubts),
    }
    if call.failed_attempts and call.post_dial_ms is not None:
        values[CALLER_POST_DIAL_FIELD] = str(max(call.progress_ms - call.setup_ms, call.post_dial_ms))
    if call.answer_ms:
        codec = call.chosen_codec or (call.caller_audio[0].codec if call.caller_audio else "")
        values |= {"codec_a": codec, "codec_b": call.chosen_codec}
        if call.silence is not None:
            values |= dict(zip(("audio_end_time", "bye_time"), map(_format_seconds, call.silence), strict=True))
        if call.reports or call.receptions:
            # Of several figures for one side, the last one remains.
            for heard in sorted(_reported_audio(call, codec), key=lambda heard: heard.missing_ppm):
                values[_REPORTED_FIELDS[heard.observer]] = format_figures(heard)
        values |= measured or {}
    return values


def _reported_audio(call: Call, codec: str) -> Iterator[Heard]:
    """Yield what each side of each leg heard: loss and dead air by all RTCP reports, jitter and delay by a sample."""
    sampled = {figures.observer: figures for figures in _read_sample(call, codec)}
    rtt_us = next((figures.rtt_us or 0 for figures in sampled.values()), 0)
    reports = max(call.report_count // 2, 1)
    followed = {_OBSERVERS[reception.is_caller] for reception in call.receptions}
    for reception in call.receptions:
        observer = _OBSERVERS[reception.is_caller]
        figures = sampled.get(observer)
        jitter_us = figures.jitter_us if figures else 0
        heard = Heard(observer, reception.expected, reception.lost, jitter_us=jitter_us, rtt_us=rtt_us, reports=reports)
        yield with_dead_air(heard, reception.dead_air, call.setup_ms)
    for observer in sampled.keys() - followed:
        figures = sampled[observer]
        expected = figures.packets or max((call.end_ms - call.answer_ms) // PACKET_MS, 1)
        lost = divide_half_up(expected * figures.loss_ppm, PPM)
        yield Heard(observer, expected, lost, jitter_us=figures.jitter_us, rtt_us=rtt_us, reports=reports)


def _read_sample(call: Call, codec: str) -> list[RtcpQuality]:
    fields: dict[str, object] = {"reports": [packet.hex() for packet in call.reports], "caller_ssrc": call.caller_ssrc}
    clock_hz = codec.rpartition("/")[2]
    if clock_hz.isdigit():
        fields["clock_rate"] = clock_hz
    try:
        qualities = read_reports(Fields(fields), Observer.BOTH)
    except FieldError:
        return []
    return [each._replace(observer=Observer.UNKNOWN) if each.observer is Observer.BOTH else each for each in qualities]


def _format_seconds(time_ms: int) -> str:
    return f"{time_ms // 1000}.{time_ms % 1000:03d}"


def with_dead_air(heard: Heard, spans: Sequence[Span], setup_ms: int) -> Heard:
    """Return the figures of one direction with those of its dead air."""
    if not spans:
        return heard
    longest = max(spans, key=lambda span: span[1] - span[0])
    return heard._replace(dead_ms=total_ms(spans), dead_at_ms=max(longest[0] - setup_ms, 0), outages=len(spans))


def format_figures(heard: Heard) -> str:
    """Return the figures of one direction as the text of a CDR field. Zeros are left out."""
    return ";".join(f"{name}={value}" for name, value in zip(Heard._fields[1:], heard[1:], strict=True) if value)


def _parse_figures(observer: Observer, text: str, talk_ms: int) -> Heard:
    figures = Values(parse_pairs(text), [])
    heard = Heard(observer, *(figures.optional_number(name, U32_MAX) or 0 for name in Heard._fields[1:]))
    if (loss_ppm := figures.optional_number("loss_ppm", PPM)) is not None:
        # CDRs in a spool may have this form.
        expected = figures.optional_number("packets", U32_MAX) or talk_ms // PACKET_MS
        return heard._replace(expected=expected, lost=divide_half_up(expected * loss_ppm, PPM))
    return heard._replace(lost=min(heard.lost, heard.expected))
