"""``ledgerctl invoice``: checks a supplier's invoice against our own calls and the rate deck.

Source: docs/settle/invoices.md.
"""

from pathlib import Path
from typing import Annotated

import typer

from ledgerd.cli.common.options import expand_option_classes
from ledgerd.cli.settle.file_options import (
    FileOptions,
    ReportOptions,
    column_names_option,
    parse_column_names,
    print_report,
)


@expand_option_classes
def invoice(
    *,
    invoice: Annotated[list[Path], typer.Option(help="The supplier's invoice: PDF, XML (UBL or CII), CSV or Excel.")],
    ours: Annotated[
        list[Path], typer.Option(help="Our calls in the invoice period (CSV or Excel). Multiple files are combined.")
    ],
    prices: Annotated[list[Path], typer.Option(help="The supplier's rate deck. Additional decks amend it.")],
    theirs: Annotated[
        list[Path] | None,
        typer.Option(help="The supplier's call records, used to find the calls that cause a difference."),
    ] = None,
    period: Annotated[
        str,
        typer.Option(
            help="Billing period, e.g. 2026-12 or 2026-11-15..2026-12-14. [default: read from the invoice]",
            show_default=False,
        ),
    ] = "",
    invoice_columns: Annotated[list[str] | None, column_names_option("the invoice")] = None,
    invoice_timezone: Annotated[str, typer.Option(help="Time zone of the invoice's dates, e.g. Europe/London.")] = "",
    include_lines: Annotated[
        list[str] | None,
        typer.Option(metavar="TEXT", help="Treat invoice lines that contain this text as call charges."),
    ] = None,
    exclude_lines: Annotated[
        list[str] | None,
        typer.Option(metavar="TEXT", help="Treat invoice lines that contain this text as other charges."),
    ] = None,
    replaced_invoice: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="Leave out the invoice file with this name, because another replaces it."),
    ] = None,
    added_invoice: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="Add up the invoice files with these names, although their lines overlap."),
    ] = None,
    at: FileOptions,
    reports: ReportOptions,
) -> None:
    """Check a supplier's invoice against our calls, and explain each overcharge. Does not require a node.

    Example: ledgerctl invoice --invoice invoice.pdf --ours calls.csv --prices rates.xlsx
    """
    from ledgerd.file_checks.calls.report import PAGE_ROWS
    from ledgerd.file_checks.invoices.invoice_check import check_invoice
    from ledgerd.file_checks.invoices.report import (
        invoice_json,
        invoice_report,
        write_differing_lines,
        write_invoice_workbook,
    )
    from ledgerd.file_checks.verdict.report import render_report_html

    with reports.reporting_errors():
        choices = at.to_choices(
            period=at.resolve_period(period),
            invoice_columns=parse_column_names(invoice_columns, "--invoice-columns"),
            invoice_timezone=invoice_timezone,
            include_lines=tuple(include_lines or ()),
            exclude_lines=tuple(exclude_lines or ()),
            replaced_invoice=tuple(replaced_invoice or ()),
            added_invoice=tuple(added_invoice or ()),
        )
    with reports.reporting_errors(), check_invoice(invoice, ours, prices, choices, theirs=theirs) as check:
        reports.write(
            figures=lambda: invoice_json(check),
            write_differences=lambda file: write_differing_lines(check, file),
            render_page=lambda: render_report_html(invoice_report(check, PAGE_ROWS)),
            write_workbook=lambda path: write_invoice_workbook(check, path),
        )
        print_report(invoice_report(check))
    at.write_profile(choices)
