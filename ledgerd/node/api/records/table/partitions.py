"""Writes the files of records: a segment for each batch of blocks, and a closed partition from its segments.

A partition has the blocks of one day (UTC), and ends early with the block that brings it to PARTITION_RECORDS. So the
chain alone determines the partitions, and a late record never changes a closed one.

Source: docs/settle/records.md, "Partitions".
"""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_block, read_final_id
from ledger.block import Header
from ledger.errors import StoreDamaged, StoreError
from ledger.genesis import Genesis
from ledger.storage.store import Store
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.tables.sql import render_sql
from ledgerd.node.api.records.duckdb_import import encode_rows, read_rows_sql
from ledgerd.node.api.records.table.connections import Session, read_files_sql
from ledgerd.node.api.records.table.short_links import SHORTENED_COLUMNS
from ledgerd.node.api.records.table.snapshot import RecordFile

PARTITION_RECORDS: Final = 2_000_000
"""Size at which a partition is closed before its day is over: about 100 MB."""
STEP_RECORDS: Final = 50_000
STEP_BLOCKS: Final = 2_000
"""A batch ends after STEP_RECORDS records or STEP_BLOCKS blocks. It takes less than half a second."""
SMALL_SEGMENTS_MAX: Final = 8
"""Number of consecutive segments smaller than STEP_RECORDS at which they are merged."""
ROW_GROUP_ROWS: Final = 30_720
"""Queries skip whole row groups by their statistics, and a writer holds one in memory."""

PARTITION_OPTIONS: Final = (
    f"FORMAT parquet, PARQUET_VERSION v2, COMPRESSION zstd, COMPRESSION_LEVEL 1, ROW_GROUP_SIZE {ROW_GROUP_ROWS}"
)


@dataclass(slots=True)
class BlockBatch:
    """Consecutive final blocks of one day.

    Attributes:
        height, block_id: the last block.
        heights: the blocks that have records.
        rows, void: number of all records and of the void ones, according to the blocks' headers.
        csv: file with the records.
    """

    csv: Path
    height: int
    block_id: bytes = b""
    day_ms: int = 0
    heights: list[int] = field(default_factory=list)
    rows: int = 0
    void: int = 0


@dataclass(frozen=True, slots=True)
class FinalBlocks:
    """The source of the table: the final blocks in a store."""

    store: Store
    genesis: Genesis

    def read_batch(self, csv: Path, *, after: int, rows_max: int, last: int | None = None) -> BlockBatch:
        """Read the blocks above ``after``, up to the one that reaches ``rows_max`` or ``last``. Raises StoreError."""
        held = read_held_blocks(self.store)
        if after + 1 < held.first_height:
            raise held.missing_block_error(after + 1)
        batch = BlockBatch(csv, after)
        last = min(last or after + STEP_BLOCKS, after + STEP_BLOCKS)
        with csv.open("wb") as file:
            while batch.rows < min(rows_max, STEP_RECORDS) and batch.height < last:
                block_id = read_final_id(self.store, batch.height + 1)
                if block_id is None:
                    break
                block = read_block(self.store, block_id)
                if block is None:
                    raise StoreDamaged("a final block is missing", where=f"height {batch.height + 1}")
                if batch.block_id and self.day_of(block.sealed.header) != batch.day_ms:
                    break
                batch.day_ms = self.day_of(block.sealed.header)
                batch.height = batch.height + 1
                batch.block_id = block_id
                totals = block.sealed.header.totals
                if totals.records + totals.void:
                    bodies = self.store.bodies(item.tx_id for item in block.body)
                    file.writelines(encode_rows(batch.height, block.body, bodies))
                    batch.heights.append(batch.height)
                    batch.rows += totals.records + totals.void
                    batch.void += totals.void
        return batch

    def day_of(self, header: Header) -> int:
        """Return the start of the day (UTC) on which a block was sealed."""
        time_ms = self.genesis.genesis_time_ms + header.slot * self.genesis.parameters.slot_ms
        return time_ms // DAY_MS * DAY_MS


def write_segment(session: Session, batch: BlockBatch, partition_height: int) -> RecordFile:
    """Write the records of a batch, and check their number against the blocks' headers. Raises StoreError."""
    draft, first_ms, last_ms = _convert(session, batch)
    name = _segment_name(batch.heights[0])
    return RecordFile(
        name=name,
        identity=session.place(draft, name),
        rows=batch.rows,
        first_ms=first_ms,
        last_ms=last_ms,
        first_height=batch.heights[0],
        last_height=batch.heights[-1],
        day_ms=batch.day_ms,
        partition_height=partition_height,
    )


def _convert(session: Session, batch: BlockBatch) -> tuple[Path, int, int]:
    """Convert a batch to a temporary Parquet file; return it with the earliest and the latest setup time."""
    columns = SHORTENED_COLUMNS if session.snapshot.progress.has_short_links else "*"
    draft = session.copy(render_sql(t"SELECT {columns:sql} FROM {read_rows_sql(batch.csv):sql}"), PARTITION_OPTIONS)
    batch.csv.unlink()
    ((rows, void, first_ms, last_ms),) = session.rows(
        render_sql(
            t"SELECT count(*), count(*) FILTER (NOT counts), min(setup_ms), max(setup_ms) "
            t"FROM {read_files_sql([draft]):sql}"
        )
    )
    if (rows, void) != (batch.rows, batch.void):
        raise StoreDamaged(
            "the stored transactions do not match the block headers",
            where=f"blocks {batch.heights[0]} to {batch.heights[-1]}",
            expected=f"{batch.rows} records, {batch.void} void",
            actual=f"{rows} records, {void} void",
        )
    return draft, first_ms, last_ms


