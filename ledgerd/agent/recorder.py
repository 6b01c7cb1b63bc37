"""Turns documents into signed transactions in the outbox, and keeps those that must wait for others of their call.

Dead letters are written before the commit. If the agent crashes between the two, the batch is processed again, and dead
letters that are already stored are skipped.

All methods block. Only one thread may use them at a time.

Source: docs/connect/agent.md, "What delivery promises".
"""

import sqlite3
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, cast

import msgspec
import structlog
from msgspec.structs import replace as replace_fields

from ledger.emergency_priority import is_urgent_record
from ledger.rules.record_flags import FLAGS
from ledgerd.agent.building.build_results import (
    UNREAD_NUMBER,
    BuildResult,
    BuiltRecord,
    PostponedDocument,
    RejectedDocument,
    SkippedAttempt,
)
from ledgerd.agent.building.call_assembly import JoinTimeouts, assemble_calls, make_joined_legs_wait
from ledgerd.agent.building.channel_history import ChannelHistory, amended_frame
from ledgerd.agent.building.failed_attempts import SUPERSEDED, AttemptConflicts
from ledgerd.agent.building.pending_documents import (
    DocumentRole,
    NewDocument,
    PendingDocument,
    PendingDocuments,
    expiry_time_ms,
)
from ledgerd.agent.building.record_builder import ChainRules, RecordBuilder
from ledgerd.agent.building.record_drafter import CallToBuild, slip_of_call
from ledgerd.agent.building.report_waits import ReportWaits
from ledgerd.agent.building.routed_sides import SideFate
from ledgerd.agent.building.worker_pool import WorkerPool
from ledgerd.agent.dead_letters.queue import AddDeadLetters, DeadLetter
from ledgerd.agent.delivery.outbox import Outbox, SignableRecord, SignedTransaction, Signer
from ledgerd.agent.spool.frames import Frame
from ledgerd.base.runtime.spool_files import SpoolPosition
from ledgerd.cdr.channels.rows import ChannelRow
from ledgerd.cdr.platforms.base import TIME_MS_MAX, Adapter, DocumentKind
from ledgerd.cdr.platforms.parsed_calls import Source, SourceCall, decode_call
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.partners.call_routes import decode_slip
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.sensitive_calls import is_reduced
from ledgerd.records.vault.entries import EncodedEntry

CALLS_DUE: Final = 1_000
"""The most waiting calls that are processed in one batch."""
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
SaveMore = Callable[[sqlite3.Connection, Sequence[SignedTransaction]], None]
"""Writes more in the commit of a batch, given its transactions."""


class CandidateRecord(msgspec.Struct, frozen=True, gc=False):
    """A record that the vault may already have, and the documents of its call."""

    made: BuiltRecord
    documents: Sequence[Frame | PendingDocument]


@dataclass(slots=True)
class BuiltBatch:
    """The results of building the records of some documents, which are written in one commit."""

    now_ms: int
    has_gap: bool = False
    """Whether the vault may have lost records."""
    candidates: list[CandidateRecord] = field(default_factory=list)
    dead: list[DeadLetter] = field(default_factory=list)
    records: list[BuiltRecord] = field(default_factory=list)
    items: list[SignableRecord] = field(default_factory=list)
    new: list[NewDocument] = field(default_factory=list)
    finished: list[int] = field(default_factory=list)
    removed: list[int] = field(default_factory=list)
    postponed: list[tuple[int, int]] = field(default_factory=list)
    channel_rows: list[ChannelRow] = field(default_factory=list)
    waiting: int | None = None
    """The number of waiting documents after the commit, if it changes."""
    known: int = 0
    warnings: list[str] = field(default_factory=list)
    """The first warning of each record that has any."""
    flags: list[str] = field(default_factory=list)
    """The flags of all records."""
    repeated_slips: list[bytes] = field(default_factory=list)
    """The routing slips of the documents that a router has delivered before."""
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
    def is_empty(self) -> bool:
        """Return whether there is nothing to commit."""
        return not (self.candidates or self.dead or self.is_waiting_changed)

    def reject(self, documents: Sequence[Frame | PendingDocument], reason: str) -> None:
        """Add documents to the dead letters, with the reason."""
        for document in documents:
            self.dead.append(DeadLetter(document.document, document.kind, "building", reason, document.slip))
            if _is_repeat([document]):
                self.repeated_slips.append(document.slip)
            self.unrecorded[id(document)] = SideFate.REJECTED
            if isinstance(document, PendingDocument):
                self.removed.append(document.number)


