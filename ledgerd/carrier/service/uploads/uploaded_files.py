"""Keeps uploaded files while their users work with them, and runs one job at a time on each.

The files contain telephone numbers. They have no name on disk, so a crash leaves none behind.
"""

import asyncio
import secrets
import shutil
import tempfile
from collections.abc import AsyncIterable, Awaitable, Callable
from pathlib import Path
from typing import Any, Final

import msgspec

from ledger.errors import FieldError, LedgerError
from ledger.storage.durable_files import store_error_of
from ledgerd.base.http.errors import NotFound, Overloaded, TooLarge
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.service.uploads.job_process import Progress
from ledgerd.file_checks.web.open_checks import RUNNING_MAX
from ledgerd.file_checks.web.wording import as_sentence, page_text

FILE_BYTES_MAX: Final = 2 << 30
FILES_MAX: Final = 16
IDLE_S: Final = 900.0
"""A file is deleted this long after its last job."""
SPACE_FACTOR: Final = 4
"""A job needs this many times the size of its file, for copies and tables."""


class UploadState(msgspec.Struct, kw_only=True):
    """An uploaded file, and its latest job."""

    id: str
    progress: Progress | None = None
    """Null unless a job is running."""
    result: dict[str, Any] | None = None
    """What the job has returned."""
    error: str = ""
    """Why the job has failed."""


class UploadedFile:
    """A file that only the user who uploaded it can use."""

    def __init__(self, name: str, owner: str) -> None:
        self.name = name
        self.owner = owner
        self.state = UploadState(id=secrets.token_hex(16))
        self.content = tempfile.TemporaryFile()  # noqa: SIM115 - closed by ``UploadedFiles.delete``
        self.job: asyncio.Task[None] | None = None
        self.expiry: asyncio.TimerHandle | None = None

    def copy_to(self, path: Path) -> None:
        """Write the file for a job. Blocks; raises OSError."""
        self.content.seek(0)
        with path.open("wb") as copy:
            shutil.copyfileobj(self.content, copy)

    def show(self, progress: Progress) -> None:
        """Note what the job is doing. Any thread may call it."""
        self.state.progress = progress


class UploadedFiles:
    """The uploaded files of a service.

    Attributes:
        running: limits the jobs that run at a time.
    """

    def __init__(self) -> None:
        self.running = asyncio.Semaphore(RUNNING_MAX)
        self._files: dict[str, UploadedFile] = {}

    async def add(self, name: str, owner: str, size: int, chunks: AsyncIterable[bytes]) -> UploadedFile:
        """Store a file of ``size`` bytes. Raises LedgerError."""
        if size > FILE_BYTES_MAX:
            raise TooLarge(f"the file is larger than {FILE_BYTES_MAX >> 30} GiB", hint="Compress or split it")
        if size * SPACE_FACTOR > shutil.disk_usage(tempfile.gettempdir()).free:
            raise TooLarge("the server does not have enough temporary disk space for this file", hint="Split it")
        if len(self._files) >= FILES_MAX:
            idle = next((file for file in self._files.values() if file.state.progress is None), None)
            if idle is None:
                raise Overloaded(f"{FILES_MAX} files are already being processed", hint="Retry in a few minutes")
            self.delete(idle)
        file = UploadedFile(name, owner)
        file.show(Progress("Uploading"))
        self._files[file.state.id] = file
        try:
            async for chunk in chunks:
                self.find(file.state.id, owner).content.write(chunk)
        except BaseException as error:
            self.delete(file)
            if isinstance(error, OSError) and not isinstance(error, ConnectionError):
                raise store_error_of(error, Path(tempfile.gettempdir())) from None
            raise
        self._mark_idle(file)
        return file

    def find(self, upload_id: str, owner: str) -> UploadedFile:
        """Return a user's file. Raises NotFound."""
        file = self._files.get(upload_id)
        if file is None or file.owner != owner:
            raise NotFound("the uploaded file is no longer available", hint="Upload it again")
        return file

    def start(self, file: UploadedFile, job: Callable[[], Awaitable[msgspec.Struct]]) -> UploadState:
        """Start a job, which continues if its user leaves. Raises FieldError if one is running."""
        if file.state.progress is not None:
            raise FieldError("this file is still being processed", hint="Wait for the result")
        if file.expiry is not None:
            file.expiry.cancel()
        file.state = UploadState(id=file.state.id, progress=Progress("Waiting for other files"))
        file.job = asyncio.create_task(self._run(file, job))
        return file.state

    async def _run(self, file: UploadedFile, job: Callable[[], Awaitable[msgspec.Struct]]) -> None:
        try:
            async with self.running:
                file.show(Progress("Opening the file"))
                file.state.result = msgspec.to_builtins(await job())
        except LedgerError as error:
            file.state.error = f"{as_sentence(error.summary())} {page_text(error.hint_text)}".rstrip()
        except Exception as error:  # noqa: BLE001 - the page has to be told, whatever failed
            get_log("service").error("explorer request failed", exc_info=error)
            file.state.error = "The service failed; see its log for details."
        self._mark_idle(file)

    def _mark_idle(self, file: UploadedFile) -> None:
        file.state.progress = None
        file.expiry = asyncio.get_running_loop().call_later(IDLE_S, self.delete, file)

    def delete(self, file: UploadedFile) -> None:
        """Delete a file, and stop its job."""
        self._files.pop(file.state.id, None)
        for pending in (file.job, file.expiry):
            if pending is not None:
                pending.cancel()
        file.content.close()

    async def delete_all(self) -> None:
        """Delete all files, and wait until their jobs have stopped."""
        files = list(self._files.values())
        for file in files:
            self.delete(file)
        await asyncio.gather(*(file.job for file in files if file.job), return_exceptions=True)
