"""Flags suspicious but possible values in a record.

A flag does not make a record invalid, and is not part of the protocol. It tells people where to look first when the
figures of two carriers differ. Everybody computes the same flags for a record.

Source: docs/spec/rules.md, "Flags".
"""

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from ledger.cdr import AudioBand, CallRecord, Levels, MosKind, Quality, QualityMethod, StreamRecord, talk_ms
from ledger.models import delay, emodel, rtpengine13_mos
from ledger.models.tables import CODECS
from ledger.rules.figure_formatting import format_decimal, format_milli, format_ms, format_percent
from ledger.util.time_units import MINUTE_MS

SECOND_MS: Final = 1_000

OVERLONG_MS: Final = 4 * 60 * MINUTE_MS
"""Four hours from setup to end: many switches end a call after that."""

RATABLE_MS: Final = 5_000
"""A shorter call has at most one RTCP report (RFC 3550: every 5 s), too few to rate it."""

RATABLE_PACKETS: Final = 250
"""RATABLE_MS in packets of 20 ms."""

SAMPLE_MS: Final = 30_000
"""A relay that averages reports should have at least one in this time; they are sent every 5 s."""

MEDIA_EXPECTED_MS: Final = 1_000
"""A call that lasted this long should have at least one packet."""

R_SLACK_MILLI: Final = 153
"""How much the MOS of a record may differ from the MOS of its R, in thousandths: 0.1 because MOS may be truncated to
tenths, and 0.053 because R may be a whole number.
"""

STREAM_EXPECTED_MS: Final = 60_000
"""Shorter sessions are not checked: much of the video that was loaded may not have been shown."""

US_PER_KM: Final = min(delay.US_PER_KM.values())
"""Microseconds that a signal needs for a kilometre, one way, on the fastest line over ground."""

DISTANCE_KM_MAX: Final = delay.KM_MAX

FLAGS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "code-against-answer": "The call was answered but its final response indicates failure, or vice versa.",
        "coarse-times": "All of the call's timestamps are whole seconds or whole minutes.",
        "overlong-call": "The call lasted more than 4 hours from setup to end.",
        "early-media": "The call was not answered, but had media.",
        "one-way-media": "The call was answered, but packets flowed in only one direction.",
        "talk-without-media": "The call has a known codec and at least one second of talk time, but no packets.",
        "octets-not-frames": (
            "The codec has a constant bit rate, but the octet count differs from the packet count times the frame size."
        ),
        "short-for-a-mos": "The MOS is based on less than 5 s of talk time, or on fewer than 250 expected packets.",
        "few-samples": "There is less than one report per 30 s of talk time (rtpengine_10 and rtpengine_13).",
        "jitter-above-buffer": "Jitter exceeds the jitter buffer's maximum delay, but no packets were discarded.",
        "faster-than-light": "The delay is less than 4 us per km of the known distance between the two sites.",
        "loss-beyond-formula": "Loss exceeds 15%, above which the rtpengine_13 MOS rises with more loss.",
        "mos-off-r": (
            "A narrowband MOS-CQ differs by more than 0.153 from the MOS derived from the reported R (rfc3611)."
        ),
        "noise-above-signal": "The noise level exceeds the signal level.",
        "octets-off-bitrate": (
            "A stream of at least one minute has less than half, or more than three times, the octets that "
            "its bit rates imply."
        ),
    }
)
"""The meaning of every flag, by name; names never change."""


class Flag(NamedTuple):
    """A suspicious value in a record: facts for programs, and a sentence for a billing analyst."""

    name: str
    """One of ``FLAGS``."""
    field: str
    """Path of the field to look at first."""
    value: int | str
    """The value in the record."""
    bound: int | str
    """A usual value, or its limit."""
    message: str
    """One sentence, no trailing full stop."""


