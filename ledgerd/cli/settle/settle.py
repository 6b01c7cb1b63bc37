"""``ledger-settle``: compares the calls of two carriers, and has the commands for agreements, disputes and balances.

Source: docs/settle/settlement.md.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from ledgerd.cli.common.command_groups import CommandGroup, complete_commands, make_program, run_program
from ledgerd.cli.common.options import expand_option_classes, warn_unused_options
from ledgerd.cli.settle import (
    agreement,
    arbiter,
    balance,
    correction,
    dispute,
    invoice,
    note,
    rates,
    run,
    traffic,
    transit,
    web,
)
from ledgerd.cli.settle.file_options import FileOptions, ReportOptions, prepare_call_files, print_report

RENAMED_OPTIONS: Final = {
    "deck": "prices",
    "their_deck": "their_prices",
    "deck_columns": "price_columns",
    "even_so": "force",
    "let_go": "tolerance",
}
"""The present name of each renamed option, by its name in earlier releases."""
SECTIONS: Final = {
    "See what is owed": {
        "account": "Show who owes what, period by period.",
        "differences": "List the calls that the two sides recorded differently.",
        "traffic": "Show calls, seconds and charges by destination.",
        "transit": "Show your revenue, cost and margin on transit calls.",
    },
    "Settle a period": {
        "statement review": "Preview a statement before you send it or agree to it.",
        "statement send": "Send a partner your statement.",
        "statement agree": "Agree to a partner's statement, and close the period.",
        "statement show": "Show an agreed statement, or write it as PDF.",
    },
    "Check files (no node required)": {
        "invoice": "Check a supplier's invoice against your calls.",
        "compare": "Compare your call file with another carrier's.",
        "web": "Serve a web page for both checks.",
    },
    "Disputes": {
        "dispute open": "Claim an amount from a partner.",
        "dispute list": "List disputes, and what you can do in each.",
        "dispute show": "Show a dispute and its history.",
        "dispute accept": "Accept a claim or a counter-offer.",
        "dispute reject": "Reject a claim.",
        "dispute counter": "Offer a different amount.",
        "dispute withdraw": "Withdraw your claim.",
    },
    "Credit and debit notes": {
        "note credit": "Propose a credit note: you owe the partner.",
        "note debit": "Propose a debit note: the partner owes you.",
        "note list": "List the notes exchanged with a partner.",
        "note accept": "Accept a partner's note.",
        "note reject": "Reject a partner's note.",
        "note withdraw": "Withdraw your note.",
    },
    "Agreements and rates": {
        "agreement propose": "Offer a partner rates and terms.",
        "agreement show": "Show the agreement and all offers.",
        "agreement accept": "Accept a partner's offer.",
        "agreement decline": "Decline a partner's offer.",
        "agreement end": "End an agreement.",
        "rates send": "Send a partner your new rates.",
        "rates list": "List the rate notices sent and received.",
        "rates show": "Show what a rate notice changes, and what it costs.",
    },
    "Correct your records": {
        "correction correct": "Correct the durations of calls.",
        "correction withdraw": "Withdraw calls that should not be billed.",
        "correction shift": "Shift call times after a wrong time zone.",
        "correction reroute": "Apply corrected trunks to earlier calls.",
        "correction reassign": "Assign unrecognised calls to a partner.",
        "correction list": "List your corrections and a partner's.",
    },
    "Arbitration": {
        "dispute refer": "Refer a rejected claim to the arbiter.",
        "dispute evidence": "Write an evidence file for the arbiter.",
        "arbiter": "As the arbiter, verify evidence and sign an award.",
        "dispute submit-award": "Submit the arbiter's award.",
    },
    "Administration": {
        "run": "Run the settlement service without ledgerd serve.",
        "copy-database": "Copy the settlement database for your own queries.",
        "agreement mailbox": "Let other carriers send you offers.",
        "agreement forget": "Delete the link keys for past days.",
        "agreement export-keys": "Write link keys for a partner that has lost them.",
        "agreement import-keys": "Recover lost link keys from a partner's file.",
    },
}
"""Every command with its summary, by task; the everyday ones come first."""


class SettleCommands(CommandGroup):
    """The commands of ``ledger-settle``."""

    def format_commands(self, ctx: Any, formatter: Any) -> None:  # noqa: ARG002 - as typer calls it
        """Write the list of commands to the help text, by task."""
        for title, commands in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl(list(commands.items()))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments. ``statement PARTNER`` is what earlier releases called ``traffic PARTNER``."""
        statement: Any = self.commands["statement"]
        if args[:1] == ["statement"] and args[1:] and args[1] not in {*statement.commands, "--help", "-h"}:
            if sys.stderr.isatty():
                note = "Note: running ledger-settle traffic. For statements, see ledger-settle statement --help."
                typer.echo(note, err=True)
            args = ["traffic", *args[1:]]
        return super().parse_args(ctx, args)


app = make_program(
    SettleCommands,
    "Settle with other carriers: see what is owed, agree on statements, check invoices and resolve disputes.",
    RENAMED_OPTIONS,
    "To add partners, assign trunks or record payments, see ledgerctl --help.",
)
app.add_typer(agreement.app, name="agreement")
app.add_typer(balance.app, name="statement")
app.add_typer(balance.app, name="balance", hidden=True)
app.add_typer(correction.app, name="correction")
app.add_typer(dispute.app, name="dispute")
app.add_typer(note.app, name="note")
app.add_typer(rates.app, name="rates")
app.command("account")(agreement.add_settlement_options(balance.account))
run.add_commands(app)
app.command("transit")(transit.transit)
app.command("invoice")(invoice.invoice)
app.command("web")(web.web)
app.command("traffic")(traffic.traffic)
app.command("arbiter")(arbiter.arbiter)


@app.command("files", hidden=True)
@app.command("compare")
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

    Example: ledger-settle compare --ours ours.csv --theirs theirs.csv --prices rates.csv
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
    period = at.resolve_period(period)
    # A database has its own time zone, in which the period was already applied.
    choices = at.to_choices(period="" if any(map(is_database_address, (*ours, *theirs))) else period)
    with TemporaryDirectory(prefix="ledger-settle-") as folder:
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


complete_commands(app)


def main() -> None:
    """Run ``ledger-settle``."""
    run_program(app)


if __name__ == "__main__":
    main()
