"""Proposes and approves decisions for ``upgrade``, ``rule`` and ``level``, so that none cancels another unnoticed.

Source: docs/operate/members.md, "Several changes at once".
"""

import sys
from dataclasses import dataclass
from typing import Annotated, Any, Final

import typer

from ledger.errors import ConfigError
from ledger.readable_json import to_readable
from ledger.rules.written_rule_compiler import HAS_SINCE
from ledger.state.decision import Decision, decision_id_of
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import format_time
from ledgerd.cli.common.output import escape_controls, print_json, print_line
from ledgerd.cli.ctl.halt_check import check_seats
from ledgerd.cli.ctl.signing import GovernanceOptions
from ledgerd.governance.decision_changes import ChainRules, contains_changes, decision_of
from ledgerd.governance.decision_text import describe_changes
from ledgerd.governance.decisions import RuleChangeRequest, find_decision, make_decision, submit_signature
from ledgerd.governance.governance import TransactionSubmitter
from ledgerd.governance.quorum import member_weights, missing_approval_lines
from ledgerd.governance.votes import decision_period_ms

OPEN_MS: Final = 30 * DAY_MS
"""How long a vote on a rule or a level stays open after its earliest date."""
AfterDays = Annotated[int, typer.Option(min=0, max=365, help="Days before the change can take effect.")]


@dataclass(frozen=True, slots=True)
class ProposalOptions(GovernanceOptions):
    """The options of a command that proposes a change of the rules."""

    merged_ids: Annotated[
        list[str] | None,
        typer.Option("--with", metavar="ID", help="Include the changes of this open decision; may be repeated."),
    ] = None
    is_competing: Annotated[
        bool, typer.Option("--anyway", help="Propose although another decision is open. Only one can take effect.")
    ] = False


def propose_decision(
    signer: TransactionSubmitter, request: RuleChangeRequest, options: ProposalOptions, *, is_forced: bool = False
) -> None:
    """Propose and approve a change of the rules. Raises ConfigError if it would compete with an open one."""
    state = signer.get("/v1/decisions")
    merged = [read_open_decision(signer, state, prefix) for prefix in options.merged_ids or ()]
    decision = make_decision(state, request, merged)
    rivals = [entry for entry in _other_entries(state, decision) if decision_of(entry) not in merged]
    if rivals and not options.is_competing:
        merging = " ".join(f"--with {entry['decision_id'][:16]}" for entry in rivals)
        raise ConfigError(
            "another change of the rules is open, and whichever takes effect first would cancel the other",
            where="; ".join(_summary(entry, state) for entry in rivals),
            hint=f"Add {merging} to put all changes to one vote, or --anyway to let them compete",
        )
    if merged and not options.as_json:
        for change in describe_changes(to_readable(decision), state):
            print_line(f"changes  {change}")
    if not request.version and state["protocol"]["version"] < HAS_SINCE <= decision.version:
        typer.echo(f"Warning: this decision also raises the protocol version to {decision.version}", err=True)
        if sys.stdin.isatty():
            typer.confirm("Continue?", abort=True, err=True)
    approve_decision(signer, state, decision, as_json=options.as_json, is_forced=is_forced)


def read_open_decision(signer: TransactionSubmitter, state: dict[str, Any], id_prefix: str) -> Decision:
    """Return the open decision with an ID; ``state``: the answer to ``/v1/decisions``. Raises ConfigError."""
    decision = find_decision(state, id_prefix)
    decision_id = decision_id_of(signer.chain_id, decision).hex()
    # Otherwise a dishonest node could have any decision signed.
    if not decision_id.startswith(id_prefix.lower()):
        what = "the node returned a decision that does not have this ID"
        raise ConfigError(what, where="ID", expected=id_prefix, actual=decision_id, hint="Use another node")
    return decision


