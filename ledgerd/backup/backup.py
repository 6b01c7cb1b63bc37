"""Creates and restores backups.

Source: docs/operate/backup.md, "Back up and restore".
"""

import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import groupby
from pathlib import Path
from typing import IO, Final

from consensus.rows import signing_wait_rows
from ledger.codec import decode
from ledger.errors import ConfigError, StoreDamaged
from ledger.storage.durable_files import disk_errors, is_directory, is_present, is_regular_file, sync_directory
from ledger.storage.leveldb import LevelStore
from ledger.storage.leveldb_handle import write_rows
from ledger.storage.store import WriteBatch
from ledgerd.backup.backup_file import FORMAT, BackupInfo, BackupMember, BackupReader, BackupWriter
from ledgerd.backup.files_to_copy import Row
from ledgerd.backup.live_backup import BackupSource, open_backup_source
from ledgerd.backup.restored_height import restored_height_rows
from ledgerd.base.runtime.file_owner import VOLUME_NAMES
from ledgerd.base.runtime.spool_files import FORMAT_LINE, RESTORING
from ledgerd.base.runtime.spool_gap import open_gap
from ledgerd.records.vault.key_files import check_key_file_lengths
from ledgerd.setup.data_directory import STORE, permit_creation

_START_FILES: Final = frozenset({"FORMAT", "carrier.toml"})
"""No node, agent or carrier's service starts in a directory without one of these, so they are restored last."""


def write_backup(directory: Path, file: IO[bytes], *, with_chain: bool, now_ms: int) -> list[StoreDamaged]:
    """Write a backup of a data directory to a file; return the damage that was noticed. Raises LedgerError."""
    with open_backup_source(directory, with_chain=with_chain) as source:
        writer = BackupWriter(file, BackupInfo(FORMAT, source.kind, now_ms, with_chain))
        copy_source(writer, source, lambda name: name)
        writer.finish()
    return writer.damage


def copy_source(writer: BackupWriter, source: BackupSource, rename: Callable[[str], str]) -> None:
    """Add the rows and files of a node or an agent to a backup. rename: returns the name of each in the backup."""
    for vault in {Path(part.path).parent for part in source.long_lived if part.name.startswith("vault/")}:
        try:
            check_key_file_lengths(vault)
        except StoreDamaged as error:
            writer.damage.append(error)
    if source.damage is not None:
        writer.damage.append(source.damage)
    for number, portion in enumerate(source.rows):
        writer.add(rename(f"rows/{number:08d}"), portion)
    for name, (opened, size) in source.short_lived.items():
        writer.copy(rename(name), _ReportingFile(opened, source.report_progress), size)
    for part in source.long_lived:
        with Path(part.path).open("rb") as opened:
            writer.copy(rename(part.name), _ReportingFile(opened, source.report_progress), part.size)
    source.finish()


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


def restore_single_backup(reader: BackupReader, directory: Path) -> None:
    """Restore the backup of one node or agent into a new or empty directory. Raises LedgerError."""
    with disk_errors(directory, names_file=True), restoring(directory) as work:
        for part, members in groupby(reader.members(), key=lambda member: member.name.partition("/")[0]):
            if part == "rows":
                restore_rows(work, members)
                continue
            for member in members:
                # An agent's directory is its spool.
                inside = member.name.removeprefix("spool/") if reader.about.kind == "agent" else member.name
                write_member(work / inside, member)
        if reader.about.kind == "node":
            finish_store(work)
        mark_gaps(work, reader.about.made_ms)


@contextmanager
def restoring(directory: Path) -> Iterator[Path]:
    """Yield a folder whose contents then replace a new or empty directory, completely or not at all.

    If a crash leaves the directory incomplete, no service starts in it, and the restore can be repeated.
    Raises ConfigError, OSError.
    """
    work = directory / RESTORING
    _prepare_directory(directory)
    work.mkdir(mode=0o700)
    try:
        yield work
    except BaseException:
        shutil.rmtree(work, ignore_errors=True)
        raise
    for folder in work.glob("**/"):
        folder.chmod(0o700)
        sync_directory(folder)
    for entry in sorted(work.iterdir(), key=lambda entry: entry.name in _START_FILES):
        entry.rename(directory / entry.name)
        sync_directory(directory)
    work.rmdir()
    sync_directory(directory)


def _prepare_directory(directory: Path) -> None:
    """Create the directory, or empty it if a restore crashed there. Raises ConfigError if it has any other files."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    names = {entry.name for entry in directory.iterdir()} - VOLUME_NAMES
    if names and (RESTORING not in names or names & _START_FILES):
        raise ConfigError(
            "the directory is not empty",
            where=str(directory),
            actual=", ".join(sorted(names)[:5]),
            hint="Move its files aside, or restore into another directory",
        )
    for name in names:
        path = directory / name
        if is_directory(path) and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()


def restore_rows(directory: Path, members: Iterable[BackupMember]) -> None:
    """Create the database of a node's store from the files of a backup that have its rows."""
    write_rows(directory, _read_rows(members))


def finish_store(directory: Path) -> None:
    """Keep a restored node from signing until its peers have reported the votes that it cast after the backup.

    If the backup has no chain, let the node create a store instead.
    """
    if not is_directory(directory / "db"):
        if not is_present(directory.with_name("chain.toml")):
            permit_creation(directory, [STORE], owner_from=directory.parent)
        return
    store = LevelStore(directory)
    try:
        store.write(WriteBatch([*signing_wait_rows(store), *restored_height_rows(store)]))
    finally:
        store.close()


def mark_gaps(directory: Path, backup_ms: int) -> None:
    """Record in each restored spool that receives a platform's CDRs that it lacks those since the backup."""
    for marker in list(directory.rglob("FORMAT")):
        spool = marker.parent
        is_of_chain = is_present(spool.parent / "chain.toml")
        if not is_of_chain and is_regular_file(marker) and marker.read_bytes() == FORMAT_LINE.encode():
            open_gap(spool, backup_ms)


def _read_rows(members: Iterable[BackupMember]) -> Iterator[Row]:
    for member in members:
        yield from decode(b"".join(member.read_pieces()), list[Row])


def write_member(path: Path, member: BackupMember) -> None:
    """Write a file of a backup durably, for its owner only."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with path.open("xb") as file:
        path.chmod(0o600)
        for piece in member.read_pieces():
            file.write(piece)
        file.flush()
        os.fsync(file.fileno())
