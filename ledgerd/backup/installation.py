"""Finds what a carrier's directories contain: the data of nodes, agents and settlement services, and other files.

Source: docs/operate/backup.md, "Back up and restore".
"""

import os
import pwd
from collections.abc import Collection, Sequence
from contextlib import suppress
from fnmatch import fnmatch
from pathlib import Path, PurePosixPath
from typing import Final

from ledger.errors import ConfigError
from ledger.genesis import genesis_from_json
from ledger.storage.durable_files import is_directory, is_present, is_regular_file, replace_file
from ledger.storage.rebuilt_rows import DAMAGED_DIRECTORY, NEW_DIRECTORY, REBUILD_DIRECTORY
from ledgerd.backup.backup_file import Root
from ledgerd.backup.files_to_copy import CLOSED_FILE, read_spool_path
from ledgerd.backup.store_reset import OLD_STORES
from ledgerd.base.runtime.control_socket import SOCKET_NAME
from ledgerd.base.runtime.copies.scratch_files import OWN_COPIES
from ledgerd.base.runtime.file_owner import SNAPSHOTS_DIRECTORY
from ledgerd.base.runtime.spool_files import FORMAT_LINE, ROUTER_COPIES
from ledgerd.setup.data_directory import PERMIT_FILE, SPOOL_PATH_FILE

SETTLEMENT_DATABASE: Final = "calls.duckdb"
TRAFFIC_DATABASE: Final = "traffic-sums.duckdb"
TRAFFIC_FILES: Final = "traffic*.duckdb*"
"""Files of these names are derived from the settlement databases and never copied."""
STANDBY_LINK_FILE: Final = "standby.json"
BOOKS_LOG_FILE: Final = "books.log"
BOOKS_HEAD_FILE: Final = "books.head"
_READ_FIRST: Final = ("books.json", BOOKS_HEAD_FILE, BOOKS_LOG_FILE, STANDBY_LINK_FILE)
"""None may be ahead of the next, or of the rest of a backup: the books would name a step that its account lacks."""
SCHEDULE_FILE: Final = "rates.sqlite"
RESTORED_FILE: Final = "restored"
"""Name of the file in a restored settlement folder that has the times of the backup and of the restore."""
_NOT_PLAIN_IN_NODE: Final = (
    *("FORMAT", "FORMAT.new", "LOCK", SPOOL_PATH_FILE, "db", "segments", "archive", "vault"),
    *(PERMIT_FILE, OLD_STORES, "records", REBUILD_DIRECTORY, NEW_DIRECTORY, DAMAGED_DIRECTORY),
)
"""What the node itself hands to a backup, and what it rebuilds."""
_KUBERNETES_COPIES: Final = "..*"
"""A mounted secret has its files in ``..data``, a link to a dated directory, and links to each under its own name."""
_NOT_PLAIN_IN_SETTLEMENT: Final = (f"{SETTLEMENT_DATABASE}*",)


