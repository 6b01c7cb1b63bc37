"""The common interface, counters and options of all sources that an agent watches, and the tasks that read them.

Source: docs/connect/agent.md, "Watched files".
"""

import asyncio
import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal, Protocol

import structlog

from ledger.errors import ConfigError, LedgerError
from ledger.storage.durable_files import store_error_of
from ledgerd.agent.sources.source_gaps import SourceGaps
from ledgerd.agent.sources.table_reconciliation import Reconciliation
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.sip.tracker import MessageCounts

POLL_INTERVAL_S: Final = 1.0
"""Pause before a source that had nothing new is read again."""
SAMPLE_S: Final = 0.2
"""Pause between two readings while a sample is collected."""
RETRY_S: Final = 5.0
"""Pause after a source could not be read, or its documents could not be stored."""
SourceKind = Literal["directory", "file", "database", "topic", "hep", "radius"]


@dataclass(slots=True)
class PacketCounters:
    """Counts of the packets that a port has received since the start, by result."""

    read: int = 0
    lost: int = 0
    """Datagrams that were dropped for lack of space, because the agent was too slow."""
    refused: int = 0
    """Packets from addresses that may not send."""
    invalid: int = 0
    """Packets that are not HEP or contain no message; for RADIUS, invalid requests and those signed with another
    secret."""
    flooded: int = 0
    """INVITEs that were left out because too many calls of the same address were ringing."""


@dataclass(slots=True)
class WatchCounters:
    """Counts of what was read from one watched source since the start, and the facts behind its ``SourceState``."""

    kind: SourceKind
    documents: int = 0
    """Documents that were stored."""
    refused: int = 0
    """Documents that could not be read, and became dead letters."""
    done: int = 0
    """Files that are finished."""
    failed: int = 0
    """How often something was not read or stored completely. In a folder: files with unreadable CDRs, which are in
    ``failed/``. In a followed file or a Kafka topic: gaps, because rows or messages were deleted before they were read.
    In mirrored traffic: CDRs that were lost while the disk failed."""
    waiting: int = 0
    """What remains to be read, in ``waiting_unit``; of mirrored traffic, calls in progress."""
    waiting_unit: Literal["files", "bytes", "messages", "rows", "calls"] = "files"
    partitions: int | None = None
    """The number of a Kafka topic's partitions that this agent reads; None for other sources."""
    packets: PacketCounters | None = None
    """The packet counts of mirrored traffic and RADIUS; None for other sources."""
    sip: MessageCounts | None = None
    """What became of the SIP messages in mirrored traffic; None for other sources."""
    tables: dict[str, Reconciliation] = field(default_factory=dict)
    """The last reconciliation of each table of a database."""
    error: str = ""
    """The error of the last reading; empty if there was none."""
    cause: str = ""
    """That error without its hint, which may name an option or a command."""
    failing_since_ms: int = 0
    has_caught_up: bool = False
    """Whether the source was read to its end since the start, and since its last error."""
    caught_up_ms: int = field(default_factory=steady_ms)
    """When it was last read to its end, or else when it was opened; by the monotonic clock."""
    gaps: SourceGaps | None = None
    """None if the source keeps its calls until they are stored."""
    warning: str = ""
    """A recent problem that stops no closing."""

    @property
    def is_failing(self) -> bool:
        """Whether the last reading ended with an error."""
        return bool(self.error)

    def note_caught_up(self) -> None:
        """Note that the source has just been read to its end."""
        self.has_caught_up = True
        self.caught_up_ms = steady_ms()

    def note_error(self, error: str, cause: str) -> None:
        """Note that a reading has failed."""
        if not self.is_failing:
            self.failing_since_ms = now_ms()
        self.error = error
        self.cause = cause
        self.has_caught_up = False

    def count_loss(self) -> None:
        """Count a gap that was recorded."""
        self.failed += 1

    def add_stored(self, faults: Sequence[LedgerError | None]) -> None:
        """Count documents that were just stored. faults: the fault of each, None if it can be read."""
        refused = sum(fault is not None for fault in faults)
        self.refused += refused
        self.documents += len(faults) - refused


