"""Deletes the dead letters of persons or months that are deleted from a vault, and prints what was deleted.

Source: docs/operate/privacy.md, "Erase personal data".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path

from ledger.errors import ConfigError
from ledgerd.agent.building.pending_documents import PendingDocuments
from ledgerd.agent.dead_letters.erasure import (
    ActiveHolds,
    DocumentParser,
    ErasureResult,
    ErasureTarget,
    erase_letters,
    erase_letters_after_hold,
    find_letters,
)
from ledgerd.agent.dead_letters.queue import DeadLetterQueue
from ledgerd.agent.intake.call_journal import Cipher, find_journals
from ledgerd.agent.routing.held_calls import HeldCalls, RoutedCall
from ledgerd.agent.spool.spool import Spool
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cli.agent.vault_copies import documents_in_dead_letters
from ledgerd.cli.agent.vault_options import AgentOptions
from ledgerd.cli.common.file_owner import keep_owner
from ledgerd.cli.common.output import print_json, print_line
from ledgerd.runtime.count_format import format_count
from ledgerd.runtime.spool_files import SpoolPosition
from ledgerd.vault.private_parts import LoggedErasure
from ledgerd.vault.vault import Vault

SPOOL_FORMAT = "ledger-agent spool "
FORMAT_BYTES_MAX = 100
READ_DOCUMENTS = 1_000
READ_BYTES = 8 * 1024 * 1024
LINES_MAX = 50
"""Maximum number of ids that are printed under one heading; ``--json`` prints all."""
MIRRORED_CALLS_HINT = "start the agent, and shred again when the calls have ended (a day later if a BYE was lost)"


@dataclass(frozen=True, slots=True)
class UnfinishedCalls:
    """Counts the data of a person or month that has no record yet. Deleting it would lose billable calls."""

    spooled_documents: int
    waiting_documents: int
    mirrored_calls: int
    undelivered_calls: int = 0
    """Calls that a carrier's service holds until their partner's chain can take them."""


@dataclass(frozen=True, slots=True)
class AgentDeadLetters:
    """Finds and deletes the dead letters of a vault's agent. There are none if the agent's spool is not known."""

    spool: Path | None
    reader: DocumentParser
    held: ActiveHolds
    cipher: Cipher

    def find(self, target: ErasureTarget) -> ErasureResult:
        """Return the dead letters of a person or month that ``shred`` would delete. Raises StoreError."""
        with self._open_queue() as letters:
            return find_letters(letters, self.reader, target, self.held) if letters is not None else ErasureResult()

    def shred(self, target: ErasureTarget, now_ms: int) -> ErasureResult:
        """Delete the dead letters of a person or month, except those under a legal hold. Raises StoreError.

        Also deletes processed data, see ``purge``.
        """
        self.purge(now_ms)
        with self._open_queue() as letters:
            if letters is None:
                return ErasureResult()
            return erase_letters(letters, self.reader, target, self.held, now_ms=now_ms)

    def purge(self, now_ms: int) -> None:
        """Delete what the agent has finished with: processed CDRs, ended calls and closed dead letters.

        Raises StoreError.
        """
        if self.spool is None:
            return
        with self._open_queue() as letters, closing(Spool(self.spool)) as opened:
            assert letters is not None
            opened.delete_if_processed()
            for journal in find_journals(self.spool, self.cipher):
                journal.compact()
            letters.erase([], now_ms)

    def shred_after_hold(self, now_ms: int) -> list[str]:
        """Delete the dead letters that a legal hold protected until it ended; return their ids. Raises StoreError."""
        with self._open_queue() as letters:
            return (
                erase_letters_after_hold(letters, self.reader, self.held, now_ms=now_ms) if letters is not None else []
            )

    def count_spooled_cdrs(self, target: ErasureTarget, *, includes_built: bool = False) -> int:
        """Return how many CDRs in the spool belong, or may belong, to a person or month; 0 if all are delivered.

        includes_built: also count CDRs whose records were already built, but which are still on disk.

        Raises StoreLocked while an agent uses the spool, StoreError.
        """
        if self.spool is None:
            return 0
        opened, count = Spool(self.spool), 0
        try:
            if opened.cursor.sequence == opened.end.sequence and not includes_built:
                return 0
            # A segment keeps its CDRs unencrypted until all of them are records: count from its first CDR.
            position = SpoolPosition(opened.cursor.segment, 0, opened.cursor.segment)
            while True:
                batch = opened.read(position, count_max=READ_DOCUMENTS, bytes_max=READ_BYTES)
                documents = [(frame.kind, frame.document, frame.time_ms) for frame in batch.frames]
                documents += [(0, damage.data, 0) for damage in batch.damages]
                count += self.count_matches(target, documents)
                if batch.end == position:
                    return count
                position = batch.end
        finally:
            opened.close()

    def count_incomplete_calls(self, target: ErasureTarget, vault: Vault) -> int:
        """Return how many CDRs of incomplete calls belong, or may belong, to a person or month. Raises StoreError."""
        return self.count_matches(target, PendingDocuments.documents_in(vault))

    def find_held_calls(self, target: ErasureTarget, vault: Vault) -> list[RoutedCall]:
        """Return the calls of a person or month that the router of a carrier's service holds. Raises StoreError."""
        return [
            call
            for call in (HeldCalls(vault) if HeldCalls.exist_in(vault) else ())
            if self.count_matches(target, ((*document, call.taken_ms) for document in call.documents))
        ]

    def count_mirrored_calls(self, target: ErasureTarget, *, include_ended: bool = False) -> int:
        """Return how many mirrored calls in progress belong to a person or month. Raises StoreError.

        include_ended: also count calls that have ended but are still in a journal.
        """
        journals = find_journals(self.spool, self.cipher) if self.spool is not None else []
        calls = (call for journal in journals for call in journal.documents(include_ended=include_ended))
        return self.count_matches(target, ((DocumentKind.HEP, *call) for call in calls))

    def count_closed_letters(self, target: ErasureTarget) -> int:
        """Return how many dropped or retried dead letters of a person or month are still on disk. Raises StoreError."""
        with self._open_queue() as letters:
            if letters is None or self.spool is None:
                return 0
            return self.count_matches(target, documents_in_dead_letters(self.spool / "dead", skipped_ids=letters))

    def count_matches(self, target: ErasureTarget, documents: Iterable[tuple[int, bytes, int]]) -> int:
        """Return how many documents, given as kind, content and arrival time, match or may match ``target``."""
        return sum(target.match(self.reader.parse(*document)) is not None for document in documents)

    @contextmanager
    def _open_queue(self) -> Iterator[DeadLetterQueue | None]:
        if self.spool is None:
            yield None
            return
        with keep_owner(self.spool):
            letters = DeadLetterQueue(self.spool)
            try:
                yield letters
            finally:
                letters.close()


