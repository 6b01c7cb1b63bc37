"""Compares large settlement databases with the standby's copies in the background, so that updates need not wait.

DuckDB does not say which blocks a checkpoint has written, so the whole file must be read, and no checkpoint may happen
meanwhile. The resulting changes are sent in parts, a limited amount with each update, and applied with the last part.
The database may be older than the rest of a copy, because the service reads the missing calls from the chain.

Source: docs/operate/availability.md, "How it works".
"""

import os
import threading
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final

from ledger.errors import LedgerError
from ledgerd.backup.installation import SETTLEMENT_DATABASE
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.upkeep.standby.changes import (
    BLOCK_BYTES,
    DIGEST_BYTES,
    Include,
    Part,
    Receiver,
    Remove,
    encode_frame,
)
from ledgerd.carrier.upkeep.standby.file_changes import (
    TIMESTAMP_STEP_S,
    CopiedFile,
    Copy,
    FileChanged,
    FileOpener,
    check_unchanged,
)
from ledgerd.carrier.upkeep.standby.listing import list_folders

LARGE_BYTES: Final = 128 << 20
"""A smaller database is compared within an update, which takes under a second."""
REST_FACTOR: Final = 3
"""After a comparison, the thread rests this many times as long, because it shares the disk with the service."""

DeferCheckpoints = Callable[[Path], AbstractContextManager[object]]
"""Keeps the service from rewriting the database in a settlement folder."""


@dataclass
class _Comparison:
    """The changes that turn the standby's files ``before`` into ``after``."""

    before: Copy
    frames: IO[bytes]
    after: Copy = field(default_factory=dict)
    digest: bytes = b""
    copied_ms: int = 0
    is_cancelled: threading.Event = field(default_factory=threading.Event)
    done: Future[None] = field(default_factory=Future)

    def starts_from(self, files: Copy) -> bool:
        """Return whether the changes apply to what a standby has."""
        return _contents(files) == _contents(self.before)

    def cancel(self) -> None:
        self.is_cancelled.set()
        self.done.add_done_callback(lambda _: self.frames.close())


def _contents(files: Copy) -> dict[str, tuple[bytes, object]]:
    return {name: (file.digests, file.version) for name, file in files.items()}


class LargeDatabases:
    """The comparisons of one primary. Except for ``close``, only the thread that sends the updates may call it."""

    def __init__(self, home: Path, defer_checkpoints: DeferCheckpoints = lambda _: nullcontext()) -> None:
        self.defer_checkpoints = defer_checkpoints
        self._opener = FileOpener(home)
        self._thread = ThreadPoolExecutor(1, "standby-database")
        self._comparisons: dict[str, _Comparison] = {}
        self._rest_until_s = 0.0

    def close(self) -> None:
        """Release the thread and the files, after the service has stopped."""
        self.keep_only(set())
        self._thread.shutdown()
        self._opener.close()

    def keep_only(self, folders: set[str]) -> None:
        """Give up the comparisons of all other settlement folders."""
        for folder in self._comparisons.keys() - folders:
            self._comparisons.pop(folder).cancel()

    def unfinished(self) -> list[bytes]:
        """Return the digests of the changes of which the standby may have parts."""
        return [comparison.digest for comparison in self._comparisons.values() if comparison.digest]

    def is_ready(self, folder: str, before: Copy) -> bool:
        """Return whether the changes to a database can be sent; if not, see that they are being prepared.

        before: the standby's files of that database.
        """
        comparison = self._comparisons.get(folder)
        if comparison is not None and comparison.starts_from(before):
            if not comparison.done.done():
                return False
            comparison.done.result()
            if comparison.digest:
                return True
        self.keep_only(self._comparisons.keys() - {folder})
        frames = TemporaryFile(dir=self._opener.home)  # noqa: SIM115 - closed by cancel
        comparison = self._comparisons[folder] = _Comparison(before, frames)
        comparison.done = self._thread.submit(self._run, folder, comparison)
        return False

    def _run(self, folder: str, comparison: _Comparison) -> None:
        if comparison.is_cancelled.wait(max(0.0, self._rest_until_s - time.monotonic())):
            return
        began_s = time.monotonic()
        try:
            self._opener.close_deleted()
            with self.defer_checkpoints(self._opener.home / folder), suppress(_Cancelled):
                self._compare(folder, comparison)
        except FileChanged as error:
            get_log("standby").warning("busy file was not copied to the standby", where=error.where)
        except (LedgerError, OSError) as error:
            get_log("standby").warning("standby was not updated", reason=str(error))
        self._rest_until_s = time.monotonic() + REST_FACTOR * (time.monotonic() - began_s)

    def _compare(self, folder: str, comparison: _Comparison) -> None:
        """Write the changes, and set their digest if they are of one moment. Raises FileChanged, OSError."""
        comparison.copied_ms = now_ms()
        digest = sha256()
        for frame in self._changes(folder, comparison):
            if comparison.is_cancelled.is_set():
                raise _Cancelled
            digest.update(frame)
            comparison.frames.write(frame)
        comparison.frames.flush()
        comparison.digest = digest.digest()[:DIGEST_BYTES]

    def _changes(self, folder: str, comparison: _Comparison) -> Iterator[bytes]:
        listing = list_folders(self._opener.home, [folder], prefix=SETTLEMENT_DATABASE)
        time.sleep(TIMESTAMP_STEP_S)
        yield from (encode_frame(Remove(name)) for name in sorted(comparison.before.keys() - listing.keys()))
        for name, version in listing.items():
            with ExitStack() as stack:
                file = self._opener.open(name, version, stack)
                comparison.after[name] = yield from file.changes_since(
                    comparison.before.get(name, CopiedFile()), Receiver()
                )
        check_unchanged(listing, list_folders(self._opener.home, [folder], prefix=SETTLEMENT_DATABASE))

    def send(self, folder: str, receiver: Receiver) -> Generator[bytes, None, Copy | None]:
        """Yield the next parts of changes that are ready. After the last, return the standby's new files.

        These include the folder, with the time of the database.
        """
        comparison = self._comparisons[folder]
        handle = comparison.frames.fileno()
        size = os.fstat(handle).st_size
        start = receiver.part_sizes.get(comparison.digest.hex(), 0)
        offsets = range(start, min(size, start + receiver.part_bytes), BLOCK_BYTES)
        for offset in offsets:
            yield encode_frame(Part(comparison.digest, offset, os.pread(handle, BLOCK_BYTES, offset)))
        if start + len(offsets) * BLOCK_BYTES < size:
            return None
        yield encode_frame(Include(comparison.digest))
        return {**comparison.after, folder: CopiedFile(copied_ms=comparison.copied_ms)}


class _Cancelled(Exception):
    """The comparison is no longer needed."""
