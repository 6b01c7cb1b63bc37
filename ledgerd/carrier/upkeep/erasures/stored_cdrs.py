"""Finds and deletes the CDRs outside a vault's records: in the spool, dead letters, and incomplete or held calls.

Source: docs/operate/privacy.md, "Erase personal data".
"""

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from ledgerd.agent.building.channel_history import ChannelHistory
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
from ledgerd.agent.dead_letters.unbilled_calls import CountingQueue
from ledgerd.agent.sources.call_journal import find_journals
from ledgerd.agent.spool.spool import Spool, has_spool
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.spool_files import SpoolPosition
from ledgerd.carrier.mediation.routed_calls.held_calls import HeldCalls, RoutedCall
from ledgerd.carrier.mediation.sources.kept_files import delete_kept_files
from ledgerd.carrier.upkeep.erasures.copies import documents_in_dead_letters, documents_in_spool
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.vault.vault import Vault
from ledgerd.setup.config.options import IntakeOptions

READ_DOCUMENTS = 1_000
READ_BYTES = 8 * 1024 * 1024
MIRRORED_CALLS_HINT = "erase again an hour after the calls have ended (a day later if a BYE was lost)"


@dataclass(frozen=True, slots=True)
class UnfinishedCalls:
    """Counts the data of a person or month that has no record yet. Deleting it would lose billable calls."""

    spooled_documents: int
    waiting_documents: int
    mirrored_calls: int
    undelivered_calls: int = 0
    """Calls that a carrier's service holds until their partner's chain can take them."""


class MatchingCalls(NamedTuple):
    """The held calls of a person or month."""

    erasable: list[RoutedCall]
    kept: int
    """How many more a dispute hold protects."""


@dataclass(frozen=True, slots=True)
class StoredCdrs:
    """The CDRs of a vault's agent. If its spool is not known, there are only those in the vault."""

    spool: Path | None
    reader: DocumentParser
    held: ActiveHolds
    vault: Vault
    is_running: bool = False
    """Whether an agent of this process is using the spool."""

    @classmethod
    def beside(cls, vault: Vault, spool: Path | None, config: IntakeOptions, *, is_running: bool = False) -> StoredCdrs:
        """Return the CDRs that belong to a vault. Raises StoreError, ConfigError."""
        reader = DocumentParser(Adapters(config.sources).by_kind, config.region)
        held = ActiveHolds(vault.erasure.holds.active_targets(), vault.erasure.party_hash, config.region)
        return cls(spool, reader, held, vault, is_running)

    def find(self, target: ErasureTarget) -> ErasureResult:
        """Return the dead letters of a person or month that ``shred`` would delete. Raises StoreError."""
        with self._open_queue() as letters:
            return find_letters(letters, self.reader, target, self.held) if letters is not None else ErasureResult()

    def shred(self, target: ErasureTarget, now_ms: int) -> ErasureResult:
        """Delete the dead letters of a person or month, except those under a legal hold. Raises StoreError.

        Also deletes processed data, see ``purge``, and their numbers in Asterisk's remembered rows.
        """

        def is_erased(numbers: bytes, taken_ms: int) -> bool:
            match = target.match(self.reader.parse(0, numbers, taken_ms))
            return match is not None and match.is_sure

        ChannelHistory(self.vault).erase_numbers(is_erased)
        self.purge(now_ms)
        if self.spool is not None:
            delete_kept_files(self.spool)
        with self._open_queue() as letters:
            if letters is None:
                return ErasureResult()
            return erase_letters(letters, self.reader, target, self.held, now_ms=now_ms)

    def purge(self, now_ms: int) -> None:
        """Delete what the agent has finished with: processed CDRs, ended calls and closed dead letters.

        A running agent does so itself. Raises StoreError.
        """
        if self.spool is None or self.is_running:
            return
        with self._open_queue() as letters, ExitStack() as stack:
            assert letters is not None
            if has_spool(self.spool):
                stack.enter_context(closing(Spool(self.spool))).delete_if_processed()
            for journal in find_journals(self.spool, self.vault):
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
        if self.spool is None or not has_spool(self.spool):
            return 0
        if self.is_running:
            # A CDR that is just being written is unreadable, and so a possible match.
            matches = (target.match(self.reader.parse(*each)) for each in documents_in_spool(self.spool))
            return sum(match is not None and match.is_sure for match in matches)
        opened = Spool(self.spool)
        count = 0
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

    def find_held_calls(self, target: ErasureTarget, vault: Vault) -> MatchingCalls:
        """Return the calls of a person or month that a service's router holds. Raises StoreError."""
        erasable = []
        kept = 0
        for call in HeldCalls(vault) if HeldCalls.exist_in(vault) else ():
            documents = [self.reader.parse(*document, call.taken_ms) for document in call.documents]
            if not any(map(target.match, documents)):
                continue
            if any(map(self.held.keeps, documents)):
                kept += 1
            else:
                erasable.append(call)
        return MatchingCalls(erasable, kept)

    def count_mirrored_calls(self, target: ErasureTarget, *, include_ended: bool = False) -> int:
        """Return how many mirrored calls in progress belong to a person or month. Raises StoreError.

        include_ended: also count calls that have ended but are still in a journal.
        """
        journals = find_journals(self.spool, self.vault) if self.spool is not None else []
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
            letters = CountingQueue(self.spool, self.reader.adapters, self.vault)
            try:
                yield letters
            finally:
                letters.close()
