"""``ledgerctl level propose | try | list | why | drop``: members vote on service levels, and see who meets them.

Source: docs/operate/service-levels.md.
"""

import time
from typing import Annotated, Any, Final
from urllib.parse import urlencode

import msgspec
import typer

from ledger.errors import ConfigError, LedgerError
from ledger.genesis import GENESIS_BYTES_MAX, Genesis, genesis_from_json
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.month_blocks import is_month, month_span_ms
from ledgerd.base.schemas.levels import LevelMonth, MonthResults
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.level_output import print_grids, print_results
from ledgerd.cli.common.options import expand_option_classes
from ledgerd.cli.common.output import print_json, print_line
from ledgerd.cli.ctl.rules.decision_votes import OPEN_MS, AfterDays, ProposalOptions, propose_decision
from ledgerd.cli.ctl.rules.level_options import SafeguardOptions, parse_levels
from ledgerd.cli.ctl.rules.level_trial import describe_settings_below, print_trial, run_trial
from ledgerd.cli.ctl.rules.level_why import why
from ledgerd.cli.ctl.signing import GovernanceOptions, KeyFile
from ledgerd.governance.decisions import RuleChangeRequest
from ledgerd.governance.level_terms import uses_energy
from ledgerd.governance.levels.established import Judge
from ledgerd.governance.service_level import Level, explain_level, format_limit, reasons_of, tested_paths
from ledgerd.remote.api_client import ApiFault, Client

level_app = command_group("Vote on service levels, and see which members meet them.")

LevelName = Annotated[
    str, typer.Argument(metavar="NAME", help="Level name. Allowed characters: a-z, 0-9, dot, underscore and hyphen.")
]
BadCalls = Annotated[str, typer.Argument(metavar="BAD", help="Condition that selects the bad calls, e.g. 'mos < 3.6'.")]
Limit = Annotated[
    str, typer.Option("--max", metavar="PERCENT", help="The greatest share of bad calls in a member's month, e.g. 2%.")
]
Coverage = Annotated[
    str,
    typer.Option(
        "--of",
        metavar="CONDITION",
        help="The calls that the level covers, e.g. 'duration > 10s' or attempts. [default: answered calls]",
    ),
]
TRIAL_HOURS: Final = 24
RETRY_DELAY_S: Final = 0.2


@level_app.command("propose")
@expand_option_classes
def propose(
    name: LevelName,
    bad: BadCalls,
    limit: Limit,
    key: KeyFile,
    of: Coverage = "",
    after_days: AfterDays = 7,
    *,
    safeguards: SafeguardOptions,
    at: ProposalOptions,
) -> None:
    """Propose a service level. It replaces any existing level with the same name.

    Example: ledgerctl level propose good-calls 'mos<3.6' --max 2% --of 'duration>10s' --governance-key govern.pem
    """
    signer = at.signer(key)
    levels = parse_levels(name, bad, limit=limit, of=of, options=safeguards, get=signer.get)
    typer.echo("\n".join(_explain(levels, safeguards)), err=at.as_json)
    if not at.as_json:
        try:
            print_trial(signer.clients[0], run_trial(signer.clients[0], levels, TRIAL_HOURS))
        except LedgerError as error:
            # A token that may vote need not be allowed to read the chain.
            typer.echo(f"Warning: the level was not tried on recent records: {error.sentence()}", err=True)
        print_line("")
    written = tuple(level.to_rule() for level in levels)
    propose_decision(signer, RuleChangeRequest(0, "keep", (), after_days * DAY_MS, OPEN_MS, written), at)


@level_app.command("try")
@expand_option_classes
def try_out(
    bad: BadCalls,
    limit: Limit,
    of: Coverage = "",
    hours: Annotated[int, typer.Option(min=1, max=24 * 35, help="Hours of recent records to test.")] = TRIAL_HOURS,
    *,
    safeguards: SafeguardOptions,
    at: GovernanceOptions,
) -> None:
    """Show how each member would have done on a level. Exits with status 1 if any would have breached it.

    Example: ledgerctl level try 'mos<3.6' --max 2%
    """
    client = at.client()
    levels = parse_levels("level", bad, limit=limit, of=of, options=safeguards, get=client.get)
    trial = run_trial(client, levels, hours)
    if at.as_json:
        members, *caps = msgspec.to_builtins(list(trial.results.values()))
        document = {"first_height": trial.first_height, "max_ppm": levels[0].max_ppm, "members": members}
        print_json(document | {"reasons": trial.reasons, "unmeasured": caps[0] if caps else None})
    else:
        typer.echo("\n".join(_explain(levels, safeguards)))
        print_trial(client, trial)
    verdicts = {result.verdict for results in trial.results.values() for result in results}
    raise typer.Exit(1 if "breached" in verdicts else 0)


