"""Makes records of streaming sessions, with their MOS and the energy of device, network and servers.

No I/O. Quantities are integers whose names end with the unit.
"""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import asdict, replace

from ledger.cdr import OCTETS_MAX, EnergyBoundary, Leg, StreamDevice, StreamEnergy, StreamRecord, StreamRecordService
from ledger.models import streaming_mos
from ledger.models.media_limits import STREAM_OCTETS_PER_MS_MAX
from ledger.rules.limits import check_stream
from ledger.streaming_session import Stalls, Stream, StreamMethod, StreamQuality
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceStreamingSession
from ledgerd.cdr.platforms.streaming.player_session import limit_played_time
from ledgerd.records.energy.energy_defaults import DEVICES
from ledgerd.records.energy.energy_profile import EnergyProfile

SCREENS_MW: Final[Mapping[StreamDevice, int]] = {
    **{StreamDevice(device): default.power_mw for device, default in DEVICES.items()},
    StreamDevice.TELEVISION: 300_000,
    StreamDevice.TABLET: 7_500,
}
"""Power of devices while they play, from Boavizta's averages, for devices that the carrier's profile does not describe.
"""


def make_streaming_session_record(
    call: SourceCall,
    session: SourceStreamingSession,
    *,
    leg: Leg,
    energy: EnergyProfile | None,
    party_commitment: bytes,
    call_commitment: bytes,
) -> tuple[StreamRecord, list[str]]:
    """Return the record of a session, and a warning for each value that was left out.

    session: ``call.stream``. Commitments: as in ``ledgerd.records.builder.make_record``.
    """
    warnings = list(call.notes)
    octets = call.callee_octets or 0
    duration_ms = call.end_ms - call.setup_ms + 1000
    most_octets = min(OCTETS_MAX, STREAM_OCTETS_PER_MS_MAX * duration_ms)
    if octets > most_octets:
        warnings.append(f"byte count left out: expected at most {most_octets}")
        octets = 0
    delivers = leg is Leg.TERMINATING
    figures = _drop_impossible(session.figures, duration_ms, warnings)
    figures = drop_contradictory(figures, call.end_ms - call.answer_ms if call.answer_ms else 0, warnings)
    record = StreamRecord(
        version=3,
        service=StreamRecordService.STREAMING,
        leg=leg,
        party_commitment=party_commitment,
        call_commitment=call_commitment,
        setup_ms=call.setup_ms,
        answer_ms=call.answer_ms,
        end_ms=call.end_ms,
        sip_code=0,
        q850_cause=0,
        released_by=call.released_by,
        codec=0,
        packets_sent=0,
        packets_received=0,
        octets_sent=octets if delivers else 0,
        octets_received=0 if delivers else octets,
        quality=None,
        levels=None,
        energy=energy_of(call, session, octets, energy, warnings),
        stream=_with_quality(figures, max(0, call.answer_ms - call.setup_ms)),
    )
    return record, warnings


_UNKNOWN: Final[Mapping[str, Mapping[str, object]]] = {
    "screen_width_px": {"screen_width_px": 0, "screen_height_px": 0},
    "screen_height_px": {"screen_width_px": 0, "screen_height_px": 0},
    "audio_kbps": {"audio_kbps": 0},
    "video": {"video": []},
    "frames": {"frames": None, "frames_dropped": None},
    "switches": {"switches": None},
    "stalls.count": {"stalls": None},
    "quality.mos_milli": {"quality": None},
}
"""The values that mean "unknown", for each figure of a session that may be left out."""


def _drop_impossible(figures: Stream, duration_ms: int, warnings: list[str]) -> Stream:
    """Return the figures of a streaming session without impossible ones; add a warning for each to ``warnings``."""
    while (violation := check_stream(figures, duration_ms)) is not None:
        field = violation.field.removeprefix("stream.")
        warnings.append(f"{field} left out: expected {violation.bound}")
        figures = replace(figures, **_UNKNOWN[field])
    return figures


def drop_contradictory(figures: Stream, watched_ms: int, warnings: list[str]) -> Stream:
    """Return the figures without contradictory ones, for which nodes would refuse the session.

    watched_ms: time from the first picture to the end.
    """
    stalls = figures.stalls
    dropped = figures.frames_dropped
    if stalls and (stalls.total_ms > watched_ms or (stalls.total_ms and not stalls.count)):
        warnings.append(f"stalls left out: expected at most {watched_ms} ms, the duration of the session")
        stalls = None
    if stalls and not _is_longest_plausible(stalls):
        stalls = replace(stalls, longest_ms=None)
    played_ms = min(figures.played_ms, watched_ms - (stalls.total_ms if stalls else 0))
    video = limit_played_time(figures.video, played_ms)
    if dropped is not None and dropped > (figures.frames or 0):
        warnings.append("dropped frames left out: expected at most the total number of frames")
        dropped = None
    is_counted = figures.switches is not None and figures.switches >= len(video) - 1
    return replace(
        figures,
        played_ms=played_ms,
        video=video,
        switches=figures.switches if is_counted else None,
        stalls=stalls,
        frames_dropped=dropped,
    )


def _is_longest_plausible(stalls: Stalls) -> bool:
    """Return whether the longest stall agrees with the number of stalls and their total length."""
    longest_ms = stalls.longest_ms
    return longest_ms is None or longest_ms <= stalls.total_ms <= stalls.count * longest_ms


def _with_quality(figures: Stream, startup_ms: int) -> Stream:
    """Return the figures with a quality: the reported one, else one computed from them."""
    if figures.quality is not None:
        return figures
    found = streaming_mos.rate(figures, startup_ms)
    quality = None if found is None else StreamQuality(StreamMethod.SUMMARY_1, *found)
    return replace(figures, quality=quality)


def energy_of(
    call: SourceCall, session: SourceStreamingSession, octets: int, profile: EnergyProfile | None, warnings: list[str]
) -> StreamEnergy | None:
    """Return energy and CO2 of a session; None without a profile, or if they are too large for a record.

    The energy of devices, lines and servers depends on the session's duration, and that of the network also on its
    octets.
    """
    if profile is None:
        return None
    watched_ms = call.end_ms - call.answer_ms if call.answer_ms else 0
    own = StreamDevice(profile.device_class)
    device = own if session.device is None else session.device
    boundary = None
    if session.is_mobile is not None:
        boundary = EnergyBoundary.MOBILE if session.is_mobile else EnergyBoundary.CORE_ACCESS_CPE
    device_mw = None if device is own else SCREENS_MW[device]
    found = profile.energy_of(watched_ms, octets, warnings, device_mw=device_mw, boundary=boundary)
    if found is None:
        return None
    fields = asdict(found)
    fields["device_class"] = device
    return StreamEnergy(**fields)
