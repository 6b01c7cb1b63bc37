"""Follows a file that grows row by row, such as Asterisk's Master.csv, across rotations, from a durable offset.

The offset is saved in the spool after the rows are on disk. After a crash some rows are read again, which does no harm.
The file is identified by its inode and a checksum of its first bytes, so a rotation is noticed whether the file was
renamed or copied and truncated, even while no agent was running. The old file is read to its end before the new one.
A second file has the position at which reading the present file began, and takes over if the first is lost.

Source: docs/connect/agent.md, "Watched files".
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import stat
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import structlog

from ledgerd.intake.agent.inputs.document_reader import TextFormat, check_supports_growing_files, detect_growing_format
from ledgerd.intake.agent.inputs.file_summary import FileObserver, FileSummary
from ledgerd.intake.agent.inputs.position_file import PositionFile
from ledgerd.intake.agent.inputs.watched_files import FollowedFileSettings, without_old_calls
from ledgerd.intake.agent.inputs.watches import StoreDocuments, WatchCounters
from ledgerd.intake.cdr.platforms.base import DOCUMENT_BYTES_MAX, Adapter, FoundDocument

CHUNK_BYTES: Final = 128 * 1024
"""The number of bytes read at a time, unless one row is longer."""
BEGIN_BYTES: Final = 1024
"""The number of bytes at the beginning of the file by whose checksum it is recognized."""
PACKED: Final = (".gz", ".bz2", ".xz", ".zst", ".lz4")
"""Name endings of compressed files, which cannot be followed."""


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
    """The path of the followed file; empty if an earlier release saved this."""


class _NextRows(NamedTuple):
    """The next rows of a file."""

    found: list[FoundDocument]
    used: int
    """The number of bytes of these rows."""
    left: int
    """The number of bytes after the saved offset, including these rows."""
    skipped: int = 0
    """The rows that are not in ``found``."""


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
        self.counters = WatchCounters(waiting_unit="bytes")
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
        self._state: _Progress | None = None
        self._fd = -1
        self._still: tuple[int, int] = (-1, 0)
        """The unread bytes of a rotated file, and since when their number has not changed."""
        self._log = structlog.get_logger().bind(part="watch", watch=settings.name)

    async def poll(self) -> bool:
        """Store the next rows; return whether there may be more. Raises StoreError, OSError."""
        if self._state is None:
            self._state = await asyncio.to_thread(self._load_progress)
        if self._fd < 0 and not await asyncio.to_thread(self._open_file):
            self.counters.waiting = 0
            return False
        if await asyncio.to_thread(self._is_truncated):
            self._close_file()
            return True
        looked = await asyncio.to_thread(self._read_rows, is_end=False)
        if not looked.used and not await asyncio.to_thread(self._is_current):
            if not self._is_settled(looked.left):
                return False
            # The file was rotated and is complete, so a last row without a line end counts, too.
            looked = await asyncio.to_thread(self._read_rows, is_end=True)
            await self._store_rows(looked)
            return await asyncio.to_thread(self._open_next)
        await self._store_rows(looked)
        self.counters.waiting = looked.left - looked.used
        return bool(looked.used)

    async def close(self) -> None:
        """Close the file."""
        self._close_file()

    # -- rows --------------------------------------------------------------------------------------------------------

    def _read_rows(self, *, is_end: bool) -> _NextRows:
        """Return the next rows. Raises EncodingError if the file lacks the column names that its rows need.

        is_end: the file will not grow any more, so its last row needs no line end.
        """
        offset = self._known_progress.offset
        size = os.fstat(self._fd).st_size
        opened = self._opened or self._detect_text_format(is_end=is_end)
        if opened is None:
            return _NextRows([], 0, max(size - offset, 0))
        # The saved offset may be within the column names, which are written long before the first call.
        start = max(offset, opened.start)
        for count in (CHUNK_BYTES, 2 * DOCUMENT_BYTES_MAX):
            data = os.pread(self._fd, count, start)
            text, _ = opened.encoding.to_utf8(data)
            part = opened.reader.read_part(text, 0, is_end=is_end and start + len(data) >= size)
            if part.size or len(data) < CHUNK_BYTES:
                break
        used = start - offset + opened.encoding.encoded_size(text[: part.size])
        recent = without_old_calls(self._adapter, part.found, self._settings.since_ms)
        skipped = len(part.left_out) + len(part.found) - len(recent)
        # Line numbers are removed, because they do not help to find a row in a file that grows without end.
        return _NextRows([one._replace(line=0) for one in recent], used, max(size - offset, 0), skipped)

    def _detect_text_format(self, *, is_end: bool) -> TextFormat | None:
        """Detect the format of the file; None until it has a complete line."""
        for count in (CHUNK_BYTES, 2 * DOCUMENT_BYTES_MAX):
            begin = os.pread(self._fd, count, 0)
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
        if looked.used or (looked.left and not self._known_progress.begin_bytes):
            # After a crash before this line, the rows are read again.
            await asyncio.to_thread(self._save_offset, self._known_progress.offset + looked.used)

    # -- which file --------------------------------------------------------------------------------------------------

    @property
    def _known_progress(self) -> _Progress:
        assert self._state is not None
        return self._state

    def _load_progress(self) -> _Progress:
        """Load the saved offset; on the first run, return where to begin. Raises OSError."""
        path = self._settings.file
        fallback = self._fallback.read()
        if (state := self._position.read() or fallback) is not None:
            # If the state names another path, the file may have been moved here. If not, this is the first run with
            # this file.
            places = (path, *self._rotated_files()) if state.inode else ()
            if state.file in {"", str(path)} or any(self._open_if_same(place, state) for place in places):
                if fallback is None:
                    self._fallback.write(state)
                return state
        state = _Progress(0, 0, file=str(path))
        # Without a position, it is unknown which rows are new. Reading all of them loses none.
        if self._settings.is_from_end and not (self._position.is_damaged or self._fallback.is_damaged):
            with contextlib.suppress(FileNotFoundError):
                state = self._progress_at_end(path)
        self._fallback.write(state)
        self._position.write(state)
        return state

    def _progress_at_end(self, path: Path) -> _Progress:
        """Return the progress at the end of a file's last complete line, so that existing rows are skipped."""
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            status = os.fstat(fd)
            start = max(status.st_size - DOCUMENT_BYTES_MAX, 0)
            offset = start + os.pread(fd, DOCUMENT_BYTES_MAX, start).rfind(b"\n") + 1
            begin = os.pread(fd, BEGIN_BYTES, 0)
        finally:
            os.close(fd)
        return _Progress(status.st_ino, offset, len(begin), zlib.crc32(begin), str(path))

    def _save_offset(self, offset: int) -> None:
        begin = os.pread(self._fd, BEGIN_BYTES, 0)
        state = _Progress(os.fstat(self._fd).st_ino, offset, len(begin), zlib.crc32(begin), str(self._settings.file))
        if not offset:
            self._fallback.write(state)
        self._position.write(state)
        self._state = state

    def _open_file(self) -> bool:
        """Open the file that was being read, even if it was renamed; return False if there is none yet."""
        state = self._known_progress
        path = self._settings.file
        if state.inode:
            places = [path, *self._rotated_files()]
            places.sort(key=lambda place: (status := _stat(place)) is None or status.st_ino != state.inode)
            for place in places:
                if self._open_if_same(place, state):
                    return True
            if not path.exists():
                return False
            self.counters.failed += 1
            self._log.warning(
                "rotated file was not read to its end: import the rest with ledger-agent feed",
                file=str(path),
                offset=state.offset,
            )
        for place in (*([] if state.inode else self._rotated_since_first_run()), path):
            if self._open_if_same(place, _Progress(0, 0)):
                self._save_offset(0)
                return True
        return False

    def _rotated_since_first_run(self) -> list[Path]:
        """Return the rotated versions of the file that were still written to after the first run, the oldest first."""
        noted_ns = min(file.path.stat().st_mtime_ns for file in (self._position, self._fallback) if file.path.exists())
        return [path for path in self._rotated_files() if (now := _stat(path)) and now.st_mtime_ns >= noted_ns]

    def _open_if_same(self, path: Path, state: _Progress) -> bool:
        """Open ``path``, and continue with it if it is the file that ``state`` describes; return whether it is."""
        try:
            fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except FileNotFoundError:
            return False
        status = os.fstat(fd)
        begin = os.pread(fd, state.begin_bytes, 0) if stat.S_ISREG(status.st_mode) else None
        is_it = (
            begin is not None
            and status.st_size >= state.offset
            and zlib.crc32(begin) == state.begin_check
            # An empty file can only be recognized by its inode.
            and (state.begin_bytes > 0 or state.inode in {0, status.st_ino})
        )
        if not is_it:
            os.close(fd)
            return False
        self._fd = fd
        self._opened = None
        self._still = (-1, 0)
        return True

    def _rotated_files(self) -> list[Path]:
        """Return the rotated versions of the file in its folder, the oldest first."""
        path = self._settings.file
        found = []
        with contextlib.suppress(FileNotFoundError):
            for other in path.parent.iterdir():
                if other.name.startswith(path.name) and other != path and other.suffix not in PACKED:
                    with contextlib.suppress(FileNotFoundError):
                        status = other.lstat()
                        if stat.S_ISREG(status.st_mode):
                            found.append((status.st_mtime_ns, other))
        return [other for _, other in sorted(found)]

    def _is_truncated(self) -> bool:
        """Return whether the file was truncated and written again under the same inode."""
        state = self._known_progress
        if os.fstat(self._fd).st_size < state.offset:
            return True
        return zlib.crc32(os.pread(self._fd, state.begin_bytes, 0)) != state.begin_check

    def _is_current(self) -> bool:
        """Return whether the open file is still the one that the platform writes to."""
        ours = os.fstat(self._fd)
        now = _stat(self._settings.file)
        return now is not None and (now.st_ino, now.st_dev) == (ours.st_ino, ours.st_dev)

    def _is_settled(self, left: int) -> bool:
        """Return whether the number of unread bytes, now ``left``, has been the same for ``settle_s`` seconds."""
        size, since_ms = self._still
        now_ms = self._steady_ms()
        if size != left:
            self._still = left, now_ms
            since_ms = now_ms
        return now_ms - since_ms >= self._settings.settle_s * 1000

    def _open_next(self) -> bool:
        """Open the next file after a rotation; return False if there is none yet."""
        ours = os.fstat(self._fd)
        later = [
            path
            for path in self._rotated_files()
            if (now := _stat(path)) and now.st_mtime_ns > ours.st_mtime_ns and now.st_ino != ours.st_ino
        ]
        for path in (*later, self._settings.file):
            before = self._fd
            self._fd = -1
            if self._open_if_same(path, _Progress(0, 0)):
                os.close(before)
                self._save_offset(0)
                self.counters.done += 1
                return True
            self._fd = before
        return False

    def _close_file(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
        self._fd = -1


def _stat(path: Path) -> os.stat_result | None:
    """Return the status of a file, None if it does not exist."""
    with contextlib.suppress(FileNotFoundError):
        return path.stat()
    return None
