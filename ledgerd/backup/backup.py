"""Creates and restores backups.

Source: docs/operate/upkeep.md, "Backup and restore".
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from pathlib import Path
from typing import IO

from consensus.rows import signing_wait_rows
from ledger.codec import decode
from ledger.errors import ConfigError
from ledger.storage.durable_files import store_error_of, sync_directory
from ledger.storage.leveldb import LevelStore
from ledger.storage.leveldb_handle import write_rows
from ledger.storage.store import WriteBatch
from ledgerd.backup.backup_file import FORMAT, BackupInfo, BackupMember, BackupReader, BackupWriter
from ledgerd.backup.files_to_copy import Row
from ledgerd.backup.live_backup import open_backup_source
from ledgerd.runtime.spool_files import RESTORING


def write_backup(directory: Path, file: IO[bytes], *, with_chain: bool, now_ms: int) -> str:
    """Write a backup of a data directory to a file; return its kind, ``node`` or ``agent``. Raises LedgerError."""
    with open_backup_source(directory, with_chain=with_chain) as source:
        writer = BackupWriter(file, BackupInfo(FORMAT, source.kind, now_ms, with_chain))
        for number, portion in enumerate(source.rows):
            writer.add(f"rows/{number:08d}", portion)
        for name, (opened, size) in source.short_lived.items():
            writer.copy(name, _ReportingFile(opened, source.report_progress), size)
        for part in source.long_lived:
            with Path(part.path).open("rb") as opened:
                writer.copy(part.name, _ReportingFile(opened, source.report_progress), part.size)
        source.finish()
        writer.finish()
    return source.kind


class _ReportingFile:
    """A file that reports progress when it is read."""

    def __init__(self, file: IO[bytes], report_progress: Callable[[], None]) -> None:
        self._file = file
        self._report_progress = report_progress

    def read(self, size: int) -> bytes:
        self._report_progress()
        return self._file.read(size)


def check_backup(file: IO[bytes], *, name: str) -> int:
    """Read a whole backup to verify its checksums; return its number of files. Raises StoreDamaged, StoreVersion."""
    return sum(1 for _ in BackupReader(file, name=name).members())


def restore_backup(file: IO[bytes], directory: Path, *, name: str) -> BackupInfo:
    """Restore a backup into a new or empty directory, completely or not at all. Raises LedgerError.

    If a crash leaves the directory incomplete, no node or agent starts in it, and the restore can be repeated.
    """
    work = directory / RESTORING
    try:
        _prepare_directory(directory)
        work.mkdir(mode=0o700)
        try:
            about = _unpack(BackupReader(file, name=name), work)
        except BaseException:
            shutil.rmtree(work, ignore_errors=True)
            raise
        # The file FORMAT comes last: without it, no node or agent starts in the directory.
        for entry in sorted(work.iterdir(), key=lambda entry: entry.name == "FORMAT"):
            entry.rename(directory / entry.name)
            sync_directory(directory)
        work.rmdir()
        sync_directory(directory)
    except OSError as error:
        raise store_error_of(error, error.filename or directory) from error
    return about


def _prepare_directory(directory: Path) -> None:
    """Create the directory, or empty it if a restore crashed there. Raises ConfigError if it has any other files."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    names = {entry.name for entry in directory.iterdir()} - {"lost+found"}
    if names and (RESTORING not in names or "FORMAT" in names):
        raise ConfigError(
            "is not empty",
            where=str(directory),
            actual=", ".join(sorted(names)[:5]),
            hint="A backup goes into a new directory: move what is there away",
        )
    for name in names:
        path = directory / name
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()


def _unpack(reader: BackupReader, work: Path) -> BackupInfo:
    has_store = False
    for part, members in groupby(reader.members(), key=lambda member: member.name.partition("/")[0]):
        if part == "rows":
            has_store = True
            write_rows(work, _read_rows(members))
            continue
        for member in members:
            # An agent's directory is its spool.
            inside = member.name.removeprefix("spool/") if reader.about.kind == "agent" else member.name
            _write_file(work / inside, member)
    if has_store:
        store = LevelStore(work)
        try:
            # The node may have cast votes since the backup. It signs nothing until an epoch is over and its peers have
            # reported its latest votes.
            store.write(WriteBatch(signing_wait_rows(store)))
        finally:
            store.close()
    return reader.about


def _read_rows(members: Iterable[BackupMember]) -> Iterator[Row]:
    for member in members:
        yield from decode(b"".join(member.read_pieces()), list[Row])


def _write_file(path: Path, member: BackupMember) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with path.open("xb") as file:
        path.chmod(0o600)
        for piece in member.read_pieces():
            file.write(piece)
        file.flush()
        os.fsync(file.fileno())
    sync_directory(path.parent)
