"""Prints the results of service levels, for ``ledgerctl`` and ``ledger-verify``."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any
from urllib.parse import urlencode

from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.schemas.levels import LevelResult, LevelResults, MonthResults
from ledgerd.cli.common.output import print_line, print_rows
from ledgerd.governance.level_terms import CARBON_FIELD
from ledgerd.governance.levels.established import Judge, describe_doubt
from ledgerd.governance.levels.results import allowance_left, describe_adoption, describe_range, format_share, level_in
from ledgerd.governance.service_level import Level, summarise_level, tested_paths
from ledgerd.remote.api_client import ApiFault, Client


def print_results(
    results: MonthResults, judge: Judge, *, after_level: Callable[[Level], None] = lambda _level: None
) -> None:
    """Print each level of a month, and how far the month was counted."""
    for level in results.levels:
        print_level(level, results.month, judge)
        after_level(level_in(level))
        print_line("")
    if not results.levels:
        print_line(f"No service level was in force for {results.month}.")
    print_line(describe_range(results))


def print_level(level: LevelResults, month: str, judge: Judge) -> None:
    """Print a level in brief, with a row for each member."""
    print_line(f"Level {level.name} in {month}")
    print_line(f"  {summarise_level(level_in(level))}")
    print_line(f"  {describe_adoption(level)}")
    rows = result_rows(level.max_ppm, level.members)
    print_rows(
        [row | {"verdict": judge.verdict(level, result)} for row, result in zip(rows, level.members, strict=True)]
    )
    for doubt in judge.doubts([level]):
        print_line(describe_doubt(doubt))


def print_grids(client: Client, level: Level, members: Sequence[str], period: Mapping[str, str]) -> None:
    """Print the grids that each member's records of a period claim, if the level is on carbon."""
    if CARBON_FIELD not in tested_paths(level) or not members:
        return
    print_line("Grids that the records claim:")
    for member_id in members:
        try:
            figures = client.get(f"/v1/records/figures?{urlencode({'carrier': member_id, 'by': 'zone', **period})}")
        except ApiFault as error:
            print_line(f"  not available: {error.what}")
            return
        zones = figures["groups"]["zone"]["rows"]
        claims = [f"{zone['grid_zone'] or 'no grid'} ({format_count(zone['records'])})" for zone in zones]
        print_line(f"  {member_id}: {', '.join(claims) or 'no records'}")


def result_rows(max_ppm: int, results: Sequence[LevelResult]) -> list[dict[str, Any]]:
    """Return the rows of a table. Users' own records have columns only if there are any."""
    has_user_records = any(result.user_covered for result in results)
    rows = []
    for result in results:
        row = {
            "member": result.member_id,
            "covered": result.covered,
            "bad": result.bad,
            "share": format_share(result.bad, result.covered),
            "allowance left": allowance_left(max_ppm, result.covered, result.bad),
            "unmeasured": result.unmeasured,
            "verdict": result.verdict,
        }
        if has_user_records:
            row["users' records"] = result.user_covered
            row["share with them"] = format_share(result.bad + result.user_bad, result.covered + result.user_covered)
        rows.append(row)
    return rows
