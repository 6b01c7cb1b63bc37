"""Builds signed transactions from the CDR documents in the spool, and stores them in the outbox.

For each batch of documents, records are built, packed into transactions and signed. One commit then stores the results
together with the new position in the spool. The spool also has a cursor of its own, which is saved later. If a crash
prevents that, the cursor is corrected at the next start.

Dead letters are written before the commit. If the agent crashes before the commit, the batch is processed again, and
dead letters that are already stored are skipped. During the commit, the next batches are already built.

All methods block. Only one thread may use them at a time.

Source: docs/connect/agent.md, "What delivery promises".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Final

import msgspec
import structlog

from ledger.emergency_priority import URGENT_RECORDS_MAX, is_urgent_record, may_be_urgent
from ledger.errors import StoreError
from ledger.rules.record_flags import FLAGS
from ledgerd.agent.building.build_results import (
    UNREAD_NUMBER,
    BuildResult,
    BuiltRecord,
    PostponedDocument,
    RejectedDocument,
    SkippedAttempt,
)
from ledgerd.agent.building.call_assembly import JoinTimeouts, assemble_calls
from ledgerd.agent.building.failed_attempts import SUPERSEDED, AttemptConflicts
from ledgerd.agent.building.pending_documents import DocumentRole, NewDocument, PendingDocument, PendingDocuments
from ledgerd.agent.building.read_ahead import ReadAhead
from ledgerd.agent.building.record_builder import BuilderCopy, ChainRules, RecordBuilder
from ledgerd.agent.building.record_drafter import CallToBuild, slip_of_call
from ledgerd.agent.building.routed_sides import BatchReceipt, RoutedSide, SideFate
from ledgerd.agent.building.worker_pool import WorkerPool
from ledgerd.agent.call_counts import DUPLICATE, REJECTED, CountChanges
from ledgerd.agent.dead_letters.queue import AddDeadLetters, DeadLetter
from ledgerd.agent.delivery.outbox import Outbox, SignableRecord, SignedTransaction, Signer
from ledgerd.agent.delivery.routed_batches import save_batch
from ledgerd.agent.spool.frames import Frame
from ledgerd.agent.spool.spool import Spool
from ledgerd.cdr.builder import CarrierProfile
from ledgerd.cdr.call_routes import decode_slip
from ledgerd.cdr.partner_references import PartnerReferences
from ledgerd.cdr.platforms.base import Adapter, DocumentKind
from ledgerd.cdr.platforms.parsed_calls import Source
from ledgerd.cdr.sensitive_calls import is_reduced
from ledgerd.runtime.batch_turns import batch_turn
from ledgerd.runtime.clock import LedgerClock
from ledgerd.runtime.spool_files import SpoolPosition
from ledgerd.runtime.spool_gap import read_gap
from ledgerd.vault.entries import EncodedEntry

AHEAD_RECORDS_MAX: Final = 2_000_000
"""The most records that are signed and not final: those of almost three hours of a large wholesale carrier, or twelve
days of a small one. Further documents wait in the spool, see docs/adr/0016."""
CALLS_DUE: Final = 1_000
"""The most waiting calls that are processed in one batch."""
CURSOR_LAG_DOCUMENTS_MAX: Final = 50_000
"""The most documents by which the spool's cursor may lag behind during a backlog."""
WARNINGS_SHOWN_MAX: Final = 3

OTHER_CONTENT: Final = "HTTP 409: a record for this call and leg was already submitted with different content"
LATE_LOG: Final = "HTTP 409: a log line arrived after its session was recorded: increase join_wait_s in sources.cmcd"
"""Replaces OTHER_CONTENT for a streaming session, of which each server's log has a part."""


