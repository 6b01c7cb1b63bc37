"""Watches folders for CDR files.

A file is complete when its size and time have not changed for a while, which can be set to 0 if files are renamed into
the folder. Its documents are written to the spool, and then the file is moved to ``done/`` or deleted. After a crash in
between it is read again, which does no harm: the ledger counts a call once.

Moving a file sets its change time (ctime), and the spool has that of the last one. Files in ``done/`` and ``failed/``
with a later time are missing from a restored spool, and are read again at the start. One in ``done/`` that fails then
is moved to ``failed/``.

Source: docs/connect/agent.md, "Watched files".
"""

import asyncio
import contextlib
import os
import re
import stat
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
import structlog

from ledger.errors import ConfigError, EncodingError, StoreError
from ledger.storage.durable_files import disk_errors, is_directory, is_present, replace_file, sync_directory
from ledgerd.agent.sources.mount_point import MountPoint
from ledgerd.agent.sources.position_file import PositionFile
from ledgerd.agent.sources.spooler import describe_fault, validate_document
from ledgerd.agent.sources.watches import StoreDocuments, WatchCounters, check_name, check_options
from ledgerd.base.runtime.clock import parse_time_ms
from ledgerd.base.runtime.spool_gap import reread_from_ms
from ledgerd.cdr.files.document_reader import DocumentChunk, Read, gunzip_reader, read_documents
from ledgerd.cdr.files.file_summary import FileObserver, FileSummary, MovedFile
from ledgerd.cdr.invalid_record_limit import has_too_many_invalid, too_many_invalid_error
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.mapping.adapter import EXPORT
from ledgerd.cdr.platforms.parsed_calls import SourceCall

FILE_BATCH_SIZE: Final = 64
"""The most small files that are stored with the same disk syncs."""
GROUP_BYTES_MAX: Final = 4 * 1024 * 1024
"""The most bytes of files that are stored with the same disk syncs; a larger file is read alone, in chunks."""
SETTLE_S: Final = 5
SETTLE_S_MAX: Final = 86_400
FAULTS_NAMED_MAX: Final = 20
"""The most faults of an invalid file that are written to a text file beside it. All unreadable documents are dead
letters."""
DONE: Final = "done"
FAILED: Final = "failed"
REASON_SUFFIX: Final = ".reason"
SOME_INVALID: Final = "records are invalid and became dead letters"
"""In the first line of the reasons of a file that was read to its end."""

_NUMBER_SUFFIX: Final = re.compile(r"\.[0-9]+\Z")
_FOLDER_OPTIONS: Final = frozenset({"source", "directory", "pattern", "settle_s", "then", "since", "profile"})
_FOLLOW_OPTIONS: Final = frozenset({"source", "follow", "settle_s", "begin", "then", "since", "profile"})
_PROXY_SPOOLS: Final = frozenset(
    {("kamailio-unsent", "kamailio"), ("kamailio-unsent", "kamailio-acc"), ("opensips", "opensips")}
)
"""The names and sources of the watches whose files a proxy writes only for the agent."""

ReadFile = Callable[[Read], Iterator[DocumentChunk]]
"""Yields the documents of a file. Raises EncodingError."""


@dataclass(frozen=True, slots=True)
class FolderSettings:
    """The settings of a watched folder."""

    name: str
    source: str
    """Name of the adapter that reads the files."""
    directory: Path
    pattern: str = "*"
    """A shell pattern for the names of files; hidden files never match."""
    settle_s: int = SETTLE_S
    """How long a file must not have changed to be complete; 0 if files are renamed into the folder."""
    is_deleted: bool = False
    """Files are deleted when their documents are stored, instead of moved to ``done/``."""
    since_ms: int = 0
    """Calls that ended earlier are skipped."""
    profile: Path | None = None
    """How to read an export, which has no adapter of its own."""


@dataclass(frozen=True, slots=True)
class FollowedFileSettings:
    """The settings of a followed file, which grows row by row."""

    name: str
    source: str
    file: Path
    settle_s: int = SETTLE_S
    """How long a rotated file must not have changed before the next file is read."""
    is_from_end: bool = False
    """Rows that the file already has at the first start are skipped."""
    since_ms: int = 0
    """Calls that ended earlier are skipped."""
    profile: Path | None = None
    """How to read an export, which has no adapter of its own."""
    is_deleted: bool = False
    """Rows are blanked out once they are stored, if the agent may write to the file."""