def approve_decision(
    signer: TransactionSubmitter, state: dict[str, Any], decision: Decision, *, as_json: bool, is_forced: bool = False
) -> None:
    """Approve a decision, withdraw the approvals of those that it contains, and print the result."""
    member_id = signer.member_id
    if decision.parameters is not None:
        check_seats(signer.get, decision.parameters.producer_count, is_forced=is_forced)
    replaced = announce_effect_on_others(state, decision, member_id)
    approved = [entry for entry in _other_entries(state, decision) if member_id in entry["wanted_by"]]
    is_declined = any(
        member_id in entry.get("withdrawn_by", ()) for entry in state["decisions"] if decision_of(entry) == decision
    )
    # A withdrawal is final, so it follows the approval, unless nodes would refuse that as the member's third.
    making_room = replaced[:1] if len(approved) > 1 and not is_declined else []
    for other in making_room:
        submit_signature(signer, other, is_withdrawal=True)
    decision_id = submit_signature(signer, decision)
    for other in replaced[len(making_room) :]:
        submit_signature(signer, other, is_withdrawal=True)
    if as_json:
        withdrawn = [decision_id_of(signer.chain_id, other).hex() for other in replaced]
        print_json({"decision_id": decision_id, "member_id": member_id, "is_withdrawal": False, "withdrawn": withdrawn})
        return
    typer.echo(f"{member_id} approves decision {decision_id}")
    _print_outcome(signer, decision, decision_id)


def _print_outcome(signer: TransactionSubmitter, decision: Decision, decision_id: str) -> None:
    """Say whose approval is missing, or that the vote has passed."""
    state = signer.get("/v1/decisions")
    entry = next((entry for entry in state["decisions"] if entry["decision_id"] == decision_id), None)
    if entry is None:
        # It is no longer open, so it, or a rival with the same number, has taken effect.
        if _is_in_force(decision, state):
            typer.echo("The vote has passed, and the change is in force")
        else:
            typer.echo("The decision is no longer open. Run ledgerctl proposals to see why")
    elif lines := missing_approval_lines(member_weights(signer.get("/v1/members")), entry["wanted_by"]):
        lines.append(
            f"Members can review it with ledgerctl proposals, and approve it with ledgerctl approve {decision_id[:16]}"
        )
        typer.echo("\n".join(lines))
    elif decision.first_epoch > state["epoch"]:
        earliest_ms = decision_period_ms(entry["decision"], state)[0]
        typer.echo(f"The vote has passed. The change takes effect at {format_time(earliest_ms)}")
    else:
        typer.echo("The vote has passed. The change takes effect shortly")


def _is_in_force(decision: Decision, state: dict[str, Any]) -> bool:
    return state["protocol"]["decisions"] >= decision.number and not ChainRules.in_force(state).changes_of(decision)


def announce_effect_on_others(state: dict[str, Any], decision: Decision, member_id: str) -> list[Decision]:
    """Say what approving a decision means for the other open ones; return those whose approval it replaces."""
    rules = ChainRules.in_force(state)
    replaced = []
    for entry in _other_entries(state, decision):
        other = decision_of(entry)
        short_id = entry["decision_id"][:16]
        if not contains_changes(rules, decision, other):
            warning = f"Warning: only one open decision can take effect. This one would cancel {_summary(entry, state)}"
            if contains_changes(rules, other, decision):
                warning += f". That decision contains all changes of this one, so consider approving {short_id} instead"
            typer.echo(escape_controls(warning), err=True)
        elif member_id in entry["wanted_by"]:
            note = f"This decision contains all changes of {short_id}, so approving it withdraws your approval of that"
            typer.echo(note, err=True)
            replaced.append(other)
    return replaced


def _other_entries(state: dict[str, Any], decision: Decision) -> list[dict[str, Any]]:
    """Return the other open decisions that any member still approves."""
    return [entry for entry in state["decisions"] if entry["wanted_by"] and decision_of(entry) != decision]


def _summary(entry: dict[str, Any], state: dict[str, Any]) -> str:
    return f"decision {entry['decision_id'][:16]} ({'; '.join(describe_changes(entry['decision'], state))})"
