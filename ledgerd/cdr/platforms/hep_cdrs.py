"""Writes and reads the CDRs of calls that are reconstructed from SIP traffic (HEP and packet captures).

They have the fields of Kamailio's CDRs, and the quality by RTCP reports: ``rtcp_a`` is what the caller heard,
``rtcp_b`` what the callee heard, and ``rtcp`` both together. Such a field contains ``reports=12;packets=3000;...``.
``rtp_a`` and ``rtp_b`` have figures that were measured in a capture: ``expected=500;lost=2;...``.
The field ``uncertain`` lists the reasons why a CDR may be wrong.

Source: docs/connect/hep.md.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ledger.cdr import Observer, QualityMethod
from ledger.errors import FieldError
from ledger.models.delay import total_us
from ledger.models.quality_rating import Network, delay_budget
from ledger.models.rounding import divide_half_up
from ledger.rules.mos_method_rules import EMODELS
from ledgerd.cdr.platforms.base import U32_MAX, Adapter, DocumentKind
from ledgerd.cdr.platforms.codec_names import find_codecs
from ledgerd.cdr.platforms.fields import Fields, Values, check_options, parse_pairs
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.cdr.platforms.kamailio.cdr_fields import PROXY
from ledgerd.cdr.platforms.parsed_calls import ReportStage, SourceCall, SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.quality.rtcp_reports import RtcpQuality, read_reports
from ledgerd.cdr.platforms.quality.rtcp_xr import make_quality
from ledgerd.sip.calls import Call, Side

NAME: Final = "hep"
PPM: Final = 1_000_000
NO_ROUND_TRIP: Final = "the round-trip time is unknown without RTCP: the MOS assumes no network delay"

FIELDS_BY_OBSERVER: Final[Mapping[Observer, str]] = {
    Observer.CALLER: "rtcp_a",
    Observer.CALLEE: "rtcp_b",
    Observer.BOTH: "rtcp",
}

_decode = msgspec.json.Decoder(dict[str, Any]).decode
_encode = msgspec.json.Encoder().encode
_read_cdr = KamailioAdapter().read_document


def make_hep(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for mirrored SIP traffic. Raises ConfigError if any option is set."""
    check_options(NAME, options)
    return Adapter(NAME, DocumentKind.HEP, read_call)


def read_call(document: bytes) -> SourceCall:
    """Parse a CDR into a call. Raises EncodingError or FieldError like Kamailio's adapter."""
    call = _read_cdr(document)
    notes = list(call.notes)
    qualities = list(call.qualities)
    if b'"rtcp' in document:
        values = Values(_decode(call.raw), notes)
        found = (_quality(observer, values.text(name)) for observer, name in FIELDS_BY_OBSERVER.items())
        qualities += [quality for quality in found if quality is not None]
    if b'"rtp_' in document:
        qualities += _measured_qualities(Values(_decode(call.raw), notes), call.codec)
    if b'"uncertain"' in document and (doubts := Values(_decode(call.raw), notes).text("uncertain")):
        notes.append(f"uncertain record: {doubts}")
    return replace(call, platform=NAME, qualities=tuple(qualities), notes=tuple(notes))


def make_cdr(call: Call, qualities: Sequence[RtcpQuality] = ()) -> bytes:
    """Return the CDR of a call. qualities: measured figures, which replace those of the call's RTCP reports."""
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
    if call.answer_ms:
        offered, chosen = (audio[0].codec if audio else "" for audio in (call.caller_audio, call.callee_audio))
        values |= {"codec_a": chosen or offered, "codec_b": chosen}
        for figures in qualities or _reported_qualities(call, chosen or offered):
            values[FIELDS_BY_OBSERVER[figures.observer]] = format_quality(figures)
    return _encode({name: value for name, value in values.items() if value or name == "bye_from"})


def _reported_qualities(call: Call, codec: str) -> list[RtcpQuality]:
    """Return the quality that each side heard, by a call's RTCP reports."""
    if not call.reports:
        return []
    fields: dict[str, object] = {"reports": [packet.hex() for packet in call.reports], "caller_ssrc": call.caller_ssrc}
    clock_hz = codec.rpartition("/")[2]
    if clock_hz.isdigit():
        fields["clock_rate"] = clock_hz
    try:
        qualities = read_reports(Fields(fields), Observer.BOTH)
    except FieldError:
        return []
    return [
        figures._replace(reports=max(figures.reports * call.report_count // len(call.reports), 1))
        for figures in qualities
    ]


def _format_seconds(time_ms: int) -> str:
    return f"{time_ms // 1000}.{time_ms % 1000:03d}"


def format_quality(figures: RtcpQuality) -> str:
    """Return the quality that one side heard as the text of a CDR field, ``reports=12;packets=3000;...``."""
    return ";".join(
        f"{name}={value}" for name, value in figures._asdict().items() if name != "observer" and value is not None
    )


def _quality(observer: Observer, text: str) -> SourceQuality | None:
    if not text:
        return None
    figures = Values(parse_pairs(text), [])
    return make_quality(
        observer,
        samples=figures.optional_number("reports", U32_MAX, least=1),
        rtt_us=figures.optional_number("rtt_us", U32_MAX),
        jitter_us=figures.optional_number("jitter_us", U32_MAX),
        loss_ppm=figures.optional_number("loss_ppm", PPM),
        stage=ReportStage(packets=figures.optional_number("packets", U32_MAX) or 0),
    )


def _measured_qualities(values: Values, codec: str) -> list[SourceQuality]:
    """Return what the caller and the callee heard, by the fields ``rtp_a`` and ``rtp_b``, to be rated later."""
    qualities, codecs = [], find_codecs(codec)
    is_ratable = any(row.row in model.impairments for row in codecs for model in EMODELS)
    for observer, name in ((Observer.CALLER, "rtp_a"), (Observer.CALLEE, "rtp_b")):
        figures = Values(parse_pairs(values.text(name)), values.notes)
        expected, lost, events, jitter_us, rtt_us = (
            figures.optional_number(key, U32_MAX) or 0
            for key in ("expected", "lost", "loss_events", "jitter_us", "rtt_us")
        )
        if lost >= expected:
            continue
        loss_ppm = divide_half_up(PPM * lost, expected)
        quality = SourceQuality(
            observer,
            samples=1,
            average=SourceQualityReading(0, rtt_us or None, jitter_us, loss_ppm),
            method=QualityMethod.G107 if is_ratable else QualityMethod.SIMPLIFIED,
            one_way_us=total_us(delay_budget(codecs[0], Network(rtt_us, jitter_us, loss_ppm))) if codecs else None,
            packets_expected=expected,
            packets_lost=lost,
            loss_events=events,
        )
        qualities.append(quality)
        if not rtt_us and NO_ROUND_TRIP not in values.notes:
            values.notes.append(NO_ROUND_TRIP)
    return qualities
