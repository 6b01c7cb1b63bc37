"""Receives mirrored SIP traffic over UDP and TCP, and stores a CDR of each call that ends.

Source: docs/connect/hep.md.
"""

import asyncio
import contextlib
import errno
import hmac
import os
import socket
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network, ip_address
from pathlib import Path
from typing import Final

import structlog

from ledger.errors import EncodingError
from ledgerd.agent.sources.call_journal import CallJournal, SavedCalls, UnstoredCdr
from ledgerd.agent.sources.downtime import DowntimeMonitor
from ledgerd.agent.sources.hep_packets import PACKET_BYTES_MAX, RTCP, SIP, HepPacket, parse_packet, split_stream
from ledgerd.agent.sources.source_gaps import SourceGaps
from ledgerd.agent.sources.watches import DocumentSample, PacketCounters, StoreDocuments, WatchCounters
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.listeners import stop_listening
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.hep_cdrs import make_attempt_cdrs, make_cdr
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.quality.rtcp_reports import pack_report
from ledgerd.cdr.sip.calls import Call
from ledgerd.cdr.sip.legs import Leg
from ledgerd.cdr.sip.messages import Endpoint
from ledgerd.cdr.sip.traces import Trace
from ledgerd.cdr.sip.tracker import CallTracker

DATAGRAM_BATCH_SIZE: Final = 100
"""The most datagrams that are read before other tasks may run."""
BUFFER_BYTES: Final = 8 * 1024 * 1024
"""The size requested for the receive buffer; the system limits it to net.core.rmem_max."""
CONNECTIONS_MAX: Final = 64
"""The most TCP connections; each sender has one."""
AUTH_TIMEOUT_S: Final = 10.0
"""How long a connection from an unknown address may stay open without sending the key."""
CDR_BATCH_SIZE: Final = 1_000
CDRS_WAITING_MAX: Final = 100_000
"""The most CDRs that wait in memory while the disk fails. If there are more, the oldest are lost."""
SENDERS_MAX: Final = 1_000
"""The most addresses for which it is cached whether they may send."""
ADDRESSES_MAX: Final = 50_000
"""The most addresses for which it is cached whether they are servers."""
CLOCK_MS_MAX: Final = 60_000
"""If a sender's clock differs from the agent's by more, a warning is logged, because CDRs have the sender's times."""
REFUSED_MAX: Final = 100
"""The most refused addresses that are logged. UDP packets can have any source address."""


@dataclass(frozen=True, slots=True)
class HepSettings:
    """The port that receives mirrored traffic, and who may send to it."""

    name: str
    host: str
    port: int
    senders: tuple[IPv4Network | IPv6Network, ...] = ()
    key: bytes = field(default=b"", repr=False)
    """Packets with this authentication key are accepted from any address."""
    legs: str = "all"
    """Which calls to record: ``all``, only those that the carrier's servers ``received`` from outside, or only those
    for which they ``sent`` an INVITE."""
    correlation_headers: tuple[str, ...] = ()
    """Further headers that have the same value in all legs of a call."""


