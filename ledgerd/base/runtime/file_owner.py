"""Keeps a service's files usable by the service's user, although an operator works as root.

A command gives what it creates to the owner of the directory. A daemon cannot do that for each file, so it refuses to
run as root there. A directory of root's own, as in a container, needs neither.

Source: docs/start/set-ups.md, "Work as root".
"""

import contextlib
import os
import shlex
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError, LedgerError
from ledger.storage.file_access import Denial, find_denial, name_of_user
from ledger.texts import Text

SNAPSHOTS_DIRECTORY: Final = ".snapshots"
"""Where root may keep snapshots of a directory that is a volume of its own. No program looks into it."""
VOLUME_NAMES: Final = frozenset({"lost+found", SNAPSHOTS_DIRECTORY})
"""These belong to the volume and to root. A directory with nothing else counts as empty."""
_OFFLINE_KEY: Final = "govern.pem"
"""The service runs without it, so root may keep it from the service's user."""
_SERVICE_FILES: Final = ("carrier.toml", "node.toml", "agent.toml", "tokens.json", "FORMAT", "calls.duckdb")
"""A directory with one of these has the configuration or the data of a daemon."""
_CLOCK_TICK_NS: Final = 20_000_000
"""The times of files lag behind the clock by up to this."""


@contextlib.contextmanager
def keep_owner(directory: Path, *, only_changed: bool = False) -> Iterator[None]:
    """At the end of the ``with`` block, give root's files in a directory to its owner.

    only_changed: only those that were created or changed in the block.
    """
    since_ns = time.time_ns() - _CLOCK_TICK_NS if only_changed else 0
    try:
        yield
    finally:
        give_to_owner(directory, since_ns)


def give_to_owner(directory: Path, since_ns: int = 0) -> None:
    """As root, give root's files in a directory to its owner. since_ns: only those that have changed since then."""
    if os.geteuid() == 0:
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            _change_owner(directory, directory.stat(), since_ns)


def _change_owner(directory: Path, owner: os.stat_result, since_ns: int) -> None:
    if owner.st_uid == 0:
        return
    for name, at in _entries(directory):
        with contextlib.suppress(OSError):
            if os.stat(name, dir_fd=at, follow_symlinks=False).st_uid:
                continue
            # The service may have created links here, whose targets must keep their owner.
            fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=at)
            try:
                found = os.fstat(fd)
                has_one_name = found.st_nlink == 1 or stat.S_ISDIR(found.st_mode)
                if found.st_uid == 0 and has_one_name and found.st_ctime_ns >= since_ns:
                    os.fchown(fd, owner.st_uid, owner.st_gid)
            finally:
                os.close(fd)


def _entries(directory: Path) -> Iterator[tuple[str, int]]:
    """Yield each name below a directory, with the descriptor of the directory that has it."""
    # The directory itself may be a link, as that of a unit with a dynamic user is.
    for _, folders, files, at in os.fwalk(directory.resolve()):
        folders[:] = [name for name in folders if name not in VOLUME_NAMES]
        yield from ((name, at) for name in (*folders, *files))


def find_service_directory(path: Path) -> Path | None:
    """Return the nearest directory of a daemon that is or contains a path, which need not exist."""
    path = Path(os.path.abspath(path))  # noqa: PTH100 - Path.absolute keeps "..", whose parents are other directories
    for directory in (path, *path.parents):
        if any(os.path.lexists(directory / name) for name in _SERVICE_FILES):
            return directory
    return None


def find_other_owner(directory: Path) -> str:
    """Return the owner of a directory, if this process is root's and the directory is not; else an empty string."""
    with contextlib.suppress(OSError):
        if os.geteuid() == 0 and (owner := directory.stat().st_uid):
            return name_of_user(owner)
    return ""


@contextlib.contextmanager
def guard_data(unit: str, *directories: Path | None) -> Iterator[None]:
    """Run a daemon in the ``with`` block, and name the owner of a file that it cannot use. Raises LedgerError.

    Root may not run it on another user's directories. unit: which runs it.
    """
    for directory in filter(None, directories):
        _refuse_root(directory, unit)
    try:
        with permission_errors():
            yield
    except LedgerError as error:
        for directory in filter(None, directories):
            if name_unusable_file(error, directory):
                break
        raise


