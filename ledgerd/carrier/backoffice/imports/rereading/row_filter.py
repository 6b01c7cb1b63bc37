"""Skips the rows that were read before as other calls, e.g. in another time zone.

Source: docs/connect/import.md, "Import a file again".
"""

import asyncio
from collections.abc import Mapping, Sequence

from ledgerd.agent.call_counts import DUPLICATE, RECEIVED, CountChanges
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.backoffice.imports.rejected_rows import OpenRejections
from ledgerd.carrier.backoffice.imports.rereading.imported_rows import ImportedRows, RowDigest, skipped_as_reread
from ledgerd.carrier.mediation.routed_calls.manifests import RowSource
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.sources.source_counts import source_name
from ledgerd.carrier.mediation.sources.source_log import source_in
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.rows.export_ids import export_number
from ledgerd.records.partners.call_routes import talk_seconds


class RereadRowFilter:
    """The intake's ``RowFilter``. It shares its memory with the Import page."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self._checking = asyncio.Lock()

    async def __call__(self, adapter: Adapter, rows: Sequence[FoundDocument]) -> list[bool]:
        """Return whether to store each row. The reconciliation counts the others as duplicates."""
        async with self._checking:
            are_kept = await asyncio.to_thread(self._check, adapter, rows)
        if skipped := are_kept.count(False):
            get_log("agent").warning("rows skipped: already read with other settings", count=skipped)
        return are_kept

    def _check(self, adapter: Adapter, rows: Sequence[FoundDocument]) -> list[bool]:
        time_ms = now_ms()
        calls = {index: call for index, row in enumerate(rows) if (call := self._billed_call(adapter, row))}
        digests = {index: RowDigest.of(call, adapter) for index, call in calls.items()}
        stored = ImportedRows(self._router.vault)
        self._settle_rejections(rows, digests, stored)
        if not digests:
            return [True] * len(rows)
        reread = stored.find_reread(list(digests.values()))
        # After a crash before the rows are in the spool, the same settings still store them.
        source = source_in(adapter.kind, rows[min(calls)].document)
        stored.save([digest for digest in digests.values() if digest not in reread], time_ms, source.export)
        if reread:
            self._count_skipped(source, [call for index, call in calls.items() if digests[index] in reread], time_ms)
        # Unanswered rows are not remembered, so each shares the fate of the next answered one, or else of the last.
        is_kept = digests[max(digests)] not in reread
        are_kept = []
        for index in reversed(range(len(rows))):
            is_kept = digests[index] not in reread if index in digests else is_kept
            read = rows[index].source
            follows = index in digests or (isinstance(read, SourceCall) and not read.answer_ms)
            are_kept.append(is_kept or not follows)
        return are_kept[::-1]

    def _settle_rejections(
        self, rows: Sequence[FoundDocument], digests: Mapping[int, RowDigest], stored: ImportedRows
    ) -> None:
        """Close the dead letters that these rows correct. After a crash, the watch reads its file again."""
        is_export = bool(rows) and export_number(rows[0].document.decode(errors="replace")) is not None
        if not (is_export and (rejections := OpenRejections(self._router.directory))):
            return
        known = stored.find_known(list(digests.values()))
        for index, row in enumerate(rows):
            if row.fault:
                rejections.note_rejected(row.document)
            elif isinstance(row.source, SourceCall):
                rejections.note_call(row.source, is_new=digests.get(index) not in known)
        rejections.settle()

    def _billed_call(self, adapter: Adapter, row: FoundDocument) -> SourceCall | None:
        """Return None for a row that bills nothing, or whose parties must leave no trace."""
        call = None if row.fault else row.source or self._router.sorter.parse(adapter.kind, row.document)
        if not isinstance(call, SourceCall) or not call.answer_ms:
            return None
        sensitive = self._router.intake.sensitive
        return None if sensitive.may_occur_in(row.document) and sensitive.is_sensitive(call) else call

    def _count_skipped(self, source: RowSource, calls: Sequence[SourceCall], time_ms: int) -> None:
        counts = CountChanges()
        for call in calls:
            for outcome in (RECEIVED, DUPLICATE):
                counts.add(outcome, call.setup_ms, talk_seconds(call))
        with self._router.vault.transaction() as db:
            counts.save(db, time_ms)
            self._router.store.sources.files.add_skipped(
                db, skipped_as_reread(source.export, source_name(source), calls)
            )
