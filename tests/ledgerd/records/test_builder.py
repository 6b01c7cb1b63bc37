"""Building a record from a parsed call: which values are kept, and which are omitted with a warning."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.cdr import (
    CallRecord,
    DeviceClass,
    EnergyBoundary,
    EnergyMethod,
    Leg,
    Observer,
    QualityMethod,
    ReleasedBy,
    Service,
    call_commitment,
)
from ledger.codec import decode, encode
from ledger.commitment import check_field, party_commitment
from ledger.errors import ConfigError
from ledger.models import carbon, energy, rtpengine10_mos, rtpengine13_mos
from ledger.models.tables import CODECS
from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceQuality, SourceQualityReading
from ledgerd.records.builder import CarrierProfile, build_record, fresh_salts
from tests.ledger.field_proofs import prove_field
from tests.ledgerd.records.builder_kit import FIXTURES, KEY, QUALITIES, SALTS, ZONE, energy_profile, recorded

SAMPLES = [json.loads(line) for line in (FIXTURES / "kamailio-5.6.3-acc_json-cdr.jsonl").read_text().splitlines()]


def with_quality(call: SourceCall, **changes: object) -> SourceCall:
    """Return ``call`` with only what the caller heard, and with changes to that."""
    return replace(call, qualities=(replace(call.qualities[1], **changes),))


def test_recorded_call_becomes_a_record():
    """Every field of the record, from a call that a real proxy reported."""
    call = recorded("answered", 1)
    record, private, warnings = build_record(call, CarrierProfile(KEY, energy=energy_profile()), SALTS)
    assert warnings == []
    assert decode(encode(record), CallRecord) == record
    assert record.party_commitment == party_commitment(private)
    assert record.call_commitment == call_commitment(KEY, call.call_id, call.from_tag, 1)
    assert (record.setup_ms, record.answer_ms, record.end_ms) == (call.setup_ms, call.answer_ms, call.end_ms)
    assert (record.sip_code, record.q850_cause, record.released_by) == (200, 16, ReleasedBy.CALLEE)
    assert (record.packets_sent, record.octets_sent) == (call.caller_packets, call.caller_octets)
    assert (record.packets_received, record.octets_received) == (call.callee_packets, call.callee_octets)
    codec = CODECS[record.codec]
    assert (codec.name, codec.packet_us, codec.concealment) == ("PCMA", 20_000, "plc")


def test_record_has_the_worse_direction_on_any_leg():
    call = recorded("answered", 1)
    caller, callee = call.qualities[1:]
    near = build_record(call, CarrierProfile(KEY), SALTS).record.quality
    far = build_record(call, CarrierProfile(KEY, leg=Leg.TERMINATING), SALTS).record.quality
    between = build_record(call, CarrierProfile(KEY, leg=Leg.TRANSIT), SALTS).record.quality
    assert (near.method, near.observer) == (QualityMethod.RTPENGINE_10, Observer.CALLER)
    assert (near.mean.mos_milli, near.worst.mos_milli, near.best.mos_milli) == (
        caller.average.mos_milli,
        caller.lowest.mos_milli,
        caller.highest.mos_milli,
    )
    assert (near.samples, near.mean.loss_ppm, near.worst.rtt_us) == (
        caller.samples,
        caller.average.loss_ppm,
        caller.lowest.rtt_us,
    )
    assert caller.average.mos_milli < callee.average.mos_milli
    assert near == far == between


def test_counters_are_seen_from_the_carriers_side():
    call = recorded("answered")
    far = build_record(call, CarrierProfile(KEY, leg=Leg.TERMINATING), SALTS).record
    assert (far.packets_sent, far.packets_received) == (call.callee_packets, call.caller_packets)


def test_older_document_falls_to_the_complete_observer():
    """Where the caller's figures lack round trip and jitter, those over both legs are taken, without extremes."""
    record, _, warnings = build_record(parse_cdr(SAMPLES[0]), CarrierProfile(KEY, energy=energy_profile()), SALTS)
    assert (record.quality.observer, record.quality.mean.mos_milli) == (Observer.BOTH, 4300)
    assert (record.quality.worst, record.quality.best, warnings) == (None, None, [])
    assert (record.codec, record.packets_sent, record.octets_received) == (0, 0, 0)


@pytest.mark.parametrize("kind", ["busy", "cancelled", "without-rtcp"])
def test_no_quality_is_no_warning(kind):
    """A missing MOS is not a bad one."""
    record, _, warnings = build_record(recorded(kind), CarrierProfile(KEY, energy=energy_profile()), SALTS)
    assert (record.quality, warnings) == (None, [])
    assert decode(encode(record), CallRecord) == record


READING = SourceQualityReading(4400, 500, 0, 0, 1000)


@pytest.mark.parametrize(
    ("changes", "warning"),
    [
        (
            {"average": replace(READING, mos_milli=4500, at_ms=None), "lowest": None, "highest": None},
            (
                "The mean MOS is 4.5, but the maximum for the rtpengine_10 formula is 4.4: check which method and "
                "band the platform used (quality.mean.mos_milli is 4500, expected <= 4400)"
            ),
        ),
        (
            {"lowest": replace(READING, mos_milli=2000)},
            (
                "The worst reading's MOS is 2.0, but the rtpengine_10 formula gives 4.4 (+- 0.1) for its round trip of "
                "0.5 ms, jitter of 0 ms and loss of 0 %: check the version of rtpengine "
                "(quality.worst.mos_milli is 2000, expected 4400 +- 100)"
            ),
        ),
        (
            {"highest": replace(READING, loss_ppm=200_000)},
            (
                "The best reading's MOS is 4.4, but the rtpengine_10 formula gives 2.2 (+- 0.1) for its round trip of "
                "0.5 ms, jitter of 0 ms and loss of 20 %: check the version of rtpengine "
                "(quality.best.mos_milli is 4400, expected 2200 +- 100)"
            ),
        ),
        (
            {"average": replace(READING, mos_milli=3900)},
            (
                "The mean MOS is 3.9, below the worst reading's 4.0: check for readings from another call, or from "
                "the other side (quality.mean.mos_milli is 3900, expected worst 4000 <= mean <= best 4200)"
            ),
        ),
        ({"average": replace(READING, mos_milli=4400), "highest": None, "lowest": None, "samples": 1}, ""),
    ],
)
def test_contradictory_quality_is_dropped_and_the_record_is_kept(changes, warning):
    """The record stays, without quality, and the warning names figure and bound."""
    call = with_quality(recorded("answered", 1), **changes)
    record, _, warnings = build_record(call, CarrierProfile(KEY), SALTS)
    if not warning:
        assert (record.quality.mean.mos_milli, warnings) == (4400, [])
        return
    assert record.quality is None
    assert warnings == [f"quality left out: {warning}"]


def test_best_below_mean():
    call = recorded("answered", 1)
    mean = replace(call.qualities[1].average, mos_milli=4400)
    low = SourceQualityReading(4200, 500, 0, 30_000, 1000)
    call = with_quality(call, average=mean, lowest=None, highest=low)
    assert build_record(call, CarrierProfile(KEY), SALTS).warnings == [
        (
            "quality left out: The mean MOS is 4.4, above the best reading's 4.2: check for readings from another "
            "call, or from the other side (quality.mean.mos_milli is 4400, expected worst unknown <= mean <= best 4200)"
        )
    ]


def test_incomplete_mean_is_used_only_without_a_complete_one():
    """Those with all figures come first; where there are none, unknown ones are 0."""
    call = recorded("answered")
    alone = SourceQuality(Observer.CALLER, None, replace(READING, rtt_us=None), None, None)
    record, _, warnings = build_record(replace(call, qualities=(alone,)), CarrierProfile(KEY), SALTS)
    assert (record.quality.mean.mos_milli, record.quality.mean.rtt_us, record.quality.samples) == (4400, 0, 0)
    assert warnings == []
    whole = replace(alone, observer=Observer.CALLEE, samples=1, average=READING)
    record = build_record(replace(call, qualities=(alone, whole)), CarrierProfile(KEY), SALTS).record
    assert record.quality.observer is Observer.CALLEE


def test_reading_time_is_clamped_to_the_end_of_the_call():
    """rtpengine counts whole seconds; the last report may seem to come after BYE."""
    call = recorded("answered")
    lowest = replace(call.qualities[1].lowest, at_ms=3_600_000)
    quality = build_record(with_quality(call, lowest=lowest), CarrierProfile(KEY), SALTS).record.quality
    assert quality.worst.at_ms == call.end_ms - call.setup_ms


COUNTERS = ("caller_packets", "caller_octets", "callee_packets", "callee_octets")


