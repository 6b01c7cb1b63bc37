"""Lists and copies the files in a snapshot of a volume, which are in a state that a crash could have left.

A snapshot is only read, and nothing outside it is. Its files may name the live directories, by a symbolic link or by an
absolute path, so no link is followed unless it stays inside, and such paths are looked up in the snapshot.

Source: docs/operate/snapshots.md.
"""

import os
import shutil
import stat
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatch
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError, StoreLocked
from ledger.storage import data_directory
from ledger.storage.durable_files import is_directory, is_present
from ledgerd.backup.files_to_copy import read_spool_path
from ledgerd.backup.installation import SETTLEMENT_DATABASE
from ledgerd.backup.progress import ByteCounter
from ledgerd.base.runtime.copies.scratch_files import OWN_COPIES
from ledgerd.base.runtime.file_owner import SNAPSHOTS_DIRECTORY
from ledgerd.setup.carrier_location import PRIMARY_LINK_FILE, SETTINGS_FILE, STANDBY_COPY
from ledgerd.setup.data_directory import SPOOL_PATH_FILE

COPIED_BYTES: Final = 64 << 20
"""How much of a file is copied between two reports of the progress."""
_SKIPPED: Final = ("lost+found", SNAPSHOTS_DIRECTORY, OWN_COPIES)


class VolumeSnapshot:
    """The contents of some directories of one snapshot.

    Attributes:
        root: the innermost directory that contains them all. All other paths are relative to it.
        entries: the status of each folder, file and link, parents first.
        links: the target of each symbolic link that stays inside.
        outside: the target of each other one.
    """

    def __init__(self, directories: Sequence[Path]) -> None:
        """List the directories. Raises ConfigError, StoreLocked if a program runs in them, OSError."""
        tops = sorted({directory.resolve() for directory in directories})
        self.root = Path(os.path.commonpath(tops))
        self.entries: dict[Path, os.stat_result] = {}
        self.links: dict[Path, Path] = {}
        self.outside: dict[Path, Path] = {}
        for top in tops:
            if not is_directory(top):
                raise ConfigError("no such directory", where=str(top))
            self._add(top.relative_to(self.root))
        for name in [name for name, status in self.entries.items() if stat.S_ISLNK(status.st_mode)]:
            target = (self.root / name).readlink()
            path = Path(os.path.normpath((self.root / name).parent / target))
            if any(map(path.is_relative_to, tops)):
                self.links[name] = path.relative_to(self.root)
            else:
                self.outside[name] = target
        self._check_usable()

    def _add(self, name: Path) -> None:
        status = (self.root / name).lstat()
        if stat.S_IFMT(status.st_mode) in {stat.S_IFDIR, stat.S_IFREG, stat.S_IFLNK}:
            self.entries[name] = status
        if stat.S_ISDIR(status.st_mode):
            for entry in sorted((self.root / name).iterdir()):
                if not any(fnmatch(entry.name, pattern) for pattern in _SKIPPED):
                    self._add(name / entry.name)

    def _check_usable(self) -> None:
        for folder in self.folders_with(PRIMARY_LINK_FILE):
            if folder / STANDBY_COPY in self.entries:
                hint = "Take snapshots on the primary, or run ledgerctl backup FILE on the standby"
                raise ConfigError("this is the directory of a standby", where=str(self.root / folder), hint=hint)
        if not any(map(self.folders_with, ("FORMAT", "cursor", "CURRENT", SETTINGS_FILE, SETTLEMENT_DATABASE))):
            raise ConfigError("the directory contains no node, agent or settlement data", where=str(self.root))
        for folder in self.folders_with("LOCK"):
            try:
                os.close(data_directory.lock(self.root / folder, "directory", is_shared=True))
            except StoreLocked as error:
                raise StoreLocked.from_error(error, hint="Specify a snapshot of it, or stop that process") from None

    def files(self) -> Iterator[tuple[Path, int]]:
        """Yield each regular file with its size."""
        return ((name, status.st_size) for name, status in self.entries.items() if stat.S_ISREG(status.st_mode))

    def folders_with(self, file_name: str) -> list[Path]:
        """Return the folders that have a regular file of this name."""
        return [name.parent for name, _ in self.files() if name.name == file_name]

    def missing_spools(self) -> dict[Path, Path]:
        """Return, for each node whose agent's spool is not in the snapshot, the original path of that spool."""
        names = {folder.name for folder in self.folders_with("FORMAT")} | {link.name for link in self.links}
        missing = {}
        for node in self.folders_with(SPOOL_PATH_FILE):
            spool = read_spool_path(self.root / node)
            # A carrier has several spools of one name.
            is_of_carrier = node.parent / "chain.toml" in self.entries
            if spool is not None and not (
                node.parent / spool.name in self.entries if is_of_carrier else spool.name in names
            ):
                missing[self.root / node] = spool
        return missing

    def make_folders_and_links(self, target: Path) -> None:
        """Create all but the regular files in another directory. Its links stay inside it. Raises OSError."""
        for name, status in self.entries.items():
            if stat.S_ISDIR(status.st_mode):
                (target / name).mkdir(mode=0o700, parents=True, exist_ok=True)
        for name, linked in self.links.items():
            (target / name).symlink_to(os.path.relpath(target / linked, (target / name).parent))

    def copy_file(self, name: Path, target: Path, counter: ByteCounter, *, is_durable: bool) -> None:
        """Copy a file to its place in another directory, for its owner only. Raises OSError."""
        with (self.root / name).open("rb", buffering=0) as source, (target / name).open("xb") as copy:
            os.fchmod(copy.fileno(), 0o600)
            # Within one btrfs, XFS or ZFS, this shares the blocks. Between file systems, it may fail.
            # A Python that was built for an old C library, such as conda-forge's, lacks the function.
            with suppress(OSError, AttributeError):
                while size := os.copy_file_range(source.fileno(), copy.fileno(), COPIED_BYTES):
                    counter.add(size)
            shutil.copyfileobj(counter.watch(source), copy)
            copy.flush()
            if is_durable:
                os.fsync(copy.fileno())


def find_original(folder: Path, paths: Iterable[Path]) -> Path | None:
    """Return the path that a folder of a snapshot had in the live system; None if there is no sign of it.

    It is the one below which the folder has most of these absolute paths, which a configuration names.
    """
    votes = Counter(
        parent for path in paths for parent in reversed(path.parents) if is_present(folder / path.relative_to(parent))
    )
    return max(votes, key=lambda parent: (votes[parent], -len(parent.parts)), default=None)
