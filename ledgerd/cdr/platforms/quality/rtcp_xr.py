"""Adapter for the VoIP metrics block of RTCP XR (RFC 3611, 4.7), or RTCP's usual reports, as a JSON object.

RTCP does not identify calls, so the sender adds ``call-id``, and ``observer`` or ``tag`` for the reporting side. Values
have the names and units of the RFC. Alternatively, ``block`` contains the whole block in hex or base64:
docs/connect/voice-metrics.md.
"""

import struct
from collections.abc import Mapping
from typing import Any, Final

from ledger.cdr import AudioBand, Levels, MosKind, Observer, QualityMethod
from ledger.errors import FieldError
from ledger.models.mos_scales import mos_of_r
from ledgerd.cdr.platforms.base import U32_MAX, Adapter, DocumentKind
from ledgerd.cdr.platforms.fields import Fields, check_options, decode_fields
from ledgerd.cdr.platforms.parsed_calls import (
    UNSTAGED,
    PartRole,
    ReportStage,
    SourceCall,
    SourcePart,
    SourceQuality,
    SourceQualityReading,
    has_mos_or_inputs,
)
from ledgerd.cdr.platforms.quality.rtcp_reports import (
    CUMULATIVE_BITS,
    decode_packet,
    jitter_us_of,
    read_reports,
    signed_packets_lost,
)

NAME: Final = "rtcp-xr"

UNAVAILABLE: Final = 127
"""The value that means "unavailable" for levels, echo return loss, R factor and MOS."""

U8_MAX: Final = 255
U16_MAX: Final = 65_535

BLOCK: Final = struct.Struct(">BBHIBBBBHHHHbbBBBBBBBBHHH")
"""The binary format of the whole block, big-endian. Fields 1 and 21, counted from 0, are reserved octets."""
BLOCK_TYPE: Final = 7
BLOCK_WORDS: Final = 8
"""The value of the block's length field: the number of 32-bit words after the first."""

_RATES: Final = ("loss_rate", "discard_rate", "burst_density", "gap_density")
_SPANS: Final = ("burst_duration", "gap_duration", "round_trip_delay", "end_system_delay")
_LEVELS: Final = ("signal_level", "noise_level")
_SCORES: Final = ("rerl", "gmin", "r_factor", "ext_r_factor", "mos_lq", "mos_cq", "rx_config")
_BUFFERS: Final = ("jb_nominal", "jb_maximum", "jb_abs_max")

BOUNDS: Final[Mapping[str, tuple[int, int]]] = (
    dict.fromkeys(_RATES, (0, U8_MAX))
    | dict.fromkeys(_SPANS, (0, U16_MAX))
    | dict.fromkeys(_LEVELS, (-128, UNAVAILABLE))
    | dict.fromkeys(_SCORES, (0, U8_MAX))
    | dict.fromkeys(_BUFFERS, (0, U16_MAX))
)
"""The smallest and greatest value of each field, in the order of the block."""

_OBSERVERS: Final = {"caller": Observer.CALLER, "callee": Observer.CALLEE, "": Observer.UNKNOWN}
_MEANS: Final = frozenset({"mos_lq", "mos_cq"})


