"""``ledgerctl level propose | try | list | why | drop``: members vote on service levels, and see who meets them.

Source: docs/operate/service-levels.md.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Annotated, Any, Final
from urllib.parse import urlencode

import msgspec
import typer

from ledger.errors import ConfigError, FieldError
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.audit.chain.month_blocks import is_month
from ledgerd.base.schemas.levels import LevelMonth, LevelResult, MonthResults
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.level_output import print_results, result_rows
from ledgerd.cli.common.options import expand_option_classes
from ledgerd.cli.common.output import print_json, print_line, print_rows
from ledgerd.cli.ctl.rules.decision_votes import OPEN_MS, AfterDays, ProposalOptions, propose_decision
from ledgerd.cli.ctl.rules.level_why import why
from ledgerd.cli.ctl.signing import GovernanceOptions, KeyFile
from ledgerd.levels.counting_loop import Conditions
from ledgerd.levels.results import level_result
from ledgerd.levels.tally import BlockCounter, MonthTally
from ledgerd.remote.api_client import ApiFault, Client
from ledgerd.remote.decisions import RuleChangeRequest
from ledgerd.remote.exported_chain import height_since, open_export
from ledgerd.remote.service_level import Level, explain_level, make_level, parse_limit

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
ARGUMENTS: Final = {"name": "NAME", "bad": "BAD", "of": "--of", "max": "--max"}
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
    at: ProposalOptions,
) -> None:
    """Propose a service level. It replaces any existing level with the same name.

    Example: ledgerctl level propose good-calls 'mos<3.6' --max 2% --of 'duration>10s' --governance-key govern.pem
    """
    signer = at.signer(key)
    level = _parse_level(name, bad, limit, of, signer.get)
    typer.echo("\n".join(explain_level(level)), err=at.as_json)
    propose_decision(signer, RuleChangeRequest(0, "keep", (), after_days * DAY_MS, OPEN_MS, (level.to_rule(),)), at)


@level_app.command("try")
@expand_option_classes
def try_out(
    bad: BadCalls,
    limit: Limit,
    of: Coverage = "",
    hours: Annotated[int, typer.Option(min=1, max=24 * 35, help="Hours of recent records to test.")] = 24,
    *,
    at: GovernanceOptions,
) -> None:
    """Show how each member would have done on a level. Exits with status 1 if any would have breached it.

    Example: ledgerctl level try 'mos<3.6' --max 2%
    """
    client = at.client()
    level = _parse_level("level", bad, limit, of, client.get)
    first_height = height_since(client, client.get("/v1/head")["final"]["time_ms"] - hours * HOUR_MS)
    results = _count_since(client, level, first_height)
    if at.as_json:
        print_json({"first_height": first_height, "max_ppm": level.max_ppm, "members": msgspec.to_builtins(results)})
    else:
        typer.echo("\n".join([*explain_level(level), "", f"Records since block {first_height:,}:"]))
        print_rows(result_rows(level.max_ppm, results), empty="none")
    raise typer.Exit(1 if any(result.verdict == "breached" for result in results) else 0)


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
    if not (month or at.as_json or client.get("/v1/governance").get("levels", True)):
        print_line("no service levels")
        return
    results = fetch_month(client, month, where="--month")
    if at.as_json:
        print_json(msgspec.to_builtins(results))
    else:
        print_results(results)


level_app.command("why")(why)


@level_app.command("drop")
@expand_option_classes
def drop(name: LevelName, key: KeyFile, after_days: AfterDays = 7, *, at: ProposalOptions) -> None:
    """Propose removing a service level. The month in which that takes effect is no longer judged by it."""
    request = RuleChangeRequest(0, "keep", (), after_days * DAY_MS, OPEN_MS, dropped_levels=(name,))
    propose_decision(at.signer(key), request, at)


def fetch_month(client: Client, month: str, member_id: str = "", *, where: str) -> MonthResults:
    """Return a month's results, once the node has counted it. month: empty for the current one. Raises LedgerError."""
    if month and not is_month(month):
        raise ConfigError("invalid month", where=where, expected="YYYY-MM", actual=month)
    query = urlencode({name: value for name, value in (("month", month), ("member", member_id)) if value})
    is_announced = False
    while True:
        try:
            answer = msgspec.convert(client.get(f"/v1/levels?{query}"), LevelMonth)
        except ApiFault as error:
            if error.status == 404 and "levels" not in client.get("/v1/governance"):
                hint = "Upgrade the node, or query one that runs a later release"
                raise ConfigError("this node's release does not count service levels", client.url, hint=hint) from None
            raise
        if not answer.is_counting:
            return answer.results
        if not is_announced:
            typer.echo(f"Waiting for the node to count {answer.results.month}", err=True)
            is_announced = True
        time.sleep(RETRY_DELAY_S)


def _parse_level(name: str, bad: str, limit: str, of: str, get: Callable[[str], Any]) -> Level:
    """Return the level for the node's chain. Raises ConfigError with what to do about a mistake."""
    try:
        level = make_level(name, bad, parse_limit(limit), of)
        # Asked last, so that a mistake is reported without a node.
        if get("/v1/governance").get("is_own_chain"):
            level = make_level(name, bad, level.max_ppm, of, is_own_chain=True)
    except FieldError as error:
        raise ConfigError.from_error(error, where=ARGUMENTS.get(error.where, error.where)) from None
    return level


def _count_since(client: Client, level: Level, first_height: int) -> list[LevelResult]:
    conditions = Conditions.of_level(level)
    counter = BlockCounter([conditions])
    with open_export(client, first_height) as source:
        for block in source.blocks():
            counter.add(block)
    cells = {cell: row for month in counter.tallies()[conditions].months.values() for cell, row in month.cells.items()}
    by_member = MonthTally(cells).by_member()
    return [level_result(level, member_id, own, is_partial=False) for member_id, own in by_member.items()]
