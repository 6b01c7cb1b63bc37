"""``ledger-agent``: receives the CDRs of SIP proxies and other platforms, and delivers them to the ledger as records.

Source: docs/connect/agent.md.
"""

from ledgerd.cli.common.command_groups import Program, make_program, run_program


class LedgerAgentCommands(Program):
    """The commands of ``ledger-agent``."""

    sections = {  # noqa: RUF012 - nothing changes it
        "Commands": {
            "run": ("agent.run:run", "Run the agent: receive CDRs from proxies, files and topics, and deliver them."),
        },
    }


app = make_program(
    LedgerAgentCommands,
    "Collect CDRs from a SIP platform, store them on disk, and deliver them to ledger nodes.",
    "ledgerd serve includes an agent. To connect a platform or inspect CDRs, see ledgerctl --help.",
)


def main() -> None:
    """Run ``ledger-agent``."""
    run_program(app)


if __name__ == "__main__":
    main()
