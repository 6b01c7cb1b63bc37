"""Finds the spool that belongs to a vault, and prints what ``ledgerctl vault`` has deleted.

Source: docs/operate/privacy.md, "Erase personal data".
"""

from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path

from ledger.errors import ConfigError
from ledgerd.agent.dead_letters.erasure import ErasureResult
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.upkeep.erasures.stored_cdrs import MIRRORED_CALLS_HINT, StoredCdrs, UnfinishedCalls
from ledgerd.cli.agent.vault_options import AgentOptions
from ledgerd.cli.common.output import print_json, print_line
from ledgerd.records.vault.private_parts import LoggedErasure
from ledgerd.records.vault.vault import Vault

SPOOL_FORMAT = "ledger-agent spool "
FORMAT_BYTES_MAX = 100
LINES_MAX = 50
"""Maximum number of ids that are printed under one heading; ``--json`` prints all."""


def open_dead_letters(vault: Vault, directory: Path, agent: AgentOptions) -> StoredCdrs:
    """Return the dead letters that belong to the vault in ``directory``. Raises ConfigError if --spool names no spool.

    Uses the spool that --spool names. Without --spool, uses the one that contains the vault, or else the one in the
    agent's configuration.
    """
    config = agent.load()
    spool = agent.spool
    if spool is not None and not _is_spool(spool):
        raise ConfigError("spool not found", where=f"--spool {spool}", expected="an agent's spool directory")
    places = [spool] if spool is not None else [directory.absolute().parent, *([config.spool] if agent.config else [])]
    return StoredCdrs.beside(vault, next(filter(_is_spool, places), None), config)


def _is_spool(directory: Path) -> bool:
    try:
        with (directory / "FORMAT").open("rb") as file:
            return file.read(FORMAT_BYTES_MAX).decode("ascii", "replace").startswith(SPOOL_FORMAT)
    except OSError:
        return False


def print_shredding(
    done: LoggedErasure,
    letters: StoredCdrs,
    report: ErasureResult,
    left: UnfinishedCalls,
    *,
    is_dry: bool,
    as_json: bool,
    held_calls: int = 0,
    trunks: int = 0,
) -> None:
    """Print what was deleted, or would be with --dry-run. held_calls, trunks: those of a service's intake."""
    if as_json:
        spool = str(letters.spool) if letters.spool is not None else None
        beside = {"spool": spool, "dead_letters": asdict(report), "held_calls": held_calls, "trunks": trunks}
        print_json({"dry_run": is_dry, **asdict(done), **beside, **asdict(left)})
        return
    for line in (
        describe_vault_erasure(done, is_dry=is_dry),
        *describe_dead_letters(letters, report, left.spooled_documents, is_dry=is_dry),
    ):
        print_line(line)
    if held_calls:
        print_line(f"{format_count(held_calls, 'held call')} {'to be deleted' if is_dry else 'deleted'}")
    if trunks:
        print_line(f"{format_count(trunks, 'seen trunk')} {'to be deleted' if is_dry else 'deleted'}")
    if left.undelivered_calls:
        print_line(f"{format_count(left.undelivered_calls, 'call')} waiting for a partner: shred again after delivery")
    if waiting := left.waiting_documents:
        print_line(
            f"{format_count(waiting, 'CDR')} from incomplete calls still in the vault: shred again when they "
            "are a day old"
        )
    if left.mirrored_calls:
        print_line(f"{format_count(left.mirrored_calls, 'mirrored call')} still in progress: {MIRRORED_CALLS_HINT}")


def describe_vault_erasure(done: LoggedErasure, *, is_dry: bool = False) -> str:
    """Return text on how many records were erased from the vault, and how many a hold keeps.

    is_dry: they would be erased.
    """
    whose = "this subject" if done.kind == "subject" else f"period {done.what}"
    text = f"{format_count(done.records)} of {whose} {'to be erased' if is_dry else 'erased'}"
    return f"{text}; {format_count(done.held)} kept until the hold is released" if done.held else text


def describe_dead_letters(
    letters: StoredCdrs, report: ErasureResult, spooled: int, *, is_dry: bool = False
) -> list[str]:
    """Return lines about the deleted dead letters."""
    if letters.spool is None:
        return [
            ("dead letters were not checked because there is no spool next to this vault; specify one with --spool")
        ]
    lines = [f"{format_count(len(report.shredded), 'dead letter')} {'to be deleted' if is_dry else 'deleted'}"]
    lines += _id_lines(report.shredded)
    if report.held:
        lines += [
            f"{format_count(len(report.held), 'dead letter')} kept until the hold is released",
            *_id_lines(report.held),
        ]
    if report.undecided:
        lines.append(
            f"{format_count(len(report.undecided), 'dead letter')} left for you to review: inspect them "
            "with ledgerctl dead show ID, and drop them if necessary"
        )
        lines += _id_lines(report.undecided)
    if spooled:
        lines.append(
            f"{format_count(spooled, 'CDR')} in the spool, not yet processed: run the agent until the "
            "spool is processed, then stop it and shred again"
        )
    return lines


def _id_lines(letters: Mapping[str, str]) -> list[str]:
    lines = [f"  {id_}  {why}" for id_, why in list(letters.items())[:LINES_MAX]]
    return lines if len(letters) <= LINES_MAX else [*lines, f"  and {len(letters) - LINES_MAX} more (see --json)"]