@level_app.command("list")
@expand_option_classes
def list_levels(
    month: Annotated[str, typer.Option(metavar="YYYY-MM", help="The month (UTC). [default: the current one]")] = "",
    *,
    at: GovernanceOptions,
) -> None:
    """Show the service levels, and how each member has done on them in a month."""
    client = at.client()
    # Without levels, the node need not count anything.
    if not (month or at.as_json or client.get("/v1/governance")["levels"]):
        print_line("no service levels")
        return
    results = fetch_month(client, month, where="--month")
    judge = Judge.of_month(fetch_genesis(client), results)
    sides = _fetch_sides(client, results.month)
    if at.as_json:
        doubts = msgspec.to_builtins(judge.doubts(results.levels))
        print_json({**msgspec.to_builtins(results), "not_established": doubts, "sides": sides})
        return
    from_ms, until_ms = month_span_ms(results.month)
    period = {"from": str(from_ms), "until": str(until_ms)}
    members = [figures.member_id for figures in results.members]

    def print_details(level: Level) -> None:
        print_grids(client, level, members, period)
        for each in sides or ():
            if each["level"] == level.name:
                print_line(each["text"])

    print_results(results, judge, after_level=print_details)
    if sides is None:
        print_line("The node has not paired this month's calls yet, so the sides of bad calls are not shown.")


def _fetch_sides(client: Client, month: str) -> list[dict[str, Any]] | None:
    """Return where the bad calls with partners lost packets; None if that is not known yet. Verdicts do not wait."""
    try:
        sides: list[dict[str, Any]] | None = client.get(f"/v1/levels/sides?month={month}")["sides"]
    except ApiFault as error:
        is_not_offered = error.status in (401, 403, 404)
        return [] if is_not_offered else None
    return sides


level_app.command("why")(why)


@level_app.command("drop")
@expand_option_classes
def drop(name: LevelName, key: KeyFile, after_days: AfterDays = 7, *, at: ProposalOptions) -> None:
    """Propose removing a service level. The month in which that takes effect is no longer judged by it."""
    request = RuleChangeRequest(0, "keep", (), after_days * DAY_MS, OPEN_MS, dropped_levels=(name,))
    propose_decision(at.signer(key), request, at)


def fetch_genesis(client: Client) -> Genesis:
    """Return the genesis of a node's chain. Raises LedgerError."""
    return genesis_from_json(client.get_bytes("/v1/genesis", bytes_max=GENESIS_BYTES_MAX), where=client.url)


def _explain(levels: list[Level], safeguards: SafeguardOptions) -> list[str]:
    level, *caps = levels
    sentences = explain_level(level)
    sentences += [
        f"A second level, {cap.name}, allows at most {format_limit(cap.max_ppm)} of such records." for cap in caps
    ]
    has_floor = uses_energy(tested_paths(level)) and len(reasons_of(level)) > 1
    if has_floor and (settings := describe_settings_below(safeguards.least_power_mw)):
        sentences.append(settings)
    return sentences


def fetch_month(client: Client, month: str, member_id: str = "", *, where: str) -> MonthResults:
    """Return a month's results, once the node has counted it. month: empty for the current one. Raises LedgerError."""
    if month and not is_month(month):
        raise ConfigError("invalid month", where=where, expected="YYYY-MM", actual=month)
    query = urlencode({name: value for name, value in (("month", month), ("member", member_id)) if value})
    is_announced = False
    while True:
        answer = msgspec.convert(client.get(f"/v1/levels?{query}"), LevelMonth)
        if not answer.is_counting:
            return answer.results
        if not is_announced:
            typer.echo(f"Waiting for the node to count {answer.results.month}", err=True)
            is_announced = True
        time.sleep(RETRY_DELAY_S)
