"""``ledgerctl``: shows and changes the chain through a node, and creates the files that a node needs.

Source: docs/operate/operations.md, "Commands".
"""

from __future__ import annotations

import os
import sys

from ledger.errors import LedgerError
from ledgerd.cli.common.command_groups import Program, make_program, run_program
from ledgerd.cli.common.output import print_error

RENAMED_OPTIONS = {
    "with-key": "node-key",
    "with-node-key": "node-key",
    "with-submit-key": "submit-key",
    "with-govern-key": "govern-key",
    "print": "dry-run",
    "over": "withdraw",
    "under": "prefix",
    "no-seat": "observer",
    "base": "base-port",
}
"""The present name of each renamed option, by its name in earlier releases."""


class LedgerctlCommands(Program):
    """The commands of ``ledgerctl``."""

    sections = {  # noqa: RUF012 - nothing changes it
        "Getting started": {
            "init": ("carrier.init:init", "Create your carrier's keys, tokens and configuration."),
            "invite": ("carrier.invite:invite", "Invite a partner that runs ledgerd to a chain with you."),
            "join": ("carrier.join:join", "Accept a partner's invitation."),
            "partner": ("carrier.partner:partner_app", "Add a supplier or customer that does not run ledgerd."),
            "trunks": ("ctl.trunks:trunks_app", "List, assign and remove the trunks of your partners."),
        },
        "Running a carrier": {
            "status": ("ctl.show:status", "Show whether nodes are in sync."),
            "doctor": ("ctl.doctor:doctor", "Diagnose problems, and suggest fixes."),
            "books": ("carrier.books:books_app", "Enter notes and fees, show an account, and close the period."),
            "payments": ("carrier.payments:payments_app", "Record and list payments, and export the journal."),
            "sources": ("carrier.sources:sources_app", "List the sources of calls, import a file, or undo an import."),
            "traffic": ("carrier.traffic:traffic", "Show quality, margin and energy across all partners."),
            "token": ("ctl.tokens:token_app", "Create, list and revoke access tokens."),
            "backup": ("ctl.backup:backup", "Back up chains, vaults, keys and configuration."),
            "restore": ("ctl.backup:restore", "Restore a backup."),
            "audit-export": ("ctl.audit_export:audit_export", "Export the books for an auditor, without keys."),
            "resent": ("ctl.backup:resent", "Confirm that missing CDRs were resent after a restore."),
            "standby": ("carrier.standby:standby_app", "Set up a standby machine, or promote it."),
            "worker": ("carrier.worker:worker_app", "Add or remove workers on other machines."),
            "address": ("carrier.address:address", "Show or change the network address of a partner."),
            "confirm-clock": ("carrier.confirm_clock:confirm_clock", "Confirm today's date after a long stop."),
            "mail": ("carrier.mail:mail_app", "Test e-mail notifications."),
            "adopt": ("carrier.adopt:adopt", "Move a separate node, agent and settlement service to ledgerd serve."),
        },
        "Calls": {
            "submit": ("ctl.submit:submit", "Submit call records."),
            "records": ("ctl.records:records", "Search calls by number, time, quality and more."),
            "export": ("ctl.export:export", "Write final records to Parquet, CSV or JSON files."),
            "receipt": ("ctl.show:receipt", "Fetch the proof that a record is on the chain."),
            "numbers": ("ctl.numbers:numbers_app", "Show and change which member serves which phone numbers."),
            "mos": ("ctl.mos:mos", "Calculate the MOS of a call from delay, jitter and loss."),
            "energy": (
                "ctl.energy:energy_app",
                "Report the energy of calls, and compare locations by emissions.",
            ),
            "erase": ("carrier.erase:erase", "Erase a person from all your chains, and verify the result."),
            "erasures": ("ctl.erasures:erasures", "Show which private fields members have erased."),
        },
        "Blocks": {
            "show": ("ctl.show:show_app", "Show blocks, transactions, records and peers."),
            "tail": ("ctl.show:tail", "Print blocks as they become final."),
            "follow": ("ctl.follow:follow", "Print blocks as they are proven final, without trusting a node."),
        },
        "Node files": {
            "keygen": ("ctl.keys:keygen", "Generate a key pair or a member secret."),
            "key": ("ctl.keys:key_app", "Show, add, rotate or revoke member keys."),
            "genesis": ("ctl.genesis:genesis_app", "Create or inspect a genesis file."),
            "network": ("ctl.genesis:network_app", "Create a test network on this machine."),
            "template": ("ctl.template:template", "Print a systemd unit or a proxy configuration."),
            "archive": ("ctl.archive:archive", "Write final blocks to compressed files that can be verified."),
            "witness": ("ctl.witness:witness_app", "Have witnesses cosign a node's checkpoints."),
        },
        "Governance": {
            "members": ("ctl.members:members", "Show the members, their weights and seats."),
            "producers": ("ctl.members:producers", "Show block producers and their votes."),
            "candidates": ("ctl.members:candidates", "Show the candidates for a seat."),
            "proposals": ("ctl.members:proposals", "Show open proposals."),
            "evidence": ("ctl.evidence:evidence", "Show who was ejected for double signing, with the proof."),
            "prove": ("ctl.follow:prove", "Show a state entry and verify it without trusting a node."),
            "candidate": ("ctl.govern:candidate_app", "Stand for election as a block producer, or withdraw."),
            "delegate": ("ctl.govern:delegate", "Split this member's weight among candidates."),
            "propose": ("ctl.govern:propose_app", "Propose a new member, a weight, or another change."),
            "approve": ("ctl.govern:approve", "Approve a proposal."),
            "upgrade": ("ctl.upgrade:upgrade_app", "Change the chain's protocol version, rules and parameters."),
            "rule": ("ctl.rule:rule_app", "Write, test and propose rules for calls."),
            "close": ("ctl.closing:close", "Close a two-member chain unilaterally, and archive it."),
            "carry-over": ("ctl.closing:carry_over", "Move a closed chain's account to its successor."),
            "submit-transaction": ("ctl.govern:submit_transaction", "Submit a transaction that was signed elsewhere."),
        },
    }


app = make_program(
    LedgerctlCommands,
    "Set up and run a carrier, search call records, and govern a chain.",
    RENAMED_OPTIONS,
    "For statements, rates, invoices and disputes, see ledger-settle --help. To read CDRs, see ledger-agent --help.",
)


def main() -> None:
    """Run ``ledgerctl``. Exit status: 0 for success, 1 for errors, 2 for a wrong command line."""
    try:
        run_program(app)
    except Exception as error:
        if os.environ.get("LEDGERCTL_DEBUG"):
            raise
        what = f"internal error: {type(error).__name__}: {error}"
        print_error(
            LedgerError(what, hint="Please report this bug, and include the output of a run with LEDGERCTL_DEBUG=1")
        )
        sys.exit(1)


if __name__ == "__main__":
    main()
