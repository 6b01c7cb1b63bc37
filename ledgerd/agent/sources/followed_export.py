"""Follows an export that can only be read as a whole, and stores the calls that each new version adds.

Source: docs/connect/connect.md, "Call exports".
"""

import asyncio
import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import EncodingError
from ledger.storage.durable_files import is_present
from ledgerd.agent.sources.mount_point import MountPoint
from ledgerd.agent.sources.position_file import PositionFile
from ledgerd.agent.sources.rotations.rotated_files import (
    OpenFile,
    RotationMoved,
    describe_missing_rotation,
    list_rotations,
    missing_file_error,
    open_rotation,
    stat_directory,
)
from ledgerd.agent.sources.source_gaps import SourceGaps
from ledgerd.agent.sources.watched_files import FollowedFileSettings, ReadFile, without_old_calls
from ledgerd.agent.sources.watches import StoreDocuments, WatchCounters
from ledgerd.cdr.files.file_summary import FileObserver, FileSummary
from ledgerd.cdr.invalid_record_limit import has_too_many_invalid, too_many_invalid_error
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.rows.export_ids import without_export_id

PAUSE_FACTOR: Final = 5
"""The pause after reading the file is this many times as long as the reading."""
GROWING_MS: Final = 60_000
"""A file that keeps changing for this long is read as soon as it ends with a complete line."""


class _Position(msgspec.Struct, frozen=True):
    """The number of rows that are stored, and their hash."""

    rows: int = 0
    digest: str = ""
    summary: FileSummary = msgspec.field(default_factory=FileSummary)
    """Of the file as it was then, without its charges and its rows before ``since``."""
    modified_ns: int = 0
    """When the file had last been changed; 0 if the saved position lacks this."""
    is_finished: bool = False
    """The file was rotated or removed after these rows were stored."""


