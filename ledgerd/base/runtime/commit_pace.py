"""Spaces the commits of a stage, so that steady traffic shares their fixed cost. No I/O.

A commit costs about as much for one call as for a hundred, so under steady traffic the router and settlement each
commit every five seconds, or every ten while the groups are small, and the stages between them follow. A backlog, an
emergency call, an erasure and a request that waits for its result end the delay.
"""

from typing import Final

INTERVAL_S: Final = 5.0
"""The time between two commits under steady traffic."""
UNDELAYED_COMMITS: Final = 4
"""After a quiet period, so many commits are not delayed: a person who tries a few calls sees each at once."""
FEW_CALLS: Final = 1_000
"""A commit of fewer calls costs more than the calls themselves."""
TRICKLE_COMMITS: Final = 2
"""After so many such commits in a row, each about an interval after the last, the interval is doubled."""


class CommitPace:
    """A token bucket. Times are in seconds, by a monotonic clock."""

    def __init__(self) -> None:
        self._full_at_s = self._last_s = 0.0
        self._trickling = 0

    def note_commit(self, now_s: float, calls: int) -> None:
        """Count a commit. One that was not delayed as advised does not lengthen later delays."""
        is_steady = INTERVAL_S / 2 < now_s - self._last_s < 3 * INTERVAL_S
        self._trickling = self._trickling + 1 if is_steady and calls < FEW_CALLS else 0
        self._last_s = now_s
        self._full_at_s = min(max(self._full_at_s, now_s) + INTERVAL_S, now_s + UNDELAYED_COMMITS * INTERVAL_S)

    def delay_s(self, now_s: float) -> float:
        """Return how long the next commit should wait."""
        if self._trickling >= TRICKLE_COMMITS:
            return max(self._last_s + 2 * INTERVAL_S - now_s, 0.0)
        return max(self._full_at_s - (UNDELAYED_COMMITS - 1) * INTERVAL_S - now_s, 0.0)
