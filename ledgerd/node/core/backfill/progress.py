"""Reports how far the backfill of a store is, for the status of a node."""

from typing import NamedTuple

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_joined_snapshot
from ledger.storage.store import Store
from ledgerd.node.core.monitoring.node_status import BackfillStatus


class Obstacle(NamedTuple):
    """Why the backfill cannot continue at present.

    Attributes:
        problem: A sentence about it; empty if there is no obstacle.
        missing_from_height: If no peer has the next blocks, the lowest one above the archive's files; otherwise 0.
    """

    problem: str = ""
    missing_from_height: int = 0


def backfill_status(store: Store, obstacle: Obstacle) -> BackfillStatus | None:
    """Return the progress of the backfill; None if none is under way. Raises StoreDamaged."""
    held = read_held_blocks(store)
    joined = read_joined_snapshot(store) if held.is_backfilling else None
    if joined is None:
        return None
    remaining = held.first_height - held.goal_height
    total = joined.height + 1 - held.goal_height
    return BackfillStatus(
        missing_from_height=obstacle.missing_from_height or held.goal_height,
        missing_to_height=held.first_height - 1,
        remaining_blocks=remaining,
        done_percent=100 * (total - remaining) // total,
        problem=obstacle.problem,
    )