class ExportFollower:
    """Follows one export.

    Attributes:
        counters: counts since the start.
    """

    def __init__(
        self,
        settings: FollowedFileSettings,
        adapter: Adapter,
        keep: StoreDocuments,
        *,
        read_file: ReadFile,
        steady_ms: Callable[[], int],
        directory: Path,
        observer: FileObserver | None = None,
    ) -> None:
        """directory: for the file with the position."""
        self.name = settings.name
        self.counters = WatchCounters("file")
        self._gaps = self.counters.gaps = SourceGaps(directory, settings.name, self.counters.count_loss)
        self._settings = settings
        self._adapter = adapter
        self._keep = keep
        self._read_file = read_file
        self._steady_ms = steady_ms
        self._observer = observer
        self._position = PositionFile(directory / f"{settings.name}.export.json", _Position)
        self._file: OpenFile | None = None
        self._directory_status: os.stat_result | None = None
        self._mount_point = MountPoint(settings.file.parent, positions=directory, name=settings.name)
        self._must_continue = False
        """Rows are missing unless the open file begins with the stored ones."""
        self._read_ns = 0
        self._seen: tuple[int, ...] = ()
        self._changed_ms = self._unread_since_ms = self._paused_until_ms = 0
        self._refusal: EncodingError | None = None

    async def poll(self) -> bool:
        """Store the new calls once the file is complete. Raises LedgerError, OSError."""
        try:
            size = await asyncio.to_thread(self._complete_size)
        except RotationMoved:
            return False
        if size:
            begun_ms = self._steady_ms()
            self._refusal = None
            try:
                await self._store_new_rows(size)
            except EncodingError as error:
                if self._file is None or self._file.path == self._settings.file:
                    self._refusal = error
                else:
                    # A rotation will not be corrected, and must not hold up the files after it.
                    cause = f"{self._file.path.name} could not be read: {error.what}"
                    await asyncio.to_thread(self._gaps.add_lost, cause)
            self.counters.waiting = 0
            ended_ms = self._steady_ms()
            self._paused_until_ms = ended_ms + PAUSE_FACTOR * (ended_ms - begun_ms)
        if self._refusal is not None:
            raise self._refusal.with_traceback(None)
        # A file that is still being written is not overdue, unless it has not been read since the start or an error.
        is_reading_current = self._file is not None and self._file.path == self._settings.file
        if is_reading_current and (not self.counters.waiting or self.counters.has_caught_up):
            self.counters.note_caught_up()
        return False

    async def close(self) -> None:
        """Close the file."""
        self._close_file()

    def _close_file(self) -> None:
        if self._file is not None:
            self._file.close()
        self._file = None

    def _open_next(self) -> OpenFile | None:
        """Open the oldest rotation that is newer than the stored rows, or else the file itself, if it exists."""
        path = self._settings.file
        stored = self._position.read() or _Position()
        rotations = [each for each in list_rotations(path) if each.has_usual_name] if stored.modified_ns else []
        newer = [each for each in rotations if each.modified_ns > stored.modified_ns]
        has_saved_file = any(each.modified_ns == stored.modified_ns for each in rotations)
        is_unfinished = bool(stored.rows) and not (stored.is_finished or has_saved_file)
        # An export may be written anew each time. If it is rotated, the oldest rotations are deleted first.
        self._must_continue = bool(newer) and newer == rotations
        if newer:
            since_saved = [each for each in rotations if each.modified_ns >= stored.modified_ns]
            if cause := describe_missing_rotation(newer[0], since_saved):
                self._gaps.add_lost(cause)
            return open_rotation(newer[0])
        with suppress(FileNotFoundError):
            return OpenFile(path)
        if is_unfinished:
            raise missing_file_error(path)
        return None

    def _finish(self, status: os.stat_result) -> None:
        """Note that the open file has left the followed path, and was read as far as possible."""
        if self._refusal is not None:
            self._gaps.add_lost(f"{self._settings.file.name} was removed or rotated, but could not be read")
            self._refusal = None
        stored = self._position.read() or _Position()
        modified_ns = max(stored.modified_ns, status.st_mtime_ns)
        self._position.write(msgspec.structs.replace(stored, modified_ns=modified_ns, is_finished=True))
        self._read_ns = modified_ns
        self._close_file()

    def _is_copied(self, file: OpenFile) -> bool:
        """Return whether the followed file has changed and has a new rotation, as after logrotate's copytruncate."""
        path = self._settings.file
        status = file.status()
        has_changed = self._read_ns not in {0, status.st_mtime_ns}
        if not (has_changed and is_present(path) and os.path.samestat(status, path.stat())):
            return False
        return any(each.has_usual_name and each.modified_ns > self._read_ns for each in list_rotations(path))

    def _complete_size(self) -> int:
        """Return the size of the file if it should be read now, else 0. A renamed file is finished first."""
        path = self._settings.file
        profile = self._settings.profile
        now_ms = self._steady_ms()
        directory = stat_directory(path)
        if self._directory_status is not None and not os.path.samestat(directory, self._directory_status):
            # A share was mounted or unmounted. The open file has left its path, but was not rotated.
            self._close_file()
        self._directory_status = directory
        self._mount_point.check()
        if self._file is not None and self._is_copied(self._file):
            self._close_file()
        if (file := self._file or self._open_next()) is None:
            self.counters.waiting = 0
            self.counters.note_caught_up()
            return 0
        self._file = file
        status = file.status()
        stamp = status.st_ino, status.st_size, status.st_mtime_ns, profile.stat().st_mtime_ns if profile else 0
        if stamp != self._seen:
            self._unread_since_ms = self._unread_since_ms if self.counters.waiting else now_ms
            self._seen = stamp
            self._changed_ms = now_ms
            self.counters.waiting = int(status.st_size > 0)
        if not self.counters.waiting:
            if not (is_present(path) and os.path.samestat(status, path.stat())):
                self._finish(status)
            return 0
        is_settled = now_ms - self._changed_ms >= self._settings.settle_s * 1000
        is_overdue = now_ms - self._unread_since_ms >= GROWING_MS
        is_complete = is_settled or (is_overdue and file.read(status.st_size - 1, 1) == b"\n")
        return status.st_size if is_complete and now_ms >= self._paused_until_ms else 0

    async def _store_new_rows(self, size: int) -> None:
        stored = await asyncio.to_thread(self._position.read) or _Position()
        batches = self._new_rows(size, stored)
        valid = 0
        invalid = 0
        while (batch := await asyncio.to_thread(next, batches, None)) is not None:
            if has_too_many_invalid(valid=valid, invalid=invalid):
                raise too_many_invalid_error(EncodingError, valid=valid, invalid=invalid)
            faults = await self._keep(self._adapter, batch)
            self.counters.add_stored(faults)
            valid = valid + faults.count(None)
            invalid = invalid + len(faults) - faults.count(None)

    def _new_rows(self, size: int, stored: _Position) -> Iterator[list[FoundDocument]]:
        """Yield the rows after the stored ones, or all if those have changed; then save the position."""
        file = self._file
        assert file is not None
        modified_ns = file.status().st_mtime_ns
        offset = 0

        def read(count: int) -> bytes:
            nonlocal offset
            data = file.read(offset, count if file.is_packed else min(count, size - offset))
            offset += len(data)
            return data

        digest = sha256()
        rows = 0
        is_continued = not stored.rows
        summary = FileSummary()
        too_old = 0
        since_ms = self._settings.since_ms
        for chunk in self._read_file(read):
            new = []
            summary = chunk.summary or summary
            for row in chunk.found:
                digest.update(without_export_id(row.document.decode()).encode())
                rows += 1
                if is_continued:
                    new.append(row)
                elif rows == stored.rows:
                    is_continued = digest.hexdigest() == stored.digest
            if recent := without_old_calls(self._adapter, new, since_ms):
                yield recent
            too_old += len(new) - len(recent)
        if not is_continued:
            # If only one rotation is kept, a quiet night replaces it with an empty one while the agent runs.
            is_quiet_night = not rows and bool(self._read_ns)
            if self._must_continue and not is_quiet_night:
                name = self._settings.file.name
                self._gaps.add_lost(f"rotations of {name} before {file.path.name} may have been deleted unread")
            yield from self._new_rows(size, _Position())
            return
        added = (summary.after(stored.summary) if stored.rows else summary).since(since_ms)
        added.skipped += too_old
        if self._observer is not None and added.export and (rows > stored.rows or added.skipped):
            self._observer.note_read(self._adapter, self._settings.file.name, added)
        if file.is_damaged:
            self._gaps.add_lost(f"{file.path.name} is damaged, and could not be read to its end")
        summary = msgspec.structs.replace(summary, stated=None)
        self._position.write(_Position(rows, digest.hexdigest(), summary, modified_ns))
        self._read_ns = modified_ns
        self._must_continue = False
