"""``ledger-agent vault verify``: checks that deleted fields are gone, and that the remaining ones match the chain.

Source: docs/operate/privacy.md, "Verify an erasure".
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any

import typer

from ledger.codec import decode
from ledger.errors import ConfigError
from ledger.readable_json import to_readable
from ledger.state.erasures import ErasureNotes
from ledger.transaction import Transaction
from ledgerd.agent.dead_letters.erasure import ErasedDataTarget, ErasureTarget
from ledgerd.agent.intake.call_journal import find_journals
from ledgerd.agent.routing.held_calls import HeldCalls
from ledgerd.cli.agent.vault_copies import documents_in_backup
from ledgerd.cli.agent.vault_dead_letters import MIRRORED_CALLS_HINT, AgentDeadLetters, open_dead_letters
from ledgerd.cli.agent.vault_options import AgentOptions, VaultOptions, read_party
from ledgerd.cli.common.options import Json, expand_option_classes
from ledgerd.cli.common.output import print_json, print_line
from ledgerd.remote import ApiFault, Client
from ledgerd.runtime.count_format import format_count
from ledgerd.vault.erasure_reports import ErasureTransaction
from ledgerd.vault.private_parts import LoggedErasure
from ledgerd.vault.schema import KEY_NAMES_SINCE
from ledgerd.vault.stored_spellings import stored_spellings
from ledgerd.vault.vault import Vault

COMMITMENTS_MAX = 1_000
"""Maximum number of records that are compared with the chain."""
RECEIPTS_MAX = 1_000
"""Maximum number of erasure reports that are compared with the chain; the latest are chosen."""
REPEAT_SHRED_HINT = "run ledger-agent vault shred again"
FORMAT_VERSION_SLICE = slice(60, 64)
"""The position of the format version (``user_version``) in an SQLite database file."""


@dataclass(slots=True)
class VerificationResult:
    """The results of verifying that erased data is gone.

    Attributes:
        wrong: problems, one sentence each.
        good: successful checks.
        open: what is left for a person to do, one sentence each, such as a place that was not checked.
    """

    wrong: list[str] = field(default_factory=list)
    good: list[str] = field(default_factory=list)
    open: list[str] = field(default_factory=list)

    def add(self, place: str, count: int, thing: str, advice: str) -> None:
        """Add the result for one place that was searched for data of deleted records.

        count: how many items with such data were found; more than 0 is a problem. thing: what an item is, such as
        ``key``. advice: what to do about them.
        """
        if count:
            self.wrong.append(f"{place}: {format_count(count, thing)} with erased data; {advice}")
        else:
            self.good.append(f"{place}: no erased data found")


@expand_option_classes
def verify_forgotten(
    vault: VaultOptions,
    agent: AgentOptions,
    backups: Annotated[
        list[Path] | None, typer.Option("--backup", help="Also search this unpacked backup; may be repeated.")
    ] = None,
    url: Annotated[str, typer.Option("--url", help="Compare the vault with this node's chain.")] = "",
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

    This command changes nothing. The exit status is 1 if any deleted data remains.
    """
    region = agent.load().region
    party = read_party(subject, region) if subject else ""
    with vault.open() as opened:
        # If several spellings are still stored, one is enough to show it.
        party = stored_spellings(opened, party, region, is_exact=True)[0] if party else ""
        letters = open_dead_letters(opened, vault.vault, agent)
        found = verify_erasures(opened, letters, backups or [], url, party)
    if as_json:
        print_json({"is_good": not found.wrong, **asdict(found)})
    else:
        for mark, lines in (("LEFT", found.wrong), ("ok", found.good), ("?", found.open)):
            for line in lines:
                print_line(f"{mark:<5}{line}")
    if found.wrong:
        raise typer.Exit(1)


def verify_erasures(
    vault: Vault, letters: AgentDeadLetters, backups: list[Path], url: str, party: str = ""
) -> VerificationResult:
    """Check that erased data is gone from a vault, its agent's spool and backups.

    Also checks that the private fields of all other records agree with the chain.

    url: a node to compare the chain with; empty: none. party: the erased person to search for, because the vault no
    longer knows who it was. Raises ConfigError, StoreError, ApiFault.
    """
    result = VerificationResult()
    log = vault.erasure.logged_erasures()
    _check_vault(vault, log, party, result)
    target = ErasedDataTarget(log, party)
    if log or party:
        _check_agent_cdrs(vault, letters, target, result)
    if not party and any(one.kind == "subject" for one in log):
        result.open.append("subjects: not checked because erased numbers are not stored; specify one with --subject")
    for folder in backups:
        _check_backup(vault, letters, target, folder, result)
    if not backups:
        result.open.append("backups: not checked; specify each with --backup")
    if url:
        compare_with_chain(vault, url, result)
        compare_erasures(vault, url, result)
    else:
        result.open.append("chain: remaining fields not checked; specify a node with --url")
    return result


