"""Lists the files that a backup contains, and keeps them unchanged while they are copied.

Source: docs/operate/backup.md, "Back up and restore".
"""

import contextlib
import os
import shutil
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ledger.codec import Count, Wire, encode
from ledger.errors import StoreDamaged, StoreError
from ledger.storage.durable_files import disk_errors, is_directory, is_present, read_if_present, replace_file
from ledger.storage.leveldb import LevelStore
from ledgerd.base.runtime.control_socket import SOCKET_NAME
from ledgerd.base.runtime.copies.scratch_files import OWN_COPIES
from ledgerd.base.runtime.file_owner import SNAPSHOTS_DIRECTORY
from ledgerd.governance.levels.meter_readings import READINGS_FILE
from ledgerd.records.vault.vault import Vault
from ledgerd.setup.config.options import SPOOL_NAME
from ledgerd.setup.data_directory import SPOOL_PATH_FILE

DAMAGED_STORE: Final = "archive/damaged-store"
"""Where a backup has the unchanged files of a damaged store. No node reads them."""
CLOSED_FILE: Final = "closed"
"""Name of the file in a node's directory that marks its chain as closed."""
ADOPTED_FILE: Final = "adopted"
"""Name of the file in a node's or agent's directory that says which carrier's directory has replaced it."""
ROW_GROUP_BYTES: Final = 4 << 20
"""Size of a group of rows."""
SCRUB_PROGRESS_FILE: Final = "scrub"
"""Name of the file in an agent's directory that has the progress of verifying its vault."""
_POSITIONS: Final = "watch"
_POSITIONS_COPY: Final = "watch.copy"
_NOT_COPIED: Final = frozenset(
    {"LOCK", SOCKET_NAME, SCRUB_PROGRESS_FILE, "vault", _POSITIONS_COPY, SNAPSHOTS_DIRECTORY}
)
"""Names in a spool's directory that are not copied with it: files of the running process, and the vault, which is
copied separately."""

Row = tuple[bytes, bytes]


class FileToCopy(Wire, frozen=True):
    """A file to copy into the backup."""

    name: str
    """The file's name in the backup."""
    path: str
    """Where the file is on the disk."""
    size: Count
    """Number of bytes to copy. The file may grow after that."""


class FileList(Wire, frozen=True):
    """The files to copy from a running process."""

    kind: str
    """``node`` or ``agent``."""
    short_lived: list[FileToCopy]
    """Files that must be opened at once, because they may soon be replaced or deleted."""
    long_lived: list[FileToCopy]
    """Files that do not change until the backup is complete."""


@dataclass(frozen=True, slots=True)
class BackupParts:
    """The directories and databases of a process that a backup includes; None for each that does not exist."""

    kind: str
    directory: Path
    store: LevelStore | None = None
    vault: Vault | None = None
    spool: Path | None = None


@dataclass(frozen=True, slots=True)
class FrozenParts:
    """The files and database rows of a process that stay unchanged until they are in the backup.

    Attributes:
        files: the files to copy.
        rows: the rows of the store.
        opened: a function that must be called once the short-lived files are open, because the vault is locked until
            then.
    """

    files: FileList
    rows: Iterator[Row]
    opened: Callable[[], None]


def _do_nothing() -> None:
    """Do nothing: there is no vault to release."""


@contextmanager
def freeze_parts(parts: BackupParts, *, with_chain: bool, is_running: bool = True) -> Iterator[FrozenParts]:
    """Yield the files and rows to copy, and keep them unchanged while the process continues. Raises StoreError."""
    short_lived = []
    long_lived = []
    with ExitStack() as stack:
        opened = _do_nothing
        positions = None
        if parts.spool is not None and is_running:
            # Before anything else: a source's position must not be ahead of the CDRs in the backup.
            positions = stack.enter_context(_copy_of_positions(parts.spool))
        if parts.vault is not None:
            # The vault comes first: a CDR leaves the spool only once it is in the vault, so the backup has each CDR in
            # one of them.
            opened = stack.enter_context(parts.vault.freeze())
            short_lived += list_files(parts.vault.directory, "vault", "keys-*")
            short_lived += list_files(parts.vault.directory, "vault", READINGS_FILE)
            long_lived += list_files(parts.vault.directory, "vault", "vault.sqlite")
        if parts.spool is not None:
            short_lived += spool_files(parts.spool, positions)
        rows: Iterator[Row] = iter(())
        if parts.store is not None and with_chain:
            copy = stack.enter_context(parts.store.contents_for_copy())
            rows = copy.rows
            long_lived += [FileToCopy(f"segments/{path.name}", str(path), size) for path, size in copy.segments.items()]
            long_lived += list_files(parts.directory / "archive", "archive", "*.archive")
        yield FrozenParts(FileList(parts.kind, short_lived, long_lived), rows, opened)


