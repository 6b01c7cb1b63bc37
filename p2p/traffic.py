"""Counts messages and bytes between peers, by direction and type of message.

Source: docs/reference/metrics.md.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from p2p.messages import TYPE_BYTES, Message


@dataclass(slots=True)
class MessageCounts:
    """Number and size of the messages of one type in one direction."""

    messages: int = 0
    octets: int = 0


class Traffic:
    """Counts of messages and bytes since the start of the node.

    Handshakes and the overhead of WebSocket and TLS are left out.
    """

    def __init__(self) -> None:
        self._flows = {(direction, kind): MessageCounts() for direction in ("in", "out") for kind in TYPE_BYTES}

    def count_received(self, message: Message, octets: int) -> None:
        """Count a received message with a frame of ``octets`` bytes."""
        self._count("in", message, octets)

    def count_sent(self, message: Message, octets: int) -> None:
        """Count a message that was queued for a peer."""
        self._count("out", message, octets)

    def counts(self) -> Iterator[tuple[str, str, MessageCounts]]:
        """Yield direction (``in`` or ``out``), type of message, and its counts."""
        for (direction, kind), flow in self._flows.items():
            yield direction, kind.__name__, flow

    def _count(self, direction: str, message: Message, octets: int) -> None:
        flow = self._flows[direction, type(message)]
        flow.messages += 1
        flow.octets += octets
