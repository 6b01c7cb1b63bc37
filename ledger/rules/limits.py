"""Rules on what is possible in one call or stream: most packets and octets, longest delay, best MOS, most energy.

The other modules compare the figures of a record with each other. These rules compare each figure with what is possible
in a call of the same length.
"""

from collections.abc import Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Final

from ledger.cdr import (
    CallRecord,
    Energy,
    EnergyBoundary,
    EnergyMethod,
    Levels,
    Quality,
    Reading,
    StreamRecord,
)
from ledger.models.energy import SERVER_MW_MAX, metered_mj_max
from ledger.models.media_limits import PACKET_OCTETS_MAX, STREAM_OCTETS_PER_MS_MAX, count_streams, media_max
from ledger.rules import mos_limits
from ledger.rules.base import RuleContext, RuleModule, Violation
from ledger.rules.figure_formatting import format_milli, format_ms
from ledger.rules.mos_limits import NAME
from ledger.streaming_session import Stream

VIDEO_KBPS_MAX: Final = 1_000_000
"""Highest bitrate of a video: H.264 at level 6.2 in High profile (table A-1). H.265 and AV1 have 800,000."""
AUDIO_KBPS_MAX: Final = 18_000
"""Highest bitrate of sound: Dolby TrueHD. Of the codecs that a record can name, E-AC-3 has most, 6,144."""
SIDE_PX_MAX: Final = 16_888
"""Longest side of a picture: H.265 at level 6.2, if it is eight times as long as the other side (A.4.1)."""
PICTURES_PER_S_MAX: Final = 300
"""Highest frame rate: H.264 and H.265 at their highest levels."""

STREAM_RULES: Final[Mapping[str, str]] = MappingProxyType(
    {
        "stream-encoding": (
            "For streams, video is limited to 1,000,000 kbit/s, 16,888 pixels per side (also for "
            "screens) and 300 frames per second, and audio to 18,000 kbit/s."
        ),
        "stream-counts": (
            "For streams, frames, switches and stalls are each limited to 300 per second over the time "
            "from setup to end plus time_spare_ms."
        ),
        "stream-mos": "For streams, the MOS is at most 2.0 + 4 x played / (played + stalled).",
    }
)
"""Descriptions of the rules on streams, by name."""


def check_stream(stream: Stream, lasted_ms: int) -> Violation | None:
    """Check that the figures of a stream are possible for its length; ``lasted_ms`` includes a tolerance."""
    most = PICTURES_PER_S_MAX * lasted_ms // 1000
    for field, value in (
        ("frames", stream.frames),
        ("switches", stream.switches),
        ("stalls.count", None if stream.stalls is None else stream.stalls.count),
    ):
        if value is not None and value > most:
            return Violation(
                f"{NAME}/stream-counts",
                f"stream.{field}",
                value,
                f"<= {most}",
                (
                    f"{field} is {value}, but {lasted_ms} ms of video can contain at most {most} frames: "
                    "check for a counter that covers several sessions"
                ),
            )
    return _check_encoding(stream) or _check_stalled(stream)


def _encoding_limits(stream: Stream) -> Iterator[tuple[str, int, int]]:
    """Yield the path, value and limit of each figure about picture and sound."""
    yield "screen_width_px", stream.screen_width_px, SIDE_PX_MAX
    yield "screen_height_px", stream.screen_height_px, SIDE_PX_MAX
    yield "audio_kbps", stream.audio_kbps, AUDIO_KBPS_MAX
    for shown in stream.video:
        yield "video", shown.kbps, VIDEO_KBPS_MAX
        yield "video", shown.width_px, SIDE_PX_MAX
        yield "video", shown.height_px, SIDE_PX_MAX
        yield "video", shown.fps_milli, 1000 * PICTURES_PER_S_MAX


def _check_encoding(stream: Stream) -> Violation | None:
    for field, value, most in _encoding_limits(stream):
        if value > most:
            return Violation(
                f"{NAME}/stream-encoding",
                f"stream.{field}",
                value,
                f"<= {most}",
                f"{field} is {value}, which exceeds the maximum of {most}: check which unit was used",
            )
    return None


def _check_stalled(stream: Stream) -> Violation | None:
    quality = stream.quality
    stalls = stream.stalls
    if quality is None or stalls is None or not stalls.total_ms:
        return None
    most_milli = 2_000 + 4_000 * stream.played_ms // (stream.played_ms + stalls.total_ms)
    if quality.mos_milli <= most_milli:
        return None
    return Violation(
        f"{NAME}/stream-mos",
        "stream.quality.mos_milli",
        quality.mos_milli,
        f"<= {most_milli}",
        (
            f"The MOS is {format_milli(quality.mos_milli)}, but {stalls.total_ms} ms of stalls in "
            f"{stream.played_ms} ms of video allow at most {format_milli(most_milli)}: check that the stalls "
            "belong to this session"
        ),
    )


