"""A call whose CDR lacks a side is a task, and stops the accounts that it may belong to, until someone decides."""

import pytest

from tests.integration.carrier_service.trunks.transit_kit import OWN, Transit, cdr, model, transit_carrier
from tests.integration.service.whole_way_kit import OWN_ADDRESS, RefusedError

ADDRESSES = {"beta": "192.0.2.1", "gamma": "192.0.2.2", "delta": "192.0.2.3", "omega": "192.0.2.4"}
BETA, GAMMA = ADDRESSES["beta"], ADDRESSES["gamma"]


@pytest.fixture
def alpha(tmp_path):
    """Beta and delta are customers, and gamma and omega suppliers."""
    customer, supplier = {"sells": False}, {"buys": False}
    with transit_carrier(tmp_path, beta=customer, delta=customer, gamma=supplier, omega=supplier) as carrier:
        for partner, address in ADDRESSES.items():
            carrier.command("trunks", "assign", partner, address)
        carrier.wait_until_idle()
        yield carrier


def test_a_transit_call_without_a_side_stops_the_closing_until_it_has_one(alpha):
    alpha.post_cdrs(
        [
            cdr(0, 100, src_ip=BETA, dst_ip=GAMMA),
            cdr(1, 200, dst_ip=GAMMA),
            cdr(2, 400, dst_ip=GAMMA, account="d-1"),
            cdr(3, 800, src_ip=OWN_ADDRESS, dst_ip=GAMMA),
        ]
    )
    calls = [Transit("beta", "gamma", 100), Transit(OWN, "gamma", 800)]
    assert alpha.cents() == model([*calls, Transit("", "gamma", 200 + 400)])
    assert (alpha.tasks(), alpha.stopped()) == ({"no_customer": (2, "18.00")}, {"beta", "delta"})
    assert "name no customer for 2 calls to gamma" in alpha.command("trunks", "propose")
    with pytest.raises(RefusedError, match="no known customer"):
        alpha.account_request("beta", "balances", step="send")

    alpha.command("trunks", "add", "delta", "by-account", "--direction", "incoming", "--field", "account=d-*")
    alpha.wait_until_idle()
    assert alpha.tasks() == {"no_customer": (1, "6.00")}
    alpha.post_cdrs([cdr(1, 200, src_ip=BETA, dst_ip=GAMMA), cdr(5, 1_600, src_ip=BETA)])
    calls += [Transit("beta", "gamma", 200), Transit("delta", "gamma", 400), Transit("beta", "", 1_600)]
    alpha.advance(60)
    assert alpha.cents() == model(calls)
    assert (alpha.tasks(), alpha.stopped()) == ({"no_supplier": (1, "112.00")}, {"gamma", "omega"})
    alpha.account_request("beta", "balances", step="send")
    alpha.account_request("gamma", "balances", step="send", missing=1)


def test_a_retail_carrier_is_asked_once(alpha):
    alpha.post_cdrs([cdr(0, 100, dst_ip=GAMMA)])
    alpha.wait_until_idle()
    assert list(alpha.tasks()) == ["no_customer"]
    alpha.command("trunks", "one-sided", "own")
    alpha.restart(after_s=86_400)
    alpha.post_cdrs([cdr(1, 200, dst_ip=GAMMA), cdr(2, 400, src_ip=BETA)])
    assert alpha.cents() == model([Transit(OWN, "gamma", 100 + 200), Transit("beta", OWN, 400)])
    assert (alpha.tasks(), alpha.stopped(), alpha.outcomes()) == ({}, set(), {"in_account": (3, 700)})

    alpha.request("PUT", "/v1/one-sided-calls", {"one_sided_calls": "ask"})
    alpha.post_cdrs([cdr(3, 800, dst_ip=GAMMA)])
    alpha.wait_until_idle()
    assert alpha.tasks() == {"no_customer": (1, "24.00")}