class Installation:
    """The contents of some directories. Symbolic links are followed.

    Attributes:
        roots: the directories, none inside another. The spool of a node's agent is added if it is elsewhere.
        agents: spools, except those of ``nodes``.
        settlements: folders of ``ledger-settle`` that have a database.
        files: all files that may simply be copied.
        contents: of those among them that had to be read before the others were listed.
    """

    def __init__(self, directories: Sequence[Path]) -> None:
        """Search the directories. Raises ConfigError, OSError."""
        self._directories = directories
        self.roots = list[Path]()
        self.nodes = list[Path]()
        self.agents = list[Path]()
        self.settlements = list[Path]()
        self.files = list[Path]()
        self.contents = dict[Path, bytes]()
        self._names = dict[Path, PurePosixPath]()
        """The name in the backup of each directory, by its real path."""
        for directory in sorted(directories, key=lambda path: len(path.resolve().parts)):
            if not is_directory(directory):
                raise ConfigError("no such directory", where=str(directory))
            self._add_root(directory)
        for spool in filter(None, map(read_spool_path, self.nodes)):
            if is_directory(spool):
                self._add_root(spool)
            self.agents = [agent for agent in self.agents if agent.resolve() != spool.resolve()]

    def _add_root(self, directory: Path) -> None:
        if directory.resolve() not in self._names:
            self.roots.append(directory.absolute())
            self._search(directory.absolute(), PurePosixPath(str(len(self.roots) - 1)))

    def _search(self, directory: Path, name: PurePosixPath) -> None:
        if (real := directory.resolve()) in self._names:
            hint = "Replace the symbolic link with the path of its target"
            raise ConfigError(
                "this directory is reachable through more than one path", where=str(directory), actual=real, hint=hint
            )
        self._names[real] = name
        kind = kind_of(directory)
        skipped = ["lost+found", SNAPSHOTS_DIRECTORY, _KUBERNETES_COPIES, TRAFFIC_FILES, ROUTER_COPIES, OWN_COPIES]
        if kind == "agent":
            self.agents.append(directory)
            return
        if kind == "node":
            self.nodes.append(directory)
            skipped += _NOT_PLAIN_IN_NODE
        elif is_regular_file(directory / SETTLEMENT_DATABASE):
            self.settlements.append(directory)
            skipped += _NOT_PLAIN_IN_SETTLEMENT
        elif is_regular_file(directory / "vault.sqlite"):
            # A vault outside its agent's spool. Its indexes are rebuilt, and must not outlive erasures.
            skipped += ["index-*", "length-*"]
        elif is_regular_file(directory / SCHEDULE_FILE):
            skipped += [f"{SCHEDULE_FILE}-journal", f".{SCHEDULE_FILE}.*"]
        skipped += self._read_first(directory)
        for entry in sorted(directory.iterdir()):
            if any(fnmatch(entry.name, pattern) for pattern in skipped):
                continue
            if is_directory(entry):
                self._search(entry, name / entry.name)
            elif is_regular_file(entry):
                self.files.append(entry)
            elif entry.is_symlink():
                hint = "Mount the disk that the link points to, or delete the link"
                raise ConfigError("broken symbolic link", where=str(entry), hint=hint)

    def _read_first(self, directory: Path) -> list[str]:
        """Read the files that must not be ahead of the others; return the names of those that do not exist yet."""
        missing = []
        for name in _READ_FIRST:
            if os.path.lexists(path := directory / name):
                self.contents[path] = path.read_bytes()
            else:
                missing.append(name)
        return missing

    def search_again(self) -> Installation:
        """Return the present contents, unless a service has been added or removed. Raises ConfigError, OSError."""
        present = Installation(self._directories)
        return present if present._services() == self._services() else self

    def _services(self) -> tuple[list[Path], ...]:
        return self.roots, self.nodes, self.agents, self.settlements

    def name_of(self, directory: Path) -> PurePosixPath | None:
        """Return the name of a directory in the backup; None if it was not searched."""
        return self._names.get(directory.resolve())

    def describe_roots(self) -> list[Root]:
        """Return the directories as a backup records them."""
        return [Root(str(root), service_user([root, *root.iterdir()])) for root in self.roots]


def kind_of(directory: Path) -> str:
    """Return ``node`` or ``agent`` for the data directory of one, otherwise an empty string."""
    with suppress(FileNotFoundError, NotADirectoryError, IsADirectoryError):
        if (directory / "FORMAT").read_bytes() == FORMAT_LINE.encode():
            return "agent"
        if any(is_present(directory / name) for name in ("db", "segments", SOCKET_NAME)):
            return "node"
    return ""


def has_no_peer(directory: Path) -> bool:
    """Return whether a node's chain is closed, or is a carrier's chain that it founded alone. Raises OSError."""
    if is_present(directory / CLOSED_FILE):
        return True
    is_of_carrier = is_present(directory.with_name("chain.toml"))
    return is_of_carrier and len(genesis_from_json(directory.with_name("genesis.json").read_bytes()).members) == 1


def note_restore(folder: Path, backup_ms: int, now_ms: int) -> None:
    """Record in a settlement folder that it was restored. The time of an earlier restore's backup is kept."""
    replace_file(folder / RESTORED_FILE, f"{read_restore_time(folder)[0] or backup_ms} {now_ms}\n".encode())


def read_restore_time(folder: Path) -> tuple[int, int]:
    """Return when the backup of a settlement folder was made and when it was restored; zeros if it never was."""
    with suppress(OSError, ValueError):
        backup_ms, restored_ms = map(int, (folder / RESTORED_FILE).read_bytes().split())
        return backup_ms, restored_ms
    return 0, 0


def service_user(paths: Collection[Path]) -> str:
    """Return the first owner other than root of some files; empty if there is none."""
    for path in paths:
        with suppress(KeyError, FileNotFoundError):
            if user_id := path.stat().st_uid:
                return pwd.getpwuid(user_id).pw_name
    return ""
