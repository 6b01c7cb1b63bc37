"""Follows an export that can only be read as a whole, and stores the calls that each new version adds.

Source: docs/connect/connect.md, "Call exports".
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import EncodingError
from ledgerd.intake.agent.inputs.file_summary import FileObserver, FileSummary
from ledgerd.intake.agent.inputs.position_file import PositionFile
from ledgerd.intake.agent.inputs.watched_files import FollowedFileSettings, ReadFile, without_old_calls
from ledgerd.intake.agent.inputs.watches import StoreDocuments, WatchCounters
from ledgerd.intake.cdr.invalid_record_limit import has_too_many_invalid, too_many_invalid_error
from ledgerd.intake.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.intake.cdr.rows.export_ids import without_export_id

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
        self.counters = WatchCounters()
        self._settings = settings
        self._adapter = adapter
        self._keep = keep
        self._read_file = read_file
        self._steady_ms = steady_ms
        self._observer = observer
        self._position = PositionFile(directory / f"{settings.name}.export.json", _Position)
        self._fd = -1
        self._seen: tuple[int, ...] = ()
        self._changed_ms = self._unread_since_ms = self._paused_until_ms = 0
        self._refusal: EncodingError | None = None

    async def poll(self) -> bool:
        """Store the new calls once the file is complete. Raises LedgerError, OSError."""
        if size := await asyncio.to_thread(self._complete_size):
            begun_ms = self._steady_ms()
            self._refusal = None
            try:
                await self._store_new_rows(size)
            except EncodingError as error:
                self._refusal = error
            self.counters.waiting = 0
            ended_ms = self._steady_ms()
            self._paused_until_ms = ended_ms + PAUSE_FACTOR * (ended_ms - begun_ms)
        if self._refusal is not None:
            raise self._refusal.with_traceback(None)
        return False

    async def close(self) -> None:
        """Close the file."""
        self._close_file()

    def _close_file(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
        self._fd = -1

    def _complete_size(self) -> int:
        """Return the size of the file if it should be read now, else 0. A renamed file is finished first."""
        path = self._settings.file
        profile = self._settings.profile
        now_ms = self._steady_ms()
        if self._fd < 0:
            if not path.is_file():
                return 0
            self._fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        status = os.fstat(self._fd)
        stamp = status.st_ino, status.st_size, status.st_mtime_ns, profile.stat().st_mtime_ns if profile else 0
        if stamp != self._seen:
            self._unread_since_ms = self._unread_since_ms if self.counters.waiting else now_ms
            self._seen = stamp
            self._changed_ms = now_ms
            self.counters.waiting = int(status.st_size > 0)
        if not self.counters.waiting:
            if not (path.exists() and os.path.samestat(status, path.stat())):
                self._close_file()
            return 0
        is_settled = now_ms - self._changed_ms >= self._settings.settle_s * 1000
        is_overdue = now_ms - self._unread_since_ms >= GROWING_MS
        is_complete = is_settled or (is_overdue and os.pread(self._fd, 1, status.st_size - 1) == b"\n")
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
        os.lseek(self._fd, 0, os.SEEK_SET)

        def read(count: int) -> bytes:
            return os.read(self._fd, min(count, size - os.lseek(self._fd, 0, os.SEEK_CUR)))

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
            yield from self._new_rows(size, _Position())
            return
        added = (summary.after(stored.summary) if stored.rows else summary).since(since_ms)
        added.skipped += too_old
        if self._observer is not None and added.export and (rows > stored.rows or added.skipped):
            self._observer.note_read(self._adapter, self._settings.file.name, added)
        self._position.write(_Position(rows, digest.hexdigest(), msgspec.structs.replace(summary, stated=None)))
