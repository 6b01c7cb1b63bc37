"""Receives RADIUS accounting, and answers each request when its document is on disk.

A device that gets no answer sends the request again, or asks its second server: an agent with a full disk therefore
stays silent. A request that is repeated within ten minutes of its answer is answered again, but not stored again.

Source: RFC 2866, section 2; docs/connect/radius.md.
"""

import asyncio
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import structlog

from ledger.errors import ConfigError, EncodingError
from ledger.util.time_units import HOUR_MS
from ledgerd.agent.sources.downtime import DowntimeMonitor
from ledgerd.agent.sources.radius_packets import (
    AccountingRequest,
    RadiusClients,
    parse_request,
    read_clients,
    read_dictionary,
)
from ledgerd.agent.sources.replying_port import Datagram, ReplyingPort
from ledgerd.agent.sources.spooler import BATCH_RECORDS, TIME_SLICE_S
from ledgerd.agent.sources.watches import (
    DocumentSample,
    PacketCounters,
    StoreDocuments,
    WatchCounters,
    check_options,
)
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.cdr.platforms.base import Adapter, FoundDocument

if TYPE_CHECKING:
    from pyrad.dictionary import Dictionary

WAIT_S: Final = 1.0
"""How long each call of ``poll`` waits for requests."""
WAITING_MAX: Final = 10_000
"""The most requests in memory. Any others are dropped, and devices send them again."""
WARNED_MAX: Final = 1_000
"""The most devices and reasons that are logged, because addresses can be forged."""
ANSWERED_MAX: Final = 100_000
ANSWERED_S: Final = 600.0
"""How long answered requests are recognized if they are sent again. Devices give up much earlier."""

RECENT_MS: Final = HOUR_MS
"""How long the source has a warning after an invalid request from a listed client."""
CLIENTS_NAMED_MAX: Final = 3

_OPTIONS: Final = frozenset({"radius", "clients", "dictionary"})


@dataclass(frozen=True, slots=True)
class RadiusSettings:
    """The settings of a port that receives RADIUS accounting."""

    name: str
    host: str
    port: int
    clients: Path
    """The file with the devices and their secrets."""
    dictionary: Path | None = None
    """A file with the names of additional attributes."""
    source: str = "radius"


def parse_radius_settings(name: str, table: Mapping[str, Any]) -> RadiusSettings:
    """Parse a configuration table ``[watch.NAME]`` that has an address for RADIUS. Raises ConfigError."""
    where = f"watch.{name}"
    check_options(table, _OPTIONS, where)
    host, _, port = table["radius"].rpartition(":")
    if not host or not port.isdecimal() or not 0 <= int(port) <= 65_535:
        expected = "ADDRESS:PORT, e.g. 0.0.0.0:1813"
        raise ConfigError("invalid address", where=f"{where}.radius", expected=expected, actual=table["radius"])
    if "clients" not in table:
        expected = "a file with the address and shared secret of each device"
        raise ConfigError("a RADIUS clients file is required", where="--radius-clients", expected=expected)
    own = Path(table["dictionary"]) if "dictionary" in table else None
    return RadiusSettings(name, host.strip("[]"), int(port), Path(table["clients"]), own)


