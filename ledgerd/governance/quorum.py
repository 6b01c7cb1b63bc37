"""Says whom a change is waiting for: members that have not approved it, and producers that do not vote.

Source: docs/operate/members.md, "Pending changes".
"""

from collections.abc import Collection, Mapping
from typing import Any, Final

from ledger.texts import Command, Text
from ledgerd.remote.api_client import Client

CLOSE_HINT: Final = Text(
    "If your partner has left permanently, you can close the chain on your own", Text(": ", Command("ledgerctl close"))
)


def member_weights(answer: Mapping[str, Any]) -> dict[str, int]:
    """Return the weight of each member. answer: of ``/v1/members``."""
    return {member["member_id"]: member["weight"] for member in answer["members"]}


def describe_missing_approvals(weights: Mapping[str, int], approved: Collection[str]) -> str:
    """Return whose approval is missing for two thirds of the weight; empty if none is."""
    others = {name: weight for name, weight in sorted(weights.items()) if name not in approved}
    spare = sum(weights.values()) // 3
    if sum(others.values()) <= spare:
        return ""
    required = [name for name, weight in others.items() if weight > spare]
    optional = {name: weight for name, weight in others.items() if name not in required}
    parts = required
    if (lacking := sum(optional.values()) - spare) > 0:
        choice = ", ".join(f"{name} ({weight})" for name, weight in optional.items())
        parts = [*required, f"members with a combined weight of at least {lacking} among {choice}"]
    return " and ".join(parts)


def missing_approval_lines(weights: Mapping[str, int], approved: Collection[str]) -> list[str]:
    """Return lines that say whose approval is missing, and for a chain of two what to do if it never comes."""
    missing = describe_missing_approvals(weights, approved)
    if not missing:
        return []
    return [f"Waiting for approval from {missing}", *([str(CLOSE_HINT)] if len(weights) == 2 else [])]


def describe_missing_votes(client: Client) -> Text | None:
    """Return a sentence on the producers without whose votes nothing becomes final; empty if a quorum is voting."""
    view = client.get("/v1/producers")
    voters = {voter["member_id"]: voter["last_vote_height"] or 0 for voter in view["voting"]["producers"]}
    reachable = {client.get("/v1/status")["member_id"], *(one["member_id"] for one in client.get("/v1/peers")["peers"])}
    newest = max(voters.values())
    for missing, state in (
        ([name for name in voters if name not in reachable], "not connected"),
        ([name for name, height in voters.items() if height < newest], "not voting"),
    ):
        if len(voters) - len(missing) < view["quorum"]:
            text = f"Finality requires votes from {view['quorum']} of {len(voters)} producers; {state}: "
            return Text(text, ", ".join(sorted(missing)), Text(". ", CLOSE_HINT) if len(voters) == 2 else "")
    return None
