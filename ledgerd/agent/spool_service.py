"""Accepts CDRs into a spool, for the router of a carrier's service and for every agent that has one.

Source: docs/connect/agent.md, "What delivery promises".
"""

import asyncio
import contextlib
import sqlite3
from abc import abstractmethod
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

from ledger.errors import StoreError
from ledgerd.agent.agent_service import PURGE_POLL_S, PURGE_S, AgentService, VaultLocation
from ledgerd.agent.building.report_waits import ReportWaits
from ledgerd.agent.sources.spooler import Spooler
from ledgerd.agent.spool.spool import Spool
from ledgerd.agent.spool.writer import SpoolWriter
from ledgerd.agent.spool_processor import align_spool_with_outbox
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.spool_files import spool_id
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.sensitive_calls import SensitiveCallDetector
from ledgerd.records.vault.vault import Vault

REPORT_KINDS: Final = frozenset({DocumentKind.RTPENGINE, DocumentKind.VQ_REPORT, DocumentKind.RTCP_XR})


class SpoolService(AgentService):
    """Accepts CDRs and stores them in a spool, which a subclass processes.

    Attributes:
        intake: stores the CDRs that proxies send.
    """

    def __init__(
        self,
        directory: Path,
        vault: Vault | VaultLocation,
        *,
        adapters: Adapters,
        sensitive: SensitiveCallDetector,
        reserve_bytes: int,
        on_stored: Callable[[int, Iterable[bytes]], None] = lambda _kind, _documents: None,
    ) -> None:
        """Open spool and vault, as ``AgentService`` does."""
        super().__init__(directory, vault, adapters=adapters, sensitive=sensitive, reserve_bytes=reserve_bytes)
        for notice in self._spool.notices:
            self._log.warning("spool: repaired at start", notice=notice)
        self._writer = SpoolWriter(self._spool, now_ms)
        self._reports_end = 0

        def note_stored(kind: int, documents: Iterable[bytes]) -> None:
            if kind in REPORT_KINDS:
                self._reports_end = self._spool.end.sequence
            on_stored(kind, documents)

        self.intake = Spooler(
            self._writer,
            add_dead_letters=self._letter_handler.add_rejected,
            has_room=lambda: self.has_room,
            where=directory,
            on_stored=note_stored,
            sensitive=sensitive,
        )
        self.intake_counters = self.intake.counters

    @property
    @abstractmethod
    def history_ms(self) -> int:
        """Return the age of the oldest calls that can be recorded."""

    @property
    @abstractmethod
    def report_waits(self) -> ReportWaits:
        """Return what decides which calls wait for their quality reports."""

    @property
    def has_unread_reports(self) -> bool:
        """Whether quality reports are still in the spool, so that their calls are not known."""
        return self._spool.cursor.sequence < self._reports_end

    def _open_directory(self, stack: contextlib.ExitStack) -> None:
        self._spool = Spool(self.directory, reserve_bytes=self._reserve_bytes)
        stack.callback(self._spool.close)

    def _compare_with_vault(self) -> None:
        self._spool_id = spool_id(self.directory)
        if self._outbox.is_behind(self._spool_id, self._spool.cursor):
            self._open_gap()
            self._outbox.put([], [], spool=self._spool_id, position=self._spool.cursor, also=self._note_gap)
        align_spool_with_outbox(self._spool, self._outbox, self._spool_id)

    def _note_gap(self, db: sqlite3.Connection) -> None:
        """Note what has to be repaired after the vault was replaced, in the open transaction of ``db``."""

    async def _resubmit(self, documents: Sequence[tuple[int, bytes]]) -> None:
        await asyncio.gather(*(self._writer.append([document]) for document in documents))

    async def _wind_down(self) -> None:
        await self.intake.close()
        await super()._wind_down()
        await self._clean_spool()
        await self._writer.close()

    async def wait_until_purged(self) -> None:
        """Wait, at most ``PURGE_S``, until the CDRs that have arrived are processed and deleted from the spool."""
        loop = asyncio.get_running_loop()
        end = self._spool.end.sequence

        def clean() -> None:
            # As long as this blocks the builder's thread, the cursor cannot move.
            asyncio.run_coroutine_threadsafe(self._clean_spool(), loop).result()

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PURGE_S):
                while self._spool.cursor.segment < end and not self._is_stopping:
                    await loop.run_in_executor(self._build_thread, clean)
                    await asyncio.sleep(PURGE_POLL_S)

    async def _clean_spool(self) -> None:
        """Delete processed CDRs from the spool, which is not encrypted; the vault keeps them encrypted."""
        with self.failed_jobs.attempt(
            "deleting delivered CDRs from the spool",
            StoreError,
            self._log.error,
            "spool: deleting delivered CDRs failed",
        ):
            await self._writer.delete_if_processed()

    @property
    def sources_in_doubt(self) -> dict[str, dict[str, int]]:
        """Return the sources in which the times and durations of most calls disagree."""
        return self.intake.figures.in_doubt
