"""Stores the dead letters of all parts of an agent, and retries them when the operator asks for it.

Source: docs/connect/agent.md, "Dead letters".
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, Final

import structlog

from ledger.errors import LedgerError
from ledgerd.agent.call_counts import DUPLICATE, CountChanges
from ledgerd.agent.dead_letters.queue import (
    DeadLetter,
    DeadLetterQueue,
    QueueEvent,
    Retry,
    dead_letter_event,
    letter_id,
    sum_event,
)
from ledgerd.agent.dead_letters.unbilled_calls import parse_document
from ledgerd.agent.dead_letters.waiting_cdrs import LOST, Answers, WaitingCdrs
from ledgerd.agent.sources.sensitive_documents import empty_if_sensitive, remove_sensitive_parties
from ledgerd.agent.sources.spooler import validate_document
from ledgerd.agent.spool.frames import attach_slip
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.cdr.platforms.amended_rows import is_amended
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.rows.export_ids import IDENTICAL_ROW, as_separate_row
from ledgerd.records.partners.call_routes import slip_with_times, talk_seconds
from ledgerd.records.record_checks import future_end_ms
from ledgerd.records.sensitive_calls import NO_LIST, SensitiveCallDetector, is_reduced

STAGES: Final = ("intake", "building", "delivery", "spool")
"""The stages at which a document may become a dead letter."""
RETRY_POLL_INTERVAL_S: Final = 1.0
"""How often the queue is checked for dead letters that are to be retried."""
RETRY_BATCH_SIZE: Final = 250
"""The most dead letters that are retried with the same disk syncs. On the carrier's chain, they share a transaction."""
RETRY_BATCH_BYTES: Final = 16 * 1024 * 1024
"""The size at which a batch ends earlier, so that a spool's writer has room for it."""
REWRITE_PAUSE_FACTOR: Final = 20
"""Rewriting the file takes at most one part in so many of the time."""
FUTURE_SCAN_INTERVAL_MS: Final = 10_000
"""The shortest time between two searches for calls whose end is no longer in the future."""


@dataclass(slots=True)
class DeadLetterCounters:
    """Counts of dead letters since the start."""

    retried: int = 0
    dead_letters: dict[str, int] = field(default_factory=lambda: dict.fromkeys(STAGES, 0))
    """Documents that became dead letters, by stage."""