@pytest.mark.parametrize(
    ("counters", "expected", "warning"),
    [
        (
            (300, 48_000, 2**32 - 1, 48_000),
            (300, 48_000, 0, 48_000),
            "callee packet count left out: expected at most 75",
        ),
        (
            (300, 2**32 - 1, 290, 46_400),
            (300, 0, 290, 46_400),
            "caller octet count left out: expected at most 450000",
        ),
        ((300, 48_000, None, 2**42), (300, 48_000, 0, 0), "callee octet count left out: expected at most "),
    ],
)
def test_a_counter_that_was_never_set_is_left_out(counters, expected, warning):
    """-1 without its sign: it is nobody's speech, and its octets would be charged with energy."""
    call = replace(recorded("answered"), **dict(zip(COUNTERS, counters, strict=True)))
    record, _, warnings = build_record(call, CarrierProfile(KEY, energy=energy_profile()), SALTS)
    assert (record.packets_sent, record.octets_sent, record.packets_received, record.octets_received) == expected
    assert (CODECS[record.codec].name, len(warnings)) == ("PCMA", 1)
    assert warnings[0].startswith(warning)


@pytest.mark.parametrize(
    ("callee", "request_uri", "service"),
    [
        ("urn:service:sos", "", Service.EMERGENCY),
        ("URN:Service:SOS.police", "", Service.EMERGENCY),
        ('"Help" <urn:service:sos.fire>;tag=7', "", Service.EMERGENCY),
        ("sip:112@alpha.example", "urn:service:sos", Service.EMERGENCY),
        ("sip:112@alpha.example", "sip:112@192.0.2.1", Service.CONFERENCE),
        ("urn:service:test.sos", "urn:service:sosta", Service.CONFERENCE),
        ("sip:urn:service:sos@alpha.example", "", Service.CONFERENCE),
        ("", "", Service.CONFERENCE),
    ],
)
def test_sos_urn_marks_an_emergency_call(callee, request_uri, service):
    """RFC 5031, on any platform, and whatever its adapter or the carrier's profile says."""
    call = replace(recorded("answered"), callee=callee, request_uri=request_uri, service=Service.CONFERENCE)
    assert build_record(call, CarrierProfile(KEY), SALTS).record.service is service


@pytest.mark.parametrize(
    ("codec", "packets", "octets", "expected"),
    [
        ("G.722", 300, 48_000, ("G722", 20_000)),
        ("9", 300, 48_000, ("G722", 20_000)),
        ("G.711 A-law", 600, 48_000, ("PCMA", 10_000)),
        ("G723", 200, 4_000, ("G723-5.3", 30_000)),
        ("PCMU", 300, 48_000, ("PCMU", 20_000)),
        ("pcma", 600, 48_000, ("PCMA", 10_000)),
        ("PCMU", 200, 48_000, ("PCMU", 30_000)),
        ("PCMU", None, None, ("PCMU", 20_000)),
        ("G722", 300, 48_000, ("G722", 20_000)),
        ("opus", 300, 21_137, ("opus", 20_000)),
        ("", 300, 48_000, ("unknown", 0)),
    ],
)
def test_codec_row_is_chosen_by_name_and_packet_size(codec, packets, octets, expected):
    """Name and octets a packet give the row."""
    call = replace(recorded("answered"), codec=codec, caller_packets=packets, caller_octets=octets)
    call = replace(call, callee_packets=None, callee_octets=None)
    record, _, warnings = build_record(call, CarrierProfile(KEY), SALTS)
    assert (CODECS[record.codec].name, CODECS[record.codec].packet_us, warnings) == (*expected, [])


def test_unregistered_codec_is_recorded_as_unknown_with_a_warning():
    record, _, warnings = build_record(replace(recorded("answered"), codec="QCELP"), CarrierProfile(KEY), SALTS)
    assert (record.codec, warnings) == (0, ["codec QCELP is not in the registry: recorded as unknown"])


@pytest.mark.parametrize(
    ("codec", "told"), [("+447700900123", "+000000000000"), ("sip:anna@host.test", "xxx:xxxx@xxxx.xxxx"), ("7x", "0x")]
)
def test_private_value_in_the_codec_column_is_not_disclosed(codec: str, told: str) -> None:
    _, _, warnings = build_record(replace(parse_cdr(SAMPLES[0]), codec=codec), CarrierProfile(KEY), SALTS)
    assert f"codec {told} is not in the registry: recorded as unknown" in warnings