@dataclass(slots=True)
class BuildCounters:
    """Counts of documents processed since the start.

    Attributes:
        built: records signed.
        known: documents whose record already existed with the same content, and failed attempts without a partner.
        warned: signed records without some data of their documents, because it was contradictory.
        unread_numbers: signed records with a number in national form whose country is not known.
        flagged: signed records with suspicious content, by flag.
    """

    built: int = 0
    known: int = 0
    warned: int = 0
    unread_numbers: int = 0
    flagged: dict[str, int] = field(default_factory=lambda: dict.fromkeys(FLAGS, 0))


PriceRecords = Callable[
    [PartnerReferences, Sequence[BuiltRecord], Sequence[SignedTransaction]], Callable[[sqlite3.Connection], None]
]
"""Prices new records, and returns the function that adds their legs to their commit."""


class _CandidateRecord(msgspec.Struct, frozen=True, gc=False):
    """A record that the vault may already have, and the documents of its call."""

    made: BuiltRecord
    documents: Sequence[Frame | PendingDocument]


@dataclass(slots=True)
class _BatchResults:
    """The results of building the records of one batch of documents, which are written in one commit."""

    now_ms: int
    dead: list[DeadLetter] = field(default_factory=list)
    records: list[BuiltRecord] = field(default_factory=list)
    items: list[SignableRecord] = field(default_factory=list)
    new: list[NewDocument] = field(default_factory=list)
    finished: list[int] = field(default_factory=list)
    removed: list[int] = field(default_factory=list)
    postponed: list[tuple[int, int]] = field(default_factory=list)
    waiting: int | None = None
    """The number of waiting documents after the commit, if it changes."""
    known: int = 0
    warnings: list[str] = field(default_factory=list)
    """The first warning of each record that has any."""
    flags: list[str] = field(default_factory=list)
    """The flags of all records."""
    counts: CountChanges = field(default_factory=CountChanges)
    """The routed calls that get no new record."""
    unrecorded: dict[int, SideFate] = field(default_factory=dict)
    """What became of the documents that get no new record, by their ``id``."""

    @property
    def entries(self) -> list[EncodedEntry]:
        """Return the private parts of the new records."""
        return [record.entry for record in self.records]

    def add_record(self, made: BuiltRecord, document: Frame | PendingDocument) -> None:
        """Add a new record. document: the first of its call."""
        self.items.append(SignableRecord(made.data, made.entry.record_key, document.kind, _arrival_ms(document)))
        self.records.append(made)

    @property
    def is_waiting_changed(self) -> bool:
        """Return whether the batch adds, changes or removes documents that wait for others of their call."""
        return bool(self.new or self.finished or self.removed or self.postponed)

    @property
    def has_results_without_records(self) -> bool:
        """Return whether there are new dead letters, or changes to the documents that wait for others of their call."""
        return bool(self.dead or self.is_waiting_changed)

    def reject(self, documents: Sequence[Frame | PendingDocument], reason: str) -> None:
        """Add documents to the dead letters, with the reason."""
        for document in documents:
            self.dead.append(DeadLetter(document.document, document.kind, "building", reason, document.slip))
            self.counts.add_slip(REJECTED, document.slip)
            self.unrecorded[id(document)] = SideFate.REJECTED
            if isinstance(document, PendingDocument):
                self.removed.append(document.number)


