"""Writes downloads with every call of a statement into the settlement folder, from where the node sends them.

A large one takes longer than any client or proxy waits for a response, so the node sends it while it grows. A file is
therefore only appended to. The node deletes it when the download ends, which also stops an unfinished one.
"""

import io
import os
import secrets
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from ledger.errors import ConfigError, StoreError
from ledger.storage.durable_files import disk_errors, is_present
from ledgerd.carrier.service.account_api.page_errors import NoSuchObject
from ledgerd.carrier.service.account_api.page_requests import WebPageResponse

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

KEEP_S: Final = 3_600
"""Time after which a file is deleted if the node has not done so."""
RUNNING_MAX: Final = 8


class _GrowingFile(io.FileIO):
    """A file that cannot be changed after the node may have sent it."""

    def seekable(self) -> bool:
        return False

    def write(self, data: ReadableBuffer) -> int:
        if not os.fstat(self.fileno()).st_nlink:
            raise StoreError("the download was cancelled")
        return super().write(data)


class ExportFiles:
    """Writes each file in a thread of its own. Any thread can use it. Methods raise the writer's error."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._tasks = dict[str, Future[None]]()
        """By the name of the file."""
        self._lock = threading.Lock()

    def start(self, write: Callable[[BinaryIO], None], wait_s: float) -> WebPageResponse:
        """Begin a file, and ``wait`` for it."""
        # A standby does not copy files with this suffix.
        path = self._folder / f"export-{secrets.token_hex(8)}.new"
        with self._lock, disk_errors(self._folder):
            self._remove_abandoned()
            if sum(not task.done() for task in self._tasks.values()) >= RUNNING_MAX:
                raise ConfigError("too many downloads are being prepared", hint="Retry when one has finished")
            file = io.BufferedWriter(_GrowingFile(path, "x"))
            self._tasks[path.name] = task = Future[None]()

        def run() -> None:
            try:
                with disk_errors(self._folder), file:
                    write(file)
            except BaseException as error:  # noqa: BLE001 - the request that waits for it reports it
                task.set_exception(error)
            else:
                task.set_result(None)

        threading.Thread(target=run, name="export", daemon=True).start()
        return self.wait(path.name, wait_s)

    def wait(self, name: str, wait_s: float) -> WebPageResponse:
        """Return the path of a complete file, or that of a growing one after ``wait_s``."""
        if (task := self._tasks.get(name)) is None:
            raise NoSuchObject("the download was interrupted", hint="Download the file again")
        path = self._folder / name
        if not wait([task], wait_s).done:
            return WebPageResponse(growing_export=str(path))
        if (error := task.exception()) is not None:
            path.unlink(missing_ok=True)
            raise error
        return WebPageResponse(export=str(path))

    def _remove_abandoned(self) -> None:
        for path in self._folder.glob("export-*.*"):
            with suppress(FileNotFoundError):
                if path.stat().st_mtime < time.time() - KEEP_S:
                    path.unlink()
        self._tasks = {name: task for name, task in self._tasks.items() if is_present(self._folder / name)}
