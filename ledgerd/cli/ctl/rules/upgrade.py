"""``ledgerctl upgrade propose | withdraw | status | try``: members change the rules of their chain.

Source: docs/operate/members.md, "Change the rules".
"""

import sys
from typing import Annotated, Any

import typer

from ledger.readable_json import to_readable
from ledger.state.decision import decision_id_of
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.formatting import format_time
from ledgerd.cli.common.options import expand_option_classes
from ledgerd.cli.common.output import print_json, print_line
from ledgerd.cli.ctl.halt_check import Force
from ledgerd.cli.ctl.rules.decision_votes import (
    AfterDays,
    ProposalOptions,
    announce_effect_on_others,
    approve_decision,
    propose_decision,
    read_open_decision,
)
from ledgerd.cli.ctl.signing import GovernanceOptions, KeyFile
from ledgerd.governance.decision_text import describe_changes, describe_rule_consequences, rule_sentence
from ledgerd.governance.decisions import RuleChangeRequest, find_decision, submit_signature
from ledgerd.governance.governance import TransactionSubmitter
from ledgerd.governance.quorum import describe_missing_approvals, member_weights
from ledgerd.governance.rule_trial import RuleTrial, rules_after, try_rules
from ledgerd.governance.votes import decision_period_ms

upgrade_app = command_group("Change the chain's protocol version, rules and parameters by vote.")

DecisionId = Annotated[str, typer.Argument(metavar="ID", help="Decision ID, or a unique prefix of it.")]


@upgrade_app.command("propose")
@expand_option_classes
def propose(
    key: KeyFile,
    version: Annotated[
        int,
        typer.Option(help="Protocol version. [default: the newest that a shared chain needs]", show_default=False),
    ] = 0,
    rules: Annotated[
        str, typer.Option(help="keep | newest: keep the current rules and tables, or switch to those of this release.")
    ] = "keep",
    change: Annotated[
        list[str] | None,
        typer.Option(
            "--set", metavar="NAME=VALUE", help="Parameter to change, e.g. record_window_days=60; may be repeated."
        ),
    ] = None,
    after_days: AfterDays = 7,
    open_days: Annotated[
        int, typer.Option(min=1, max=365, help="Number of days during which the change can take effect.")
    ] = 30,
    is_forced: Force = False,
    *,
    at: ProposalOptions,
) -> None:
    """Propose and approve a new version, rules or parameters.

    Example: ledgerctl upgrade propose --set heartbeat_slots=120 --governance-key govern.pem
    """
    signer = at.signer(key)
    wish = RuleChangeRequest(version, rules, tuple(change or ()), after_days * DAY_MS, open_days * DAY_MS)
    propose_decision(signer, wish, at, is_forced=is_forced)


def approve_open_decision(
    signer: TransactionSubmitter, id_prefix: str, *, as_json: bool, is_dry_run: bool = False, is_forced: bool = False
) -> None:
    """Show what an open decision changes, and approve it. Raises ConfigError."""
    state = signer.get("/v1/decisions")
    wanted = read_open_decision(signer, state, id_prefix)
    decision_id = decision_id_of(signer.chain_id, wanted).hex()
    changes = describe_changes(to_readable(wanted), state)
    if not as_json:
        for change in changes:
            print_line(f"changes  {change}")
        for sentence in describe_rule_consequences(to_readable(wanted), state):
            print_line(f"in words {sentence}")
    elif is_dry_run:
        print_json({"decision_id": decision_id, "member_id": signer.member_id, "changes": changes})
    if is_dry_run:
        announce_effect_on_others(state, wanted, signer.member_id)
        return
    (left_behind,) = (one["not_able"] for one in state["decisions"] if one["decision_id"].startswith(id_prefix.lower()))
    if left_behind:
        typer.echo(
            (
                f"Warning: these members' nodes may not support this decision: {', '.join(left_behind)}. "
                "They run an earlier release or are not connected. A node that does not support the "
                "decision stops or forks when it takes effect, so have these nodes upgraded first"
            ),
            err=True,
        )
        if sys.stdin.isatty() and not is_forced:
            typer.confirm("Approve anyway?", abort=True, err=True)
    approve_decision(signer, state, wanted, as_json=as_json, is_forced=is_forced)


