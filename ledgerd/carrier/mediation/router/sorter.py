"""Reads new, waiting and held documents as calls, and adds these to a step.

The documents of a call are joined here, because a quality report does not name a trunk. They are passed on
together, with the call and its route, and the chain's agent builds the record. All methods block.

Source: docs/operate/service.md, "Where a call goes".
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from functools import cached_property, lru_cache
from typing import Final

from ledger.codec import encode
from ledger.errors import LedgerError
from ledgerd.agent.building.call_assembly import (
    AssembledCall,
    JoinTimeouts,
    assemble_calls,
    document_role,
    make_joined_legs_wait,
)
from ledgerd.agent.building.channel_history import ChannelHistory, amended_frame
from ledgerd.agent.building.pending_documents import (
    DocumentRole,
    NewDocument,
    PendingDocument,
    PendingDocuments,
    expiry_time_ms,
)
from ledgerd.agent.building.report_waits import ReportWaits
from ledgerd.agent.dead_letters.queue import DeadLetter
from ledgerd.agent.spool.frames import Frame
from ledgerd.agent.spool.spool import SpoolBatch
from ledgerd.carrier.mediation.routed_calls.held_calls import DAMAGED, Documents, RoutedCall
from ledgerd.carrier.mediation.routed_calls.manifests import RowFate, RowSource
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.preparation import WorkerResult, decode_worker_result
from ledgerd.carrier.mediation.router.sorted_calls import SortedCalls, WholeCall
from ledgerd.cdr.platforms.base import TIME_MS_MAX, Adapter
from ledgerd.cdr.platforms.parsed_calls import Source, SourceCall, counts_only_from_trunk, decode_call, merge_key
from ledgerd.cdr.rows.export_ids import EXPORT_ID_FIELD, export_number
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.records.sensitive_calls import parse_stored

CALLS_DUE: Final = 1_000
"""The most calls whose parts are joined in one step."""
_EXPORT_MARK: Final = EXPORT_ID_FIELD.encode()
_row_source: Final = lru_cache(maxsize=64)(RowSource)


class CallSorter:
    """Adds the calls in new, waiting and held documents to ``SortedCalls``."""

    def __init__(self, adapters: Mapping[int, Adapter], parts: PendingDocuments, times: JoinTimeouts) -> None:
        self._adapters = adapters
        self._parts = parts
        self._times = times

    @cached_property
    def channels(self) -> ChannelHistory:
        """The recent rows of Asterisk."""
        return ChannelHistory(self._parts.vault)

    @cached_property
    def report_waits(self) -> ReportWaits:
        """What decides which calls wait for their quality reports."""
        return ReportWaits(self._parts, self._times, lambda frame: self._read_row(frame, None))

    def sort_new(self, batch: SpoolBatch, step: SortedCalls, trunks_version: bytes, final_ms: int) -> None:
        """Route the complete calls in a batch of the spool, and the calls whose parts have waited long enough.

        trunks_version: as in ``WorkPlan``, of the step's table. final_ms: the time of the latest final block.
        """
        frames = batch.frames
        # During a backlog, reports that arrived in time may still be in the spool.
        due_ms = min(step.now_ms, frames[0].time_ms) if frames else step.now_ms
        self._sort_joined(due_ms, expiry_time_ms(due_ms, final_ms), step)
        for damage in batch.damages:
            reason = f"{damage.error.sentence()}: {damage.records} records"
            step.dead.append(DeadLetter(damage.data, 0, "spool", reason))
            step.damaged_rows += damage.records

        results = [decode_worker_result(frame.prepared, trunks_version) if frame.prepared else None for frame in frames]
        step.rows += self._sort_rows(frames, results, step)

    def _sort_rows(
        self, frames: Sequence[Frame], results: list[WorkerResult | None], step: SortedCalls, resumed_ms: int = 0
    ) -> list[tuple[RowSource, RoutedCall | RowFate]]:
        """Route documents or set them aside; return their fates. resumed_ms: as in ``ChannelHistory.count``."""
        sources = list(map(self._read_row, frames, results, strict=True))
        counted = self.channels.count(
            frames, sources.__getitem__, region=self._times.region, unsaved=step.channel_rows, resumed_ms=resumed_ms
        )
        step.channel_rows += counted.rows
        whole = dict[int, tuple[Frame, SourceCall]]()
        fates = dict[int, RoutedCall | RowFate]()
        for index, frame in enumerate(frames):
            if index in counted.waiting:
                step.new_parts.append(NewDocument.of_channel_row(frame, counted.waiting[index]))
                fates[index] = "incomplete"
                continue
            source = counted.changed.get(index, sources[index])
            if source is None:
                fates[index] = "repeated"
                continue
            if isinstance(source, SourceCall) and _is_from_stranger(source, step.table):
                fates[index] = "no_partner"
                continue
            kept = frame
            if index in counted.changed and isinstance(source, SourceCall):
                kept = amended_frame(frame, source)
                results[index] = None
            # A worker has results only for whole calls.
            if isinstance(source, SourceCall) and (results[index] is not None or not self._times.call_wait_ms(source)):
                whole[index] = kept, source
            else:
                fates[index] = self._set_aside(kept, source, step)

        calls = list[WholeCall]()
        postponed = self._postpone_awaited(whole, step)
        for index, (frame, call) in whole.items():
            if index in postponed:
                fates[index] = "incomplete"
            else:
                fates[index] = routed = RoutedCall([(frame.kind, frame.document)], frame.time_ms, call.end_ms)
                calls.append(WholeCall(routed, call, results[index]))
        step.add_new(calls)
        return [(_origin_of(frame, sources[index]), fates[index]) for index, frame in enumerate(frames)]

    def _postpone_awaited(self, whole: Mapping[int, tuple[Frame, SourceCall]], step: SortedCalls) -> Container[int]:
        """Keep the complete calls that have to be joined with other documents first; return their indexes."""
        waits = self.report_waits
        waits.note_recorded(frame for frame, _ in whole.values())
        waits.note_new(step.new_parts, step.now_ms)
        if not waits.may_postpone(step.new_parts, step.now_ms):
            return ()
        postponed = waits.postpone(whole, step.new_parts, step.now_ms)
        step.new_parts += postponed.values()
        return postponed

    def _read_row(self, frame: Frame, from_worker: WorkerResult | None) -> Source | str:
        reading = frame.reading if from_worker is None else from_worker.reading
        return decode_call(reading, frame.document) if reading else self.parse(frame.kind, frame.document)

    def _set_aside(self, frame: Frame, source: Source | str, step: SortedCalls) -> RowFate:
        """Reject a row that is unreadable, or keep one that waits for others of its call."""
        if isinstance(source, str):
            step.dead.append(DeadLetter(frame.document, frame.kind, "building", source))
            return "rejected"
        key = encode(list(merge_key(source)))
        due_ms = frame.time_ms + self._wait_ms(source)
        step.new_parts.append(
            NewDocument(key, document_role(source), frame.kind, frame.time_ms, due_ms, frame.document)
        )
        return "incomplete"

    def sort_held(self, calls: Iterable[RoutedCall], step: SortedCalls) -> None:
        """Route held calls again. One that can no longer be read becomes a dead letter."""
        readable = list[WholeCall]()
        for routed in calls:
            joined = self._assemble(routed.documents)
            if isinstance(joined, str):
                step.reject_call(routed, joined)
            else:
                routed.bare = joined.bare
                readable.append(WholeCall(routed, joined.call))
        step.add_held(readable)

    def _sort_joined(self, due_ms: int, expiry_ms: int, step: SortedCalls) -> None:
        due = self._parts.due_calls(due_ms, CALLS_DUE, keep_ms=self._times.keep_ms, expiry_ms=expiry_ms)
        step.has_more_due = len(due) >= CALLS_DUE
        joined = list[WholeCall]()
        times = self.report_waits.times(step.now_ms)
        for parts in due:
            if rows := self._parts.channel_rows_in(parts):
                step.removed_parts += [part.number for part in parts]
                # Their fates were counted when they arrived.
                self._sort_rows(rows, [None] * len(rows), step, due_ms)
                continue
            sources = []
            for part in parts:
                source = self.parse(part.kind, part.document)
                if isinstance(source, str):
                    step.reject_part(part, source)
                else:
                    sources.append((part, source))
            assembled = assemble_calls(sources, times=times, now_ms=due_ms, expiry_ms=expiry_ms)
            make_joined_legs_wait(assembled)
            self.report_waits.note_assembled(assembled.calls, step.now_ms)
            for part, reason in assembled.dead:
                step.reject_part(part, reason)
            step.postponed_parts += assembled.postponed
            joined += map(_whole_call_of, assembled.calls)
        step.add_new(joined)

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
        # No further document will come, so nothing is waited for.
        calls = assemble_calls(sources, times=JoinTimeouts(), now_ms=TIME_MS_MAX).calls
        if calls:
            return calls[0]
        if len(sources) == 1 and isinstance(source, SourceCall):
            return AssembledCall(source, source, [])
        return "a held call can no longer be rebuilt from its CDRs"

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


def _is_from_stranger(call: SourceCall, table: RoutingTable) -> bool:
    """Return whether a rejected call is from no known trunk. Holding it would list each scanner as a new trunk."""
    return counts_only_from_trunk(call) and not table.references.match(CallSides.of_call(call)).trunks


def _whole_call_of(assembled: AssembledCall) -> WholeCall:
    call, bare, parts = assembled
    routed = RoutedCall(
        documents=[(part.kind, part.document) for part in parts],
        taken_ms=parts[0].taken_ms,
        end_ms=call.end_ms,
        bare=bare,
        parts=[part.number for part in parts],
    )
    return WholeCall(routed, call)


def _origin_of(frame: Frame, source: Source | str) -> RowSource:
    if _EXPORT_MARK not in frame.document:
        return _row_source(frame.kind, 0)
    text = source.raw if isinstance(source, SourceCall) else frame.document.decode("utf-8", "replace")
    return _row_source(frame.kind, export_number(text) or 0)