class SpoolProcessor:
    """Builds transactions from the documents in a spool.

    Attributes:
        counters: counts since the start.
        oldest_ms: time of arrival of the oldest document being processed, None if there is none.
        failed_to_advance: why saving the spool's cursor failed the last time; None if it did not fail.
    """

    def __init__(
        self,
        spool: Spool,
        outbox: Outbox,
        waiting: PendingDocuments,
        *,
        spool_id: bytes,
        adapters: Mapping[int, Adapter],
        profile: CarrierProfile,
        chain: ChainRules,
        signer: Signer,
        clock: LedgerClock,
        add_dead_letters: AddDeadLetters,
        times: JoinTimeouts,
        make_pool: Callable[[RecordBuilder], WorkerPool] | None = None,
        price_records: PriceRecords | None = None,
    ) -> None:
        """Begin at the spool's cursor; call ``align_spool_with_outbox`` before.

        adapters: the adapter for each kind of document. make_pool: creates worker processes; None: there are none.
        """
        self.counters = BuildCounters()
        self.failed_to_advance: StoreError | None = None
        self.oldest_ms: int | None = None
        self._spool = spool
        self._outbox = outbox
        self._vault = outbox.vault
        self._waiting = waiting
        self._spool_id = spool_id
        self._maker = RecordBuilder(
            adapters=adapters, profile=profile, chain=chain, member_id=signer.member_id, times=times
        )
        self._pool = make_pool(self._maker) if make_pool is not None else None
        self._ahead = ReadAhead(spool, self._maker, self._pool)
        self._signer = signer
        self._price_records = price_records
        self._clock = clock
        self._add_dead_letters = add_dead_letters
        self._times = times
        self._position = spool.cursor
        self._hurried: set[bytes] = set()
        """The keys of records of emergency calls that were built before it was their documents' turn."""
        self._log = structlog.get_logger().bind(part="builder")

    @property
    def position(self) -> SpoolPosition:
        """Return the position of the first document that is not processed yet."""
        return self._position

    @property
    def builder_copy(self) -> BuilderCopy | None:
        """Return the present builder as a worker gets it; None if there can be no workers."""
        return None if self._pool is None else self._pool.builder_copy

    def parse(self, document: Frame | PendingDocument) -> Source | RejectedDocument:
        """Parse a document without building its record."""
        return self._maker.parse(document)

    def stop_workers(self) -> None:
        """Stop the worker processes, if there are any. The next backlog starts them again."""
        if self._pool is not None:
            self._pool.stop()

    def use_rules(
        self, chain: ChainRules, profile: CarrierProfile, make_pool: Callable[[RecordBuilder], WorkerPool] | None = None
    ) -> None:
        """Switch to other rules. Records built in advance are built again."""
        self.stop_workers()
        self._maker = RecordBuilder(**{**self._maker.settings._asdict(), "profile": profile}, chain=chain)
        self._pool = make_pool(self._maker) if make_pool is not None else None
        self._ahead = ReadAhead(self._spool, self._maker, self._pool)

    def has_workers(self) -> bool:
        """Return whether worker processes can build the next documents; start them for a long backlog."""
        return self._clock.is_confirmed and self._ahead.has_workers(self._position)

    def process_batch(self) -> bool:
        """Process the next batch of documents; return whether there was anything to do.

        Does nothing until a node has reported its time, or while the outbox is full.

        If this raises StoreError, nothing was changed, and the batch can be processed again.
        """
        if not self._clock.is_confirmed:
            # By a wrong clock, valid records might seem too old, and transactions might begin in the future.
            return False
        if self._outbox.records >= AHEAD_RECORDS_MAX:
            return False
        results = _BatchResults(self._clock.now_ms())
        readings = self._ahead.next_batches(self._position, results.now_ms)
        end = readings[-1].batch.end if readings else self._position
        taken_ms = next((reading.batch.frames[0].time_ms for reading in readings if reading.batch.frames), None)
        # During a backlog, quality reports that arrived in time may still be in the spool. So the arrival of this
        # batch, and not the present time, decides which calls are due.
        candidates = self._build_waiting_calls(
            results, results.now_ms if taken_ms is None else min(results.now_ms, taken_ms)
        )
        if not (readings or candidates or results.has_results_without_records):
            return False
        self.oldest_ms = taken_ms
        for reading in readings:
            for damage in reading.batch.damages:
                reason = f"{damage.error.sentence()}: {damage.records} records"
                results.dead.append(DeadLetter(damage.data, 0, "spool", reason))
            candidates += self._collect_new(reading.batch.frames, reading.made.result(), results)
        with batch_turn(len(candidates)):
            self._select_new_records(candidates, results)
            outgoing = self._signer.pack(results.items, now_ms=results.now_ms)
            if results.dead:
                self._add_dead_letters(results.dead)
            self._commit(results, outgoing, end)
        return True

    def _commit(self, results: _BatchResults, outgoing: Sequence[SignedTransaction], end: SpoolPosition) -> None:
        """Write the results of a batch that ends at ``end``; meanwhile, start with the next one."""
        save_results = self._prepare_commit(results, outgoing)
        with ThreadPoolExecutor(1, thread_name_prefix="ahead") as beside:

            def note(db: sqlite3.Connection) -> None:
                save_results(db)
                # Everything is written, and only the disk sync remains. Meanwhile, the next batches are built. If that
                # fails, it fails again in the next turn, which reports the error.
                if self._ahead.has_full_batch(end) and self._clock.is_confirmed:
                    beside.submit(self._ahead.next_batches, end, self._clock.now_ms())

            # After a crash before this commit, the batches are read again, and their dead letters already exist.
            self._outbox.put(results.entries, outgoing, spool=self._spool_id, position=end, also=note)
            # The number of waiting documents is updated before the position, so that the backlog never seems empty in
            # between.
            if results.waiting is not None:
                self._waiting.count = results.waiting
            # After a crash before this line, the next start finds the position in the commit.
            self._position, self.oldest_ms = end, None
            self._update_counters(results)
            self._advance_spool()

    def _prepare_commit(
        self, results: _BatchResults, outgoing: Sequence[SignedTransaction]
    ) -> Callable[[sqlite3.Connection], None]:
        """Return the function that writes what a commit has besides its records: legs, waiting documents and counts."""
        linking, save_legs = self._maker.settings.profile.linking, None
        if self._price_records is not None and linking is not None and outgoing:
            save_legs = self._price_records(linking, results.records, outgoing)

        def save(db: sqlite3.Connection) -> None:
            if save_legs is not None:
                save_legs(db)
            self._save_waiting(db, results)
            results.counts.save(db, results.now_ms)

        return save

    def commit_batch(
        self, sides: Sequence[RoutedSide], number: int, *, manifested: int
    ) -> tuple[BatchReceipt, list[bytes]]:
        """Build and commit calls that were in no spool of this agent; also return the IDs of the urgent transactions.

        number: of the batch. manifested: as for ``save_batch``. If this raises StoreError, nothing was changed but for
        dead letters.
        """
        results, tx_ids = _BatchResults(self._clock.now_ms()), list[bytes]()
        with batch_turn(len(sides)):
            documents, candidates = [side.frames(results.now_ms) for side in sides], list[_CandidateRecord]()
            for frames, made in zip(documents, self._maker.build_sides(sides, results.now_ms), strict=True):
                if isinstance(made, BuiltRecord):
                    candidates.append(_CandidateRecord(made, frames))
                elif isinstance(made, RejectedDocument):
                    results.reject(frames, made.reason)
                else:
                    # The call ends in the future, so its documents wait like those from a spool.
                    candidates += self._collect_new(frames, self._maker.build_all(frames, results.now_ms), results)
            self._select_new_records(candidates, results)
            outgoing = self._signer.pack(results.items, now_ms=results.now_ms)
            if results.dead:
                self._add_dead_letters(results.dead)
            save_results = self._prepare_commit(results, outgoing)

            def save(db: sqlite3.Connection) -> None:
                save_results(db)
                tx_ids.extend(save_batch(db, number, [signed.tx_id for signed in outgoing], manifested=manifested))

            self._outbox.put(results.entries, outgoing, spool=self._spool_id, position=None, also=save)
        if results.waiting is not None:
            self._waiting.count = results.waiting
        self._update_counters(results)
        fates = [results.unrecorded.get(id(frames[0]), SideFate.RECORDED) for frames in documents]
        urgent = [each.tx_id for each in outgoing if len(each.keys) <= URGENT_RECORDS_MAX and may_be_urgent(each.raw)]
        return BatchReceipt(number, fates, tx_ids), urgent

    def build_emergency_calls(self, documents: Sequence[Frame]) -> list[bytes]:
        """Build the records of emergency calls before it is their turn, and return the ids of their transactions.

        The documents stay in the spool, and are recognized as built when it is their turn. Calls that cannot be built
        yet wait until then. If this raises StoreError, nothing was changed.
        """
        if not self._clock.is_confirmed:
            return []
        results = _BatchResults(self._clock.now_ms())
        made = zip(self._maker.build_all(documents, results.now_ms), documents, strict=True)
        ready = {
            outcome.entry.record_key: _CandidateRecord(outcome, (frame,))
            for outcome, frame in made
            if isinstance(outcome, BuiltRecord) and is_urgent_record(outcome.data) and not outcome.refusal
        }
        known = self._vault.find(list(ready))
        self._select_new_records([candidate for key, candidate in ready.items() if key not in known], results)
        if not results.items:
            return []
        outgoing = self._signer.pack(results.items, now_ms=results.now_ms)
        self._outbox.put(results.entries, outgoing, spool=self._spool_id, position=None)
        self._hurried.update(item.record_key for item in results.items)
        self._update_counters(results)
        return [transaction.tx_id for transaction in outgoing]

    def _update_counters(self, results: _BatchResults) -> None:
        self.counters.built += len(results.items)
        self.counters.known += results.known
        contradictions = [warning for warning in results.warnings if warning != UNREAD_NUMBER]
        self.counters.warned += len(contradictions)
        if len(contradictions) < len(results.warnings):
            if not self.counters.unread_numbers:
                hint = "Set region to the platform's country, e.g. GB. Otherwise these calls are hard to find and erase"
                self._log.warning("numbers in national form: no region is set", hint=hint)
            self.counters.unread_numbers += len(results.warnings) - len(contradictions)
        for flag in results.flags:
            self.counters.flagged[flag] += 1
        if contradictions:
            # This helps to set up a platform. In operation, the counter is sufficient.
            shown = list(dict.fromkeys(contradictions))[:WARNINGS_SHOWN_MAX]
            self._log.debug("records built without contradictory data", records=len(contradictions), why=shown)

    def _advance_spool(self) -> None:
        """Save the spool's position after a commit. If that fails, it is saved after the next batch.

        During a backlog this is not done for every batch, because it takes two syncs, and the commit also has the
        position.
        """
        cursor, position = self._spool.cursor, self._position
        is_behind = position.sequence < self._spool.end.sequence
        if (
            is_behind
            and cursor.segment == position.segment
            and position.sequence - cursor.sequence < CURSOR_LAG_DOCUMENTS_MAX
        ):
            return
        try:
            self._spool.advance(self._position)
        except StoreError as error:
            self.failed_to_advance = error
        else:
            self.failed_to_advance = None

    def _save_waiting(self, db: sqlite3.Connection, results: _BatchResults) -> None:
        """Write the changes to the waiting documents, inside the commit."""
        if results.is_waiting_changed:
            added = self._waiting.add(db, results.new, lambda known: results.counts.add_slip(DUPLICATE, known.slip))
            gone = self._waiting.remove(db, results.removed)
            gone += self._waiting.finish(db, results.finished, results.now_ms + self._times.keep_ms)
            self._waiting.postpone(db, results.postponed)
            results.waiting = self._waiting.count + added - gone
            self._waiting.purge_finished(db, results.now_ms)

    # -- results of documents ------------------------------------------------------------------------------------------

    def _collect_new(
        self, frames: Sequence[Frame], made: Sequence[BuildResult], results: _BatchResults
    ) -> list[_CandidateRecord]:
        """Return the records built from a batch; add postponed and rejected documents to ``results``."""
        found = []
        for frame, outcome in zip(frames, made, strict=True):
            if isinstance(outcome, BuiltRecord):
                found.append(_CandidateRecord(outcome, (frame,)))
            elif isinstance(outcome, RejectedDocument):
                results.reject([frame], outcome.reason)
            elif isinstance(outcome, SkippedAttempt):
                results.known += 1
            else:
                role = DocumentRole(outcome.role)
                results.new.append(
                    NewDocument(
                        outcome.call, role, frame.kind, frame.time_ms, outcome.due_ms, frame.document, frame.slip
                    )
                )
        return found

    def _build_waiting_calls(self, results: _BatchResults, due_ms: int) -> list[_CandidateRecord]:
        """Build the records of calls that have waited long enough for further documents.

        results: gets rejected and postponed documents. due_ms: calls that are due by this time.
        """
        found = []
        for waiters in self._waiting.due_calls(due_ms, CALLS_DUE):
            sources: list[tuple[PendingDocument, Source]] = []
            for waiter in waiters:
                source = self._maker.parse(waiter)
                if isinstance(source, RejectedDocument):
                    results.reject([waiter], source.reason)
                else:
                    sources.append((waiter, source))
            gathered = assemble_calls(sources, times=self._times, now_ms=due_ms)
            for waiter, reason in gathered.dead:
                results.reject([waiter], reason)
            results.postponed += gathered.postponed
            calls = [CallToBuild.of_documents(call, bare, parts) for call, bare, parts in gathered.calls]
            made = self._maker.build_records(calls, results.now_ms)
            for outcome, (_, _, parts) in zip(made, gathered.calls, strict=True):
                if isinstance(outcome, BuiltRecord):
                    found.append(_CandidateRecord(outcome, parts))
                elif isinstance(outcome, PostponedDocument):
                    results.postponed += [(part.number, outcome.due_ms) for part in parts]
                elif isinstance(outcome, SkippedAttempt):
                    results.known += 1
                    results.finished += [part.number for part in parts]
                else:
                    results.reject(parts, outcome.reason)
        return found

    def _select_new_records(self, candidates: Sequence[_CandidateRecord], results: _BatchResults) -> None:
        """Add to ``results`` those candidates that the vault does not have yet, each once."""
        keys = [candidate.made.entry.record_key for candidate in candidates]
        keys += [candidate.made.onward.entry.record_key for candidate in candidates if candidate.made.onward]
        rows = self._vault.find(keys)
        contents = {key: row.content for key, row in rows.items() if row.tx_id is not None}
        added: dict[bytes, Sequence[Frame | PendingDocument]] = {}
        rebuilt: list[_CandidateRecord] = []
        attempts, has_gap = AttemptConflicts(self._maker, self._vault), read_gap(self._spool.directory) is not None
        for candidate in candidates:
            made, documents = candidate.made, candidate.documents
            entry, first = made.entry, documents[0]
            known = contents.get(entry.record_key)
            is_same = known is not None and known in {entry.content, b""}
            if known is not None and not is_same:
                outcome = attempts.resolve(entry.record_key, documents, added.get(entry.record_key), results.now_ms)
                if isinstance(outcome, BuiltRecord):
                    rebuilt.append(_CandidateRecord(outcome, documents))
                    continue
                is_same = outcome == SUPERSEDED or _is_repeat(documents)
            if known is None and made.refusal:
                results.reject(documents, made.refusal)
                continue
            if known is None:
                contents[entry.record_key], added[entry.record_key] = entry.content, documents
                results.add_record(made, first)
                if made.warning:
                    results.warnings.append(made.warning)
                results.flags += made.flags
                if has_gap and _is_repeat(documents):
                    # Its first CDR was lost with the vault, so the router has delivered the call twice.
                    results.counts.add_slip(DUPLICATE, slip_of_call(documents))
            elif is_same or (
                isinstance(first, PendingDocument) and entry.lacks_party and not is_reduced(first.document)
            ):
                # The record exists with the same content, was erased, or supersedes this failed attempt. Or this
                # document lacks caller or callee, and the record was made from a corrected one that arrived meanwhile.
                results.known += entry.record_key not in self._hurried
                self._hurried.discard(entry.record_key)
                results.unrecorded[id(first)] = SideFate.KNOWN
                for document in documents:
                    results.counts.add_slip(DUPLICATE, document.slip)
            else:
                results.reject(documents, LATE_LOG if first.kind == DocumentKind.CMCD else OTHER_CONTENT)
                continue
            onward = made.onward
            # A call that was erased, or has grown too old since its first record, gets no second one.
            if (
                onward
                and onward.entry.record_key not in contents
                and (known in {None, entry.content} or (known and _is_repeat(documents)))
                and not made.refusal
            ):
                contents[onward.entry.record_key] = onward.entry.content
                results.add_record(onward, first)
                results.unrecorded.pop(id(first), None)
            results.finished += [part.number for part in documents if isinstance(part, PendingDocument)]
        if rebuilt:
            self._select_new_records(rebuilt, results)