def make_rtcp_xr(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for RTCP reports. Raises ConfigError if any option is set."""
    check_options(NAME, options)
    return Adapter(NAME, DocumentKind.RTCP_XR, read_metrics, has_calls=False, is_sent_by_devices=True)


def read_metrics(document: bytes) -> SourcePart:
    """Parse a quality report. ``call-id`` is required. Raises FieldError naming the field."""
    fields, raw = decode_fields(document)
    call_id = fields.identifier("call-id")
    tag = fields.text("tag")
    side = fields.text("observer").lower()
    if side not in _OBSERVERS:
        fields.note_left_out("observer", "caller or callee")
    metrics = _block_values(fields)
    observer = _OBSERVERS.get(side, Observer.UNKNOWN)
    stage = ReportStage(packets=fields.optional_number("packets_expected", U32_MAX, least=1) or 0)
    call = None
    if tag:
        # If the side is unknown, the sender counts as the caller until the report is merged with its call, by its tag.
        observer = observer or Observer.CALLER
        tags = (tag, "") if observer is Observer.CALLER else ("", tag)
        call = SourceCall(platform=NAME, call_id=call_id, raw=raw, from_tag=tags[0], to_tag=tags[1])
    quality = make_quality(
        observer,
        samples=fields.optional_number("samples", U32_MAX, least=1) or 1,
        mos_cq_milli=mos_milli(metrics["mos_cq"]),
        mos_lq_milli=mos_milli(metrics["mos_lq"]),
        # The block's R factor includes the delay, so it belongs to the conversational MOS.
        r_cq_milli=r_milli(metrics["r_factor"]),
        r_lq_milli=None,
        rtt_us=_delay_us(metrics["round_trip_delay"]),
        jitter_us=_jitter_us(fields),
        loss_ppm=_loss_ppm(fields, stage.packets, metrics["loss_rate"]),
        stage=stage,
        reporter=_stream_of(fields) if observer is Observer.UNKNOWN else 0,
    )
    levels = make_signal_levels(
        signal_dbm0=signal_level_or_none(metrics["signal_level"]),
        noise_dbm0=signal_level_or_none(metrics["noise_level"]),
        rerl_db=signal_level_or_none(metrics["rerl"]),
        burst_density=metrics["burst_density"],
        gap_density=metrics["gap_density"],
        burst_ms=metrics["burst_duration"],
        gap_ms=metrics["gap_duration"],
        jitter_buffer_ms=metrics["jb_nominal"],
        jitter_buffer_max_ms=metrics["jb_maximum"],
        end_system_delay_ms=metrics["end_system_delay"] or None,
    )
    qualities = (quality,) if quality else _quality_by_reports(fields, observer, _delay_us(metrics["round_trip_delay"]))
    if not qualities and levels is None:
        expected = "a MOS or another supported metric, or sender and receiver reports from both sides"
        raise FieldError("the report contains no measurements", where="document", expected=expected)
    notes = tuple(fields.notes)
    join = ("call-id", call_id)
    return SourcePart(
        platform=NAME,
        join=join,
        role=PartRole.QUALITY,
        call=call,
        qualities=qualities,
        levels=levels,
        raw=raw,
        stage=stage,
        notes=notes,
    )


def _stream_of(fields: Fields) -> int:
    """Return the SSRC of the stream that a report's block describes; 0 without a block."""
    return int.from_bytes(decode_packet(fields.text("block"))[4:8])


def _quality_by_reports(fields: Fields, observer: Observer, rtt_us: int | None) -> tuple[SourceQuality, ...]:
    """Return the quality that each side heard, by its RTCP reports.

    rtt_us: the round trip that is used if the reports do not show it.
    """
    qualities = (
        make_quality(
            each.observer,
            samples=each.reports,
            rtt_us=each.rtt_us or rtt_us,
            jitter_us=each.jitter_us,
            loss_ppm=each.loss_ppm,
            stage=ReportStage(packets=each.packets),
            reporter=each.sender if each.observer is Observer.UNKNOWN else 0,
        )
        for each in read_reports(fields, observer)
    )
    return tuple(quality for quality in qualities if quality is not None)


def make_quality(
    observer: Observer,
    *,
    samples: int | None,
    mos_cq_milli: int | None = None,
    mos_lq_milli: int | None = None,
    r_cq_milli: int | None = None,
    r_lq_milli: int | None = None,
    rtt_us: int | None,
    jitter_us: int | None,
    loss_ppm: int | None,
    one_way_us: int | None = None,
    band: AudioBand = AudioBand.NARROWBAND,
    stage: ReportStage = UNSTAGED,
    is_relayed: bool = False,
    reporter: int = 0,
) -> SourceQuality | None:
    """Return the quality measured by an endpoint: conversational if available, else listening quality.

    If a device reports only R factors, the MOS is calculated from them (G.107, Annex B). Returns None if there is no
    MOS and no R factor, and one of round trip, jitter and loss is missing.
    """
    if mos_cq_milli is None and mos_lq_milli is None:
        mos_cq_milli = mos_of_r(r_cq_milli, band) if r_cq_milli else None
        mos_lq_milli = mos_of_r(r_lq_milli, band) if r_lq_milli else None
    conversational = mos_cq_milli is not None
    mean_milli = mos_cq_milli if mos_cq_milli is not None else mos_lq_milli
    average = SourceQualityReading(mean_milli or 0, rtt_us, jitter_us, loss_ppm)
    if not has_mos_or_inputs(average):
        return None
    return SourceQuality(
        observer=observer,
        samples=samples,
        average=average,
        method=QualityMethod.RFC3611,
        band=band,
        kind=MosKind.CQ if conversational else MosKind.LQ,
        r_milli=r_cq_milli if conversational else r_lq_milli,
        one_way_us=one_way_us,
        stage=stage,
        is_relayed=is_relayed,
        reporter=reporter,
    )


def make_signal_levels(**known: int | None) -> Levels | None:
    """Return the signal levels, None if all are unknown."""
    return Levels(**known) if any(value is not None for value in known.values()) else None


def signal_level_or_none(value: int | None) -> int | None:
    """Return a signal level, None for 127, which means unavailable."""
    return None if value == UNAVAILABLE else value


def mos_milli(value: int | None) -> int | None:
    """Return a MOS, which RFC 3611 multiplies by ten, in thousandths; None for 127 and reserved values."""
    return value * 100 if value is not None and 10 <= value <= 50 else None


def r_milli(value: int | None) -> int | None:
    """Return an R factor in thousandths; None for 127 and reserved values."""
    return value * 1000 if value is not None and value <= 100 else None


def fraction_ppm(value: int) -> int:
    """Return a fraction of n/256 in parts per million, rounded half up."""
    return (value * 1_000_000 + 128) // 256


def decode_block(text: str) -> dict[str, int | None]:
    """Decode a complete block in hex or base64. Raises FieldError if it is invalid."""
    data = decode_packet(text)
    if len(data) != BLOCK.size:
        found = f"{len(data)} bytes" if data else "text that is neither hex nor base64"
        raise FieldError("invalid VoIP metrics block", where="block", expected=f"{BLOCK.size} bytes", actual=found)
    block_type, _, words, _ssrc, *values = BLOCK.unpack(data)
    if (block_type, words) != (BLOCK_TYPE, BLOCK_WORDS):
        expected = f"type {BLOCK_TYPE}, length {BLOCK_WORDS}"
        actual = f"type {block_type}, length {words}"
        raise FieldError("invalid VoIP metrics block", where="block", expected=expected, actual=actual)
    del values[-4]  # the reserved octet after rx_config
    return dict(zip(BOUNDS, values, strict=True))


def _block_values(fields: Fields) -> dict[str, int | None]:
    """Return all values of the block by name, None for unavailable ones."""
    block = fields.text("block")
    if not block:
        return {name: _block_value(fields, name, least, most) for name, (least, most) in BOUNDS.items()}
    for name in fields.names():
        if name in BOUNDS:
            fields.note_left_out(name, "either block or individual values, not both")
    return decode_block(block)


def _block_value(fields: Fields, name: str, least: int, most: int) -> int | None:
    """Return a value of the VoIP metrics block, None if it is missing.

    A MOS may also be written with a decimal point, ``4.1`` for 41, and a negative signal level as an unsigned octet,
    ``236`` for -20.
    """
    if name in _MEANS and "." in (fields.raw_text(name) or ""):
        return fields.optional_number(name, 50, least=10, places=1)
    if name in _LEVELS:
        level = fields.optional_number(name, U8_MAX, least=least)
        return level - 256 if level is not None and level > most else level
    return fields.optional_number(name, most, least=least)


def _delay_us(delay_ms: int | None) -> int | None:
    return delay_ms * 1000 if delay_ms else None


def _jitter_us(fields: Fields) -> int | None:
    """Return the jitter of an accompanying receiver report; the block itself has none."""
    jitter = fields.optional_number("interarrival_jitter", U32_MAX)
    clock_hz = fields.optional_number("clock_rate", 192_000, least=1000) or 8000
    if jitter is None:
        return None
    jitter_us = jitter_us_of(jitter, clock_hz)
    return jitter_us if jitter_us <= U32_MAX else None


def _loss_ppm(fields: Fields, expected: int, loss_rate: int | None) -> int | None:
    """Return the loss by the counts of an accompanying receiver report, else by the block's loss rate."""
    lost = fields.optional_number("packets_lost", (1 << CUMULATIVE_BITS) - 1, least=-(1 << (CUMULATIVE_BITS - 1)))
    if lost is not None and expected:
        lost = max(0, signed_packets_lost(lost))
        if lost <= expected:
            return (lost * 1_000_000 + expected // 2) // expected
        fields.note_left_out("packets_lost", f"at most {expected}")
    return None if loss_rate is None else fraction_ppm(loss_rate)
