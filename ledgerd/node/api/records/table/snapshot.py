"""The table of records at one moment: its files and its progress. All values are immutable."""

from bisect import bisect_right
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from operator import attrgetter

import msgspec


class FileIdentity(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a file's contents are recognised by.

    Attributes:
        digest: SHA-256 of the contents.
        stamp: derived from the file's status; while it is unchanged, nobody has written to the file.
        verified_ms: when the contents were written, or last verified by the periodic scrub.
    """

    digest: bytes
    stamp: int
    verified_ms: int


class RecordFile(msgspec.Struct, array_like=True, frozen=True, gc=False, tag="records"):
    """A file with all records of a range of blocks: a closed partition, or a segment of an open one.

    Attributes:
        name: path relative to the table's directory.
        rows: number of records, including void ones.
        first_ms, last_ms: the earliest and the latest setup time.
        first_height, last_height: the first and the last block with records.
        day_ms: start of the day (UTC) on which the blocks were sealed.
        partition_height: the first block of its partition.
        archive_id: identifies the store that has a copy; 0 if none has.
    """

    name: str
    identity: FileIdentity
    rows: int
    first_ms: int
    last_ms: int
    first_height: int
    last_height: int
    day_ms: int
    partition_height: int
    archive_id: int = 0

    @property
    def is_closed(self) -> bool:
        """Return whether this is a closed partition."""
        return self.name.startswith("closed/")


class SumsFile(msgspec.Struct, array_like=True, frozen=True, gc=False, tag="sums"):
    """A file with sums of records, by the hour or day of their setup.

    Attributes:
        first_ms, last_ms: start of the earliest and of the latest hour or day.
        width_ms: an hour or a day.
        is_compacted: whether it is the result of a compaction, which leaves one file for every 24 hours or days.
    """

    name: str
    identity: FileIdentity
    rows: int
    first_ms: int
    last_ms: int
    width_ms: int
    is_compacted: bool


TableFile = RecordFile | SumsFile


class Progress(msgspec.Struct, array_like=True, frozen=True):
    """Which blocks the table has.

    Attributes:
        height, block_id: the last block that was added; the id is empty before the first.
        from_height: the first block whose records are in the table.
        dropped_height: the last block that retention has dropped, else 0.
        summed_height: the files of sums cover exactly the records up to this block.
        day_ms: start of the day of the last block.
        open_height, open_rows: first block and size of the partition that new records go to; 0 if there is none.
        has_short_links: see ``short_links``.
    """

    chain_id: bytes
    height: int
    block_id: bytes
    from_height: int
    dropped_height: int = 0
    summed_height: int = 0
    day_ms: int = 0
    open_height: int = 0
    open_rows: int = 0
    has_short_links: bool = False


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The table at one moment. ``records`` is sorted by height, and no block is in two of its files."""

    progress: Progress
    records: tuple[RecordFile, ...] = ()
    sums: tuple[SumsFile, ...] = ()

    @property
    def files(self) -> tuple[TableFile, ...]:
        """Return all files."""
        return (*self.records, *self.sums)

    def changed(self, progress: Progress, removed: Collection[str], added: Sequence[TableFile]) -> Snapshot:
        """Return the table after a change."""
        records = [file for file in self.records if file.name not in removed]
        records += [file for file in added if isinstance(file, RecordFile)]
        sums = [file for file in self.sums if file.name not in removed]
        sums += [file for file in added if isinstance(file, SumsFile)]
        return Snapshot(progress, tuple(sorted(records, key=attrgetter("first_height"))), tuple(sums))

    def above(self, height: int) -> tuple[RecordFile, ...]:
        """Return the files that have blocks above ``height``."""
        return self.records[bisect_right(self.records, height, key=attrgetter("last_height")) :]

    def file_with(self, height: int) -> RecordFile:
        """Return the file that has the records of a block."""
        return self.records[bisect_right(self.records, height, key=attrgetter("first_height")) - 1]

    def segments(self) -> tuple[RecordFile, ...]:
        """Return the files of partitions that are not closed yet. Partitions are closed in order."""
        return self.records[bisect_right(self.records, False, key=lambda file: not file.is_closed) :]

    def between(self, from_ms: int, until_ms: int, *, above: int = 0) -> list[RecordFile]:
        """Return the files above a height that may have calls set up in a period."""
        return [file for file in self.above(above) if file.first_ms < until_ms and file.last_ms >= from_ms]
