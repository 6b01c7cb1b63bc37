"""``ledger-settle``: runs a separate settlement service, and reports its transit margin.

Source: docs/operate/settlement-service.md, "Beside a node".
"""

from ledgerd.cli.common.command_groups import CommandGroup, complete_commands, make_program, run_program
from ledgerd.cli.settle import agreement, run, transit

app = make_program(
    CommandGroup,
    "Run the settlement service for a separate node.",
    "ledgerd serve includes this service. For accounts, statements, rates and disputes, see ledgerctl --help.",
)
app.command("run")(agreement.add_settlement_options(run.run))
app.command("transit")(transit.transit)
complete_commands(app)


def main() -> None:
    """Run ``ledger-settle``."""
    run_program(app)


if __name__ == "__main__":
    main()
