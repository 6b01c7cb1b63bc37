"""A partner can be used as soon as it has been added, and no longer once it has been removed."""

import pytest

from ledgerd.carrier.service.chain_runner import ChainRunner
from tests.integration.legs.kit import Carrier, deck, upload
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError

DELTA = {"partner": "delta", "prices": deck({"44": 3})}
CONTACT = {"email": "billing@delta.example"}


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        carrier.wait_until_idle()
        yield carrier


@pytest.mark.parametrize(
    ("letterhead", "is_other"),
    [("GAMMA Telecom Ltd. rate notice", True), ("Beta rates via Gamma", False), ("Gammaworks rates", False)],
)
def test_a_deck_that_names_another_partner_is_stored_with_a_warning(alpha, letterhead, is_other):
    prices = upload(f"{letterhead}\n\nPrefix,Rate (EUR),Increment\n44,0.03,60/60\n447,0.12,60/60\n")
    saved = alpha.request(
        "POST", "/v1/partners/beta/rates", {"prices": prices, "first_day": str(alpha.day), "mode": "amend"}
    )
    warning = "file.csv: the deck names gamma, but is for the account of beta"
    assert (warning in saved["notes"]) == is_other


def test_addresses_are_saved_before_the_chain_has_read_the_new_account(alpha, monkeypatch):
    monkeypatch.setattr(ChainRunner, "read_accounts", lambda _: None)
    alpha.request("POST", "/v1/partners", DELTA)
    saved = alpha.request("PUT", "/v1/contacts/delta", CONTACT)
    assert saved["partners"]["delta"]["email"] == ["billing@delta.example"]


def test_a_removed_partner_stays_unknown(alpha):
    alpha.request("POST", "/v1/partners", DELTA)
    alpha.wait_until_idle()
    alpha.request("POST", "/v1/partners/delta/removal", {})
    alpha.wait_until_idle()
    with pytest.raises(RefusedError, match="no such partner"):
        alpha.request("PUT", "/v1/contacts/delta", CONTACT)
