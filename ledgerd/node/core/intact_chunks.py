"""Reads the blocks that are still readable in an archive file, which may be damaged or missing."""

from typing import NamedTuple

from ledger.errors import StoreDamaged, StoreError
from ledgerd.audit.archive.archive_file import ArchivedBlock, Span, archive_name
from ledgerd.audit.archive.storage import ArchiveStorage


class _Chunk(NamedTuple):
    """Consecutive blocks that are compressed together in an archive file."""

    heights: range
    blocks: list[ArchivedBlock]
    """All blocks of the chunk, or none if they are unreadable."""


class IntactChunks:
    """Reads one archive file, and keeps the last chunk in memory. Only checksums are verified. Use it in a thread."""

    def __init__(self, storage: ArchiveStorage, span: Span) -> None:
        self._storage = storage
        self._span = span
        self._chunk = _Chunk(range(0), [])

    def block(self, height: int) -> ArchivedBlock | None:
        """Return the block at ``height``; None if its chunk is unreadable."""
        if height not in self._chunk.heights:
            self._chunk = self._read_chunk(height)
        return self._chunk.blocks[height - self._chunk.heights.start] if self._chunk.blocks else None

    def _read_chunk(self, height: int) -> _Chunk:
        span = self._span
        try:
            with self._storage.open_archive(archive_name(span)) as archive:
                heights = archive.chunk_heights(height)
                try:
                    blocks = archive.read_chunk(height)[1] if archive.span == span else []
                except StoreDamaged:
                    blocks = []
                return _Chunk(heights, blocks if len(blocks) == len(heights) else [])
        except StoreError:
            # The whole file is unreadable.
            return _Chunk(range(span.first_height, span.last_height + 1), [])
