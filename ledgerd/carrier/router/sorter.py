"""Reads documents as calls, and sorts the calls by the chains that they go to.

The documents of a call are joined here, because a quality report does not name a trunk. They are passed on
together, with the call and its route, and the chain's agent builds the record. All methods block.

Source: docs/operate/service.md, "Where a call goes".
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

import msgspec

from ledger.codec import encode
from ledger.errors import LedgerError
from ledgerd.carrier.duplicates.repeats import RepeatFinder
from ledgerd.carrier.duplicates.same_call import Doubt
from ledgerd.carrier.routed_calls.examination import ReadCall, Verdict, judge_calls
from ledgerd.carrier.routed_calls.fingerprint import Fingerprint
from ledgerd.carrier.routed_calls.held_calls import DAMAGED, Documents, RoutedCall
from ledgerd.carrier.routed_calls.manifests import RowCount, RowFate, RowSource, count_rows
from ledgerd.carrier.routed_calls.open_sides import NUMBER_FORMAT
from ledgerd.carrier.routed_calls.quotes import PriceCalls
from ledgerd.carrier.routed_calls.table import Delivery, RoutingTable
from ledgerd.carrier.router.preparation import Preparer, WorkerResult, decode_worker_result
from ledgerd.intake.agent.building.call_assembly import AssembledCall, JoinTimeouts, assemble_calls, document_role
from ledgerd.intake.agent.building.pending_documents import DocumentRole, NewDocument, PendingDocument, PendingDocuments
from ledgerd.intake.agent.building.routed_sides import BatchReceipt
from ledgerd.intake.agent.dead_letters.queue import DeadLetter
from ledgerd.intake.agent.spool.frames import Frame
from ledgerd.intake.agent.spool.spool import Batch
from ledgerd.intake.cdr.call_routes import CallRoute, talk_seconds
from ledgerd.intake.cdr.platforms.base import TIME_MS_MAX, Adapter
from ledgerd.intake.cdr.platforms.parsed_calls import Source, SourceCall, decode_call, merge_key
from ledgerd.intake.cdr.rows.export_ids import EXPORT_ID_FIELD, export_number
from ledgerd.intake.cdr.sensitive_calls import parse_stored
from ledgerd.intake.cdr.trunks.assigned import Trunk, trunks_of_call
from ledgerd.intake.cdr.trunks.call_numbers import NumberReader

CALLS_DUE: Final = 1_000
"""The most calls whose parts are joined in one step."""
_EXPORT_MARK: Final = EXPORT_ID_FIELD.encode()
_row_source: Final = lru_cache(maxsize=64)(RowSource)
_AS_PREPARED: Final = Verdict({}, [])
"""For a call without an open side, whose numbers are already in its routing slips."""


class NewCall(msgspec.Struct, gc=False):
    """A whole call that has just been read or joined."""

    routed: RoutedCall
    call: SourceCall
    from_worker: WorkerResult | None = None
    """Set if a worker with the same trunks has prepared it."""


@dataclass(slots=True)
class SortedCalls:
    """The results of one step, which are committed together after the chains have the calls."""

    table: RoutingTable
    now_ms: int
    numbers: NumberReader
    preparer: Preparer
    repeats: RepeatFinder
    calls: list[RoutedCall] = field(default_factory=list)
    deliveries: dict[str, list[tuple[RoutedCall, Delivery]]] = field(default_factory=dict)
    """For each chain, the calls to send to it."""
    trunks: list[Trunk] = field(default_factory=list)
    """Those of each new call."""
    routes: set[CallRoute] = field(default_factory=set)
    ambiguous: int = 0
    examined_by_workers: int = 0
    dead: list[DeadLetter] = field(default_factory=list)
    parts: list[NewDocument] = field(default_factory=list)
    """New documents that wait for others of their call."""
    finished: list[int] = field(default_factory=list)
    removed: list[int] = field(default_factory=list)
    postponed: list[tuple[int, int]] = field(default_factory=list)
    has_more_due: bool = False
    """Whether more calls may be ready to be joined than one step takes."""
    is_partly_delivered: bool = False
    """Whether a chain took some of its calls, and refused the rest."""
    receipt: BatchReceipt | None = None
    """From the carrier's chain, once it has its calls."""
    rows: list[tuple[RowSource, RoutedCall | RowFate]] = field(default_factory=list)
    """Each row that was read from the spool, with its call or else its fate."""
    damaged_rows: int = 0
    _read: list[tuple[RoutedCall, ReadCall]] = field(default_factory=list)
    _fingerprints: list[Fingerprint] = field(default_factory=list)

    @property
    def changes_parts(self) -> bool:
        """Whether documents that wait for others of their call are added, changed or removed."""
        return bool(self.parts or self.finished or self.removed or self.postponed)

    def count_rows(self) -> list[RowCount]:
        """Return the fates of the rows, once the calls are delivered or held."""
        carrier = self.table.carrier
        fates = ((source, row if isinstance(row, str) else row.row_fate(carrier)) for source, row in self.rows)
        return count_rows(fates, self.damaged_rows)

    def add_new(self, calls: Sequence[NewCall]) -> None:
        """Find the routes of new calls. ``finish`` acts on them."""
        evidence = self.numbers.evidence
        prepared_here = self.preparer.prepare([new.call for new in calls if new.from_worker is None])
        for new in calls:
            prepared = (
                next(prepared_here) if new.from_worker is None else self.preparer.adopt(new.call, new.from_worker)
            )
            if not prepared.examination.agrees_with(evidence):
                # The calls before it have changed what is known of its trunk's number format.
                (prepared,) = self.preparer.prepare([new.call])
            elif new.from_worker is not None:
                self.examined_by_workers += 1
            for trunk, number_format in prepared.examination.shown_formats:
                evidence.add(trunk, number_format)
            read = prepared.read
            new.routed.prepared = prepared.sides
            self.trunks += read.trunks
            self.ambiguous += read.route.matched.is_ambiguous
            self.routes.update(read.route.routes)
            self._read.append((new.routed, read))
            self._fingerprints.append(prepared.fingerprint)

    def add_held(self, calls: Sequence[NewCall]) -> None:
        """Find the present routes of held calls. ``finish`` acts on them."""
        reads = []
        for held in calls:
            trunks = trunks_of_call(held.call)
            route = self.table.route(held.call, trunks, self.now_ms, held.routed.sent, held.routed.routes)
            self.routes.update(route.routes)
            reads.append(ReadCall.of(held.call, route, self.numbers, trunks))
        self._read += zip([held.routed for held in calls], reads, strict=True)
        self._fingerprints += self.preparer.fingerprints_of(reads)

    def finish(self, price_calls: PriceCalls) -> None:
        """Decide which of the added calls to deliver, and which to hold."""
        indexes = self.repeats.look_up(self._read, self._fingerprints)
        undecided = {
            index: read
            for index, (routed, read) in enumerate(self._read)
            if not routed.prepared or (read.route.unknown_side and talk_seconds(read.call))
        }
        verdicts = dict(
            zip(undecided, judge_calls([*undecided.values()], price_calls, self.table, self.now_ms), strict=True)
        )
        for index in indexes:
            routed, read = self._read[index]
            route = self.repeats.route_of(index)
            if isinstance(route, Doubt):
                self.reject_call(routed, route.reason())
                continue
            self.finished += routed.parts
            if route is None:
                deliveries = self._act_on(routed, read, verdicts.get(index, _AS_PREPARED))
            else:
                repeat, routed.prepared = read._replace(route=route), ()
                deliveries = self._act_on(routed, repeat, *judge_calls([repeat], price_calls, self.table, self.now_ms))
            self.repeats.note(index, deliveries)

    def _act_on(self, routed: RoutedCall, read: ReadCall, verdict: Verdict) -> tuple[Delivery, ...]:
        """Add a call to the results; return its deliveries."""
        call, route = read.call, read.route
        if verdict.open_sides:
            # A number matters once the partner's account can take the call.
            due = {partner for delivery in route.deliveries for partner in delivery.partners} - routed.repeated_for
            routed.open_sides = [
                side for side in verdict.open_sides if side.problem != NUMBER_FORMAT or side.partner in due
            ]
            route = route.held_for({side.partner for side in routed.open_sides if side.problem == NUMBER_FORMAT})
        is_unchanged = route.is_open and not route.deliveries and route.waits_for == routed.waits_for
        may_have_open_side = routed.seconds and route.routes
        if (
            routed.number
            and is_unchanged
            and routed.setup_ms
            and route.routes == routed.routes
            and not may_have_open_side
        ):
            return ()
        routed.describe(call, verdict.sides)
        routed.routes, routed.waits_for, routed.is_open = route.routes, route.waits_for, route.is_open
        self.calls.append(routed)
        for delivery in route.deliveries:
            if delivery.is_recorded:
                routed.mark_sent(delivery)
            else:
                self.deliveries.setdefault(delivery.chain, []).append((routed, delivery))
        return route.deliveries

    def reject_call(self, routed: RoutedCall, reason: str) -> None:
        """Make the documents of a new or held call dead letters."""
        self.dead += [DeadLetter(document, kind, "building", reason) for kind, document in routed.documents]
        self.removed += routed.parts
        routed.is_unreadable = True
        if routed.number:
            self.calls.append(routed)

    def reject(self, part: PendingDocument, reason: str) -> None:
        """Make a waiting document a dead letter."""
        self.dead.append(DeadLetter(part.document, part.kind, "building", reason))
        self.removed.append(part.number)


