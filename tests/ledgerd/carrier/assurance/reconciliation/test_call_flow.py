"""Calls that were billed on a closed chain are not reported as lost: sending them again would bill them twice."""

import pytest

from ledger.util.time_units import DAY_MS
from ledgerd.agent.call_counts import DELIVERED, RECEIVED, CallCount
from ledgerd.carrier.assurance.reconciliation.call_flow import CallFlow, balance_calls
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.mediation.routed_calls.table import ALWAYS, Destination, RoutingTable
from ledgerd.carrier.mediation.router.dead_calls import DeadCall
from ledgerd.carrier.service.chain_calls import ChainCalls

DAY = 20_800
TRUNKS = {"beta": {"address": ["192.0.2.20"]}}


@pytest.mark.parametrize(
    ("chain", "closed_partners", "is_lost"),
    [("beta", {"beta"}, False), ("", {"beta"}, False), ("", set(), True), ("beta-2", {"beta"}, True)],
    ids=["closed chain", "by release 1.1.0", "by release 1.1.0, no closed chain", "successor"],
)
def test_delivered_calls_are_lost_unless_they_may_be_on_a_closed_chain(chain, closed_partners, is_lost):
    flow = CallFlow(
        table=RoutingTable("alpha", {}, {"beta": Destination("beta-2", ALWAYS)}),
        router=[CallCount(DAY, RECEIVED, "", "", 2, 90, 0), CallCount(DAY, DELIVERED, "beta", chain, 2, 90, 0)],
        changing=(),
        held=(),
        dead=(),
        chains=[ChainCalls("beta-2", (), (), pending_since_ms=None)],
        days=(DAY, DAY),
        counted_since_ms=0,
        now_ms=(DAY + 2) * DAY_MS,
        closed_partners=closed_partners,
    )
    (day,), missing = balance_calls(flow)
    assert day.outcomes == ({} if is_lost else {"closed_chain": Size(2, 90)})
    assert [(calls.kind, calls.size) for calls in missing] == [("remainder", Size(2, 90))] * is_lost


@pytest.mark.parametrize(
    ("changes", "is_missing"),
    [
        ({}, True),
        ({"stored_chains": {"delta"}, "closed_partners": {"delta"}}, True),
        ({"stored_chains": {"beta"}, "closed_partners": {"beta"}}, False),
        ({"table": RoutingTable("alpha", TRUNKS, {"beta": Destination("beta-2", ALWAYS)})}, False),
        ({"table": RoutingTable("alpha", {})}, False),
    ],
    ids=["deleted", "beside another closed chain", "closed", "replaced by a successor", "moved out with its trunks"],
)
def test_a_chain_whose_directory_is_gone_does_not_count_as_closed(changes, is_missing):
    router = [CallCount(DAY, RECEIVED, "", "", 2, 90, 0), CallCount(DAY, DELIVERED, "beta", "beta", 2, 90, 0)]
    flow = CallFlow(RoutingTable("alpha", TRUNKS), router, (), (), (), (), (DAY, DAY), 0, (DAY + 2) * DAY_MS)
    (day,), missing = balance_calls(flow._replace(**changes))
    assert day.outcomes == ({} if is_missing else {"closed_chain": Size(2, 90)})
    assert [(calls.wording, calls.size) for calls in missing] == [("missing_chain", Size(2, 90))] * is_missing


def test_an_unreadable_dead_letter_may_belong_only_to_the_record_window_before_its_arrival():
    letter = DeadCall("", DAY * DAY_MS, Size(1), has_time=False)
    flow = CallFlow(RoutingTable("alpha", {}), (), (), (), [letter], (), (DAY, DAY), 0, DAY * DAY_MS, (), 10 * DAY_MS)
    _, (missing,) = balance_calls(flow)
    assert (missing.from_ms, missing.until_ms) == ((DAY - 11) * DAY_MS, DAY * DAY_MS + 1)
