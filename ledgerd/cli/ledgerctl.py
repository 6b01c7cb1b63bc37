"""``ledgerctl``: sets up a node or carrier, shows and changes a chain, and bills partners.

Source: docs/start/set-ups.md, "Commands".
"""

import os
import sys

from ledger.errors import LedgerError
from ledgerd.cli.common.command_groups import Program, make_program, run_program
from ledgerd.cli.common.output import print_error
from ledgerd.commands import is_interrupted_query, missing_standard_module


class LedgerctlCommands(Program):
    """The commands of ``ledgerctl``."""

    sections = {  # noqa: RUF012 - nothing changes it
        "Everyday commands": {
            "node": ("ctl.node:node_app", "Create a standalone node, join it to a chain, or repair its data."),
            "connect": ("agent.connect:connect", "Locate your platform's CDRs, and configure them as a source."),
            "status": ("ctl.status:status", "Show whether nodes are in sync."),
            "doctor": ("ctl.doctor:doctor", "Diagnose problems, and suggest fixes."),
            "records": ("ctl.records:records", "Search calls by number, time and quality, or follow them."),
            "receipt": ("ctl.show:receipt", "Fetch the proof that a record is on the chain."),
            "proposals": ("ctl.members:proposals", "Show every open vote."),
            "approve": ("ctl.govern:approve", "Approve a proposal, a rule, a level or an upgrade."),
            "report": ("ctl.rules.report:report", "Write your monthly report on calls, service levels and energy."),
            "backup": ("ctl.backup:backup", "Back up chains, vaults, keys and configuration."),
        },
        "Calls": {
            "submit": ("ctl.submit:submit", "Submit call records."),
            "export": ("ctl.export:export", "Write final records to Parquet, CSV or JSON files."),
            "trunks": ("ctl.trunks.commands:trunks_app", "List, assign and remove the trunks of your partners."),
            "pairs": ("ctl.trunks.pairs:pairs", "Compare your records of calls with another member's."),
            "numbers": ("ctl.numbers:numbers_app", "Show and change which member serves which phone numbers."),
            "mos": ("ctl.mos:mos", "Calculate the MOS of a call from delay, jitter and loss."),
            "energy": ("ctl.energy:energy_app", "Report the energy of calls, and compare locations by emissions."),
            "erase": ("carrier.erase:erase", "Erase a person from your node or carrier, and verify the result."),
            "erasures": ("ctl.erasures:erasures", "Show which private fields members have erased."),
            "vault": ("agent.vault:app", "Show, disclose or delete private fields, or place them on hold."),
        },
        "Sources of CDRs": {
            "sources": ("carrier.sources:sources_app", "List the sources of calls; with billing, also import a file."),
            "feed": ("agent.run:feed", "Send CDRs in a platform's own format from standard input."),
            "dead": ("agent.dead_letters:dead_app", "Inspect, correct, retry or drop undeliverable CDRs."),
            "resent": ("ctl.backup:resent", "Confirm that missing CDRs were resent after a restore."),
            "check": ("agent.check:check", "Preview the records for a CDR file. Nothing is sent or stored."),
            "map": ("agent.mapping:map_app", "Test a mapping for a custom platform."),
        },
        "Blocks": {
            "show": ("ctl.show:show_app", "Show blocks, transactions, records and peers."),
            "tail": ("ctl.show:tail", "Print blocks as they become final."),
            "follow": ("ctl.follow:follow", "Print blocks as they are proven final, without trusting a node."),
            "chain-export": ("ctl.chain_export:chain_export", "Write the whole chain to a file for an auditor."),
            "archive": ("ctl.archive:archive", "Write final blocks to compressed files that can be verified."),
            "witness": ("ctl.witness:witness_app", "Have witnesses cosign a node's checkpoints."),
        },
        "Governance": {
            "members": ("ctl.members:members", "Show the members, their weights and seats."),
            "producers": ("ctl.members:producers", "Show block producers and their votes."),
            "candidates": ("ctl.members:candidates", "Show the candidates for a seat."),
            "evidence": ("ctl.evidence:evidence", "Show who was ejected for double signing, with the proof."),
            "prove": ("ctl.follow:prove", "Show a state entry and verify it without trusting a node."),
            "candidate": ("ctl.govern:candidate_app", "Stand for election as a block producer, or withdraw."),
            "delegate": ("ctl.govern:delegate", "Split this member's weight among candidates."),
            "propose": ("ctl.govern:propose_app", "Propose a new member, a weight, or another change."),
            "upgrade": ("ctl.rules.upgrade:upgrade_app", "Change the chain's protocol version, rules and parameters."),
            "rule": ("ctl.rules.rule:rule_app", "Write, test and propose rules for calls."),
            "level": ("ctl.rules.level:level_app", "Vote on service levels, and see which members meet them."),
            "submit-transaction": ("ctl.govern:submit_transaction", "Submit a transaction that was signed elsewhere."),
        },
        "Keys and files": {
            "token": ("ctl.tokens:token_app", "Create, list and revoke access tokens."),
            "keygen": ("ctl.keys:keygen", "Generate a key pair or a member secret."),
            "passphrase": ("ctl.passphrase:passphrase", "Encrypt keys and secrets, or change their passphrase."),
            "key": ("ctl.keys:key_app", "Show, add, rotate or revoke member keys."),
            "genesis": ("ctl.genesis:genesis_app", "Create or inspect a genesis file."),
            "network": ("ctl.genesis:network_app", "Create a test network on this machine."),
            "template": ("ctl.template:template", "Print a systemd unit or a proxy configuration."),
            "restore": ("ctl.backup:restore", "Restore a backup."),
        },
        "Billing": {
            "init": ("carrier.init:init", "Create a carrier, which bills calls. For a node alone, use node init."),
            "partner": ("carrier.partner:partner_app", "Add a supplier or customer that does not run ledgerd."),
            "rates": ("carrier.rates:rates_app", "Change, list and look up rates."),
            "account": ("settle.balance:account_command", "Show who owes what, by period or by destination."),
            "books": ("carrier.books:books_app", "Close a month, enter fees, and show a statement of account."),
            "payments": ("carrier.payments:payments_app", "Record and list payments, and export the journal."),
            "traffic": ("carrier.traffic:traffic", "Show quality, margin and energy across all partners."),
            "statement": ("carrier.statement:statement_app", "Review, send, agree to and export a statement."),
            "note": ("settle.note:app", "Issue, enter and answer credit and debit notes."),
            "correction": ("settle.correction:app", "Correct, withdraw, shift or reroute your recorded calls."),
        },
        "Running a carrier": {
            "audit-export": (
                "ctl.audit_export:audit_export",
                "Export the books for an auditor. For a node alone, use chain-export.",
            ),
            "standby": ("carrier.standby:standby_app", "Set up a standby machine, or promote it."),
            "worker": ("carrier.worker:worker_app", "Add or remove workers on other machines."),
            "address": ("carrier.address:address", "Show or change the network address of a partner."),
            "confirm-clock": ("carrier.confirm_clock:confirm_clock", "Confirm today's date after a long stop."),
            "mail": ("carrier.mail:mail_app", "Test e-mail notifications."),
            "adopt": ("carrier.adopt:adopt", "Move a separate node, agent and settlement service to ledgerd serve."),
            "copy-database": ("settle.run:copy_database", "Copy the settlement database for your own queries."),
        },
        "Partners that run ledgerd": {
            "invite": ("carrier.invite:invite", "Invite a partner that runs ledgerd to a chain with you."),
            "join": ("carrier.join:join", "Accept a partner's invitation. For a node alone, use node join."),
            "agreement": ("settle.agreement:app", "Agree with a partner on rates and terms."),
            "differences": ("settle.run:differences", "List the calls that the two sides recorded differently."),
            "dispute": ("settle.dispute:app", "Claim an amount from a partner, and respond to its claims."),
            "arbiter": ("settle.arbiter:arbiter", "As the arbiter, verify evidence and sign an award."),
        },
        "Checking files (no service required)": {
            "invoice": ("settle.invoice:invoice", "Check a supplier's invoice against your calls."),
            "compare": ("settle.compare:compare", "Compare your call file with another carrier's."),
            "web": ("settle.web:web", "Serve a web page for both checks."),
        },
        "Ending a chain": {
            "close": ("ctl.closing:close", "End a chain for good. To close a month, use books close."),
            "carry-over": ("ctl.closing:carry_over", "Move a closed chain's account to its successor."),
        },
    }


app = make_program(
    LedgerctlCommands,
    "Run a node of a ledger of call records: connect your platform, search its calls, and govern the chain. "
    "The groups from Billing on are for carriers that also bill their calls.",
    "Start a node with ledgerd --config FILE, or a carrier with ledgerd serve. To audit, see ledger-verify --help.",
)


def main() -> None:
    """Run ``ledgerctl``. Exit status: 0 for success, 1 for errors, 2 for a wrong command line."""
    try:
        run_program(app)
    except Exception as error:
        if os.environ.get("LEDGERCTL_DEBUG") or is_interrupted_query(error) or missing_standard_module(error):
            raise
        what = f"internal error: {type(error).__name__}: {error}"
        print_error(
            LedgerError(what, hint="Please report this bug, and include the output of a run with LEDGERCTL_DEBUG=1")
        )
        sys.exit(1)


if __name__ == "__main__":
    main()