_METERED: Final = EnergyMethod.METERED
ECHO_LOSS_DB_MAX: Final = 126
"""Greatest value in a report: 127 stands for "not measured" (RFC 3611, section 4.7.4)."""


class _Rules:
    """The rules with the parameters of one chain."""

    def __init__(self, parameters: Mapping[str, int], _context: RuleContext) -> None:
        self.slack_ms = parameters["time_spare_ms"]
        self.delay_ms_max = parameters["delay_ms_max"]
        self.server_mw_max = parameters["server_mw_max"]
        self.mos_limits = mos_limits.MosLimits(parameters)

    def check(self, records: Iterable[CallRecord]) -> Violation | None:
        for record in records:
            # Below 0 on a chain without the rules that put the times in order.
            duration_ms = max(0, record.end_ms - record.setup_ms)
            lasted_ms = duration_ms + self.slack_ms
            stream = record.stream if isinstance(record, StreamRecord) else None
            violation = _check_media(record, duration_ms, is_stream=stream is not None)
            if violation is None and record.quality is not None:
                most_ms = min(self.delay_ms_max, lasted_ms)
                violation = _check_delays(record.quality, most_ms) or self.mos_limits.check(record.quality)
            if violation is None and record.levels is not None:
                violation = _check_levels(record.levels, self.delay_ms_max)
            if violation is None and record.energy is not None:
                violation = _check_energy(record, record.energy, lasted_ms, self.server_mw_max)
            if violation is None and stream is not None:
                violation = check_stream(stream, lasted_ms)
            if violation is not None:
                return violation
        return None


def _check_media(record: CallRecord, duration_ms: int, is_stream: bool) -> Violation | None:
    sent = record.packets_sent
    received = record.packets_received
    expected = 0 if record.quality is None else record.quality.packets_expected
    octets_sent = record.octets_sent
    octets_received = record.octets_received
    streams_sent, streams_received = count_streams(record)
    most_packets_sent, most_sent = media_max(record.codec, duration_ms, streams_sent)
    most_packets_received = most_packets_sent
    most_received = most_sent
    if streams_received != streams_sent:
        most_packets_received, most_received = media_max(record.codec, duration_ms, streams_received)
    most_expected = max(most_packets_sent, most_packets_received)
    if sent > most_packets_sent:
        return _packets_violation("packets_sent", sent, most_packets_sent, duration_ms)
    if received > most_packets_received:
        return _packets_violation("packets_received", received, most_packets_received, duration_ms)
    if expected > most_expected:
        return _packets_violation("quality.packets_expected", expected, most_expected, duration_ms)
    if is_stream:
        most_sent = most_received = STREAM_OCTETS_PER_MS_MAX * (duration_ms + 1000)
    else:
        if sent and PACKET_OCTETS_MAX * sent < most_sent:
            most_sent = PACKET_OCTETS_MAX * sent
        if received and PACKET_OCTETS_MAX * received < most_received:
            most_received = PACKET_OCTETS_MAX * received
    if octets_sent > most_sent:
        return _octets_violation("octets_sent", octets_sent, most_sent)
    if octets_received > most_received:
        return _octets_violation("octets_received", octets_received, most_received)
    return None


def _packets_violation(field: str, packets: int, most: int, duration_ms: int) -> Violation:
    return Violation(
        f"{NAME}/packets",
        field,
        packets,
        f"<= {most}",
        (
            f"{packets} packets were counted in one direction, but this codec can send at most {most} in "
            f"{duration_ms} ms: check for counters from another call, or from several streams"
        ),
    )


def _octets_violation(field: str, octets: int, most: int) -> Violation:
    return Violation(
        f"{NAME}/octets",
        field,
        octets,
        f"<= {most}",
        (
            f"{octets} octets were counted in one direction, but the codec and packet count allow at most {most}: "
            "check the codec, and whether bits were counted as octets"
        ),
    )


def _check_delays(quality: Quality, most_ms: int) -> Violation | None:
    most_us = 1000 * most_ms
    if quality.one_way_us is not None and quality.one_way_us > most_us:
        return _delay_violation("one_way_us", quality.one_way_us, most_us)
    return (
        _check_reading_delays("mean", quality.mean, most_us)
        or _check_reading_delays("worst", quality.worst, most_us)
        or _check_reading_delays("best", quality.best, most_us)
    )


def _check_reading_delays(name: str, reading: Reading | None, most_us: int) -> Violation | None:
    if reading is None:
        return None
    if reading.rtt_us > most_us:
        return _delay_violation(f"{name}.rtt_us", reading.rtt_us, most_us)
    if reading.jitter_us > most_us:
        return _delay_violation(f"{name}.jitter_us", reading.jitter_us, most_us)
    return None


