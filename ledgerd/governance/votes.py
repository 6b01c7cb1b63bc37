"""Presents a chain's open proposals and decisions as one list of votes.

Source: docs/operate/members.md, "See members and votes".
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from ledgerd.base.schemas.governance import OpenVote
from ledgerd.governance.decision_text import (
    describe_changes,
    describe_keys,
    describe_proposal,
    describe_rule_consequences,
)
from ledgerd.governance.quorum import describe_missing_approvals

LATEST_MS: Final = 253_402_300_799_000
"""The last second of the year 9999. It is shown instead of any later time, for which Python has no date."""
_AFTER_APPROVAL: Final = {
    "programs": "a quorum of producers to run a release that supports it",
    "its epoch": "its earliest date",
    "a block": "the next block",
}


def open_votes(proposals: dict[str, Any], state: dict[str, Any], weights: Mapping[str, int]) -> list[OpenVote]:
    """Return all open votes, of which the first lapses first.

    proposals, state: the node's answers to ``/v1/proposals`` and ``/v1/decisions``. weights: by member.
    """
    # A node keeps a decision whose approvals were all withdrawn only so that peers do not bring them back.
    decisions = [entry for entry in state["decisions"] if entry["wanted_by"]]
    votes = [_proposal_vote(entry, proposals["proposals"], weights) for entry in proposals["proposals"]]
    votes += [_decision_vote(entry, decisions, state, weights) for entry in decisions]
    return sorted(votes, key=lambda vote: (vote.lapses_ms, vote.vote_id))


def _proposal_vote(entry: dict[str, Any], entries: Sequence[dict[str, Any]], weights: Mapping[str, int]) -> OpenVote:
    proposal = entry["proposal"]
    member_id = proposal["member_id"]
    awaits = [name for name in sorted(weights) if name not in entry["approvals"]]
    # Approvals are counted only when one is added, so a change of weights alone adopts nothing.
    waiting_for = describe_missing_approvals(weights, entry["approvals"]) or "any further approval"
    if member_id is not None and (member_id in weights) == (proposal["action"] == "admit"):
        awaits = []
        waiting_for = f"nothing: {member_id} is {'already' if member_id in weights else 'no longer'} a member"
    return OpenVote(
        vote_id=entry["proposal_id"],
        kind="proposal",
        changes=[describe_proposal(proposal)],
        explanation=describe_keys(proposal),
        proposer=entry["proposer"],
        approved_by=entry["approvals"],
        weight=entry["weight"],
        weight_needed=entry["weight_needed"],
        awaits=awaits,
        waiting_for=waiting_for,
        earliest_ms=None,
        lapses_ms=proposal["expires_ms"],
        cancels=[
            other["proposal_id"] for other in entries if other is not entry and _cancels(proposal, other["proposal"])
        ],
    )


def _cancels(adopted: dict[str, Any], other: dict[str, Any]) -> bool:
    """Return whether a proposal can no longer be carried out after another one."""
    if adopted["member_id"] != other["member_id"]:
        keys = {key["public_key"] for key in adopted["keys"]}
        return any(key["public_key"] in keys for key in other["keys"])
    if adopted["action"] == "remove":
        return bool(other["action"] != "admit")
    return adopted["action"] == other["action"] and adopted["action"] in {"admit", "readmit"}


def _decision_vote(
    entry: dict[str, Any], entries: Sequence[dict[str, Any]], state: dict[str, Any], weights: Mapping[str, int]
) -> OpenVote:
    decision = entry["decision"]
    earliest_ms, lapses_ms = decision_period_ms(decision, state)
    missing = describe_missing_approvals(weights, entry["wanted_by"])
    is_early = decision["first_epoch"] > state["epoch"]
    # Support is unknown while a node is not connected, and it only matters once the date has come.
    obstacle = "its epoch" if is_early else entry["waits_for"]
    waiting_for = missing or _AFTER_APPROVAL.get(obstacle, obstacle)
    if entry["not_able"]:
        waiting_for += f"; the nodes of {', '.join(entry['not_able'])} are not known to support it"
    voted = {*entry["wanted_by"], *entry.get("withdrawn_by", ())}
    return OpenVote(
        vote_id=entry["decision_id"],
        kind="decision",
        changes=describe_changes(decision, state),
        explanation=describe_rule_consequences(decision, state),
        proposer=None,
        approved_by=entry["wanted_by"],
        weight=entry["weight"],
        weight_needed=-(-2 * state["weight"] // 3),
        awaits=sorted(weights.keys() - voted) if missing else [],
        waiting_for=waiting_for,
        earliest_ms=earliest_ms if is_early else None,
        lapses_ms=lapses_ms,
        # All open decisions have the same number, which only one of them can use.
        cancels=[other["decision_id"] for other in entries if other is not entry],
    )


def decision_period_ms(decision: dict[str, Any], state: dict[str, Any]) -> tuple[int, int]:
    """Return from when and until when a decision can take effect; ``state``: the answer to ``/v1/decisions``."""
    parameters = state["parameters"]
    genesis_ms = state["at"]["time_ms"] - state["at"]["slot"] * parameters["slot_ms"]
    epoch_ms = parameters["epoch_slots"] * parameters["slot_ms"]
    begin_ms = genesis_ms + decision["first_epoch"] * epoch_ms
    end_ms = genesis_ms + (decision["last_epoch"] + 1) * epoch_ms
    return min(begin_ms, LATEST_MS), min(end_ms, LATEST_MS)
