"""Counts penalty points of peers that misbehave, and the CPU time that they waste. Does no I/O; time is an argument.

Source: docs/spec/protocol.md, "Peering".
"""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Final

from ledger.util.caches import drop_oldest
from p2p import limits

PeerId = bytes
"""The id of a peer's node key (20 bytes), which also identifies its connection: two nodes keep only one."""

_WASTED_US_PER_MS: Final = 10 * limits.WASTED_PERCENT
"""Microseconds of wasted time that are forgiven each millisecond."""


@dataclass(frozen=True, slots=True)
class Ban:
    """A peer that this node refuses because it sent invalid messages.

    Attributes:
        member_id: the member that owns the key; empty if it is unknown.
        reason: what was wrong with its last invalid message.
        remaining_ms: for how much longer it is refused.
    """

    key_id: bytes
    member_id: str
    reason: str
    remaining_ms: int


@dataclass(slots=True)
class _Penalty:
    """The penalty points that a peer had at a certain time, and when its ban ends."""

    points: int
    at_ms: int
    banned_until_ms: int = 0


class PenaltyScores:
    """Counts penalty points of peers, also over reconnects, and bans those with too many.

    A rejected message costs ``limits.REJECT_SCORE`` points, a point is forgiven each ``limits.SCORE_DECAY_MS``, and
    ``limits.BAN_SCORE`` points ban for ``limits.BAN_MS``. Ignored messages cost nothing: an honest peer may be late.
    """

    def __init__(self) -> None:
        self._penalties: OrderedDict[PeerId, _Penalty] = OrderedDict()
        self._banned: list[tuple[PeerId, str]] = []

    def penalise(self, peer: PeerId, reason: str, *, now_ms: int) -> None:
        """Penalise ``peer`` for an invalid message; ``reason`` is reported if this leads to a ban."""
        penalty = self._penalties.pop(peer, None) or _Penalty(0, now_ms)
        self._penalties[peer] = penalty
        drop_oldest(self._penalties, limits.SCORED_PEERS_MAX)
        forgiven = (now_ms - penalty.at_ms) // limits.SCORE_DECAY_MS
        penalty.points = max(0, penalty.points - forgiven) + limits.REJECT_SCORE
        penalty.at_ms = now_ms
        if penalty.points >= limits.BAN_SCORE:
            penalty.points = 0
            penalty.banned_until_ms = now_ms + limits.BAN_MS
            self._banned.append((peer, reason))

    def is_banned(self, peer: PeerId, *, now_ms: int) -> bool:
        """Return whether ``peer`` is banned now."""
        penalty = self._penalties.get(peer)
        return penalty is not None and now_ms < penalty.banned_until_ms

    def take_banned(self) -> list[tuple[PeerId, str]]:
        """Return newly banned peers, each once and with the reason. Their connections must then be closed."""
        banned = self._banned
        self._banned = []
        return banned


@dataclass(slots=True)
class _WastedTime:
    wasted_us: int
    at_ms: int


class WastedTime:
    """Counts the CPU time spent on useless messages of each peer, also over reconnects.

    Old blocks and votes, transactions that are final already, or repeated requests are valid but useless. An honest
    peer sends some, so it is not banned for them; a peer that wastes more than its share is read more slowly.
    """

    def __init__(self) -> None:
        self._by_peer: OrderedDict[PeerId, _WastedTime] = OrderedDict()

    def add(self, peer: PeerId, spent_us: int, *, now_ms: int) -> None:
        """Count CPU time wasted on ``peer``; a negative ``spent_us`` takes back time counted before."""
        entry = self._by_peer.pop(peer, None) or _WastedTime(0, now_ms)
        self._by_peer[peer] = entry
        drop_oldest(self._by_peer, limits.SCORED_PEERS_MAX)
        entry.wasted_us = max(0, self._left_us(entry, now_ms) + spent_us)
        entry.at_ms = now_ms

    def pause_ms(self, peer: PeerId, *, now_ms: int) -> int:
        """Return for how many milliseconds to read nothing from ``peer``, as it wasted too much time; 0 if not."""
        entry = self._by_peer.get(peer)
        too_much_us = self._left_us(entry, now_ms) - 1_000 * limits.WASTED_BURST_MS if entry else 0
        return max(0, -(-too_much_us // _WASTED_US_PER_MS))

    @staticmethod
    def _left_us(entry: _WastedTime, now_ms: int) -> int:
        return max(0, entry.wasted_us - _WASTED_US_PER_MS * max(0, now_ms - entry.at_ms))
