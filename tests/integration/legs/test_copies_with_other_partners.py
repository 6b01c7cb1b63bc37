"""An export repeats calls with a wrong clock, and names another customer for them. The supplier is paid once."""

import math

import pytest

from tests.integration.carrier.sources.service.sources_kit import export
from tests.integration.carrier.sources.service.test_parallel_sources import draw_calls, read_doubts, read_questions
from tests.integration.legs import test_late_trunk_changes
from tests.integration.legs.kit import ADDRESSES, DAY, amounts_of, deck
from tests.integration.legs.test_late_trunk_changes import close, transfer
from tests.integration.service.whole_way_kit import RefusedError

alpha = test_late_trunk_changes.alpha
CALLS = draw_calls(0, 12, 9_000)
CHANGES = {
    "none": lambda call: call,
    "billed minutes": lambda call: call._replace(talk_s=60 * math.ceil(call.talk_s / 60)),
    "numbers": lambda call: call._replace(serial=call.serial + 500, called=f"+4420{call.serial:08}"),
}


def export_an_hour_off(change="none"):
    return export(CHANGES[change](call)._replace(setup_s=call.setup_s + 3_600) for call in CALLS)


@pytest.mark.parametrize(("is_moved", "change"), [(False, "none"), *((True, change) for change in CHANGES)])
def test_copies_on_a_transferred_trunk_are_held(alpha, is_moved, change):
    alpha.deliver(CALLS, "live")
    terms = {"first_day": str(DAY), "cycle": "day"}
    alpha.request("POST", "/v1/partners", {"partner": "ash", "prices": deck({"44": 5}), "terms": terms})
    transfer(alpha, "beta", "ash")
    if is_moved:
        alpha.correct("beta", "reroute")
    alpha.wait_until_idle()
    alpha.import_file(export_an_hour_off(change), choices={"timezone": "UTC"})
    read_questions(alpha)
    (group,) = read_doubts(alpha)
    assert (group["cdrs"], group["recorded"]) == (len(CALLS), [])
    decision = {"action": "discard", "cause": group["cause"], "last_ms": group["last_ms"]}
    alpha.request("POST", "/v1/rejected-calls", decision)
    alpha.wait_until_idle()
    assert close(alpha, "gamma", DAY) == -amounts_of(CALLS)["gamma"]


def test_copies_whose_trunk_is_assigned_to_the_wrong_partner_are_listed_for_both_sides(alpha):
    trunk = {"partner": "oak", "direction": "incoming", "address": ["203.0.113.7"], "number_format": "international"}
    alpha.request("PUT", "/v1/declared-trunks/oak", trunk)
    alpha.deliver(CALLS, "live")
    alpha.import_file(export_an_hour_off().replace(ADDRESSES["beta"], "203.0.113.7"), choices={"timezone": "UTC"})
    read_questions(alpha)
    (group,) = read_doubts(alpha)
    assert sorted(copy["partner"] for copy in group["recorded"]) == ["gamma"] * len(CALLS) + ["oak"] * len(CALLS)
    with pytest.raises(RefusedError, match="may have been recorded twice"):
        close(alpha, "gamma", DAY)