def flags_of(record: CallRecord, *, distance_km: int | None = None) -> list[Flag]:
    """Return the flags of a record, in the order of ``FLAGS``.

    distance_km: between the two ends along the ground, 0 to ``DISTANCE_KM_MAX``, if the caller knows both sites;
    the record itself has no places. Never raises for a decoded record, even if it breaks rules.
    """
    if isinstance(record, StreamRecord):
        return list(_flags_of_stream(record))
    if _certainly_has_no_flag(record) and not distance_km:
        return []
    flags = [*_flags_of_times(record), *_flags_of_media(record)]
    quality = record.quality
    if quality is not None:
        flags += _flags_of_quality(record, quality)
        if distance_km:
            flags += _flags_of_distance(quality, distance_km)
        flags += _flags_of_method(quality)
    levels = record.levels
    if levels is not None:
        flags += _flags_of_levels(levels)
    return flags


def _certainly_has_no_flag(record: CallRecord) -> bool:
    """Return True if a record certainly has no flag, as most do, and False if it may have one.

    This is five times faster than the full check.
    """
    setup_ms = record.setup_ms
    answer_ms = record.answer_ms
    end_ms = record.end_ms
    sip_code = record.sip_code
    sent = record.packets_sent
    received = record.packets_received
    quality = record.quality
    if end_ms - setup_ms > OVERLONG_MS or not end_ms % SECOND_MS or record.levels is not None:
        return False
    if not answer_ms:
        is_silent = not (sent or received or record.octets_sent or record.octets_received)
        return is_silent and quality is None and sip_code >= 300
    if sip_code >= 300 or not (sent and received):
        return False
    codec = CODECS.get(record.codec)
    frame = codec.payload_octets if codec is not None else 0
    if frame and (record.octets_sent != sent * frame or record.octets_received != received * frame):
        return False
    talked_ms = end_ms - answer_ms
    return quality is None or (
        quality.method is _RTPENGINE_10
        and talked_ms >= RATABLE_MS
        and not quality.packets_expected
        and quality.samples >= talked_ms // SAMPLE_MS
    )


def _flags_of_times(record: CallRecord) -> Iterator[Flag]:
    setup_ms = record.setup_ms
    answer_ms = record.answer_ms
    end_ms = record.end_ms
    sip_code = record.sip_code
    if answer_ms and sip_code >= 300:
        yield Flag(
            "code-against-answer",
            "sip_code",
            sip_code,
            "200..299 for an answered call",
            (
                f"The call was answered, but its final response {sip_code} indicates failure: confirm "
                "that the call took place before charging for it"
            ),
        )
    elif not answer_ms and 200 <= sip_code < 300:
        yield Flag(
            "code-against-answer",
            "sip_code",
            sip_code,
            "300 or more for an unanswered call",
            (
                f"The call has no answer time, but its final response {sip_code} indicates success: check "
                "whether the answer time was lost"
            ),
        )
    if not (setup_ms % SECOND_MS or answer_ms % SECOND_MS or end_ms % SECOND_MS):
        is_minutes = not (setup_ms % MINUTE_MS or answer_ms % MINUTE_MS or end_ms % MINUTE_MS)
        step_ms, unit = (MINUTE_MS, "minute") if is_minutes else (SECOND_MS, "second")
        yield Flag(
            "coarse-times",
            "end_ms",
            end_ms,
            f"times that are not all multiples of {step_ms} ms",
            (
                f"All times are whole {unit}s, so the {end_ms - setup_ms} ms from setup to end may be off by "
                f"up to a {unit}: check the platform's time format before comparing durations"
            ),
        )
    duration_ms = end_ms - setup_ms
    if duration_ms > OVERLONG_MS:
        yield Flag(
            "overlong-call",
            "end_ms",
            end_ms,
            f"<= {setup_ms + OVERLONG_MS}",
            (
                f"The call lasted {format_decimal(duration_ms, 3)} s, more than "
                f"{OVERLONG_MS // SECOND_MS} s: check whether the BYE was missed and the call was ended "
                "by a timer"
            ),
        )