class RadiusServer:
    """Receives accounting requests on a UDP port, and stores their documents.

    Attributes:
        counters: counts since the start.
        address: the host and port on which it listens; None before the first ``poll``.
    """

    def __init__(
        self,
        settings: RadiusSettings,
        adapter: Adapter,
        keep: StoreDocuments,
        *,
        answers: bool = True,
        downtime: DowntimeMonitor | None = None,
    ) -> None:
        """Read the clients and the names of attributes. Raises ConfigError.

        answers: whether requests are answered; False if their documents are not stored.
        """
        self._answers = answers
        self._downtime = downtime
        self.name = settings.name
        self._packets = PacketCounters()
        gaps = None if downtime is None else downtime.gaps
        self.counters = WatchCounters("radius", waiting_unit="messages", packets=self._packets, gaps=gaps)
        self.address: tuple[str, int] | None = None
        self._settings = settings
        self._adapter = adapter
        self._keep = keep
        self._clients: RadiusClients = read_clients(settings.clients)
        self._names: Dictionary = read_dictionary(settings.dictionary)
        self._port: ReplyingPort | None = None
        self._waiting: asyncio.Queue[tuple[Datagram, bytes]] = asyncio.Queue(WAITING_MAX)
        self._answered: dict[bytes, float] = {}
        """The time at which each request was answered, by sender and content; the oldest first."""
        self._invalid_ms: dict[str, int] = {}
        """When each listed client last sent an invalid request, by the monotonic clock."""
        self._warned: set[tuple[str, str]] = set()
        self._log = structlog.get_logger().bind(part="radius", watch=settings.name)

    async def poll(self) -> bool:
        """Wait for requests, store and answer them.

        Always returns True, so that the next call follows at once. Raises StoreError, OSError if the port is taken.
        """
        if self._port is None:
            self._port = await ReplyingPort.open(self._settings.host, self._settings.port, self._queue_request)
            self.address = self._port.address
            self.counters.note_caught_up()
            self._log.info("receiving RADIUS accounting", listen=f"{self.address[0]}:{self.address[1]}")
        if self._downtime is not None:
            self._downtime.note_open()
        try:
            async with asyncio.timeout(WAIT_S):
                received = [await self._waiting.get()]
        except TimeoutError:
            received = []
        while len(received) < BATCH_RECORDS and not self._waiting.empty():
            received.append(self._waiting.get_nowait())
        is_at_end = self._waiting.empty()
        await self._store_and_answer(received)
        self.counters.waiting = self._waiting.qsize()
        self._update_warning()
        if is_at_end:
            self.counters.note_caught_up()
        return True

    async def close(self) -> None:
        """Close the port. Devices send unanswered requests again."""
        if self._downtime is not None:
            self._downtime.note_closed()
        if self._port is not None:
            self._port.close()
            self._port = None

    def _queue_request(self, datagram: Datagram) -> None:
        """Queue a request, or drop it if its sender is unknown or the queue is full."""
        secret = self._clients.secret_of(datagram.host)
        if secret is None:
            self._packets.refused += 1
            self._warn_once(datagram.host, "the sender's address is not in the clients file")
        elif self._waiting.full():
            self._packets.lost += 1
        else:
            self._waiting.put_nowait((datagram, secret))

    def _update_warning(self) -> None:
        """Name the listed clients whose recent requests were invalid. Anybody else can send anything."""
        since_ms = steady_ms() - RECENT_MS
        self._invalid_ms = {host: time_ms for host, time_ms in self._invalid_ms.items() if time_ms > since_ms}
        hosts = sorted(self._invalid_ms)
        more = f" and {len(hosts) - CLIENTS_NAMED_MAX:,} more" if len(hosts) > CLIENTS_NAMED_MAX else ""
        self.counters.warning = (
            f"requests from {', '.join(hosts[:CLIENTS_NAMED_MAX])}{more} were dropped in the last hour, because they "
            "were invalid or had a wrong secret"
            if hosts
            else ""
        )

    def _warn_once(self, host: str, why: str) -> None:
        """Log why a request gets no answer, once for each device and reason."""
        if (host, why) not in self._warned and len(self._warned) < WARNED_MAX:
            self._warned.add((host, why))
            self._log.warning("RADIUS request dropped", client=host, why=why)

    async def _store_and_answer(self, received: Sequence[tuple[Datagram, bytes]]) -> None:
        """Store the documents of requests, and answer all of them. Raises StoreError; then none is answered."""
        requests: list[tuple[AccountingRequest, Datagram]] = []
        until_s = time.monotonic() + TIME_SLICE_S
        for datagram, secret in received:
            try:
                requests.append((parse_request(datagram.data, secret, self._names, now_ms() // 1000), datagram))
            except EncodingError as error:
                self._packets.invalid += 1
                if datagram.host in self._invalid_ms or len(self._invalid_ms) < WARNED_MAX:
                    self._invalid_ms[datagram.host] = steady_ms()
                self._warn_once(datagram.host, error.sentence())
            if time.monotonic() > until_s:
                await asyncio.sleep(0)
                until_s = time.monotonic() + TIME_SLICE_S
        new = {
            datagram.host.encode() + request.digest: request.document
            for request, datagram in requests
            if not request.is_keep_alive
        }
        found = [
            FoundDocument(document)
            for key, document in new.items()
            if key not in self._answered and not self._adapter.skip_reason(document)
        ]
        if found:
            self.counters.add_stored(await self._keep(self._adapter, found))
            if self._downtime is not None:
                self._downtime.note_stored(self._adapter, found)
        self._packets.read += len(requests)
        self._remember_answered(list(new))
        for request, datagram in requests:
            if self._port is not None and self._answers:
                self._port.reply(datagram, request.packet.CreateReply().ReplyPacket())

    def _remember_answered(self, keys: Sequence[bytes]) -> None:
        """Remember that requests were answered, for ten minutes."""
        now_s = time.monotonic()
        for key in keys:
            self._answered.pop(key, None)
            self._answered[key] = now_s
        while self._answered:
            oldest = next(iter(self._answered))
            if len(self._answered) <= ANSWERED_MAX and now_s - self._answered[oldest] < ANSWERED_S:
                break
            del self._answered[oldest]


async def sample_requests(
    settings: RadiusSettings, adapter: Adapter, *, wait_s: float, calls_max: int
) -> list[FoundDocument]:
    """Return the documents of requests that arrive in ``wait_s`` seconds, or until ``calls_max`` calls have ended.

    No request is answered, so the devices send all of them again when an agent runs. Raises OSError if the port cannot
    be opened.
    """
    sample = DocumentSample()
    # A call may have two requests: one for its beginning, and one for its end.
    await sample.collect(
        RadiusServer(settings, adapter, sample.keep, answers=False), wait_s=wait_s, count_max=2 * calls_max
    )
    return sample.found
