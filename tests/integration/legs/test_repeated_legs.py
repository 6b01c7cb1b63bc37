"""The router decides which new calls are repeats, and those that earlier releases recorded stay duplicates."""

from unittest.mock import Mock

import pytest

from ledgerd.billing.legs.duplicates import find_repeats
from tests.integration.legs.kit import Carrier, amounts_of, make_calls
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        yield carrier


@pytest.mark.parametrize("is_recorded_twice", [False, True], ids=["this release", "earlier release"])
def test_a_forked_call_is_billed_once(alpha, monkeypatch, is_recorded_twice):
    first, *calls = make_calls(4)
    alpha.deliver([first], "live")
    alpha.advance(60)
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.billing.legs.repeated_legs.find_repeats", guard := Mock(wraps=find_repeats))
        for name in ("is_other_branch", "needs_generation") if is_recorded_twice else ():
            patch.setattr(f"ledgerd.agent.routing.call_matcher.{name}", Mock(return_value=False))
        alpha.post_cdrs(call.cdr() for call in calls)
        alpha.post_cdrs(call._replace(talk_s=2).cdr() | {"from_tag": "b"} for call in calls)
        alpha.wait_until_idle()
        assert not any(asked.args[1] for asked in guard.call_args_list)
    if is_recorded_twice:
        alpha.rebuild_database()
    assert alpha.close_day() == amounts_of([first, *calls])
    assert not list(alpha.carrier.path.rglob("calls.duckdb.index"))


def test_copies_that_were_recorded_before_the_evidence_are_listed_until_they_are_dismissed(alpha):
    calls = make_calls(4)
    for own in (calls[:2], calls[2:]):
        alpha.post_cdrs(call.cdr() | {"call_id": f"{server}-{call.serial}@a"} for call in own for server in "ab")
        alpha.wait_until_idle()
    held, recorded = alpha.request("GET", "/v1/rejected-calls")["groups"]
    assert (held["cdrs"], recorded["cdrs"]) == (2, 2)
    expected = [(partner, call.talk_s) for call in calls[:2] for partner in ("beta", "gamma")]
    assert [(call["partner"], call["seconds"]) for call in recorded["recorded"]] == expected

    def act(action, group):
        body = {"action": action, "cause": group["cause"], "last_ms": group["last_ms"]}
        return alpha.request("POST", "/v1/rejected-calls", body)["groups"]

    assert act("discard", held) == [recorded]
    with pytest.raises(RefusedError, match="already recorded"):
        act("discard", recorded)
    with pytest.raises(RefusedError, match="may have been recorded twice"):
        alpha.close_day()
    assert act("dismiss", recorded) == []
    assert alpha.close_day() == amounts_of(calls + calls[:2])