def _flags_of_media(record: CallRecord) -> Iterator[Flag]:
    sent = record.packets_sent
    received = record.packets_received
    if not record.answer_ms:
        if sent or received or record.octets_sent or record.octets_received:
            field = "packets_sent" if sent or not received else "packets_received"
            yield Flag(
                "early-media",
                field,
                sent or received,
                0,
                (
                    f"The call was not answered, but {sent} packets were sent and {received} received: "
                    "check whether the media was anything other than ringback or announcements"
                ),
            )
    elif not sent and not received:
        talked_ms = talk_ms(record)
        if record.codec and talked_ms >= MEDIA_EXPECTED_MS:
            yield Flag(
                "talk-without-media",
                "packets_sent",
                0,
                "> 0",
                (
                    f"The call has a codec and {talked_ms} ms of talk time, but no packets in either "
                    "direction: check for false answer supervision, or for media that bypassed the platform"
                ),
            )
    elif not (sent and received):
        name = "received" if sent else "sent"
        yield Flag(
            "one-way-media",
            f"packets_{name}",
            0,
            "> 0",
            (
                f"{sent} packets were sent and {received} received, so one side heard nothing: check for a "
                "NAT or firewall, or for a call on hold"
            ),
        )
    codec = CODECS.get(record.codec)
    if codec is None or not (frame := codec.payload_octets):
        return
    if record.octets_sent != sent * frame or record.octets_received != received * frame:
        for name, packets, octets in (
            ("sent", sent, record.octets_sent),
            ("received", received, record.octets_received),
        ):
            # Many platforms count packets only.
            if octets and octets != packets * frame:
                yield Flag(
                    "octets-not-frames",
                    f"octets_{name}",
                    octets,
                    packets * frame,
                    (
                        f"{packets} packets {name} in {codec.name} should be {packets * frame} octets "
                        f"({frame} each), but {octets} were counted: check for headers included in the count, "
                        "a different packet time, or DTMF events"
                    ),
                )


