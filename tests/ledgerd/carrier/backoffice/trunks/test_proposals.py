"""The proposals for the reference carrier's traffic are its trunks."""

import json
from datetime import UTC, datetime

import pytest
from harness.reference_carrier.partners import Shape, make_partners
from harness.reference_carrier.traffic import Traffic

from ledgerd.carrier.backoffice.trunks.proposals import propose_trunks
from ledgerd.carrier.backoffice.trunks.samples import CallDescriber
from ledgerd.carrier.mediation.routed_calls.quotes import without_rates
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.router import Router, RouterSettings
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.records.sensitive_calls import SensitiveCallDetector


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_each_address_and_prefix_is_proposed_without_whole_numbers(tmp_path, seed):
    shape = Shape(today=datetime.now(UTC).date(), seed=seed, partners=5, days=1, us_rows=600)
    traffic = Traffic(shape, partners := make_partners(shape))
    documents = [FoundDocument(json.dumps(cdr).encode()) for cdr in traffic.arrivals(traffic.history(500))]
    router = Router(
        RouterSettings(tmp_path, bytes(32), sensitive=SensitiveCallDetector(region="DE")), RoutingTable("alpha", {})
    )
    try:
        assert not any(await router.intake.keep(router.adapters.by_name["kamailio"], documents))
        while await router.step():
            pass
        proposals = propose_trunks(router, CallDescriber(without_rates, may_see_numbers=False)).proposals
    finally:
        await router.stop()
    trunks = {(trunk.address, trunk.direction, trunk.tech_prefix) for partner in partners for trunk in partner.trunks}
    assert {(*each.trunk.address, each.trunk.direction, each.trunk.tech_prefix) for each in proposals} == trunks
    assert {each.example[-4:] for each in proposals} == {"xxxx"}
