"""Stores archive files in a folder or in a remote store that fsspec supports.

A file appears under its name only when it is complete.

Source: docs/operate/archive.md, "Where files go".
"""

import os
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from queue import Empty, SimpleQueue
from secrets import token_hex
from typing import Any, Final

from ledger.errors import ConfigError, StoreDamaged, StoreError
from ledger.storage.durable_files import disk_errors, is_directory, is_present, is_regular_file, sync_directory
from ledgerd.audit.archive.archive_file import ArchiveReader, Seekable
from ledgerd.audit.archive.uploads import PARTIAL_SUFFIX, create_folder, upload

READ_BYTES: Final = 1 << 20
TIMEOUT_S: Final = 60.0
"""Time limit for an answer of a remote store. Without it, libraries of some stores might retry for half an hour."""
UPLOAD_BYTES_PER_S_MIN: Final = 100_000
"""Slowest rate at which an upload may proceed: its time limit is TIMEOUT_S, plus its size divided by this."""
RETRY_PAUSE_S: Final = 30.0
"""After a timeout, no request is sent to the store for this long."""
STALE_DRAFT_S: Final = 86_400
"""Age at which a draft (an incomplete file) is deleted: a crash must have left it behind."""


class ArchiveStorage(ABC):
    """A folder or remote store for archive files. Its methods raise StoreError."""

    name: str
    """The path or address, for messages."""

    @abstractmethod
    def exists(self, name: str) -> bool:
        """Return whether a file exists."""

    @abstractmethod
    def names(self) -> list[str]:
        """Return the names of all files, sorted. A remote store may not list files that were just written."""

    @abstractmethod
    def open_file(self, name: str) -> AbstractContextManager[Seekable]:
        """Open a file for reading in any order. Raises StoreError if it does not exist."""

    @abstractmethod
    def draft_path(self, name: str, work: Path) -> Path:
        """Return the local path at which to write a new file, before ``put`` stores it.

        work: a folder for temporary files.
        """

    @abstractmethod
    def _publish_draft(self, draft: Path, name: str) -> None:
        """Make the complete file ``draft`` available to readers under ``name``."""

    def put(self, draft: Path, name: str) -> None:
        """Store the local file ``draft`` under ``name``, then read it back to compare. Raises StoreError.

        An older file with this name is replaced, and the draft is deleted.
        """
        with draft.open("rb") as file:
            digest = sha256_of(file)
        self._publish_draft(draft, name)
        with self.open_file(name) as stored:
            if sha256_of(stored) != digest:
                raise StoreDamaged("the data read back differs from the data written", where=self.location_of(name))
        draft.unlink(missing_ok=True)

    def location_of(self, name: str) -> str:
        """Return the path or address of a file, for messages."""
        return f"{self.name.rstrip('/')}/{name}"

    @contextmanager
    def open_archive(self, name: str) -> Iterator[ArchiveReader]:
        """Open an archive file. Raises StoreError."""
        with self.open_file(name) as file:
            yield ArchiveReader(file, name=self.location_of(name))


class FolderStorage(ArchiveStorage):
    """A folder on this machine. It is created when the first file is stored."""

    def __init__(self, path: Path) -> None:
        self.name = str(path)
        self._path = path

    def exists(self, name: str) -> bool:
        """Return whether the folder has a file with this name."""
        with disk_errors(self._path):
            return is_regular_file(self._path / name)

    def names(self) -> list[str]:
        """Return the names of all complete files in the folder, sorted."""
        with disk_errors(self._path), suppress(FileNotFoundError):
            return sorted(path.name for path in self._path.iterdir() if path.suffix != PARTIAL_SUFFIX)
        return []

    @contextmanager
    def open_file(self, name: str) -> Iterator[Seekable]:
        """Open a file for reading in any order. Raises StoreError if it does not exist or cannot be read."""
        path = self._path / name
        # Also while it is read, the disk may fail, or a network folder may be unavailable.
        with disk_errors(path):
            try:
                file = path.open("rb")
            except FileNotFoundError:
                raise StoreError("archive file not found", where=str(path)) from None
            with file:
                yield file

    def draft_path(self, name: str, work: Path) -> Path:  # noqa: ARG002 - it is written where it stays
        """Return a path in the folder at which to write a new file. Each node that shares the folder gets its own path.

        Also deletes old drafts, which crashes have left behind.
        """
        with disk_errors(self._path):
            self._path.mkdir(parents=True, exist_ok=True)
            for path in self._path.glob(f"*{PARTIAL_SUFFIX}"):
                with suppress(FileNotFoundError):
                    if path.stat().st_mtime < time.time() - STALE_DRAFT_S:
                        path.unlink()
        return self._path / f"{name}.{token_hex(4)}{PARTIAL_SUFFIX}"

    def _publish_draft(self, draft: Path, name: str) -> None:
        with disk_errors(draft, names_file=True):
            with draft.open("rb") as file:
                os.fsync(file.fileno())
            # A crash before this leaves a draft; after it, the complete file is there.
            draft.replace(self._path / name)
            sync_directory(self._path)


