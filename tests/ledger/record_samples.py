"""Call records of every quality method that are valid under the released rules, and slightly altered ones."""

from random import Random
from typing import Any

from msgspec.structs import replace

from ledger.cdr import (
    AudioBand,
    CallRecord,
    DeviceClass,
    Energy,
    EnergyBoundary,
    EnergyMethod,
    Leg,
    Levels,
    LinkedRecord,
    MosKind,
    Observer,
    Quality,
    QualityMethod,
    Reading,
    ReleasedBy,
    Service,
)
from ledger.models import emodel, energy, mos_scales, rtpengine10_mos, rtpengine13_mos, simplified_mos
from ledger.models.carbon import co2_ug
from ledger.models.media_limits import PAYLOAD_OCTETS_MAX
from ledger.models.rounding import divide_half_up
from ledger.models.tables import CODECS, INTENSITY_MG_PER_KWH
from ledger.rules import limits
from ledger.rules.base import RuleContext
from tests.ledger.models.ratable_codecs import is_ratable

SETUP_MS = 1_767_225_600_000
RATABLE = [row for row, codec in CODECS.items() if is_ratable(codec)]
TABLES = sorted({table for table, _ in INTENSITY_MG_PER_KWH})
PLACES = sorted(place for place in INTENSITY_MG_PER_KWH if place[0] == "ember-2026")
EDGES = sorted({e for n in (5, 7, 8, 15, 16, 31, 32, 40, 42, 53, 63) for e in (2**n - 1, 2**n, 2**n + 1)})
"""Where an encoding grows, or a bound of ``ledger.cdr`` lies."""


_IS_BEYOND_LIMITS = limits.MODULE.compile_check(limits.MODULE.defaults, RuleContext(frozenset()))


def good_record(random: Random, method: QualityMethod | None = None) -> CallRecord:
    """Return a record that holds under all rules; of a call without quality where ``method`` is None."""
    while _IS_BEYOND_LIMITS([record := _record(random, method)]):
        pass
    return record


def _record(random: Random, method: QualityMethod | None) -> CallRecord:
    """Return a record that holds under the rules of the first version of the protocol."""
    setup_ms = SETUP_MS + random.choice([0, 1, 4_999, 5_000, 54_999, 55_000, 59_999, random.randrange(600_000)])
    ring_ms, talk_ms = random.randrange(30_000), random.choice([0, 1, 999, 1_000, random.randrange(4_000_000)])
    is_answered = method is not None or random.random() < 0.8
    answer_ms = setup_ms + ring_ms if is_answered else 0
    end_ms = setup_ms + ring_ms + talk_ms
    codec = random.choice(RATABLE if method is QualityMethod.G107 else list(CODECS))
    packets = talk_ms * 1000 // (CODECS[codec].packet_us or 20_000)
    sent, received = packets + random.randrange(3), max(0, packets - random.randrange(3))
    octets = sent * PAYLOAD_OCTETS_MAX[codec], received * PAYLOAD_OCTETS_MAX[codec]
    quality = None if method is None else _quality(random, method, codec, received, end_ms - setup_ms)
    fields: tuple[Any, ...] = (
        random.choice(list(Service)),
        random.choice(list(Leg)),
        random.randbytes(32),
        random.randbytes(16),
        setup_ms,
        answer_ms,
        end_ms,
        random.choice([0, 200, 486, 699]),
        random.randrange(128),
        random.choice(list(ReleasedBy)),
        codec,
        sent,
        received,
        *octets,
        quality,
        _levels(random) if random.random() < 0.3 else None,
        _energy(random, sum(octets), talk_ms if is_answered else 0, end_ms - setup_ms),
    )
    if random.random() < 0.2:
        return LinkedRecord(2, *fields, random.randbytes(40))
    return CallRecord(1, *fields)


