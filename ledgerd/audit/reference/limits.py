"""Second, independent implementation of the audit: limits on the contents of a call.

Source: docs/spec/rules.md, "limits", with the names in its formulas.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from ledgerd.audit.reference.quality import (
    FREESWITCH,
    FULLBAND,
    NARROWBAND,
    ONE_WAY_US_MAX,
    RTPENGINE_10,
    RTPENGINE_13,
    SCALES,
    SIMPLIFIED,
    WIDEBAND,
    QualityTables,
    divide_rounded,
    idd_of,
    mos_by_rtpengine_10,
    mos_by_rtpengine_13,
    mos_by_simplified_formula,
    mos_of_r,
)
from ledgerd.audit.reference.wire import Refused

STREAM = 3
CONFERENCE = 4
CONVERSATIONAL = 2
METERED = 4
MESH = 1
MCU = 2
PAYLOADS = {41: 33, 42: 33, 44: 15, 62: 110, 72: 62, 80: 1_275, 81: 638, 82: 2_550, 83: 3_825, 84: 321}
"""Maximum payload of an RTP packet in octets, by row of the codec table, for codecs with a variable rate."""
LINES = {1: (1_500, 240), 2: (18_000, 23_400), 3: (18_000, 113_400), 4: (1_200, 360_000)}
"""Greatest published power of a line (L, in mW) and energy of an octet (E, in nJ), by ``energy.boundary``."""


def check_limits(call: Any, parameters: Mapping[str, int], tables: QualityTables) -> None:
    """Check that figures in a record, such as packets, delays and energy, are not impossibly high. Raises Refused.

    These are the rules of module ``limits``.
    """
    d = max(0, call.end_ms - call.setup_ms)
    s = d + parameters["time_spare_ms"]
    _check_packets(call, d, tables)
    if call.quality:
        _check_delays(call.quality, 1_000 * min(s, parameters["delay_ms_max"]))
        if call.quality.method == SIMPLIFIED:
            _check_simplified(call.quality, parameters["mos_spare_milli"])
        elif call.quality.method not in SCALES:
            _check_mos(call.quality, parameters, tables)
    if call.levels:
        _limit("levels", "levels.rerl_db", call.levels.rerl_db, 126)
        for name in ("jitter_buffer_ms", "jitter_buffer_max_ms", "end_system_delay_ms"):
            _limit("levels", f"levels.{name}", getattr(call.levels, name), parameters["delay_ms_max"])
    if call.energy:
        if call.energy.method == METERED:
            line_mw, nj = LINES[call.energy.boundary]
            octets = call.octets_sent + call.octets_received
            most = 2 * (1_000 * line_mw * s + nj * octets) // 10**6
            _limit("network", "energy.network_mj", call.energy.network_mj, most)
        _limit("server", "energy.server_mj", call.energy.server_mj, parameters["server_mw_max"] * s // 1_000)
    if call.version == STREAM:
        _check_stream(call.stream, s)


def _limit(rule: str, field: str, value: int | None, most: int) -> None:
    if value is not None and value > most:
        raise Refused(field, f"limits/{rule}")


def count_call_streams(call: Any) -> tuple[int, int]:
    """Return how many media streams a call sends at the same time, and how many it receives."""
    if call.version != CONFERENCE:
        return 1, 1
    others = max(1, call.conference.participants - 1)
    return others if call.conference.topology == MESH else 1, others if call.conference.topology != MCU else 1


def _check_packets(call: Any, d: int, tables: QualityTables) -> None:
    codec = tables.codecs.get(call.codec)
    longest = 1_500 if codec is None else codec.payload_octets or PAYLOADS.get(call.codec, 1_500)
    line = 10 * (d + 1_000)
    one = 2 * (-(-1_000 * d // codec.packet_us) + 2) if codec and codec.packet_us else line
    sent, received = (min(line, streams * one) for streams in count_call_streams(call))
    _limit("packets", "packets_sent", call.packets_sent, sent)
    _limit("packets", "packets_received", call.packets_received, received)
    if call.quality:
        _limit("packets", "quality.packets_expected", call.quality.packets_expected, max(sent, received))
    for side, n in (("sent", sent), ("received", received)):
        packets = getattr(call, f"packets_{side}")
        octets = getattr(call, f"octets_{side}")
        if call.version == STREAM:
            _limit("octets", f"octets_{side}", octets, 1_250_000 * (d + 1_000))
            continue
        _limit("octets", f"octets_{side}", octets, n * longest)
        if packets:
            _limit("octets", f"octets_{side}", octets, 1_500 * packets)


def _readings(quality: Any) -> Iterator[tuple[str, Any]]:
    for name in ("mean", "worst", "best"):
        if getattr(quality, name):
            yield name, getattr(quality, name)


def _check_delays(quality: Any, most_us: int) -> None:
    _limit("delay", "quality.one_way_us", quality.one_way_us, most_us)
    for name, reading in _readings(quality):
        _limit("delay", f"quality.{name}.rtt_us", reading.rtt_us, most_us)
        _limit("delay", f"quality.{name}.jitter_us", reading.jitter_us, most_us)


def _mos_ceiling(quality: Any) -> int:
    if quality.method in {RTPENGINE_10, RTPENGINE_13}:
        return 4_300 if quality.method == RTPENGINE_13 and quality.band != FULLBAND else 4_400
    return 4_500 if quality.method == FREESWITCH or quality.band == NARROWBAND else 5_000


def _mos_max(quality: Any, name: str, loss: int, delay_ms_max: int, idd_milli: Sequence[int]) -> int:
    reading = getattr(quality, name)
    top = _mos_ceiling(quality)
    lossy: int = 1_000 + (top - 1_000) * (10**6 - loss) // 10**6
    if quality.kind != CONVERSATIONAL or quality.method == FREESWITCH:
        return lossy
    if quality.method in {RTPENGINE_10, RTPENGINE_13}:
        latest = max(1, 1_000 * delay_ms_max)
        share: int = min(latest, max(reading.rtt_us, reading.jitter_us))
        return min(lossy, top - _mos_lost_by_delay(ONE_WAY_US_MAX, idd_milli) * share // latest)
    t = reading.rtt_us // 2 + reading.jitter_us
    if name == "mean":
        t = max(t, quality.one_way_us or 0)
    return min(lossy, top - _mos_lost_by_delay(min(ONE_WAY_US_MAX, t), idd_milli))


def _mos_lost_by_delay(one_way_us: int, idd_milli: Sequence[int]) -> int:
    best: int = mos_of_r(93_206)
    return best - mos_of_r(93_206 - idd_of(idd_milli, one_way_us))


def _check_mos(quality: Any, parameters: Mapping[str, int], tables: QualityTables) -> None:
    spare = parameters["freeswitch_spare_milli" if quality.method == FREESWITCH else "mos_spare_milli"]
    mean = quality.mean
    expected = quality.packets_expected
    rest = (parameters["delay_ms_max"], tables.idd_milli)
    counted = 10**6 * min(quality.packets_lost, expected) // expected if expected else 0
    for name, reading in _readings(quality):
        loss = max(mean.loss_ppm, counted) if name == "mean" else reading.loss_ppm
        _limit("mos", f"quality.{name}.mos_milli", reading.mos_milli, _mos_max(quality, name, loss, *rest) + spare)
    if quality.method not in {RTPENGINE_10, RTPENGINE_13, FREESWITCH} and quality.r_milli is not None:
        percent = {NARROWBAND: 100, WIDEBAND: 129}.get(quality.band, 148)
        most = _mos_max(quality, "mean", max(mean.loss_ppm, counted), *rest) + spare
        if mos_of_r(divide_rounded(100 * quality.r_milli, percent)) > most:
            raise Refused("quality.r_milli", "limits/r-factor")
    is_whole_formula = quality.method == RTPENGINE_10 or (quality.method == RTPENGINE_13 and quality.band != FULLBAND)
    if is_whole_formula and quality.worst and quality.worst.mos_milli > 1_000:
        lossless = mean._replace(loss_ppm=0)
        most = (
            mos_by_rtpengine_10(mean)
            if quality.method == RTPENGINE_10
            else mos_by_rtpengine_13(lossless, quality.band, tables.idd_milli)
        )
        _limit("mean", "quality.mean.mos_milli", mean.mos_milli, most + parameters["mean_spare_milli"])


def _check_simplified(quality: Any, spare: int) -> None:
    mean = quality.mean
    one_way_us = quality.one_way_us
    expected = quality.packets_expected
    loss = mean.loss_ppm or (10**6 * quality.packets_lost // expected if expected else 0)
    mean_mos = mos_by_simplified_formula(mean.rtt_us if one_way_us is None else one_way_us, mean.jitter_us, loss)
    figures = [("mean.mos_milli", mean.mos_milli, mean_mos)]
    if quality.r_milli is not None:
        figures.append(("r_milli", mos_of_r(quality.r_milli), mean_mos))
    for name, reading in list(_readings(quality))[1:]:
        latency = reading.rtt_us // (1 if one_way_us is None else 2)
        figures.append(
            (
                f"{name}.mos_milli",
                reading.mos_milli,
                mos_by_simplified_formula(latency, reading.jitter_us, reading.loss_ppm),
            )
        )
    for field, mos, expected_mos in figures:
        if abs(mos - expected_mos) > spare:
            raise Refused(f"quality.{field}", "limits/simplified")


def _check_stream(stream: Any, s: int) -> None:
    _limit("stream-counts", "stream.frames", stream.frames, 300 * s // 1_000)
    _limit("stream-counts", "stream.switches", stream.switches, 300 * s // 1_000)
    if stream.stalls:
        _limit("stream-counts", "stream.stalls.count", stream.stalls.count, 300 * s // 1_000)
    _limit("stream-encoding", "stream.screen_width_px", stream.screen_width_px, 16_888)
    _limit("stream-encoding", "stream.screen_height_px", stream.screen_height_px, 16_888)
    _limit("stream-encoding", "stream.audio_kbps", stream.audio_kbps, 18_000)
    for shown in stream.video:
        _limit("stream-encoding", "stream.video", shown.kbps, 10**6)
        _limit("stream-encoding", "stream.video", max(shown.width_px, shown.height_px), 16_888)
        _limit("stream-encoding", "stream.video", shown.fps_milli, 300_000)
    if stream.quality and stream.stalls and stream.stalls.total_ms:
        watched_ms = stream.played_ms + stream.stalls.total_ms
        most = 2_000 + 4_000 * stream.played_ms // watched_ms
        _limit("stream-mos", "stream.quality.mos_milli", stream.quality.mos_milli, most)
