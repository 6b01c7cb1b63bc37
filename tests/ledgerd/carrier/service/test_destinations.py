"""Which chain receives a partner's calls, and what its agent knows of other partners."""

import pickle

import pytest

from ledger.partner_references import ReferenceSecret
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.mediation.routed_calls.table import ALWAYS, ChainReferences, Destination, RoutingTable
from ledgerd.carrier.service.destinations import ChainFacts, cover_of_agreements, destinations_of
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.records.partners.call_routes import FROM_PARTNER
from ledgerd.records.partners.partner_references import CallPartners
from tests.ledgerd.cdr.trunks.kit import route_with

AGREED = {"beta": ALWAYS}
PRIVATE = ChainFacts("beta", False, {"beta"}, 1, AGREED, is_ready=True)
CLUB = ChainFacts("club", True, {"beta", "gamma"}, 5, is_ready=True)
CLOSED = PRIVATE._replace(is_closed=True, is_ready=False)


@pytest.mark.parametrize(
    ("chains", "expected"),
    [
        ([CLUB, PRIVATE], Destination("beta", ALWAYS)),
        ([CLUB], Destination("club", ())),
        ([CLUB._replace(agreements=AGREED), PRIVATE._replace(is_ready=False)], None),
        ([CLUB, CLOSED], None),
        ([CLUB._replace(agreements=AGREED), CLOSED], Destination("club", ALWAYS)),
        ([PRIVATE._replace(name="beta-2", founded_ms=2, agreements={}), PRIVATE], Destination("beta-2", ())),
        ([CLUB._replace(name="old", founded_ms=0, agreements=AGREED), CLUB], Destination("old", ALWAYS)),
    ],
    ids=["private", "shared", "private fails", "closed", "moved to shared", "successor", "two shared"],
)
def test_partner_destination_prefers_the_private_chain(chains, expected):
    assert destinations_of(chains, "alpha", "").get("beta") == expected


def test_other_calls_never_go_to_a_private_chain():
    chains = [PRIVATE, CLUB, ChainFacts("alpha", False, (), is_ready=True)]
    found = {name: "alpha" in destinations_of(chains, "alpha", name) for name in ("", "beta", "club", "alpha", "none")}
    assert found == {"": False, "beta": False, "club": True, "alpha": True, "none": False}


def test_a_chain_knows_only_its_own_partners_but_the_right_direction():
    tables = {"beta": {"address": "192.0.2.2"}, "gamma": {"trunk": "gamma"}, "delta": {"address": "192.0.2.4"}}
    everyone = RoutingTable("alpha", tables).references
    # Worker processes get it pickled.
    club = pickle.loads(pickle.dumps(ChainReferences(everyone.partners[1:], (), everyone=everyone)))
    raw = '{"call":[{"trunk":"gamma","dst_ip":"192.0.2.2"}],"reports":["..."]}'
    assert everyone.find_partners(CallSides("", raw)) == CallPartners("gamma", "beta")
    assert club.find_partners(CallSides("", raw)) == CallPartners("gamma")
    assert route_with(club, "gamma", "", raw).source == FROM_PARTNER
    assert club.find_partners(CallSides("192.0.2.2", '{"trunk":"gamma"}')) == CallPartners("gamma")
    assert route_with(club, "gamma", "192.0.2.2", '{"trunk":"gamma"}').source != FROM_PARTNER
    assert club.find_partners(CallSides("192.0.2.4", '{"trunk":"gamma"}')) == CallPartners("delta", "gamma")
    assert club.partners_of(
        SourceCall(platform="kamailio", call_id="sensitive", raw="", partner="beta>gamma")
    ) == CallPartners("gamma")


def test_agreements_cover_their_days_in_their_time_zone_and_no_gap_between_them():
    links = [ReferenceSecret("beta", 1, 10, 12, bytes(32)), ReferenceSecret("beta", 2, 15, None, bytes(32))]
    singapore = {("beta", 1): 10 * DAY_MS - 8 * HOUR_MS, ("beta", 2): 15 * DAY_MS}
    hours = [-9, -8, 0, 24, 71, 72, 119, 120, 144]

    def covered(starts):
        destination = Destination("beta", cover_of_agreements(links, starts)["beta"])
        return [hour for hour in hours if destination.covers(10 * DAY_MS + hour * HOUR_MS)]

    assert covered(singapore) == [-8, 0, 24, 71, 120, 144]
    assert covered({}) == [24, 71, 144], "a first day waits until its time zone is known"
