"""Each side of the reference carrier's calls gets its trunk and its numbers."""

import json
from datetime import date

import msgspec
import pytest
from harness.reference_carrier.installation import declare_trunks
from harness.reference_carrier.partners import REGION, Shape, make_partners
from harness.reference_carrier.traffic import Traffic

from ledger.cdr import Leg, Observer
from ledgerd.agent.building.transit_calls import split_transit_call
from ledgerd.carrier.mediation.routed_calls.examination import ReadCall, judge_calls
from ledgerd.carrier.mediation.routed_calls.quotes import without_rates
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.cdr.platforms.parsed_calls import OutgoingSide, SourceCall, SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.trunks.assigned import trunks_of_call
from ledgerd.cdr.trunks.call_numbers import NumberReader
from ledgerd.cdr.trunks.declarations import TrunkDeclaration


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(7))
def test_trunks_and_numbers_are_the_true_ones(seed):
    shape, declared = Shape(today=date(2027, 1, 15), seed=seed, us_rows=6_000), {}

    def store(_method, path, body):
        declared[path.rpartition("/")[2]] = msgspec.convert(body, TrunkDeclaration)

    for partner in (partners := make_partners(shape)):
        declare_trunks(store, partner)
    table, numbers = RoutingTable("alpha", {}, declared=declared), NumberReader(REGION)
    adapter = Adapters({}).by_name["kamailio"]
    for true in Traffic(shape, partners).history(1_500):
        for cdr in true.cdrs():
            call = adapter.parse(json.dumps(cdr).encode())
            read = ReadCall.of(call, table.route(call, trunks_of_call(call), call.end_ms, (), ()), numbers)
            trunks = [each.trunk for each in ([true.refused_by] if call.is_attempt else [true.customer, true.supplier])]
            found = [
                (route.trunk, direction, route.product, called.number) for route, direction, called in read.sides()
            ]
            assert found == [(each.name, each.direction, each.product, f"+{true.called}") for each in trunks], cdr
            assert call.is_attempt or set(read.callers.values()) == {f"+{true.caller}"}, cdr
            assert not read.route.is_open


def test_each_side_has_its_own_numbers_cause_delay_and_quality():
    declared = {
        "in": {"partner": "beta", "direction": "incoming", "address": ["192.0.2.1"], "number_format": "national:GB"},
        "out": {"partner": "gamma", "direction": "outgoing", "address": ["192.0.2.2"], "tech_prefix": "99"},
    }
    table = RoutingTable("alpha", {}, declared=msgspec.convert(declared, dict[str, TrunkDeclaration]))
    good, poor = ((SourceQuality(Observer.BOTH, 1, SourceQualityReading(mos)),) for mos in (4_200, 3_100))
    outgoing = OutgoingSide(
        caller="+33199001234", callee="9933142685300", sip_code=503, q850_cause=34, post_dial_ms=900, qualities=poor
    )
    call = SourceCall(
        call_id="a", platform="export", raw='{"dst_ip":"192.0.2.2"}', source_address="192.0.2.1", caller="02079460123",
        callee="02071838750", sip_code=480, q850_cause=19, post_dial_ms=1_500, qualities=good, outgoing=outgoing,
        end_ms=9_000,
    )  # fmt: skip
    read = ReadCall.of(call, table.route(call, trunks_of_call(call), 0, (), ()), NumberReader("GB"))
    (verdict,) = judge_calls([read], without_rates, table, 0)
    assert [verdict.sides[route.side] for route in read.route.routes] == [
        ("+442079460123", "+442071838750", 1_500, None),
        ("+33199001234", "+33142685300", 900, None),
    ]
    on_one_chain = split_transit_call(call, read.route.routes, Leg.TRANSIT)
    on_two_chains = [split_transit_call(call, [route], Leg.TRANSIT)[0] for route in read.route.routes]
    for sides in (on_one_chain, on_two_chains):
        assert [(side.sip_code, side.q850_cause, side.qualities) for side in sides] == [
            (480, 19, good),
            (503, 34, poor),
        ]


@pytest.mark.parametrize(
    ("fields", "other", "answer_ms", "lacking"),
    [
        ({}, {"partner": "gamma", "direction": "outgoing"}, 1, "outgoing"),
        ({}, {"partner": "gamma", "direction": "outgoing"}, 0, ""),
        ({}, {"partner": "gamma", "direction": "incoming"}, 1, ""),
        ({}, {"partner": "beta"}, 1, ""),
        ({"dst_ip": "192.0.2.2"}, {"partner": "alpha"}, 1, ""),
        ({"variables": {"direction": "inbound"}}, {"partner": "gamma"}, 1, ""),
        ({"trunk": "imported_from_beta"}, {"partner": "gamma"}, 1, ""),
    ],
    ids=["transit", "unanswered", "no supplier", "no other partner", "own trunk", "one leg", "file of one partner"],
)
def test_a_call_lacks_a_side_only_if_another_partner_may_be_there(fields, other, answer_ms, lacking):
    declared = {
        "in": {"partner": "beta", "direction": "incoming", "address": ["192.0.2.1"]},
        "imported_from_beta": {"partner": "beta", "direction": "incoming", "fields": {"trunk": "imported_from_beta"}},
        "other": other | {"address": ["192.0.2.2"]},
    }
    table = RoutingTable(
        "alpha", {}, declared=msgspec.convert(declared, dict[str, TrunkDeclaration]), holds_one_sided=True
    )
    call = SourceCall(
        call_id="a",
        platform="kamailio",
        raw=json.dumps(fields),
        source_address="192.0.2.1",
        answer_ms=answer_ms,
        end_ms=9,
    )
    route = table.route(call, trunks_of_call(call), 0, (), ())
    assert (route.unknown_side, route.is_open) == (lacking, bool(lacking))
