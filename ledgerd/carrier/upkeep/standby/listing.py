"""Lists the files of a carrier's directory. Everything is copied, except what a process recreates when it starts."""

import fnmatch
import os
import re
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from ledger.storage.rebuilt_rows import DAMAGED_DIRECTORY, REBUILD_DIRECTORY
from ledgerd.backup.installation import SETTLEMENT_DATABASE, STANDBY_LINK_FILE, TRAFFIC_FILES
from ledgerd.base.runtime.copies.scratch_files import OWN_COPIES
from ledgerd.base.runtime.file_owner import SNAPSHOTS_DIRECTORY
from ledgerd.base.runtime.spool_files import ROUTER_COPIES


def compile_patterns(*patterns: str) -> re.Pattern[str]:
    """Return an expression that matches any of some shell patterns, in which ``*`` also matches a slash."""
    return re.compile("|".join(map(fnmatch.translate, patterns)))


_NOT_COPIED: Final = compile_patterns(
    STANDBY_LINK_FILE,
    SNAPSHOTS_DIRECTORY,
    # A copy would keep the time at which it was first made, and the promoted service would distrust its clock.
    "last-run",
    *("*lost+found", "*/LOCK", "*.sqlite-shm", "*agent/watch.copy", "*/vault/index-*", "*/vault/length-*"),
    *(f"chains/*/data/{name}" for name in ("records", "agent-spool", REBUILD_DIRECTORY, DAMAGED_DIRECTORY)),
    *(f"*/{SETTLEMENT_DATABASE}.{suffix}*" for suffix in ("index", "spill", "erasing", "new", "damaged")),
    *(OWN_COPIES, f"*/{OWN_COPIES}"),
    TRAFFIC_FILES,
    ROUTER_COPIES,
)
_SERVICE_FOLDER: Final = re.compile(r"agent/|chains/[^/]+/(agent|data)/")


class Version(NamedTuple):
    """Changes whenever a file does."""

    inode: int = 0
    size: int = 0
    changed_ns: int = 0


Listing = dict[str, Version]
"""By path in the directory. The path of a folder ends with a slash."""


def version_of(status: os.stat_result) -> Version:
    """Return the version of a file with a status."""
    return Version(status.st_ino, status.st_size, status.st_ctime_ns)


def is_service_folder(name: str) -> bool:
    """Return whether a folder is a spool or a node's data directory, whose files change all the time."""
    return _SERVICE_FOLDER.fullmatch(name) is not None


def list_folders(home: Path, folders: Iterable[str], prefix: str = "") -> Listing:
    """Return the contents of folders, but not those of the service folders inside them. Raises OSError.

    A file is examined before those that it points into: LevelDB's manifest before its tables, and ``db`` before
    ``segments``. Symbolic links are followed. prefix: list only the entries whose names begin with it.
    """
    listing: Listing = {}
    for folder in folders:
        entries = os.listdir(f"{home}/{folder}")  # noqa: PTH208 - a Path costs more than the system call
        for entry in sorted(entries, key=lambda entry: (not entry.startswith("MANIFEST"), entry)):
            name = folder + entry
            if not entry.startswith(prefix) or _NOT_COPIED.match(name):
                continue
            status = os.stat(f"{home}/{name}")  # noqa: PTH116
            if stat.S_ISDIR(status.st_mode):
                listing[f"{name}/"] = Version()
                if not is_service_folder(f"{name}/"):
                    listing |= list_folders(home, [f"{name}/"])
            elif stat.S_ISREG(status.st_mode) and not name.endswith(".new"):
                listing[name] = version_of(status)
    return listing