class HepReceiver:
    """Receives mirrored SIP traffic, and stores a CDR of each call.

    Attributes:
        name: its name in the configuration.
        counters: CDRs since the start.
        packets: packets since the start.
        refused: how many packets came from each address that may not send.
        port: the UDP and TCP port; if the settings have port 0, the real one is known after the first ``poll``.
    """

    def __init__(
        self,
        settings: HepSettings,
        adapter: Adapter,
        keep: StoreDocuments,
        journal: CallJournal | None = None,
        gaps: SourceGaps | None = None,
        downtime: DowntimeMonitor | None = None,
    ) -> None:
        """journal: keeps calls in progress across restarts. gaps: records CDRs that were lost."""
        self._downtime = downtime
        self.name = settings.name
        self.packets = PacketCounters()
        self.counters = WatchCounters("hep", waiting_unit="calls", packets=self.packets, gaps=gaps)
        self.refused: Counter[str] = Counter()
        self.port = settings.port
        self._log = structlog.get_logger().bind(part="watch")
        self._settings = settings
        self._adapter = adapter
        self._keep = keep
        self._journal = journal
        self._calls: CallTracker | None = None
        self._unstored: list[UnstoredCdr] = []
        self._unnoted: deque[Leg | Trace] = deque(maxlen=CDRS_WAITING_MAX)
        self._has_journalled_cdrs = False
        self._has_unrecorded_gap = False
        self._invalid_messages = 0
        self._servers: dict[bytes, bool] = {}
        self._allowed: dict[str, bool] = {}
        self._senders: set[str] = set()
        self._unpunctual: set[str] = set()
        self._socket: socket.socket | None = None
        self._server: asyncio.Server | None = None
        self._connections: set[asyncio.StreamWriter] = set()
        # This clock begins with the system's time, which is also known after a restart, but is not affected if that is
        # set.
        offset_ms = now_ms() - steady_ms()
        self._clock_ms: Callable[[], int] = lambda: steady_ms() + offset_ms

    # -- watching ------------------------------------------------------------------------------------------------------

    async def poll(self) -> bool:
        """Store CDRs of the calls that have ended.

        Always returns False, so that a pause follows. Raises StoreError, or OSError if the port cannot be opened.
        """
        calls = self._calls if self._calls is not None else self._restore_calls()
        if self._socket is None:
            await self._open_port()
        if self._downtime is not None:
            self._downtime.note_open()
        time_ms = self._clock_ms()
        self._unstored += [cdr for call in calls.pop_ended(time_ms) for cdr in _cdrs_of(call)]
        self._unnoted += calls.pop_changes()
        self._update_counters(calls)
        if len(self._unstored) > CDRS_WAITING_MAX:
            self.counters.failed += len(self._unstored) - CDRS_WAITING_MAX
            del self._unstored[:-CDRS_WAITING_MAX]
            self._has_unrecorded_gap = True
        if self._has_unrecorded_gap and self.counters.gaps is not None:
            # The disk that refused the CDRs may refuse this too, and then the next poll tries again.
            self.counters.gaps.add_lost("CDRs were dropped while the disk was full or failing")
            self._has_unrecorded_gap = False
        while self._unstored:
            batch = [FoundDocument(cdr.document) for cdr in self._unstored[:CDR_BATCH_SIZE]]
            self.counters.add_stored(await self._keep(self._adapter, batch))
            if self._downtime is not None:
                self._downtime.note_stored(self._adapter, batch)
            # After a crash before the journal is written, these calls get another CDR, which the ledger refuses.
            del self._unstored[: len(batch)]
        if self._journal is not None:
            self._journal.append(self._unnoted)
            if self._has_journalled_cdrs or self._journal.needs_rewrite(len(calls), time_ms):
                self._save(calls, self._journal)
        self._unnoted.clear()
        self.counters.note_caught_up()
        return False

    def _restore_calls(self) -> CallTracker:
        saved = self._journal.read() if self._journal is not None else SavedCalls([], [], [])
        self._calls = CallTracker(
            is_server=self._is_server,
            legs=self._settings.legs,
            correlation_headers=self._settings.correlation_headers,
            saved=(saved.legs, saved.traces),
        )
        self._unstored = saved.cdrs
        self._has_journalled_cdrs = bool(saved.cdrs)
        self.counters.sip = self._calls.counts
        return self._calls

    def _save(self, calls: CallTracker, journal: CallJournal) -> None:
        """Replace the journal's contents with the present state."""
        journal.rewrite(SavedCalls(*calls.snapshot(), self._unstored), self._clock_ms())
        self._has_journalled_cdrs = bool(self._unstored)

    def _update_counters(self, calls: CallTracker) -> None:
        self.counters.waiting = len(calls)
        self.packets.flooded = calls.counts.flooded
        self.packets.invalid += calls.counts.invalid - self._invalid_messages
        self._invalid_messages = calls.counts.invalid
        self.packets.lost = _count_dropped(self._socket) if self._socket is not None else 0

    async def close(self) -> None:
        """Stop receiving, and save the calls in progress."""
        if self._downtime is not None:
            self._downtime.note_closed()
        if self._socket is not None:
            asyncio.get_running_loop().remove_reader(self._socket)
            self._socket.close()
            self._socket = None
        if self._server is not None:
            await stop_listening(self._server)
            for writer in self._connections:
                writer.close()
        if self._calls is not None and self._journal is not None:
            self._save(self._calls, self._journal)

    async def _open_port(self) -> None:
        loop = asyncio.get_running_loop()
        settings = self._settings
        found = await loop.getaddrinfo(settings.host, settings.port, type=socket.SOCK_DGRAM)
        family, _, _, _, address = found[0]
        opened = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
            opened.bind(address)
            port = opened.getsockname()[1]
            self._server = await asyncio.start_server(self._read_connection, str(address[0]), port, family=family)
        except BaseException as error:
            opened.close()
            if settings.port == 0 and isinstance(error, OSError) and error.errno == errno.EADDRINUSE:
                # The system chose a UDP port that another program uses for TCP: try another one.
                await self._open_port()
                return
            raise
        self._socket = opened
        self.port = port
        loop.add_reader(opened, self._read_datagrams, opened)

    # -- receiving -----------------------------------------------------------------------------------------------------

    def _read_datagrams(self, opened: socket.socket) -> None:
        receive = opened.recvfrom
        take = self._process_packet
        with contextlib.suppress(BlockingIOError):
            for _ in range(DATAGRAM_BATCH_SIZE):
                data, address = receive(PACKET_BYTES_MAX)
                take(data, address[0])

    async def _read_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Read the packets of one TCP connection."""
        sender = writer.get_extra_info("peername")[0]
        is_known = self._is_allowed(sender)
        if len(self._connections) >= CONNECTIONS_MAX or not (self._settings.key or is_known):
            self._count_refused(sender)
            writer.close()
            return
        self._connections.add(writer)
        waiting = b""

        def take(packet: bytes) -> None:
            nonlocal is_known
            is_known |= self._process_packet(packet, sender)

        try:
            while len(waiting) <= 2 * PACKET_BYTES_MAX:
                async with asyncio.timeout(None if is_known else AUTH_TIMEOUT_S):
                    data = await reader.read(PACKET_BYTES_MAX)
                if not data:
                    break
                waiting += data
                waiting = waiting[split_stream(waiting, take) :]
        except EncodingError:
            self.packets.invalid += 1
        except OSError:
            pass
        finally:
            self._connections.discard(writer)
            writer.close()

    def _process_packet(self, data: bytes, sender: str) -> bool:
        """Add a packet to its call; return whether its sender is allowed."""
        key = self._settings.key
        is_allowed = self._is_allowed(sender)
        if not (is_allowed or key):
            self._count_refused(sender)
            return False
        try:
            packet = parse_packet(data)
        except EncodingError:
            self.packets.invalid += 1
            return False
        if not is_allowed and not hmac.compare_digest(packet.key, key):
            self._count_refused(sender)
            return False
        self.packets.read += 1
        if sender not in self._senders and len(self._senders) < SENDERS_MAX:
            self._senders.add(sender)
            self._servers.clear()
        time_ms = self._clock_ms()
        if abs(packet.time_ms - time_ms) > CLOCK_MS_MAX and packet.time_ms and sender not in self._unpunctual:
            self._unpunctual.add(sender)
            ahead_s = (packet.time_ms - time_ms) // 1000
            self._log.warning("the sender's clock is wrong", watch=self.name, sender=sender, ahead_s=ahead_s)
        if self._calls is not None:
            _add_packet(self._calls, packet, sender, time_ms)
        return True

    def _is_server(self, endpoint: Endpoint) -> bool:
        """Return whether an address in a packet is one of the carrier's servers, which send mirrored traffic."""
        is_server = self._servers.get(endpoint.address)
        if is_server is None:
            host = endpoint.host()
            # A server that listens on all interfaces may give 0.0.0.0 as its own address.
            is_server = not any(endpoint.address) or host in self._senders or self._is_allowed(host)
            if len(self._servers) >= ADDRESSES_MAX:
                self._servers.clear()
            self._servers[endpoint.address] = is_server
        return is_server

    def _is_allowed(self, sender: str) -> bool:
        allowed = self._allowed.get(sender)
        if allowed is None and not sender:
            return False
        if allowed is None:
            address = ip_address(sender.partition("%")[0])
            mapped = getattr(address, "ipv4_mapped", None) or address
            allowed = any(mapped in network for network in self._settings.senders)
            if len(self._allowed) < SENDERS_MAX:
                self._allowed[sender] = allowed
        return allowed

    def _count_refused(self, sender: str) -> None:
        self.packets.refused += 1
        if sender not in self.refused:
            if len(self.refused) >= REFUSED_MAX:
                return
            self._log.warning("packets refused, this address may not send", watch=self.name, sender=sender)
        self.refused[sender] += 1


