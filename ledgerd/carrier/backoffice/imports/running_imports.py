"""Runs each import until it has finished, retrying after a failure and resuming after a restart.

An *import* reads an uploaded file of call records and stores them in batches. If it stopped half way unnoticed, the
other calls would never be billed. ``importing`` does the reading; this module decides when it runs.

Terms:

- An ``ImportJob`` has the settings with which the file is read. It is not ``UploadedFile.job``, which is the asyncio
  task that runs the import.
- A *run* (``ImportRun``) is the stored entry of an unfinished import. ``ImportProgress`` maintains it.
- The *kept file*, at ``ImportProgress.path``, is an encrypted copy of the settings and the upload. Unlike the upload,
  it survives a restart.

Life of an import:

1. ``begin`` writes the kept file, and then stores the run.
2. ``_complete`` reads the file, and starts again from its beginning after a failure. No call is recorded twice.
3. The import finishes, gives up after ``FAILURES_MAX`` failures, or is cancelled by an undo or an erasure of personal
   data. The kept file is then deleted.
4. If the service stops first, the kept file stays, and ``resume`` repeats step 2 at the next start.

Example. The disk fills up during an import. The page shows the problem and "Waiting to continue", and the import is
retried every ``RETRY_S`` seconds. Once there is space, it finishes without another upload.

Invariants: nothing is imported before step 1 is complete, and the import survives a crash once ``begin`` has returned.
A crash within step 1 leaves at most a kept file without a run, which ``resume`` deletes.

Tests: tests/integration/carrier/backoffice/imports/test_unread_calls.py.

Source: docs/connect/import.md, "If an import is interrupted".
"""

import asyncio
import secrets
import shutil
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from aiohttp import web

from ledger.errors import LedgerError, StoreDamaged, StoreError
from ledger.storage.durable_files import is_present, store_error_of
from ledgerd.base.http.errors import NotFound
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.backoffice.imports.import_messages import ImportJob, ImportReport
from ledgerd.carrier.backoffice.imports.import_progress import ImportProgress, is_same_file
from ledgerd.carrier.installation.activity import ACTOR, present_actor
from ledgerd.carrier.mediation.sources.file_log import ImportRun, SourceFile, without_numbers
from ledgerd.carrier.mediation.sources.kept_files import kept_directory
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.uploads.job_process import Progress
from ledgerd.carrier.service.uploads.uploaded_files import UploadedFile, UploadedFiles, UploadState
from ledgerd.file_checks.web.wording import as_sentence

RETRY_S: Final = 10.0
FAILURES_MAX: Final = 3
"""An import gives up after this many failures. Storage errors that may pass, such as a full disk, do not count."""

ReadFile = Callable[[CarrierService, UploadedFile, ImportJob, ImportProgress], Awaitable[ImportReport]]
"""Reads a file from its beginning, and stores its batches."""


def describe_failure(error: Exception) -> str:
    """Return why an import or an undo cannot continue, for a page."""
    failure = store_error_of(error, "") if isinstance(error, OSError) else error
    if isinstance(failure, LedgerError):
        return as_sentence(failure.what)
    return "The service failed; see its log for details."


