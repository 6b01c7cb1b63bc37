"""The router decides which new calls are repeats, and those that earlier releases recorded stay duplicates."""

import sqlite3
from contextlib import closing
from unittest.mock import Mock

import pytest

from ledgerd.agent.dead_letters.queue import DeadLetterQueue
from ledgerd.carrier.billing.legs.duplicates import find_repeats
from tests.integration.carrier.backoffice.imports.sources_kit import list_copies_as_release_1_4
from tests.integration.legs.kit import ADDRESSES, Carrier, amounts_of, make_calls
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
        patch.setattr("ledgerd.carrier.billing.legs.repeated_legs.find_repeats", guard := Mock(wraps=find_repeats))
        for name in ("is_other_branch", "needs_generation") if is_recorded_twice else ():
            patch.setattr(f"ledgerd.carrier.mediation.duplicates.call_matcher.{name}", Mock(return_value=False))
        alpha.post_cdrs(call.cdr() for call in calls)
        alpha.post_cdrs(call._replace(talk_s=2).cdr() | {"from_tag": "b"} for call in calls)
        alpha.wait_until_idle()
        assert not any(asked.args[1] for asked in guard.call_args_list)
    if is_recorded_twice:
        alpha.rebuild_database()
    assert alpha.close_day() == amounts_of([first, *calls])
    assert not list(alpha.carrier.path.rglob("calls.duckdb.index"))


def act(alpha, action, group, **fields):
    body = {"action": action, "cause": group["cause"], "last_ms": group["last_ms"], **fields}
    return alpha.request("POST", "/v1/rejected-calls", body)["groups"]


def test_possible_duplicates_can_be_decided_one_by_one(alpha):
    calls = make_calls(2)
    alpha.deliver(calls, "live")
    alpha.deliver([call._replace(talk_s=call.talk_s + 30) for call in calls], "import")
    (held,) = alpha.request("GET", "/v1/rejected-calls")["groups"]
    assert held["cdrs"] == 2
    with closing(DeadLetterQueue(alpha.carrier.spool)) as letters:
        (held,) = act(alpha, "discard", held, ids=[next(iter(letters)).id])
    assert held["cdrs"] == 1
    assert act(alpha, "discard", held) == []
    assert alpha.close_day() == amounts_of(calls)


def test_copies_that_release_1_4_listed_stop_the_closing_until_they_are_dismissed(alpha):
    calls = make_calls(4)
    alpha.deliver(calls, "live")
    alpha.stop()
    times = [(int(1000 * call.setup_s), call.talk_s) for call in calls[:2]]
    list_copies_as_release_1_4(alpha.carrier.spool / "vault", ADDRESSES, times)
    alpha.restart()
    (recorded,) = alpha.request("GET", "/v1/rejected-calls")["groups"]
    expected = [(partner, call.talk_s) for call in calls[:2] for partner in ("beta", "gamma")]
    assert [(call["partner"], call["seconds"]) for call in recorded["recorded"]] == expected
    with pytest.raises(RefusedError, match="already recorded"):
        act(alpha, "discard", recorded)
    with pytest.raises(RefusedError, match="may have been recorded twice"):
        alpha.close_day()
    assert act(alpha, "dismiss", recorded) == []
    assert alpha.close_day() == amounts_of(calls)


@pytest.mark.parametrize("sources", [("live", "import"), ("import", "live")])
def test_calls_from_before_the_router_remembered_any_are_recognised_in_another_source(alpha, sources):
    calls = make_calls(6)
    alpha.deliver(calls[:3], sources[0])
    alpha.stop()
    # Leave the router's vault as release 1.2.0 wrote it.
    with closing(sqlite3.connect(alpha.carrier.spool / "vault" / "vault.sqlite")) as db:
        db.executescript(
            "DROP TABLE delivered_call; DROP TABLE source_slot; DELETE FROM routing WHERE name = 'remembered since'"
        )
    alpha.restart()
    alpha.deliver(calls[1:], sources[1])
    assert alpha.close_day() == amounts_of(calls)
