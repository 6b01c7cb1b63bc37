"""``ledgerctl members``, ``candidates``, ``producers``, ``proposals`` and ``key list``: show who governs the chain.

Source: docs/operate/members.md, "Sign a change".
"""

from typing import TYPE_CHECKING, Annotated, Any

import typer

from ledger.errors import ConfigError
from ledgerd.cli.common.formatting import format_time
from ledgerd.cli.common.options import NodeQueryOptions, escape_path_part, expand_option_classes
from ledgerd.cli.common.output import print_facts, print_line, print_rows
from ledgerd.governance.quorum import member_weights

if TYPE_CHECKING:
    from ledgerd.base.schemas.governance import OpenVote

SILENT_BLOCKS = 3
"""If a producer's last vote is more than this many blocks behind the newest vote of all, it is shown as silent."""


@expand_option_classes
def members(
    node: NodeQueryOptions, member: Annotated[str, typer.Argument(help="Show the details of this member.")] = ""
) -> None:
    """Show the weight, seat and candidacy of each member, or the details of one member."""
    answer = node.get(f"/v1/members/{escape_path_part(member)}" if member else "/v1/members")
    if member:
        keys = answer.pop("keys")
        for name in ("delegates", "delegated_by"):
            answer[name] = ", ".join(f"{to} {weight}" for to, weight in answer[name].items()) or None
        print_facts({name: value for name, value in answer.items() if name != "at"})
        typer.echo("")
        print_rows([_key_row(key) for key in keys], empty="no keys")
    else:
        total = answer["weight"]
        print_rows([_member_row(one) for one in answer["members"]], empty="no members")
        typer.echo(f"\nTotal weight is {total}; a proposal needs {-(-2 * total // 3)} to pass.")


@expand_option_classes
def candidates(node: NodeQueryOptions) -> None:
    """Show the candidates for a seat, and the weight that members delegate to each."""
    answer = node.get("/v1/candidates")
    rows = [
        {
            "candidate": one["member_id"],
            "weight": one["weight"],
            "from": ", ".join(f"{name} {weight}" for name, weight in one["delegated_by"].items()) or None,
            "endpoint": one["endpoint"] or None,
            "zone": one["grid_zone"] or None,
            "status": "ejected" if one["is_struck"] else None,
        }
        for one in answer["candidates"]
    ]
    print_rows(rows, empty="no candidates")


@expand_option_classes
def proposals(node: NodeQueryOptions) -> None:
    """Show every open vote: what it changes, whose approval is missing, and when it lapses; then lapsed votes.

    Example: ledgerctl proposals --node http://127.0.0.1:7501
    """
    # Imported late: the other commands of this module need no rules.
    from ledgerd.governance.votes import open_votes

    answer = node.get("/v1/proposals")
    client = node.client()
    votes = open_votes(answer, client.get("/v1/decisions"), member_weights(client.get("/v1/members")))
    sections = [_vote_lines(vote) for vote in votes] or [["no open proposals"]]
    sections += [_lapsed_lines(vote) for vote in answer["lapsed"]]
    print_line("\n\n".join("\n".join(lines) for lines in sections))


def _lapsed_lines(vote: dict[str, Any]) -> list[str]:
    return [
        f"lapsed {vote['kind']} {vote['vote_id'][:16]}",
        *(f"  changes      {change}" for change in vote["changes"]),
        f"  lapsed       {format_time(vote['lapsed_ms'])}: {vote['cause']}",
    ]


def _vote_lines(vote: OpenVote) -> list[str]:
    lines = [f"{vote.kind} {vote.vote_id[:16]}"]
    lines += [f"  changes      {change}" for change in vote.changes]
    label = "admits" if vote.kind == "proposal" else "in words"
    lines += [f"  {label:<13}{sentence}" for sentence in vote.explanation]
    if vote.proposer:
        lines.append(f"  proposed by  {vote.proposer}")
    lines += [
        f"  approved by  {', '.join(vote.approved_by)}: weight {vote.weight}, {vote.weight_needed} needed",
        f"  waiting for  {vote.waiting_for}",
    ]
    if vote.earliest_ms is not None:
        lines.append(f"  not before   {format_time(vote.earliest_ms)}")
    lines.append(f"  lapses       {format_time(vote.lapses_ms)}")
    if vote.cancels:
        lines.append(f"  cancels      {', '.join(vote_id[:16] for vote_id in vote.cancels)}")
    return lines


