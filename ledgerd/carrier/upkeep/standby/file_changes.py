"""Finds the blocks of a file that differ from the standby's copy, reading as few as possible."""

import os
from collections.abc import Generator, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import StoreError
from ledgerd.base.runtime.written_pages import PageMark
from ledgerd.carrier.upkeep.standby.changes import BLOCK_BYTES, DIGEST_BYTES, Receiver, Write, digest_of, encode_frame
from ledgerd.carrier.upkeep.standby.listing import Listing, Version, compile_patterns

TIMESTAMP_STEP_S: Final = 0.012
"""Two writes within this time may leave a file with the same version, so it is read only after this time."""
_APPEND_ONLY: Final = compile_patterns("*.seg", "*/db/*.log", "*/vault/keys-*")


class FileChanged(StoreError):
    """A file changed at a moment that makes the copy inconsistent. Another attempt may succeed."""

    def __init__(self, name: str) -> None:
        super().__init__("the file changed while it was being copied", where=name)


class CopiedFile(NamedTuple):
    """What the standby has of a file. Only the digests are known of a file that this process has not sent."""

    digests: bytes = b""
    version: Version | None = None
    folder_changed_ns: int = 0
    """While this stays the same, the file was not replaced. Its inode does not show that, as inodes are reused."""
    mark: PageMark | None = None
    copied_ms: int = 0
    """For a settlement folder, the time of its database."""


Copy = dict[str, CopiedFile]


def check_unchanged(before: Listing, after: Listing) -> None:
    """Raise FileChanged unless two listings differ only in logs that have grown."""
    for name, _ in before.items() ^ after.items():
        old = before.get(name)
        new = after.get(name)
        has_grown = old is not None and new is not None and old.inode == new.inode and old.size < new.size
        if not has_grown or name.endswith((".sqlite", ".sqlite-wal", ".duckdb")) or "/MANIFEST-" in name:
            raise FileChanged(name)


class OpenFile(NamedTuple):
    """A file to copy."""

    name: str
    handle: int
    version: Version
    folder_changed_ns: int
    mark: PageMark | None = None
    """Set for the database of a frozen vault."""

    def changes_since(self, copied: CopiedFile, receiver: Receiver) -> Generator[bytes, None, CopiedFile]:
        """Yield the frames that update the standby's copy, and return that. Raises FileChanged, OSError."""
        count = -(-self.version.size // BLOCK_BYTES)
        digests = bytearray(copied.digests[: count * DIGEST_BYTES].ljust(count * DIGEST_BYTES, b"\0"))
        yield encode_frame(Write(self.name, self.version.size))
        written = None if self.mark is None else self.mark.offsets_written_since(copied.mark)
        pages = None if written is None else frozenset(written)
        for number in self._blocks_to_compare(copied, count, pages):
            data = self._read(number)
            if (digest := digest_of(data)) == digests[_place_of(number)]:
                yield b""  # Lets the caller stop during a long file.
            else:
                digests[_place_of(number)] = digest
                for offset, part in self._changed_parts(number * BLOCK_BYTES, data, copied, pages):
                    yield receiver.encode_block(offset, part, digest if part is data else digest_of(part))
        return CopiedFile(bytes(digests), self.version, self.folder_changed_ns, self.mark)

    def _changed_parts(
        self, offset: int, block: bytes, copied: CopiedFile, pages: frozenset[int] | None
    ) -> list[tuple[int, bytes]]:
        """Return what to send of a changed block. pages: the offsets of the written pages, if they are known.

        A call changes a few scattered pages of an index, whose neighbours are hashes that do not compress.
        """
        if self.mark is None or pages is None or copied.version is None:
            return [(offset, block)]
        if not offset + BLOCK_BYTES <= copied.version.size <= self.version.size:
            return [(offset, block)]
        size = self.mark.pages.page_bytes
        return [(offset + at, block[at : at + size]) for at in range(0, len(block), size) if offset + at in pages]

    def _blocks_to_compare(self, copied: CopiedFile, count: int, pages: frozenset[int] | None) -> Iterable[int]:
        if copied.version is None or copied.version.size > self.version.size:
            return range(count)
        full_blocks = copied.version.size // BLOCK_BYTES
        appended = range(full_blocks, count)
        if pages is not None:
            return sorted({*appended, *(offset // BLOCK_BYTES for offset in pages if offset < self.version.size)})
        if full_blocks and _APPEND_ONLY.match(self.name) and self.folder_changed_ns == copied.folder_changed_ns:
            # The end of a failed write is cut off, and then overwritten.
            last = full_blocks - 1
            if digest_of(self._read(last)) == copied.digests[_place_of(last)]:
                return appended
        return range(count)

    def _read(self, number: int) -> bytes:
        size = min(BLOCK_BYTES, self.version.size - number * BLOCK_BYTES)
        data = os.pread(self.handle, size, number * BLOCK_BYTES)
        if len(data) != size:
            raise FileChanged(self.name)
        return data


def _place_of(number: int) -> slice:
    return slice(number * DIGEST_BYTES, (number + 1) * DIGEST_BYTES)


class FileOpener:
    """Opens the files of a directory.

    Databases stay open until they are deleted: closing any descriptor of a file releases the POSIX locks that SQLite
    and DuckDB hold on it in this process.
    """

    def __init__(self, home: Path) -> None:
        self.home = home
        self._databases: dict[tuple[str, int], int] = {}

    def open(self, name: str, version: Version, stack: ExitStack) -> OpenFile:
        """Open a listed file, at least until ``stack`` is closed. Raises FileChanged, OSError."""
        path = self.home / name
        folder_changed_ns = path.parent.stat().st_ctime_ns
        if (handle := self._databases.get((name, version.inode))) is None:
            handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            inode = os.fstat(handle).st_ino
            if path.suffix in {".sqlite", ".duckdb"}:
                self._databases[name, inode] = handle
            else:
                stack.callback(os.close, handle)
            if inode != version.inode:
                raise FileChanged(name)
        return OpenFile(name, handle, version, folder_changed_ns)

    def close_deleted(self) -> None:
        """Close the databases that were deleted or replaced."""
        for key in [key for key, handle in self._databases.items() if not os.fstat(handle).st_nlink]:
            os.close(self._databases.pop(key))

    def close(self) -> None:
        """Close all databases, once the service has stopped."""
        while self._databases:
            os.close(self._databases.popitem()[1])
