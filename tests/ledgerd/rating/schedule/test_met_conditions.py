"""Which of a prefix's prices a call gets."""

from datetime import datetime

import pytest

from ledger.partner_references import NO_CALLER_NUMBER, UNKNOWN_ORIGIN
from ledgerd.rating.decks.price_conditions import CALLERS_FROM, HOURS, PriceListConditions
from ledgerd.rating.schedule.met_conditions import PriceError, condition_test


@pytest.fixture(autouse=True)
def _without_cache():
    condition_test.cache_clear()


@pytest.mark.slow
def test_jurisdiction_needs_the_states_of_both_numbers():
    met = condition_test(PriceListConditions(("interstate", "intrastate"), "", "UTC", ()))
    origins = 1718, 1415, 4212, NO_CALLER_NUMBER, UNKNOWN_ORIGIN
    assert [met("1212555", origin, 0)[0] for origin in origins] == ["intrastate", "interstate", *3 * ["indeterminate"]]


def test_hours_and_holidays_are_those_of_the_decks_time_zone():
    conditions = PriceListConditions(tuple(HOURS), "", "Asia/Tokyo", ("2027-01-05",))
    times = ("04T12:00", "04T23:59:59.999", "05T00:00", "09T12:00")
    instants = [round(1000 * datetime.fromisoformat(f"2027-01-{time}+09:00").timestamp()) for time in times]
    assert [condition_test(conditions)("81", 0, ms)[0] for ms in instants] == ["day", "evening", "weekend", "weekend"]
    with pytest.raises(PriceError, match="unknown time zone"):
        condition_test(conditions._replace(zone="Nowhere"))("81", 0, 0)


def test_a_caller_is_inside_the_region_unless_its_number_shows_otherwise():
    met = condition_test(PriceListConditions(("inside", "outside"), "", "UTC", (), codes=("33", "49")))
    origins = 4930, UNKNOWN_ORIGIN, 1212, NO_CALLER_NUMBER
    assert [met("331", origin, 0)[0] for origin in origins] == ["inside", "inside", "outside", "no_number"]


def test_a_caller_without_a_number_is_on_no_list():
    met = condition_test(PriceListConditions((f"{CALLERS_FROM}1",), "", "UTC", ()))
    assert [met("331", origin, 0)[0] for origin in (1212, NO_CALLER_NUMBER)] == [f"{CALLERS_FROM}1", ""]
