"""``ledger-agent``: receives the CDRs of SIP proxies and other platforms, and delivers them to the ledger as records.

Source: docs/connect/agent.md.
"""

from __future__ import annotations

from ledgerd.cli.common.command_groups import Program, make_program, run_program
from ledgerd.config.renamed_options import RENAMED_AGENT_OPTIONS


class LedgerAgentCommands(Program):
    """The commands of ``ledger-agent``."""

    sections = {  # noqa: RUF012 - nothing changes it
        "Collect CDRs": {
            "connect": ("agent.connect:connect", "Locate a platform's CDRs and write the agent configuration."),
            "run": ("agent.run:run", "Run the agent: receive CDRs from proxies, files and topics, and deliver them."),
            "feed": ("agent.run:feed", "Send CDRs from standard input to an agent."),
            "dead": (
                "agent.dead_letters:dead_app",
                "Inspect, correct, retry or drop undeliverable CDRs.",
            ),
        },
        "Test files": {
            "check": ("agent.check:check", "Preview the records for a CDR file. Nothing is sent or stored."),
            "map": ("agent.mapping:map_app", "Test a mapping for a custom platform."),
        },
        "Private fields": {
            "vault": ("agent.vault:app", "Show, disclose or delete private fields, or place them on hold.")
        },
    }


app = make_program(
    LedgerAgentCommands,
    "Collect CDRs from a SIP platform, store them on disk, and deliver them to ledger nodes.",
    {**RENAMED_AGENT_OPTIONS, "with": "record", "who": "by", "bill-stands": "billed"},
)


def main() -> None:
    """Run ``ledger-agent``."""
    run_program(app)


if __name__ == "__main__":
    main()
