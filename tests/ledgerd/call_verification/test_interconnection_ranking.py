"""Which point of interconnection comes first."""

import pytest

from ledger.number_entries import CallCapacity, InterconnectionPoint
from ledgerd.call_verification.interconnection_ranking import GridZoneQuality, rank_points

LONDON = InterconnectionPoint("london", "sip:london.example", "GB", CallCapacity.HUNDREDS)
OSLO = InterconnectionPoint("oslo", "sip:oslo.example", "NO", CallCapacity.HUNDREDS)
WARSAW = InterconnectionPoint("warsaw", "sip:warsaw.example", "PL", CallCapacity.HUNDREDS)
NOWHERE = InterconnectionPoint("nowhere", "sip:nowhere.example", "", CallCapacity.TEN_THOUSANDS)
CO2_UG = {"GB": 300, "NO": 30, "PL": 1_000}
HEARD = {"GB": GridZoneQuality(4_300, 500), "NO": GridZoneQuality(3_100, 500), "PL": GridZoneQuality(4_400, 500)}


@pytest.mark.parametrize(
    ("percent", "order"),
    [(100, ["oslo", "london", "warsaw"]), (0, ["warsaw", "london", "oslo"]), (50, ["london", "oslo", "warsaw"])],
)
def test_ranking_follows_the_operators_carbon_weight(percent, order):
    ways = rank_points([WARSAW, LONDON, OSLO], CO2_UG, HEARD, carbon_percent=percent)
    assert [way.point.name for way in ways] == order
    assert all(0 <= way.cost <= 1_000 for way in ways)


def test_unknown_values_give_no_advantage():
    ways = rank_points([NOWHERE, OSLO, WARSAW], CO2_UG, {}, carbon_percent=100)
    # As much carbon as the worst; then the one with more room.
    assert [(way.point.name, way.co2_ug) for way in ways] == [("oslo", 30), ("nowhere", None), ("warsaw", 1_000)]


def test_quality_measured_on_few_calls_has_little_weight():
    heard = {"GB": GridZoneQuality(4_200, 1_000), "NO": GridZoneQuality(1_500, 1)}
    few, many = (
        rank_points([LONDON, OSLO], CO2_UG, heard | {"NO": one}, carbon_percent=30)
        for one in (heard["NO"], GridZoneQuality(1_500, 500))
    )
    assert [way.point.name for way in few] == ["oslo", "london"]
    assert [way.point.name for way in many] == ["london", "oslo"]


def test_ranking_works_without_points_or_measurements():
    assert rank_points([], {}, {}) == []
    assert [way.point for way in rank_points([WARSAW, LONDON], {}, {})] == [LONDON, WARSAW]


def test_measured_carbon_is_used_only_if_all_zones_have_it():
    heard = {"GB": GridZoneQuality(4_200, 100, 500), "NO": GridZoneQuality(4_200, 100, 900)}
    ways = rank_points([OSLO, LONDON], CO2_UG, heard, carbon_percent=100)
    assert [(way.point.name, way.co2_ug) for way in ways] == [("london", 500), ("oslo", 900)]
    ways = rank_points([OSLO, LONDON], CO2_UG, heard | {"NO": GridZoneQuality(4_200, 100)}, carbon_percent=100)
    assert [(way.point.name, way.co2_ug) for way in ways] == [("oslo", 30), ("london", 300)]