class RunningImports:
    """The imports of a service. Each is the job of an upload, so that an erasure stops it."""

    def __init__(self, service: CarrierService, uploads: UploadedFiles, read_file: ReadFile) -> None:
        self._service = service
        self._uploads = uploads
        self._read_file = read_file
        self._running: dict[ImportProgress, UploadedFile] = {}
        self._is_stopping = False

    async def begin(self, file: UploadedFile, job: ImportJob) -> UploadState:
        """Start an import. On return, it outlasts a crash. Raises LedgerError."""
        run = ImportRun(
            id=secrets.token_hex(8),
            name=without_numbers(job.file),
            size=0,
            digest=b"",
            began_ms=now_ms(),
            actor=present_actor(),
        )
        progress = ImportProgress(self._service, run)

        async def complete() -> ImportReport:
            # ``keeping`` is assigned below, before this task first runs.
            await asyncio.shield(keeping)
            return await self._complete(file, progress, job)

        state = self._uploads.start(file, complete)
        # The file is kept by a separate task, because the upload's task may have to queue behind others. The shields
        # let it finish even if the request or the import is cancelled.
        keeping = asyncio.create_task(progress.begin(job, file.content))
        self._watch(file, progress)
        # If the import is cancelled meanwhile, the kept file appears after its clean-up, so clean up again.
        keeping.add_done_callback(lambda _: self._forget_if_ended(file, progress))
        try:
            await asyncio.shield(keeping)
        except ValueError:
            # Reading a closed file raises this: the upload was deleted before it had been copied.
            raise NotFound("the uploaded file is no longer available", hint="Upload it again") from None
        return state

    async def resume(self, _app: web.Application) -> None:
        """Start the imports that were interrupted, and delete the files that belong to none."""
        runs = await self._service.read_router(lambda router: router.store.sources.files.runs())
        for progress in await asyncio.to_thread(self._find_resumable, runs):
            # The upload is an empty placeholder that owns the task. The contents come from the kept file.
            file = await self._uploads.add(progress.run.name, progress.run.id, 0, _empty_content())
            self._uploads.start(file, partial(self._complete, file, progress, None))
            self._watch(file, progress)

    def _find_resumable(self, runs: list[ImportRun]) -> list[ImportProgress]:
        """Delete leftover files, and return the imports that have a kept file and have not given up. Blocks."""
        imports = [ImportProgress(self._service, run, is_resumed=True) for run in runs]
        for progress in imports:
            # A reader that was killed with the service has left the file unencrypted.
            for folder in Path(tempfile.gettempdir()).glob(f"{progress.folder_prefix}*"):
                shutil.rmtree(folder, ignore_errors=True)
        wanted = {progress.path for progress in imports if not progress.run.problem}
        for path in set(kept_directory(self._service.carrier.spool).glob("*")) - wanted:
            with suppress(OSError):
                path.unlink()
        return [progress for progress in imports if is_present(progress.path)]

    async def note_stopping(self, _app: web.Application) -> None:
        """Keep the files of the imports that are about to be cancelled."""
        self._is_stopping = True

    async def stop(self, file: SourceFile) -> None:
        """Stop the imports of a file for good, and wait for that."""
        uploads = [upload for progress, upload in self._running.items() if is_same_file(file, progress.run)]
        for upload in uploads:
            self._uploads.delete(upload)
        await asyncio.gather(*(upload.job for upload in uploads if upload.job), return_exceptions=True)

    def _watch(self, file: UploadedFile, progress: ImportProgress) -> None:
        """Register an import as running until its task ends."""
        assert file.job is not None
        self._running[progress] = file
        file.job.add_done_callback(lambda _: self._forget_if_ended(file, progress))

    def _forget_if_ended(self, file: UploadedFile, progress: ImportProgress) -> None:
        """Unregister an import that has ended. If it was cancelled, but not by a shutdown, delete its kept file."""
        if file.job is not None and file.job.done():
            self._running.pop(progress, None)
            if file.job.cancelled() and not self._is_stopping:
                progress.path.unlink(missing_ok=True)

    async def _complete(self, file: UploadedFile, progress: ImportProgress, job: ImportJob | None) -> ImportReport:
        """Read the file until that succeeds or the import gives up. ``job`` is None for a resumed import."""
        # The activity log names the user who began the import, even after a restart.
        ACTOR.set(progress.run.actor)
        failures = 0
        while True:
            try:
                if job is None:
                    job = await _read_job(progress)
                report = await self._read_file(self._service, file, job, progress)
                await progress.finish(report)
            except Exception as error:
                problem = describe_failure(error)
                is_bug = not isinstance(error, LedgerError | OSError)
                get_log("service").warning("import failed", error=problem, exc_info=is_bug)
                is_temporary = isinstance(error, StoreError | OSError) and not isinstance(error, StoreDamaged)
                if not is_temporary:
                    failures += 1
                if failures >= FAILURES_MAX or not is_present(progress.path):
                    await progress.give_up(problem)
                    raise
                self._service.router.store.sources.files.delays[progress.run.id] = problem
                file.show(Progress(f"{problem} Waiting to continue"))
                await asyncio.sleep(RETRY_S)
            else:
                return report


async def _read_job(progress: ImportProgress) -> ImportJob:
    return await asyncio.to_thread(progress.read_job)


async def _empty_content() -> AsyncIterator[bytes]:
    yield b""


IMPORTS: Final = web.AppKey("imports", RunningImports)
