"""``ledger-settle``: runs a separate settlement service. Its other commands are hidden aliases for ``ledgerctl``.

Source: docs/operate/separate-services.md, "The settlement service".
"""

from __future__ import annotations

import sys
from typing import Any, Final

import typer

from ledgerd.cli.common.command_groups import CommandGroup, complete_commands, copy_group, make_program, run_program
from ledgerd.cli.settle import (
    agreement,
    arbiter,
    balance,
    compare,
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

RENAMED_OPTIONS: Final = {
    "deck": "prices",
    "their_deck": "their_prices",
    "deck_columns": "price_columns",
    "even_so": "force",
    "let_go": "tolerance",
}
"""The present name of each renamed option, by its name in earlier releases."""
ALIAS_GROUPS: Final = {
    "agreement": agreement.app,
    "statement": balance.app,
    "balance": balance.app,
    "correction": correction.app,
    "dispute": dispute.app,
    "note": note.app,
    "rates": rates.app,
}
ALIASES: Final[dict[str, Any]] = {
    "account": balance.account_command,
    "differences": run.differences,
    "copy-database": run.copy_database,
    "copy": run.copy_database,
    "traffic": traffic.traffic,
    "transit": transit.transit,
    "invoice": invoice.invoice,
    "compare": compare.compare,
    "files": compare.compare,
    "web": web.web,
    "arbiter": arbiter.arbiter,
}


class SettleCommands(CommandGroup):
    """The commands of ``ledger-settle``."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments. ``statement PARTNER`` is what earlier releases called ``traffic PARTNER``."""
        statement: Any = self.commands["statement"]
        if args[:1] == ["statement"] and args[1:] and args[1] not in {*statement.commands, "--help", "-h"}:
            if sys.stderr.isatty():
                note = "Note: showing the calls by destination. For statements, see ledgerctl statement --help."
                typer.echo(note, err=True)
            args = ["traffic", *args[1:]]
        return super().parse_args(ctx, args)


app = make_program(
    SettleCommands,
    "Run the settlement service for a separate node.",
    RENAMED_OPTIONS,
    "ledgerd serve includes this service. For accounts, statements, rates and disputes, see ledgerctl --help.",
)
app.command("run")(agreement.add_settlement_options(run.run))
for _name, _group in ALIAS_GROUPS.items():
    app.add_typer(copy_group(_group), name=_name, hidden=True)
for _name, _command in ALIASES.items():
    app.command(_name, hidden=True)(_command)
complete_commands(app)


def main() -> None:
    """Run ``ledger-settle``."""
    run_program(app)


if __name__ == "__main__":
    main()