def _flags_of_quality(record: CallRecord, quality: Quality) -> Iterator[Flag]:
    talked_ms = talk_ms(record)
    expected = quality.packets_expected
    if talked_ms < RATABLE_MS:
        yield Flag(
            "short-for-a-mos",
            "quality.mean.mos_milli",
            quality.mean.mos_milli,
            f"no MOS for less than {RATABLE_MS} ms of talk time",
            (
                f"MOS {format_milli(quality.mean.mos_milli)} is based on {talked_ms} ms of talk time, but a "
                f"reliable score needs at least {RATABLE_MS} ms: use longer calls to assess quality"
            ),
        )
    elif 0 < expected < RATABLE_PACKETS:
        yield Flag(
            "short-for-a-mos",
            "quality.packets_expected",
            expected,
            f">= {RATABLE_PACKETS}",
            (
                f"MOS {format_milli(quality.mean.mos_milli)} is based on {expected} packets, but a reliable score "
                f"needs at least {RATABLE_PACKETS}: use longer calls to assess quality"
            ),
        )
    if quality.method in _AVERAGES_REPORTS and quality.samples < (usual := talked_ms // SAMPLE_MS):
        yield Flag(
            "few-samples",
            "quality.samples",
            quality.samples,
            f">= {usual}",
            (
                f"The mean is based on {quality.samples} report{'s' * (quality.samples != 1)} in {talked_ms} "
                f"ms of talk time, but at least {usual} would be normal: check whether the endpoints send RTCP "
                "throughout the call"
            ),
        )
    levels = record.levels
    buffer_ms = (levels.jitter_buffer_max_ms or levels.jitter_buffer_ms) if levels is not None else None
    if buffer_ms and expected and not quality.packets_discarded:
        name = "mean"
        jitter_us = quality.mean.jitter_us
        if quality.worst is not None and quality.worst.jitter_us > jitter_us:
            name = "worst"
            jitter_us = quality.worst.jitter_us
        if jitter_us > 1000 * buffer_ms:
            yield Flag(
                "jitter-above-buffer",
                f"quality.{name}.jitter_us",
                jitter_us,
                f"<= {1000 * buffer_ms}",
                (
                    f"The {name} jitter of {format_ms(jitter_us)} exceeds the {buffer_ms} ms jitter buffer, "
                    "but no packets were discarded: check that these values belong to the same stream"
                ),
            )


_RTPENGINE_10: Final = QualityMethod.RTPENGINE_10
_AVERAGES_REPORTS: Final = frozenset({QualityMethod.RTPENGINE_10, QualityMethod.RTPENGINE_13})


def _flags_of_distance(quality: Quality, distance_km: int) -> Iterator[Flag]:
    least_us = US_PER_KM * distance_km
    for name in ("mean", "worst", "best"):
        reading = getattr(quality, name)
        # 0 is unknown.
        if reading is not None and 0 < reading.rtt_us < 2 * least_us:
            yield Flag(
                "faster-than-light",
                f"quality.{name}.rtt_us",
                reading.rtt_us,
                f">= {2 * least_us}",
                (
                    f"The {name} round trip is {format_ms(reading.rtt_us)}, but a distance of "
                    f"{distance_km} km requires at least {format_ms(2 * least_us)}: check the sites, and "
                    "whether the media was terminated at a closer location"
                ),
            )
            return
    one_way_us = quality.one_way_us
    if one_way_us is not None and 0 < one_way_us < least_us:
        yield Flag(
            "faster-than-light",
            "quality.one_way_us",
            one_way_us,
            f">= {least_us}",
            (
                f"The one-way delay is {format_ms(one_way_us)}, but a distance of {distance_km} km "
                f"requires at least {format_ms(least_us)}: check the sites, and whether the media was "
                "terminated at a closer location"
            ),
        )


def _flags_of_method(quality: Quality) -> Iterator[Flag]:
    if quality.method is QualityMethod.RTPENGINE_13 and quality.band is not AudioBand.FULLBAND:
        most_ppm = rtpengine13_mos.FALLING_LOSS_PPM_MAX
        for name in ("mean", "worst", "best"):
            reading = getattr(quality, name)
            if reading is not None and reading.loss_ppm > most_ppm:
                yield Flag(
                    "loss-beyond-formula",
                    f"quality.{name}.loss_ppm",
                    reading.loss_ppm,
                    f"<= {most_ppm}",
                    (
                        f"The {name} loss is {format_percent(reading.loss_ppm)}, and above "
                        f"{format_percent(most_ppm)} this formula gives a higher MOS for more loss: rely on "
                        f"the loss, not on the MOS of {format_milli(reading.mos_milli)}"
                    ),
                )
                break
    r_milli = quality.r_milli
    is_conversation = quality.kind is MosKind.CQ and quality.band is AudioBand.NARROWBAND
    if quality.method is QualityMethod.RFC3611 and is_conversation and r_milli is not None:
        usual_milli = emodel.mos_milli(r_milli)
        if abs(quality.mean.mos_milli - usual_milli) > R_SLACK_MILLI:
            yield Flag(
                "mos-off-r",
                "quality.mean.mos_milli",
                quality.mean.mos_milli,
                f"{usual_milli} +- {R_SLACK_MILLI}",
                (
                    f"The endpoint reports MOS {format_milli(quality.mean.mos_milli)}, but its R of "
                    f"{format_milli(r_milli)} corresponds to MOS {format_milli(usual_milli)} under G.107: check "
                    "which of the two values other carriers use for comparison"
                ),
            )


def _flags_of_stream(record: StreamRecord) -> Iterator[Flag]:
    stream = record.stream
    seen_ms = sum(shown.played_ms for shown in stream.video)
    if seen_ms < STREAM_EXPECTED_MS or not all(shown.kbps for shown in stream.video):
        return
    usual = sum((shown.kbps + stream.audio_kbps) * shown.played_ms for shown in stream.video) // 8
    octets, name = max((record.octets_received, "received"), (record.octets_sent, "sent"))
    if not usual <= 2 * octets <= 6 * usual:
        yield Flag(
            "octets-off-bitrate",
            f"octets_{name}",
            octets,
            f"{usual // 2}..{3 * usual}",
            (
                f"{octets} octets were {name}, but {seen_ms} ms at the reported bitrates would require "
                f"{usual}: check that bitrates are in kbit/s, and that all downloaded data was counted"
            ),
        )


def _flags_of_levels(levels: Levels) -> Iterator[Flag]:
    signal = levels.signal_dbm0
    noise = levels.noise_dbm0
    if signal is not None and noise is not None and noise > signal:
        yield Flag(
            "noise-above-signal",
            "levels.noise_dbm0",
            noise,
            f"<= signal_dbm0 {signal}",
            (
                f"The noise level of {noise} dBm0 exceeds the signal level of {signal} dBm0: check whether "
                "the two were swapped"
            ),
        )
