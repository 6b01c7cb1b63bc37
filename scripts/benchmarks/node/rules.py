"""What one record costs before it is signed: its quality rated, its energy reckoned, and all rules asked.

The mix is that of ``synthetic_records``: about half of the calls answered, a fifth of those without quality,
half of the rest rated by the E-model and half by rtpengine's formula.
"""

import gc
import time
from collections.abc import Callable
from itertools import batched, islice
from random import Random

from harness.synthetic_records import Traffic, generate_records
from msgspec.structs import replace

from benchmarks.scale import scaled
from ledger.cdr import CallRecord, Leg, QualityMethod, ReleasedBy, StreamRecord, StreamRecordService, talk_ms
from ledger.codec import encode
from ledger.models import carbon, emodel, energy, rtpengine10_mos, streaming_mos
from ledger.models.tables import CODECS
from ledger.rules.base import Violation
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledger.state.validation import check_records
from ledger.streaming_session import (
    SHOWN_MAX,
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

RECORDS = 1_000
"""No more than a core's cache holds: a record is rated and checked right after it was made, not fetched from afar."""
CHUNK = 50
"""Records timed at once, for some 200 us: less than the time after which another process may get the core."""
ROUNDS = scaled(400, 2)
"""The best round of each chunk counts: what else the machine does is no cost of a record."""
START_MS = 1_767_225_600_000


def measure_rules(records: int = RECORDS, rounds: int = ROUNDS) -> float:
    """Return microseconds for quality, energy and rules of one record, the mean of the whole mix.

    records: 1 or more, made before the clock starts. Takes about 5 ms a round with the default. The caller binds the
    process to a core where it wants that.
    """
    made = list(islice(generate_records(Traffic(seed=4, start_ms=START_MS)), records))
    check = RuleSet(default_rule_set_pin("lifecycle"), carbon_basis="lifecycle").check_record
    chunks = [list(chunk) for chunk in batched(made, CHUNK, strict=False)]
    best_ns = [
        min(times)
        for times in zip(*[[_round_ns(chunk, check) for chunk in chunks] for _ in range(rounds)], strict=True)
    ]
    return sum(best_ns) / 1000 / records


def _round_ns(records: list[CallRecord], check: Callable[[CallRecord], Violation | None]) -> int:
    gc.disable()
    try:
        started_ns = time.perf_counter_ns()
        for record in records:
            rate(record)
            reckon(record)
            if check(record) is not None:
                raise SystemExit(f"a made-up record breaks a rule: {check(record)}")
        return time.perf_counter_ns() - started_ns
    finally:
        gc.enable()


def rate(record: CallRecord) -> int:
    """Return the MOS, in thousandths, that the record's method gives for its figures; 0 where it has none."""
    quality = record.quality
    if quality is None:
        return 0
    if quality.method is QualityMethod.RTPENGINE_10:
        worst = quality.worst or quality.mean
        return rtpengine10_mos.mos_milli(worst.rtt_us, worst.jitter_us, worst.loss_ppm)
    codec = CODECS[record.codec]
    if codec.ie_milli is None or codec.bpl_milli is None or quality.one_way_us is None:
        return 0
    rating = emodel.rate(
        codec.ie_milli,
        codec.bpl_milli,
        lost=quality.packets_lost,
        expected=quality.packets_expected,
        loss_events=quality.loss_events,
        one_way_us=quality.one_way_us,
    )
    return rating[1] if rating else 0


def reckon(record: CallRecord) -> int:
    """Return the CO2 in micrograms of a record by its method, device and zone; 0 where it has no energy."""
    used = record.energy
    if used is None:
        return 0
    duration_ms = talk_ms(record)
    _, most_mw = energy.DEVICE_POWER_MW[used.device_class]
    device_mj = energy.device_energy_mj(most_mw, duration_ms)
    octets = record.octets_sent + record.octets_received
    network_mj = energy.network_mj(used.method, used.boundary, octets, duration_ms)
    intensity = carbon.intensity_mg_per_kwh(used.intensity_table, used.grid_zone) or 0
    return carbon.co2_ug(energy.total_mj(device_mj, network_mj, used.server_mj, used.pue_milli), intensity)


def measure_streaming(sessions: int = RECORDS, rounds: int = 20) -> float:
    """Return microseconds for all checks of one encoded streaming session of the dearest kind.

    Each has as many versions of the video as there may be, and none that another has: nothing can be remembered.
    """
    random = Random(4)  # noqa: S311 - the same sessions each time
    items = [encode(_dear_session(random)) for _ in range(sessions)]
    rules = RuleSet(default_rule_set_pin("lifecycle", 2), carbon_basis="lifecycle", version=2)
    times_ns = []
    for _ in range(rounds):
        started_ns = time.thread_time_ns()
        check_records(items, rules)
        times_ns.append(time.thread_time_ns() - started_ns)
    return min(times_ns) / 1000 / sessions


def _dear_session(random: Random) -> StreamRecord:
    video = [
        Shown(
            VideoCodec.VP9,
            random.randint(100, 20_000),
            random.randint(100, 4_000),
            random.randint(100, 2_000),
            random.randint(10_000, 23_999),
            random.randint(1, 600_000),
        )
        for _ in range(SHOWN_MAX)
    ]
    played_ms, stalls = sum(shown.played_ms for shown in video), Stalls(2, 1_600, 1_200)
    stream = Stream(
        LiveOrOnDemand.LIVE,
        DeliveryMethod.ADAPTIVE_HTTP,
        ScreenClass.HANDHELD,
        4_096,
        2_160,
        played_ms,
        video,
        SHOWN_MAX,
        AudioCodec.HE_AAC,
        random.randint(1, 400),
        stalls,
        None,
        None,
        None,
    )
    figures = streaming_mos.rate(stream, startup_ms=800)
    assert figures is not None, "all of it can be rated"
    answer_ms = START_MS + 800
    return StreamRecord(
        version=3,
        service=StreamRecordService.STREAMING,
        leg=Leg.ORIGINATING,
        party_commitment=random.randbytes(32),
        call_commitment=random.randbytes(16),
        setup_ms=START_MS,
        answer_ms=answer_ms,
        end_ms=answer_ms + played_ms + stalls.total_ms,
        sip_code=0,
        q850_cause=0,
        released_by=ReleasedBy.UNKNOWN,
        codec=0,
        packets_sent=0,
        packets_received=0,
        octets_sent=0,
        octets_received=0,
        quality=None,
        levels=None,
        energy=None,
        stream=replace(stream, quality=StreamQuality(StreamMethod.SUMMARY_1, *figures)),
    )