def merge_small_segments(session: Session) -> bool:
    """Merge the newest segments if there are many small ones; return whether there were. Raises StoreError."""
    small: list[RecordFile] = []
    for file in session.snapshot.segments():
        if file.partition_height == session.snapshot.progress.open_height:
            small = [*small, file] if file.rows < STEP_RECORDS else []
    # The results of earlier merges wait until the rest has grown, so that a record is rewritten only a few times.
    while small and small[0].rows > sum(file.rows for file in small[1:]):
        del small[0]
    if len(small) < SMALL_SEGMENTS_MAX:
        return False
    draft = session.copy(f"FROM {session.verified_source(small)}", PARTITION_OPTIONS)
    _replace_segments(session, small, draft, _segment_name(small[0].first_height))
    return True


def close_partition(session: Session) -> bool:
    """Close the oldest complete partition; return whether there was one. Raises StoreError."""
    segments = session.snapshot.segments()
    progress = session.snapshot.progress
    if not segments or segments[0].partition_height == progress.open_height:
        return False
    members = [file for file in segments if file.partition_height == segments[0].partition_height]
    draft = _write_partition(session, session.verified_source(members))
    name = partition_name(members[0].day_ms, members[0].first_height, progress.chain_id)
    _replace_segments(session, members, draft, name)
    return True


def partition_name(day_ms: int, first_height: int, chain_id: bytes) -> str:
    """Return the name of a closed partition."""
    day = datetime.fromtimestamp(day_ms // 1000, UTC).date()
    return f"closed/{day}_{first_height:012}_{chain_id.hex()[:8]}.parquet"


def _segment_name(first_height: int) -> str:
    return f"open/{first_height:012}_{secrets.token_hex(4)}.parquet"


def _write_partition(session: Session, source: str) -> Path:
    """Write a partition with its late records at the end. Among the others, they would spoil all statistics."""
    ((median_ms, last_ms),) = session.rows(
        render_sql(t"SELECT approx_quantile(setup_ms::BIGINT, 0.5), max(setup_ms) FROM {source:sql}")
    )
    # Punctual calls are spread evenly around the median.
    late_ms = max(0, 2 * median_ms - last_ms - HOUR_MS)
    select = f"FROM {source} WHERE setup_ms >= {late_ms} UNION ALL FROM {source} WHERE setup_ms < {late_ms}"
    return session.copy(select, PARTITION_OPTIONS)


def _replace_segments(session: Session, segments: Sequence[RecordFile], draft: Path, name: str) -> None:
    merged = replace(
        segments[0],
        name=name,
        identity=session.place(draft, name),
        rows=sum(file.rows for file in segments),
        first_ms=min(file.first_ms for file in segments),
        last_ms=max(file.last_ms for file in segments),
        last_height=segments[-1].last_height,
    )
    session.catalogue.commit(remove=segments, add=[merged])


def rebuild_file(session: Session, blocks: FinalBlocks, file: RecordFile) -> None:
    """Write a damaged file again from the chain. Raises StoreError."""
    draft = _write_blocks(session, blocks, file.first_height, file.last_height)
    session.catalogue.update(file, identity=session.place(draft, file.name))
    session.catalogue.damaged.discard(file.name)


def write_closed_partition(
    session: Session, blocks: FinalBlocks, first_height: int, last_height: int, day_ms: int
) -> RecordFile:
    """Write a whole partition from the chain, given its first and last block with records. Raises StoreError."""
    draft = _write_blocks(session, blocks, first_height, last_height)
    ((rows, first_ms, last_ms),) = session.rows(
        render_sql(t"SELECT count(*), min(setup_ms), max(setup_ms) FROM {read_files_sql([draft]):sql}")
    )
    name = partition_name(day_ms, first_height, session.snapshot.progress.chain_id)
    return RecordFile(
        name=name,
        identity=session.place(draft, name),
        rows=rows,
        first_ms=first_ms,
        last_ms=last_ms,
        first_height=first_height,
        last_height=last_height,
        day_ms=day_ms,
        partition_height=first_height,
    )


def _write_blocks(session: Session, blocks: FinalBlocks, first_height: int, last_height: int) -> Path:
    """Write the records of some blocks of one day to a temporary file, as in a closed partition."""
    height = first_height - 1
    drafts = []
    while height < last_height:
        batch = blocks.read_batch(session.draft(".csv"), after=height, rows_max=STEP_RECORDS, last=last_height)
        if batch.height == height:
            raise StoreError("a final block is missing", where=f"height {height + 1}")
        height = batch.height
        if batch.rows:
            drafts.append(_convert(session, batch)[0])
    return _write_partition(session, read_files_sql(drafts))
