"""Each side of the reference carrier's calls gets its trunk and its numbers."""

import json
from datetime import date

import msgspec
import pytest
from harness.reference_carrier.installation import declare_trunks
from harness.reference_carrier.partners import REGION, Shape, make_partners
from harness.reference_carrier.traffic import Traffic

from ledgerd.agent.routing.examination import ReadCall
from ledgerd.agent.routing.table import RoutingTable
from ledgerd.agent.routing.trunks import trunks_of_call
from ledgerd.cdr.platforms.registry import Adapters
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
