"""``ledgerctl vault verify``: checks that deleted fields are gone, and that the remaining ones match the chain.

Source: docs/operate/privacy.md, "Verify an erasure".
"""

from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any

import typer
from msgspec import to_builtins

from ledger.codec import decode
from ledger.readable_json import to_readable
from ledger.state.erasures import ErasureNotes
from ledger.transaction import Transaction
from ledgerd.agent.dead_letters.erasure import ErasedDataTarget
from ledgerd.agent.sources.erasure.file_erasure import FileErasure
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.upkeep.erasures.backup_search import BackupSearch
from ledgerd.carrier.upkeep.erasures.stored_cdrs import StoredCdrs
from ledgerd.carrier.upkeep.erasures.subject_records import SubjectRecords
from ledgerd.carrier.upkeep.erasures.verification import VerificationResult, verify_erasures
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.cli.agent.vault_dead_letters import open_dead_letters
from ledgerd.cli.agent.vault_options import AgentOptions, VaultOptions, read_party
from ledgerd.cli.common.options import Json, expand_option_classes
from ledgerd.cli.common.output import print_json, print_line
from ledgerd.records.vault.erasure_reports import ErasureTransaction
from ledgerd.records.vault.vault import Vault
from ledgerd.remote import ApiFault, Client

COMMITMENTS_MAX = 1_000
"""Maximum number of records that are compared with the chain."""
RECEIPTS_MAX = 1_000
"""Maximum number of erasure reports that are compared with the chain; the latest are chosen."""


@expand_option_classes
def verify_forgotten(
    vault: VaultOptions,
    agent: AgentOptions,
    backups: Annotated[
        list[Path] | None,
        typer.Option(
            "--backup", help="Also search this backup file, snapshot, or directory of backups; may be repeated."
        ),
    ] = None,
    url: Annotated[str, typer.Option("--url", "--node", help="Compare the vault with this node's chain.")] = "",
    subject: Annotated[
        str,
        typer.Option(
            "--subject",
            help="Check that no trace of this phone number or URI remains; - to read it from standard input.",
        ),
    ] = "",
    as_json: Json = False,
) -> None:
    """Check that deleted private fields and their keys are gone, and that the remaining fields match the chain.

    This command changes nothing. The exit status is 1 if any deleted data remains, or a backup cannot be searched.
    """
    config = agent.load()
    party = read_party(subject, config.region) if subject else ""
    with vault.open() as opened:
        letters = open_dead_letters(opened, vault.vault, agent)
        found = _verify(opened, letters, backups or [], url, party)
    files = FileErasure(MentionFinder(party, config.region), is_dry_run=True)
    files.visit(config.watch)
    found.wrong += [
        f"watch {name}: the data is in {format_count(count, 'file')}" for name, count in files.erased.items()
    ]
    found.wrong += files.left
    is_good = not (found.wrong or found.not_checked)
    if as_json:
        print_json({"is_good": is_good, **to_builtins(found)})
    else:
        unchecked = [f"not checked: {item.what}" for item in found.not_checked]
        for mark, lines in (("LEFT", found.wrong), ("FAIL", unchecked), ("ok", found.good), ("?", found.open)):
            for line in lines:
                print_line(f"{mark:<5}{line}")
    if not is_good:
        raise typer.Exit(1)


def _verify(vault: Vault, letters: StoredCdrs, backups: list[Path], url: str, party: str) -> VerificationResult:
    """Check a vault, its agent's spool and backups, and compare the vault with the chain of the node at ``url``.

    Raises ConfigError, StoreError, ApiFault.
    """
    log = vault.erasure.logged_erasures()
    target = ErasedDataTarget(log, party)
    subject = SubjectRecords.find(vault, party, letters.reader.region) if party else None
    result = verify_erasures(vault, letters, subject, target)
    if not party and any(one.kind == "subject" for one in log):
        result.open.append("subjects: not checked because erased numbers are not stored; specify one with --subject")
    for path in backups:
        BackupSearch(vault, letters, target, result).search(path)
    if not backups:
        result.open.append("backups: not checked; specify each with --backup")
    if url:
        compare_with_chain(vault, url, result)
        compare_erasures(vault, url, result)
    else:
        result.open.append("chain: remaining fields not checked; specify a node with --url")
    return result


def compare_with_chain(vault: Vault, url: str, result: VerificationResult) -> None:
    """Check that the private fields in the vault match the commitments of their records on the chain."""
    client = Client(url)
    count = 0
    others = 0
    for one in vault.erasure_check.commitments(COMMITMENTS_MAX):
        record = client.record(one.tx_id.hex(), one.index)["record"]
        count += 1
        others += record["party_commitment"] != one.root.hex()
    if others:
        result.wrong.append(f"chain: the remaining fields of {format_count(others)} do not match")
    else:
        result.good.append(f"chain: the remaining fields of {format_count(count, 'record')} match")


def compare_erasures(vault: Vault, url: str, result: VerificationResult) -> None:
    """Check that the chain has the reports of erasures that this vault has sent to it."""
    client = Client(url)
    final = vault.erasure_reports.final_reports()[-RECEIPTS_MAX:]
    others = 0
    for one in final:
        try:
            said = client.get(f"/v1/transactions/{one.tx_id.hex()}")
        except ApiFault as error:
            # A hint says that this node does not have all blocks, so it may still be on the chain.
            if error.status != HTTPStatus.NOT_FOUND or error.hint:
                raise
            said = None
        others += said is None or said["promise"]["state"] != "final" or said["payload"] != _decode_payload(one)
    if others:
        result.wrong.append(f"chain: {format_count(others, 'erasure receipt')} missing or inconsistent with this vault")
    elif final:
        result.good.append(f"chain: found {format_count(len(final), 'receipt')} for this vault's erasures")
    if late := len(vault.erasure_reports.unreported_erasures()) + len(vault.erasure_reports.pending_reports()):
        result.open.append(
            f"chain: no receipt yet for {format_count(late, 'erasure')}; a running agent or node submits "
            "them if the chain is at version 2 or later"
        )


def _decode_payload(receipt: ErasureTransaction) -> Any:
    return to_readable(decode(decode(receipt.raw, Transaction).items[0], ErasureNotes))
