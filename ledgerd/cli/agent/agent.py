"""``ledger-agent``: receives the CDRs of SIP proxies and other platforms, and delivers them to the ledger as records.

Source: docs/connect/agent.md.
"""

from __future__ import annotations

from ledgerd.cli.common.command_groups import Program, make_program, run_program
from ledgerd.config.renamed_options import RENAMED_AGENT_OPTIONS


class LedgerAgentCommands(Program):
    """The commands of ``ledger-agent``."""

    sections = {  # noqa: RUF012 - nothing changes it
        "Take CDRs": {
            "connect": ("agent.connect:connect", "Find a platform's calls, and write the agent's configuration."),
            "run": ("agent.run:run", "Run the agent: receive CDRs from proxies, files and topics, and deliver them."),
            "feed": ("agent.run:feed", "Send the CDRs on standard input to an agent."),
            "dead": (
                "agent.dead_letters:dead_app",
                "Look at CDRs that could not be delivered: correct, retry or drop them.",
            ),
        },
        "Try files": {
            "check": ("agent.check:check", "Show what a file of CDRs becomes. Nothing is sent or kept."),
            "map": ("agent.mapping:map_app", "Try a mapping for a platform of your own."),
        },
        "Private fields": {
            "vault": ("agent.vault:app", "Show, disclose, delete or hold the private fields of records.")
        },
    }


app = make_program(
    LedgerAgentCommands,
    "Take CDRs beside a SIP proxy, keep them on disk, and deliver them to ledger nodes.",
    {**RENAMED_AGENT_OPTIONS, "with": "record", "who": "by", "bill-stands": "billed"},
)


def main() -> None:
    """Run ``ledger-agent``."""
    run_program(app)


if __name__ == "__main__":
    main()
