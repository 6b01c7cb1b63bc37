"""Orders the transactions of peers that wait for their check, so that no peer's can hold up those of the others.

A streaming session may cost a hundred times as much to check as a call. In order of arrival, one member's import could
therefore keep all other members' records from a quorum for half a minute. Each peer has its own lane instead, and the
lanes share the time equally.

Source: docs/adr/0035.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from p2p.inventory_entries import ReceivedTransaction
from p2p.peer_scores import PeerId


@dataclass(slots=True)
class Lane:
    """Transactions in the order of their checks.

    Attributes:
        spent_s: the time of its finished checks, on top of the least that any lane had when this one was opened.
        unfinished_s: the time of the check that is under way.
    """

    waiting: deque[ReceivedTransaction] = field(default_factory=deque)
    spent_s: float = 0.0
    unfinished_s: float = 0.0


class ReceivedQueue:
    """A lane for each peer with waiting transactions, and one for those that go before all others."""

    def __init__(self) -> None:
        self._priority = Lane()
        self._lanes: dict[PeerId, Lane] = {}

    def __bool__(self) -> bool:
        """Return whether any transaction waits."""
        return bool(self._priority.waiting or self._lanes)

    def add(self, received: ReceivedTransaction, *, is_urgent: bool) -> None:
        """Queue a transaction behind those of its sender, or before all others if it is urgent."""
        if is_urgent:
            self._priority.waiting.appendleft(received)
            return
        if received.sender not in self._lanes:
            least_s = min((lane.spent_s for lane in self._lanes.values()), default=0.0)
            self._lanes[received.sender] = Lane(spent_s=least_s)
        self._lanes[received.sender].waiting.append(received)

    def prioritise(self, is_needed: Callable[[bytes], bool]) -> None:
        """Move the transactions whose IDs are needed before all others."""
        needed = deque[ReceivedTransaction]()
        for lane in (self._priority, *self._lanes.values()):
            others = deque[ReceivedTransaction]()
            for received in lane.waiting:
                (needed if is_needed(received.tx_id) else others).append(received)
            lane.waiting = others
        self._priority.waiting = needed + self._priority.waiting
        self._close_empty_lanes()

    def next_lane(self) -> Lane:
        """Return the lane whose turn it is; the queue must not be empty. Call ``charge`` after taking from it."""
        return self._priority if self._priority.waiting else min(self._lanes.values(), key=lambda lane: lane.spent_s)

    def charge(self, lane: Lane, took_s: float, *, is_finished: bool) -> None:
        """Count the time of a turn. A lane keeps its turn until its check is finished, so that few are under way."""
        lane.unfinished_s += took_s
        if is_finished:
            lane.spent_s += lane.unfinished_s
            lane.unfinished_s = 0.0
        if not lane.waiting:
            self._close_empty_lanes()

    def _close_empty_lanes(self) -> None:
        self._lanes = {sender: lane for sender, lane in self._lanes.items() if lane.waiting}