def open_dead_letters(vault: Vault, directory: Path, agent: AgentOptions) -> AgentDeadLetters:
    """Return the dead letters that belong to the vault in ``directory``. Raises ConfigError if --spool names no spool.

    Uses the spool that --spool names. Without --spool, uses the one that contains the vault, or else the one in the
    agent's configuration.
    """
    config, spool = agent.load(), agent.spool
    if spool is not None and not _is_spool(spool):
        raise ConfigError("spool not found", where=f"--spool {spool}", expected="an agent's spool directory")
    places = [spool] if spool is not None else [directory.absolute().parent, *([config.spool] if agent.config else [])]
    reader = DocumentParser(Adapters(config.sources).by_kind, config.region)
    held = ActiveHolds(vault.erasure.holds.active_targets(), vault.erasure.party_hash, config.region)
    return AgentDeadLetters(next(filter(_is_spool, places), None), reader, held, vault)


def _is_spool(directory: Path) -> bool:
    try:
        with (directory / "FORMAT").open("rb") as file:
            return file.read(FORMAT_BYTES_MAX).decode("ascii", "replace").startswith(SPOOL_FORMAT)
    except OSError:
        return False


def preview_vault_erasure(vault: Vault, party: str, period: str, reason: str, now_ms: int) -> LoggedErasure:
    """Return what would be deleted from the vault for a person or a month."""
    records, held = vault.erasure.preview_erasure(party=party, period=period)
    kind = "subject" if party else "period"
    return LoggedErasure(0, kind, period, reason, now_ms, is_done=False, records=records, held=held)


def print_shredding(
    done: LoggedErasure,
    letters: AgentDeadLetters,
    report: ErasureResult,
    left: UnfinishedCalls,
    *,
    is_dry: bool,
    as_json: bool,
    held_calls: int = 0,
) -> None:
    """Print what was deleted, or would be with --dry-run. held_calls: the calls deleted from a service's intake."""
    if as_json:
        spool = str(letters.spool) if letters.spool is not None else None
        beside = {"spool": spool, "dead_letters": asdict(report), "held_calls": held_calls}
        print_json({"dry_run": is_dry, **asdict(done), **beside, **asdict(left)})
        return
    for line in (
        describe_vault_erasure(done, is_dry=is_dry),
        *describe_dead_letters(letters, report, left.spooled_documents, is_dry=is_dry),
    ):
        print_line(line)
    if held_calls:
        print_line(f"{format_count(held_calls, 'held call')} {'to be deleted' if is_dry else 'deleted'}")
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
    letters: AgentDeadLetters, report: ErasureResult, spooled: int, *, is_dry: bool = False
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
            "with ledger-agent dead show ID, and drop them if necessary"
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