def _add_packet(calls: CallTracker, packet: HepPacket, sender: str, now_ms: int) -> None:
    time_ms = packet.time_ms or now_ms
    way = (packet.source, packet.destination)
    correlation = packet.correlation
    if packet.protocol == SIP and packet.is_stream:
        calls.add_segment(
            packet.payload, *way, time_ms=time_ms, now_ms=now_ms, correlation=correlation, observer=sender
        )
    elif packet.protocol == SIP:
        calls.add_datagram(packet.payload, *way, time_ms=time_ms, now_ms=now_ms, correlation=correlation)
    elif packet.protocol == RTCP and (report := pack_report(packet.payload)) is not None:
        calls.add_report(correlation, report, *way, time_ms=time_ms, now_ms=now_ms)


def _cdrs_of(ended: Call) -> list[UnstoredCdr]:
    """Return the CDRs of a call and of its failed attempts."""
    documents = [make_cdr(ended), *make_attempt_cdrs(ended)]
    return [
        UnstoredCdr(document, call.setup_ms, (call.caller, call.shown, call.callee, call.request_uri, call.dialled))
        for call, document in zip((ended, *ended.failed_attempts), documents, strict=True)
    ]


def _count_dropped(opened: socket.socket) -> int:
    """Return how many datagrams the system dropped because the receive buffer was full; 0 if unknown."""
    inode = str(os.fstat(opened.fileno()).st_ino)
    table = "/proc/net/udp6" if opened.family == socket.AF_INET6 else "/proc/net/udp"
    with contextlib.suppress(OSError):
        for line in Path(table).read_text(encoding="ascii").splitlines()[1:]:
            columns = line.split()
            if columns[9] == inode:
                return int(columns[-1])
    return 0


@dataclass(frozen=True, slots=True)
class MirroredSample:
    """The packets and calls that were received in a test."""

    packets: PacketCounters
    refused: dict[str, int]
    """How many packets came from each address that may not send."""
    calls: list[SourceCall]


async def sample_calls(settings: HepSettings, adapter: Adapter, *, wait_s: float, calls_max: int) -> MirroredSample:
    """Receive mirrored traffic for ``wait_s`` seconds, or until ``calls_max`` calls have ended; nothing is stored.

    adapter: the one called ``hep``. Raises OSError if the port cannot be opened.
    """
    sample = DocumentSample()
    receiver = HepReceiver(settings, adapter, sample.keep)
    await sample.collect(receiver, wait_s=wait_s, count_max=calls_max)
    calls = [adapter.parse(one.document) for one in sample.found[:calls_max]]
    return MirroredSample(
        receiver.packets, dict(receiver.refused), [call for call in calls if isinstance(call, SourceCall)]
    )
