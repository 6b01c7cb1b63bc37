"""What the brokers say about a topic's partitions, and what two such answers show together. No I/O.

Source: docs/operate/workers.md, "Offsets and closing".
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec


class PartitionState(msgspec.Struct, frozen=True):
    """The offsets of a partition at one time."""

    start: int
    readable_end: int
    """Messages from here on are in, or behind, a producer's open transaction."""
    end: int
    oldest: tuple[int, int] | None = None
    """The offset and the timestamp of its first message; None if it has none."""

    def continues(self, earlier: PartitionState) -> bool:
        """Return whether this can be a later state of the same log."""
        if self.start < earlier.start or self.end < earlier.readable_end:
            return False
        if self.oldest is None or earlier.oldest is None:
            return True
        return self.oldest == earlier.oldest or self.oldest[0] > earlier.oldest[0]


TopicState = Mapping[int, PartitionState]


def was_replaced(earlier: TopicState, later: TopicState) -> bool:
    """Return whether a topic was recreated or truncated in between, so that an offset may now name another message."""
    return not all(number in later and later[number].continues(state) for number, state in earlier.items())


def count_expired_before_reading(earlier: TopicState, later: TopicState, *, read: Collection[int]) -> int:
    """Return the messages that expired in partitions which have never had a reader, who would have noticed it.

    read: the partitions that have had one. What a topic lacks when it is first seen does not count.
    """
    if not (earlier or read):
        return 0
    unread = (number for number in later if number not in read)
    return sum(later[number].start - (earlier[number].start if number in earlier else 0) for number in unread)