def _refuse_root(data: Path, unit: str) -> None:
    # Before the first start, the data directory is yet to be created, possibly beside the configuration.
    directory = data if os.path.lexists(data) else find_service_directory(data)
    if directory is not None and (owner := find_other_owner(directory)):
        raise ConfigError(
            f"the directory belongs to {owner}, who could not use the files that root would create in it",
            where=str(directory),
            hint=f"Run systemctl start {unit}, or run this command as {owner}",
        )


def check_owner(directory: Path) -> None:
    """Raise ConfigError if the owner of a directory could not use this user's files. Root can ``keep_owner``."""
    if os.geteuid() not in {0, owner := directory.stat().st_uid}:
        hint = f"Run this command as {name_of_user(owner)} or as root"
        raise ConfigError("the directory belongs to another user", where=str(directory), hint=hint)


def find_unusable_files(directory: Path) -> Iterator[Denial]:
    """Yield the files of other users in a directory that its owner cannot read, and such directories."""
    with contextlib.suppress(OSError):
        owner = directory.stat()
        for folder, folders, files in os.walk(directory) if owner.st_uid else ():
            folders[:] = [name for name in folders if name not in VOLUME_NAMES]
            for path in (Path(folder, name) for name in (*folders, *files) if name != _OFFLINE_KEY):
                with contextlib.suppress(OSError):
                    if _is_unusable(found := path.lstat(), owner, is_setting=Path(folder) == directory):
                        yield Denial(path, name_of_user(found.st_uid), name_of_user(owner.st_uid), is_stray=True)


def _is_unusable(found: os.stat_result, owner: os.stat_result, *, is_setting: bool) -> bool:
    """is_setting: the file is at the top, where root may provide a certificate or a setting that is only read."""
    granted = found.st_mode >> 3 if found.st_gid == owner.st_gid else found.st_mode
    needed = stat.S_IROTH if is_setting and stat.S_ISREG(found.st_mode) else stat.S_IROTH | stat.S_IWOTH
    return found.st_uid != owner.st_uid and granted & needed != needed


def chown_advice(directory: Path, denial: Denial) -> str:
    """Return what gives all files of a directory back to its owner."""
    return f"As root, run: chown -R {denial.user}: {shlex.quote(str(directory))}"


def name_unusable_file(error: LedgerError, directory: Path) -> bool:
    """Add to an error's hint which file of another user a daemon's directory has; return whether there is one.

    Databases do not say which file they could not open, so the directory is searched.
    """
    if (denial := next(find_unusable_files(directory), None)) is None:
        return False
    hint = f"{denial.path} belongs to {denial.owner}. {chown_advice(directory, denial)}"
    # The file need not be the cause.
    is_cause = _find_cause(error) is not None or not error.hint or f"belongs to {denial.owner}" in error.hint
    error.replace_hint(Text(hint if is_cause else f"{error.hint}. Also, {hint}"))
    return True


def describe_permission_error(error: PermissionError) -> LedgerError:
    """Return the error to show for a PermissionError, which is no fault of the program."""
    denial = find_denial(error)
    return LedgerError("permission denied", where=str(error.filename or ""), hint=denial.remedy if denial else "")


@contextlib.contextmanager
def permission_errors() -> Iterator[None]:
    """Raise LedgerError for a PermissionError in the ``with`` block."""
    try:
        yield
    except PermissionError as error:
        raise describe_permission_error(error) from None


def explain_permission_error(error: LedgerError) -> LedgerError:
    """Return an error with the owner and the remedy as its hint, if another user's file has caused it."""
    denial = _find_cause(error)
    if denial is None or f"belongs to {denial.owner}" in error.hint:
        return error
    return LedgerError.from_error(error, hint=denial.remedy)


def _find_cause(error: BaseException) -> Denial | None:
    cause = error.__context__
    while cause is not None and not isinstance(cause, OSError):
        cause = cause.__context__
    return None if cause is None else find_denial(cause)
