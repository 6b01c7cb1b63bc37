"""The switch's own charges are compared even if the calls are imported before their trunks or rates exist."""

import pytest

from tests.integration.carrier.backoffice.imports.sources_kit import list_sources, undo
from tests.integration.carrier.backoffice.imports.test_calls_in_doubt import CALLS, IN_UTC, with_prices
from tests.integration.legs.kit import ADDRESSES, Carrier, amounts_of
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError

OTHER_ADDRESS = "192.0.2.9"


def assign(alpha, partner, direction):
    trunk = {"partner": partner, "direction": direction, "address": [OTHER_ADDRESS], "number_format": "international"}
    alpha.request("PUT", "/v1/declared-trunks/new", trunk)
    alpha.wait_until_idle()


@pytest.mark.parametrize("factor", [1, 2])
def test_charges_are_compared_when_partners_are_added_after_the_import(tmp_path, factor):
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        report = alpha.import_file(with_prices(CALLS, factor), choices=IN_UTC)
        alpha.wait_until_idle()
        alpha.restart()
        alpha.add_partners()
        alpha.wait_until_idle()
        if factor == 1:
            assert alpha.close_day() == amounts_of(CALLS)
        else:
            with pytest.raises(RefusedError, match="may be wrong by 20 calls"):
                alpha.close_day("beta")
            (question,), ours = list_sources(alpha)["questions"], amounts_of(CALLS)["beta"]
            assert (
                f"20 compared calls with beta: {2 * ours:.2f} EUR by the switch and {ours:.2f} EUR" in question["text"]
            )
            undo(alpha, report["file_id"])
        listed = list_sources(alpha)
        assert (listed["questions"], [each["notes"] for each in listed["sources"]]) == ([], [[]])


def test_a_customers_price_is_not_compared_with_the_suppliers_rate_meanwhile(tmp_path):
    text = with_prices(CALLS, 1).replace(ADDRESSES["beta"], OTHER_ADDRESS)
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.import_file(text, choices=IN_UTC)
        alpha.add_partners()
        alpha.wait_until_idle()
        listed = list_sources(alpha)
        assert (listed["questions"], len(listed["sources"][0]["notes"])) == ([], 1)
        assign(alpha, "beta", "incoming")
        assert alpha.close_day() == amounts_of(CALLS)
        assert list_sources(alpha)["sources"][0]["notes"] == []


def test_the_only_price_of_a_file_is_compared_with_its_only_partner(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.import_file(with_prices(CALLS, 1).replace(ADDRESSES["beta"], OTHER_ADDRESS), choices=IN_UTC)
        alpha.add_partners()
        assign(alpha, "alpha", "incoming")
        (question,) = list_sources(alpha)["questions"]
        assert f"with gamma: {amounts_of(CALLS)['beta']:.2f} EUR by the switch" in question["text"]