@upgrade_app.command("withdraw")
@expand_option_classes
def withdraw(decision: DecisionId, key: KeyFile, *, at: GovernanceOptions) -> None:
    """Withdraw an approval, or decline a decision, permanently: the same key cannot approve this decision again."""
    signer = at.signer(key)
    declined = read_open_decision(signer, signer.get("/v1/decisions"), decision)
    decision_id = submit_signature(signer, declined, is_withdrawal=True)
    if at.as_json:
        print_json({"decision_id": decision_id, "member_id": signer.member_id, "is_withdrawal": True})
    else:
        typer.echo(f"{signer.member_id} no longer approves decision {decision_id}")


@upgrade_app.command("status")
@expand_option_classes
def status(at: GovernanceOptions) -> None:
    """Show the current protocol version and open decisions, with their approvals and node support."""
    found = at.client().get("/v1/decisions")
    if at.as_json:
        print_json(found)
        return
    for line in _version_lines(found):
        print_line(line)
    for one in found["decisions"]:
        for line in _decision_lines(one, found, member_weights(at.client().get("/v1/members"))):
            print_line(line)
    if not found["decisions"]:
        typer.echo("No open decisions")
    elif len(found["decisions"]) > 1:
        typer.echo(
            "\nOnce one of these decisions takes effect, the others lapse and must be proposed again if still needed"
        )


def _version_lines(state: dict[str, Any]) -> list[str]:
    protocol = state["protocol"]
    since = f" since height {protocol['height']}" if protocol["height"] else ""
    return [
        f"protocol version {protocol['version']}{since}; decisions applied: {protocol['decisions']}",
        *(rule_sentence(rule) for rule in state["written"]),
    ]


def _decision_lines(entry: dict[str, Any], state: dict[str, Any], weights: dict[str, int]) -> list[str]:
    decision = entry["decision"]
    weight = f"weight {entry['weight']} of {state['weight']}, {-(-2 * state['weight'] // 3)} needed"
    begin, end = map(format_time, decision_period_ms(decision, state))
    return [
        "",
        f"decision {entry['decision_id']}",
        *(f"  changes       {change}" for change in describe_changes(decision, state)),
        f"  takes effect  between {begin} and {end}; waiting for {entry['waits_for']}",
        f"  approved by   {', '.join(entry['wanted_by'])}: {weight}",
        f"  waiting for   {describe_missing_approvals(weights, entry['wanted_by']) or 'no further approval'}",
        f"  ready         {', '.join(entry['able']) or 'none'}",
        f"  not ready     {', '.join(entry['not_able']) or 'none'}",
    ]


@upgrade_app.command("try")
@expand_option_classes
def try_out(
    decision: DecisionId,
    hours: Annotated[int, typer.Option(min=1, max=24 * 35, help="Hours of recent records to test.")] = 24,
    *,
    at: GovernanceOptions,
) -> None:
    """List recent records that the rules of a decision would have refused."""
    client = at.client()
    state = client.get("/v1/decisions")
    print_trial(
        try_rules(client, rules_after(find_decision(state, decision), state), hours * HOUR_MS), as_json=at.as_json
    )


def print_trial(trial: RuleTrial, deed: str = "refused", *, as_json: bool) -> None:
    """Print the records that the new rules would have refused; end with status 1 if there are any.

    deed: what happens to these records, for the text: ``refused`` or ``flagged``.
    """
    if as_json:
        print_json(trial.to_json())
    else:
        for line in trial.to_lines(deed):
            typer.echo(line)
    raise typer.Exit(1 if trial.refused else 0)
