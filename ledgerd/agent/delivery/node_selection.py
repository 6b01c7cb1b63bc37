"""Selects the node to which an agent submits its transactions."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

BACKOFF_MS_MIN: Final = 200
BACKOFF_MS_MAX: Final = 15_000
RECHECK_DELAY_MS: Final = 15_000
"""The time after a node's last failure until it is checked again, while another one answers."""


@dataclass(slots=True)
class _NodeState:
    """A node, and how its last requests ended."""

    url: str
    failures: int = 0
    """The number of consecutive failures."""
    not_before_ms: int = 0
    is_refusing: bool = False
    """The node's last answer was that it accepts no requests."""


class NodeSelector:
    """Selects the node for the next request: the one that answered last, until it fails.

    Times are given in milliseconds of a monotonic clock. ``chance`` returns a random number from 0 up to, but not
    including, 1.
    """

    def __init__(self, urls: Sequence[str], chance: Callable[[], float]) -> None:
        self._targets = [_NodeState(url.rstrip("/")) for url in urls]
        self._chance = chance
        self._current = 0

    def choose(self, now_ms: int) -> tuple[str, int]:
        """Return the node for the next request, and how many milliseconds to wait before it."""
        count = len(self._targets)
        in_turn = [(self._current + step) % count for step in range(count)]
        best = min(in_turn, key=lambda index: max(self._targets[index].not_before_ms - now_ms, 0))
        return self._targets[best].url, max(self._targets[best].not_before_ms - now_ms, 0)

    def note_success(self, url: str) -> None:
        """Note that a node answered."""
        is_current_failing = self._targets[self._current].failures > 0
        for index, target in enumerate(self._targets):
            if target.url == url:
                target.failures = 0
                target.not_before_ms = 0
                target.is_refusing = False
                if is_current_failing:
                    self._current = index

    def note_failure(self, url: str, now_ms: int, *, is_refusing: bool = False) -> bool:
        """Note that a node failed or asked for a pause; return whether it was available before.

        Several requests that fail at the same time count once. is_refusing: the node answered, but did not accept the
        request.
        """
        for target in self._targets:
            if target.url == url and target.not_before_ms <= now_ms:
                most_ms = min(BACKOFF_MS_MIN << min(target.failures, 20), BACKOFF_MS_MAX)
                target.failures += 1
                target.is_refusing = is_refusing
                # Half of the pause is random, so that agents that lost the same node do not return at the same time.
                target.not_before_ms = now_ms + most_ms // 2 + int(self._chance() * (most_ms // 2))
                return True
        return False

    def nodes_to_check(self, now_ms: int) -> dict[str, bool]:
        """Return the failed nodes that should be checked again, each with whether it was refusing requests.

        The result is empty while all nodes fail, because normal requests then try one node after the other anyway.
        """
        if self.is_offline:
            return {}
        return {
            one.url: one.is_refusing
            for one in self._targets
            if one.failures and one.not_before_ms <= now_ms - RECHECK_DELAY_MS
        }

    @property
    def failure_counts(self) -> dict[str, int]:
        """Return the number of consecutive failures of each node."""
        return {target.url: target.failures for target in self._targets}

    @property
    def is_offline(self) -> bool:
        """Return whether all nodes have failed since the last answer."""
        return all(target.failures for target in self._targets)
