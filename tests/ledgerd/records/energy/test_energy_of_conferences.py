"""A mapping's conference columns produce a valid record with its topology and participants."""

import pytest
from msgspec.structs import astuple

from ledger.cdr import CallRecord, Conference, ConferenceRecord, ConferenceTopology, Service, read_record
from ledger.codec import encode
from ledger.genesis import VERSION_NEWEST
from ledger.partner_references import LINK_BYTES
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.records.builder import CarrierProfile, build_record, fit_protocol_version
from tests.ledgerd.cdr.platforms.mapping.kit import small
from tests.ledgerd.records.builder_kit import KEY, SALTS

RULES = RuleSet(default_rule_set_pin("lifecycle", VERSION_NEWEST), carbon_basis="lifecycle", version=VERSION_NEWEST)
COLUMNS = """
codec = "codec"
caller_packets = "sent"
caller_octets = "sent_octets"
callee_packets = "received"
callee_octets = "received_octets"
topology = { column = "room", map = { p2p = "mesh", bridge = "mcu", sfu = "sfu" } }
participants = "people"
"""


def call_in(**row: object) -> SourceCall:
    """Return a call of five seconds, PCMA, of which one stream has 250 packets and 40,000 octets."""
    return small(**{"codec": "PCMA", "sent": 250, "sent_octets": 40_000, **row}, more=COLUMNS)


def test_conference_record_has_topology_and_participant_count() -> None:
    call = call_in(room="sfu", people=6, received=1_250, received_octets=200_000)
    record, _, warnings = build_record(call, CarrierProfile(KEY), SALTS)
    assert warnings == []
    assert isinstance(record, ConferenceRecord)
    assert (record.version, record.service, record.codec) == (4, Service.CONFERENCE, 4)
    assert record.conference == Conference(ConferenceTopology.SFU, 6)
    assert record.link == bytes(LINK_BYTES)
    assert read_record(encode(record)) == record
    assert RULES.check_record(record) is None


@pytest.mark.parametrize(
    ("room", "people", "sent", "received", "codec"),
    [
        ("p2p", 4, 750, 750, 4),
        ("p2p", 4, 1_500, 750, 0),  # twice what three streams have
        ("bridge", 40, 250, 250, 4),
        ("bridge", 40, 250, 1_250, 0),
        ("sfu", 6, 250, 1_250, 4),
    ],
)
def test_packet_limit_accounts_for_all_conference_streams(
    room: str, people: int, sent: int, received: int, codec: int
) -> None:
    record, _, _ = build_record(
        call_in(room=room, people=people, sent=sent, received=received), CarrierProfile(KEY), SALTS
    )
    assert record.codec == codec
    assert RULES.check_record(record) is None


@pytest.mark.parametrize(
    ("row", "warning"),
    [
        ({"room": "sfu"}, "conference details left out: the number of participants is unknown"),
        ({"people": 5}, "conference details left out: the topology is unknown"),
        ({"room": "", "people": ""}, ""),
    ],
)
def test_half_a_conference_is_left_out(row: dict[str, object], warning: str) -> None:
    record, _, warnings = build_record(call_in(**row), CarrierProfile(KEY), SALTS)
    assert type(record) is CallRecord
    assert warnings == [warning][: bool(warning)]


def test_unknown_topology_is_noted_and_the_call_is_kept() -> None:
    call = call_in(room="zoo", people=5)
    assert call.topology is None
    assert [note.partition(" left out")[0] for note in call.notes] == ["topology (room)"]


def test_chains_of_earlier_versions_get_a_plain_record() -> None:
    record = build_record(call_in(room="sfu", people=6), CarrierProfile(KEY), SALTS).record
    assert fit_protocol_version(record, 3) is record
    plain = fit_protocol_version(record, 2)
    assert type(plain) is CallRecord
    assert plain.version == 1
    assert astuple(plain)[1:] == astuple(record)[1:-2]
