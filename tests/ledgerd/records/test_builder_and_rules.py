"""The rules accept whatever the builder builds from a call whose times are in order."""

from hypothesis import example, given
from hypothesis import strategies as st

from ledger.cdr import ConferenceTopology, Leg, read_records
from ledger.codec import encode
from ledger.genesis import VERSION_NEWEST
from ledger.models.tables import CODECS
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.records.builder import CarrierProfile, build_record
from tests.ledgerd.records.builder_kit import KEY, QUALITIES, SALTS, energy_profile

SETUP_MS = 1_790_000_000_000
RULES = {
    version: RuleSet(default_rule_set_pin("lifecycle", version), carbon_basis="lifecycle", version=version)
    for version in range(1, VERSION_NEWEST + 1)
}


@st.composite
def calls(draw):
    """Draw a call whose counters are near a whole number of streams, where the limits of the rules are."""
    codec = draw(st.sampled_from(sorted(CODECS.values(), key=lambda codec: codec.row)))
    duration_ms = draw(st.integers(0, 3_000) | st.integers(0, 8 * 3_600_000))
    per_stream = duration_ms * 1000 // (codec.packet_us or 20_000)
    counters = {}
    for side in ("caller", "callee"):
        packets = max(0, draw(st.integers(0, 8)) * per_stream + draw(st.integers(-3, 30)))
        size = draw(st.sampled_from([codec.payload_octets or 60, 160, 172, 1_500, 1_501]))
        counters[f"{side}_packets"] = draw(st.sampled_from([packets, packets, None]))
        counters[f"{side}_octets"] = draw(st.sampled_from([packets * size, packets * size, None]))
    return SourceCall(
        platform="kamailio",
        call_id="c",
        raw="{}",
        setup_ms=SETUP_MS,
        answer_ms=draw(st.sampled_from([0, SETUP_MS, SETUP_MS + duration_ms // 2])),
        end_ms=SETUP_MS + duration_ms,
        sip_code=200,
        codec=codec.name,
        topology=draw(st.none() | st.sampled_from(ConferenceTopology)),
        participants=draw(st.sampled_from([0, 2, 3, 4, 9])),
        qualities=tuple(draw(st.lists(QUALITIES, max_size=1))),
        **counters,
    )


def conference(topology, caller_streams, callee_streams):
    """Return a minute of a conference of four, with so many streams from each side."""
    return SourceCall(
        platform="kamailio",
        call_id="c",
        raw="{}",
        setup_ms=SETUP_MS,
        answer_ms=SETUP_MS,
        end_ms=SETUP_MS + 60_000,
        codec="PCMA",
        caller_packets=3_000 * caller_streams,
        callee_packets=3_000 * callee_streams,
        topology=topology,
        participants=4,
    )


@given(calls(), st.sampled_from(Leg), st.sampled_from(sorted(RULES)), st.booleans())
@example(conference(ConferenceTopology.SFU, 3, 3), Leg.ORIGINATING, 3, False)
@example(conference(ConferenceTopology.SFU, 1, 3), Leg.TERMINATING, 3, False)
@example(conference(ConferenceTopology.MESH, 3, 3), Leg.ORIGINATING, 2, False)
def test_the_rules_accept_what_the_builder_builds(call, leg, version, has_energy):
    profile = CarrierProfile(KEY, leg=leg, energy=energy_profile() if has_energy else None)
    record = build_record(call, profile, SALTS, version=version).record
    assert RULES[version].check_record(read_records([encode(record)])[0]) is None


def test_a_conference_keeps_its_codec_if_each_direction_fits():
    built = build_record(conference(ConferenceTopology.SFU, 1, 3), CarrierProfile(KEY), SALTS)
    assert (CODECS[built.record.codec].name, built.warnings) == ("PCMA", [])