class StoreDocuments(Protocol):
    """The signature of ``Spooler.keep``, which stores documents."""

    async def __call__(
        self, adapter: Adapter, found: Sequence[FoundDocument], /, *, are_good: bool = False
    ) -> list[LedgerError | None]:
        """Return the fault of each document, None for a valid one. Raises StoreError if none could be stored."""


class Watch(Protocol):
    """A source from which the agent reads new CDRs by itself, such as a folder, a database table or a Kafka topic."""

    @property
    def name(self) -> str:
        """Return the watch's name in the configuration."""

    @property
    def counters(self) -> WatchCounters:
        """Return the counts since the start."""

    async def poll(self) -> bool:
        """Store some of the new documents; return whether there are more. Raises LedgerError, OSError.

        It calls ``counters.note_caught_up`` whenever it has reached the end of the source.
        """

    async def close(self) -> None:
        """Close all open files and connections."""


class Watches:
    """Reads all sources that an agent watches, each in a task of its own."""

    def __init__(self, watches: Sequence[Watch]) -> None:
        self.watches = watches
        self._log = structlog.get_logger().bind(part="watch")
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Start all watches."""
        self._tasks = [asyncio.create_task(self._run(watch), name=f"watch-{watch.name}") for watch in self.watches]

    async def stop(self) -> None:
        """Stop all watches. Half-read files are read again at the next start."""
        await cancel_tasks(*self._tasks)
        await asyncio.gather(*(watch.close() for watch in self.watches))

    async def _run(self, watch: Watch) -> None:
        logged_error = ""
        while True:
            try:
                has_more = await watch.poll()
            except Exception as error:  # noqa: BLE001 - one watch that fails must not end the others, nor the agent
                fault = store_error_of(error, watch.name) if isinstance(error, OSError) else error
                sentence = fault.sentence() if isinstance(fault, LedgerError) else type(fault).__name__
                hint = f". {fault.hint}" if isinstance(fault, LedgerError) else ""
                watch.counters.note_error(sentence, sentence.removesuffix(hint))
                if sentence != logged_error:
                    logged_error = sentence
                    is_ours = not isinstance(fault, LedgerError)
                    self._log.error("watch: reading failed", watch=watch.name, error=sentence, exc_info=is_ours)
                await asyncio.sleep(RETRY_S)
                continue
            if logged_error:
                logged_error = ""
                self._log.info("watch: reading works again", watch=watch.name)
            watch.counters.error = ""
            await asyncio.sleep(0 if has_more else POLL_INTERVAL_S)


class DocumentSample:
    """Collects the first documents of a source, which are shown and not stored."""

    def __init__(self) -> None:
        self.found: list[FoundDocument] = []

    async def keep(
        self, _adapter: Adapter, found: Sequence[FoundDocument], /, **_options: bool
    ) -> list[LedgerError | None]:
        """Collect documents instead of storing them; takes the place of ``Spooler.keep``."""
        self.found += found
        return [None] * len(found)

    async def collect(self, watch: Watch, *, wait_s: float, count_max: int) -> None:
        """Read a source for ``wait_s`` seconds, or until there are ``count_max`` documents, and close it."""
        until_s = time.monotonic() + wait_s
        try:
            while True:
                await watch.poll()
                if len(self.found) >= count_max or time.monotonic() >= until_s:
                    break
                await asyncio.sleep(SAMPLE_S)
        finally:
            await watch.close()


def check_options(table: Mapping[str, Any], known: Collection[str], where: str) -> None:
    """Check that all options of a configuration table are ``known`` and their values text. Raises ConfigError."""
    for option, value in table.items():
        if option not in known:
            raise ConfigError("unknown option", where=f"{where}.{option}", expected=", ".join(sorted(known)))
        if not isinstance(value, str) or not value:
            raise ConfigError("must be a non-empty string", where=f"{where}.{option}", actual=value)


def check_name(name: str) -> None:
    """Raise ConfigError if a watch's name is invalid: files and metrics are named after it."""
    if not name.replace("-", "").replace("_", "").isalnum() or not name.isascii():
        raise ConfigError("invalid name", where=f"watch.{name}", expected="letters, digits, - and _")
