"""The file format of a *run*: an immutable hash table that covers a range of positions of a ``HashIndex``.

An entry is a *mark* (six bytes of a hash) followed by a position. Entries are sorted, and stored in pages of 512 bytes.
The mark determines an entry's home page, so a lookup reads one page whatever the size of the run. Entries that do not
fit into their home page continue in the next one::

    page      number of entries (bit 7: continued in the next page), up to 46 entries, padding, CRC-32
    trailer   the last page: magic, number of entries, number of home pages, anchor, padding, CRC-32

The CRC starts from the page's number, so a page of zeros or a misplaced page is detected too.

Source: docs/adr/0057.
"""

import os
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Final
from zlib import crc32

from ledger.storage.durable_files import sync_directory
from ledgerd.records.vault.scattered_reads import read_each

MARK_BYTES: Final = 6
"""With ten billion entries, one lookup in 28,000 finds the position of another key."""
POSITION_BYTES: Final = 5
PAGE_BYTES: Final = 512
ENTRIES_PER_HOME_PAGE: Final = 38
"""The average; one page in nine then overflows."""
CHUNK_PAGES: Final = 256
"""Number of pages that are read at once when a whole run is read."""

_ENTRY_BYTES: Final = MARK_BYTES + POSITION_BYTES
_MARK_BITS: Final = 8 * MARK_BYTES
_CONTENT_BYTES: Final = PAGE_BYTES - 4
_CAPACITY: Final = (_CONTENT_BYTES - 1) // _ENTRY_BYTES
_CONTINUED: Final = 0x80
_ENTRIES: Final = struct.Struct("x" + f"{_ENTRY_BYTES}s" * _CAPACITY)
_TRAILER: Final = struct.Struct("!8sQQ17p")
_MAGIC: Final = b"ledgidx1"
_CRC_RESIDUE: Final = 0x2144DF1C
"""The CRC-32 of any data followed by its own CRC-32."""


class DamagedRun(ValueError):
    """A run's file is missing, truncated or fails its checksum."""

    def __init__(self, path: Path) -> None:
        super().__init__(path.name)
        self.path = path


@dataclass(frozen=True, slots=True)
class Run:
    """A run on disk. Its methods raise DamagedRun or OSError."""

    path: Path
    first: int
    last: int
    """With ``first``, the range of positions that it covers."""
    entries: int
    home_pages: int
    anchor: bytes
    """Identifies the item at ``last``, to detect a source that was replaced."""

    def find(self, marks: Sequence[bytes], numbers: Sequence[int]) -> list[tuple[int, bytes]]:
        """Return the position and mark of every entry with one of ``marks``; ``numbers`` are the marks as integers."""
        matches = []
        homes = [(number * self.home_pages) >> _MARK_BITS for number in numbers]
        handle = _open(self.path)
        try:
            while marks:
                pages = read_each(handle, PAGE_BYTES, homes)
                if set(map(crc32, pages, homes, strict=True)) != {_CRC_RESIDUE}:
                    raise DamagedRun(self.path)
                hits = [
                    at
                    for at, offset in enumerate(map(bytes.find, pages, marks, strict=True))
                    if offset >= 0 or pages[at][0] & _CONTINUED
                ]
                for at in hits:
                    matches += [(position, marks[at]) for position in _positions_in(pages[at], marks[at])]
                continued = [at for at in hits if pages[at][0] & _CONTINUED]
                marks = [marks[at] for at in continued]
                homes = [homes[at] + 1 for at in continued]
        finally:
            os.close(handle)
        return matches

    def chunks(self) -> Iterator[list[bytes]]:
        """Yield all entries in order, in lists that are not empty."""
        remaining = self.entries
        number = 0
        with os.fdopen(_open(self.path), "rb", buffering=CHUNK_PAGES * PAGE_BYTES) as file:
            while remaining > 0:
                entries: list[bytes] = []
                while len(entries) < min(remaining, CHUNK_PAGES * ENTRIES_PER_HOME_PAGE):
                    page = file.read(PAGE_BYTES)
                    if crc32(page, number) != _CRC_RESIDUE:
                        raise DamagedRun(self.path)
                    entries += _ENTRIES.unpack_from(page)[: page[0] & ~_CONTINUED]
                    number += 1
                remaining -= len(entries)
                yield entries


