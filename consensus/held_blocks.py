"""Tells which final blocks a store has, on its disk or in its archive.

A node that began with a snapshot lacks the blocks up to that of the snapshot. A *backfill* fetches them afterwards,
newest first. So a node always has the final blocks from one height on, without a gap. Rows of lower blocks may exist,
because a backfill writes them before it lowers that height, but nothing may be concluded from their absence.

Source: docs/spec/protocol.md, "Backfill".
"""

from typing import NamedTuple

from consensus.rows import BACKFILL, JOINED, BackfillRow, JoinedSnapshotRow, decode_row, read_final_id, read_header
from ledger.errors import ArchiveUnavailable
from ledger.genesis import Genesis
from ledger.state.daily_record_digests import AHEAD_SLOTS
from ledger.state.transition import block_time_ms
from ledger.storage.store import Store, StoreView

OTHER_NODE_HINT = "Query a node that has all blocks"


class HeldBlocks(NamedTuple):
    """The final blocks that a node has, and those that it will have.

    Attributes:
        first_height: The node has every final block from this height on.
        goal_height: The height at which the backfill ends. It equals ``first_height`` if none is under way.
    """

    first_height: int
    goal_height: int

    @property
    def is_backfilling(self) -> bool:
        """Return whether the node is still fetching earlier blocks."""
        return self.goal_height < self.first_height

    def is_awaited(self, height: int) -> bool:
        """Return whether the backfill has yet to fetch the block at ``height``."""
        return self.goal_height <= height < self.first_height

    def missing_block_error(self, height: int) -> ArchiveUnavailable:
        """Return the error for a request for a block below ``first_height``."""
        if self.is_awaited(height):
            return ArchiveUnavailable(
                f"this node is still fetching block {height}; it has the blocks from {self.first_height} onwards",
                where=f"height {height}",
                hint="Retry later, or query a node that has all blocks",
            )
        return ArchiveUnavailable(
            f"this node joined from a snapshot at block {self.goal_height - 1} and does not have block {height}",
            where=f"height {height}",
            hint=OTHER_NODE_HINT,
        )


def read_held_blocks(store: Store | StoreView) -> HeldBlocks:
    """Return which final blocks a store has. Raises StoreDamaged."""
    # In this order, because the last write of a backfill may delete both rows between the two reads.
    if (data := store.get(BACKFILL)) is not None:
        backfill = decode_row(data, BackfillRow, "progress of the backfill")
        return HeldBlocks(backfill.first_height, backfill.goal_height)
    data = store.get(JOINED)
    first_height = 1 if data is None else decode_row(data, JoinedSnapshotRow, "snapshot metadata").height + 1
    return HeldBlocks(first_height, first_height)


def has_blocks_since(store: Store, genesis: Genesis, created_ms: int) -> bool:
    """Return whether a store has every final block that could contain a transaction created at ``created_ms``.

    Only then is a transaction without a location known not to be on the chain. Raises StoreDamaged.
    """
    first_height = read_held_blocks(store).first_height
    if first_height == 1:
        return True
    # The snapshot has the header of the highest missing block. After that, the next block's time is an upper bound.
    for height in (first_height - 1, first_height):
        block_id = read_final_id(store, height)
        sealed = None if block_id is None else read_header(store, block_id)
        if sealed is not None:
            return created_ms > block_time_ms(genesis, sealed.header.slot + AHEAD_SLOTS)
    return False
