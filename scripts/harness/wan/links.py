"""Decides whether and when each packet arrives. It does no input or output, and time is an argument.

A packet passes its sender's uplink, the path between the two hosts, and its receiver's downlink. Uplinks and downlinks
have a bandwidth and a drop-tail queue. Paths have a delay, and lose packets at random. Hosts are numbered from 0, and
the last byte of a host's address is its number plus one.
"""

import heapq
import itertools
import socket
from collections.abc import Iterable, Iterator
from random import Random
from typing import Final

import msgspec

from harness.namespaces import TEST_NETWORK

QUEUE_S: Final = 0.1
"""A link drops a packet that would have to wait longer than this."""
_PREFIX: Final = socket.inet_aton(f"{TEST_NETWORK}.0")[:3]
_IPV4_HEADER_BYTES: Final = 20
_TCP_HEADER_BYTES: Final = 20
_TCP_FLAGS_OFFSET: Final = 13
_SYN: Final = 0x02
_ACK: Final = 0x10

Endpoint = tuple[int, bytes]
"""A host and a port."""


class Conditions(msgspec.Struct):
    """The state of all links.

    Attributes:
        delay_s: the one-way delay, by sender and receiver.
        loss: the share of packets that are lost, by sender and receiver; 1 cuts the path.
        mbit_per_s: the bandwidth of each host, in each direction.
    """

    delay_s: list[list[float]]
    loss: list[list[float]]
    mbit_per_s: list[float]

    @classmethod
    def between(
        cls, hosts: int, *, round_trip_ms: tuple[float, float] = (80, 250), loss: float = 0, mbit_per_s: float = 100
    ) -> Conditions:
        """Return conditions in which the round trips of all pairs are spread evenly over a range."""
        pairs = list(itertools.combinations(range(hosts), 2))
        # Otherwise, the first host would have all the short paths.
        Random(0).shuffle(pairs)  # noqa: S311 - not a secret
        shortest_ms, longest_ms = round_trip_ms
        step_ms = (longest_ms - shortest_ms) / max(1, len(pairs) - 1)
        delay_s = [[0.0] * hosts for _ in range(hosts)]
        for rank, (first, second) in enumerate(pairs):
            one_way_s = (shortest_ms + rank * step_ms) / 2000
            delay_s[first][second] = one_way_s
            delay_s[second][first] = one_way_s
        return cls(delay_s, [[loss] * hosts for _ in range(hosts)], [mbit_per_s] * hosts)

    def with_loss(
        self, senders: Iterable[int], receivers: Iterable[int], loss: float, *, one_way: bool = False
    ) -> Conditions:
        """Return a copy in which the paths between two groups lose at least this share of their packets."""
        losses = [list(row) for row in self.loss]
        for sender, receiver in itertools.product(senders, receivers):
            losses[sender][receiver] = max(losses[sender][receiver], loss)
            if not one_way:
                losses[receiver][sender] = max(losses[receiver][sender], loss)
        return msgspec.structs.replace(self, loss=losses)

    def with_cut(self, senders: Iterable[int], receivers: Iterable[int], *, one_way: bool = False) -> Conditions:
        """Return a copy in which no packet passes between two groups."""
        return self.with_loss(senders, receivers, 1, one_way=one_way)

    def with_limit(self, host: int, mbit_per_s: float) -> Conditions:
        """Return a copy in which a host has at most this bandwidth."""
        bandwidths = list(self.mbit_per_s)
        bandwidths[host] = min(bandwidths[host], mbit_per_s)
        return msgspec.structs.replace(self, mbit_per_s=bandwidths)


class _Queue:
    """One direction of a host's link."""

    def __init__(self) -> None:
        self._idle_at_s = 0.0

    def admit(self, size: int, mbit_per_s: float, now_s: float) -> float | None:
        """Return when a packet will have passed the link, or None if the queue is full."""
        start_s = max(now_s, self._idle_at_s)
        if start_s - now_s > QUEUE_S:
            return None
        self._idle_at_s = start_s + 8 * size / (mbit_per_s * 1e6)
        return self._idle_at_s


class Links:
    """The packets in flight between all hosts.

    Attributes:
        conditions: may be replaced at any time.
        received_bytes: the size of the IP packets that were delivered to each host.
    """

    def __init__(self, conditions: Conditions, seed: int) -> None:
        hosts = range(len(conditions.mbit_per_s))
        self.conditions = conditions
        self.received_bytes = [0 for _ in hosts]
        self._uplinks = [_Queue() for _ in hosts]
        self._downlinks = [_Queue() for _ in hosts]
        self._connections: set[tuple[Endpoint, Endpoint]] = set()
        self._random = Random(seed)  # noqa: S311 - not a secret
        self._order = itertools.count()
        self._in_flight: list[tuple[float, int, bool, int, bytes]] = []
        """A heap of: due time, order, whether the packet has passed the downlink, receiver, packet."""

    @property
    def next_due_s(self) -> float | None:
        """Return when ``take_due`` has work to do, or None if no packet is in flight."""
        return self._in_flight[0][0] if self._in_flight else None

    def send(self, sender: int, packet: bytes, now_s: float) -> None:
        """Accept an IP packet from a host. Packets for any address other than a host's are dropped."""
        is_ipv4 = len(packet) >= _IPV4_HEADER_BYTES and packet[0] >> 4 == 4
        if not is_ipv4 or packet[16:19] != _PREFIX:
            return
        receiver = packet[19] - 1
        if not 0 <= receiver < len(self._downlinks):
            return
        sent_s = self._uplinks[sender].admit(len(packet), self.conditions.mbit_per_s[sender], now_s)
        if sent_s is None or not self._passes_firewall(sender, receiver, packet):
            return
        if self._random.random() >= self.conditions.loss[sender][receiver]:
            due_s = sent_s + self.conditions.delay_s[sender][receiver]
            heapq.heappush(self._in_flight, (due_s, next(self._order), False, receiver, packet))

    def take_due(self, now_s: float) -> Iterator[tuple[int, bytes]]:
        """Yield the packets that have arrived, each with its receiver."""
        while self._in_flight and self._in_flight[0][0] <= now_s:
            due_s, order, has_passed_downlink, receiver, packet = heapq.heappop(self._in_flight)
            if has_passed_downlink:
                self.received_bytes[receiver] += len(packet)
                yield receiver, packet
                continue
            arrival_s = self._downlinks[receiver].admit(len(packet), self.conditions.mbit_per_s[receiver], due_s)
            if arrival_s is not None:
                heapq.heappush(self._in_flight, (arrival_s, order, True, receiver, packet))

    def forget_connections(self, host: int) -> None:
        """Silently drop all further packets of a host's TCP connections, as a restarted firewall does."""
        self._connections = {(near, far) for near, far in self._connections if host not in (near[0], far[0])}

    def _passes_firewall(self, sender: int, receiver: int, packet: bytes) -> bool:
        """Return False for a TCP segment that neither opens a connection nor belongs to a known one."""
        if packet[9] != socket.IPPROTO_TCP:
            return True
        start = 4 * (packet[0] & 0x0F)
        header = packet[start : start + _TCP_HEADER_BYTES]
        if len(header) < _TCP_HEADER_BYTES:
            return False
        source = (sender, header[0:2])
        destination = (receiver, header[2:4])
        if header[_TCP_FLAGS_OFFSET] & (_SYN | _ACK) == _SYN:
            self._connections.update([(source, destination), (destination, source)])
        return (source, destination) in self._connections
