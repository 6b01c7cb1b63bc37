"""Extends the table of records backwards, when the node gets blocks from before the table's first.

A table begins too late if it was created during a backfill, or while the archive was unavailable. Each step adds one
closed partition at the front, so old records appear as their blocks arrive, and no existing file changes.

Source: docs/settle/records.md, "The table".
"""

from typing import NamedTuple

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_block, read_final_id, read_header
from ledger.block import Header
from ledger.errors import ArchiveUnavailable, StoreDamaged
from ledgerd.node.api.records.table import partitions
from ledgerd.node.api.records.table.connections import Session
from ledgerd.node.api.records.table.partitions import FinalBlocks, write_closed_partition
from ledgerd.node.api.records.table.sums import sums_of


class _BlockRows(NamedTuple):
    """The height of a block, and the number of its records."""

    height: int
    rows: int


def add_earlier_partition(session: Session, blocks: FinalBlocks, *, kept_after_ms: int) -> bool:
    """Add the partition before the table's first block if the node has it; return whether it did. Raises StoreError.

    kept_after_ms: retention would drop the partitions of days that begin at this time or earlier.
    """
    progress = session.snapshot.progress
    held = read_held_blocks(blocks.store)
    last = progress.from_height - 1
    if progress.dropped_height or last < held.first_height or not _is_readable(blocks, last):
        return False
    day_ms = blocks.day_of(_header(blocks, last))
    # A day is divided from its beginning, so that the partitions are the same as on other nodes.
    is_day_incomplete = held.is_backfilling and blocks.day_of(_header(blocks, held.first_height)) == day_ms
    if day_ms <= kept_after_ms or is_day_incomplete:
        return False
    partition = _last_partition(_blocks_of_day(blocks, day_ms, range(held.first_height, last + 1)))
    heights = [block.height for block in partition if block.rows]
    files = [write_closed_partition(session, blocks, heights[0], heights[-1], day_ms)] if heights else []
    # The sums cover all records up to a height, and so must include these.
    sums = sums_of(session, files, above=0) if files and progress.summed_height else []
    session.catalogue.commit(add=[*files, *sums], from_height=partition[0].height)
    return True


def _is_readable(blocks: FinalBlocks, height: int) -> bool:
    try:
        return read_block(blocks.store, read_final_id(blocks.store, height) or b"") is not None
    except ArchiveUnavailable:
        return False


def _header(blocks: FinalBlocks, height: int) -> Header:
    sealed = read_header(blocks.store, read_final_id(blocks.store, height) or b"")
    if sealed is None:
        raise StoreDamaged("a final block is missing", where=f"height {height}")
    return sealed.header


def _blocks_of_day(blocks: FinalBlocks, day_ms: int, heights: range) -> list[_BlockRows]:
    """Return the last of some blocks, as far as they are of one day, ascending."""
    descending = []
    for height in reversed(heights):
        header = _header(blocks, height)
        if blocks.day_of(header) != day_ms:
            break
        descending.append(_BlockRows(height, header.totals.records + header.totals.void))
    return descending[::-1]


def _last_partition(day: list[_BlockRows]) -> list[_BlockRows]:
    """Return the blocks of a day's last partition."""
    start = 0
    rows = 0
    for end, block in enumerate(day[:-1], 1):
        rows += block.rows
        if rows >= partitions.PARTITION_RECORDS:
            start = end
            rows = 0
    return day[start:]