def _is_repeat(documents: Sequence[Frame | PendingDocument]) -> bool:
    slip = slip_of_call(documents)
    return bool(slip) and decode_slip(slip).is_repeat


def _arrival_ms(document: Frame | PendingDocument) -> int:
    return document.taken_ms if isinstance(document, PendingDocument) else document.time_ms


def align_spool_with_outbox(spool: Spool, outbox: Outbox, spool_id: bytes) -> None:
    """Advance a newly opened spool to the position up to which the outbox has its results. Raises StoreError.

    If the spool lost its end in a crash, and now ends before this position, the outbox is corrected instead.
    """
    position = outbox.position(spool_id)
    if position is None:
        return
    if position.sequence > spool.end.sequence:
        # The end of the spool was lost. Its sequence numbers are used again for new documents, which must not count as
        # processed.
        outbox.put([], [], spool=spool_id, position=spool.cursor)
    elif position.sequence > spool.cursor.sequence:
        spool.advance(position)


BUSY_PER_S: Final = 2_000
"""The number of posts per second from which building may be paused. Fewer take only a seventh of a core."""
PAUSE_MAX_S: Final = 30
"""The longest pause of building, and the shortest time between two pauses."""
RATE_WINDOW_MS: Final = 50
"""The shortest time over which the rate of posts is measured."""


