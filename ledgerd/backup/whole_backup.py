"""Backs up and restores whole directories: keys, configuration, and the data of every service that runs in them.

Source: docs/operate/backup.md, "Back up and restore".
"""

import os
import pwd
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from itertools import groupby
from pathlib import Path, PurePosixPath
from typing import IO, NamedTuple

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import disk_errors, is_regular_file
from ledgerd.backup.backup import copy_source, finish_store, mark_gaps, restore_rows, restoring, write_member
from ledgerd.backup.backup_file import WHOLE_FORMAT, BackupInfo, BackupMember, BackupReader, BackupWriter, Root
from ledgerd.backup.books_gap import open_books_gap
from ledgerd.backup.files_to_copy import copy_sqlite_file, read_spool_path
from ledgerd.backup.installation import SCHEDULE_FILE, SETTLEMENT_DATABASE, Installation, has_no_peer, note_restore
from ledgerd.backup.live_backup import open_backup_source
from ledgerd.base.runtime.copies.scratch_files import OWN_PREFIX, scratch_stem

CopyDatabase = Callable[[Path], AbstractContextManager[Path]]
"""Yields a temporary copy of the database in a settlement folder. Raises StoreError."""


class FinishedCopy(NamedTuple):
    """A consistent copy of a carrier's directory in which nothing runs, as a standby has."""

    folder: Path
    root: Root
    """Where it is restored."""
    made_ms: int


def write_whole_backup(
    found: Installation,
    file: IO[bytes],
    *,
    copy_database: CopyDatabase,
    with_chain: bool,
    now_ms: int,
    finished: FinishedCopy | None = None,
) -> list[StoreDamaged]:
    """Back up an installation, whose services may be running; return the damage noticed. Raises LedgerError, OSError.

    Each service is copied at one moment, but not all at the same one. So the order matters. A CDR passes from an agent
    to a node: one that moves meanwhile is in both copies, and counts once. A settlement database may lag behind its
    node, but must not be ahead of it.
    """
    nodes = [str(found.name_of(node)) for node in found.nodes]
    roots = found.describe_roots()
    copied_files = {}
    if finished is not None:
        copy_name = PurePosixPath(str(len(roots)))
        names = {path: str(copy_name / path.relative_to(finished.folder)) for path in finished.folder.rglob("*")}
        copied_files = {path: names[path] for path in sorted(names) if is_regular_file(path)}
        nodes += [names[path] for path in finished.folder.glob("chains/*/data")]
        roots.append(finished.root)
    # After a restore, CDRs are resent from the time of the oldest part.
    made_ms = now_ms if finished is None else finished.made_ms
    writer = BackupWriter(file, BackupInfo(WHOLE_FORMAT, "installation", made_ms, with_chain, roots, nodes))
    for path, name in copied_files.items():
        _copy_file(writer, path, name)
    for folder in found.settlements:
        name = f"{found.name_of(folder)}/{SETTLEMENT_DATABASE}"
        with _unchanged_if_damaged(writer, folder / SETTLEMENT_DATABASE, name), copy_database(folder) as copy:
            _copy_file(writer, copy, name)
    # A large database takes long. If the books have grown meanwhile, the chain anchors lines that were not read.
    found = found.search_again()
    skipped = set[Path | None]()
    for directory in (*found.agents, *found.nodes):
        is_whole = with_chain or has_no_peer(directory)
        skipped.add(_copy_service(writer, found, directory, with_chain=is_whole))
        if not is_whole:
            # A node does not create its store among other files, and learns what these have again.
            skipped.add(directory.resolve())
    for path in found.files:
        name = f"{found.name_of(path.parent)}/{path.name}"
        if path in found.contents:
            writer.add(name, found.contents[path])
        elif path.name == SCHEDULE_FILE:
            # It changes in place. Its account's journal was listed earlier, and so cannot be ahead of the copy.
            # The settlement folder is where the next start looks for abandoned copies.
            folder = next(filter(path.is_relative_to, found.settlements), path.parent)
            with _unchanged_if_damaged(writer, path, name), scratch_stem(folder, OWN_PREFIX) as copy:
                copy.touch(0o600)
                copy_sqlite_file(path, copy)
                _copy_file(writer, copy, name)
        elif path.parent.resolve() not in skipped:
            # Files are replaced through temporary ones, which disappear.
            with suppress(FileNotFoundError):
                _copy_file(writer, path, name)
    writer.finish()
    return writer.damage


