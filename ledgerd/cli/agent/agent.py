"""``ledger-agent``: receives the CDRs of SIP proxies and other platforms, and delivers them to the ledger as records.

Source: docs/connect/agent.md.
"""

from __future__ import annotations

from ledgerd.cli.common.command_groups import Program, make_program, run_program
from ledgerd.intake.config.renamed_options import RENAMED_AGENT_OPTIONS


class LedgerAgentCommands(Program):
    """The commands of ``ledger-agent``."""

    sections = {  # noqa: RUF012 - nothing changes it
        "Commands": {
            "run": ("agent.run:run", "Run the agent: receive CDRs from proxies, files and topics, and deliver them."),
        },
    }
    aliases = {  # noqa: RUF012 - nothing changes it
        "connect": "agent.connect:connect",
        "feed": "agent.run:feed",
        "dead": "agent.dead_letters:dead_app",
        "check": "agent.check:check",
        "map": "agent.mapping:map_app",
        "vault": "agent.vault:app",
    }


app = make_program(
    LedgerAgentCommands,
    "Collect CDRs from a SIP platform, store them on disk, and deliver them to ledger nodes.",
    {**RENAMED_AGENT_OPTIONS, "with": "record", "who": "by", "bill-stands": "billed"},
    "ledgerd serve includes an agent. To connect a platform or inspect CDRs, see ledgerctl --help.",
)


def main() -> None:
    """Run ``ledger-agent``."""
    run_program(app)


if __name__ == "__main__":
    main()
