"""The model and the reference implementation compute the same MOS for any session that can be encoded."""

from random import Random
from types import SimpleNamespace

from ledger.models import streaming_mos
from ledger.streaming_session import (
    AudioCodec,
    DeliveryMethod,
    LiveOrOnDemand,
    ScreenClass,
    Shown,
    Stalls,
    Stream,
    VideoCodec,
)
from ledgerd.audit.reference import streaming_sessions

U16, U32, TIME_MAX = 2**16 - 1, 2**32 - 1, 4_102_444_800_000
SETUP_MS = 1_767_225_600_000


def number(random: Random, most: int) -> int:
    """Return a number of any length, often where one begins."""
    return random.choice([0, 1, most, min(most, int(2 ** random.uniform(0, most.bit_length())))])


def shown(random: Random) -> Shown:
    """Return a version that can mostly be rated."""
    return Shown(
        random.choice([VideoCodec.H264, VideoCodec.H265, VideoCodec.VP9] * 9 + list(VideoCodec)),
        max(number(random, U32), random.random() < 0.98),
        max(number(random, U16), random.random() < 0.98),
        max(number(random, U16), random.random() < 0.98),
        random.choice([23_999, 24_000, number(random, U32)]),
        number(random, random.choice([60_000, U32])),
    )


def session(random: Random, versions: int) -> Stream:
    """Return a session that need not make sense."""
    return Stream(
        LiveOrOnDemand.LIVE,
        DeliveryMethod.ADAPTIVE_HTTP,
        random.choice(list(ScreenClass)),
        number(random, U16),
        number(random, U16),
        0,
        [shown(random) for _ in range(versions)],
        None,
        random.choice(list(AudioCodec)),
        number(random, random.choice([400, U32])),
        random.choice([Stalls(2, number(random, 60_000), None)] * 4 + [Stalls(number(random, U32), U32, U32), None]),
        None,
        None,
        None,
    )


def test_the_reference_implementation_agrees():
    random, rated = Random(20_261_223), 0
    for index in range(900):
        stream = session(random, index % 9)
        startup_ms = random.choice([0, 800, number(random, TIME_MAX - SETUP_MS)])
        found = streaming_mos.rate(stream, startup_ms)
        call = SimpleNamespace(stream=stream, setup_ms=SETUP_MS, answer_ms=SETUP_MS + startup_ms)
        assert (found and found._asdict()) == streaming_sessions.score_streaming_session(call), (stream, startup_ms)
        rated += found is not None and found.mos_milli > 1_000
    assert rated > 100