class Recorder:
    """Builds, signs and commits the records of one agent.

    Attributes:
        counters: counts since the start.
        builder: follows the rules in force.
        pool: the worker processes of ``builder``; None if there can be none.
        channels: the recent rows of Asterisk.
        report_waits: knows which calls wait for their quality reports.
    """

    def __init__(
        self,
        outbox: Outbox,
        waiting: PendingDocuments,
        *,
        adapters: Mapping[int, Adapter],
        profile: CarrierProfile,
        chain: ChainRules,
        signer: Signer,
        add_dead_letters: AddDeadLetters,
        times: JoinTimeouts,
        make_pool: Callable[[RecordBuilder], WorkerPool] | None = None,
        price_records: PriceRecords | None = None,
        final_time_ms: Callable[[], int] = lambda: TIME_MS_MAX,
    ) -> None:
        """adapters: the adapter for each kind of document. make_pool: creates worker processes.

        final_time_ms: returns the time of the final block, by which incomplete calls expire.
        """
        self.counters = BuildCounters()
        self.builder = RecordBuilder(
            adapters=adapters, profile=profile, chain=chain, member_id=signer.member_id, times=times
        )
        self.pool = make_pool(self.builder) if make_pool is not None else None
        self._outbox = outbox
        self._vault = outbox.vault
        self._waiting = waiting
        self._signer = signer
        self._price_records = price_records
        self._add_dead_letters = add_dead_letters
        self.channels = ChannelHistory(self._vault)
        self.report_waits = ReportWaits(waiting, replace(times, region=profile.region), self._read)
        self._times = times
        self._final_time_ms = final_time_ms
        self._hurried: set[bytes] = set()
        """The keys of records of emergency calls that were built before it was their documents' turn."""
        self._log = structlog.get_logger().bind(part="builder")

    def parse(self, document: Frame | PendingDocument) -> Source | RejectedDocument:
        """Parse a document without building its record."""
        return self.builder.parse(document)

    def _read(self, frame: Frame) -> Source | RejectedDocument:
        return decode_call(frame.reading, frame.document) if frame.reading else self.builder.parse(frame)

    def stop_workers(self) -> None:
        """Stop the worker processes, if there are any. The next backlog starts them again."""
        if self.pool is not None:
            self.pool.stop()

    def use_rules(
        self, chain: ChainRules, profile: CarrierProfile, make_pool: Callable[[RecordBuilder], WorkerPool] | None = None
    ) -> None:
        """Switch to other rules."""
        self.stop_workers()
        self.builder = RecordBuilder(**{**self.builder.settings._asdict(), "profile": profile}, chain=chain)
        self.pool = make_pool(self.builder) if make_pool is not None else None

    def add_documents(self, batch: BuiltBatch, frames: Sequence[Frame]) -> None:
        """Build the records of documents, and add them to a batch."""
        self.add_built(batch, frames, self.builder.build_all(frames, batch.now_ms))

    def add_built(
        self,
        batch: BuiltBatch,
        frames: Sequence[Frame],
        made: Sequence[BuildResult],
        *,
        is_cut_off: bool = False,
        resumed_ms: int = 0,
    ) -> None:
        """Add documents to a batch, given the build result of each. Raises StoreError.

        is_cut_off: further documents have arrived, which may include the reports of the last one.
        resumed_ms: as in ``ChannelHistory.count``.
        """
        whole: list[CandidateRecord] = []
        for frame, outcome in self._with_channels_counted(batch, frames, made, resumed_ms):
            if isinstance(outcome, BuiltRecord):
                whole.append(CandidateRecord(outcome, (frame,)))
            elif isinstance(outcome, RejectedDocument):
                batch.reject([frame], outcome.reason)
            elif isinstance(outcome, SkippedAttempt):
                batch.known += 1
            else:
                role = DocumentRole(outcome.role)
                batch.new.append(
                    NewDocument(
                        call=outcome.call,
                        role=role,
                        kind=frame.kind,
                        taken_ms=frame.time_ms,
                        due_ms=outcome.due_ms,
                        document=frame.document,
                        slip=frame.slip,
                    )
                )
        # A router passes on a call together with its reports.
        cut_off = frames[-1] if is_cut_off and frames and frames[-1].slip and not frames[-1].prepared else None
        self._add_unless_awaited(batch, whole, cut_off)

    def _with_channels_counted(
        self, batch: BuiltBatch, frames: Sequence[Frame], made: Sequence[BuildResult], resumed_ms: int
    ) -> list[tuple[Frame, BuildResult]]:
        """Return each document with its result, after Asterisk's rows have amended each other or begun to wait."""
        counted = self.channels.count(
            frames,
            lambda index: self._read(frames[index]),
            region=self.builder.settings.profile.region,
            unsaved=batch.channel_rows,
            resumed_ms=resumed_ms,
        )
        batch.new += [NewDocument.of_channel_row(frames[index], due_ms) for index, due_ms in counted.waiting.items()]
        batch.channel_rows += counted.rows
        results = list(zip(frames, made, strict=True))
        for index, call in counted.changed.items():
            frame = frames[index] if call is None else amended_frame(frames[index], call)
            results[index] = (
                frame,
                SkippedAttempt() if call is None else self.builder.build_all([frame], batch.now_ms)[0],
            )
        return [result for index, result in enumerate(results) if index not in counted.waiting]

    def _add_unless_awaited(self, batch: BuiltBatch, whole: Sequence[CandidateRecord], cut_off: Frame | None) -> None:
        """Add the records of complete calls, or their documents if they have to be joined with others first."""
        waits = self.report_waits
        frames = [cast("Frame", candidate.documents[0]) for candidate in whole]
        waits.note_recorded(frames)
        waits.note_new(batch.new, batch.now_ms)
        postponed: Mapping[int, NewDocument] = {}
        if cut_off is not None or waits.may_postpone(batch.new, batch.now_ms):
            calls = {
                index: (frame, call)
                for index, frame in enumerate(frames)
                # A prepared record is of a routed call without reports.
                if not (frame.slip and frame.prepared) and isinstance(call := self._read(frame), SourceCall)
            }
            postponed = waits.postpone(calls, batch.new, batch.now_ms, cut_off)
        batch.new += postponed.values()
        batch.candidates += [candidate for index, candidate in enumerate(whole) if index not in postponed]

    def add_due_calls(self, batch: BuiltBatch, due_ms: int) -> None:
        """Build the calls that have waited long enough by ``due_ms``, and add them to a batch. Raises StoreError."""
        expiry_ms = expiry_time_ms(due_ms, self._final_time_ms())
        times = self.report_waits.times(batch.now_ms)
        for waiters in self._waiting.due_calls(due_ms, CALLS_DUE, keep_ms=self._times.keep_ms, expiry_ms=expiry_ms):
            if rows := self._waiting.channel_rows_in(waiters):
                batch.removed += [waiter.number for waiter in waiters]
                self.add_built(batch, rows, self.builder.build_all(rows, batch.now_ms), resumed_ms=due_ms)
                continue
            sources: list[tuple[PendingDocument, Source]] = []
            for waiter in waiters:
                source = self.builder.parse(waiter)
                if isinstance(source, RejectedDocument):
                    batch.reject([waiter], source.reason)
                else:
                    sources.append((waiter, source))
            gathered = assemble_calls(sources, times=times, now_ms=due_ms, expiry_ms=expiry_ms)
            make_joined_legs_wait(gathered)
            self.report_waits.note_assembled(gathered.calls, batch.now_ms)
            for waiter, reason in gathered.dead:
                batch.reject([waiter], reason)
            batch.postponed += gathered.postponed
            calls = [CallToBuild.of_documents(call, bare, parts) for call, bare, parts in gathered.calls]
            made = self.builder.build_records(calls, batch.now_ms)
            for outcome, (_, _, parts) in zip(made, gathered.calls, strict=True):
                if isinstance(outcome, BuiltRecord):
                    batch.candidates.append(CandidateRecord(outcome, parts))
                elif isinstance(outcome, PostponedDocument):
                    batch.postponed += [(part.number, outcome.due_ms) for part in parts]
                elif isinstance(outcome, SkippedAttempt):
                    batch.known += 1
                    batch.finished += [part.number for part in parts]
                else:
                    batch.reject(parts, outcome.reason)

    def commit(
        self, batch: BuiltBatch, also: SaveMore, progress: tuple[bytes, SpoolPosition] | None = None
    ) -> list[SignedTransaction]:
        """Sign the new records of a batch, and store all its results in one commit; return the transactions.

        progress: the ID of the batch's spool, and the position after its documents. If this raises StoreError, nothing
        was changed but for dead letters.
        """
        self._select_new_records(batch.candidates, batch)
        outgoing = self._signer.pack(batch.items, now_ms=batch.now_ms)
        if batch.dead:
            self._add_dead_letters(batch.dead)
        linking = self.builder.settings.profile.linking
        save_legs = None
        if self._price_records is not None and linking is not None and outgoing:
            save_legs = self._price_records(linking, batch.records, outgoing)

        def save(db: sqlite3.Connection) -> None:
            if save_legs is not None:
                save_legs(db)
            self._save_waiting(db, batch)
            self.channels.save(db, batch.channel_rows, batch.now_ms)
            self.report_waits.save(db)
            also(db, outgoing)

        spool, position = progress or (b"", None)
        self._outbox.put(batch.entries, outgoing, spool=spool, position=position, also=save)
        if batch.waiting is not None:
            self._waiting.count = batch.waiting
        self._update_counters(batch)
        return outgoing

    def build_emergency_calls(self, documents: Sequence[Frame], now_ms: int) -> list[bytes]:
        """Build the records of emergency calls before it is their turn, and return the ids of their transactions.

        The documents stay in their spool, and are recognized as built when it is their turn. Calls that cannot be built
        yet wait until then. If this raises StoreError, nothing was changed.
        """
        batch = BuiltBatch(now_ms)
        # An emergency call does not wait for quality reports.
        builder = self.builder.without_report_waits()
        made = zip(builder.build_all(documents, batch.now_ms), documents, strict=True)
        ready = {
            outcome.entry.record_key: CandidateRecord(outcome, (frame,))
            for outcome, frame in made
            if isinstance(outcome, BuiltRecord) and is_urgent_record(outcome.data) and not outcome.refusal
        }
        known = self._vault.find(list(ready))
        self._select_new_records([candidate for key, candidate in ready.items() if key not in known], batch)
        if not batch.items:
            return []
        outgoing = self._signer.pack(batch.items, now_ms=batch.now_ms)
        self._outbox.put(batch.entries, outgoing)
        self._hurried.update(item.record_key for item in batch.items)
        self._update_counters(batch)
        return [transaction.tx_id for transaction in outgoing]

    def _update_counters(self, batch: BuiltBatch) -> None:
        self.counters.built += len(batch.items)
        self.counters.known += batch.known
        contradictions = [warning for warning in batch.warnings if warning != UNREAD_NUMBER]
        self.counters.warned += len(contradictions)
        if len(contradictions) < len(batch.warnings):
            if not self.counters.unread_numbers:
                hint = "Set region to the platform's country, e.g. GB. Otherwise these calls are hard to find and erase"
                self._log.warning("numbers in national form: no region is set", hint=hint)
            self.counters.unread_numbers += len(batch.warnings) - len(contradictions)
        for flag in batch.flags:
            self.counters.flagged[flag] += 1
        if contradictions:
            # This helps to set up a platform. In operation, the counter is sufficient.
            shown = list(dict.fromkeys(contradictions))[:WARNINGS_SHOWN_MAX]
            self._log.debug("records built without contradictory data", records=len(contradictions), why=shown)

    def _save_waiting(self, db: sqlite3.Connection, batch: BuiltBatch) -> None:
        """Write the changes to the waiting documents, inside the commit."""
        if batch.is_waiting_changed:
            # A row of Asterisk that goes on waiting is removed, and added again.
            gone = self._waiting.remove(db, batch.removed)
            added = self._waiting.add(db, batch.new, lambda known: batch.repeated_slips.append(known.slip))
            gone += self._waiting.finish(db, batch.finished, batch.now_ms + self._times.keep_ms)
            self._waiting.postpone(db, batch.postponed)
            batch.waiting = self._waiting.count + added - gone
            self._waiting.purge_finished(db, batch.now_ms)

    def _select_new_records(self, candidates: Sequence[CandidateRecord], batch: BuiltBatch) -> None:
        """Add to ``batch`` those candidates that the vault does not have yet, each once."""
        keys = [candidate.made.entry.record_key for candidate in candidates]
        keys += [candidate.made.onward.entry.record_key for candidate in candidates if candidate.made.onward]
        keys += [candidate.made.earlier.entry.record_key for candidate in candidates if candidate.made.earlier]
        keys += [key for candidate in candidates for key in candidate.made.keys_with_other_legs]
        rows = self._vault.find(keys)
        contents = {key: row.content for key, row in rows.items() if row.tx_id is not None}
        added: dict[bytes, Sequence[Frame | PendingDocument]] = {}
        rebuilt: list[CandidateRecord] = []
        attempts = AttemptConflicts(self.builder, self._vault)
        for candidate in candidates:
            made = _as_recorded(candidate.made, contents)
            documents = candidate.documents
            entry = made.entry
            first = documents[0]
            known = contents.get(entry.record_key)
            is_same = known is not None and known in {entry.content, b""}
            if known is not None and not is_same:
                outcome = attempts.resolve(entry.record_key, documents, added.get(entry.record_key), batch.now_ms)
                if isinstance(outcome, BuiltRecord):
                    rebuilt.append(CandidateRecord(outcome, documents))
                    continue
                is_same = outcome == SUPERSEDED or _is_repeat(documents)
            if known is None and made.refusal:
                batch.reject(documents, made.refusal)
                continue
            if known is None:
                contents[entry.record_key] = entry.content
                added[entry.record_key] = documents
                batch.add_record(made, first)
                if made.warning:
                    batch.warnings.append(made.warning)
                batch.flags += made.flags
                if batch.has_gap and _is_repeat(documents):
                    # Its first CDR was lost with the vault, so the router has delivered the call twice.
                    batch.repeated_slips.append(slip_of_call(documents))
            elif is_same or (
                isinstance(first, PendingDocument) and entry.lacks_party and not is_reduced(first.document)
            ):
                # The record exists with the same content, was erased, or supersedes this failed attempt. Or this
                # document lacks caller or callee, and the record was made from a corrected one that arrived meanwhile.
                batch.known += entry.record_key not in self._hurried
                self._hurried.discard(entry.record_key)
                batch.unrecorded[id(first)] = SideFate.KNOWN
                batch.repeated_slips += [document.slip for document in documents]
            else:
                batch.reject(documents, LATE_LOG if first.kind == DocumentKind.CMCD else OTHER_CONTENT)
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
                batch.add_record(onward, first)
                batch.unrecorded.pop(id(first), None)
            batch.finished += [part.number for part in documents if isinstance(part, PendingDocument)]
        if rebuilt:
            self._select_new_records(rebuilt, batch)


def _as_recorded(made: BuiltRecord, contents: Mapping[bytes, bytes]) -> BuiltRecord:
    """Return a row's record as release 1.9 built it, if that is the one in the vault. contents: by record key."""
    if earlier_key := next((key for key in made.keys_with_other_legs if contents.get(key) == made.entry.content), None):
        return replace_fields(made, entry=replace_fields(made.entry, record_key=earlier_key), onward=None)
    is_recorded = contents.get(made.entry.record_key) == made.entry.content
    return made.earlier if made.earlier and not is_recorded and made.earlier.entry.record_key in contents else made


def _is_repeat(documents: Sequence[Frame | PendingDocument]) -> bool:
    slip = slip_of_call(documents)
    return bool(slip) and decode_slip(slip).is_repeat


def _arrival_ms(document: Frame | PendingDocument) -> int:
    return document.taken_ms if isinstance(document, PendingDocument) else document.time_ms
