"""What all agents and the router of a carrier's service have in common: a directory with dead letters, and a vault.

Source: docs/connect/agent.md, "What delivery promises".
"""

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from ledger.storage.durable_files import disk_errors
from ledgerd.agent.building.pending_documents import PendingDocuments
from ledgerd.agent.dead_letter_handler import DeadLetterHandler
from ledgerd.agent.dead_letters.queue import DeadLetterQueue
from ledgerd.agent.dead_letters.waiting_cdrs import OpenQuestion
from ledgerd.agent.delivery.delivery import BY_OLD_RULES, BY_OLD_RULES_1_0, DeliveryCounters
from ledgerd.agent.delivery.outbox import Outbox
from ledgerd.agent.recorder import BuildCounters
from ledgerd.agent.sources.spooler import IntakeCounters
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.disk_usage import DiskMonitor, DiskUsage, free_bytes, group_by_disk
from ledgerd.base.runtime.spool_gap import end_gap, open_gap
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.sensitive_calls import SensitiveCallDetector
from ledgerd.records.vault.vault import Vault

PURGE_S: Final = 15.0
PURGE_POLL_S: Final = 0.05


class VaultLocation(NamedTuple):
    """The directory of a vault that is not open yet, and its secret."""

    directory: Path
    secret: bytes


