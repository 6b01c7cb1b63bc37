"""Describes the degraded mode in which votes take longer than a slot, and finds its cause.

Source: docs/operate/runbook.md, "Votes are slow".
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

from consensus.vote_delay import VoteDelay
from ledgerd.base.schemas.types import choices


@dataclass(frozen=True, slots=True)
class SlowVotes:
    """Votes take longer than a slot, so producers leave slots empty, and records become final later.

    Attributes:
        round_ms: the time from the start of a block's slot until this node has the votes of a quorum.
        slots_per_block: the distance between two blocks, in slots.
        round_trip_ms: the network's part of that time: the round trip to the farthest voter that a quorum needs.
        cause: ``network`` if that is at least half of the time; otherwise ``nodes``, which are slow to validate or
            store blocks.
    """

    round_ms: int
    slots_per_block: int
    round_trip_ms: int
    cause: Annotated[str, choices("network", "nodes")]


def describe_slow_votes(delay: VoteDelay, round_trips_ms: Sequence[int], others_needed: int) -> SlowVotes | None:
    """Return why votes are slow; None if they are not.

    Args:
        delay: The engine's measurements.
        round_trips_ms: To each connected voter.
        others_needed: How many votes of other nodes a quorum needs.
    """
    if not delay.is_slow:
        return None
    round_trip_ms = max(sorted(round_trips_ms)[:others_needed], default=0)
    cause = "network" if 2 * round_trip_ms >= delay.round_ms else "nodes"
    return SlowVotes(delay.round_ms, delay.stride, round_trip_ms, cause)
