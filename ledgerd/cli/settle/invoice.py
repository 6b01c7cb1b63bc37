"""``ledger-settle invoice``: checks a supplier's invoice against our own calls and the price list.

Source: docs/settlement.md, "Check an invoice".
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from ledgerd.cli.options import expand_option_classes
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
    invoice: Annotated[list[Path], typer.Option(help="The supplier's invoice lines: CSV or Excel.")],
    ours: Annotated[list[Path], typer.Option(help="Our calls of the same time: CSV or Excel. Several are joined.")],
    prices: Annotated[list[Path], typer.Option(help="Price list of the supplier. Each further one amends it.")],
    theirs: Annotated[
        list[Path] | None, typer.Option(help="The supplier's calls, to find the calls behind a difference.")
    ] = None,
    period: Annotated[
        str,
        typer.Option(
            help="Month or day of the invoice, as 2026-12. [default: as the invoice says]", show_default=False
        ),
    ] = "",
    invoice_columns: Annotated[list[str] | None, column_names_option("the invoice")] = None,
    at: FileOptions,
    reports: ReportOptions,
) -> None:
    """Check a supplier's invoice against our calls: which lines are too high, by how much, and why. Needs no node."""
    from contextlib import closing

    from ledgerd.settlement.comparison.report import PAGE_ROWS
    from ledgerd.settlement.periods import parse_period
    from ledgerd.settlement.reading.report import Report, render_report_html
    from ledgerd.settlement.supplier_invoices.invoice_check import InvoiceCheck, InvoiceCheckOptions
    from ledgerd.settlement.supplier_invoices.invoice_file import InvoiceOptions
    from ledgerd.settlement.supplier_invoices.report import (
        describe_period,
        describe_used_columns,
        invoice_json,
        invoice_notes,
        invoice_tables,
        write_differing_lines,
        write_invoice_workbook,
    )

    given = InvoiceCheckOptions(
        at.to_choices(),
        InvoiceOptions(parse_column_names(invoice_columns, "--invoice-columns"), at.dates),
        parse_period(period, "--period") if period else None,
    )
    with closing(InvoiceCheck(invoice, ours, prices, theirs, given)) as check:
        notes, about = invoice_notes(check), describe_period(check)
        reports.write(
            figures=lambda: invoice_json(check),
            write_differences=lambda file: write_differing_lines(check, file),
            render_page=lambda: render_report_html(
                Report(check.title, about, invoice_tables(check, PAGE_ROWS), notes, ())
            ),
            write_workbook=lambda path: write_invoice_workbook(check, path),
        )
        print_report(Report(check.title, about, invoice_tables(check), notes, describe_used_columns(check)))
