"""A call from one partner to another has a record for each of them."""

import json

import pytest

from ledger.cdr import Leg, read_records, record_key_of
from ledger.codec import decode
from ledger.partner_references import ReferenceSecret, read_references
from ledger.rules.ruleset import RuleSet
from ledger.transaction import Transaction
from ledger.util.time_units import DAY_MS
from ledgerd.agent.building.record_builder import ChainRules
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.partners.partner_references import CallPartners, PartnerReferences, parse_partners
from ledgerd.records.sensitive_calls import SensitiveCallDetector
from ledgerd.records.vault.call_destinations import DestinationQuery, find_destinations
from tests.ledgerd.agent.agent_kit import GENESIS, MEMBER, NOW_MS, SECRET, World, cdr, opened

LINKS = tuple(ReferenceSecret(name, 1, NOW_MS // DAY_MS - 1, None, name.encode() * 8) for name in ("alba", "cima"))
BY_ADDRESS = {"alba": {"address": "192.0.2.1"}, "cima": {"address": "192.0.2.3"}}
BY_TRUNK = {name: {"incoming": {"in": f"{name}-*"}, "outgoing": {"out": f"{name}-*"}} for name in ("cima", "alba")}


def linking(tables):
    return PartnerReferences(parse_partners(tables), LINKS)


def partner_of(record):
    names = [(record_key_of(MEMBER, record), record.setup_ms)]
    keys = {link.member_id: link.key_of(record.setup_ms // DAY_MS) for link in LINKS}
    (partner,) = (name for name, key in keys.items() if read_references(key, names, [record.link])[0])
    return partner


def record_calls(parts, references, leg, *documents):
    """Run CDRs through the agent, and return the records that it signed for them."""
    profile = CarrierProfile(SECRET, leg=leg, linking=references, sensitive=SensitiveCallDetector(linking=references))
    rules = RuleSet(GENESIS.rules, carbon_basis="lifecycle", version=3)
    parts.recorder.use_rules(ChainRules(rules, GENESIS.parameters), profile)
    signed, put = [], parts.outbox.put
    parts.outbox.put = lambda entries, outgoing, **more: (signed.extend(outgoing), put(entries, outgoing, **more))[1]
    parts.spool.append([(int(DocumentKind.KAMAILIO), document) for document in documents], time_ms=NOW_MS)
    while parts.builder.process_batch():
        pass
    parts.outbox.put = put
    return [record for each in signed for record in read_records(decode(each.raw, Transaction).items)]


@pytest.mark.parametrize("leg", list(Leg))
@pytest.mark.parametrize(
    ("tables", "fields"),
    [(BY_ADDRESS, {"src_ip": "192.0.2.1", "dst_ip": "192.0.2.3"}), (BY_TRUNK, {"in": "alba-1", "out": "cima-2"})],
    ids=["addresses", "trunks"],
)
def test_each_partner_gets_one_record_in_the_right_direction(tmp_path, tables, fields, leg):
    references, document = linking(tables), cdr(1, to="sip:+33123456789@example.net", **fields)
    with opened(World(tmp_path)) as parts:
        first, onward = records = record_calls(parts, references, leg, document, document)
        assert [partner_of(record) for record in records] == ["alba", "cima"]
        assert (first.leg, first.call_commitment) == (leg, onward.call_commitment)
        assert onward.leg not in {leg, Leg.TERMINATING}
        assert (onward.quality, onward.energy, onward.octets_sent) == (None, None, 0)
        for record, partner, source in ((first, "alba", "partner"), (onward, "cima", "own")):
            query = DestinationQuery(partner, [(record_key_of(MEMBER, record).hex(), record.setup_ms)], 4, 0, 0)
            (destination,) = find_destinations(parts.vault, references, query).calls
            assert (destination.prefix, destination.source) == ("3312", source)
        assert record_calls(parts, references, leg, document) == []
        assert parts.reasons() == []


def test_a_resent_cdr_adds_the_record_for_a_partner_that_was_configured_later(tmp_path):
    document = cdr(1, src_ip="192.0.2.1", dst_ip="192.0.2.3")
    with opened(World(tmp_path)) as parts:
        records = record_calls(parts, linking({"alba": BY_ADDRESS["alba"]}), Leg.ORIGINATING, document)
        records += record_calls(parts, linking(BY_ADDRESS), Leg.ORIGINATING, document)
        assert ([partner_of(record) for record in records], parts.reasons()) == (["alba", "cima"], [])


def test_a_sensitive_call_keeps_both_partners(tmp_path):
    references = linking(BY_ADDRESS)
    with opened(World(tmp_path)) as parts:
        call = Adapters().by_kind[DocumentKind.KAMAILIO].parse(cdr(1, src_ip="192.0.2.1", dst_ip="192.0.2.3"))
        reduced = SensitiveCallDetector(linking=references).remove_parties(call).raw.encode()
        records = record_calls(parts, references, Leg.ORIGINATING, reduced)
        assert [partner_of(record) for record in records] == ["alba", "cima"]


@pytest.mark.parametrize(
    ("tables", "address", "fields", "expected"),
    [
        (BY_ADDRESS, "192.0.2.1", {"dst_ip": "192.0.2.1"}, CallPartners("alba")),
        (BY_ADDRESS, "10.0.0.1", {"dst_ip": "192.0.2.3"}, CallPartners("cima")),
        (BY_TRUNK, "", {"in": "cima-1", "out": "alba-1"}, CallPartners("cima", "alba")),
        (BY_TRUNK, "", {"in": "office", "out": "alba-1"}, CallPartners("alba")),
        (
            {name: {"channel": f"PJSIP/{name}-*", "dstchannel": f"PJSIP/{name}-*"} for name in ("cima", "alba")},
            "",
            {"channel": "PJSIP/alba-01", "dstchannel": "PJSIP/cima-02"},
            CallPartners("alba", "cima"),
        ),
        (
            BY_ADDRESS | {"cima": {"gateway": "cima-*"}},
            "192.0.2.1",
            {"gateway": "cima-1"},
            CallPartners("alba", "cima"),
        ),
        (BY_ADDRESS | {"cima": {"gateway": "*"}}, "192.0.2.1", {"gateway": "office"}, CallPartners("alba")),
        ({"alba": {"trunk": "a-*"}, "cima": {"trunk": "a*"}}, "", {"trunk": "a-1"}, CallPartners("alba")),
        ({"alba": {"x": "1"}, "cima": {"y": "2"}}, "", {"x": 1, "y": 2}, CallPartners("alba", is_ambiguous=True)),
    ],
    ids=["hairpin", "own", "trunks", "one trunk", "asterisk", "mixed", "default", "overlap", "no direction"],
)
def test_partners_at_both_ends(tables, address, fields, expected):
    assert linking(tables).find_partners(CallSides(address, json.dumps(fields))) == expected


def test_failed_attempts_are_recorded_only_for_the_partner_that_they_went_to(tmp_path):
    sides, time = {"src_ip": "192.0.2.1", "dst_ip": "192.0.2.3"}, str(NOW_MS // 1000 - 600)
    failed = sides | {"sip_code": "503", "start_time": time, "end_time": time}
    documents = [
        cdr(1, **failed, failed_attempt="1"),
        cdr(1, **failed, failed_attempt="2"),
        cdr(1, **failed | {"dst_ip": "192.0.2.9"}, failed_attempt="3"),
        cdr(1, **sides),
    ]
    with opened(World(tmp_path)) as parts:
        records = record_calls(parts, linking(BY_ADDRESS), Leg.TERMINATING, *documents, *documents)
        outcomes = sorted((partner_of(record), record.sip_code) for record in records)
        assert outcomes == [("alba", 200), ("cima", 200), ("cima", 503), ("cima", 503)]
        assert Leg.TERMINATING not in {record.leg for record in records if partner_of(record) == "cima"}
        assert parts.reasons() == []
