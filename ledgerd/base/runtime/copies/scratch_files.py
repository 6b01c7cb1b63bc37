"""Temporary copies that are deleted even if their process is killed: by the next one that looks in their directory.

All files and folders of a copy begin with one stem, such as ``copy-0123456789abcdef``. They are in use for as long as a
process has a lock on ``STEM.lock``, which the kernel releases however that process ends. An age would not do, because
a large backup takes days. The lock file may list other directories in which the same process has copies.

Source: docs/operate/backup.md, "Back up and restore".
"""

import fcntl
import os
import re
import secrets
import shutil
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

OWN_PREFIX: Final = "copy-"
"""For the directories of services."""
SHARED_PREFIX: Final = "ledgerd-backup-"
"""For directories that other programs use too."""
OWN_COPIES: Final = f"{OWN_PREFIX}{'[0-9a-f]' * 16}*"
"""A shell pattern for the copies in the directories of services."""
_LIST_BYTES_MAX: Final = 1 << 16


def new_stem(prefix: str) -> str:
    """Return an unused stem."""
    return prefix + secrets.token_hex(8)


def is_stem(name: str, prefix: str) -> bool:
    """Return whether ``new_stem`` could have returned a name."""
    return re.fullmatch(f"{prefix}[0-9a-f]{{16}}", name) is not None


@contextmanager
def scratch_stem(directory: Path, prefix: str, *, elsewhere: Sequence[Path] = ()) -> Iterator[Path]:
    """Delete abandoned copies, and yield a path. All that begins with it is deleted at the end. Raises OSError.

    elsewhere: directories in which this process makes copies with SHARED_PREFIX.
    """
    remove_abandoned(directory, prefix)
    while True:
        stem = directory / new_stem(prefix)
        with stem.with_suffix(".lock").open("xb", buffering=0) as lock:
            # A service must be able to test the lock of a command that root has run.
            with suppress(OSError):
                os.fchmod(lock.fileno(), 0o644)
            # Without locks, as on some network disks, the copy cannot be found to be abandoned either.
            with suppress(OSError):
                fcntl.flock(lock, fcntl.LOCK_EX)
            if not stem.with_suffix(".lock").exists():
                # Another process took the file for abandoned before it was locked.
                continue
            try:
                lock.write(b"\0".join(os.fsencode(path.absolute()) for path in elsewhere))
                yield stem
            finally:
                remove_copy(stem)
            return


@contextmanager
def scratch_directory(parent: Path) -> Iterator[Path]:
    """Yield a new directory that only this user can read, with SHARED_PREFIX. Raises OSError."""
    with scratch_stem(parent.absolute(), SHARED_PREFIX) as stem:
        stem.mkdir(mode=0o700)
        yield stem


def remove_abandoned(directory: Path, prefix: str = OWN_PREFIX) -> bool:
    """Delete the copies that killed processes have left; return False if this user cannot delete them all."""
    try:
        stems = {path.name.partition(".")[0] for path in directory.iterdir()}
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    results = [_remove_unless_locked(directory / stem, prefix) for stem in stems if is_stem(stem, prefix)]
    return all(results)


def _remove_unless_locked(stem: Path, prefix: str) -> bool:
    with ExitStack() as stack:
        try:
            lock = os.open(stem.with_suffix(".lock"), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
            stack.callback(os.close, lock)
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            listed = os.read(lock, _LIST_BYTES_MAX) if prefix == OWN_PREFIX else b""
        except FileNotFoundError:
            listed = b""
        except OSError as error:
            return isinstance(error, BlockingIOError)
        results = [remove_abandoned(Path(os.fsdecode(name)), SHARED_PREFIX) for name in listed.split(b"\0") if name]
        # A sandboxed service cannot reach the other directories, and keeps the list for the next backup.
        return all(results) and remove_copy(stem)


def remove_copy(stem: Path) -> bool:
    """Delete all that begins with a stem, the lock last; return whether that has succeeded."""
    try:
        for path in sorted(stem.parent.glob(f"{stem.name}*"), key=lambda path: path.suffix == ".lock"):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)
    except OSError:
        return False
    return True