@contextmanager
def _unchanged_if_damaged(writer: BackupWriter, database: Path, name: str) -> Iterator[None]:
    """Add a database's file as it is, if the ``with`` block cannot make a consistent copy because of damage."""
    try:
        yield
    except StoreDamaged as error:
        writer.damage.append(error)
        # A running service sets a damaged database aside.
        with suppress(FileNotFoundError):
            _copy_file(writer, database, name)


def _copy_file(writer: BackupWriter, path: Path, name: str) -> None:
    with path.open("rb") as file:
        writer.copy(name, file, os.fstat(file.fileno()).st_size)


def _copy_service(writer: BackupWriter, found: Installation, directory: Path, *, with_chain: bool) -> Path | None:
    """Copy the data of a node or an agent; return the real path of its vault, None if it has none."""
    own = found.name_of(directory)
    assert own is not None
    with open_backup_source(directory, with_chain=with_chain) as source:
        vault = next((Path(part.path).parent for part in source.long_lived if part.name.startswith("vault/")), None)
        places = {
            "spool": found.name_of(read_spool_path(directory) or directory),
            "vault": vault and found.name_of(vault),
        }

        def rename(name: str) -> str:
            first, _, rest = name.partition("/")
            return f"{places.get(first) or own / first}/{rest}"

        copy_source(writer, source, rename)
    return vault and vault.resolve()


def restore_targets(about: BackupInfo, directory: Path | None) -> list[Path]:
    """Return where each directory of a backup goes: into ``directory``, or by default where it was.

    Several directories keep their whole paths below ``directory``.
    """
    if directory is not None and len(about.roots) == 1:
        return [directory]
    return [(directory or Path("/")) / os.path.normpath(f"/{root.path}").lstrip("/") for root in about.roots]


def restore_whole_backup(reader: BackupReader, targets: list[Path], *, now_ms: int) -> None:
    """Restore each directory of a backup into a new or empty one. Raises LedgerError.

    Nothing is put in place before the checksums of all files are verified.
    """
    with disk_errors(targets[0], names_file=True):
        with ExitStack() as stack:
            work = [stack.enter_context(restoring(target)) for target in targets]

            def place(name: str) -> Path:
                number, *rest = PurePosixPath(name).parts
                return work[int(number)].joinpath(*rest)

            for node, members in groupby(reader.members(), key=lambda member: _node_of_rows(member, reader.about)):
                if node:
                    place(node).mkdir(mode=0o700, parents=True, exist_ok=True)
                    restore_rows(place(node), members)
                    continue
                for member in members:
                    write_member(place(member.name), member)
            for node in reader.about.nodes:
                finish_store(place(node))
            for folder in work:
                mark_as_restored(folder, reader.about.made_ms, now_ms)
        for target, root in zip(targets, reader.about.roots, strict=True):
            _set_owner(target, root.user)


def mark_as_restored(folder: Path, copy_ms: int, now_ms: int) -> None:
    """Record in the spools, settlement folders and books that they lack everything since a copy. Raises OSError."""
    for database in list(folder.rglob(SETTLEMENT_DATABASE)):
        note_restore(database.parent, copy_ms, now_ms)
    mark_gaps(folder, copy_ms)
    for settings in list(folder.rglob("carrier.toml")):
        open_books_gap(settings.parent, copy_ms, now_ms)
        for name in ("chains", "invitations"):
            # A backup has no empty folders, but these are locked to add a partner.
            (settings.parent / name).mkdir(mode=0o700, exist_ok=True)


def _node_of_rows(member: BackupMember, about: BackupInfo) -> str:
    """Return the node whose database rows a file of the backup has; empty for any other file."""
    node = member.name.rpartition("/")[0].removesuffix("/rows")
    return node if node in about.nodes and member.name.startswith(f"{node}/rows/") else ""


def _set_owner(directory: Path, user: str) -> None:
    """As root, give a restored directory to the user who had it, if this machine has that user."""
    if os.geteuid() or not user:
        return
    with suppress(KeyError):
        owner = pwd.getpwnam(user)
        for path in (*directory.rglob("*"), directory):
            os.chown(path, owner.pw_uid, owner.pw_gid, follow_symlinks=False)
