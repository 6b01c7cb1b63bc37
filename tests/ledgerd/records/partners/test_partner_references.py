"""Calls with partners get a reference that the partner can read; other records are unchanged."""

import json
import re
import time
import tomllib
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.cdr import (
    CallRecord,
    Conference,
    ConferenceRecord,
    ConferenceTopology,
    Leg,
    LinkedRecord,
    read_record,
    record_key_of,
)
from ledger.codec import encode
from ledger.errors import ConfigError
from ledger.partner_references import NO_CALL, ReferenceSecret, ReferenceTokens, read_references
from ledger.rules.ruleset import RuleSet
from ledger.util.time_units import DAY_MS
from ledgerd.agent.building.build_results import BuiltRecord, PostponedDocument
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import ChainRules, RecordBuilder
from ledgerd.agent.building.record_drafter import CallToBuild
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.asterisk.adapter import COLUMNS, make_asterisk
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.partners.call_routes import FROM_PARTNER, TO_PARTNER
from ledgerd.records.partners.partner_references import PartnerReferences, announcement_id, parse_partners
from ledgerd.records.sensitive_calls import SensitiveCallDetector
from tests.ledgerd.agent.agent_kit import GENESIS, NOW_MS, SECRET, cdr
from tests.ledgerd.cdr.documents import split_documents
from tests.ledgerd.cdr.kit import FIRST_DAY, SHARED, linking
from tests.ledgerd.cdr.platforms.full_call import CALL
from tests.ledgerd.cdr.platforms.mapping.kit import SMALL
from tests.ledgerd.cdr.trunks.kit import route_with

FIXTURES = Path(__file__).parents[2] / "fixtures"


def records_by(
    member: str,
    linked: PartnerReferences | None,
    *documents: bytes,
    version: int = 2,
    kind: DocumentKind = DocumentKind.KAMAILIO,
    options: dict[str, Any] | None = None,
) -> list[CallRecord]:
    """Return what a member's agent makes of CDRs."""
    rules = RuleSet(GENESIS.rules, carbon_basis="lifecycle", version=version)
    maker = RecordBuilder(
        adapters=Adapters(options or {}).by_kind,
        profile=CarrierProfile(SECRET, linking=linked, sensitive=SensitiveCallDetector(linking=linked)),
        chain=ChainRules(rules, GENESIS.parameters),
        member_id=member,
        times=JoinTimeouts(),
    )
    frames = [Frame(n, NOW_MS, int(kind), one) for n, one in enumerate(documents, 1)]
    made = maker.build_all(frames, NOW_MS)
    # Rows of Asterisk wait for others of their call.
    waiting = [
        maker.parse(frame) for frame, one in zip(frames, made, strict=True) if isinstance(one, PostponedDocument)
    ]
    made += maker.build_records([CallToBuild(call, call) for call in waiting if isinstance(call, SourceCall)], NOW_MS)
    return [read_record(one.data) for one in made if isinstance(one, BuiltRecord)]


