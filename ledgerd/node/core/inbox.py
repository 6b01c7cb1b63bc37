"""Queues messages of peers for the driver, and slows down peers that send too many or useless ones.

Source: docs/spec/protocol.md, "Peering".
"""

import asyncio
import time
from collections import Counter, OrderedDict, deque
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from consensus.engine_output import MessageVerdict
from ledger.block import Block, block_id_of
from ledger.util.caches import drop_oldest
from ledgerd.base.runtime.clock import steady_ms
from p2p import limits
from p2p.messages import Message, Request
from p2p.peer_scores import PeerId, WastedTime

INBOX_MESSAGES_MAX = 1_024
"""Queued messages; beyond this, peers have to wait."""
INBOX_BYTES_MAX = 16 * 1024 * 1024
"""Maximum size of all queued messages; beyond this, peers have to wait. It grows while the disk is slow."""
BYTES_PER_US = 500
"""Bytes of a message that are decoded in a microsecond, to estimate the CPU time for a message."""
REQUEST_US = 300
"""Fixed cost of a request: a turn of the driver, and sending the answer."""


@dataclass(slots=True)
class MeasuredWork:
    """Time spent on a message of a peer, as ``Inbox.measure`` yields it.

    Attributes:
        is_useful: if set, the time is not counted as wasted by the peer.
    """

    is_useful: bool = False


class Inbox:
    """Messages of peers that wait for the driver, in order of arrival.

    Attributes:
        verdict: the driver sets this for each message that it takes; ``ACCEPT`` means that the message was useful.
    """

    def __init__(self, wasted_time: WastedTime) -> None:
        self.verdict = MessageVerdict.IGNORE
        self._wasted_time = wasted_time
        self._messages: deque[tuple[Message, PeerId, int]] = deque()
        self._size = 0
        self._requests: Counter[PeerId] = Counter()
        self._drained = asyncio.Event()
        self._blocks_us: OrderedDict[bytes, int] = OrderedDict()
        """CPU time spent on blocks that the engine has not processed yet."""

    def put(self, message: Message, peer_id: PeerId, octets: int) -> Awaitable[object] | None:
        """Queue a message. If the result is not None, await it before reading the peer's next message.

        This slows down a peer while the queue is full, or if the peer sends too many or useless messages.
        """
        self._messages.append((message, peer_id, octets))
        self._size += octets
        self._requests[peer_id] += isinstance(message, Request)
        pause_ms = self._wasted_time.pause_ms(peer_id, now_ms=steady_ms())
        if pause_ms:
            return asyncio.sleep(pause_ms / 1000)
        is_full = len(self._messages) >= INBOX_MESSAGES_MAX or self._size >= INBOX_BYTES_MAX
        if not is_full and self._requests[peer_id] < limits.REQUESTS_WAITING_MAX:
            return None
        self._drained.clear()
        return self._drained.wait()

    def take(self) -> Iterator[tuple[Message, PeerId]]:
        """Remove and yield the queued messages; the caller sets ``verdict`` for each before it takes the next."""
        began_ns = time.thread_time_ns()
        while self._messages:
            message, peer_id, octets = self._messages.popleft()
            self.verdict = MessageVerdict.IGNORE
            yield message, peer_id
            # Each call takes half a microsecond or more: where one message ends, the next begins.
            now_ns = time.thread_time_ns()
            spent_us = (now_ns - began_ns) // 1_000 + octets // BYTES_PER_US
            began_ns = now_ns
            if isinstance(message, Request):
                self._add_wasted(peer_id, (spent_us + REQUEST_US) // limits.ANSWERS_DIVISOR)
            elif self.verdict is MessageVerdict.IGNORE:
                self._add_wasted(peer_id, spent_us)
            elif isinstance(message, Block):
                self._blocks_us[block_id_of(message.sealed.header)] = spent_us
                drop_oldest(self._blocks_us, limits.BLOCKS_WAITING_MAX)
        self._size = 0
        self._requests.clear()
        self._drained.set()

    @contextmanager
    def measure(self, peer_id: PeerId, block: Block | None = None) -> Iterator[MeasuredWork]:
        """Measure the CPU time spent on a peer's data.

        It counts against the peer as wasted, unless the caller sets ``is_useful`` on the returned ``MeasuredWork``.
        """
        work = MeasuredWork()
        began_ns = time.thread_time_ns()
        before_us = 0 if block is None else self._blocks_us.pop(block_id_of(block.sealed.header), 0)
        try:
            yield work
        finally:
            if not work.is_useful:
                self._add_wasted(peer_id, before_us + (time.thread_time_ns() - began_ns) // 1_000)

    def _add_wasted(self, peer_id: PeerId, spent_us: int) -> None:
        if spent_us:
            self._wasted_time.add(peer_id, spent_us, now_ms=steady_ms())
