"""The most specific trunk wins, whatever the order in which trunks are declared."""

import json
from itertools import permutations

import pytest
from msgspec.structs import replace

from ledger.errors import ConfigError
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.declarations import TrunkDeclaration, rules_of_declaration
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
from ledgerd.records.sensitive_calls import parse_sensitive

TO = "sip:770233612345678@example.com"
CALL = CallSides("192.0.2.1", json.dumps({"src_port": 5062, "account": "beta-gold", "to": TO}), TO)
HOST, NETWORK = {"address": ["192.0.2.1"]}, {"address": ["192.0.2.0/24"]}


def references_of(trunks, assigned=None):
    declared = {name: TrunkDeclaration(**{"partner": name, "direction": "incoming"} | own) for name, own in trunks}
    return PartnerReferences(parse_partners(assigned or {}, declared), ())


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (HOST, NETWORK, "a"),
        (NETWORK | {"tech_prefix": "7702"}, HOST, "a"),
        (HOST | {"tech_prefix": "7702"}, HOST | {"tech_prefix": "77"}, "a"),
        ({"tech_prefix": "7702"}, HOST, "a"),
        (HOST | {"port": 5062}, HOST, "a"),
        ({"fields": {"account": "beta-g*"}}, {"fields": {"account": "beta-*"}}, "a"),
        (NETWORK, HOST | {"tech_prefix": "7702", "port": 5060}, "a"),
        (NETWORK, HOST | {"tech_prefix": "7703"}, "a"),
        (NETWORK, HOST | {"fields": {"account": "beta-*", "absent": "*"}}, "a"),
        (NETWORK, HOST | {"direction": "outgoing"}, "a"),
        (HOST | {"port": 5062}, HOST | {"tech_prefix": "7702"}, "ab"),
        (NETWORK | {"tech_prefix": "7702"}, HOST | {"tech_prefix": "77"}, "ab"),
        ({"fields": {"account": "*-gold"}}, {"fields": {"account": "beta-*"}}, "ab"),
        (HOST | {"product": "premium", "partner": "b"}, HOST, "ab"),
    ],
)
def test_winner_or_tie(first, second, expected):
    for trunks in permutations([("a", first), ("b", second)]):
        (trunk,) = references_of(trunks).match(CALL).trunks
        assert {trunk.rule.name, *trunk.rivals} == set(expected)


def test_assigned_pattern_for_a_tech_prefix_wins_over_a_shared_address():
    references = references_of([], {"plain": {"address": "192.0.2.1"}, "prefixed": {"incoming": {"to": "sip:7702*"}}})
    assert references.find_partners(CALL).first == "prefixed"


def test_failed_attempt_has_no_incoming_side():
    assert references_of([("a", {"tech_prefix": "7702"})]).match(replace(CALL, is_attempt=True)).trunks == ()


def test_sensitive_number_is_recognised_behind_a_tech_prefix():
    references = references_of([("a", HOST | {"tech_prefix": "55", "number_format": "national:FR"})])
    call = SourceCall(call_id="1", platform="kamailio", raw="{}", source_address="192.0.2.1", callee="550612345678")
    assert parse_sensitive({"numbers": ["+33612345678"]}, "DE", references).is_sensitive(call)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({}, "an address, a tech prefix or a CDR field is required"),
        ({"tech_prefix": "1"}, "--direction: a direction is required"),
        ({"address": ["sbc.example"]}, "--address: invalid address"),
        (HOST | {"number_format": "national:UK"}, "--number-format: invalid number format"),
        (HOST | {"port": 70_000}, "invalid port"),
        (HOST | {"product": "Gold Route"}, "invalid product"),
        (HOST | {"fields": {"account": ""}}, "a field needs a name and a pattern"),
    ],
)
def test_invalid_trunk_is_refused(settings, message):
    with pytest.raises(ConfigError, match=message):
        rules_of_declaration("name", TrunkDeclaration(partner="beta", **settings))


@pytest.mark.parametrize(
    ("dialled", "prefix"), [("7712125550123", "77"), ("77133612345678", "771"), ("771999123456789", "771")]
)
def test_longer_prefix_does_not_take_the_start_of_a_number(dialled, prefix):
    trunks = [(each, HOST | {"tech_prefix": each, "number_format": "international"}) for each in ("77", "771")]
    (trunk,) = references_of(trunks).match(CallSides("192.0.2.1", "{}", dialled)).trunks
    assert (trunk.rule.name, trunk.rivals) == (prefix, ())


@pytest.mark.parametrize("prefix", ["", "9901", "9902"])
def test_customers_prefix_does_not_select_the_suppliers_trunk_on_asterisk(prefix):
    supplier = {"direction": "outgoing", "fields": {"dstchannel": "PJSIP/gamma-*"}}
    references = references_of([(f"p{each}", supplier | {"tech_prefix": each}) for each in ("", "9901", "9902")])
    row = {"dst": "990133612345678", "dstchannel": "PJSIP/gamma-01", "lastapp": "Dial"}
    raw = json.dumps(row | {"lastdata": f"PJSIP/{prefix}33612345678@gamma"})
    (trunk,) = references.match(CallSides("", raw, row["dst"])).trunks
    assert (trunk.rule.tech_prefix, trunk.rivals) == (prefix, ())


@pytest.mark.parametrize(
    ("declared", "written"),
    [
        ("2001:db8::2", "[2001:db8::2]"),
        ("2001:db8::2", "[2001:DB8::2]:5060"),
        ("192.0.2.1", "192.0.2.1:5060"),
        ("192.0.2.1", "::ffff:192.0.2.1"),
        ("::ffff:192.0.2.0/120", "::ffff:192.0.2.1"),
    ],
)
def test_address_matches_however_it_is_written(declared, written):
    references = references_of(
        [(side, {"address": [declared], "direction": side}) for side in ("incoming", "outgoing")]
    )
    matched = references.match(CallSides(written, json.dumps({"dst_ip": written})))
    assert [trunk.rule.name for trunk in matched.trunks] == ["incoming", "outgoing"]