def tokens_in(member: str, record: CallRecord) -> ReferenceTokens | None:
    """Return what the other carrier reads in a record of ``member``."""
    assert isinstance(record, LinkedRecord)
    key = ReferenceSecret("", 1, FIRST_DAY, None, SHARED).key_of(record.setup_ms // DAY_MS)
    return read_references(key, [(record_key_of(member, record), record.setup_ms)], [record.link])[0]


def test_both_carriers_say_the_same_of_one_call() -> None:
    document = cdr(1, src_ip="192.0.2.1", gateway="bora-london-3")
    (sent,) = records_by("alba", linking("bora", {"gateway": ["bora-*", "other"]}), document)
    (taken,) = records_by("bora", linking("alba", {"address": "192.0.2.0/24"}), document)
    assert isinstance(sent, LinkedRecord)
    assert isinstance(taken, LinkedRecord)
    assert sent.link != taken.link
    assert tokens_in("alba", sent) == tokens_in("bora", taken)
    # Nobody takes one carrier's record for the other's.
    assert tokens_in("bora", sent) is None


@pytest.mark.parametrize(
    ("version", "fields", "origin"),
    [
        (3, {"from": "sip:+33123456789@example.net"}, 3312),
        (3, {"from": "sip:anonymous@anonymous.invalid"}, 1),
        # A partner on an earlier release records this origin, although the number is too short to exist.
        (3, {"from": "sip:+3312345@example.net"}, 3312),
        (2, {"from": "sip:+33123456789@example.net"}, 0),
    ],
)
def test_caller_location_is_included_since_version_3(version: int, fields: dict[str, str], origin: int) -> None:
    linked = linking("bora", {"address": "192.0.2.1"})
    (sent,) = records_by("alba", linked, cdr(1, dst_ip="192.0.2.1", src_ip="10.0.0.1", **fields), version=version)
    tokens = tokens_in("alba", sent)
    assert tokens is not None
    assert tokens.origin == origin


def test_nothing_is_disclosed_about_a_sensitive_caller() -> None:
    linked = linking("bora", {"address": "192.0.2.1"})
    call = (
        Adapters({})
        .by_kind[DocumentKind.KAMAILIO]
        .parse(cdr(1, dst_ip="192.0.2.1", src_ip="10.0.0.1", sensitive="yes"))
    )
    kept = SensitiveCallDetector(linking=linked).remove_parties(call).raw.encode()
    (sent,) = records_by("alba", linked, kept, version=3)
    tokens = tokens_in("alba", sent)
    assert tokens is not None
    assert tokens.origin == 0


def test_announcement_token_matches_even_if_the_call_id_changes() -> None:
    """Also where a border between the two has changed its Call-ID, and where only one of them heard of it."""
    own, other = linking("bora", {"address": "192.0.2.1"}), linking("alba", {"address": "192.0.2.7"})
    announced = {"announcement": "0123456789ABCDEF" * 2}
    said = []
    for call_id, fields in (("one", announced), ("two", announced), ("one", {})):
        # The caller's side knows the other one by where it sent the call.
        (sent,) = records_by("alba", own, cdr(1, dst_ip="192.0.2.1", src_ip="10.0.0.1", call_id=call_id, **fields))
        (taken,) = records_by("bora", other, cdr(1, src_ip="192.0.2.7", call_id=call_id, **fields))
        assert tokens_in("alba", sent) == tokens_in("bora", taken)
        said.append(tokens_in("alba", sent))
    first, changed, unheard = said
    assert None not in said
    assert first.announced == changed.announced != unheard.announced == NO_CALL
    assert first.call == unheard.call != changed.call


ID = "0123456789abcdef" * 2


@pytest.mark.parametrize(
    ("document", "expected"),
    [
        (f'{{"announcement":"{ID}"}}', ID),
        (f'{{"variables": {{"sip_h_X-Call-Announcement" : "{ID.upper()}"}}}}', ID),
        (
            json.dumps(
                f"<cdr><variables><sip_h_X-Call-Announcement>{ID}</sip_h_X-Call-Announcement></variables></cdr>"
            ),
            ID,
        ),
        ('{"announcement":""}', ""),
        (json.dumps({"call_id": f"announcement>{ID}"}), ""),
        (f'<cdr><variables></variables><name>"announcement":"{ID}" announcement>{ID}</name></cdr>', ""),
        (f'{{"announcement":"{ID}0"}}', ""),
        (json.dumps({"from": f'"announcement":"{ID}"'}), ""),
    ],
)
def test_announcement_id_is_extracted_from_json_and_xml(document: str, expected: str) -> None:
    assert announcement_id(document) == expected


def test_a_row_of_asterisk_tells_partner_and_announcement() -> None:
    """Its columns have names only in the configuration."""
    known = {"dstchannel": "PJSIP/bora-7", "disposition": "ANSWERED", "channel": "PJSIP/a", "announcement": ID}
    known |= dict.fromkeys(("start", "answer", "end"), "2026-11-24 10:00:00")
    columns = [*COLUMNS, "announcement"]
    call = make_asterisk({"columns": columns}).parse(",".join(known.get(name, "") for name in columns).encode())
    assert PartnerReferences(parse_partners({"bora": {"dstchannel": "PJSIP/bora-*"}}), ()).partner_of(call) == "bora"
    assert announcement_id(call.raw) == ID


@pytest.mark.parametrize(
    ("source", "file", "table"),
    [
        ("asterisk-json", "asterisk/cdr.jsonl", {"dstchannel": "PJSIP/carrier-b-*"}),
        ("cucm-cdr", "cucm/cdr_StandAloneCluster_01_202611211506_17", {"destDeviceName": "SEP0007*"}),
        ("freeswitch", "freeswitch/b-leg.cdr.json", {"variables.channel_name": "sofia/external/+49*"}),
        ("freeswitch", "freeswitch/b-leg.cdr.json", {"callflow.caller_profile.network_addr": "192.0.2.17"}),
        ("freeswitch", "freeswitch/a-leg-plain-values.cdr.json", {"variables.channel_name": "*@carrier-a.example"}),
        ("freeswitch-xml", "freeswitch/b-leg.cdr.xml", {"variables.channel_name": "sofia/external/+49*"}),
        ("freeswitch-xml", "freeswitch/b-leg.cdr.xml", {"callflow.caller_profile.network_addr": "192.0.2.17"}),
        ("opensips", "opensips/cdrs.jsonl", {"address": "127.0.0.1"}),
    ],
)
def test_partner_is_matched_by_a_field_of_each_platform(source: str, file: str, table: dict[str, str]) -> None:
    """Also in XML, and where values are URL-encoded."""
    adapter = Adapters({}).by_name[source]
    source_call = adapter.parse(split_documents(adapter, (FIXTURES / file).read_bytes())[0][0])
    call = source_call if isinstance(source_call, SourceCall) else source_call.call
    assert call is not None
    assert PartnerReferences(parse_partners({"bora": table}), ()).partner_of(replace(call, source_address="")) == "bora"
    assert PartnerReferences(parse_partners({"bora": {"variables.nothing": "*"}}), ()).partner_of(call) == ""


def test_call_without_a_known_partner_gets_no_link() -> None:
    own = linking("bora", {"address": "192.0.2.1"})
    documents = [cdr(1, src_ip="192.0.2.2"), cdr(2), cdr(3, src_ip="192.0.2.1")]
    found = records_by("alba", own, *documents)
    assert [record.version for record in found] == [1, 1, 2]
    plain = records_by("alba", None, *documents)
    # Commitments have random salts; all else is the same to the byte, and as long.
    longer = [len(encode(one)) - len(encode(other)) for one, other in zip(found, plain, strict=True)]
    assert longer == [0, 0, 42]
    assert [record.version for record in records_by("alba", own, *documents, version=1)] == [1, 1, 1]


def test_a_day_without_an_agreement_has_no_links() -> None:
    secret = ReferenceSecret("bora", 1, FIRST_DAY + 9, None, SHARED)
    late = PartnerReferences(parse_partners({"bora": {"address": "192.0.2.1"}}), (secret,))
    assert [record.version for record in records_by("alba", late, cdr(1, src_ip="192.0.2.1"))] == [1]


def test_link_for_all_gives_every_record_a_distinct_link() -> None:
    own = linking("bora", {"address": "192.0.2.1"}, is_for_all=True)
    found = records_by("alba", own, *(cdr(number, src_ip=f"192.0.2.{1 + number % 2}") for number in range(40)))
    assert {record.version for record in found} == {2}
    assert len({record.link for record in found if isinstance(record, LinkedRecord)}) == 40
    assert [tokens_in("alba", record) is not None for record in found] == [number % 2 == 0 for number in range(40)]


def test_linking_preserves_stream_and_conference_records(tmp_path: Path) -> None:
    own = linking("bora", {"address": "192.0.2.1"}, is_for_all=True)
    session = json.loads((FIXTURES / "streaming" / "player.json").read_text()) | {"start": NOW_MS - 4_000_000}
    (stream,) = records_by("alba", own, json.dumps(session).encode(), kind=DocumentKind.PLAYER)
    assert stream.version == 3
    mapping = tmp_path / "pbx.toml"
    mapping.write_text(f'format = "json"\n{SMALL}topology = "room"\nparticipants = "people"\n')
    row = json.dumps(
        ["pbx", {"id": "c", "start": NOW_MS // 1000 - 100, "secs": 5, "room": "sfu", "people": 6}]
    ).encode()
    options = {"mapped": {"pbx": {"file": str(mapping)}}}
    (conference,) = records_by("alba", own, row, version=3, kind=DocumentKind.MAPPED, options=options)
    assert isinstance(conference, ConferenceRecord)
    assert conference.conference == Conference(ConferenceTopology.SFU, 6)
    assert any(conference.link)


@pytest.mark.parametrize(
    "raw",
    [
        '{"call":[{"trunk":"beta-1"}],"reports":["VQSessionReport"]}',
        '{"call":[{"trunk":""},{"trunk":"beta-1"}]}',
        '{"call":[{"trunk":"beta-1"},{"trunk":"other"}]}',
    ],
    ids=["with a report", "in the second part", "in the first part"],
)
def test_a_partner_is_found_in_a_call_of_several_documents(raw: str) -> None:
    references = linking("bora", {"incoming": {"trunk": "beta-*"}})
    assert references.find_partners(CallSides("", raw)).first == "bora"
    assert route_with(references, "bora", "", raw).source == FROM_PARTNER
    assert route_with(references, "bora", "", raw).trunk == "beta-*"
    assert references.find_partners(CallSides("", '{"call":[{}],"reports":[{"trunk":"beta-1"}]}')).first == ""


def test_partner_is_matched_by_nested_and_numeric_fields() -> None:
    partners = parse_partners({"bora": {"variables.gateway": "b?ra"}, "cima": {"trunk": "7"}})
    own = PartnerReferences(partners, ())
    calls = [
        ({"variables": {"gateway": "bora"}}, "bora"),
        ({"variables": "bora"}, ""),
        ({"trunk": 7}, "cima"),
        ({"trunk": "77"}, ""),
        ([], ""),
    ]
    for document, expected in calls:
        assert own.partner_of(replace(CALL, raw=json.dumps(document))) == expected


@pytest.mark.parametrize(
    ("name", "table", "message"),
    [
        ("Bora", {"address": "192.0.2.1"}, "invalid member name"),
        ("bora", {"address": "sbc.example"}, "partners.bora.address: invalid address"),
        ("bora", {}, "no rules are defined for this partner"),
        ("bora", {"gateway": 5}, "partners.bora.gateway: must be a string"),
        ("bora", {"incoming": {"address": "192.0.2.1"}}, "an address cannot be limited to one direction"),
    ],
)
def test_invalid_partner_table_is_refused(name: str, table: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        parse_partners({name: table})


def documented_asterisk() -> dict[str, Any]:
    """Return the options that docs/connect/asterisk.md has for rows with columns of one's own."""
    text = (Path(__file__).parents[4] / "docs" / "connect" / "asterisk.md").read_text()
    blocks = map(tomllib.loads, re.findall(r"^```toml\n(.*?)^```$", text, re.MULTILINE | re.DOTALL))
    options = [block["sources"]["asterisk"] for block in blocks if "sources" in block]
    return next(one for one in options if "columns" in one) | {"timezone": "UTC"}


def test_incoming_asterisk_call_matches_the_sending_carriers_record() -> None:
    """The caller's carrier has a Kamailio, and both carriers the configurations of the documents."""
    options = documented_asterisk()
    second = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(NOW_MS // 1000 - 60))
    row = dict.fromkeys(options["columns"], "") | dict.fromkeys(("start", "answer", "end"), second)
    row |= {"channel": "PJSIP/carrier-a-0000001a", "dstchannel": "PJSIP/desk-0000001b", "disposition": "ANSWERED"}
    row |= {"dst": "+4930901820", "sip_call_id": "behind the border", "sip_from_tag": "1", "announcement": ID}
    sent_at = f"{NOW_MS // 1000 - 60}.000"
    times = dict.fromkeys(("setup_time", "start_time", "end_time"), sent_at)
    (sent,) = records_by(
        "alba",
        linking("bora", {"address": "192.0.2.1"}),
        cdr(1, dst_ip="192.0.2.1", to="sip:+4930901820@gw", announcement=ID, **times),
    )
    (taken,) = records_by(
        "bora",
        linking("alba", {"channel": "PJSIP/carrier-a-*"}),
        ",".join(f'"{value}"' for value in row.values()).encode(),
        kind=DocumentKind.ASTERISK_CSV,
        options={"asterisk": options},
    )
    assert (sent.leg, taken.leg) == (Leg.ORIGINATING, Leg.TERMINATING)
    told = tokens_in("alba", sent), tokens_in("bora", taken)
    assert told[0] is not None
    assert told[1] is not None
    assert (told[0].announced, told[0].number) == (told[1].announced, told[1].number)
    assert told[0].announced != NO_CALL


@pytest.mark.parametrize("name", ["a-leg.cdr.json", "a-leg.cdr.xml", "b-leg.cdr.json", "b-leg.cdr.xml"])
def test_only_the_freeswitch_b_leg_counts_as_sent_to_the_partner(name: str) -> None:
    adapter = Adapters({}).by_name["freeswitch-xml" if name.endswith("xml") else "freeswitch"]
    leg = adapter.parse((Path(__file__).parents[2] / "fixtures" / "freeswitch" / name).read_bytes())
    references = PartnerReferences(parse_partners({"bora": {"address": leg.source_address}}), ())
    assert (route_with(references, "bora", leg.source_address, leg.raw).source == TO_PARTNER) == name.startswith("b")
    assert route_with(references, "cora", leg.source_address, leg.raw).source != TO_PARTNER
