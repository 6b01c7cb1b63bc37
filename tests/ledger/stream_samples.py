"""Records of streaming sessions that are valid under the released rules, for every kind of delivery and rating."""

from random import Random

import msgspec

from ledger.cdr import (
    EnergyBoundary,
    EnergyMethod,
    Leg,
    ReleasedBy,
    StreamDevice,
    StreamEnergy,
    StreamRecord,
    StreamRecordService,
)
from ledger.models import energy
from ledger.models.carbon import co2_ug
from ledger.models.streaming_mos import rate
from ledger.models.tables import INTENSITY_MG_PER_KWH
from ledger.streaming_session import (
    AudioCodec,
    DeliveryMethod,
    LiveOrOnDemand,
    ScreenClass,
    Shown,
    Stalls,
    Stream,
    StreamMethod,
    StreamQuality,
    VideoCodec,
)

SETUP_MS = 1_767_225_600_000
SIZES = [(256, 144), (640, 360), (854, 480), (1_280, 720), (1_920, 1_080), (3_840, 2_160), (1, 1), (1_080, 1_920)]


def good_stream(random: Random, setup_ms: int = SETUP_MS) -> StreamRecord:
    """Return a session that really may have been: seen for a while, stalled, paused, and rated where it can be."""
    stalls = _stalls(random)
    stalled_ms = stalls.total_ms if stalls is not None else 0
    video = [_shown(random) for _ in range(random.choice([0, 1, 1, 2, 3, 8]))]
    seen_ms = sum(shown.played_ms for shown in video)
    played_ms = seen_ms + random.choice([0, 0, random.randrange(60_000)])
    answer_ms = setup_ms + random.choice([1, 800, random.randrange(1, 60_000)])
    end_ms = answer_ms + played_ms + stalled_ms + random.choice([0, random.randrange(600_000)])
    frames = random.choice([None, seen_ms // 40])
    stream = Stream(
        random.choice(list(LiveOrOnDemand)),
        random.choice(list(DeliveryMethod)),
        random.choice(list(ScreenClass)),
        *random.choice([(0, 0), *SIZES]),
        played_ms,
        video,
        random.choice([None, max(0, len(video) - 1), 90]),
        random.choice(list(AudioCodec)),
        random.choice([0, 32, 128, random.randrange(1_000)]),
        stalls,
        frames,
        random.choice([None, frames and frames // 50]),
        None,
    )
    stream = msgspec.structs.replace(stream, quality=_quality(random, stream, answer_ms - setup_ms))
    octets = sum(shown.kbps * shown.played_ms // 8 for shown in video) % 2**40
    sent, received = random.choice([(0, octets), (octets, octets // 50)])
    return StreamRecord(
        3,
        StreamRecordService.STREAMING,
        random.choice(list(Leg)),
        random.randbytes(32),
        random.randbytes(16),
        setup_ms,
        answer_ms,
        end_ms,
        0,
        0,
        random.choice(list(ReleasedBy)),
        0,
        0,
        0,
        sent,
        received,
        None,
        None,
        _energy(random, stream.screen, sent + received, end_ms - answer_ms),
        stream,
    )


def _shown(random: Random) -> Shown:
    return Shown(
        random.choice([VideoCodec.H264, VideoCodec.H264, VideoCodec.H265, VideoCodec.VP9, *VideoCodec]),
        random.choice([235, 1_600, 5_000, 1 + int(10 ** random.uniform(0, 6))]),
        *random.choice(SIZES),
        random.choice([0, 25_000, 23_976, 10_000, 60_000]),
        random.choice([1, 4_000, random.randrange(4_000_000)]),
    )


def _stalls(random: Random) -> Stalls | None:
    count = random.choice([0, 0, 1, 2, random.randrange(40)])
    longest_ms = random.choice([1, 400, random.randrange(1, 40_000)]) if count else 0
    total_ms = random.randint(longest_ms, count * longest_ms)
    return random.choice([None, Stalls(count, total_ms, longest_ms), Stalls(count, total_ms, None)])


def _quality(random: Random, stream: Stream, startup_ms: int) -> StreamQuality | None:
    figures = rate(stream, startup_ms)
    if figures is not None and random.random() < 0.8:
        return StreamQuality(StreamMethod.SUMMARY_1, *figures)
    stalls = stream.stalls
    watched_ms = stream.played_ms + (stalls.total_ms if stalls else 0)
    method = random.choice([None, *(method for method in StreamMethod if method is not StreamMethod.SUMMARY_1)])
    if method is None:
        return None
    coding, stalling = (random.choice([None, random.randint(1_000, 5_000)]) for _ in range(2))
    most = (
        5_000 if method is StreamMethod.MEASURED else 2_000 + 3 * (min(coding or 5_000, stalling or 5_000) - 1_000) // 4
    )
    if stalls and watched_ms:
        most = min(most, 2_000 + 4_000 * stream.played_ms // watched_ms)
    return StreamQuality(method, random.randint(1_000, most), None, random.choice([None, 4_000]), coding, stalling)


def _energy(random: Random, screen: ScreenClass, octets: int, watched_ms: int) -> StreamEnergy | None:
    devices = [StreamDevice.SMARTPHONE, StreamDevice.TABLET]
    device = random.choice(devices if screen is ScreenClass.HANDHELD else [*devices, *StreamDevice])
    method, boundary = (
        EnergyMethod.POWER_MARGINAL,
        random.choice([EnergyBoundary.MOBILE, EnergyBoundary.CORE_ACCESS_CPE]),
    )
    device_mj = energy.device_bounds_mj(device, watched_ms)[0]
    network_mj = energy.network_mj(method, boundary, octets, watched_ms)
    total_mj = energy.total_mj(device_mj, network_mj, 0, 1_000)
    if not total_mj or random.random() < 0.2:
        return None
    intensity = INTENSITY_MG_PER_KWH["ember-2026", "DE"]
    return StreamEnergy(
        method, boundary, device, device_mj, network_mj, 0, 1_000, "DE", intensity, "ember-2026",
        co2_ug(total_mj, intensity),
    )  # fmt: skip
