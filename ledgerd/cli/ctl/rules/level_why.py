"""``ledgerctl level why``: shows where the member's own bad calls are.

Source: docs/operate/service-levels.md, "Find the cause of a breach".
"""

from typing import Annotated, Any

import msgspec
import typer

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.month_blocks import is_month, month_span_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.schemas.levels import CauseGroup, LevelCauses, LevelDay
from ledgerd.cli.common.options import expand_option_classes
from ledgerd.cli.common.output import print_json, print_line, print_rows
from ledgerd.cli.ctl.signing import GovernanceOptions
from ledgerd.governance.levels.results import allowance_left, format_share
from ledgerd.governance.levels.tally import date_of
from ledgerd.governance.service_level import format_limit
from ledgerd.remote.api_client import ApiFault


@expand_option_classes
def why(
    name: Annotated[str, typer.Argument(metavar="NAME", help="Level name.")],
    first_day: Annotated[
        str, typer.Option("--from", metavar="YYYY-MM-DD", help="The first day (UTC). [default: the first of the month]")
    ] = "",
    last_day: Annotated[
        str, typer.Option("--to", metavar="YYYY-MM-DD", help="The last day, which is included. [default: today]")
    ] = "",
    month: Annotated[str, typer.Option(metavar="YYYY-MM", help="A whole month, instead of --from and --to.")] = "",
    *,
    at: GovernanceOptions,
) -> None:
    """Rank your gateways, sources, prefixes, codecs and hours by their bad calls. Requires the private role.

    Example: ledgerctl level why good-calls --from 2027-01-04
    """
    if month:
        if first_day or last_day:
            raise ConfigError("cannot be combined with --from or --to", where="--month")
        if not is_month(month):
            raise ConfigError("invalid month", where="--month", expected="YYYY-MM", actual=month)
        last_day = date_of(month_span_ms(month)[1] // DAY_MS - 1)
    client = at.client()
    try:
        answer = client.level_causes(name, from_=first_day or None, to=last_day or None)
    except ApiFault as error:
        if error.where in {"from", "to"}:
            raise ConfigError.from_error(error, where=f"--{error.where}") from None
        if error.status == 404 and error.where != "level":
            raise ConfigError("this node's release cannot analyse a level", client.url, hint="Upgrade it") from None
        raise
    if at.as_json:
        print_json(answer)
    else:
        _print_causes(msgspec.convert(answer, LevelCauses))


def _print_causes(causes: LevelCauses) -> None:
    print_line(f"Level {causes.level} at {causes.member_id}, {causes.first_day} to {causes.last_day} (UTC)")
    if causes.is_partial:
        print_line("The counts are partial, because this node lacks blocks that may contain calls.")
    if not causes.covered:
        print_line("No calls are covered.")
        return
    print_line(
        f"{format_count(causes.bad, 'bad call')} among {causes.covered:,} covered, which is "
        f"{format_share(causes.bad, causes.covered)} against a limit of {format_limit(causes.max_ppm)}."
    )
    if causes.analysed < causes.covered:
        print_line(f"The groups are from a sample of {format_count(causes.analysed, 'call')}. The days are exact.")
    for ranking in causes.rankings if causes.bad else ():
        print_line("")
        print_rows([{ranking.by: group.name, **_cells(causes.max_ppm, group)} for group in ranking.groups])
        if ranking.total > len(ranking.groups):
            print_line(f"and {ranking.total - len(ranking.groups):,} more")
    print_line("")
    print_rows([{"day": day.day, **_cells(causes.max_ppm, day)} for day in causes.days])


def _cells(max_ppm: int, counts: CauseGroup | LevelDay) -> dict[str, Any]:
    return {
        "covered": counts.covered,
        "bad": counts.bad,
        "share": format_share(counts.bad, counts.covered),
        "above the limit": max(0, -allowance_left(max_ppm, counts.covered, counts.bad)),
    }