@expand_option_classes
def producers(node: NodeQueryOptions) -> None:
    """Show block producers and their votes, pending voting set changes, and ejected members."""
    answer = node.get("/v1/producers")
    last_votes = {one["key_id"]: one["last_vote_height"] for one in answer["voting"]["producers"]}
    rows = [
        {
            "rank": one["rank"],
            "member": one["member_id"],
            "key": one["key_id"],
            "votes": _describe_last_vote(one["key_id"], last_votes),
            "sealed": one["sealed"],
            "missed": one["missed"],
            "endpoint": one["endpoint"] or None,
            "zone": one["grid_zone"] or None,
        }
        for one in answer["producers"]
    ]
    print_rows(rows, empty="no producers")
    voting = answer["voting"]
    typer.echo(f"\nVoting set {voting['set_id']}: {_list_members(voting['producers'])}.")
    typer.echo(f"A quorum is {answer['quorum']} of {len(voting['producers'])}; {answer['faults_tolerated']} may fail.")
    pending = answer["pending"]
    if pending is not None:
        typer.echo(f"Next voting set ({pending['set_id']}): {_list_members(pending['producers'])}.")
        typer.echo(f"Until block {pending['height']} is final, finality requires a quorum of both voting sets.")
    typer.echo(
        f"Epoch {answer['epoch']}; the next election is in the first block from slot {answer['next_epoch_slot']}"
    )
    typer.echo(f"onwards ({format_time(answer['next_epoch_ms'])}), for up to {answer['producer_count']} seats.")
    for one in answer["struck"]:
        out = "excluded" if one["is_out"] else "excluded from the next election onwards"
        typer.echo(f"{one['member_id']} was ejected at height {one['height']} and is {out} until it is readmitted.")


@expand_option_classes
def list_keys(
    node: NodeQueryOptions, member: Annotated[str, typer.Argument(help="Show the keys of this member only.")] = ""
) -> None:
    """List the keys on the chain, including revoked ones."""
    answer = node.client().get("/v1/keys" + (f"?member_id={escape_path_part(member)}" if member else ""))
    if member and not answer["keys"]:
        # Every member has keys, if only revoked ones.
        raise ConfigError(
            "no such member", where="MEMBER", actual=member, hint="List the members with ledgerctl members"
        )
    keys = node.return_or_print_json(answer)["keys"]
    print_rows([{"member": key["member_id"], **_key_row(key)} for key in keys], empty="no keys")


def _member_row(member: dict[str, Any]) -> dict[str, Any]:
    struck = member["struck"]
    return {
        "member": member["member_id"],
        "weight": member["weight"],
        "delegated": member["delegated"],
        "candidate": member["candidate"] is not None,
        "candidate weight": member["candidate_weight"] if member["candidate"] else None,
        "seat": member["seat"],
        "voter": member["votes"],
        "ejected": f"at height {struck['height']}" if struck else None,
        "allowance used today": _allowance_used(member.get("allowance")),
    }


def _allowance_used(allowance: dict[str, dict[str, int]] | None) -> str | None:
    """Return how much of its daily allowance a member has used, in percent; None if unknown.

    There is one allowance for records and one for other transactions. Returns the higher of the two percentages.
    """
    if allowance is None:
        return None
    return f"{max(100 * use['used_bytes'] // use['limit_bytes'] for use in allowance.values())} %"


def _describe_last_vote(key_id: str, last_votes: dict[str, int | None]) -> str:
    """Return text that says whether a producer has voted recently.

    last_votes: for each producer in the voting set, the highest block for which it voted; None if no vote was seen.
    """
    if key_id not in last_votes:
        return "not yet"
    last = last_votes[key_id]
    if last is None:
        return "none seen yet"
    newest = max(height for height in last_votes.values() if height is not None)
    return f"silent since block {last + 1:,}" if newest - last > SILENT_BLOCKS else "yes"


def _key_row(key: dict[str, Any]) -> dict[str, Any]:
    return {"key": key["key_id"], "roles": "+".join(key["roles"]), "standing": key["standing"]}


def _list_members(producers: list[dict[str, Any]]) -> str:
    return ", ".join(one["member_id"] for one in producers)