class RemoteStorage(ArchiveStorage):
    """An object store or other remote file system that fsspec supports."""

    def __init__(self, target: str) -> None:
        """Use the remote store at the address ``target``, such as ``s3://bucket``.

        Raises ConfigError if the address is unknown, or fsspec or its driver for this kind of store is not installed.
        """
        self.name = target
        try:
            import fsspec
        except ImportError:
            hint = "Run pip install fsspec, and install the package for your storage service: s3fs, gcsfs or adlfs"
            raise ConfigError("remote storage requires fsspec", where=target, hint=hint) from None
        try:
            self._store, path = fsspec.core.url_to_fs(target)
        except ImportError as error:
            raise ConfigError(
                "this storage service requires an additional package", where=target, hint=str(error)
            ) from None
        except ValueError as error:
            raise ConfigError(f"unsupported storage URL: {error}", where=target) from None
        self._root = path.rstrip("/")
        self._retry_at_s = 0.0

    def exists(self, name: str) -> bool:
        """Return whether the remote store has a file with this name."""

        def exists() -> bool:
            # The cached list may lack a file that another node has added.
            self._store.invalidate_cache()
            return bool(self._store.exists(f"{self._root}/{name}"))

        return bool(self._request(exists))

    def names(self) -> list[str]:
        """Return the names of all complete files in the remote store, sorted. Files that are new may be missing."""

        def list_files() -> list[str]:
            # The cached list may be out of date.
            self._store.invalidate_cache()
            return self._store.ls(self._root, detail=False) if self._store.exists(self._root) else []

        names = [str(path).rpartition("/")[2] for path in self._request(list_files)]
        return sorted(name for name in names if not name.endswith(PARTIAL_SUFFIX))

    @contextmanager
    def open_file(self, name: str) -> Iterator[Seekable]:
        """Open a remote file for reading in any order. Raises StoreError if it does not exist."""
        path = f"{self._root}/{name}"
        if not self.exists(name):
            raise StoreError("archive file not found", where=self.location_of(name))
        file = self._request(lambda: self._store.open(path, "rb"))
        try:
            yield _RemoteFile(file, self._request)
        finally:
            file.close()

    def draft_path(self, name: str, work: Path) -> Path:
        """Return the path in the folder ``work`` at which to write a new file before it is uploaded."""
        return work / f"{name}{PARTIAL_SUFFIX}"

    def _publish_draft(self, draft: Path, name: str) -> None:
        def put() -> None:
            create_folder(self._store, self._root)
            upload(self._store, draft, f"{self._root}/{name}")

        self._request(put, draft.stat().st_size)

    def _request(self, operation: Callable[[], Any], size: int = 0) -> Any:
        """Call ``operation``, and convert the errors of any remote store to StoreError.

        size: number of bytes to upload, for the time limit.
        """
        hint = "Check the URL and the network connection. The operation will be retried on the next run"
        silence = StoreError("the storage service is not responding", where=self.name, hint=hint)
        if time.monotonic() < self._retry_at_s:
            raise silence
        try:
            return _with_timeout(TIMEOUT_S + size / UPLOAD_BYTES_PER_S_MIN, operation)
        except _StoreTimeout:
            self._retry_at_s = time.monotonic() + RETRY_PAUSE_S
            raise silence from None
        except Exception as error:  # noqa: BLE001 - each kind of store has errors of its own
            reason = str(error).partition("\n")[0] or type(error).__name__
            hint = "Check the URL, permissions and free space. The operation will be retried on the next run"
            raise StoreError(
                f"the storage service rejected the request: {reason}", where=self.name, hint=hint
            ) from None


class _StoreTimeout(Exception):
    """A remote store did not answer within the time limit."""


def _with_timeout[T](timeout_s: float, operation: Callable[[], T]) -> T:
    """Call ``operation`` in a thread, and return its result.

    Raises _StoreTimeout after ``timeout_s``; the thread is left running.
    """
    answers: SimpleQueue[tuple[T | None, BaseException | None]] = SimpleQueue()

    def run() -> None:
        try:
            answers.put((operation(), None))
        except BaseException as error:  # noqa: BLE001 - raised again below
            answers.put((None, error))

    # A daemon thread, so that the program can end without waiting for it.
    threading.Thread(target=run, name="store elsewhere", daemon=True).start()
    try:
        answer, error = answers.get(timeout=timeout_s)
    except Empty:
        raise _StoreTimeout from None
    if error is not None:
        raise error
    return answer  # type: ignore[return-value]


class _RemoteFile:
    """A remote file that raises StoreError for all errors."""

    def __init__(self, file: Seekable, request: Callable[[Callable[[], Any]], Any]) -> None:
        self._file = file
        self._request = request

    def read(self, size: int, /) -> bytes:
        """Return up to ``size`` bytes, none at the end. Raises StoreError."""
        return bytes(self._request(lambda: self._file.read(size)))

    def seek(self, offset: int, whence: int = 0, /) -> int:
        """Move to another position in the file, and return that position. Raises StoreError."""
        return int(self._request(lambda: self._file.seek(offset, whence)))


def check_chain_id(archive: ArchiveReader, chain_id: bytes) -> None:
    """Raise ConfigError if an existing archive file belongs to another chain, so that it is not overwritten."""
    if archive.span.chain_id != chain_id:
        raise ConfigError(
            "the archive belongs to a different chain",
            where=archive.name,
            expected=chain_id,
            actual=archive.span.chain_id,
            hint="Use a separate location for each chain",
        )


def check_storage_has_files(storage: ArchiveStorage, name: str) -> None:
    """Raise StoreError if there are no files, although ``name`` was stored earlier: perhaps a disk is not mounted."""
    if not storage.exists(name) and not storage.names():
        raise StoreError(
            "the archive contains no files", where=storage.name, hint="Check that the archive's disk is mounted"
        )


def open_storage(target: str) -> ArchiveStorage:
    """Return the storage at a local path or at the address of a remote store. Raises ConfigError."""
    if "://" in target:
        return RemoteStorage(target)
    path = Path(target)
    if is_present(path) and not is_directory(path):
        raise ConfigError("not a directory", where=target)
    return FolderStorage(path)


def sha256_of(file: Seekable) -> bytes:
    """Return the SHA-256 of a file's contents from the current position on."""
    digest = sha256()
    for portion in iter(lambda: file.read(READ_BYTES), b""):
        digest.update(portion)
    return digest.digest()