def _quality(random: Random, method: QualityMethod, codec: int, received: int, duration_ms: int) -> Quality | None:
    lost = random.choice([0, 0, 1, 2, random.randrange(received + 1)])
    events = random.randint(1, min(lost, received + 1)) if lost else 0
    expected = received + lost
    loss_ppm = divide_half_up(1_000_000 * lost, expected) if expected else 0
    one_way_us = random.choice([0, 100_000, 100_001, 2_000_000, random.randrange(2_000_001)])
    band, r_milli = AudioBand.NARROWBAND, None
    worst = best = None
    if method is QualityMethod.G107:
        ie_milli, bpl_milli = CODECS[codec].ie_milli or 0, CODECS[codec].bpl_milli or 0
        rating = emodel.rate(
            ie_milli, bpl_milli, lost=lost, expected=expected, loss_events=events, one_way_us=one_way_us
        )
        if rating is None:
            return None
        r_milli, mos_milli = rating
    elif method in {QualityMethod.RTPENGINE_10, QualityMethod.RTPENGINE_13}:
        band = random.choice([AudioBand.NARROWBAND, AudioBand.FULLBAND])
        readings = sorted((_reading(random, method, band, duration_ms) for _ in range(2)), key=lambda r: r.mos_milli)
        worst, best = random.choice(
            [(readings[0], readings[1]), (None, None), (readings[0], None), (None, readings[1])]
        )
        mos_milli = random.randint(readings[0].mos_milli, readings[1].mos_milli)
    elif method is QualityMethod.FREESWITCH:
        r_milli = 1000 * random.choice([0, random.randrange(101), max(0, 100 - 100 * lost // max(1, received))])
        mos_milli = emodel.mos_milli(r_milli)
    else:
        band = random.choice(list(AudioBand))
        mos_milli = random.choice([1_000, mos_scales.MOS_MILLI_MAX[band], random.randint(1_000, 4_500)])
        r_milli = random.choice([None, 0, mos_scales.R_MILLI_MAX[band]])
    quality = Quality(
        method,
        band,
        random.choice(list(MosKind)),
        random.choice(list(Observer)),
        random.randrange(duration_ms // 1000 + 2),
        r_milli,
        one_way_us,
        expected,
        lost,
        random.choice([0, received]),
        events,
        Reading(mos_milli, *(random.choice([0, random.randrange(200_000)]) for _ in range(2)), loss_ppm, 0),
        worst,
        best,
    )
    return _by_simplified_formula(random, quality, duration_ms) if method is QualityMethod.SIMPLIFIED else quality


def _by_simplified_formula(random: Random, quality: Quality, duration_ms: int) -> Quality:
    """Return the quality with a mean reading, and another one, that the simplified formula gives."""
    mean = quality.mean
    mos_milli = simplified_mos.mos_milli(mean.rtt_us, mean.jitter_us, mean.loss_ppm)
    other = _reading(random, quality.method, AudioBand.NARROWBAND, duration_ms)
    return replace(
        quality,
        band=AudioBand.NARROWBAND,
        r_milli=None,
        one_way_us=None,
        mean=replace(mean, mos_milli=mos_milli),
        **{"worst" if other.mos_milli <= mos_milli else "best": other},
    )


def _reading(random: Random, method: QualityMethod, band: AudioBand, duration_ms: int) -> Reading:
    rtt_us = random.choice([0, random.randrange(400_000), random.randrange(5_000_000)])
    jitter_us = random.choice([0, 999, 1_000, random.randrange(100_000)])
    loss_ppm = random.choice([0, 10_000, 150_000, random.randrange(1_000_001)])
    if method is QualityMethod.RTPENGINE_10:
        mos_milli, most = rtpengine10_mos.mos_milli(rtt_us, jitter_us, loss_ppm), rtpengine10_mos.MOS_MILLI_MAX
    elif method is QualityMethod.SIMPLIFIED:
        mos_milli, most = simplified_mos.mos_milli(rtt_us, jitter_us, loss_ppm), simplified_mos.MOS_MILLI_MAX
    else:
        is_fullband = band is AudioBand.FULLBAND
        mos_milli = rtpengine13_mos.mos_milli(rtt_us, jitter_us, loss_ppm, fullband=is_fullband)
        most = rtpengine13_mos.FULLBAND_MOS_MILLI_MAX if is_fullband else rtpengine13_mos.MOS_MILLI_MAX
    mos_milli = max(1_000, min(most, mos_milli + random.choice([-100, 0, 100])))
    return Reading(mos_milli, rtt_us, jitter_us, loss_ppm, random.randrange(duration_ms + 1_001))


def _levels(random: Random) -> Levels:
    def some(value: int) -> int | None:
        return value if random.random() < 0.8 else None

    signal, noise = random.choice([-128, -33, -32, -1, 0, 6]), random.choice([-128, -60, 6])
    return Levels(
        some(signal), some(noise), some(126), some(9), some(9), some(1), some(0), some(40), some(40), some(300)
    )


def _energy(random: Random, octets: int, talk_ms: int, duration_ms: int) -> Energy | None:
    method = random.choice(list(EnergyMethod))
    boundaries = [boundary for of, boundary in energy.NETWORK_COEFFICIENTS if of is method] or list(EnergyBoundary)
    device, boundary = random.choice(list(DeviceClass)), random.choice(boundaries)
    least_mj, most_mj = energy.device_bounds_mj(device, talk_ms)[0], energy.device_bounds_mj(device, duration_ms)[1]
    device_mj, server_mj = random.choice([least_mj, most_mj]), random.choice([0, 1, random.randrange(10**6)])
    metered_mj = random.choice(
        [0, random.randrange(10**4), energy.metered_mj_max(boundary, octets, duration_ms + 1000)]
    )
    network_mj = metered_mj if method is EnergyMethod.METERED else energy.network_mj(method, boundary, octets, talk_ms)
    pue_milli = random.choice([1_000, 3_000, random.randint(1_000, 3_000)])
    total_mj = energy.total_mj(device_mj, network_mj, server_mj, pue_milli)
    table, zone = random.choice(PLACES)
    intensity = INTENSITY_MG_PER_KWH[table, zone]
    if random.random() < 0.2 or (not total_mj and talk_ms and device is not DeviceClass.NONE):
        return None
    co2 = co2_ug(total_mj, intensity)
    return Energy(method, boundary, device, device_mj, network_mj, server_mj, pue_milli, zone, intensity, table, co2)


def nearby(random: Random, value: Any) -> Any:
    """Return a record as lists of plain values with one of them changed: often to one that is just too much."""
    places = list(_places(value))
    changed = [*value]
    path = random.choice(places)
    at = changed
    for step in path[:-1]:
        at[step] = [*at[step]]
        at = at[step]
    old = at[path[-1]]
    if isinstance(old, int):
        at[path[-1]] = random.choice([old - 1, old + 1, old + 1000, -old, 0, 1, None, random.choice(EDGES), 0.5])
    elif old is None:
        at[path[-1]] = random.choice([0, 1, 127, random.choice(EDGES), []])
    elif isinstance(old, bytes | str):
        at[path[-1]] = random.choice([old[:-1], old + old[:1], old[:0], None, 7, *(["GB", *TABLES] if old else [])])
    return changed


def _places(value: list[Any], *path: int) -> Any:
    for index, one in enumerate(value):
        if isinstance(one, list):
            yield from _places(one, *path, index)
        else:
            yield (*path, index)