def parse_file_watch_settings(name: str, table: Mapping[str, Any]) -> FolderSettings | FollowedFileSettings:
    """Parse a configuration table ``[watch.NAME]``. Raises ConfigError naming the option."""
    where = f"watch.{name}"
    if not isinstance(table, Mapping):
        raise ConfigError(
            "wrong type", where=where, expected="a table with directory, follow, topic, database, hep or radius"
        )
    check_name(name)
    is_follow = "follow" in table
    if is_follow == ("directory" in table):
        raise ConfigError(
            "exactly one input is required",
            where=where,
            expected="one of directory, follow, topic, database, hep or radius",
        )
    known = _FOLLOW_OPTIONS if is_follow else _FOLDER_OPTIONS
    check_options({name: value for name, value in table.items() if name != "settle_s"}, known, where)
    if "source" not in table:
        raise ConfigError("missing option", where=f"{where}.source", expected="a platform name")
    settle_s = table.get("settle_s", SETTLE_S)
    if isinstance(settle_s, bool) or not isinstance(settle_s, int) or not 0 <= settle_s <= SETTLE_S_MAX:
        expected = f"0 to {SETTLE_S_MAX} seconds"
        raise ConfigError("invalid duration", where=f"{where}.settle_s", expected=expected, actual=settle_s)
    since_ms = parse_since(table, where)
    profile = Path(table["profile"]) if "profile" in table else None
    if profile is not None and (table["source"] != EXPORT or "begin" in table):
        raise ConfigError(f'only allowed with source = "{EXPORT}", and without begin', where=f"{where}.profile")
    if is_follow:
        is_from_end = _option_choice(table, where, "begin", "start", "end") == "end"
        choices = ("delete", "keep") if (name, table["source"]) in _PROXY_SPOOLS else ("keep", "delete")
        is_deleted = _option_choice(table, where, "then", *choices) == "delete"
        if is_deleted and table["source"] not in {source for _, source in _PROXY_SPOOLS}:
            raise ConfigError("only the file of Kamailio or OpenSIPS can be emptied", where=f"{where}.then")
        return FollowedFileSettings(
            name,
            table["source"],
            Path(table["follow"]),
            settle_s,
            is_from_end=is_from_end,
            since_ms=since_ms,
            profile=profile,
            is_deleted=is_deleted,
        )
    is_deleted = _option_choice(table, where, "then", "move", "delete") == "delete"
    directory = Path(table["directory"])
    pattern = table.get("pattern", "*")
    return FolderSettings(
        name,
        table["source"],
        directory,
        pattern,
        settle_s=settle_s,
        is_deleted=is_deleted,
        since_ms=since_ms,
        profile=profile,
    )


def parse_since(table: Mapping[str, Any], where: str) -> int:
    """Return the option ``since`` of a watch; 0 if it has none. Raises ConfigError."""
    try:
        return parse_time_ms(table["since"]) if "since" in table else 0
    except ValueError, TypeError, OverflowError:
        expected = "e.g. 2026-11-21 or 2026-11-21T18:30Z"
        raise ConfigError("invalid time", where=f"{where}.since", expected=expected, actual=table["since"]) from None


def without_old_calls(adapter: Adapter, found: list[FoundDocument], since_ms: int) -> list[FoundDocument]:
    """Return the documents apart from those of calls that ended before ``since_ms``."""
    if not since_ms:
        return found
    recent = []
    for document in (validate_document(adapter, document) for document in found):
        source = None if document.fault else document.source or adapter.parse(document.document)
        if not (isinstance(source, SourceCall) and source.end_ms < since_ms):
            recent.append(document)
    return recent


def _option_choice(table: Mapping[str, Any], where: str, option: str, *choices: str) -> str:
    """Return the value of an option with fixed choices; the default is the first one."""
    value = table.get(option, choices[0])
    if value not in choices:
        expected = " | ".join(choices)
        raise ConfigError("invalid value", where=f"{where}.{option}", expected=expected, actual=value)
    return str(value)


