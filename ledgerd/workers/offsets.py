"""The offsets of a topic whose readers all write to one spool.

The spool's offsets decide where reading continues. Those of the consumer group can be ahead of them: after a restore or
a take-over, or if another program has used the group.

Source: docs/operate/workers.md, "Offsets and closing".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from msgspec.structs import replace

from ledger.storage.durable_files import store_error_of
from ledgerd.agent.intake.kafka_offsets import OffsetsFile, offset_at, offsets_file
from ledgerd.agent.intake.kafka_topic import TopicSettings
from ledgerd.agent.intake.position_file import PositionFile
from ledgerd.kafka.clients import Consumer, Partition
from ledgerd.runtime.clock import steady_ms
from ledgerd.runtime.spool_gap import EXPIRED_SUFFIX, reread_from_ms
from ledgerd.workers.messages import SILENT_MS, OffsetReport, StoredOffsets


class SpoolOffsets:
    """The service's side: how far its spool has each partition, and who reads it. Methods raise StoreError."""

    def __init__(self, spool: Path, settings: TopicSettings) -> None:
        self._file = offsets_file(spool / "watch", settings.name)
        self._expired_path = spool / "watch" / f"{settings.name}{EXPIRED_SUFFIX}"
        self._saved = OffsetsFile(settings.address.topic, settings.group, {})
        try:
            saved = self._file.read()
        except OSError as error:
            raise store_error_of(error, self._file.path) from error
        if saved is not None and (saved.topic, saved.group) == (self._saved.topic, self._saved.group):
            self._saved = saved
        self._reread_from_ms = 0 if self._file.is_damaged else reread_from_ms(spool)
        self._reports: dict[int, tuple[str, int]] = {}
        self._saving = asyncio.Lock()

    @property
    def stored(self) -> Mapping[int, int]:
        """The offset of each partition that has had a reader."""
        return self._saved.offsets

    @property
    def readers(self) -> dict[int, str]:
        """The reader of each partition that has one."""
        since_ms = steady_ms() - SILENT_MS
        return {partition: reader for partition, (reader, time_ms) in self._reports.items() if time_ms > since_ms}

    def count_expired(self) -> int:
        """Return how many messages were deleted unread since ``ledgerctl resent``; 1 if the count is damaged."""
        file = PositionFile(self._expired_path, int)
        try:
            return file.read() or int(file.is_damaged)
        except OSError as error:
            raise store_error_of(error, file.path) from error

    async def report(self, reader: str, report: OffsetReport) -> StoredOffsets:
        """Store a reader's offsets. A late report may lower one, which the present reader's next report corrects."""
        async with self._saving:
            self._reports |= dict.fromkeys(report.offsets, (reader, steady_ms()))
            if not report.offsets.items() <= self.stored.items():
                await asyncio.to_thread(self._save, report)
            return StoredOffsets(self._saved.offsets, self._reread_from_ms)

    def _save(self, report: OffsetReport) -> None:
        passed = sum(max(offset - self.stored.get(number, offset), 0) for number, offset in report.offsets.items())
        saved = replace(self._saved, offsets=self._saved.offsets | report.offsets)
        try:
            if report.is_after_deletion and passed:
                PositionFile(self._expired_path, int).write(self.count_expired() + passed)
            self._file.write(saved)
        except OSError as error:
            raise store_error_of(error, self._file.path) from error
        self._saved = saved


class ReportedOffsets:
    """A reader's side: an ``OffsetStore`` that keeps nothing itself."""

    def __init__(self, watch: str, report: Callable[[OffsetReport], Awaitable[StoredOffsets]]) -> None:
        self._watch, self._report = watch, report

    async def load(self) -> None:
        """Check that offsets can be reported, before the reader takes partitions from others."""
        await self._report(OffsetReport(self._watch, {}))

    async def resume_at(self, consumer: Consumer, partition: Partition, offset: int) -> int:
        """Return where to continue in a partition in which the consumer group has reached ``offset``."""
        stored = await self._report(OffsetReport(self._watch, {}))
        first = stored.offsets.get(partition.partition)
        if first is None and stored.reread_from_ms is not None:
            first = await offset_at(consumer, partition, stored.reread_from_ms)
        return offset if first is None else min(first, offset)

    async def save(self, offsets: Mapping[Partition, int], _assigned: set[Partition]) -> None:
        """Report the offsets up to which all messages are stored."""
        await self._report(OffsetReport(self._watch, {each.partition: offset for each, offset in offsets.items()}))

    def note_committed(self, _offsets: Mapping[Partition, int]) -> None:
        """Do nothing: the group's offsets never take precedence."""

    async def note_deleted(self, partition: Partition, first_offset: int) -> None:
        """Report that the messages before an offset are gone."""
        await self._report(OffsetReport(self._watch, {partition.partition: first_offset}, is_after_deletion=True))
