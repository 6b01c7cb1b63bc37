"""Diverts the CDRs of a direct post to the agent, where they wait for a person's answer or for quality reports.

Source: docs/connect/agent.md, "Questions".
"""

import asyncio
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.emergency_priority import is_urgent_record
from ledgerd.agent.dead_letters.waiting_cdrs import Waiting
from ledgerd.agent.spool.frames import Frame
from ledgerd.agent.spool_service import SpoolService
from ledgerd.base.runtime.clock import now_ms
from ledgerd.cdr.platforms.base import DocumentKind, FoundDocument
from ledgerd.node.api.ingest.batch import Parsed
from ledgerd.node.api.record_submitter import IncomingRecord, Outcome, RecordStore, StoredRecordResult

AWAITS_REPORTS: Final = "the call waits for its quality reports"


class QuestionFilter:
    """Parses and stores the Kamailio CDRs of one request, with the standing answers of an agent or a router."""

    def __init__(
        self, agent: SpoolService, build: Callable[[Sequence[bytes]], Awaitable[list[Parsed]]], store: RecordStore
    ) -> None:
        self._intake = agent.intake
        self._adapter = agent.adapters.by_kind[DocumentKind.KAMAILIO]
        self._agent = agent
        self._build = build
        self._store = store

    async def parse(self, documents: Sequence[object]) -> list[Parsed]:
        """Return the record of each CDR, which is marked if it has to wait."""
        answered = list(map(self._with_answer, documents))
        records = await self._build([document for document, _ in answered])
        built = {index: record for index, record in enumerate(records) if isinstance(record, IncomingRecord)}
        awaiting = await self._awaiting_reports(
            {index: record for index, record in built.items() if not record.refusal}
        )
        for index, record in built.items():
            if reason := answered[index][1] or (AWAITS_REPORTS if index in awaiting else ""):
                records[index] = replace(record, waits_for=reason)
        return records

    async def _awaiting_reports(self, records: Mapping[int, IncomingRecord]) -> Container[int]:
        """Return the indexes of the calls whose reports may have arrived, or are expected."""
        agent = self._agent
        waits = agent.report_waits
        # This is asked before the waiting documents, because a report moves from the spool to them.
        is_expected = agent.has_unread_reports or waits.times(now_ms()).report_wait_ms(self._adapter.name) > 0
        if not (is_expected or agent.unjoined_document_count):
            return ()
        ordinary = {index: record for index, record in records.items() if not is_urgent_record(record.item)}
        if is_expected:
            return ordinary
        frames = {index: self._frame_of(record) for index, record in ordinary.items()}
        return await asyncio.to_thread(waits.with_waiting_reports, frames)

    def _frame_of(self, record: IncomingRecord) -> Frame:
        return Frame(0, 0, self._adapter.kind, record.cdr)

    async def store(self, incoming: Sequence[IncomingRecord]) -> list[Outcome]:
        """Store records durably, and the CDRs of those that wait; return the result of each, in order."""
        if waiting := [FoundDocument(record.cdr) for record in incoming if record.waits_for]:
            await self._intake.keep(self._adapter, waiting)
        others = [record for record in incoming if not record.waits_for]
        self._agent.report_waits.note_recorded(map(self._frame_of, others))
        stored = iter(await self._store.store(others) if others else ())
        return [
            StoredRecordResult(record.record_key, b"", 0, is_new=True, warnings=(record.waits_for,), is_waiting=True)
            if record.waits_for
            else next(stored)
            for record in incoming
        ]

    def _with_answer(self, document: object) -> tuple[bytes, str]:
        """Return a CDR with the answer that it needs, and what it waits for if there is none yet."""
        try:
            text = msgspec.json.encode(document)
        except UnicodeError, RecursionError:
            # The builder refuses an empty document as invalid JSON.
            return b"", ""
        one = self._intake.with_answer(self._adapter, FoundDocument(text))
        return (text, one.fault.sentence()) if isinstance(one.fault, Waiting) else (one.document, "")