def read_run(path: Path, first: int, last: int) -> Run:
    """Read the trailer of a run. Raises DamagedRun, OSError."""
    with os.fdopen(_open(path), "rb", buffering=0) as file:
        number = max(os.fstat(file.fileno()).st_size // PAGE_BYTES - 1, 0)
        page = os.pread(file.fileno(), PAGE_BYTES, number * PAGE_BYTES)
    if crc32(page, number) != _CRC_RESIDUE or not page.startswith(_MAGIC):
        raise DamagedRun(path)
    return Run(path, first, last, *_TRAILER.unpack_from(page)[1:])


def home_pages_for(entries: int) -> int:
    """Return the number of home pages for a run with this many entries."""
    return entries // ENTRIES_PER_HOME_PAGE + 1


def write_run(run: Run, chunks: Iterable[list[bytes]]) -> Generator[int]:
    """Write a run in steps, and yield the number of entries of each step. The file appears after the last step.

    A crash leaves at most a file whose name ends in ``.new``; closing the generator early deletes it.

    Args:
        run: describes the new file, which replaces an existing one.
        chunks: its entries, in order.
    """
    temporary = run.path.with_name(f"{run.path.name}.new")
    temporary.unlink(missing_ok=True)
    try:
        with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            packer = _PagePacker(run.home_pages)
            for chunk in chunks:
                file.write(packer.pack(chunk, is_last=False))
                yield len(chunk)
            file.write(packer.pack([], is_last=True))
            file.write(_seal(_TRAILER.pack(_MAGIC, run.entries, run.home_pages, run.anchor), packer.pages))
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(run.path)
    finally:
        temporary.unlink(missing_ok=True)
    sync_directory(run.path.parent)


def merge_chunks(older: Iterator[list[bytes]], newer: Iterator[list[bytes]]) -> Iterator[list[bytes]]:
    """Yield the entries of two runs in order, from their ``Run.chunks``."""
    left = next(older, [])
    right = next(newer, [])
    while left and right:
        bound = min(left[-1], right[-1])
        left_end = bisect_right(left, bound)
        right_end = bisect_right(right, bound)
        yield sorted(left[:left_end] + right[:right_end])
        left = left[left_end:] or next(older, [])
        right = right[right_end:] or next(newer, [])
    yield from chain([left + right], older, newer)


class _PagePacker:
    """Distributes sorted entries over pages."""

    def __init__(self, home_pages: int) -> None:
        self.pages = 0
        self._home_pages = home_pages
        self._pending: list[bytes] = []

    def pack(self, entries: list[bytes], *, is_last: bool) -> bytes:
        """Add the next entries, and return the pages that are now complete."""
        pending = self._pending + entries
        start = 0
        pages = []
        while start < len(pending) or (is_last and self.pages < self._home_pages):
            end = len(pending)
            if self.pages + 1 < self._home_pages:
                next_home = -(-((self.pages + 1) << _MARK_BITS) // self._home_pages)
                end = bisect_left(pending, next_home.to_bytes(MARK_BYTES), start)
            is_continued = end - start > _CAPACITY
            if end == len(pending) and not (is_continued or is_last):
                break
            count = min(end - start, _CAPACITY)
            head = (count | _CONTINUED if is_continued else count).to_bytes()
            pages.append(_seal(head + b"".join(pending[start : start + count]), self.pages))
            start += count
            self.pages += 1
        self._pending = pending[start:]
        return b"".join(pages)


def _seal(content: bytes, number: int) -> bytes:
    padded = content.ljust(_CONTENT_BYTES, b"\0")
    return padded + crc32(padded, number).to_bytes(4, "little")


def _positions_in(page: bytes, mark: bytes) -> Iterator[int]:
    end = 1 + (page[0] & ~_CONTINUED) * _ENTRY_BYTES
    at = page.find(mark, 1, end)
    while at >= 0:
        # The same bytes may also occur across two other entries.
        if at % _ENTRY_BYTES == 1:
            yield int.from_bytes(page[at + MARK_BYTES : at + _ENTRY_BYTES])
        at = page.find(mark, at + 1, end)


def _open(path: Path) -> int:
    try:
        return os.open(path, os.O_RDONLY)
    except FileNotFoundError:
        raise DamagedRun(path) from None
