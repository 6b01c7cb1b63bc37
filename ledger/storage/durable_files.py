"""Reads and locks small files, writes them so that a crash leaves them whole, and converts errors of the disk."""

import errno
import fcntl
import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from ledger.errors import StoreError, StoreFull
from ledger.storage.file_access import find_denial

FULL: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
"""Errors of the operating system for a disk without space."""
_NO_SUCH_PATH: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG)
DISK_FULL_HINT: Final = "Nothing was written. Free some disk space and retry"


def replace_file(path: Path, data: bytes | Iterable[bytes], *, mode: int = 0o600) -> None:
    """Replace or create a file. After a crash it has either the old contents or the new. Raises OSError.

    Callers make sure that only one thread replaces a file at a time: the new contents are first written to PATH.new.

    mode: by default only the owner can read the file. The owner stays the same if root replaces it.
    """
    with replacing_file(path, mode=mode) as file:
        file.writelines([data] if isinstance(data, bytes) else data)


@contextmanager
def replacing_file(path: Path, *, mode: int = 0o600) -> Iterator[BinaryIO]:
    """Like ``replace_file``, with what the block writes. If the block fails, the file stays as it was."""
    temporary = path.with_name(f"{path.name}.new")
    temporary.unlink(missing_ok=True)
    try:
        with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode), "wb") as file:
            # The file is changed by its descriptor: a service that owns the directory could replace it with a link.
            with suppress(FileNotFoundError, PermissionError):
                before = path.stat()
                os.fchown(file.fileno(), before.st_uid, before.st_gid)
            yield file
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)


def store_file(path: Path, data: bytes | Iterable[bytes]) -> None:
    """Call ``replace_file``. Raises StoreError."""
    with disk_errors(path):
        replace_file(path, data)


def is_present(path: Path) -> bool:
    """Return whether a path exists. Unlike ``Path.exists``, raise OSError if that is unknown, as on a failing disk."""
    return _mode_of(path) is not None


def is_directory(path: Path) -> bool:
    """Return whether a path is a directory. Raises OSError, as ``is_present`` does."""
    return stat.S_ISDIR(_mode_of(path) or 0)


def is_regular_file(path: Path) -> bool:
    """Return whether a path is a regular file. Raises OSError, as ``is_present`` does."""
    return stat.S_ISREG(_mode_of(path) or 0)


def _mode_of(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except OSError as error:
        if error.errno not in _NO_SUCH_PATH:
            raise
        return None


def read_if_present(path: Path) -> bytes | None:
    """Return the contents of a file; None if it does not exist. Raises StoreError."""
    with disk_errors(path), suppress(FileNotFoundError):
        return path.read_bytes()
    return None


def read_json_file[T](path: Path, kind: type[T], damaged: StoreError) -> T | None:
    """Return the value in a file; None if it does not exist. Raises ``damaged`` if it is no ``kind``, or StoreError."""
    data = read_if_present(path)
    try:
        return None if data is None else msgspec.json.decode(data, type=kind)
    except msgspec.DecodeError, ValueError:
        raise damaged from None


def write_all(fd: int, data: bytes, offset: int) -> None:
    """Write ``data`` at ``offset``, in several calls if the disk is nearly full and writes only parts."""
    view = memoryview(data)
    while view:
        written = os.pwrite(fd, view, offset)
        view = view[written:]
        offset += written


def sync_directory(path: Path) -> None:
    """Sync a directory, so that new and deleted files in it survive a power cut."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


@contextmanager
def locked(directory: Path, operation: int = fcntl.LOCK_EX) -> Iterator[None]:
    """Hold a directory's lock, for which other processes and threads wait. Raises OSError."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, operation)
        yield
    finally:
        os.close(fd)


@contextmanager
def disk_errors(where: Path | str, *, names_file: bool = False) -> Iterator[None]:
    """Turn an OSError into a StoreError about ``where``. names_file: about the OSError's own file, if it has one."""
    try:
        yield
    except OSError as error:
        raise store_error_of(error, (names_file and error.filename) or where) from error


def store_error_of(error: OSError, where: Path | str) -> StoreError:
    """Return the StoreError for an error of the operating system."""
    if error.errno in FULL:
        return StoreFull("the disk is full", where=str(where), actual=error.strerror, hint=DISK_FULL_HINT)
    if (denial := find_denial(error)) is not None:
        return StoreError("permission denied", where=str(error.filename), hint=denial.remedy)
    if error.errno == errno.EACCES:
        return StoreError("permission denied", where=str(where))
    return StoreError("disk write failed", where=str(where), actual=error.strerror or error)