class _FileStamp(NamedTuple):
    """Size, modification time and inode of a file, by which changes are noticed."""

    mtime_ns: int
    size: int
    inode: int


def _stamp_of(status: os.stat_result) -> _FileStamp:
    return _FileStamp(status.st_mtime_ns, status.st_size, status.st_ino)


class _SeenFile(NamedTuple):
    """A file in the folder, and since when it has not changed."""

    stamp: _FileStamp
    since_ms: int
    """Since when the file has not changed, by the monotonic clock."""
    faults: list[str] | None = None
    """The faults of a file that was stored, but could not be moved."""


class _Position(msgspec.Struct, frozen=True):
    """The change time of the file that was moved last, and the inodes of all moved files with that time."""

    moved_ns: int
    inodes: frozenset[int] = frozenset()

    def lacks(self, status: os.stat_result) -> bool:
        """Return whether a file was moved after this position."""
        is_tie = status.st_ctime_ns == self.moved_ns
        return status.st_ino not in self.inodes if is_tie else status.st_ctime_ns > self.moved_ns

    def after(self, statuses: Sequence[os.stat_result]) -> _Position:
        """Return the position after some more files."""
        moved_ns = max((status.st_ctime_ns for status in statuses), default=self.moved_ns)
        inodes = frozenset(status.st_ino for status in statuses if status.st_ctime_ns == moved_ns)
        return _Position(moved_ns, inodes | self.inodes if moved_ns == self.moved_ns else inodes)


