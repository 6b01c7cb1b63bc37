"""The direction of a call with a partner is what the platform reports, whichever leg the CDR describes."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from ledger.cdr import Leg
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.trunks.trunks_file import parse_trunk
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.trunks.assigned import Trunk, table_of, trunks_of_call
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.records.partners.call_routes import FROM_PARTNER, TO_PARTNER
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
from ledgerd.records.sensitive_calls import SensitiveCallDetector
from tests.ledgerd.cdr.trunks.kit import route_with

FIXTURES = Path(__file__).parents[2] / "fixtures" / "freeswitch-1.10.12"
BETA, GAMMA = "192.0.2.21", "192.0.2.99"
ADAPTERS = Adapters().by_name
DIRECTIONS = {
    "answered-b.cdr.json": "outgoing",
    "answered-b.cdr.xml": "outgoing",
    "originated.cdr.json": "outgoing",
    "incoming-a.cdr.json": "incoming",
    "picked-up-a.cdr.json": "incoming",
    "originate": "outgoing",
    "answer": "incoming",
}
"""Calls with beta: FreeSWITCH's files, and the legs of a gateway's RADIUS accounting."""


def call_of(name: str) -> SourceCall:
    if ".cdr." in name:
        return ADAPTERS["freeswitch-xml" if name.endswith("xml") else "freeswitch"].parse(
            (FIXTURES / name).read_bytes()
        )
    request = {
        "Acct-Status-Type": "2",
        "Acct-Session-Time": "60",
        "Event-Timestamp": "1798287659",
        "Called-Station-Id": "+12125550101",
        "h323-conf-id": "1",
        "h323-call-origin": name,
        "h323-remote-address": BETA,
    }
    return ADAPTERS["radius"].parse(json.dumps(request).encode())


def references_of(trunk: str) -> PartnerReferences:
    return PartnerReferences(parse_partners({"beta": table_of([parse_trunk(trunk)])}), ())


def assert_direction(call: SourceCall, trunk: str, direction: str) -> None:
    references, asked = references_of(trunk), ("beta", call.source_address, call.raw)
    assert references.match(CallSides.of_call(call)).of_partner("beta").shown_side == direction
    assert (route_with(references, *asked).source == FROM_PARTNER) == (direction == "incoming")
    assert (route_with(references, *asked).source == TO_PARTNER) == (direction == "outgoing")


@pytest.mark.parametrize(("name", "direction"), DIRECTIONS.items())
def test_address_has_the_direction_of_the_leg(name, direction):
    call = call_of(name)
    assert trunks_of_call(call)[0] == Trunk("address", BETA, direction)
    assert {trunk.direction for trunk in trunks_of_call(call)} == {direction}
    assert_direction(call, BETA, direction)


@pytest.mark.parametrize(
    ("name", "trunk"),
    [
        ("incoming-a.cdr.json", "variables.sip_gateway=beta"),
        ("originated.cdr.json", "variables.sip_gateway_name=beta"),
        ("originated.cdr.json", "variables.sofia_profile_name=external"),
        ("picked-up-a.cdr.json", "variables.sofia_profile_name=external"),
    ],
)
def test_field_of_the_far_end_has_the_direction_of_the_leg(name, trunk):
    assert_direction(call_of(name), trunk, DIRECTIONS[name])


def routes_behind_own_proxy(call: SourceCall, trunk: str) -> dict[str, str]:
    """Return the direction with each partner, if the call's address is alpha's own and beta has this trunk."""
    tables = {"alpha": {"address": BETA}, "beta": table_of([parse_trunk(trunk)]), "gamma": {"address": GAMMA}}
    routes = RoutingTable("alpha", tables).route(call, trunks_of_call(call), call.end_ms, (), ()).routes
    return {route.partner: route.direction(call.leg or Leg.ORIGINATING) for route in routes}


@pytest.mark.parametrize(
    ("name", "trunk"),
    [("answered-b.cdr.json", "variables.sip_gateway_name=beta"), ("incoming-a.cdr.json", "variables.sip_gateway=beta")],
)
def test_gateway_is_recognised_behind_the_carriers_own_proxy(name, trunk):
    assert routes_behind_own_proxy(call_of(name), trunk) == {"beta": DIRECTIONS[name]}


@pytest.mark.parametrize(
    ("source", "target", "trunk", "expected"),
    [
        (BETA, BETA, "incoming:trunk=b*", {"beta": "incoming"}),
        (BETA, BETA, "outgoing:trunk=b*", {"beta": "outgoing"}),
        (BETA, GAMMA, "incoming:trunk=b*", {"beta": "incoming", "gamma": "outgoing"}),
        (GAMMA, BETA, "outgoing:trunk=b*", {"gamma": "incoming", "beta": "outgoing"}),
        (GAMMA, BETA, "incoming:trunk=b*", {"gamma": "incoming"}),
        (BETA, GAMMA, "incoming:trunk=other", {"gamma": "outgoing"}),
        (BETA, BETA, "incoming:trunk=*", {}),
    ],
)
def test_partners_field_wins_only_over_the_carriers_own_address(source, target, trunk, expected):
    raw = json.dumps({"dst_ip": target, "trunk": "b1"})
    call = replace(call_of("incoming-a.cdr.json"), source_address=source, raw=raw)
    assert routes_behind_own_proxy(call, trunk) == expected


@pytest.mark.parametrize(("name", "direction"), DIRECTIONS.items())
def test_sensitive_call_keeps_its_direction(name, direction):
    references = references_of(BETA)
    call = SensitiveCallDetector(linking=references).remove_parties(call_of(name))
    is_incoming = (
        route_with(references, "beta", call.source_address, call.raw).source == FROM_PARTNER
    ) or call.leg is Leg.TERMINATING
    assert (call.partner, is_incoming) == ("beta", direction == "incoming")
