"""Hypothesis strategies for records that the rules accept."""

from functools import partial

from hypothesis import assume
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.cdr import (
    AudioBand,
    CallRecord,
    DeviceClass,
    Energy,
    EnergyBoundary,
    EnergyMethod,
    Leg,
    MosKind,
    Observer,
    Quality,
    QualityMethod,
    Reading,
    ReleasedBy,
    Service,
)
from ledger.models import carbon, emodel, energy, freeswitch_mos, rtpengine10_mos, rtpengine13_mos
from ledger.models.media_limits import PACKET_OCTETS_MAX, PAYLOAD_OCTETS_MAX
from ledger.models.rounding import divide_half_up
from ledger.models.tables import CODECS, INTENSITY_MG_PER_KWH, NETWORK_FACTORS
from tests.ledger.models.ratable_codecs import is_ratable

SETUP_MS = 1_767_225_600_000
ALL_CODECS = sorted(CODECS)
RATABLE = sorted(row for row, codec in CODECS.items() if is_ratable(codec))
ZONES = sorted(zone for table, zone in INTENSITY_MG_PER_KWH if table == "ember-2026")


@st.composite
def calls(draw, codecs=ALL_CODECS):
    """A call without quality and energy that really may have been."""
    answer_ms = draw(st.one_of(st.just(0), st.integers(0, 60_000).map(lambda ms: SETUP_MS + ms)))
    end_ms = max(answer_ms, SETUP_MS) + draw(st.integers(0, 7_200_000))
    codec = draw(st.sampled_from(codecs))
    packet_us = CODECS[codec].packet_us or 20_000
    most = -(-1000 * (end_ms - SETUP_MS) // packet_us) + 2
    sent, received = draw(st.integers(0, most)), draw(st.integers(0, most))
    octets = min(PAYLOAD_OCTETS_MAX[codec], PACKET_OCTETS_MAX)  # Opus could fill more than a packet takes
    return CallRecord(
        version=1,
        service=Service.VOICE,
        leg=draw(st.sampled_from(Leg)),
        party_commitment=bytes(32),
        call_commitment=bytes(16),
        setup_ms=SETUP_MS,
        answer_ms=answer_ms,
        end_ms=end_ms,
        sip_code=200 if answer_ms else 486,
        q850_cause=16,
        released_by=ReleasedBy.CALLER,
        codec=codec,
        packets_sent=sent,
        packets_received=received,
        octets_sent=draw(st.integers(0, octets * sent)),
        octets_received=draw(st.integers(0, octets * received)),
        quality=None,
        levels=None,
        energy=None,
    )


def talk_ms_of(call):
    return call.end_ms - call.answer_ms if call.answer_ms else 0


def longest_us(call):
    """Return the longest delay that anybody can have heard in a call."""
    return 1000 * (call.end_ms - call.setup_ms + 1000)


@st.composite
def g107_records(draw):
    """A call rated by the E-model from its own counters."""
    call = draw(calls(codecs=RATABLE))
    codec = CODECS[call.codec]
    lost = draw(st.integers(0, call.packets_received))
    expected = call.packets_received + lost
    assume(expected)
    events = draw(st.integers(1, min(lost, call.packets_received + 1))) if lost else 0
    one_way_us = draw(st.integers(0, min(emodel.ONE_WAY_US_MAX, longest_us(call) // 2)))
    r_milli, mos_milli = emodel.rate(
        codec.ie_milli, codec.bpl_milli, lost=lost, expected=expected, loss_events=events, one_way_us=one_way_us
    )
    mean = Reading(mos_milli, 2 * one_way_us, 1_000, divide_half_up(1_000_000 * lost, expected), 0)
    quality = Quality(
        method=QualityMethod.G107,
        band=AudioBand.NARROWBAND,
        kind=MosKind.CQ,
        observer=Observer.CALLER,
        samples=1,
        r_milli=r_milli,
        one_way_us=one_way_us,
        packets_expected=expected,
        packets_lost=lost,
        packets_discarded=draw(st.integers(0, call.packets_received)),
        loss_events=events,
        mean=mean,
        worst=None,
        best=None,
    )
    return replace(call, quality=quality)


FORMULAS = {
    (QualityMethod.RTPENGINE_10, AudioBand.NARROWBAND): rtpengine10_mos.mos_milli,
    (QualityMethod.RTPENGINE_13, AudioBand.NARROWBAND): rtpengine13_mos.mos_milli,
    (QualityMethod.RTPENGINE_13, AudioBand.FULLBAND): partial(rtpengine13_mos.mos_milli, fullband=True),
}


@st.composite
def rtpengine_readings(draw, formula, duration_ms):
    rtt_us, jitter_ms = draw(st.integers(1, min(2_000_000, 1000 * duration_ms + 1_000_000))), draw(st.integers(0, 300))
    # Beyond this the later formula gives more than its ceiling.
    most = 100 if formula is rtpengine10_mos.mos_milli else rtpengine13_mos.FALLING_LOSS_PPM_MAX // 10_000
    loss_ppm = 10_000 * draw(st.integers(0, most))
    mos_milli = formula(rtt_us, 1000 * jitter_ms, loss_ppm)
    return Reading(mos_milli, rtt_us, 1000 * jitter_ms, loss_ppm, draw(st.integers(0, duration_ms)))


@st.composite
def rtpengine_records(draw):
    """A call with the readings that either generation of rtpengine would have given."""
    call = draw(calls())
    duration_ms = call.end_ms - call.setup_ms
    method, band = draw(st.sampled_from(sorted(FORMULAS)))
    one = rtpengine_readings(FORMULAS[method, band], duration_ms)
    readings = draw(st.lists(one, min_size=1, max_size=1 + min(9, duration_ms // 1000)))
    worst = min(readings, key=lambda reading: reading.mos_milli)
    best = max(readings, key=lambda reading: reading.mos_milli)
    count = len(readings)
    # rtpengine cuts each mean off: to a tenth, a millisecond, a percent.
    steps = {"mos_milli": 100, "rtt_us": 1, "jitter_us": 1_000, "loss_ppm": 10_000}
    mean = Reading(
        *(sum(getattr(r, name) for r in readings) // (count * step) * step for name, step in steps.items()), 0
    )
    lost = call.packets_received * mean.loss_ppm // 1_000_000
    quality = Quality(
        method=method,
        band=band,
        kind=MosKind.CQ,
        observer=draw(st.sampled_from(Observer)),
        samples=count,
        r_milli=None,
        one_way_us=None,
        packets_expected=call.packets_received if lost or not mean.loss_ppm else 0,
        packets_lost=lost,
        packets_discarded=0,
        loss_events=0,
        mean=mean,
        worst=worst,
        best=best,
    )
    return replace(call, quality=quality)


@st.composite
def freeswitch_records(draw):
    """A call with the figures that FreeSWITCH would have given of what it received."""
    call = draw(calls())
    assume(call.packets_received)
    flaws = draw(st.integers(0, call.packets_received))
    r_milli, mos_milli = freeswitch_mos.rate(call.packets_received, flaws)
    # Each lost packet is a flaw.
    lost = draw(st.integers(0, flaws))
    expected = call.packets_received + lost
    mean = Reading(mos_milli, 0, draw(st.integers(0, 1_000_000)), divide_half_up(1_000_000 * lost, expected), 0)
    return replace(call, quality=quality_of(QualityMethod.FREESWITCH, mean, expected, lost, r_milli))


@st.composite
def reported_records(draw):
    """A call with an endpoint's or a tool's own figure, whatever it rests on."""
    call = draw(calls())
    band = draw(st.sampled_from(AudioBand))
    method = draw(st.sampled_from([QualityMethod.RFC3611, QualityMethod.MEASURED]))
    mean = Reading(draw(st.integers(1_000, 4_500)), draw(st.integers(0, min(10_000_000, longest_us(call)))), 0, 0, 0)
    quality = quality_of(method, mean, 0, 0, draw(st.none() | st.integers(0, 100_000)))
    return replace(call, quality=replace(quality, band=band))


def quality_of(method, mean, expected, lost, r_milli):
    """Return quality with a mean alone."""
    return Quality(
        method=method,
        band=AudioBand.NARROWBAND,
        kind=MosKind.LQ,
        observer=Observer.CALLER,
        samples=1,
        r_milli=r_milli,
        one_way_us=None,
        packets_expected=expected,
        packets_lost=lost,
        packets_discarded=0,
        loss_events=0,
        mean=mean,
        worst=None,
        best=None,
    )


@st.composite
def energy_records(draw):
    """A call with energy and carbon from the models."""
    call = draw(calls())
    method, boundary = draw(st.sampled_from(sorted(NETWORK_FACTORS)))
    device = draw(st.sampled_from(DeviceClass))
    least_mj, _ = energy.device_bounds_mj(device, talk_ms_of(call))
    _, most_mj = energy.device_bounds_mj(device, call.end_ms - call.setup_ms)
    device_mj = draw(st.integers(least_mj, most_mj))
    network_mj = energy.network_mj(method, boundary, call.octets_sent + call.octets_received, talk_ms_of(call))
    server_mj = draw(st.integers(0, 2_300 * (call.end_ms - call.setup_ms + 1000)))
    pue_milli = draw(st.integers(1_000, 3_000))
    total_mj = energy.total_mj(device_mj, network_mj, server_mj, pue_milli)
    assume(total_mj)
    zone = draw(st.sampled_from(ZONES))
    intensity = carbon.intensity_mg_per_kwh("ember-2026", zone)
    used = Energy(
        method=EnergyMethod(method),
        boundary=EnergyBoundary(boundary),
        device_class=device,
        device_mj=device_mj,
        network_mj=network_mj,
        server_mj=server_mj,
        pue_milli=pue_milli,
        grid_zone=zone,
        intensity_mg_per_kwh=intensity,
        intensity_table="ember-2026",
        co2_ug=carbon.co2_ug(total_mj, intensity),
    )
    return replace(call, energy=used)


RATED = st.one_of(g107_records(), rtpengine_records(), freeswitch_records(), reported_records())