class WatchedFolder:
    """Reads the CDR files in one folder.

    Attributes:
        counters: counts since the start.
    """

    def __init__(
        self,
        settings: FolderSettings,
        adapter: Adapter,
        keep: StoreDocuments,
        *,
        steady_ms: Callable[[], int],
        directory: Path,
        read_file: ReadFile | None = None,
        observer: FileObserver | None = None,
    ) -> None:
        """directory: for the file with the position, in the spool's directory. read_file: by default, the adapter."""
        self.name = settings.name
        self.counters = WatchCounters("directory")
        self._settings = settings
        self._adapter = adapter
        self._read_file = read_file or (lambda read: read_documents(adapter, gunzip_reader(read)))
        self._keep = keep
        self._observer = observer
        self._unreported: list[MovedFile] = []
        self._steady_ms = steady_ms
        self._seen: dict[str, _SeenFile] = {}
        self._file = PositionFile(directory / f"{settings.name}.moved.json", _Position)
        self._mount_point = MountPoint(settings.directory, positions=directory, name=settings.name)
        self._spool = directory.parent
        self._position = _Position(0)
        self._has_resumed = False
        self._reading = asyncio.Lock()
        self._log = structlog.get_logger().bind(part="watch", watch=settings.name)

    async def poll(self) -> bool:
        """Read every complete file, the oldest first.

        Always returns False, because no complete file is left to read. Raises StoreError, OSError.
        """
        found = await asyncio.to_thread(self._list_files)
        if not self._has_resumed:
            await self._resume()
            self._has_resumed = True
        await self._report_moved()
        now_ms = self._steady_ms()
        # Files that are gone are forgotten, because a new file may have the same name.
        self._seen = {name: self._update_seen(name, stamp, now_ms) for name, stamp in found.items()}
        self.counters.waiting = len(found)
        complete = [
            (name, seen)
            for name, seen in sorted(self._seen.items(), key=lambda item: (item[1].stamp.mtime_ns, item[0]))
            if now_ms - seen.since_ms >= self._settings.settle_s * 1000
        ]
        for group in self._group(complete):
            await self._import_files(group)
            await self._report_moved()
        self.counters.note_caught_up()
        return False

    async def close(self) -> None:
        """Do nothing: no file stays open between two reads."""

    def _group(self, files: Sequence[tuple[str, _SeenFile]]) -> Iterator[list[tuple[str, _SeenFile]]]:
        """Return the files to read at the same time. Each export takes a process, so they are read one by one."""
        return ([file] for file in files) if self._settings.profile else _group_files(files)

    async def _resume(self) -> None:
        """Read the files again that were moved after the saved position. Raises StoreError, OSError."""
        files = await asyncio.to_thread(self._load_position)
        if files:
            self._log.warning("rereading files in done/ and failed/ that the spool lacks", files=len(files))
        statuses = dict(files)
        failed = list[os.stat_result]()
        for group in self._group([(name, _SeenFile(_stamp_of(status), 0)) for name, status in files]):
            reads = (self._import_file(self._settings.directory / name, seen) for name, seen in group)
            for (name, _), result in zip(group, await asyncio.gather(*reads, return_exceptions=True), strict=True):
                if isinstance(result, BaseException):
                    raise result
                if result:
                    failed += await asyncio.to_thread(self._fail_again, self._settings.directory / name, result)
            await asyncio.to_thread(self._save_position, [statuses[name] for name, _ in group])
        # Only now, because a file that was just moved is later than all those that had yet to be read.
        await asyncio.to_thread(self._save_position, failed)
        if self._observer is not None:
            self._unreported = await asyncio.to_thread(self._list_failed)

    def _fail_again(self, path: Path, faults: Sequence[str]) -> list[os.stat_result]:
        """Put a reread file in ``failed/`` with its reasons; return its status if it was moved. Raises OSError."""
        if path.parent.name == FAILED:
            _write_reasons(path, faults)
            return []
        name = path.name if fnmatchcase(path.name, self._settings.pattern) else _NUMBER_SUFFIX.sub("", path.name)
        place = _unused_path(self._settings.directory / FAILED, name)
        _write_reasons(place, faults)
        path.rename(place)
        for folder in (place.parent, path.parent):
            sync_directory(folder)
        self.counters.failed += 1
        self._log.warning("watched file has invalid records", moved_to=FAILED)
        return [place.lstat()]

    def _list_failed(self) -> list[MovedFile]:
        paths = ((self._settings.directory / name, status) for name, status in self._moved_files([FAILED]))
        return [_describe_moved(path.name, _stamp_of(status), path) for path, status in paths]

    async def _report_moved(self) -> None:
        """Tell the observer about moved files. If that fails, the next poll does. Raises StoreError."""
        if self._observer is not None and self._unreported:
            await asyncio.to_thread(self._observer.note_moved, self.name, self._settings.directory, self._unreported)
        self._unreported = []

    def _load_position(self) -> list[tuple[str, os.stat_result]]:
        """Load the position; return the files that were moved after it, in that order. Raises OSError."""
        saved = self._file.read()
        if saved is None and self._file.is_damaged:
            saved = _Position(0)
        elif saved is None and (from_ms := reread_from_ms(self._spool)) is not None:
            saved = _Position(from_ms * 1_000_000)
        if saved is None:
            # The first run: the files that are already there were read by another agent or release.
            self._position = _Position(0)
            files = []
            for _, status in self._moved_files():
                if self._position.lacks(status):
                    self._position = self._position.after([status])
        else:
            files = [file for file in self._moved_files() if saved.lacks(file[1])]
            self._position = saved
        self._file.write(self._position)
        return sorted(files, key=lambda file: file[1].st_ctime_ns)

    def _moved_files(self, folders: Sequence[str] = (DONE, FAILED)) -> Iterator[tuple[str, os.stat_result]]:
        for folder in folders:
            with contextlib.suppress(FileNotFoundError), os.scandir(self._settings.directory / folder) as entries:
                for entry in entries:
                    # Several watches may share a directory, and a file may have been numbered when it was moved.
                    names = entry.name, _NUMBER_SUFFIX.sub("", entry.name)
                    is_ours = any(fnmatchcase(name, self._settings.pattern) for name in names)
                    is_cdr_file = is_ours and not entry.name.startswith(".") and not entry.name.endswith(REASON_SUFFIX)
                    with contextlib.suppress(FileNotFoundError):
                        if is_cdr_file and entry.is_file(follow_symlinks=False):
                            yield f"{folder}/{entry.name}", entry.stat(follow_symlinks=False)

    def _save_position(self, statuses: Sequence[os.stat_result]) -> None:
        if statuses:
            self._position = self._position.after(statuses)
            self._file.write(self._position)

    def _update_seen(self, name: str, stamp: _FileStamp, now_ms: int) -> _SeenFile:
        before = self._seen.get(name)
        return before if before is not None and before.stamp == stamp else _SeenFile(stamp, now_ms)

    def _list_files(self) -> dict[str, _FileStamp]:
        """Return the regular files in the folder that match the pattern."""
        directory = self._settings.directory
        with disk_errors(directory):
            if not is_directory(directory):
                what = "not a directory" if is_present(directory) else "no such directory"
                raise StoreError(what, where=str(directory), hint=f"Create it, or correct watch.{self.name}.directory")
        self._mount_point.check()
        # This is checked before any file is read, because a file that cannot be moved would be read again and again.
        if not os.access(directory, os.W_OK | os.X_OK):
            raise StoreError(
                "cannot move processed files out of this directory without write permission", where=str(directory)
            )
        for name in (FAILED,) if self._settings.is_deleted else (DONE, FAILED):
            (directory / name).mkdir(mode=0o700, exist_ok=True)
        found = {}
        with os.scandir(directory) as entries:
            for entry in entries:
                if entry.name.startswith(".") or not fnmatchcase(entry.name, self._settings.pattern):
                    continue
                with contextlib.suppress(FileNotFoundError):
                    status = entry.stat(follow_symlinks=False)
                    if stat.S_ISREG(status.st_mode):
                        found[entry.name] = _stamp_of(status)
        return found

    async def _import_files(self, files: Sequence[tuple[str, _SeenFile]]) -> None:
        """Store the documents of files, and move the files away. Raises StoreError, OSError."""
        directory = self._settings.directory
        found = await asyncio.gather(
            *(self._import_file(directory / name, seen) for name, seen in files), return_exceptions=True
        )
        # If one file fails, the others are on disk nevertheless.
        taken = [
            (name, seen._replace(faults=faults))
            for (name, seen), faults in zip(files, found, strict=True)
            if isinstance(faults, list)
        ]
        self._seen.update(taken)
        # All documents are on disk. After a crash before a file is moved, it is read again, and no call counts twice.
        moved: list[str] = []
        try:
            await asyncio.to_thread(self._move_processed, taken, moved)
        finally:
            for name in moved:
                self._count_finished(self._seen.pop(name))
        for failure in found:
            if isinstance(failure, BaseException):
                raise failure

    def _count_finished(self, seen: _SeenFile) -> None:
        """Count a file that was stored and moved away: as failed if it had unreadable CDRs, else as done."""
        self.counters.waiting -= 1
        if seen.faults:
            self.counters.failed += 1
            # The file's name is not logged, because platforms name files after calls.
            self._log.warning("watched file has invalid records", moved_to=FAILED)
        else:
            self.counters.done += 1

    async def _import_file(self, path: Path, seen: _SeenFile) -> list[str] | None:
        """Store the documents of one file; return the faults, None if the file has changed since it was listed.

        A file that has changed was not complete, and will be read again from its beginning.
        """
        if seen.faults is not None:
            return seen.faults
        stamp = seen.stamp
        try:
            # By now, there may be a symbolic link, which must not be followed, or a pipe, for which opening would wait.
            fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
        except FileNotFoundError:
            return None
        try:
            if _stamp_of(os.fstat(fd)) != stamp:
                return None
            summaries = list[FileSummary]()
            faults = await self._store_and_list_faults(self._recent_chunks(fd, summaries))
            if _stamp_of(os.fstat(fd)) != stamp:
                return None
        finally:
            os.close(fd)
        if self._observer is not None and summaries:
            if summaries[0].export or summaries[0].skipped:
                await asyncio.to_thread(self._observer.note_read, self._adapter, path.name, summaries[0])
            else:
                await asyncio.to_thread(self._observer.note_empty, path.name)
        return faults

    def _recent_chunks(self, fd: int, summaries: list[FileSummary]) -> Iterator[DocumentChunk]:
        """Yield a file's chunks without old calls. At its end, add its summary if there is anything to report."""
        summary = FileSummary()
        skipped = 0
        since_ms = self._settings.since_ms
        is_export = False
        for chunk in self._read_file(lambda size: os.read(fd, size)):
            recent = without_old_calls(self._adapter, chunk.found, since_ms)
            summary = chunk.summary or summary
            skipped += len(chunk.left_out) + len(chunk.found) - len(recent)
            is_export |= chunk.summary is not None
            yield chunk._replace(found=recent)
        summary.skipped += skipped
        if is_export or summary.skipped:
            summaries.append(summary.since(since_ms))

    async def _store_and_list_faults(self, pieces: Iterator[DocumentChunk]) -> list[str]:
        """Store the documents of a file chunk by chunk; return the faults."""
        faults: list[str] = []
        refused = documents = 0
        try:
            while (piece := await self._next_chunk(pieces)) is not None:
                if has_too_many_invalid(valid=documents - refused, invalid=refused):
                    stop = too_many_invalid_error(EncodingError, valid=documents - refused, invalid=refused)
                    return [stop.sentence(), *faults]
                if piece.notes:
                    log = self._log.warning if len(piece.notes) > 1 else self._log.info
                    log("capture read", summary=piece.notes[0], problems=list(piece.notes[1:]))
                judged = await self._keep(self._adapter, piece.found)
                bad = [
                    describe_fault(fault, one.line)
                    for one, fault in zip(piece.found, judged, strict=True)
                    if fault is not None
                ]
                documents += len(judged)
                refused += len(bad)
                self.counters.add_stored(judged)
                faults += bad[: FAULTS_NAMED_MAX - len(faults)]
        except EncodingError as error:
            return [error.sentence()]
        if refused:
            rest = f"; {documents - refused} were accepted" if documents > refused else ""
            faults.insert(0, f"{refused} of {documents} {SOME_INVALID}{rest}:")
        return faults

    async def _next_chunk(self, pieces: Iterator[DocumentChunk]) -> DocumentChunk | None:
        """Return the next chunk of a file, None at its end. Files that are read at the same time take turns."""
        async with self._reading:
            return await asyncio.to_thread(next, pieces, None)

    def _move_processed(self, files: Sequence[tuple[str, _SeenFile]], moved: list[str]) -> None:
        """Move processed files to ``done/`` or ``failed/``, or delete them; add each to ``moved``. Raises OSError."""
        directory = self._settings.directory
        changed: dict[Path, None] = {}
        statuses = []
        for name, seen in files:
            path = directory / name
            if not self._is_replaced(path, seen.stamp):
                if not seen.faults and self._settings.is_deleted:
                    path.unlink(missing_ok=True)
                    self._unreported.append(_describe_moved(name, seen.stamp, None))
                else:
                    place = _unused_path(directory / (FAILED if seen.faults else DONE), name)
                    if seen.faults:
                        _write_reasons(place, seen.faults)
                    with contextlib.suppress(FileNotFoundError):
                        path.rename(place)
                        self._unreported.append(_describe_moved(name, seen.stamp, place if seen.faults else None))
                        statuses.append(place.lstat())
                    changed[place.parent] = None
                changed[directory] = None
            moved.append(name)
        for folder in changed:
            sync_directory(folder)
        self._save_position(statuses)

    @staticmethod
    def _is_replaced(path: Path, stamp: _FileStamp) -> bool:
        """Return whether the file at ``path`` was replaced since it was read, so that a new one has to be read."""
        with contextlib.suppress(FileNotFoundError):
            return _stamp_of(path.lstat()) != stamp
        return False


def _write_reasons(path: Path, faults: Sequence[str]) -> None:
    replace_file(path.with_name(path.name + REASON_SUFFIX), "\n".join([*faults, ""]).encode())


def _describe_moved(name: str, stamp: _FileStamp, failed_path: Path | None) -> MovedFile:
    return MovedFile(name, stamp.size, stamp.mtime_ns // 1_000_000, failed_path)


def _group_files(files: Sequence[tuple[str, _SeenFile]]) -> Iterator[list[tuple[str, _SeenFile]]]:
    """Yield files in their order, in groups of up to FILE_BATCH_SIZE, which are stored at the same time."""
    group: list[tuple[str, _SeenFile]] = []
    size = 0
    for name, seen in files:
        if group and (len(group) == FILE_BATCH_SIZE or size + seen.stamp.size > GROUP_BYTES_MAX):
            yield group
            group = []
            size = 0
        group.append((name, seen))
        size += seen.stamp.size
    if group:
        yield group


def _unused_path(directory: Path, name: str) -> Path:
    """Return an unused path in ``directory``: platforms may use a file name again."""
    path = directory / name
    number = 1
    while is_present(path):
        path = directory / f"{name}.{number}"
        number = number + 1
    return path
