"""A simulated network that loses, delays, repeats and reorders messages.

The message types at the end of this module are for ``SimNode``, which uses a simpler protocol than real nodes.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

from ledger.block import Block, Vote
from ledgerd.node.simulator.clock import SimClock
from ledgerd.node.simulator.links import AccessLink

RESEND_MS = 300
"""Delay until a lost packet is sent again."""


@dataclass(slots=True)
class NetworkFaults:
    """The current faults of the network. Each message has a random delay, so one may overtake another."""

    delay_min_ms: int = 5
    delay_max_ms: int = 40
    loss_milli: int = 0
    """Number of lost messages in a thousand."""
    duplicate_milli: int = 0
    """Number of messages in a thousand that are delivered twice."""
    slow_ms: int = 2_500
    """Maximum additional delay of a slow link."""


class SimNetwork:
    """Delivers messages between nodes, which are identified by number.

    Attributes:
        faults: the current faults.
        groups: during a partition, the group of each node; groups are not connected.
        cut: links (from, to) that lose all messages in this direction.
        slow: links (from, to) with long delays.
        uplinks, downlinks: the access link of each node, which limits the connections of ``PeeringNode``.
        sent: number of messages.
        lost: number of lost messages.
    """

    def __init__(self, clock: SimClock, random: Random, faults: NetworkFaults) -> None:
        self.faults = faults
        self.groups: dict[int, int] = {}
        self.cut: set[tuple[int, int]] = set()
        self.slow: set[tuple[int, int]] = set()
        self.uplinks: defaultdict[int, AccessLink] = defaultdict(AccessLink)
        self.downlinks: defaultdict[int, AccessLink] = defaultdict(AccessLink)
        self.sent = 0
        self.lost = 0
        self._clock = clock
        self._draw = random.random

    def end_faults(self) -> None:
        """End all faults; messages under way keep their delay."""
        self.faults = NetworkFaults()
        self.groups = {}
        self.cut = set()
        self.slow = set()
        for node in list(self.uplinks):
            self.limit(node, kbit_per_s=0, queue_ms=0)

    def limit(self, node: int, *, kbit_per_s: int, queue_ms: int) -> None:
        """Set the bandwidth of a node's link in each direction; 0 for no limit."""
        for link in (self.uplinks[node], self.downlinks[node]):
            link.bytes_per_s = kbit_per_s * 1_000 // 8
            link.queue_ms = queue_ms

    def send(self, source: int, target: int, deliver: Callable[..., Any], *arguments: Any) -> None:
        """Send a message: call ``deliver(*arguments)`` after a delay; with faults perhaps twice, or never."""
        self.sent += 1
        faults = self.faults
        draw = self._draw
        if not self.reaches(source, target) or (faults.loss_milli and draw() * 1000 < faults.loss_milli):
            self.lost += 1
            return
        self._clock.call_later(self._draw_delay_ms(source, target), deliver, *arguments)
        if faults.duplicate_milli and draw() * 1000 < faults.duplicate_milli:
            self._clock.call_later(self._draw_delay_ms(source, target), deliver, *arguments)

    def reaches(self, source: int, target: int) -> bool:
        """Return whether messages from ``source`` can reach ``target``."""
        groups = self.groups
        if groups and groups.get(source, 0) != groups.get(target, 0):
            return False
        return not self.cut or (source, target) not in self.cut

    def delay_ms(self, source: int, target: int) -> int:
        """Return the delay of a message on a TCP connection, which sends lost packets again after RESEND_MS."""
        self.sent += 1
        delay_ms = self._draw_delay_ms(source, target)
        while self._draw() * 1000 < self.faults.loss_milli:
            delay_ms += RESEND_MS
        return delay_ms

    def _draw_delay_ms(self, source: int, target: int) -> int:
        faults = self.faults
        low = faults.delay_min_ms
        delay_ms = low + int(self._draw() * (faults.delay_max_ms - low + 1))
        if self.slow and (source, target) in self.slow:
            delay_ms += int(self._draw() * faults.slow_ms)
        return delay_ms


@dataclass(frozen=True, slots=True)
class PushTransactions:
    """Sends encoded transactions."""

    raws: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class StoredTransactions:
    """Reports that the sender has some transactions on its disk."""

    tx_ids: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class WantTransactions:
    """Requests transactions."""

    tx_ids: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class WantBlock:
    """Requests a block."""

    block_id: bytes


@dataclass(frozen=True, slots=True)
class WantRange:
    """Requests the blocks of the best chain from a height on."""

    height: int


@dataclass(frozen=True, slots=True)
class Status:
    """Reports the latest block of the sender's chain."""

    head_id: bytes
    head_height: int


@dataclass(frozen=True, slots=True)
class SupportedDecisions:
    """Reports the decisions on rules that the sender's program supports."""

    decision_ids: tuple[bytes, ...]


Message = (
    Block
    | Vote
    | PushTransactions
    | StoredTransactions
    | WantTransactions
    | WantBlock
    | WantRange
    | Status
    | SupportedDecisions
)
