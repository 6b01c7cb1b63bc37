"""A trunk passes to oak while the chain that has its calls is not running, or is closed."""

import shutil
from decimal import Decimal

import pytest

from tests.integration.legs.kit import ADDRESSES, DAY, amounts_of, deck, make_calls
from tests.integration.service.billing_model import Agreement
from tests.integration.service.whole_way_kit import RefusedError, TwoServices, until, until_equal

CALLS = make_calls(2)
OAK = {"oak": {"44": 5, "447": 9}}
SPARE = "203.0.113.9"


def tasks(alpha, partner="oak"):
    items = alpha.request("GET", "/v1/reconciliation")["items"]
    return {item["kind"]: item["size"]["calls"] for item in items if item["partner"] == partner}


def close_oak(alpha):
    account = "/chains/oak-own/v1/settlement"
    alpha.request("POST", f"{account}/balances", {"partner": "oak", "period": str(DAY), "step": "send"})
    (payment,) = alpha.request("GET", f"{account}/statements/oak/{DAY}")["payments"]
    return Decimal(payment["amount"])


def test_a_new_partner_waits_for_a_stopped_chain_and_is_asked_about_a_closed_one(
    tmp_path, monkeypatch, virtual_machine
):
    with TwoServices(tmp_path, monkeypatch) as two:
        alpha, chain = two.alpha, two.alpha.carrier.chain("beta")
        two.agree(Agreement(DAY, "UTC", 1).deck, first_day=str(DAY))
        terms = {"first_day": str(DAY), "cycle": "day"}
        alpha.request("POST", "/v1/partners", {"partner": "oak", "prices": deck(OAK["oak"]), "terms": terms})
        alpha.command("trunks", "add", "beta", ADDRESSES["gamma"])
        alpha.command("trunks", "add", "alpha", SPARE)
        cdrs = [call.cdr() | {"src_ip": SPARE} for call in CALLS]
        alpha.post_cdrs(cdrs)
        until_equal(alpha.total, sum(call.talk_s for call in CALLS))

        alpha.stop()
        hidden = chain.member_secret.rename(tmp_path / "secret")
        alpha.start()
        alpha.command("trunks", "remove", "alpha", SPARE)
        alpha.command("trunks", "add", "oak", SPARE)
        until_equal(lambda: tasks(alpha), {"waiting": 2})
        alpha.stop()
        virtual_machine.clock.jump(2 * 3_600)
        alpha.start()
        until_equal(lambda: tasks(alpha), {"waiting": 2})
        with pytest.raises(RefusedError, match="with oak not yet in the account"):
            close_oak(alpha)

        hidden.rename(chain.member_secret)
        until_equal(lambda: tasks(alpha), {"unbilled_side": 2})
        alpha.post_cdrs(cdrs)
        assert until(lambda: close_oak(alpha)) == amounts_of(CALLS, OAK)["oak"]
        until_equal(alpha.total, sum(call.talk_s for call in CALLS))

        (chain.data / "closed").touch()
        until(lambda: "closed" in {each["state"] for each in alpha.request("GET", "/v1/chains")["chains"]})
        alpha.command("trunks", "keep")
        alpha.command("trunks", "add", "oak", "unseen", "--address", "203.0.113.77", "--port", "5080")
        assert alpha.request("GET", "/v1/reconciliation")["items"] == []

        def keep(*partners):
            # The upper limit includes the CDRs that were sent again.
            sizes = {name: size for name in ("beta", "oak") if (size := tasks(alpha, name).get("uncomparable"))}
            assert sizes == dict.fromkeys(partners, 2 * len(CALLS))
            alpha.command("trunks", "keep")
            assert alpha.request("GET", "/v1/reconciliation")["items"] == []

        alpha.command("trunks", "add", "oak", "by-prefix", "--direction", "outgoing", "--tech-prefix", "9901")
        keep("beta", "oak")
        alpha.command("trunks", "add", "beta", "premium", "--address", ADDRESSES["gamma"], "--product", "premium")
        keep("beta")
        alpha.command("trunks", "remove", "oak", "by-prefix")
        alpha.command("trunks", "keep")

        alpha.stop()
        shutil.rmtree(alpha.carrier.path / "agent/vault")
        alpha.start()
        # A chain is shown as running before its settlement is.
        until(lambda: alpha.request("GET", "/chains/oak-own/v1/settlement/accounts"))
        until(lambda: all(each["state"] != "starting" for each in alpha.request("GET", "/v1/chains")["chains"]))
        alpha.command("trunks", "remove", "beta")
        keep()
        alpha.command("trunks", "add", "oak", ADDRESSES["gamma"])
        keep("beta", "oak")
