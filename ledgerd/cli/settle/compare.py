"""``ledgerctl compare``: compares the call files of two carriers.

Source: docs/settle/invoices.md, "Compare two files".
"""

from pathlib import Path
from typing import Annotated

import typer

from ledgerd.cli.common.options import expand_option_classes, warn_unused_options
from ledgerd.cli.settle.file_options import FileOptions, ReportOptions, prepare_call_files, print_report


@expand_option_classes
def compare(
    *,
    ours: Annotated[
        list[str],
        typer.Option(
            metavar="FILE",
            help=(
                "Our calls: a CSV or Excel file (optionally compressed), or a database. Multiple sources are combined."
            ),
        ),
    ],
    theirs: Annotated[list[str], typer.Option(metavar="FILE", help="The other carrier's calls.")],
    prices: Annotated[
        list[Path] | None,
        typer.Option(help="Rate deck with prefixes, rates, increments and dates. Additional decks amend it."),
    ] = None,
    period: Annotated[str, typer.Option(help="Month or day to compare, e.g. 2026-12. Required for a database.")] = "",
    at: FileOptions,
    reports: ReportOptions,
) -> None:
    """Compare two call files, and show which calls differ and what the differences cost. Does not require a node.

    Example: ledgerctl compare --ours ours.csv --theirs theirs.csv --prices rates.csv
    """
    from contextlib import closing
    from tempfile import TemporaryDirectory

    from ledgerd.cdr.databases.address import is_database_address
    from ledgerd.file_checks.calls.report import (
        PAGE_ROWS,
        ComparisonReport,
        write_comparison_workbook,
        write_differences_csv,
    )
    from ledgerd.file_checks.verdict.report import render_report_html

    if not prices:
        idle = {"--price-columns": at.price_columns, "--currency": at.currency, "--holiday": at.holiday}
        warn_unused_options("it only applies with --prices", idle)
    with reports.reporting_errors(), TemporaryDirectory(prefix="ledger-settle-") as folder:
        period = at.resolve_period(period)
        # A database has its own time zone, in which the period was already applied.
        choices = at.to_choices(period="" if any(map(is_database_address, (*ours, *theirs))) else period)
        our_files, our_notes = prepare_call_files(ours, period, Path(folder), "--ours")
        their_files, their_notes = prepare_call_files(theirs, period, Path(folder), "--theirs")
        notes = [*our_notes, *their_notes]
        with closing(ComparisonReport(our_files, their_files, prices or None, choices, source_notes=notes)) as result:
            reports.write(
                figures=result.to_json,
                write_differences=lambda file: write_differences_csv(result.comparison, file),
                render_page=lambda: render_report_html(result.to_report(PAGE_ROWS)),
                write_workbook=lambda path: write_comparison_workbook(result, path),
            )
            print_report(result.to_report())
    at.write_profile(choices)
