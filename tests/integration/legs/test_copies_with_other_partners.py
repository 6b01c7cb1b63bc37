"""An export repeats calls in the wrong time zone, and names another customer for them. The supplier is paid once."""

import pytest

from tests.integration.carrier.backoffice.imports.sources_kit import draw_calls, export
from tests.integration.legs import test_late_trunk_changes
from tests.integration.legs.kit import ADDRESSES, DAY, amounts_of, deck
from tests.integration.legs.test_late_trunk_changes import close, transfer
from tests.integration.service.whole_way_kit import RefusedError

alpha = test_late_trunk_changes.alpha
CALLS = draw_calls(0, 12, 9_000)
EXPORT_AN_HOUR_OFF = export(call._replace(setup_s=call.setup_s + 3_600) for call in CALLS)


def discard_copies_and_close(alpha):
    alpha.wait_until_idle()
    (group,) = alpha.request("GET", "/v1/rejected-calls")["groups"]
    assert group["cdrs"] == len(CALLS)
    with pytest.raises(RefusedError, match="held as possible duplicates"):
        close(alpha, "gamma", DAY)
    decision = {"action": "discard", "cause": group["cause"], "last_ms": group["last_ms"]}
    alpha.request("POST", "/v1/rejected-calls", decision)
    alpha.wait_until_idle()
    return close(alpha, "gamma", DAY)


@pytest.mark.parametrize("is_moved", [False, True])
def test_copies_on_a_transferred_trunk_are_held(alpha, is_moved):
    alpha.deliver(CALLS, "live")
    terms = {"first_day": str(DAY), "cycle": "day"}
    alpha.request("POST", "/v1/partners", {"partner": "ash", "prices": deck({"44": 5}), "terms": terms})
    transfer(alpha, "beta", "ash")
    if is_moved:
        alpha.correct("beta", "reroute")
    alpha.wait_until_idle()
    alpha.import_file(EXPORT_AN_HOUR_OFF, choices={"timezone": "UTC"})
    assert discard_copies_and_close(alpha) == -amounts_of(CALLS)["gamma"]


def test_copies_whose_trunk_is_assigned_to_the_wrong_partner_are_held(alpha):
    trunk = {"partner": "oak", "direction": "incoming", "address": ["203.0.113.7"], "number_format": "international"}
    alpha.request("PUT", "/v1/declared-trunks/oak", trunk)
    alpha.deliver(CALLS, "live")
    alpha.import_file(EXPORT_AN_HOUR_OFF.replace(ADDRESSES["beta"], "203.0.113.7"), choices={"timezone": "UTC"})
    assert discard_copies_and_close(alpha) == -amounts_of(CALLS)["gamma"]
