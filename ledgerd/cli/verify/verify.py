"""The command ``ledger-verify``: checks a carrier's books, a chain, a running node or a single record.

Exit status: 0 everything holds, 1 something does not, 2 no verdict.
"""

import sys
from typing import Any

import typer

from ledger.errors import LedgerError, StoreDamaged, WorkInterrupted
from ledgerd.cli.common.ca_file import add_ca_file_option
from ledgerd.cli.common.command_groups import CommandGroup, Version, complete_commands
from ledgerd.cli.verify.subcommands import archive, chain, compare, consistency, export, note, receipt, reference
from ledgerd.cli.verify.target_detection import NOT_OK, UNREADABLE
from ledgerd.cli.verify.trust_anchor import OtherChain, add_chain_id_option
from ledgerd.cli.verify.verdict import reporting_errors
from ledgerd.cli.verify.verify_audit import print_message
from ledgerd.cli.verify.verify_carrier import carrier
from ledgerd.cli.verify.verify_report import report
from ledgerd.cli.verify.verify_rule import rule
from ledgerd.cli.verify.verify_statement import statement, statement_page


class VerifyCommand(CommandGroup):
    """The subcommands of ``ledger-verify``, whose errors also go into the JSON report."""

    def make_context(self, info_name: Any, args: Any, parent: Any = None, **extra: Any) -> Any:
        """Parse the arguments, and keep them for the report."""
        with reporting_errors(args):
            context = super().make_context(info_name, list(args), parent, **extra)
        context.meta["arguments"] = args
        return context

    def invoke(self, ctx: Any) -> Any:
        """Run the command. Raises WorkInterrupted if the user interrupts it: this means "no verdict", not "invalid"."""
        try:
            with reporting_errors(ctx.meta["arguments"]):
                return super().invoke(ctx)
        except KeyboardInterrupt:
            raise WorkInterrupted("interrupted") from None


app = typer.Typer(
    cls=VerifyCommand,
    add_completion=False,
    no_args_is_help=True,
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
    help=(
        "Check a carrier's books, a chain or a single record, without trusting any node.\n\nExit status: 0 "
        "verified, 1 verification failed, 2 no verdict."
    ),
)
for _subcommand in (
    carrier,
    chain,
    receipt,
    statement,
    statement_page,
    export,
    rule,
    report,
    consistency,
    compare,
    archive,
    note,
    reference,
):
    app.command()(_subcommand)
add_chain_id_option(app)
add_ca_file_option(app)
complete_commands(app)


@app.callback()
def _root(_version: Version = False) -> None:
    """Accept the options that come before a subcommand."""


def main() -> None:
    """Run the command; every error is printed in one line."""
    try:
        app(prog_name="ledger-verify")
    except StoreDamaged as error:
        typer.echo(f"NOT OK: damaged: {error}")
        sys.exit(NOT_OK)
    except OtherChain as error:
        typer.echo(f"NOT OK: {error.sentence()}")
        sys.exit(NOT_OK)
    except LedgerError as error:
        from ledgerd.remote.certificate_errors import explain_certificate_error

        print_message(f"ledger-verify: {explain_certificate_error(error)}")
        sys.exit(UNREADABLE)
    except OSError as error:
        print_message(f"ledger-verify: {error.filename or 'system error'}: {error.strerror or error}")
        sys.exit(UNREADABLE)
    except Exception as error:  # noqa: BLE001 - a traceback is no answer; this line is what to report
        print_message(f"ledger-verify: internal error, please report it: {type(error).__name__}: {error}")
        sys.exit(UNREADABLE)


if __name__ == "__main__":
    main()
