"""Counts the calls of dead letters before these are erased, so that a statement that lacks them still says so.

Source: docs/operate/privacy.md, "Erase personal data".
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

from ledger.errors import LedgerError
from ledgerd.agent.call_counts import ERASED_LETTER, ERASED_UNDATED, CountChanges
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.parsed_calls import PartRole, Source, SourceCall
from ledgerd.records.partners.call_routes import talk_seconds
from ledgerd.records.sensitive_calls import parse_stored
from ledgerd.records.vault.vault import Vault


def may_be_call(letter: QueueEvent, adapters: Mapping[int, Adapter]) -> bool:
    """Return whether a dead letter may be a CDR. One whose document was lost has no adapter, and may be."""
    return letter.kind not in adapters or adapters[letter.kind].has_calls


def parse_letter(letter: QueueEvent, adapters: Mapping[int, Adapter]) -> Source | None:
    """Return what the document of a dead letter says; None if it is unreadable."""
    return parse_document(letter.kind, letter.data, adapters)


def parse_document(kind: int, document: bytes, adapters: Mapping[int, Adapter]) -> Source | None:
    """Return what a document says; None if it is unreadable."""
    try:
        return parse_stored(adapters[kind], document)
    except LedgerError, ArithmeticError, LookupError, TypeError, ValueError:
        # This includes errors of the adapter, which may be the reason for the dead letter.
        return None


def answered_call_of(source: Source) -> SourceCall | None:
    """Return the call of a document, or of a part, if it was or may have been answered."""
    call = source if isinstance(source, SourceCall) else source.call
    # Only the end of a call does not say whether it was answered.
    is_end = not isinstance(source, SourceCall) and source.role is PartRole.END
    return call if call is not None and (call.answer_ms or is_end) else None


class CountingQueue(DeadLetterQueue):
    """Dead letters whose erasure is counted in a vault. After a crash, a call may be counted twice."""

    def __init__(self, spool: Path, adapters: Mapping[int, Adapter], vault: Vault) -> None:
        super().__init__(spool)
        self._adapters = adapters
        self._vault = vault

    def erase(self, ids: Sequence[str], time_ms: int) -> None:
        """Count the calls of open dead letters, and erase them. Raises StoreError."""
        if ids:
            changes = CountChanges()
            for id_ in ids:
                self._count(self.get(id_), changes)
            with self._vault.transaction() as db:
                changes.save(db, time_ms)
        super().erase(ids, time_ms)

    def _count(self, letter: QueueEvent, changes: CountChanges) -> None:
        # The queue itself sums the calls that were delivered to a chain.
        if letter.slip or not may_be_call(letter, self._adapters):
            return
        if (source := parse_letter(letter, self._adapters)) is None:
            changes.add_without_duration(ERASED_UNDATED, letter.time_ms, "")
        elif (call := answered_call_of(source)) is None:
            return
        elif not call.setup_ms:
            changes.add_without_duration(ERASED_UNDATED, letter.time_ms, "")
        elif call is source:
            changes.add(ERASED_LETTER, call.setup_ms, talk_seconds(call))
        else:
            changes.add_without_duration(ERASED_LETTER, call.setup_ms, "")