class CallSorter:
    """Adds the calls in new, waiting and held documents to ``SortedCalls``."""

    def __init__(self, adapters: Mapping[int, Adapter], parts: PendingDocuments, times: JoinTimeouts) -> None:
        self._adapters = adapters
        self._parts = parts
        self._times = times

    def sort_new(self, batch: Batch, result: SortedCalls, trunks_version: bytes) -> None:
        """Route the complete calls in a batch of the spool, and the calls whose parts have waited long enough.

        trunks_version: as in ``WorkPlan``, of the table in ``result``.
        """
        # During a backlog, reports that arrived in time may still be in the spool.
        self._sort_joined(min(result.now_ms, batch.frames[0].time_ms) if batch.frames else result.now_ms, result)
        for damage in batch.damages:
            reason = f"{damage.error.sentence()}: {damage.records} records"
            result.dead.append(DeadLetter(damage.data, 0, "spool", reason))
            result.damaged_rows += damage.records
        frames, calls = batch.frames, list[NewCall]()
        results = [decode_worker_result(frame.prepared, trunks_version) if frame.prepared else None for frame in frames]
        sources = list(map(self._read_row, frames, results))
        fates = list[RoutedCall | RowFate]()
        for frame, source, prepared in zip(frames, sources, results, strict=True):
            if isinstance(source, SourceCall) and (prepared is not None or not self._times.call_wait_ms(source)):
                routed = RoutedCall([(frame.kind, frame.document)], frame.time_ms, source.end_ms)
                calls.append(NewCall(routed, source, prepared))
                fates.append(routed)
            else:
                fates.append(self._set_aside(frame, source, result))
        result.add_new(calls)
        result.rows += zip(map(_source_of, frames, sources), fates, strict=True)

    def _read_row(self, frame: Frame, prepared: WorkerResult | None) -> Source | str:
        reading = frame.reading if prepared is None else prepared.reading
        return decode_call(reading, frame.document) if reading else self.parse(frame.kind, frame.document)

    def _set_aside(self, frame: Frame, source: Source | str, result: SortedCalls) -> RowFate:
        """Reject a row that is unreadable, or keep one that waits for others of its call."""
        if isinstance(source, str):
            result.dead.append(DeadLetter(frame.document, frame.kind, "building", source))
            return "rejected"
        key, due_ms = encode(list(merge_key(source))), frame.time_ms + self._wait_ms(source)
        result.parts.append(NewDocument(key, document_role(source), frame.kind, frame.time_ms, due_ms, frame.document))
        return "incomplete"

    def sort_held(self, calls: Iterable[RoutedCall], result: SortedCalls) -> None:
        """Route held calls again. One that can no longer be read becomes a dead letter."""
        readable = list[NewCall]()
        for routed in calls:
            joined = self._assemble(routed.documents)
            if isinstance(joined, str):
                result.reject_call(routed, joined)
            else:
                routed.bare = joined.bare
                readable.append(NewCall(routed, joined.call))
        result.add_held(readable)

    def _sort_joined(self, due_ms: int, result: SortedCalls) -> None:
        due = self._parts.due_calls(due_ms, CALLS_DUE)
        result.has_more_due, joined = len(due) >= CALLS_DUE, list[NewCall]()
        for parts in due:
            sources = []
            for part in parts:
                source = self.parse(part.kind, part.document)
                if isinstance(source, str):
                    result.reject(part, source)
                else:
                    sources.append((part, source))
            assembled = assemble_calls(sources, times=self._times, now_ms=due_ms)
            for part, reason in assembled.dead:
                result.reject(part, reason)
            result.postponed += assembled.postponed
            for call, bare, own in assembled.calls:
                documents = [(part.kind, part.document) for part in own]
                numbers = [part.number for part in own]
                routed = RoutedCall(documents, own[0].taken_ms, call.end_ms, bare=bare, parts=numbers)
                joined.append(NewCall(routed, call))
        result.add_new(joined)

    def join(self, documents: Documents) -> SourceCall | str:
        """Return the call in the documents of a held call, or why there is none."""
        joined = self._assemble(documents)
        return joined if isinstance(joined, str) else joined.call

    def _assemble(self, documents: Documents) -> AssembledCall | str:
        sources: list[tuple[PendingDocument, Source]] = []
        for number, (kind, document) in enumerate(documents):
            source = self.parse(kind, document)
            if isinstance(source, str):
                return source
            if isinstance(source, SourceCall) and len(documents) == 1 and not source.group:
                return AssembledCall(source, source, [])
            sources.append((PendingDocument(number, b"", document_role(source), kind, 0, document), source))
        calls = assemble_calls(sources, times=JoinTimeouts(), now_ms=TIME_MS_MAX).calls
        if not calls and len(sources) == 1 and isinstance(source := sources[0][1], SourceCall):
            return AssembledCall(source, source, [])
        return calls[0] if calls else "a held call can no longer be rebuilt from its CDRs"

    def _wait_ms(self, source: Source) -> int:
        """Return how long a document waits before its call is examined."""
        if document_role(source) is DocumentRole.QUALITY:
            return self._times.keep_ms
        call = source if isinstance(source, SourceCall) else source.call
        return self._times.report_wait_ms(source.platform) if call is None else self._times.call_wait_ms(call)

    def parse(self, kind: int, document: bytes) -> Source | str:
        """Return a parsed document, or why it cannot be parsed."""
        adapter = self._adapters.get(kind)
        if adapter is None:
            return "a held call is damaged" if kind == DAMAGED else f"unknown CDR source type {kind}"
        try:
            return parse_stored(adapter, document)
        except LedgerError as error:
            return error.sentence()
        except (ArithmeticError, LookupError, TypeError, ValueError) as error:
            # An adapter's error must not affect the documents that follow.
            return f"internal error: {type(error).__name__} in adapter {adapter.name}"


def _source_of(frame: Frame, source: Source | str) -> RowSource:
    if _EXPORT_MARK not in frame.document:
        return _row_source(frame.kind, 0)
    text = source.raw if isinstance(source, SourceCall) else frame.document.decode("utf-8", "replace")
    return _row_source(frame.kind, export_number(text) or 0)
