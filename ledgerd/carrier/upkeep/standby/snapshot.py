"""Copies a running carrier's directory in a state that a crash could have left, from which every part recovers.

1. Files that may lag behind the rest, but must not be ahead: settlement databases and the positions of sources.
   A large database that has been rewritten is left to ``large_databases``.
2. Books, accounts, keys, settings and any other files.
3. The spools, vaults and chains, while the router cannot commit. Their files are only opened, and read afterwards.
4. If a file of step 2 has changed meanwhile, steps 2 and 3 are repeated. So the books and the chains are of one moment.

Source: docs/operate/availability.md, "How it works".
"""

import time
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, suppress
from fnmatch import fnmatch
from functools import partial
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple

from ledger.storage.durable_files import is_directory
from ledgerd.backup.installation import SETTLEMENT_DATABASE
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.upkeep.standby import large_databases
from ledgerd.carrier.upkeep.standby.changes import Receiver, Remove, Write, encode_frame
from ledgerd.carrier.upkeep.standby.file_changes import (
    TIMESTAMP_STEP_S,
    CopiedFile,
    Copy,
    FileChanged,
    FileOpener,
    OpenFile,
    check_unchanged,
)
from ledgerd.carrier.upkeep.standby.listing import Listing, Version, is_service_folder, list_folders, version_of
from ledgerd.records.vault.vault import Vault

ATTEMPTS_MAX: Final = 8
_POSITIONS: Final = "agent/watch/"
_SETTLEMENTS: Final = "chains/*/settlement"


class _Staged(NamedTuple):
    """The frames of a file that may change in place, as a position and their sizes in the staging file."""

    copied: CopiedFile
    offset: int
    sizes: list[int]


class Update(NamedTuple):
    """What a standby has asked for."""

    before: Copy
    receiver: Receiver
    is_complete: bool = False
    """Wait even for large databases, as the first and the last copy must."""


def stream_snapshot(
    opener: FileOpener, large: large_databases.LargeDatabases, vaults: Sequence[Vault], update: Update
) -> Generator[bytes, None, Copy]:
    """Yield the frames that bring a copy up to date, and return the new copy.

    Raises:
        OSError, StoreError: the frames must be discarded.
    """
    opener.close_deleted()
    with TemporaryFile(dir=opener.home) as staging, ExitStack() as stack:
        snapshot = _Snapshot(opener=opener, large=large, vaults=vaults, update=update, staging=staging)
        snapshot.take(stack)
        after = yield from snapshot.frames()
    # The vaults are no longer frozen.
    for folder in snapshot.ready_folders:
        if folder in after and (files := (yield from large.send(folder, update.receiver))) is not None:
            after = {name: file for name, file in after.items() if _lagging_folder(name) != folder} | files
    return after


def oldest_database_ms(copy: Copy, default_ms: int) -> int:
    """Return the time of a copy's oldest settlement database; 0 if that is unknown."""
    folders = (file for name, file in copy.items() if fnmatch(name, f"{_SETTLEMENTS}/") and name.count("/") == 3)
    return min([default_ms, *(folder.copied_ms for folder in folders)])


def _retry[T](attempt: Callable[[], T]) -> T:
    for _ in range(ATTEMPTS_MAX - 1):
        with suppress(FileChanged, FileNotFoundError):
            return attempt()
    return attempt()


def _lagging_folder(name: str) -> str:
    """Return the folder of a file that may lag behind; empty for other files."""
    folder, _, file = name.rpartition("/")
    if name.startswith(_POSITIONS) and name != _POSITIONS:
        return _POSITIONS
    return f"{folder}/" if file.startswith(SETTLEMENT_DATABASE) else ""


