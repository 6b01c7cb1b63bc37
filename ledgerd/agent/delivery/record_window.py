"""Finds the earliest end among the calls that wait in an agent, because a chain refuses calls by their end.

A CDR's arrival does not show how long it can wait: an imported file may have calls that are weeks old. So the waiting
documents and records are read, each once. Nothing is read while they move on quickly.

Source: docs/operate/runbook.md, "Calls are about to expire".
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from ledger.cdr import read_records
from ledger.codec import decode
from ledger.transaction import Transaction
from ledger.util.time_units import HOUR_MS
from ledgerd.agent.building.pending_documents import PendingDocument, PendingDocuments
from ledgerd.agent.delivery.outbox import Outbox
from ledgerd.agent.spool.frames import Frame
from ledgerd.agent.spool.spool import Spool
from ledgerd.base.runtime.spool_files import SpoolPosition
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourcePart

CHECK_INTERVAL_S: Final = 10.0
SLOW_MS: Final = HOUR_MS
"""A queue that moves is read only if its first entry has waited this long."""
BATCH_DOCUMENTS: Final = 1_000
BATCH_TRANSACTIONS: Final = 10
BATCHES_MAX: Final = 20
"""The most batches that one check reads from each queue."""
KEPT_BATCHES_MAX: Final = 2_000
"""Above this, neighbouring batches are merged. The earliest end may then be that of a call that has just left."""


class _Batch(NamedTuple):
    """Consecutive entries of a queue: the number of the last, and the earliest end of their calls."""

    last: int
    end_ms: int


class _Queue:
    """The earliest end in a queue whose entries are numbered, and leave it in order."""

    def __init__(self) -> None:
        self._batches: deque[_Batch] = deque()
        """With rising ends: a batch does not matter while a later one has an earlier end."""
        self._first: int | None = None

    def advance(self, first: int | None) -> bool:
        """Forget the entries before ``first``, or all if it is None; return whether the queue has moved."""
        while self._batches and (first is None or self._batches[0].last < first):
            self._batches.popleft()
        before = self._first
        self._first = first
        return first != before

    def add(self, last: int, ends_ms: Iterable[int]) -> None:
        if (end_ms := min(ends_ms, default=None)) is not None:
            while self._batches and self._batches[-1].end_ms >= end_ms:
                self._batches.pop()
            self._batches.append(_Batch(last, end_ms))
        if len(self._batches) > KEPT_BATCHES_MAX:
            self._merge_batches()

    def _merge_batches(self) -> None:
        """Halve the number of batches, by merging those whose ends are closest."""
        batches = self._batches
        self._batches = deque()
        span_ms = (batches[-1].end_ms - batches[0].end_ms) // (KEPT_BATCHES_MAX // 2)
        for batch in batches:
            is_near = self._batches and batch.end_ms - self._batches[-1].end_ms <= span_ms
            self._batches.append(self._batches.pop()._replace(last=batch.last) if is_near else batch)

    def earliest(self) -> list[int]:
        return [self._batches[0].end_ms] if self._batches else []


class WaitingCallScanner:
    """Reads the calls that wait in the spool, for further documents, or in the outbox.

    Attributes:
        earliest_end_ms: None if no call has waited since the previous check.
        first_unbuilt: the first document that had no record at the last check.
    """

    def __init__(
        self,
        spool: Spool | None,
        waiting: PendingDocuments,
        outbox: Outbox,
        parse: Callable[[Frame | PendingDocument], object],
    ) -> None:
        """parse: returns the call or the part of a call in a document, and anything else if it is invalid."""
        self.earliest_end_ms: int | None = None
        self.first_unbuilt: Frame | None = None
        self._spool = spool
        self._waiting = waiting
        self._outbox = outbox
        self._parse = parse
        self._documents = _Queue()
        self._transactions = _Queue()
        self._read_position = SpoolPosition(0, 0, 0)
        self._read_number = 0

    def check(self, position: SpoolPosition | None, now_ms: int) -> None:
        """Update the attributes. position: that of the first document without a record. Blocks; raises StoreError."""
        if self._spool is not None and position is not None:
            self._read_spool(self._spool, position, now_ms)
        self._read_outbox(now_ms)
        overdue = self._waiting.due_calls(now_ms - SLOW_MS, BATCH_DOCUMENTS) if self._waiting.count else []
        ends_ms = self._ends_of(document for call in overdue for document in call)
        self.earliest_end_ms = min(self._documents.earliest() + self._transactions.earliest() + ends_ms, default=None)

    def _read_spool(self, spool: Spool, position: SpoolPosition, now_ms: int) -> None:
        self.first_unbuilt = first = next(iter(spool.read(position, count_max=1).frames), None)
        has_moved = self._documents.advance(first.sequence if first else None)
        if first is None or (has_moved and now_ms - first.time_ms < SLOW_MS):
            return
        for _ in range(BATCHES_MAX):
            batch = spool.read(max(position, self._read_position), count_max=BATCH_DOCUMENTS)
            self._read_position = batch.end
            if not batch.frames:
                return
            self._documents.add(batch.frames[-1].sequence, self._ends_of(batch.frames))

    def _read_outbox(self, now_ms: int) -> None:
        first = next(iter(self._outbox.load(0, 1)), None)
        has_moved = self._transactions.advance(first.number if first else None)
        if first is None or (has_moved and now_ms - first.taken_ms < SLOW_MS):
            return
        for _ in range(BATCHES_MAX):
            rows = self._outbox.signed_after(self._read_number, BATCH_TRANSACTIONS)
            for number, raw in rows:
                records = read_records(decode(raw, Transaction).items)
                self._transactions.add(number, (record.end_ms for record in records))
                self._read_number = number
            if len(rows) < BATCH_TRANSACTIONS:
                return

    def _ends_of(self, documents: Iterable[Frame | PendingDocument]) -> list[int]:
        sources = map(self._parse, documents)
        calls = (source.call if isinstance(source, SourcePart) else source for source in sources)
        return [call.end_ms for call in calls if isinstance(call, SourceCall) and call.end_ms]
