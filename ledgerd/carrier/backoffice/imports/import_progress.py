"""Notes how far an import has come, so that it can be resumed, listed and undone.

A resumed import reads its file from the beginning, and leaves out the batches that are already in the spool. A batch
that a crash kept from being noted is stored again, and its rows count as repeated.

Source: docs/connect/import.md, "If an import is interrupted".
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from hashlib import sha256
from itertools import chain, islice
from pathlib import Path
from typing import IO, Final

import msgspec
from msgspec.structs import replace

from ledger.errors import FieldError, StoreDamaged
from ledger.storage.durable_files import is_present
from ledgerd.agent.sources.sensitive_documents import remove_sensitive_parties
from ledgerd.agent.sources.spooler import validate_document
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.backoffice.imports.checks.call_tags import tag_accounts, tag_charges
from ledgerd.carrier.backoffice.imports.checks.charge_comparison import ChargeCheck, list_notes
from ledgerd.carrier.backoffice.imports.import_messages import Batch, ImportJob, ImportReport, ReadDocument
from ledgerd.carrier.backoffice.imports.rereading.imported_rows import skipped_as_reread
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.sources.file_log import DIGEST_BYTES, ImportRun, SkippedRows, SourceFile
from ledgerd.carrier.mediation.sources.kept_files import kept_directory, read_kept, write_kept
from ledgerd.carrier.mediation.sources.source_counts import source_name
from ledgerd.carrier.mediation.sources.source_log import source_in
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.uploads.job_process import Progress
from ledgerd.cdr.files.file_summary import RecordNumbers
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.cdr.platforms.mapping.export_rows import EXPORT
from ledgerd.cdr.platforms.parsed_calls import SourceCall, decode_call
from ledgerd.cdr.rows.export_ids import FILE_BITS

PART_BYTES: Final = 1 << 20

StoreBatch = Callable[[Batch, int], Awaitable[None]]
"""Stores a batch of the file with a number in the spool."""


def format_file_id(number: int) -> str:
    """Return the ID by which users know a file."""
    return f"{number:012x}"


def is_same_file(file: SourceFile, run: ImportRun) -> bool:
    """Return whether an import reads a file. The number of any file ends with the beginning of its digest."""
    return run.file == file.number or file.number % (1 << FILE_BITS) == _number_by_digest(run)


def _number_by_digest(run: ImportRun) -> int:
    return int.from_bytes(run.digest[: FILE_BITS // 8]) or 1


class ImportProgress:
    """One import. Methods raise StoreError.

    Attributes:
        path: the encrypted copy of its file. The job is its first part.
        folder_prefix: of the temporary directories in which it is read.
        charges: the comparison with the switch's own, once the file has been read.
        numbers: those of its records, if it has any.
    """

    def __init__(self, service: CarrierService, run: ImportRun, *, is_resumed: bool = False) -> None:
        self._service = service
        self.run = run
        self._is_resumed = is_resumed
        self.path = kept_directory(service.carrier.spool) / run.id
        self.folder_prefix = f"ledgerd-import-{run.id}-"
        self._skipped = list[SkippedRows]()
        self._skipped_rows = 0
        self.charges: ChargeCheck | None = None
        self.numbers: RecordNumbers | None = None

    async def begin(self, job: ImportJob, content: IO[bytes]) -> None:
        """Keep the file, and then note the import. Raises FieldError if the file is being undone."""
        await asyncio.to_thread(self._keep, job, content)
        try:
            await self._service.read_router(self._note_beginning)
        except Exception:
            self.path.unlink(missing_ok=True)
            raise

    def _keep(self, job: ImportJob, content: IO[bytes]) -> None:
        digest = sha256()

        def parts() -> Iterator[bytes]:
            content.seek(0)
            while part := content.read(PART_BYTES):
                digest.update(part)
                self.run.size += len(part)
                yield part

        write_kept(self.path, self._service.router.vault, chain([msgspec.json.encode(job)], parts()))
        self.run.digest = digest.digest()[:DIGEST_BYTES]

    def _note_beginning(self, router: Router) -> None:
        if any(
            file.is_undoing and is_same_file(file, self.run) for file in router.store.sources.files.files().values()
        ):
            raise FieldError("an import of this file is still being undone", hint="Retry when that has finished")
        router.store.sources.files.save(self.run)

    def read_job(self) -> ImportJob:
        """Return the job as it began. Blocks; also raises OSError."""
        try:
            return msgspec.json.decode(next(read_kept(self.path, self._service.router.vault)), type=ImportJob)
        except msgspec.DecodeError:
            raise StoreDamaged("the import was begun by another release") from None

    def copy_to(self, path: Path) -> None:
        """Write the file for a reader that starts at its beginning. Blocks; also raises OSError."""
        self._skipped = []
        self._skipped_rows = 0
        with path.open("wb") as copy:
            copy.writelines(islice(read_kept(self.path, self._service.router.vault), 1, None))

    async def store(self, read: Batch, kept: Batch, store: StoreBatch, shown: Progress | None) -> None:
        """Store what is kept of a batch that was read, unless that was done before an interruption."""
        if not read.documents:
            return
        service = self._service
        run = self.run
        if not run.file:
            await service.read_router(lambda router: self._note_file(router, read))
        if len(kept.documents) < len(read.documents):
            self._count_skipped(set(read.documents).difference(kept.documents))
            self._skipped_rows += len(read.documents) - len(kept.documents)
        data = b"\n".join(document.data for document in kept.documents)
        name = service.router.vault.content_hash(sha256(data).digest())[:DIGEST_BYTES]
        if kept.documents and name not in run.batches:
            await service.read_router(lambda router: self._note_unmarked(router, kept))
            await store(kept, run.file)
            run.batches = [*run.batches, name]
            run.percent = (shown and shown.percent) or 0
            await service.read_router(lambda router: router.store.sources.files.save(run))
        service.router.store.sources.files.delays.pop(run.id, None)

    def _note_file(self, router: Router, batch: Batch) -> None:
        readable = next((document for document in batch.documents if not document.fault), batch.documents[0])
        source = source_in(batch.kind, readable.data)
        run = replace(self.run, file=source.export or _number_by_digest(self.run))
        router.store.sources.files.save(run, self._describe_file(router, run.file, source_name(source)))
        self.run.file = run.file

    def _describe_file(self, router: Router, number: int, source: str) -> SourceFile:
        earlier = router.store.sources.files.files().get(number) or SourceFile(
            number=number, source=source, changed_ms=0
        )
        undo = earlier.undo if earlier.is_undoing else None
        return replace(
            earlier, undo=undo, changed_ms=now_ms(), name=self.run.name, size=self.run.size, digest=self.run.digest
        )

    def _count_skipped(self, documents: Iterable[ReadDocument]) -> None:
        calls = (decode_call(document.reading, document.data) for document in documents if document.reading)
        self._skipped += skipped_as_reread(self.run.file, "", [call for call in calls if isinstance(call, SourceCall)])

    def _note_unmarked(self, router: Router, batch: Batch) -> None:
        """Remember the documents that will not name the file, in the form in which the spool gets them."""
        adapter = router.adapters.by_kind[batch.kind]
        sensitive = router.intake.sensitive
        unmarked = []
        is_export = bool(self.run.file >> FILE_BITS)
        for document in batch.documents:
            data = document.data
            if not document.fault and sensitive.may_occur_in(data):
                found = validate_document(adapter, FoundDocument(data))
                data = remove_sensitive_parties(sensitive, adapter, found).document
            is_marked = is_export and not document.fault and data == document.data
            if not (is_marked or source_in(batch.kind, data).export):
                unmarked.append((data, not document.fault))
        router.store.sources.unmarked.add(self.run.file, batch.kind, unmarked, now_ms())

    async def finish(self, report: ImportReport) -> None:
        """Note how the import has ended, and delete its file."""
        if report.is_imported:
            await self._service.read_router(lambda router: self._note_end(router, report))
        elif self.run.batches or self._is_resumed:
            await self.give_up(report.refusal or "The file has questions that are not answered.")
        else:
            await self._service.read_router(lambda router: router.store.sources.files.save(ended=[self.run.id]))
        self.path.unlink(missing_ok=True)

    def _note_end(self, router: Router, report: ImportReport) -> None:
        log = router.store.sources.files
        run = self.run
        file = self._describe_file(router, run.file or _number_by_digest(run), report.platform or EXPORT)
        file.is_complete = True
        file.unreadable = sum(report.unreadable.values())
        file.skipped = self._skipped_rows + report.too_old + report.too_new + report.excluded
        skipped = list(self._skipped)
        if (old := report.too_old_answered).calls:
            skipped.append(
                SkippedRows(
                    file=file.number,
                    reason="too_old",
                    source="",
                    from_ms=0,
                    until_ms=report.too_old_until_ms,
                    calls=old.calls,
                    seconds=old.seconds,
                )
            )
        stopped = [
            each.id for each in log.runs() if each.digest == run.digest and not is_present(self.path.parent / each.id)
        ]
        waiting = tag_charges(self._service.carrier, self.charges.waiting if self.charges else [])
        accounts = tag_accounts(self._service.carrier, self.charges)
        with router.vault.transaction() as db:
            log.write(db, file, ended=[run.id, *stopped])
            log.forget_skipped(db, file.number)
            log.add_skipped(db, skipped)
            router.store.sources.doubts.forget(db, file.number)
            router.store.sources.doubts.add(db, file.number, file.source, report.doubts, accounts)
            if not report.source.is_talk_time_assumed:
                router.store.sources.doubts.settle_talk_time(db, file.source, report.doubts, calls=report.calls)
            router.store.sources.charges.save(db, file.number, file.source, waiting)
            router.store.sources.numbers.save(db, file.number, file.source, self.numbers)
            notes = list_notes(self.charges, is_talk_time_assumed=report.source.is_talk_time_assumed)
            router.store.sources.notes.save(db, file.number, file.source, notes, read_ms=now_ms())
        # Only an import that confirms what the preview has shown returns a profile.
        if report.source.is_talk_time_assumed and report.source.profile:
            router.store.sources.doubts.accept(file.source, "talk_time")
        report.file_id = format_file_id(file.number)

    async def give_up(self, problem: str) -> None:
        """Note why the import cannot be resumed, and delete its file. It stays a task."""
        self.run.problem = problem
        await self._service.read_router(lambda router: router.store.sources.files.save(self.run))
        self.path.unlink(missing_ok=True)
