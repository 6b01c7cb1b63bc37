"""Follows a file that grows row by row, such as Asterisk's Master.csv, across rotations, from a durable offset.

The offset is saved in the spool after the rows are on disk. After a crash some rows are read again, which does no harm.
A second file has the position at which reading the present file began, and takes over if the first is lost.

A file is identified by a checksum of its first bytes, so it is found again whether it was renamed, copied or
compressed, even while no agent was running. It is read to its end, then every newer rotation, and then the new file.
A gap is recorded before the position moves past it.

Source: docs/operate/sources.md, "Rotation".
"""

import asyncio
import contextlib
import os
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import structlog

from ledger.errors import EncodingError
from ledger.storage.durable_files import is_present
from ledgerd.agent.sources.erasure.stored_rows import blank_rows
from ledgerd.agent.sources.mount_point import MountPoint
from ledgerd.agent.sources.position_file import PositionFile
from ledgerd.agent.sources.rotations.rotated_files import (
    HEAD_BYTES,
    OpenFile,
    Rotation,
    RotationMoved,
    list_rotations,
    missing_file_error,
    open_rotation,
    stat_directory,
)
from ledgerd.agent.sources.rotations.rotation_history import Backlog, RotationHistory
from ledgerd.agent.sources.source_gaps import SourceGaps
from ledgerd.agent.sources.watched_files import FollowedFileSettings, without_old_calls
from ledgerd.agent.sources.watches import StoreDocuments, WatchCounters
from ledgerd.cdr.files.document_reader import TextFormat, check_supports_growing_files, detect_growing_format
from ledgerd.cdr.files.file_summary import FileObserver, FileSummary
from ledgerd.cdr.platforms.base import DOCUMENT_BYTES_MAX, Adapter, FoundDocument

CHUNK_BYTES: Final = 128 * 1024
"""The number of bytes read at a time, unless one row is longer."""


