"""The router decides which new calls are repeats, and those that earlier releases recorded stay duplicates."""

import sqlite3
from contextlib import closing
from unittest.mock import Mock

import pytest

from ledgerd.carrier.billing.legs.duplicates import find_repeats
from ledgerd.carrier.duplicates.known_overlaps import ITSELF, KnownOverlaps, LookBack
from ledgerd.carrier.duplicates.overlaps.twin_finder import TwinFinder
from ledgerd.intake.agent.dead_letters.queue import DeadLetterQueue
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
        patch.setattr("ledgerd.carrier.billing.legs.repeated_legs.find_repeats", guard := Mock(wraps=find_repeats))
        for name in ("is_other_branch", "needs_generation") if is_recorded_twice else ():
            patch.setattr(f"ledgerd.carrier.duplicates.call_matcher.{name}", Mock(return_value=False))
        alpha.post_cdrs(call.cdr() for call in calls)
        alpha.post_cdrs(call._replace(talk_s=2).cdr() | {"from_tag": "b"} for call in calls)
        alpha.wait_until_idle()
        assert not any(asked.args[1] for asked in guard.call_args_list)
    if is_recorded_twice:
        alpha.rebuild_database()
    assert alpha.close_day() == amounts_of([first, *calls])
    assert not list(alpha.carrier.path.rglob("calls.duckdb.index"))


def test_no_period_closes_while_recorded_calls_are_still_being_compared(alpha, monkeypatch):
    calls = make_calls(3)
    with monkeypatch.context() as patch:
        patch.setattr(KnownOverlaps, "look_backs", lambda _: [LookBack(0, ITSELF, 0, -1, 0)])
        alpha.deliver(calls, "live")
        with pytest.raises(RefusedError, match="still being checked for duplicates"):
            alpha.close_day()
    assert alpha.close_day() == amounts_of(calls)


def test_no_period_closes_with_twins_that_only_the_review_finds(alpha, monkeypatch):
    monkeypatch.setattr(TwinFinder, "is_suspected", Mock(return_value=False))
    calls = make_calls(4)
    alpha.post_cdrs(call.cdr() | {"call_id": f"{server}-{call.serial}@a"} for call in calls for server in "ab")
    alpha.wait_until_idle()
    with pytest.raises(RefusedError):
        alpha.close_day()
    (recorded,) = alpha.request("GET", "/v1/rejected-calls")["groups"]
    assert recorded["cdrs"] == len(calls)


def test_copies_that_were_recorded_before_the_evidence_are_listed_until_they_are_dismissed(alpha):
    calls = make_calls(4)
    for own in (calls[:2], calls[2:]):
        alpha.post_cdrs(call.cdr() | {"call_id": f"{server}-{call.serial}@a"} for call in own for server in "ab")
        alpha.wait_until_idle()
    held, recorded = alpha.request("GET", "/v1/rejected-calls")["groups"]
    assert (held["cdrs"], recorded["cdrs"]) == (2, 2)
    expected = [(partner, call.talk_s) for call in calls[:2] for partner in ("beta", "gamma")]
    assert [(call["partner"], call["seconds"]) for call in recorded["recorded"]] == expected

    def act(action, group, **fields):
        body = {"action": action, "cause": group["cause"], "last_ms": group["last_ms"], **fields}
        return alpha.request("POST", "/v1/rejected-calls", body)["groups"]

    with closing(DeadLetterQueue(alpha.carrier.spool)) as letters:
        held, _ = act("discard", held, ids=[next(iter(letters)).id])
    assert held["cdrs"] == 1
    assert act("discard", held) == [recorded]
    with pytest.raises(RefusedError, match="already recorded"):
        act("discard", recorded)
    with pytest.raises(RefusedError, match="may have been recorded twice"):
        alpha.close_day()
    assert act("dismiss", recorded) == []
    assert alpha.close_day() == amounts_of(calls + calls[:2])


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
