"""What the brokers say about a topic's partitions, and what two such answers show together. No I/O.

Source: docs/operate/workers.md, "Offsets and closing".
"""

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace


class PartitionState(msgspec.Struct, frozen=True):
    """The offsets of a partition at one time."""

    start: int
    readable_end: int
    """Messages from here on are in, or behind, a producer's open transaction."""
    end: int
    oldest: tuple[int, int] | None = None
    """The offset and the timestamp of its first message; None if it has none."""
    older_than: tuple[int, int] | None = None
    """An offset and a time: all messages before that offset have earlier timestamps."""

    def continues(self, earlier: PartitionState) -> bool:
        """Return whether this can be a later state of the same log."""
        if self.start < earlier.start or self.end < earlier.readable_end:
            return False
        if self.oldest is None:
            return True
        offset, time_ms = self.oldest
        if earlier.older_than is not None and offset < earlier.older_than[0] and time_ms >= earlier.older_than[1]:
            return False
        return earlier.oldest is None or self.oldest == earlier.oldest or offset > earlier.oldest[0]


TopicState = Mapping[int, PartitionState]


def was_replaced(earlier: TopicState, later: TopicState) -> bool:
    """Return whether a topic was recreated or truncated in between, so that an offset may now name another message."""
    return not all(number in later and later[number].continues(state) for number, state in earlier.items())


def has_same_offsets(earlier: TopicState, later: TopicState) -> bool:
    """Return whether only time has passed. The earlier state then rules out more than the later one."""
    return earlier.keys() == later.keys() and all(
        state.older_than is not None and replace(later[number], older_than=state.older_than) == state
        for number, state in earlier.items()
    )
