"""Call records and streaming sessions as typed objects; dictionaries with the same fields work as well.

Fields and units are those of the API: times are UTC milliseconds since 1970, bytes are lower-case hex. The node checks
the bounds.

Source: docs/spec/protocol.md, "Call record" and "Streams".
"""

from typing import Annotated, Literal

import msgspec

from ledgerd.client.json_structs import FROM_0, FROM_1, HEX

Service = Annotated[Literal["voice", "video", "conference", "webrtc", "emergency", "streaming"], FROM_1]
Leg = Annotated[Literal["originating", "terminating", "transit"], FROM_1]
ReleasedBy = Annotated[Literal["unknown", "caller", "callee", "network"], FROM_0]
QualityMethod = Annotated[
    Literal[
        "g107",
        "g107_1",
        "g107_2",
        "rtpengine_10",
        "rtpengine_13",
        "freeswitch",
        "rfc3611",
        "measured",
        "simplified",
    ],
    FROM_1,
]
Band = Annotated[Literal["narrowband", "wideband", "super_wideband", "fullband"], FROM_1]
MosKind = Annotated[Literal["lq", "cq", "tq", "vq", "avq"], FROM_1]
Observer = Annotated[Literal["unknown", "caller", "callee", "both"], FROM_0]
EnergyMethod = Annotated[Literal["average_kwh_gb", "power_marginal", "power_attributed", "metered"], FROM_1]
Boundary = Annotated[Literal["core", "core_access", "core_access_cpe", "mobile"], FROM_1]
DeviceClass = Annotated[
    Literal["none", "phone", "smartphone", "laptop", "desktop", "conference", "television", "tablet"], FROM_0
]
"""``television`` and ``tablet`` occur only in streaming records."""


