"""Streaming records omit contradictory values, and use the energy of the playback device."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from ledger.cdr import EnergyBoundary, Leg, StreamDevice, read_record
from ledger.codec import encode
from ledger.genesis import VERSION_NEWEST
from ledger.models import energy
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledger.streaming_session import Stalls, StreamMethod
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.streaming.player_reports import make_player
from ledgerd.records.builder import CarrierProfile, build_record
from tests.ledgerd.records.builder_kit import KEY, SALTS, energy_profile

FIXTURES = Path(__file__).parents[1] / "fixtures" / "streaming"
SESSION = make_player({}).parse((FIXTURES / "player.json").read_bytes())
PROFILE = CarrierProfile(KEY, energy=energy_profile())
RULES = RuleSet(default_rule_set_pin("lifecycle", VERSION_NEWEST), carbon_basis="lifecycle", version=VERSION_NEWEST)


def changed(**figures: object) -> SourceCall:
    """Return the session with other figures."""
    return replace(SESSION, stream=replace(SESSION.stream, figures=replace(SESSION.stream.figures, **figures)))


def test_a_session_becomes_a_record():
    record, private, warnings = build_record(SESSION, PROFILE, SALTS)
    assert read_record(encode(record)) == record
    assert RULES.check_record(record) is None
    assert (record.leg, record.octets_received, record.octets_sent, warnings) == (Leg.ORIGINATING, 2_303_000_000, 0, [])
    assert [field.value for field in private.fields[:3]] == [
        b"anna@example.com", b"film-77", SESSION.call_id.encode(),
    ]  # fmt: skip
    assert record.stream.quality.method is StreamMethod.SUMMARY_1
    assert 4_500 < record.stream.quality.mos_milli < 5_000


def test_energy_depends_on_the_device_and_network_type():
    open_ms = SESSION.end_ms - SESSION.answer_ms
    found = build_record(SESSION, PROFILE, SALTS).record.energy
    assert (found.device_class, found.device_mj) == (StreamDevice.TELEVISION, energy.device_energy_mj(300_000, open_ms))
    own = replace(SESSION, stream=replace(SESSION.stream, device=None, is_mobile=True))
    found = build_record(own, PROFILE, SALTS).record.energy
    assert (found.device_class, found.device_mj) == (StreamDevice.PHONE, energy.device_energy_mj(2_000, open_ms))
    expected = energy.network_mj(found.method, EnergyBoundary.MOBILE, 2_303_000_000, open_ms)
    assert (found.boundary, found.network_mj) == (EnergyBoundary.MOBILE, expected)


def test_delivery_side_records_the_octets_as_sent():
    record = build_record(replace(SESSION, leg=Leg.TERMINATING), PROFILE, SALTS).record
    assert (record.octets_sent, record.octets_received) == (2_303_000_000, 0)


@pytest.mark.parametrize(
    ("figures", "kept", "warning"),
    [
        ({"stalls": Stalls(2, 10**9, 10**9)}, {"stalls": None}, "stalls left out"),
        ({"stalls": Stalls(3, 900, 0)}, {"stalls": Stalls(3, 900, None)}, ""),
        ({"frames": 5, "frames_dropped": 6}, {"frames_dropped": None}, "dropped frames left out"),
        ({"switches": 0}, {"switches": None}, ""),
    ],
)
def test_contradictory_figure_is_dropped_and_the_record_stays_valid(figures, kept, warning):
    record, _, warnings = build_record(changed(**figures), PROFILE, SALTS)
    assert {name: getattr(record.stream, name) for name in kept} == kept
    assert RULES.check_record(record) is None
    assert len(warnings) == bool(warning)
    assert warning in "".join(warnings)


def test_played_time_is_capped_by_the_session_duration():
    short = replace(SESSION, end_ms=SESSION.answer_ms + 60_000)
    record = build_record(short, PROFILE, SALTS).record
    assert RULES.check_record(record) is None
    figures = record.stream
    assert figures.played_ms == 58_400
    assert figures.played_ms - 2 <= sum(each.played_ms for each in figures.video) <= figures.played_ms


def test_standard_mos_takes_precedence():
    document = {**json.loads((FIXTURES / "p1203.json").read_text()), "O46": 3.5, "mode": 0}
    call = make_player({}).parse(json.dumps(document).encode())
    assert build_record(call, PROFILE, SALTS).record.stream.quality.method is StreamMethod.P1203_0
