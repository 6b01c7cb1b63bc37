"""Each repair that the manual advises for one store ends at the right amounts."""

import shutil

import pytest

from tests.integration.legs.kit import CENTS_A_MINUTE, DAY, Carrier, amounts_of, deck, make_calls
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import until


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        yield carrier


@pytest.mark.parametrize(("first", "again"), [("live", "export"), ("export", "live"), ("live", "live")])
@pytest.mark.parametrize("part", ["agent/vault", "chains/alpha-own/data/vault"])
def test_calls_that_are_resent_after_a_vault_was_put_back_are_billed_once(alpha, monkeypatch, part, first, again):
    monkeypatch.setattr("ledgerd.agent.routing.forgotten_calls.STEP_RECORDS", 8)
    calls = make_calls(40)
    alpha.deliver(calls[:15], "live")
    backup = alpha.back_up()
    alpha.deliver(calls[15:30], first)
    alpha.put_back(backup, part)
    until(lambda: "replaced with an older copy" in " ".join(alpha.run("doctor").split()))

    alpha.deliver(calls, again)
    alpha.command("resent")
    assert alpha.close_day() == amounts_of(calls)
    assert "remainder" not in alpha.outcomes()


def test_calls_are_recognised_after_the_routers_vault_was_deleted(alpha):
    calls = make_calls(20)
    alpha.deliver(calls[:15], "live")
    alpha.stop()
    shutil.rmtree(alpha.carrier.path / "agent/vault")
    alpha.restart()
    alpha.deliver(calls, "export")
    alpha.command("resent")
    assert alpha.close_day() == amounts_of(calls)


@pytest.mark.parametrize("is_running", [True, False])
def test_unbilled_calls_of_an_erased_number_keep_their_prices_in_a_rebuilt_database(alpha, is_running):
    calls = [call._replace(called="+447700900123") if call.serial % 4 else call for call in make_calls(12)]
    alpha.deliver(calls, "live")
    if not is_running:
        alpha.stop()
    alpha.command("erase", "+447700900123", "--reason", "letter")
    alpha.rebuild_database()
    rates = CENTS_A_MINUTE | {"beta": {"44": 7, "447": 20}}
    alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck(rates["beta"]), "first_day": str(DAY)})
    alpha.wait_until_idle()
    assert alpha.close_day() == amounts_of(calls, rates)