class IntakePriority:
    """Decides whether building records has to pause, by the recent numbers of received and unbuilt CDRs."""

    def __init__(self, now_ms: int, taken: int, unbuilt: int) -> None:
        """taken: number of posts since the agent's start. unbuilt: number of documents without a record so far."""
        self._seen = now_ms, taken, unbuilt
        self._intake_until_ms: int | None = None
        self._building_until_ms = now_ms

    def is_building_paused(self, now_ms: int, taken: int, unbuilt: int) -> bool:
        """Return whether building should pause for now, so that CDRs can be received."""
        then_ms, taken_then, unbuilt_then = self._seen
        took_ms = now_ms - then_ms
        if took_ms < RATE_WINDOW_MS:
            return self._intake_until_ms is not None
        self._seen = now_ms, taken, unbuilt
        is_busy = (taken - taken_then) * 1000 >= BUSY_PER_S * took_ms
        if not is_busy or unbuilt <= unbuilt_then or now_ms < self._building_until_ms:
            self._intake_until_ms = None
        elif self._intake_until_ms is None:
            self._intake_until_ms = now_ms + PAUSE_MAX_S * 1000
        elif now_ms >= self._intake_until_ms:
            self._intake_until_ms = None
            self._building_until_ms = now_ms + PAUSE_MAX_S * 1000
        return self._intake_until_ms is not None