class _Progress(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How far a file has been read."""

    inode: int
    """The file's inode; 0 if there was no file yet. In this case, the first file that appears is read from its
    beginning."""
    offset: int
    """The number of bytes at the beginning of the file whose rows are stored."""
    begin_bytes: int = 0
    begin_check: int = 0
    """CRC-32 of the first ``begin_bytes`` of the file, which never change."""
    file: str = ""
    """The path of the followed file; empty if the saved position lacks it."""


class _NextRows(NamedTuple):
    """The next rows of a file."""

    found: list[FoundDocument]
    used: int
    """The number of bytes of these rows."""
    left: int
    """The number of bytes after the saved offset, including these rows."""
    skipped: int = 0
    """The rows that are not in ``found``."""
    is_last: bool = True
    """The file had no further complete rows when these were read."""


class FileFollower:
    """Follows one growing file.

    Attributes:
        counters: counts since the start.
    """

    def __init__(
        self,
        settings: FollowedFileSettings,
        adapter: Adapter,
        keep: StoreDocuments,
        *,
        steady_ms: Callable[[], int],
        directory: Path,
        observer: FileObserver | None = None,
    ) -> None:
        """directory: for the file with the saved offset. Raises EncodingError if the adapter reads no growing files."""
        self.name = settings.name
        self.counters = WatchCounters("file", waiting_unit="bytes")
        self._gaps = self.counters.gaps = SourceGaps(directory, settings.name, self.counters.count_loss)
        self._settings = settings
        self._adapter = adapter
        self._keep = keep
        self._observer = observer
        self._steady_ms = steady_ms
        check_supports_growing_files(adapter)
        self._opened: TextFormat | None = None
        """The format of the open file."""
        self._position = PositionFile(directory / f"{settings.name}.json", _Progress)
        self._fallback = PositionFile(directory / f"{settings.name}.start.json", _Progress)
        self._history = RotationHistory(directory / f"{settings.name}.rotations.json", settings.file)
        self._state: _Progress | None = None
        self._file: OpenFile | None = None
        self._begin = b""
        """The beginning of the open file, as last seen."""
        self._directory_status: os.stat_result | None = None
        self._mount_point = MountPoint(settings.file.parent, positions=directory, name=settings.name)
        self._has_deleted_earlier = False
        """The rows before the offset at which the file was opened have been deleted."""
        self._still: tuple[int, int] = (-1, 0)
        """The unread bytes of a rotated file, and since when their number has not changed."""
        self._log = structlog.get_logger().bind(part="watch", watch=settings.name)

    async def poll(self) -> bool:
        """Store the next rows; return whether there may be more. Raises StoreError, OSError."""
        try:
            return await self._store_next_rows()
        except RotationMoved:
            return False

    async def _store_next_rows(self) -> bool:
        if not await asyncio.to_thread(self._choose_file):
            self.counters.waiting = 0
            self.counters.note_caught_up()
            return False
        looked = await asyncio.to_thread(self._read_rows, is_end=False)
        is_current = await asyncio.to_thread(self._is_current)
        if not looked.used and not is_current:
            return await self._finish_rotated(looked.left)
        await self._store_rows(looked)
        self.counters.waiting = looked.left - looked.used
        if is_current and looked.is_last:
            self.counters.note_caught_up()
        return bool(looked.used)

    async def close(self) -> None:
        """Close the file."""
        self._close_file()

    async def _finish_rotated(self, left: int) -> bool:
        """Go on to the next file once a rotated one is complete; return whether there is one.

        left: the bytes of its last row, if that has no line end.
        """
        if self._open_file.is_packed or self._is_settled(left):
            # The file is complete, so a last row without a line end counts, too, unless damage has cut it off.
            looked = await asyncio.to_thread(self._read_rows, is_end=not self._open_file.is_damaged)
            await self._store_rows(looked)
            has_grown = looked.used and not looked.is_last
            if has_grown or await asyncio.to_thread(self._leave_rotated, looked.left - looked.used):
                return True
        if self._file is None or not await asyncio.to_thread(self._has_newer_rows):
            self.counters.waiting = 0
            self.counters.note_caught_up()
        return False

    # -- rows --------------------------------------------------------------------------------------------------------

    def _read_rows(self, *, is_end: bool) -> _NextRows:
        """Return the next rows. Raises EncodingError if the file lacks the column names that its rows need.

        is_end: the file will not grow any more, so its last row needs no line end.
        """
        file = self._open_file
        offset = self._known_progress.offset
        opened = self._opened or self._detect_text_format(is_end=is_end)
        if opened is None:
            return _NextRows([], 0, len(file.read(offset, CHUNK_BYTES)))
        # The saved offset may be within the column names, which are written long before the first call.
        start = max(offset, opened.start)
        for count in (CHUNK_BYTES, 2 * DOCUMENT_BYTES_MAX):
            data = file.read(start, count)
            text, _ = opened.encoding.to_utf8(data)
            part = opened.reader.read_part(text, 0, is_end=is_end and len(data) < count)
            if part.size or len(data) < CHUNK_BYTES:
                break
        size = start + len(data) if file.is_packed else file.status().st_size
        used = start - offset + opened.encoding.encoded_size(text[: part.size])
        recent = without_old_calls(self._adapter, part.found, self._settings.since_ms)
        skipped = len(part.left_out) + len(part.found) - len(recent)
        # Line numbers are removed, because they do not help to find a row in a file that grows without end.
        found = [one._replace(line=0) for one in recent]
        return _NextRows(found, used, max(size - offset, 0), skipped, is_last=len(data) < count)

    def _detect_text_format(self, *, is_end: bool) -> TextFormat | None:
        """Detect the format of the file; None until it has a complete line."""
        for count in (CHUNK_BYTES, 2 * DOCUMENT_BYTES_MAX):
            begin = self._open_file.read(0, count)
            if b"\n" in begin or b"\r" in begin or (is_end and begin):
                opened = detect_growing_format(self._adapter, begin)
                self._opened = opened if opened.is_head_whole or is_end else None
                break
        return self._opened

    async def _store_rows(self, looked: _NextRows) -> None:
        """Store rows in the spool, then save the new offset."""
        if looked.found:
            self.counters.add_stored(await self._keep(self._adapter, looked.found))
        if looked.skipped and self._observer is not None:
            summary = FileSummary(skipped=looked.skipped, is_continued=True)
            await asyncio.to_thread(self._observer.note_read, self._adapter, self._settings.file.name, summary)
        if self._settings.is_deleted:
            await asyncio.to_thread(self._delete_stored, looked)
        if looked.used or (looked.left and not self._known_progress.begin_bytes):
            # After a crash before this line, the rows are read again.
            await asyncio.to_thread(self._save_offset, self._known_progress.offset + looked.used)

    def _delete_stored(self, looked: _NextRows) -> None:
        """Delete the rows that were just stored, and the first time also those before them."""
        file = self._open_file
        offset = self._known_progress.offset
        end = offset + looked.used
        start = offset if self._has_deleted_earlier or self._settings.is_from_end else 0
        # If the file was truncated since its rows were read, these offsets are those of new rows.
        if start < end and not self._is_truncated() and file.reaches(end):
            blank_rows(file, start, end, self._is_skipped if looked.skipped or start < offset else None)
            if start < HEAD_BYTES and (begin := file.read_head()) != self._begin:
                # After a crash before this, the file counts as replaced, and is read again from its beginning.
                self._begin = begin
                self._save_offset(offset, is_first=True)
        self._has_deleted_earlier = True

    def _is_skipped(self, row: bytes) -> bool:
        """Return whether a row is not stored when it is read."""
        if self._opened is None:
            return True
        part = self._opened.reader.read_part(row + b"\n", 0, is_end=False)
        return not without_old_calls(self._adapter, part.found, self._settings.since_ms)

    # -- which file --------------------------------------------------------------------------------------------------

    @property
    def _known_progress(self) -> _Progress:
        assert self._state is not None
        return self._state

    @property
    def _open_file(self) -> OpenFile:
        assert self._file is not None
        return self._file

    def _choose_file(self) -> bool:
        """Open the file with the next rows; return False if there is none yet. Raises StoreError, OSError."""
        directory = stat_directory(self._settings.file)
        if self._directory_status is not None and not os.path.samestat(directory, self._directory_status):
            # A share was mounted or unmounted. The open file has left its path, but was not rotated.
            self._close_file()
        self._directory_status = directory
        self._mount_point.check()
        if self._state is None:
            self._state = self._load_progress()
        if self._file is not None and self._is_truncated():
            self._close_file()
        state = self._state
        if self._file is None and not self._is_finished(state):
            self._switch_to(self._find_saved(state))
        if self._file is None:
            return self._open_next(is_saved_gone=not self._is_finished(state) and self._had_rows(state))
        if not self._has_rows(self._begin, state) and self._is_current():
            # All files begin like one without rows, so it may have been filled and emptied since the last look.
            self._open_next(is_saved_gone=False)
        return True

    def _load_progress(self) -> _Progress:
        """Load the saved offset; on the first run, return where to begin. Raises OSError."""
        path = self._settings.file
        fallback = self._fallback.read()
        has_history = self._history.load()
        if (state := self._position.read() or fallback) is not None:
            saved = self._find_saved(state)
            with contextlib.closing(saved) if saved is not None else contextlib.nullcontext():
                # If the state names another path, the file may have been moved here. If not, this is the first run
                # with this file.
                if state.file in {"", str(path)} or saved is not None:
                    if state.inode and not has_history:
                        self._begin_history(saved)
                    if fallback is None:
                        self._fallback.write(state)
                    return state
        state = _Progress(0, 0, file=str(path))
        # Without a position, it is unknown which rows are new. Reading all of them loses none.
        if self._settings.is_from_end and not (self._position.is_damaged or self._fallback.is_damaged):
            with contextlib.suppress(FileNotFoundError):
                state = self._progress_at_end(path)
        if not has_history and (is_present(path) or list_rotations(path)):
            self._pass_rotations()
        self._fallback.write(state)
        self._position.write(state)
        return state

    def _begin_history(self, saved: OpenFile | None) -> None:
        """Begin the history for a position that has none. saved: the position's file."""
        if saved is not None and saved.path == self._settings.file:
            self._pass_rotations()
        else:
            self._history.begin(self._saved_ns() if saved is None else saved.status().st_mtime_ns)

    def _pass_rotations(self) -> None:
        """Begin the history so that none of the present rotations is read."""
        rotations = list_rotations(self._settings.file)
        self._history.begin(rotations[-1].modified_ns if rotations else 0, rotations)

    def _saved_ns(self) -> int:
        """Return when the position was last saved."""
        return next(file.path.stat().st_mtime_ns for file in (self._position, self._fallback) if is_present(file.path))

    def _progress_at_end(self, path: Path) -> _Progress:
        """Return the progress at the end of a file's last complete line, so that existing rows are skipped."""
        with contextlib.closing(OpenFile(path)) as file:
            status = file.status()
            start = max(status.st_size - DOCUMENT_BYTES_MAX, 0)
            offset = start + file.read(start, DOCUMENT_BYTES_MAX).rfind(b"\n") + 1
            begin = file.read_head()
        return _Progress(status.st_ino, offset, len(begin), zlib.crc32(begin), str(path))

    def _save_offset(self, offset: int, *, is_first: bool = False) -> None:
        """is_first: reading the open file begins here."""
        file = self._open_file
        # If the file was truncated since its rows were read, the position is one in its copy.
        if not file.is_packed and (begin := file.read_head()).startswith(self._begin):
            self._begin = begin
        state = _Progress(
            file.status().st_ino, offset, len(self._begin), zlib.crc32(self._begin), str(self._settings.file)
        )
        if is_first or not offset:
            self._fallback.write(state)
        self._position.write(state)
        self._state = state

    def _is_finished(self, state: _Progress) -> bool:
        return self._history.is_finished(state.begin_bytes, state.begin_check, state.offset)

    def _has_rows(self, begin: bytes, state: _Progress) -> bool:
        """Return whether a file with this beginning had more than column names when ``state`` was saved."""
        seen_bytes = max(state.offset, state.begin_bytes)
        if not seen_bytes:
            return False
        try:
            return seen_bytes > (self._opened or detect_growing_format(self._adapter, begin)).start
        except EncodingError:
            return True

    def _had_rows(self, state: _Progress) -> bool:
        """Return whether a saved file that was not found had rows. Otherwise, the next file begins like it."""
        if not state.begin_bytes:
            return False
        rotation = self._history.find_backlog().rotation
        with contextlib.suppress(FileNotFoundError):
            file = OpenFile(self._settings.file) if rotation is None else open_rotation(rotation)
            with contextlib.closing(file):
                begin = file.read_head()
                return not _begins_as_saved(begin, state) or self._has_rows(begin, state)
        return True

    def _find_saved(self, state: _Progress) -> OpenFile | None:
        """Open the file that ``state`` describes, wherever it is now; None if it is gone, or had no rows."""
        if not state.begin_bytes:
            return None
        # Of several copies, the one that was being read is the best, and then the newest.
        rotations = sorted(
            list_rotations(self._settings.file), key=lambda each: (each.inode != state.inode, -each.modified_ns)
        )
        places: list[Rotation | None] = [None, *rotations]
        for place in places:
            try:
                file = OpenFile(self._settings.file) if place is None else open_rotation(place)
            except FileNotFoundError:
                continue
            except PermissionError:
                # Old rotations and other people's files need not be readable.
                if place is None or place.inode == state.inode or self._history.is_new(place):
                    raise
                continue
            with contextlib.ExitStack() as stack:
                stack.callback(file.close)
                begin = file.read_head()
                if _begins_as_saved(begin, state) and self._has_rows(begin, state) and file.reaches(state.offset):
                    stack.pop_all()
                    return file
        return None

    def _leave_rotated(self, left: int) -> bool:
        """Note that the open file was read to its end, and open the next one; return False if there is none yet.

        left: the bytes at its end that are no row.
        """
        file = self._open_file
        size = self._known_progress.offset + left
        if file.is_damaged:
            self._record_gap(f"{file.path.name} is damaged, and could not be read to its end")
        if left:
            self._save_offset(size)
        self._history.finish(self._begin, size, file.status().st_mtime_ns)
        if file.is_packed:
            self._close_file()
        has_next = self._open_next(is_saved_gone=False)
        self.counters.done += has_next
        return has_next

    def _open_next(self, *, is_saved_gone: bool) -> bool:
        """Open the oldest unread rotation, or else the file itself; return False if there is no other file.

        is_saved_gone: the file that was being read has disappeared before its end was reached.
        """
        path = self._settings.file
        if not self._history.is_begun:
            # The directory has been without the file and its rotations since the first run.
            if not (is_present(path) or list_rotations(path)):
                return False
            self._history.begin(self._saved_ns())
        backlog = self._history.find_backlog()
        is_open = self._file is not None and self._is_current()
        file = None
        if backlog.rotation is not None:
            file = open_rotation(backlog.rotation)
        elif not is_open:
            with contextlib.suppress(FileNotFoundError):
                file = OpenFile(path)
        state = self._known_progress
        # A file without rows is known only by its inode, and any rotation in the directory may be that file.
        if self._file is None and state.inode and not (self._is_finished(state) or list_rotations(path)):
            is_saved_gone |= file is None or file.status().st_ino != state.inode
        if file is None:
            if is_saved_gone:
                raise missing_file_error(path)
            self._record_losses(backlog, is_saved_gone=False)
            return False
        try:
            self._switch_to(file)
            self._record_losses(backlog, is_saved_gone=is_saved_gone)
            self._save_offset(backlog.offset, is_first=True)
        except BaseException:
            # The saved position is still that of the previous file.
            self._close_file()
            raise
        return True

    def _record_losses(self, backlog: Backlog, *, is_saved_gone: bool) -> None:
        name = self._settings.file.name
        state = self._known_progress
        # Rotations are deleted oldest first. While an old one is left, none of the newer ones can be missing.
        has_lost_all_old = self._history.had_old_rotation and not backlog.has_old_rotation
        oldest = backlog.rotation
        # The inode of a deleted file soon returns as that of a new or a compressed one.
        has_own_inode = oldest is not None and not oldest.is_packed and not self._is_finished(state)
        is_saved_file = oldest is not None and has_own_inode and oldest.inode == state.inode
        # If a file with rows has been rotated away, even an empty rotation shows that there were others meanwhile.
        successor = oldest or (backlog.first if self._is_finished(state) else None)
        if backlog.unreadable:
            names = ", ".join(rotation.path.name for rotation in backlog.unreadable)
            self._record_gap(f"{names} could not be decompressed")
        elif is_saved_gone:
            self._record_gap(f"{name} was rotated or replaced, and the old file was gone before its end was read")
        elif successor is not None and has_lost_all_old and not is_saved_file:
            self._record_gap(f"rotations of {name} before {successor.path.name} may have been deleted unread")
        elif backlog.missing and not is_saved_file:
            self._record_gap(backlog.missing)
        self._history.note_look(backlog)

    def _record_gap(self, cause: str) -> None:
        self._gaps.add_lost(cause)
        self._log.warning(
            "rotated file was not read to its end: import the rest with ledgerctl feed",
            file=str(self._settings.file),
            offset=self._known_progress.offset,
            cause=cause,
        )

    def _switch_to(self, file: OpenFile | None) -> None:
        self._close_file()
        self._file = file
        self._begin = b"" if file is None else file.read_head()
        self._still = (-1, 0)
        self._has_deleted_earlier = False

    def _is_truncated(self) -> bool:
        """Return whether the file was truncated and written again under the same inode."""
        file = self._open_file
        if file.is_packed:
            return False
        return not (file.reaches(self._known_progress.offset) and file.read_head().startswith(self._begin))

    def _is_current(self) -> bool:
        """Return whether the open file is still the one that the platform writes to."""
        now = _stat(self._settings.file)
        return now is not None and os.path.samestat(now, self._open_file.status())

    def _has_newer_rows(self) -> bool:
        """Return whether rows are waiting in a later file than the open, rotated one."""
        ours = self._open_file.status()
        now = _stat(self._settings.file)
        others = (each for each in list_rotations(self._settings.file) if each.inode != ours.st_ino)
        has_later_rotation = any(each.has_usual_name and each.modified_ns >= ours.st_mtime_ns for each in others)
        return has_later_rotation or (now is not None and now.st_size > 0)

    def _is_settled(self, left: int) -> bool:
        """Return whether the number of unread bytes, now ``left``, has been the same for ``settle_s`` seconds."""
        size, since_ms = self._still
        now_ms = self._steady_ms()
        if size != left:
            self._still = left, now_ms
            since_ms = now_ms
        return now_ms - since_ms >= self._settings.settle_s * 1000

    def _close_file(self) -> None:
        if self._file is not None:
            self._file.close()
        self._file = None
        self._opened = None


def _begins_as_saved(begin: bytes, state: _Progress) -> bool:
    return zlib.crc32(begin[: state.begin_bytes]) == state.begin_check


def _stat(path: Path) -> os.stat_result | None:
    """Return the status of a file, None if it does not exist."""
    with contextlib.suppress(FileNotFoundError):
        return path.stat()
    return None
