"""Prints the results of service levels, for ``ledgerctl`` and ``ledger-verify``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ledgerd.base.schemas.levels import LevelResult, LevelResults, MonthResults
from ledgerd.cli.common.output import print_line, print_rows
from ledgerd.levels.results import allowance_left, describe_adoption, describe_range, format_share, level_in
from ledgerd.remote.service_level import explain_level


def print_results(results: MonthResults) -> None:
    """Print each level of a month, and how far the month was counted."""
    for level in results.levels:
        print_level(level, results.month)
    if not results.levels:
        print_line(f"No service level was in force for {results.month}.")
    print_line(describe_range(results))


def print_level(level: LevelResults, month: str) -> None:
    """Print a level in words, with a row for each member."""
    print_line(f"Level {level.name} in {month}")
    for sentence in [*explain_level(level_in(level)), describe_adoption(level)]:
        print_line(f"  {sentence}")
    print_rows(result_rows(level.max_ppm, level.members))
    print_line("")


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
