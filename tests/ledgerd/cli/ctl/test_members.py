"""``ledgerctl producers``: who is seen to vote, not who may."""

import re
from typing import Any

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from ledgerd.remote import Client


def seat(member_id: str, last_vote_height: int | None) -> dict[str, Any]:
    return {"member_id": member_id, "key_id": f"key of {member_id}", "last_vote_height": last_vote_height}


def test_a_producer_whose_node_is_down_does_not_vote(monkeypatch: pytest.MonkeyPatch) -> None:
    voters = [seat("alpha", 1074), seat("beta", 1071), seat("gamma", 1070), seat("delta", None)]
    turns = {"sealed": 1, "missed": 0, "endpoint": "", "grid_zone": "", "votes": True}
    answer = {
        "producers": [{"rank": rank, **one, **turns} for rank, one in enumerate([*voters, seat("epsilon", None)])],
        "voting": {"set_id": 0, "producers": voters},
        "quorum": 3, "faults_tolerated": 1, "pending": None, "struck": [],
        "epoch": 0, "next_epoch_slot": 3600, "next_epoch_ms": 0, "producer_count": 21,
    }  # fmt: skip
    monkeypatch.setattr(Client, "get", lambda _self, _path: answer)
    done = CliRunner().invoke(ledgerctl.app, ["producers"])
    assert done.exit_code == 0
    rows = [re.split(r"\s{2,}", line) for line in done.output.splitlines()[1:6]]
    assert [(member, votes) for _rank, member, _key, votes, *_ in rows] == [
        ("alpha", "yes"),
        ("beta", "yes"),
        ("gamma", "silent since block 1,071"),
        ("delta", "none seen yet"),
        ("epsilon", "not yet"),
    ]


@pytest.mark.parametrize(
    ("allowance", "said"),
    [
        ({"records": {"used_bytes": 1, "limit_bytes": 100}, "other": {"used_bytes": 4, "limit_bytes": 5}}, "80 %"),
        (None, "-"),  # a chain at an earlier version
    ],
)
def test_allowance_usage_is_shown(
    monkeypatch: pytest.MonkeyPatch, allowance: dict[str, dict[str, int]] | None, said: str
) -> None:
    member = {
        "member_id": "alpha", "weight": 1, "delegated": 0, "candidate": None, "candidate_weight": 0, "seat": None,
        "votes": False, "struck": None, "cleared_height": 0, "allowance": allowance,
    }  # fmt: skip
    monkeypatch.setattr(Client, "get", lambda _self, _path: {"weight": 1, "members": [member]})
    done = CliRunner().invoke(ledgerctl.app, ["members"])
    assert done.exit_code == 0
    head, row = (re.split(r"\s{2,}", line.strip()) for line in done.output.splitlines()[:2])
    assert dict(zip(head, row, strict=True))["allowance used today"] == said