def _check_vault(vault: Vault, log: list[LoggedErasure], party: str, result: VerificationResult) -> None:
    for one in vault.erasure_check.remaining_data():
        left = [format_count(one.records, "record")] if one.records else []
        left += [format_count(one.keys, "key")] if one.keys else []
        if left:
            result.wrong.append(f"vault: {' and '.join(left)} with erased data in {one.period}; {REPEAT_SHRED_HINT}")
    if not result.wrong:
        subjects = sum(one.kind == "subject" for one in log)
        gone = f"{format_count(subjects, 'subject')} and {format_count(len(log) - subjects, 'month')}"
        result.good.append(f"vault: fields and keys of {gone} are gone" if log else "vault: nothing has been erased")
    if held := sum(one.held for one in log):
        result.open.append(f"vault: {format_count(held, 'record')} kept until the hold is released")
    if party and vault.erasure.has_data_of(party):
        records = len(vault.records_of(party))
        result.wrong.append(
            f"vault: found {format_count(records, 'record')} for this subject, possibly from calls made after "
            f"the erasure; {REPEAT_SHRED_HINT}"
        )
    elif party:
        result.good.append("vault: no trace of this subject")


def _check_agent_cdrs(
    vault: Vault, letters: AgentDeadLetters, target: ErasureTarget, result: VerificationResult
) -> None:
    """Search the spool, dead letters and incomplete calls for CDRs of deleted records."""
    result.add(
        "incomplete calls", letters.count_incomplete_calls(target, vault), "document", "they are removed within a day"
    )
    if HeldCalls.exist_in(vault):
        result.add("held calls", len(letters.find_held_calls(target, vault)), "call", REPEAT_SHRED_HINT)
    if letters.spool is None:
        result.open.append(
            "spool, dead letters: not checked because there is no spool next to this vault; specify one with --spool"
        )
        return
    result.add("spool", letters.count_spooled_cdrs(target, includes_built=True), "document", REPEAT_SHRED_HINT)
    if find_journals(letters.spool, vault):
        result.add(
            "mirrored calls", letters.count_mirrored_calls(target, include_ended=True), "call", MIRRORED_CALLS_HINT
        )
    report = letters.find(target)
    result.add("dead letters", len(report.shredded) + letters.count_closed_letters(target), "letter", REPEAT_SHRED_HINT)
    if report.held:
        result.open.append(f"dead letters: {format_count(len(report.held), 'letter')} kept until the hold is released")
    if report.undecided:
        names = ", ".join(report.undecided)
        result.open.append(
            f"dead letters: some are unreadable; inspect them with ledger-agent dead show ID, then drop them: {names}"
        )


def _check_backup(
    vault: Vault, letters: AgentDeadLetters, target: ErasureTarget, folder: Path, result: VerificationResult
) -> None:
    if not folder.is_dir():
        hint = "Unpack it with ledgerctl restore FILE DIRECTORY" if folder.exists() else ""
        raise ConfigError("no such directory", where=f"--backup {folder}", expected="an unpacked backup", hint=hint)
    lost = vault.erasure_check.count_erased_keys_in(folder)
    documents = (letters.reader.parse(*document) for document in documents_in_backup(folder, vault))
    matches = [match for each in documents if (match := target.match(each)) and not letters.held.keeps(each)]
    sure = sum(match.is_sure for match in matches)
    if lost or not sure:
        result.add(str(folder), sum(lost.values()), "key", "delete this backup")
    if sure:
        result.add(str(folder), sure, "CDR", "delete this backup")
    if unsure := len(matches) - sure:
        result.open.append(f"{folder}: {format_count(unsure, 'unreadable CDR')} may contain erased data")
    if any(_has_party_hashes(path) for path in folder.rglob("vault.sqlite")):
        what = "created by an earlier release; its database reveals who called whom to anyone with the member secret"
        result.wrong.append(f"{folder}: {what}; delete this backup")


def _has_party_hashes(database: Path) -> bool:
    """Return whether a vault's database has a format before 7, which contains hashes of callers and callees."""
    with database.open("rb") as file:
        return int.from_bytes(file.read(FORMAT_VERSION_SLICE.stop)[FORMAT_VERSION_SLICE]) < KEY_NAMES_SINCE


def compare_with_chain(vault: Vault, url: str, result: VerificationResult) -> None:
    """Check that the private fields in the vault match the commitments of their records on the chain."""
    client, count, others = Client(url), 0, 0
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
    client, final = Client(url), vault.erasure_reports.final_reports()[-RECEIPTS_MAX:]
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