def _delay_violation(field: str, delay_us: int, most_us: int) -> Violation:
    return Violation(
        f"{NAME}/delay",
        f"quality.{field}",
        delay_us,
        f"<= {most_us}",
        (
            f"The delay of {format_ms(delay_us)} exceeds the maximum of {format_ms(most_us)} for this call: "
            "check the unit, and whether a clock was adjusted during the call"
        ),
    )


def _check_levels(levels: Levels, delay_ms_max: int) -> Violation | None:
    for field, value, most in (
        ("rerl_db", levels.rerl_db, ECHO_LOSS_DB_MAX),
        ("jitter_buffer_ms", levels.jitter_buffer_ms, delay_ms_max),
        ("jitter_buffer_max_ms", levels.jitter_buffer_max_ms, delay_ms_max),
        ("end_system_delay_ms", levels.end_system_delay_ms, delay_ms_max),
    ):
        if value is not None and value > most:
            return Violation(
                f"{NAME}/levels",
                f"levels.{field}",
                value,
                f"<= {most}",
                (
                    f"{field} is {value}, which exceeds the maximum of {most}: check the unit, and send null "
                    "for an unknown value"
                ),
            )
    return None


def _check_energy(record: CallRecord, energy: Energy, lasted_ms: int, server_mw_max: int) -> Violation | None:
    if energy.method == _METERED:
        most_mj = metered_mj_max(energy.boundary, record.octets_sent + record.octets_received, lasted_ms)
        if energy.network_mj > most_mj:
            boundary = EnergyBoundary(energy.boundary).name.lower()
            return Violation(
                f"{NAME}/network",
                "energy.network_mj",
                energy.network_mj,
                f"<= {most_mj}",
                (
                    f"The network used {energy.network_mj} mJ, but boundary {boundary} allows at "
                    f"most {most_mj} mJ for a call of this duration and data volume: check whether the power of "
                    "several lines was counted"
                ),
            )
    most_mj = server_mw_max * lasted_ms // 1000
    if energy.server_mj > most_mj:
        return Violation(
            f"{NAME}/server",
            "energy.server_mj",
            energy.server_mj,
            f"<= {most_mj}",
            (
                f"The servers used {energy.server_mj} mJ, but an entire server would use at most {most_mj} mJ in "
                "a call of this duration: check the unit, and that the power was divided by the number of "
                "concurrent calls"
            ),
        )
    return None


MODULE: Final = RuleModule(
    name=NAME,
    version=1,
    reads=(
        *("setup_ms", "end_ms", "codec", "packets_sent", "packets_received", "octets_sent", "octets_received"),
        *("quality", "levels", "energy", "stream"),
    ),
    tables=("codecs-1", "g107-idd-2015", "network-1"),
    defaults=MappingProxyType(
        {
            "time_spare_ms": 1_000,
            "delay_ms_max": 10_000,
            "mos_spare_milli": 100,
            "freeswitch_spare_milli": 200,
            "mean_spare_milli": 400,
            "server_mw_max": SERVER_MW_MAX,
        }
    ),
    rules=MappingProxyType(
        {
            "packets": (
                "Packets sent, received and expected are each at most twice the number that the codec "
                "sends from setup to end, or 10 per millisecond if it has no fixed packet time. In a "
                "conference, this limit applies to each stream, up to a total of 10 per millisecond."
            ),
            "octets": (
                "Octets in each direction are at most that packet limit times the codec's largest packet "
                "size (see below), and at most 1,500 per packet counted. For streams, the limit is 10 "
                "Gbit/s."
            ),
            "delay": (
                "One-way delay, round trips and jitter are at most delay_ms_max, and at most the time from setup to "
                "end plus time_spare_ms."
            ),
            "mos": (
                "The MOS is at most the best value possible with the reported loss and delay (see "
                "below), plus mos_spare_milli (freeswitch_spare_milli for freeswitch)."
            ),
            "r-factor": "For rfc3611 and measured, the same limit applies to the MOS derived from R.",
            "mean": (
                "For rtpengine_10 and rtpengine_13 (except in fullband), if the worst MOS is above 1.0, "
                "the mean MOS is at most the formula's result for the mean inputs (ignoring loss for "
                "rtpengine_13), plus mean_spare_milli."
            ),
            "simplified": (
                "For simplified, each MOS, including the MOS derived from R, is within mos_spare_milli "
                "of the formula's result for the reported latency, jitter and loss."
            ),
            "levels": (
                "Echo return loss is at most 126 dB. Jitter buffer and end system delays are at most delay_ms_max."
            ),
            "network": (
                "Metered network energy is at most twice the highest published figures for its boundary (see below)."
            ),
            "server": "Server energy is at most server_mw_max times the time from setup to end plus time_spare_ms.",
            **STREAM_RULES,
        }
    ),
    compile_check=lambda parameters, context: _Rules(parameters, context).check,
    since=3,
)
"""These rules as a module that a chain can use."""
