"""Skips the rows of watched exports and mapped files that were read before as other calls, e.g. in another time zone.

Source: docs/connect/import.md, "Import a file again".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import compress

from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS
from ledgerd.agent.intake.intake import validate_document
from ledgerd.agent.routing.router import Router
from ledgerd.carrier_service.rereading.imported_rows import ImportedRows, RowDigest
from ledgerd.cdr.platforms.base import Adapter, DocumentKind, FoundDocument
from ledgerd.cdr.platforms.mapping.adapter import export_adapter
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.runtime.clock import now_ms
from ledgerd.runtime.logs import get_log


class WatchedRows:
    """Stores the documents of all file watches, and shares its memory with the Import page."""

    def __init__(self, router: Router) -> None:
        self._router, self._checking, self._pruned_day = router, asyncio.Lock(), 0

    async def keep(
        self, adapter: Adapter, found: Sequence[FoundDocument], /, *, are_good: bool = False
    ) -> list[LedgerError | None]:
        """Store documents like ``Intake.keep``. A skipped row has no fault, like any other duplicate."""
        if adapter.kind != DocumentKind.MAPPED or not found:
            return await self._router.intake.keep(adapter, found, are_good=are_good)
        async with self._checking:
            validated, are_kept = await asyncio.to_thread(self._check, adapter, found)
        faults = iter(await self._router.intake.keep(adapter, list(compress(validated, are_kept)), are_good=True))
        if skipped := are_kept.count(False):
            get_log("agent").warning("rows skipped: already read with other settings", count=skipped)
        return [next(faults) if is_kept else None for is_kept in are_kept]

    def _check(self, adapter: Adapter, found: Sequence[FoundDocument]) -> tuple[list[FoundDocument], list[bool]]:
        """Return the validated documents and whether to store each, and remember those."""
        validated, time_ms = [validate_document(adapter, document) for document in found], now_ms()
        digests = [self._digest_of(adapter, document) for document in validated]
        stored, rows = ImportedRows(self._router.vault), list(filter(None, digests))
        reread = stored.find_reread(rows)
        # After a crash before the rows are in the spool, the same settings still store them.
        stored.save([row for row in rows if row not in reread], time_ms)
        if self._pruned_day != time_ms // DAY_MS:
            stored.prune(time_ms)
            self._pruned_day = time_ms // DAY_MS
        return validated, [digest not in reread for digest in digests]

    def _digest_of(self, adapter: Adapter, document: FoundDocument) -> RowDigest | None:
        """Return None for a row that bills nothing, or whose parties must leave no trace."""
        call = None if document.fault else document.source or self._router.sorter.parse(adapter.kind, document.document)
        if not isinstance(call, SourceCall) or not call.answer_ms:
            return None
        sensitive = self._router.intake.sensitive
        if sensitive.may_occur_in(document.document) and sensitive.is_sensitive(call):
            return None
        return RowDigest.of(call, is_export=adapter.name == export_adapter().name)