class _Snapshot:
    def __init__(
        self,
        *,
        opener: FileOpener,
        large: large_databases.LargeDatabases,
        vaults: Sequence[Vault],
        update: Update,
        staging: IO[bytes],
    ) -> None:
        self.ready_folders: list[str] = []
        """The settlement folders whose changes were prepared in the background, before anything else was listed."""
        self._opener = opener
        self._large = large
        self._home = opener.home
        self._before = update.before
        self._receiver = update.receiver
        self._is_complete = update.is_complete
        self._staging = staging
        self._vaults = {f"{vault.directory.parent.relative_to(self._home)}/": vault for vault in vaults}
        self._staged: dict[tuple[str, Version], _Staged] = {}
        self._files: dict[str, CopiedFile | _Staged | OpenFile] = {}

    def take(self, stack: ExitStack) -> None:
        """Fix the contents of all files, until ``stack`` is closed."""
        folders = [f"{path.relative_to(self._home)}/" for path in self._home.glob(_SETTLEMENTS)]
        lagging: dict[str, CopiedFile | _Staged] = {}
        in_background = set[str]()
        for folder in [*folders, _POSITIONS]:
            kept = {name: file for name, file in self._before.items() if _lagging_folder(name) == folder}
            copied_ms = now_ms()
            files = None
            try:
                files = _retry(partial(self._stage_lagging, folder))
            except FileChanged as error:
                get_log("standby").warning("busy file was not copied to the standby", where=error.where)
            else:
                if files is None:
                    in_background.add(folder)
                    self.ready_folders += [folder] if self._large.is_ready(folder, kept) else []
            if files is None:
                lagging |= {**kept, folder: self._before.get(folder, CopiedFile())}
            else:
                lagging |= {**files, folder: CopiedFile(copied_ms=copied_ms)}
        self._large.keep_only(in_background)
        for vault in self._vaults.values():
            stack.enter_context(vault.reserve_for_standby())
        stack.enter_context(_retry(self._take_books_and_chains))
        self._files |= {name: file for name, file in lagging.items() if (_lagging_folder(name) or name) in self._files}

    def _list(self, folders: Sequence[str]) -> Listing:
        listing = list_folders(self._home, folders)
        return {name: version for name, version in listing.items() if not _lagging_folder(name)}

    def _list_lagging(self, folder: str) -> Listing:
        if not is_directory(self._home / folder):
            return {}
        return list_folders(self._home, [folder], prefix="" if folder == _POSITIONS else SETTLEMENT_DATABASE)

    def _stage_lagging(self, folder: str) -> dict[str, CopiedFile | _Staged] | None:
        """Return the files of a folder; None if comparing them would delay the update."""
        listing = self._list_lagging(folder)
        database = folder + SETTLEMENT_DATABASE
        version = listing.get(database, Version())
        with ExitStack() as stack:
            if version.size >= large_databases.LARGE_BYTES and self._unchanged(database, version) is None:
                if not self._is_complete:
                    return None
                stack.enter_context(self._large.defer_checkpoints(self._home / folder))
            files = self._stage(listing)
            check_unchanged(listing, self._list_lagging(folder))
        return files

    def _take_books_and_chains(self) -> ExitStack:
        self._files = {**self._stage(listing := self._list([""]))}
        by_chain = defaultdict(list)
        for folder in filter(is_service_folder, listing):
            by_chain[folder.rstrip("/").rpartition("/")[0]].append(folder)
        with ExitStack() as stack:
            resume_router = self._open_service(by_chain.pop("", []), stack)
            for folders in by_chain.values():
                resume_chain = self._open_service(folders, stack)
                resume_chain()
            resume_router()
            check_unchanged(listing, self._list([""]))
            return stack.pop_all()

    def _open_service(self, folders: list[str], stack: ExitStack) -> Callable[[], None]:
        """Open the changed files of the router or of a chain; return a function that unlocks its vault."""
        folder = next((folder for folder in folders if folder in self._vaults), None)
        unlock = (lambda: None) if folder is None else stack.enter_context(self._vaults[folder].freeze())
        files = _retry(partial(self._open_files, folders, stack))
        if folder is not None:
            name = f"{folder}vault/vault.sqlite"
            files.pop(f"{name}-wal", None)
            files.pop(f"{name}-journal", None)
            if isinstance(database := files.get(name), OpenFile):
                files[name] = database._replace(mark=self._vaults[folder].mark_pages())
        self._files |= files
        return unlock

    def _open_files(self, folders: list[str], stack: ExitStack) -> dict[str, CopiedFile | OpenFile]:
        listing = self._list(folders)
        with ExitStack() as opened:
            files = {
                name: self._unchanged(name, version) or self._opener.open(name, version, opened)
                for name, version in listing.items()
            }
            check_unchanged(listing, self._list(folders))
            stack.enter_context(opened.pop_all())
        return files

    def _unchanged(self, name: str, version: Version) -> CopiedFile | None:
        if name.endswith("/"):
            return CopiedFile()
        copied = self._before.get(name)
        return copied if copied is not None and copied.version == version else None

    def _stage(self, listing: Listing) -> dict[str, CopiedFile | _Staged]:
        files = {
            name: self._unchanged(name, version) or self._staged.get((name, version))
            for name, version in listing.items()
        }
        if not all(files.values()):
            time.sleep(TIMESTAMP_STEP_S)
        return {name: file or self._stage_file(name, listing[name]) for name, file in files.items()}

    def _stage_file(self, name: str, version: Version) -> _Staged:
        offset = self._staging.tell()
        sizes = []
        with ExitStack() as stack:
            file = self._opener.open(name, version, stack)
            frames = file.changes_since(self._before.get(name, CopiedFile()), self._receiver)
            try:
                while True:
                    sizes.append(self._staging.write(next(frames)))
            except StopIteration as end:
                self._staged[name, version] = _Staged(end.value, offset, sizes)
        return self._staged[name, version]

    def frames(self) -> Generator[bytes, None, Copy]:
        """Yield the changes, and return the new copy."""
        time.sleep(TIMESTAMP_STEP_S)
        after: Copy = {}
        yield from (encode_frame(Remove(name)) for name in sorted(self._before.keys() - self._files.keys()))
        for name, file in sorted(self._files.items()):
            if isinstance(file, OpenFile):
                after[name] = yield from file.changes_since(self._before.get(name, CopiedFile()), self._receiver)
                # The vault of a stopped chain is not frozen, and the chain may have started.
                if ".sqlite" in name and version_of((self._home / name).stat()) != file.version:
                    raise FileChanged(name)
            elif isinstance(file, _Staged):
                after[name] = file.copied
                yield from self._read_staged(file)
            else:
                after[name] = file
                if name not in self._before:
                    yield encode_frame(Write(name, 0))
        return after

    def _read_staged(self, file: _Staged) -> Iterator[bytes]:
        self._staging.seek(file.offset)
        return map(self._staging.read, file.sizes)