class DeadLetterHandler:
    """Stores and retries the dead letters of an agent, in a thread of its own.

    Attributes:
        counters: counts since the start.
        failed_jobs: its own, and those of its agent.
        waiting: releases the letters that only wait.
        retrying: held while dead letters are retried.
    """

    def __init__(
        self,
        letters: DeadLetterQueue,
        resubmit: Callable[[Sequence[tuple[int, bytes]]], Awaitable[None]],
        adapters: Mapping[int, Adapter],
        now_ms: Callable[[], int],
        sensitive: SensitiveCallDetector = NO_LIST,
    ) -> None:
        """resubmit: durably takes retried documents. adapters: the adapter for each kind of document."""
        self.sensitive = sensitive
        self.counters = DeadLetterCounters()
        self.retrying = asyncio.Lock()
        self.failed_jobs = FailedJobs()
        self._answers = Answers(letters.spool)
        self.waiting = WaitingCdrs(letters, self._answers, adapters)
        self._letters = letters
        self._resubmit = resubmit
        self._adapters = adapters
        self._now_ms = now_ms
        self._earliest_end_ms: float = 0
        """No dead letter that ends in the future ends before this."""
        self._scanned_ms = 0
        self._rewrite_due_s = 0.0
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="dead-letters")
        self._log = structlog.get_logger().bind(part="agent")

    async def add_rejected(self, kind: int, dead: list[tuple[bytes, str]]) -> None:
        """Store documents that intake rejected, each with the reason."""
        await self._in_thread(
            self._add_dead_letters,
            [
                DeadLetter(empty_if_sensitive(self.sensitive, document), kind, "intake", reason)
                for document, reason in dead
            ],
        )

    def add_dead_letters(self, dead: Sequence[DeadLetter]) -> None:
        """Store dead letters durably; blocks, so never call it from the event loop's thread. Raises StoreError."""
        self._thread.submit(self._add_dead_letters, dead).result()

    def add_duplicates(self, slips: Iterable[bytes]) -> None:
        """Add to the sums of closed dead letters the calls that were recorded already. Blocks; raises StoreError."""
        duplicates = CountChanges()
        for slip in slips:
            duplicates.add_slip(DUPLICATE, slip)
        if sums := [sum_event(count) for count in duplicates.as_counts(self._now_ms())]:
            self._thread.submit(self._letters.add, sums).result()

    def mark_for_retry(self, dead: Sequence[DeadLetter]) -> None:
        """Mark dead letters for retry, as if the operator had requested it."""
        letters = [QueueEvent("retry", letter_id(one.document, one.slip), self._now_ms()) for one in dead]
        self._thread.submit(self._letters.add, letters)

    async def retry_ended_calls(self, ledger_ms: int) -> None:
        """Mark calls for retry that were refused for ending in the future, and have ended by ``ledger_ms``."""
        is_due = self._earliest_end_ms <= ledger_ms and abs(ledger_ms - self._scanned_ms) >= FUTURE_SCAN_INTERVAL_MS
        if is_due and len(self._letters):
            self._scanned_ms = ledger_ms
            with self.failed_jobs.attempt(
                "finding dead letters whose calls have ended",
                LedgerError,
                self._log.error,
                "dead letters: retry failed",
            ):
                await self._in_thread(self._mark_ended_calls, ledger_ms)

    def _mark_ended_calls(self, ledger_ms: int) -> None:
        ends_ms = {
            letter.id: end_ms
            for letter in self._letters
            if (end_ms := future_end_ms(letter.reason)) and not self._letters.is_retry_wanted(letter.id)
        }
        self._letters.add(
            [QueueEvent("retry", id_, self._now_ms()) for id_, end_ms in ends_ms.items() if end_ms <= ledger_ms]
        )
        self._earliest_end_ms = min((end_ms for end_ms in ends_ms.values() if end_ms > ledger_ms), default=math.inf)

    async def retry_marked(self) -> None:
        """Retry the dead letters that are marked for it, at intervals until cancelled."""
        while True:
            await poll_until(lambda: len(self._letters) or self._letters.has_closed, RETRY_POLL_INTERVAL_S)
            with self.failed_jobs.attempt(
                "retrying dead letters", LedgerError, self._log.error, "dead letters: retry failed"
            ):
                await self.reload()
                await self._in_thread(self.waiting.review, self._now_ms())
                retries = await self._in_thread(self._letters.retries)
                for batch in _in_batches(retries):
                    async with self.retrying:
                        await self._retry(batch)
                await self._in_thread(self._remove_closed)

    def _remove_closed(self) -> None:
        """Rewrite the file without closed letters. A large file is rewritten less often."""
        began_s = time.monotonic()
        if self._letters.has_closed and began_s >= self._rewrite_due_s:
            self._letters.compact()
            self._rewrite_due_s = began_s + REWRITE_PAUSE_FACTOR * (time.monotonic() - began_s)

    async def reload(self) -> None:
        """Read what others have added to the file. Raises StoreError."""
        await self._in_thread(self._letters.refresh)

    def close(self) -> None:
        """Finish the current work and close the file; blocks."""
        self._thread.shutdown()

    def _add_dead_letters(self, dead: Sequence[DeadLetter]) -> None:
        time_ms = self._now_ms()
        letters = [
            dead_letter_event(document, kind=kind, stage=stage, reason=reason, time_ms=time_ms, slip=slip)
            for document, kind, stage, reason, slip in dead
        ]
        self._letters.add(letters)
        ends_ms = filter(None, (future_end_ms(letter.reason) for letter in letters))
        self._earliest_end_ms = min([self._earliest_end_ms, *ends_ms])
        for stage in STAGES:
            # Most reports of lost calls are dropped at once.
            count = sum(letter.stage == stage and not letter.reason.startswith(LOST) for letter in letters)
            if count:
                self.counters.dead_letters[stage] += count
                self._log.warning("dead letters", stage=stage, count=count, see="ledgerctl dead list")

    async def _in_thread[T](self, work: Callable[..., T], *arguments: Any) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)

    def _with_corrected_times(self, retry: Retry) -> Retry:
        """Return a retry whose routing slip counts the call as its corrected document has it."""
        if not (retry.is_corrected and retry.slip):
            return retry
        source = parse_document(retry.kind, retry.document, self._adapters)
        if isinstance(source, SourceCall):
            setup_ms = source.setup_ms or source.end_ms
            return retry._replace(slip=slip_with_times(retry.slip, setup_ms, talk_seconds(source)))
        if source is not None and source.call is not None and source.call.setup_ms:
            return retry._replace(slip=slip_with_times(retry.slip, source.call.setup_ms, None))
        return retry

    async def _retry(self, retries: Sequence[Retry]) -> None:
        """Submit dead letters again, and store those again that still cannot be read."""
        good = list[tuple[int, bytes]]()
        bad = list[QueueEvent]()
        done = list[Retry]()
        for retry in map(self._with_corrected_times, retries):
            adapter = self._adapters.get(retry.kind)
            document = as_separate_row(retry.document) if retry.reason == IDENTICAL_ROW else retry.document
            fault = None
            if adapter is not None and not is_reduced(document) and not is_amended(document):
                one = validate_document(adapter, FoundDocument(document))
                if not retry.slip:
                    one = self._answers.apply(adapter, one, self.sensitive)
                one = remove_sensitive_parties(self.sensitive, adapter, one)
                document = one.document
                fault = one.fault
            if adapter is not None and fault is None:
                good.append(attach_slip(retry.kind, document, retry.slip))
                done.append(retry)
                continue
            reason = fault.sentence() if fault is not None else f"unknown CDR source type {retry.kind}"
            letter = dead_letter_event(
                document, kind=retry.kind, stage="intake", reason=reason, time_ms=self._now_ms(), slip=retry.slip
            )
            bad.append(letter)
            if letter.id != retry.id:
                done.append(retry)
        if good:
            await self._resubmit(good)
        self.counters.retried += len(good)
        await self._in_thread(self._letters.add, bad)
        # After a crash before this line, the documents are retried again. In the opposite order, they could be lost.
        await self._in_thread(self._letters.mark_retried, done, self._now_ms())


def _in_batches(retries: Sequence[Retry]) -> Iterator[list[Retry]]:
    batch = list[Retry]()
    size = 0
    for retry in retries:
        batch.append(retry)
        size += len(retry.document)
        if len(batch) == RETRY_BATCH_SIZE or size >= RETRY_BATCH_BYTES:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch
