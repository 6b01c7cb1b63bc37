"""Checks format version, lock and free space of a data directory, and copies it for an audit.

::

    DIR/FORMAT    "ledgerd store 3": written last when a store is made; version 2 is upgraded, others are refused
    DIR/LOCK      locked (flock) by the process that has the store open, with its pid
"""

import fcntl
import os
import shutil
from pathlib import Path
from typing import Final

from ledger.errors import StoreDamaged, StoreError, StoreFull, StoreLocked, StoreVersion
from ledger.storage.durable_files import (
    DISK_FULL_HINT,
    is_directory,
    is_present,
    is_regular_file,
    replace_file,
    store_error_of,
    sync_directory,
    write_all,
)
from ledger.storage.segments import REPAIR
from ledger.storage.store import FORMAT_BEFORE, FORMAT_VERSION
from ledger.texts import Command, Text

RESERVE_FILES: Final = 64
"""Writes are also refused if the disk can hold fewer than this many more files: LevelDB needs new ones to open and to
compact."""

STOP_HINT: Final = "Stop that process first. To audit a running node, use its API or an export"
_FORMAT_LINE: Final = "ledgerd store "


def lock(path: Path, what: str = "data directory", hint: str = STOP_HINT, *, is_shared: bool = False) -> int:
    """Lock a directory for this process, and return the descriptor that holds the lock.

    what, hint: for the error, a name for the directory and what to do. is_shared: lock it only for reading, which
    several processes may do at once. Raises StoreLocked naming the process that has the lock, or OSError.
    """
    fd = os.open(
        path / "LOCK", os.O_RDONLY | os.O_CLOEXEC if is_shared else os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600
    )
    try:
        fcntl.flock(fd, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        if not is_shared:
            os.ftruncate(fd, 0)
            write_all(fd, b"%d\n" % os.getpid(), 0)
    except BlockingIOError:
        pid = os.pread(fd, 20, 0).decode("ascii", "replace").strip()
        os.close(fd)
        raise StoreLocked(f"process {pid or 'unknown'} has this {what} open", where=str(path), hint=hint) from None
    except OSError:
        os.close(fd)
        raise
    return fd


def read_format_version(path: Path) -> int:
    """Return the format version of the store in ``path``, 0 if there is none.

    Raises StoreVersion for a version that this program cannot read.
    """
    try:
        text = (path / "FORMAT").read_bytes()[:100].decode("ascii", "replace")
    except FileNotFoundError:
        return 0
    for version in (FORMAT_VERSION, FORMAT_BEFORE):
        if text == f"{_FORMAT_LINE}{version}\n":
            return version
    number = text.removeprefix(_FORMAT_LINE).removesuffix("\n")
    if text != f"{_FORMAT_LINE}{number}\n" or not number.isdecimal():
        raise StoreDamaged("invalid FORMAT file", where=str(path / "FORMAT"), actual=text, hint=REPAIR)
    newer = int(number) > FORMAT_VERSION
    raise StoreVersion(
        "unsupported store format version",
        where=str(path),
        expected=FORMAT_VERSION,
        actual=number,
        hint="Use the newer ledgerd release that wrote this store"
        if newer
        else Text(
            "Use the older release that wrote this store",
            Text(", or let the node sync from its peers with: ", Command("ledgerctl node repair")),
        ),
    )


def write_format(path: Path) -> None:
    """Write the file with the format version, whole or not at all, and sync it."""
    replace_file(path / "FORMAT", f"{_FORMAT_LINE}{FORMAT_VERSION}\n".encode("ascii"))
    sync_directory(path.parent)


def copy_for_audit(path: Path | str, to: Path | str) -> None:
    """Copy the data directory ``path``, except for its transactions, to the new directory ``to``.

    ``LevelStore(to, bodies_from=path)`` opens the copy, and reads the transactions in ``path``. A node may use ``path``
    again meanwhile, because it never changes stored transactions.
    Raises StoreLocked if a node has ``path`` open, StoreError if it holds no store or ``to`` exists, StoreFull.
    """
    source = Path(path)
    target = Path(to)
    lock_fd = -1
    try:
        if not is_directory(source / "db"):
            raise StoreError("no store found", where=str(source))
        if is_present(target):
            raise StoreError("the target directory already exists", where=str(target))
        if is_regular_file(source / "LOCK"):
            lock_fd = lock(source, is_shared=True)
        target.mkdir(mode=0o700, parents=True)
        for name in ("FORMAT", "db"):
            _copy(source / name, target / name)
    except OSError as error:
        raise store_error_of(error, error.filename or target) from error
    finally:
        if lock_fd >= 0:
            os.close(lock_fd)


def _copy(source: Path, target: Path) -> None:
    """Copy a file, or a directory's files; follow no links."""
    if source.is_symlink() or not is_present(source):
        return
    if is_regular_file(source):
        shutil.copyfile(source, target)
        return
    target.mkdir()
    for entry in sorted(source.iterdir()):
        if is_regular_file(entry) and not entry.is_symlink():
            shutil.copyfile(entry, target / entry.name)


def check_free_space(path: Path, size: int) -> None:
    """Raise StoreFull unless the disk has space for ``size`` bytes and RESERVE_FILES more files; 0 bytes always fit."""
    disk = os.statvfs(path)
    free = disk.f_bavail * disk.f_frsize
    if free < size:
        raise StoreFull(
            "not enough disk space",
            where=str(path),
            expected=f"at least {size} bytes free",
            actual=free,
            hint=DISK_FULL_HINT,
        )
    # File systems without a limit on files report 0 of 0.
    if size and disk.f_files and disk.f_favail < RESERVE_FILES:
        raise StoreFull(
            "the file system has run out of inodes",
            where=str(path),
            expected=f"at least {RESERVE_FILES} free inodes",
            actual=disk.f_favail,
            hint=DISK_FULL_HINT,
        )
