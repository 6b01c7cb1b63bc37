"""Proposals and decisions as one list of votes."""

from typing import Any

from ledger.readable_json import to_readable
from ledger.state.decision import Decision
from ledgerd.base.schemas.governance import OpenVote
from ledgerd.governance.votes import open_votes
from tests.ledgerd.cli.ctl.rules.test_upgrade import state_of

WEIGHTS = {"alpha": 100, "beta": 100, "gamma": 100, "delta": 100}


def proposal(name: str, action: str, member_id: str | None, *keys: str) -> dict[str, Any]:
    content = {"action": action, "member_id": member_id, "weight": 10, "seats": 4, "expires_ms": 9}
    content["keys"] = [{"public_key": key.encode().ljust(33).hex(), "roles": 7} for key in keys]
    entry = {"proposal_id": name, "proposer": "alpha", "approvals": ["alpha"], "weight": 100, "weight_needed": 267}
    return entry | {"proposal": content}


def decision(name: str, *approvers: str, **more: Any) -> dict[str, Any]:
    entry = {"decision_id": name, "decision": to_readable(Decision(1, 2, None, None, 41, 50)), "not_able": []}
    return entry | {"wanted_by": [*approvers], "weight": 100 * len(approvers), "waits_for": "its epoch"} | more


def votes_by_id(proposals: list[dict[str, Any]], decisions: list[dict[str, Any]]) -> dict[str, OpenVote]:
    state = state_of() | {"at": {"slot": 405, "time_ms": 1_000_000}, "decisions": decisions}
    return {vote.vote_id: vote for vote in open_votes({"proposals": proposals}, state, WEIGHTS)}


def test_vote_names_those_that_its_adoption_cancels() -> None:
    proposals = [
        proposal("remove", "remove", "beta"),
        proposal("weigh", "reweigh", "beta"),
        proposal("admit", "admit", "eta", "k1"),
        proposal("same name", "admit", "eta", "k2"),
        proposal("same key", "admit", "zeta", "k1"),
        proposal("seats", "seats", None),
    ]
    votes = votes_by_id(proposals, [decision("first", "alpha"), decision("second", "beta"), decision("withdrawn")])
    assert {name: vote.cancels for name, vote in votes.items()} == {
        "remove": ["weigh"],
        "weigh": [],
        "admit": ["same name", "same key"],
        "same name": ["admit"],
        "same key": ["admit"],
        "seats": [],
        "first": ["second"],
        "second": ["first"],
    }


def test_vote_awaits_only_members_whose_approval_can_matter() -> None:
    proposals = [proposal("open", "seats", None), proposal("obsolete", "reweigh", "gone")]
    decisions = [decision("declined", "alpha", withdrawn_by=["beta"]), decision("approved", "alpha", "beta", "gamma")]
    votes = votes_by_id(proposals, decisions)
    assert {name: vote.awaits for name, vote in votes.items()} == {
        "open": ["beta", "delta", "gamma"],
        "obsolete": [],
        "declined": ["delta", "gamma"],
        "approved": [],
    }
    # An epoch has ten slots of a second, and the head is in the middle of epoch 40.
    approved = votes["approved"]
    assert (approved.waiting_for, approved.earliest_ms, approved.lapses_ms) == (
        "its earliest date",
        1_005_000,
        1_105_000,
    )


def test_approved_vote_waits_for_its_date_before_it_waits_for_releases() -> None:
    approved = decision("early", "alpha", "beta", "gamma", waits_for="programs")
    due = approved | {"decision_id": "due", "decision": approved["decision"] | {"first_epoch": 0}}
    votes = votes_by_id([], [approved, due])
    assert votes["early"].waiting_for == "its earliest date"
    assert "release" in votes["due"].waiting_for
