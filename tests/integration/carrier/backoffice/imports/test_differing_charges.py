"""A difference from the switch's own charges stops only the account that differs, and only while it does."""

import pytest

from tests.integration.carrier.backoffice.imports.sources_kit import list_sources
from tests.integration.carrier.backoffice.imports.test_calls_in_doubt import CALLS, IN_UTC, with_prices
from tests.integration.legs.kit import CENTS_A_MINUTE, DAY, Carrier, amounts_of, deck
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError


@pytest.fixture
def alpha(tmp_path):
    """The switch has charged the customer beta double for its first twelve calls. gamma is the supplier."""
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners()
        alpha.import_file(with_prices(CALLS[:12], 2), choices=IN_UTC)
        alpha.wait_until_idle()
        yield alpha


def set_rate(alpha, factor):
    cents = {prefix: factor * rate for prefix, rate in CENTS_A_MINUTE["beta"].items()}
    rates = {"prices": deck(cents), "first_day": str(DAY)}
    alpha.request("POST", "/v1/partners/beta/rates", rates)
    alpha.wait_until_idle()


def test_the_other_partner_closes(alpha):
    assert alpha.close_day("gamma") == {"gamma": amounts_of(CALLS[:12])["gamma"]}
    with pytest.raises(RefusedError, match="may be wrong by 12 calls"):
        alpha.close_day("beta")


def test_the_account_is_judged_again_when_its_rates_change(alpha):
    ours = amounts_of(CALLS[:12])["beta"]
    set_rate(alpha, 3)
    (question,) = list_sources(alpha)["questions"]
    assert f"{2 * ours:.2f} EUR by the switch and {3 * ours:.2f} EUR by your rates" in question["text"]
    alpha.restart()
    set_rate(alpha, 2)
    assert alpha.close_day("beta") == {"beta": 2 * ours}
    assert list_sources(alpha)["questions"] == []


@pytest.mark.parametrize(("options", "later_questions"), [((), 1), (("--always",), 0)])
def test_a_confirmation_covers_later_files_only_on_request(alpha, options, later_questions):
    (question,) = list_sources(alpha)["questions"]
    assert question["can_confirm_permanently"]
    alpha.command("sources", "confirm", question["id"], *options)
    assert list_sources(alpha)["questions"] == []
    alpha.import_file(with_prices(CALLS[12:], 2), "later.csv", choices=IN_UTC)
    alpha.wait_until_idle()
    assert len(list_sources(alpha)["questions"]) == later_questions
