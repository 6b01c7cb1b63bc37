"""A trunk is changed after its calls were recorded."""

import asyncio
import time

import pytest

from ledgerd.carrier_service.service import CarrierService
from tests.integration.legs.kit import ADDRESSES, DAY, Carrier, amounts_of, deck, make_calls
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError, until

CALLS = make_calls(4)
OAK = {"oak": {"44": 5, "447": 9}}
AFTER_TWO_CALLS = f"{DAY}T00:30Z"


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        terms = {"first_day": str(DAY), "cycle": "day"}
        carrier.request("POST", "/v1/partners", {"partner": "oak", "prices": deck(OAK["oak"]), "terms": terms})
        yield carrier


def transfer(alpha, trunk, partner):
    alpha.request("POST", "/v1/trunk-transfers", {"trunk": trunk, "partner": partner, "since": AFTER_TWO_CALLS})


def moving_calls(alpha):
    items = alpha.request("GET", "/v1/reconciliation")["items"]
    return {item["partner"]: item["size"]["calls"] for item in items if item["kind"] == "moving"}


def test_a_backdated_transfer_stops_both_closings_until_the_trunks_are_applied(alpha):
    alpha.deliver(CALLS, "live")
    transfer(alpha, "beta", "oak")
    transfer(alpha, "gamma", "alpha")
    assert moving_calls(alpha) == {"beta": 2, "oak": 2, "gamma": 2}
    with pytest.raises(RefusedError, match="whose move to or from beta is incomplete"):
        alpha.close_day("beta")

    for partner in ADDRESSES:
        alpha.correct(partner, "reroute")
    alpha.wait_until_idle()
    assert alpha.close_day("oak", *ADDRESSES) == amounts_of(CALLS[:2]) | amounts_of(CALLS[2:], OAK)


def test_a_transfer_into_a_closed_period_is_no_task(alpha):
    alpha.deliver(CALLS, "live")
    alpha.close_day("beta")
    transfer(alpha, "beta", "oak")
    assert moving_calls(alpha) == {}


def test_calls_of_a_trunk_that_was_the_carriers_own_are_sent_again_as_advised(alpha):
    trunk = {"direction": "incoming", "address": [ADDRESSES["beta"]], "number_format": "international"}
    alpha.request("PUT", "/v1/declared-trunks/beta", trunk | {"partner": "alpha"})
    alpha.deliver(CALLS, "live")
    alpha.request("PUT", "/v1/declared-trunks/beta", trunk | {"partner": "oak"})
    with pytest.raises(RefusedError, match="send their CDRs again"):
        alpha.correct("oak", "reroute")
    alpha.deliver(CALLS, "live")
    assert alpha.close_day("oak", "gamma") == amounts_of(CALLS, OAK) | {"gamma": amounts_of(CALLS)["gamma"]}


def test_calls_that_arrive_right_after_a_command_use_its_trunks(alpha):
    alpha.wait_until_idle()
    # The service looks at its files on each whole second.
    alpha.advance(1.1 - time.time() % 1)
    alpha.command("trunks", "transfer", "oak", "beta", "--since", AFTER_TWO_CALLS)
    alpha.deliver(CALLS, "live")
    assert moving_calls(alpha) == {}
    assert alpha.close_day("beta", "oak") == {"beta": amounts_of(CALLS[:2])["beta"]} | amounts_of(CALLS[2:], OAK)


def test_trunks_that_change_while_the_intake_restarts_stay_in_use(alpha, monkeypatch):
    open_intake, is_restarting, has_changed = CarrierService._open_intake, [], []

    async def open_after_the_change(service, platform):
        is_restarting.append(True)
        while not has_changed:  # noqa: ASYNC110 - set by the test's thread
            await asyncio.sleep(0.1)
        await service._apply_trunks()  # as the stopping router does before its last step
        await open_intake(service, platform)

    monkeypatch.setattr(CarrierService, "_open_intake", open_after_the_change)
    alpha.carrier.agent_config.write_text("# edited\n")
    until(lambda: is_restarting)
    alpha.command("trunks", "transfer", "oak", "beta", "--since", AFTER_TWO_CALLS)
    has_changed.append(True)
    alpha.advance(5)
    alpha.deliver(CALLS, "live")
    assert alpha.close_day("beta", "oak") == {"beta": amounts_of(CALLS[:2])["beta"]} | amounts_of(CALLS[2:], OAK)
