"""Simulated TCP connections over access links with a bandwidth and a queue.

A connection uses the send queue and the pieces of real nodes. Below them, TCP is reduced to what they depend on: a
socket with unsent data, packets that share each node's link with those of its other connections, and delivery in order.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ledgerd.node.simulator.clock import SimClock
from p2p.links import LinkState
from p2p.messages import TYPE_BYTES, Piece, decode_message, encode_message
from p2p.send_queue import PieceAssembler, SendQueue, socket_room

PACKET_BYTES = 4_096
"""The size of a simulated packet. Real ones are smaller, which would only cost more steps."""
FRAMING_BYTES = 80
"""What WebSocket, TLS, TCP and IP add to a packet."""


@dataclass(slots=True)
class AccessLink:
    """One direction of a node's link to the network.

    Attributes:
        bytes_per_s: the bandwidth; 0 if it is unlimited.
        queue_ms: how much the link's queue holds. TCP keeps it full while it has data to send.
        carried_bytes: the size of the packets so far, as long as either end of their connection was limited.
        users: the connections that have data in their sockets.
    """

    bytes_per_s: int = 0
    queue_ms: int = 0
    carried_bytes: int = 0
    users: set[SimConnection] = field(default_factory=set)
    _free_us: int = 0

    def wait_ms(self, now_ms: int) -> int:
        """Return how long a packet must wait for a place in the queue; 0 or less if there is one."""
        return self._free_us // 1_000 - self.queue_ms - now_ms

    def carry(self, size: int, now_ms: int) -> int:
        """Queue a packet, and return when it has passed the link."""
        self.carried_bytes += size
        if not self.bytes_per_s:
            return now_ms
        self._free_us = max(self._free_us, 1_000 * now_ms) + 1_000_000 * size // self.bytes_per_s
        return self._free_us // 1_000


class SimConnection:
    """One direction of a connection between two simulated nodes.

    links: the sender's uplink and the receiver's downlink.
    delay_ms: returns the time that the next packet takes between the two links.
    deliver: gets each message that arrives.

    Attributes:
        is_dead: whether the network drops everything silently, or the connection is closed.
    """

    def __init__(
        self,
        clock: SimClock,
        links: tuple[AccessLink, AccessLink],
        *,
        delay_ms: Callable[[], int],
        deliver: Callable[[Any], None],
    ) -> None:
        self.is_dead = False
        self._clock = clock
        self._links = links
        self._delay_ms = delay_ms
        self._deliver = deliver
        self._queue = SendQueue()
        self._pieces = PieceAssembler()
        self._socket: deque[bytes] = deque()
        self._unsent_bytes = 0
        self._sent_offset = 0
        """How much of the first frame in the socket has been sent."""
        self._is_sending = False
        self._arrival_ms = clock.now_ms
        self._one_way_ms = 0

    def close(self) -> None:
        """Drop everything that is under way, now and from now on."""
        self.is_dead = True
        for link in self._links:
            link.users.discard(self)

    def send(self, message: Any) -> None:
        """Send a message of the peering, or one of the simulator's own, which takes no bandwidth."""
        is_limited = self._is_sending or any(link.bytes_per_s for link in self._links)
        if not is_limited or type(message) not in TYPE_BYTES:
            # Most runs have no narrow link, and encoding every message would slow them down.
            self._clock.call_at(self._next_arrival_ms(self._clock.now_ms), self._arrive_message, message)
            return
        self._queue.put(message, encode_message(message), now_ms=self._clock.now_ms)
        self._fill_socket()
        if not self._is_sending:
            self._transmit()

    def state(self, opposite: SimConnection) -> LinkState:
        """Return the figures that the sender's transport would measure. opposite: the other direction."""
        return LinkState(
            round_trip_ms=self._one_way_ms + opposite._one_way_ms,
            bytes_per_s=self._bytes_per_s(),
            queued_bytes=self._queue.bulk_bytes,
            short_bytes=self._queue.short_bytes,
            received_bytes=opposite._pieces.received_bytes,
            full_ms=self._queue.full_ms(now_ms=self._clock.now_ms),
        )

    def _bytes_per_s(self) -> int:
        shares = [link.bytes_per_s // len(link.users | {self}) for link in self._links if link.bytes_per_s]
        return min(shares, default=LinkState().bytes_per_s)

    def _fill_socket(self) -> None:
        while True:
            room = socket_room(bytes_per_s=self._bytes_per_s(), unsent_bytes=self._unsent_bytes)
            frame = self._queue.take(room=room, now_ms=self._clock.now_ms)
            if frame is None:
                return
            self._socket.append(frame)
            self._unsent_bytes += len(frame)

    def _transmit(self) -> None:
        """Send the next packet, and plan the one after it for when both links have room again."""
        self._is_sending = bool(self._socket) and not self.is_dead
        for link in self._links:
            (link.users.add if self._is_sending else link.users.discard)(self)
        if not self._is_sending:
            return
        now_ms = self._clock.now_ms
        self._send_packet(now_ms)
        self._fill_socket()
        # Packets that others queue meanwhile do not postpone this, so the connections of a link take turns.
        self._clock.call_later(max(0, *(link.wait_ms(now_ms) for link in self._links)), self._transmit)

    def _send_packet(self, now_ms: int) -> None:
        frame = self._socket[0]
        size = min(len(frame) - self._sent_offset, PACKET_BYTES + FRAMING_BYTES)
        self._sent_offset += size
        self._unsent_bytes -= size
        arrival_ms = self._next_arrival_ms(max(link.carry(size + FRAMING_BYTES, now_ms) for link in self._links))
        if self._sent_offset == len(frame):
            self._socket.popleft()
            self._sent_offset = 0
            self._clock.call_at(arrival_ms, self._arrive_frame, frame)

    def _next_arrival_ms(self, passed_ms: int) -> int:
        """Return when a packet arrives that has passed the links at ``passed_ms``; it overtakes no earlier one."""
        self._arrival_ms = max(self._arrival_ms, passed_ms + self._delay_ms())
        self._one_way_ms = self._arrival_ms - self._clock.now_ms
        return self._arrival_ms

    def _arrive_frame(self, frame: bytes) -> None:
        if self.is_dead:
            return
        message = decode_message(frame)
        if not isinstance(message, Piece):
            self._deliver(message)
        elif (whole := self._pieces.add(message, now_ms=self._clock.now_ms)) is not None:
            self._deliver(decode_message(whole))

    def _arrive_message(self, message: Any) -> None:
        if not self.is_dead:
            self._deliver(message)