class AgentService(ABC):
    """Runs the tasks that take CDRs a step further.

    Attributes:
        directory: has the dead letters, and the spool if there is one.
        counters: dead letters since the start, and how many were retried.
        intake_counters: documents received since the start.
        build_counters: records signed since the start.
        delivery_counters: records delivered since the start.
        adapters: parse the documents of each platform.
        vault: stores private data, and how far the work has come.
        vault_damaged: returns the number of damaged places found in the vault.
        failed_jobs: the background jobs whose last attempt failed.
        failure: the error that stopped the service, None while it runs.
        ended: set when the service has stopped.
    """

    def __init__(
        self,
        directory: Path,
        vault: Vault | VaultLocation,
        *,
        adapters: Adapters,
        sensitive: SensitiveCallDetector,
        reserve_bytes: int,
    ) -> None:
        """Open directory and vault. The caller closes a vault that was already open.

        Raises StoreLocked or another StoreError, ConfigError for a wrong secret.
        """
        self.directory = directory
        self.adapters = adapters
        self._reserve_bytes = reserve_bytes
        self.failure: BaseException | None = None
        self.vault_damaged: Callable[[], int] = int
        self.ended = asyncio.Event()
        self.intake_counters = IntakeCounters()
        self.build_counters = BuildCounters()
        self.delivery_counters = DeliveryCounters()
        self._log = structlog.get_logger().bind(part="agent")
        self._tasks: list[asyncio.Task[None]] = []
        self._is_stopping = False
        self._disks: list[DiskMonitor] = []
        with contextlib.ExitStack() as stack:
            self._open_directory(stack)
            self._dead_letters = DeadLetterQueue(directory)
            stack.callback(self._dead_letters.close)
            if self.has_room:
                self._dead_letters.compact()
                self._dead_letters.retry_by_reason((BY_OLD_RULES, BY_OLD_RULES_1_0), now_ms())
            if isinstance(vault, VaultLocation):
                vault = Vault(vault.directory, vault.secret, self._log.warning)
                stack.callback(vault.close)
            self.vault = vault
            self._outbox = Outbox(vault)
            self._waiting = PendingDocuments(vault)
            with disk_errors(directory):
                self._compare_with_vault()
                self._end_gap()
            self._close = stack.pop_all().close
        self._build_thread = ThreadPoolExecutor(1, thread_name_prefix="builder")
        self._letter_handler = DeadLetterHandler(
            self._dead_letters, self._resubmit, adapters.by_kind, now_ms, sensitive
        )
        self.counters = self._letter_handler.counters
        self.failed_jobs = self._letter_handler.failed_jobs

    @abstractmethod
    def _open_directory(self, stack: contextlib.ExitStack) -> None:
        """Create or open the directory, and leave what has to be closed to ``stack``. Raises StoreError."""

    @abstractmethod
    def _compare_with_vault(self) -> None:
        """Open a gap if the vault lacks work that was done. Raises OSError, StoreError."""

    @abstractmethod
    async def _resubmit(self, documents: Sequence[tuple[int, bytes]]) -> None:
        """Durably take the documents of retried dead letters, as ``attach_slip`` returns them. Raises StoreError."""

    def _open_gap(self) -> None:
        open_gap(self.directory, 0, str(self.vault.directory / "vault.sqlite"))

    def _end_gap(self) -> None:
        """Report CDRs that were lost by a restore, or with the vault's database. Raises OSError."""
        if end_gap(self.directory, now_ms()) is not None:
            self._log.warning("CDRs may be missing: resend them", see="ledgerctl doctor")

    def _report_lost_vault(self) -> None:
        """Report that the vault's database is older than the calls that it was given. Raises StoreError."""
        with disk_errors(self.directory):
            self._open_gap()
            self._end_gap()

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._build_thread, work)

    def _start_tasks(self, work: Mapping[str, Coroutine[object, object, None]]) -> None:
        """Run each coroutine as a task with its name, and retry dead letters. If one ends, ``ended`` is set."""
        named = {**work, "retries": self._letter_handler.retry_marked(), "disk": self._measure_disks()}
        self._tasks = [asyncio.create_task(coroutine, name=name) for name, coroutine in named.items()]
        for task in self._tasks:
            task.add_done_callback(self._request_stop_on_task_end)

    async def _measure_disks(self) -> None:
        """Measure directory and vault until cancelled: together, unless they are on different disks."""
        directories = self.directory, self.vault.directory
        self._disks = await asyncio.to_thread(lambda: [DiskMonitor(*group) for group in group_by_disk(directories)])
        await asyncio.gather(*(disk.run() for disk in self._disks))

    def _request_stop_on_task_end(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and self.failure is None:
            self.failure = task.exception()
        self.ended.set()

    async def stop(self) -> None:
        """Stop the service. Everything is on disk, and the next start continues from there."""
        self._is_stopping = True
        await cancel_tasks(*self._tasks)
        await self._wind_down()
        await asyncio.to_thread(self._letter_handler.close)
        self._log.info("stopped", backlog=self.backlog)
        self._close()

    async def _wind_down(self) -> None:
        await self._finish_work()
        await asyncio.to_thread(self._build_thread.shutdown)

    @abstractmethod
    async def _finish_work(self) -> None:
        """Release what the subclass holds, after its tasks have ended."""

    @abstractmethod
    async def wait_until_purged(self) -> None:
        """Wait, at most ``PURGE_S``, until the CDRs that have arrived are processed and deleted from the spool."""

    @property
    @abstractmethod
    def backlog(self) -> int:
        """Return the number of documents and records that are not finished yet."""

    @property
    @abstractmethod
    def oldest_age_ms(self) -> int:
        """Return the age of the oldest document that is not finished yet, 0 if there is none."""

    @property
    def window_left_ms(self) -> int | None:
        """Return the time until the first waiting call leaves the chain's record window; None if none waits."""
        return None

    @property
    def disks(self) -> dict[str, DiskUsage]:
        """Return the usage of the disk with the ``spool``, and of that with the ``vault`` if it is another."""
        return {name: disk.usage for name, disk in zip(("spool", "vault"), self._disks, strict=False)}

    @property
    def failure_counts(self) -> dict[str, int]:
        """Return the number of consecutive failures of each node."""
        return {}

    @property
    def sources_in_doubt(self) -> dict[str, dict[str, int]]:
        """Return the sources in which the times and durations of most calls disagree."""
        return {}

    @property
    def has_room(self) -> bool:
        """Return whether the disk has space for more CDRs."""
        return self.disk_free_bytes > self._reserve_bytes

    @property
    def disk_free_bytes(self) -> int:
        """Return the free space on the directory's disk, 0 if it is not known."""
        return free_bytes(self.directory)

    @property
    def unjoined_document_count(self) -> int:
        """Return the number of documents that wait for other documents of the same call."""
        return self._waiting.count

    @property
    def open_questions(self) -> list[OpenQuestion]:
        """Return the questions for which CDRs are waiting."""
        return self._letter_handler.waiting.open_questions if len(self._dead_letters) else []

    @property
    def dead_letter_count(self) -> int:
        """Return the number of open dead letters."""
        return len(self._dead_letters)