class Reading(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Voice quality measurements, either at one point in time or averaged over the call."""

    mos_milli: int
    """MOS x 1000."""
    rtt_us: int
    """Round-trip time."""
    jitter_us: int
    """Interarrival jitter, RFC 3550."""
    loss_ppm: int
    """Lost packets, in parts per million of the expected packets."""
    at_ms: int = 0
    """Time since call setup; 0 for a mean."""


class Quality(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Voice quality, with the method and its inputs."""

    method: QualityMethod
    band: Band
    kind: MosKind
    observer: Observer = "unknown"
    samples: int
    """Number of reports that the measurements are based on."""
    r_milli: int | None = None
    """R factor x 1000; None if the method does not produce one."""
    one_way_us: int | None = None
    """Mouth-to-ear delay used for the R factor."""
    packets_expected: int
    packets_lost: int
    packets_discarded: int = 0
    loss_events: int
    """Number of loss events, each a run of consecutive lost packets; 0 only if no packet was lost."""
    mean: Reading
    worst: Reading | None = None
    best: Reading | None = None


class Levels(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Additional values from an RFC 3611 voice metrics report."""

    signal_dbm0: int | None = None
    noise_dbm0: int | None = None
    rerl_db: int | None = None
    """Residual echo return loss."""
    burst_density: int | None = None
    """Fraction of packets lost or discarded during bursts, in units of 1/256."""
    gap_density: int | None = None
    burst_ms: int | None = None
    gap_ms: int | None = None
    jitter_buffer_ms: int | None = None
    jitter_buffer_max_ms: int | None = None
    end_system_delay_ms: int | None = None


class Energy(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The energy use and CO2 emissions of a call, with the method, network boundary and carbon intensity table."""

    method: EnergyMethod
    boundary: Boundary
    device_class: DeviceClass = "none"
    device_mj: int
    network_mj: int
    server_mj: int
    """Energy used by the server, before applying ``pue_milli``."""
    pue_milli: int
    """Power usage effectiveness x 1000."""
    grid_zone: str
    """ISO 3166-1 country, or ISO 3166-2 subdivision."""
    intensity_mg_per_kwh: int
    """Carbon intensity in milligrams of CO2e per kilowatt-hour."""
    intensity_table: str
    co2_ug: int


class CallRecord(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A carrier's record of its leg of a call."""

    version: Literal[1, 2, 3, 4] = 1
    """Format version: 1 is the base format, 2 adds ``link``, 3 ``stream``, and 4 ``link`` and ``conference``."""
    service: Service
    leg: Leg
    party_commitment: Annotated[str, HEX]
    """32 bytes: the Merkle root of the salted private fields."""
    call_commitment: Annotated[str, HEX]
    """A 16-byte identifier that only the carrier that created the record can link to the call."""
    setup_ms: int
    """Start of the call attempt."""
    answer_ms: int
    """Answer time; 0 if the call was not answered."""
    end_ms: int
    """End of the call, or of the attempt."""
    sip_code: int
    """Final SIP response code; 0 if there was none."""
    q850_cause: int = 0
    """ITU-T Q.850 release cause; 0 if unknown."""
    released_by: ReleasedBy = "unknown"
    codec: int = 0
    """Row in the codec registry (/v1/explore/codecs); 0 if unknown."""
    packets_sent: int = 0
    packets_received: int = 0
    octets_sent: int = 0
    """RTP payload octets, excluding headers."""
    octets_received: int = 0
    quality: Quality | None = None
    """None if nothing was measured."""
    levels: Levels | None = None
    energy: Energy | None = None
    link: Annotated[str, HEX] | msgspec.UnsetType = msgspec.UNSET
    """Partner reference: 40 bytes that only the partner carrier can link to the call. Only in versions 2 and 4.

    In version 4, all zeros means that there is no reference."""
    stream: Stream | msgspec.UnsetType = msgspec.UNSET
    """Only in version 3."""
    conference: Conference | msgspec.UnsetType = msgspec.UNSET
    """Only in version 4."""


class Conference(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The conference that a call belonged to."""

    topology: Annotated[Literal["mesh", "mcu", "sfu"], FROM_1]
    """``mesh``: peer-to-peer streams; ``mcu``: a server mixes the streams; ``sfu``: a server forwards them."""
    participants: int
    """Peak number of simultaneous participants."""


Content = Annotated[Literal["unknown", "live", "on_demand"], FROM_0]
Delivery = Annotated[Literal["adaptive_http", "progressive", "real_time"], FROM_1]
ScreenKind = Annotated[Literal["unknown", "large", "handheld"], FROM_0]
VideoCodec = Annotated[Literal["unknown", "h264", "h265", "vp9", "av1", "vp8", "h266", "mpeg2"], FROM_0]
AudioCodec = Annotated[Literal["unknown", "mp2", "ac3", "aac_lc", "he_aac", "opus", "eac3", "mp3"], FROM_0]
StreamMethod = Annotated[
    Literal["summary_1", "p1203_0", "p1203_1", "p1203_2", "p1203_3", "p1204_3", "p1204_4", "p1204_5", "measured"],
    FROM_1,
]


class Shown(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A video rendition (resolution and bit rate), and how long it was played."""

    codec: VideoCodec = "unknown"
    kbps: int
    """Video bit rate, excluding audio."""
    width_px: int
    height_px: int
    fps_milli: int = 0
    """Frames per second x 1000; 0 if unknown."""
    played_ms: int


class Stalls(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Playback interruptions caused by rebuffering, excluding the initial loading time."""

    count: int
    total_ms: int
    longest_ms: int | None = None


class StreamQuality(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Quality scores of a streaming session, and the method that computed them."""

    method: StreamMethod
    mos_milli: int
    """MOS of the whole session x 1000."""
    audio_milli: int | None = None
    """Audio quality score."""
    video_milli: int | None = None
    """Video quality score."""
    coding_milli: int | None = None
    """Combined audiovisual score, ignoring stalls."""
    stalling_milli: int | None = None
    """Stalling score."""


class Stream(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One user's video or audio streaming session, and its playback quality."""

    content: Content = "unknown"
    delivery: Delivery
    screen: ScreenKind = "unknown"
    screen_width_px: int = 0
    """Width of the window or screen; 0 if unknown."""
    screen_height_px: int = 0
    played_ms: int
    """Playing time, excluding stalls, pauses and initial loading."""
    video: list[Shown] = []
    """Up to 8 renditions; empty if there was no video or the renditions are unknown."""
    switches: int | None = None
    """Number of switches between renditions."""
    audio_codec: AudioCodec = "unknown"
    audio_kbps: int = 0
    """Audio bit rate; 0 if unknown or if there is no audio."""
    stalls: Stalls | None = None
    """None if stalls were not measured."""
    frames: int | None = None
    """Total number of frames, including dropped frames."""
    frames_dropped: int | None = None
    """Frames dropped because the device could not keep up."""
    quality: StreamQuality | None = None
