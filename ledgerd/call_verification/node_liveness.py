"""Tracks whether messages of other nodes arrive: only then does a missing report mean that a call did not arrive.

Source: docs/spec/protocol.md, "Calls".
"""

from collections.abc import Collection, Iterable
from typing import Final

ALIVE_MS: Final = 25_000
"""Nodes send a keep-alive every ten seconds; two of them may be lost."""
SETTLED_MS: Final = 5_000
"""How long a node that has just connected may need to announce the calls that it has sent before."""
LOSS_MS: Final = 60_000
"""How long a lost message matters: after this, all calls that still ring have been announced again, twice."""


class NodeLiveness:
    """Records when messages of other nodes arrived or were lost. All times are those of a monotonic clock."""

    def __init__(self) -> None:
        self._times: dict[bytes, tuple[int, int]] = {}
        """By node: since when it has been alive, and when its last message arrived."""
        self._lost_ms: dict[str, int] = {}

    def message_received(self, node_id: bytes, *, now_ms: int) -> None:
        """Record a message of a node."""
        since_ms, last_ms = self._times.get(node_id, (now_ms, now_ms))
        self._times[node_id] = (since_ms if now_ms <= last_ms + ALIVE_MS else now_ms), now_ms

    def message_lost(self, member_id: str, *, now_ms: int) -> None:
        """Record that a message of a member's node was dropped or did not arrive."""
        self._lost_ms[member_id] = now_ms

    def disconnected(self, node_id: bytes) -> None:
        """Regard a node as unreachable until its next message."""
        self._times.pop(node_id, None)

    def retain(self, node_ids: Collection[bytes]) -> None:
        """Forget all nodes except ``node_ids``."""
        self._times = {node_id: times for node_id, times in self._times.items() if node_id in node_ids}

    def is_alive(self, node_id: bytes, *, now_ms: int) -> bool:
        """Return whether a message of a node has arrived within ``ALIVE_MS``."""
        return node_id in self._times and now_ms <= self._times[node_id][1] + ALIVE_MS

    def has_all_messages(self, member_id: str, node_ids: Iterable[bytes], *, now_ms: int) -> bool:
        """Return whether all recent messages of a member's nodes have arrived.

        False for a minute after a lost message, and for some seconds after a node has connected.
        """
        lost_ms = self._lost_ms.get(member_id)
        if lost_ms is not None and now_ms < lost_ms + LOSS_MS:
            return False
        alive = [self._times[node_id] for node_id in node_ids if self.is_alive(node_id, now_ms=now_ms)]
        return all(now_ms >= since_ms + SETTLED_MS for since_ms, _ in alive)