@contextmanager
def _copy_of_positions(spool: Path) -> Iterator[Path]:
    """Yield a directory with the present read positions of a spool's sources. Raises OSError, StoreError."""
    copy = spool / _POSITIONS_COPY
    shutil.rmtree(copy, ignore_errors=True)
    try:
        for path in sorted((spool / _POSITIONS).glob("*")):
            copy.mkdir(mode=0o700, exist_ok=True)
            if path.suffix in {".json", ".started"}:
                shutil.copyfile(path, copy / path.name)
            elif path.suffix == ".sqlite":
                copy_sqlite_file(path, copy / path.name)
        yield copy
    finally:
        shutil.rmtree(copy, ignore_errors=True)


def copy_sqlite_file(path: Path, copy: Path) -> None:
    """Copy a database that may be in use. Raises StoreError."""
    try:
        with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(copy)) as target:
            source.backup(target)
    except sqlite3.Error as error:
        is_damaged = getattr(error, "sqlite_errorname", "") in {"SQLITE_CORRUPT", "SQLITE_NOTADB"}
        kind = StoreDamaged if is_damaged else StoreError
        raise kind(f"cannot copy the database: {error}", where=str(path)) from None


def save_spool_path(directory: Path, spool: Path | None) -> None:
    """Save the path of the spool of a node's agent, for backups while the node is stopped. Raises StoreError."""
    note = directory / SPOOL_PATH_FILE
    with disk_errors(note):
        if spool is None:
            note.unlink(missing_ok=True)
            return
        # The default spool is named without its directory, which may be copied or mounted elsewhere.
        path = os.fsencode(SPOOL_NAME if spool == directory / SPOOL_NAME else spool.absolute())
        if read_if_present(note) != path:
            replace_file(note, path)


def read_spool_path(directory: Path) -> Path | None:
    """Return the saved path of the spool of a node's agent, None if the node had no agent. Raises StoreDamaged."""
    note = directory / SPOOL_PATH_FILE
    try:
        path = note.read_bytes()
    except FileNotFoundError:
        return None
    if path == os.fsencode(SPOOL_NAME):
        return directory / SPOOL_NAME
    # An empty path would stand for the working directory.
    if not path.startswith(b"/") or b"\0" in path:
        raise StoreDamaged("invalid path", where=str(note), hint="Start the node, which writes this file again")
    spool = Path(os.fsdecode(path))
    # In a carrier's directory that was moved, or is mounted elsewhere, the path is that of the original.
    chain = directory.absolute().parent
    is_of_carrier = is_present(chain / "chain.toml") and spool.parts[-3:-1] == ("chains", chain.name)
    return chain / spool.name if is_of_carrier else spool


def spool_files(spool: Path, positions: Path | None = None) -> list[FileToCopy]:
    """Return the files of an agent's spool. positions: a directory to copy instead of that with the read positions."""
    names = sorted(
        entry.name for entry in spool.iterdir() if entry.name not in _NOT_COPIED and not entry.match(OWN_COPIES)
    )
    files = [part for name in names if name != _POSITIONS for part in list_files(spool, "spool", name)]
    return files + list_files(positions or spool / _POSITIONS, f"spool/{_POSITIONS}", "*")


def list_files(directory: Path, into: str, pattern: str) -> list[FileToCopy]:
    """Return the files in a directory that match a pattern, and all files in matching folders.

    into: folder in the backup.
    """
    found = []
    # Not ``glob``, which takes a directory that cannot be read for an empty one.
    entries = []
    with contextlib.suppress(FileNotFoundError):
        entries = sorted(entry for entry in directory.iterdir() if entry.match(pattern))
    for path in entries:
        if path.is_symlink():
            continue
        if is_directory(path):
            found += list_files(path, f"{into}/{path.name}", "*")
            continue
        # Files of a spool are deleted once their CDRs were delivered.
        with contextlib.suppress(FileNotFoundError):
            found.append(FileToCopy(f"{into}/{path.name}", str(path), path.stat().st_size))
    return found


def encode_rows(rows: Iterable[Row]) -> Iterator[bytes]:
    """Yield groups of database rows, encoded as a backup contains them."""
    portion = []
    size = 0
    for row in rows:
        portion.append(row)
        size += len(row[0]) + len(row[1])
        if size >= ROW_GROUP_BYTES:
            yield encode(portion)
            portion = []
            size = 0
    if portion:
        yield encode(portion)