def test_codec_is_recorded_as_unknown_if_the_packet_count_is_too_high():
    """A flood of packets would break the rule on packet time; the codec is then what cannot be right."""
    call = replace(recorded("answered"), caller_packets=5_000, caller_octets=800_000)
    record, _, warnings = build_record(call, CarrierProfile(KEY), SALTS)
    assert (record.codec, record.packets_sent) == (0, 5_000)
    assert warnings == [
        "5000 packets are more than PCMA can send in a call of this duration: codec recorded as unknown"
    ]


def test_energy_and_co2_are_computed_from_the_profile():
    """Each part by its model, and CO2 by the pinned intensity."""
    call, profile = recorded("answered"), energy_profile()
    found = build_record(call, CarrierProfile(KEY, energy=profile), SALTS).record.energy
    talk_ms = call.end_ms - call.answer_ms
    octets = call.caller_octets + call.callee_octets
    assert found.device_mj == 2 * talk_ms
    assert found.server_mj == (500 * talk_ms + 500) // 1000
    assert found.network_mj == energy.network_mj(profile.network_method, profile.boundary, octets, talk_ms)
    total_mj = energy.total_mj(found.device_mj, found.network_mj, found.server_mj, 1_400)
    assert found.intensity_mg_per_kwh == carbon.intensity_mg_per_kwh(*ZONE)
    assert found.co2_ug == carbon.co2_ug(total_mj, found.intensity_mg_per_kwh)


def test_unanswered_call_uses_no_energy():
    """No talk, no media: nothing was used, and nothing is made up."""
    found = build_record(recorded("busy"), CarrierProfile(KEY, energy=energy_profile()), SALTS).record.energy
    assert (found.device_mj, found.network_mj, found.server_mj, found.co2_ug) == (0, 0, 0, 0)


@pytest.mark.parametrize(
    ("changes", "where"),
    [
        ({"device_mw": 20_000}, "device_mw"),
        ({"device_class": DeviceClass.NONE}, "device_mw"),
        ({"boundary": EnergyBoundary.CORE_ACCESS}, "boundary"),
        ({"network_method": EnergyMethod.METERED}, "boundary"),
        ({"server_mw": -1}, "server_mw"),
        ({"pue_milli": 999}, "pue_milli"),
        ({"grid_zone": "ZZ"}, "grid_zone"),
        ({"intensity_table": "guess"}, "grid_zone"),
    ],
)
def test_energy_profile_refused(changes, where):
    """A profile whose records no node would take is refused when it is made."""
    with pytest.raises(ConfigError) as caught:
        energy_profile(**changes)
    assert caught.value.where == where


def test_private_part_is_provable_field_by_field():
    """The callee can be shown without the caller; fresh salts differ."""
    call = recorded("answered")
    record, private, _ = build_record(call, CarrierProfile(KEY), fresh_salts())
    values = {field.name: field.value.decode() for field in private.fields}
    assert values["callee"] == "+12025550123"
    assert json.loads(values["raw"])["call_id"] == values["call_id"] == call.call_id
    callee = next(field for field in private.fields if field.name == "callee")
    check_field(callee, prove_field(private, "callee"), record.party_commitment)
    assert len({*fresh_salts(), *fresh_salts()}) == 14


@given(st.lists(QUALITIES, max_size=3), st.sampled_from(list(Leg)))
def test_any_quality_becomes_a_consistent_record(qualities, leg):
    """Whatever a platform reports, the record encodes, and its quality is null or agrees with the formula."""
    call = replace(recorded("answered"), qualities=tuple(qualities))
    record, _, warnings = build_record(call, CarrierProfile(KEY, leg=leg), SALTS)
    assert decode(encode(record), CallRecord) == record
    if record.quality is None:
        assert bool(warnings) == bool(qualities)
        return
    for reading in (record.quality.worst, record.quality.best):
        if reading:
            # The figures tell which generation's formula it is.
            rate = (
                rtpengine13_mos.mos_milli
                if record.quality.method is QualityMethod.RTPENGINE_13
                else rtpengine10_mos.mos_milli
            )
            assert abs(reading.mos_milli - rate(reading.rtt_us, reading.jitter_us, reading.loss_ppm)) <= 100
            assert reading.at_ms <= record.end_ms - record.setup_ms
