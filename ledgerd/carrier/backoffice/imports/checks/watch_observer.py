"""Accounts for what the watches read: the names of their exports, their skipped rows, doubts and failed files.

Source: docs/connect/import.md, "Sources".
"""

from collections.abc import Sequence
from pathlib import Path

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.backoffice.imports.checks.call_tags import tag_accounts, tag_charges
from ledgerd.carrier.backoffice.imports.checks.charge_comparison import check_charges, list_notes
from ledgerd.carrier.backoffice.imports.checks.removed_files import note_moved_files
from ledgerd.carrier.backoffice.imports.checks.stated_charges import route_charges
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.routed_calls.manifests import RowCount, RowSource
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.sources.file_log import WatchedFile, without_numbers
from ledgerd.carrier.mediation.sources.source_counts import source_name
from ledgerd.carrier.service.partner_rates import ChainHost
from ledgerd.cdr.files.file_summary import FileSummary, MovedFile
from ledgerd.cdr.platforms.base import Adapter, DocumentKind


class WatchObserver:
    """The service's ``FileObserver``. Methods block, and raise StoreError."""

    def __init__(self, router: Router, accounts: ChainHost, carrier: Carrier, region: str) -> None:
        self._router = router
        self._accounts = accounts
        self._carrier = carrier
        self._region = region

    def note_read(self, adapter: Adapter, name: str, summary: FileSummary) -> None:
        """Account for a file whose documents are stored."""
        sources = self._router.store.sources
        number = summary.export
        doubts = summary.doubts
        mapping = adapter.name.partition("@")[0] if adapter.kind is DocumentKind.MAPPED else ""
        origin = RowSource(int(adapter.kind), number, mapping)
        source = source_name(origin)
        check = None
        if summary.stated is not None:
            check = check_charges(self._accounts, route_charges(summary.stated, self._router.table, self._region))
            doubts = [*doubts, *check.doubts]
        notes = list_notes(check, is_talk_time_assumed=summary.is_talk_time_assumed)
        waiting = tag_charges(self._carrier, check.waiting if check else [])
        accounts = tag_accounts(self._carrier, check)
        shown = without_numbers(name.encode(errors="replace").decode()) if number else ""
        if number and any(known.name != shown for known in sources.files.watched(number)):
            # The same content keeps its first name.
            sources.files.note_without_calls([name], now_ms(), is_empty=False)
        with self._router.vault.transaction() as db:
            sources.files.add_watched(db, WatchedFile(number, source, shown, summary.skipped, now_ms()))
            if summary.unreadable:
                # They became dead letters before the spool, so no manifest counts them.
                sources.counts.add_rows(db, [RowCount(origin, "rejected", summary.unreadable)], now_ms())
            if not summary.is_continued:
                sources.doubts.forget(db, number)
            sources.doubts.add(db, number, source, doubts, accounts)
            if number and not summary.is_talk_time_assumed:
                sources.doubts.settle_talk_time(db, source, doubts, calls=summary.calls)
            sources.charges.save(db, number, source, waiting)
            sources.numbers.save(db, number, source, summary.numbers, has_grown=summary.is_continued)
            sources.notes.save(db, number, source, notes, read_ms=now_ms())

    def note_empty(self, name: str) -> None:
        """Account for an export that has column names, but no calls."""
        self._router.store.sources.files.note_without_calls([name], now_ms(), is_empty=True)

    def note_moved(self, watch: str, directory: Path, files: Sequence[MovedFile]) -> None:
        """Account for files that have left a watched directory."""
        log = self._router.store.sources.files
        note_moved_files(log, watch, directory, files)
        # These have questions of their own, and are not missing from a sequence.
        unread = (file.name for file in files if file.failed_path or not file.size)
        log.note_without_calls(unread, now_ms(), is_empty=False)
