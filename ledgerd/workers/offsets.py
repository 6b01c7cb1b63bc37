"""The offsets of a topic whose readers all write to one spool.

The spool's offsets decide where reading continues. Those of the consumer group can be ahead of them: after a restore or
a take-over, or if another program has used the group.

Source: docs/operate/workers.md, "Offsets and closing".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from ledger.storage.durable_files import store_error_of
from ledgerd.agent.intake.kafka_offsets import OffsetsFile, OffsetsReset, offset_at, offsets_file
from ledgerd.agent.intake.kafka_topic import TopicSettings
from ledgerd.agent.intake.position_file import PositionFile
from ledgerd.kafka.clients import Consumer, Partition
from ledgerd.kafka.partition_states import TopicState, count_expired_before_reading, was_replaced
from ledgerd.runtime.clock import steady_ms
from ledgerd.runtime.spool_gap import EXPIRED_SUFFIX, reread_from_ms
from ledgerd.workers.messages import SILENT_MS, OffsetReport, StoredOffsets


class KnownTopic(NamedTuple):
    """What the service knew of a topic when it asked the brokers."""

    state: TopicState
    read: Collection[int]
    """The partitions that had had a reader."""


class SpoolOffsets:
    """The service's side: how far its spool has each partition, and who reads it. Methods raise StoreError."""

    def __init__(self, spool: Path, settings: TopicSettings) -> None:
        self._file = offsets_file(spool / "watch", settings.name)
        self._expired_path = spool / "watch" / f"{settings.name}{EXPIRED_SUFFIX}"
        self._replaced_path = spool / "watch" / f"{settings.name}.replaced{EXPIRED_SUFFIX}"
        self._saved = OffsetsFile(settings.address.topic, settings.group, {})
        try:
            saved = self._file.read()
        except OSError as error:
            raise store_error_of(error, self._file.path) from error
        if saved is not None and (saved.topic, saved.group) == (self._saved.topic, self._saved.group):
            self._saved = saved
        self._reread_from_ms = 0 if self._file.is_damaged else reread_from_ms(spool)
        self._reports: dict[int, tuple[str, int]] = {}
        self._saving, self._resets = asyncio.Lock(), 0

    @property
    def stored(self) -> Mapping[int, int]:
        """The offset of each partition that has had a reader."""
        return self._saved.offsets

    @property
    def readers(self) -> dict[int, str]:
        """The reader of each partition that has one."""
        since_ms = steady_ms() - SILENT_MS
        return {partition: reader for partition, (reader, time_ms) in self._reports.items() if time_ms > since_ms}

    @property
    def known(self) -> KnownTopic:
        """The argument for ``compare``."""
        return KnownTopic(self._saved.partitions, self._saved.offsets.keys())

    @property
    def was_replaced(self) -> bool:
        """Whether the topic was recreated or truncated since ``ledgerctl resent``."""
        return self._replaced_path.exists()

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
            offsets = report.offsets if report.resets == self._resets else {}
            self._reports |= dict.fromkeys(offsets, (reader, steady_ms()))
            if not offsets.items() <= self.stored.items():
                passed = sum(max(offset - self.stored.get(number, offset), 0) for number, offset in offsets.items())
                saved = replace(self._saved, offsets=self._saved.offsets | offsets)
                await asyncio.to_thread(self._save, saved, expired=passed if report.is_after_deletion else 0)
            return StoredOffsets(self._saved.offsets, self._reread_from_ms, self._resets)

    async def compare(self, known: KnownTopic, state: TopicState) -> None:
        """Store the brokers' answer, and the gaps that it shows. A topic that was replaced is read from its beginning.

        known: from just before they were asked. The answer is ignored if another was stored meanwhile.
        """
        async with self._saving:
            if known.state is not self._saved.partitions or state == known.state:
                return
            saved = replace(self._saved, partitions=dict(state))
            if was_replaced(known.state, state):
                await asyncio.to_thread(self._save, replace(saved, offsets=dict.fromkeys(state, 0)), is_replaced=True)
                self._resets += 1
            else:
                expired = count_expired_before_reading(known.state, state, read=known.read)
                await asyncio.to_thread(self._save, saved, expired=expired)

    def _save(self, saved: OffsetsFile, *, expired: int = 0, is_replaced: bool = False) -> None:
        """Write a gap before the offsets that pass it."""
        try:
            if is_replaced:
                PositionFile(self._replaced_path, bool).write(is_replaced)
            if expired:
                PositionFile(self._expired_path, int).write(self.count_expired() + expired)
            self._file.write(saved)
        except OSError as error:
            raise store_error_of(error, self._file.path) from error
        self._saved = saved


class ReportedOffsets:
    """A reader's side: an ``OffsetStore`` that keeps nothing itself."""

    def __init__(self, watch: str, report: Callable[[OffsetReport], Awaitable[StoredOffsets]]) -> None:
        self._watch, self._send, self._resets = watch, report, 0

    async def load(self) -> None:
        """Check that offsets can be reported, before the reader takes partitions from others."""
        self._resets = (await self._send(OffsetReport(self._watch, {}))).resets

    async def _report(self, offsets: dict[int, int], *, is_after_deletion: bool = False) -> StoredOffsets:
        stored = await self._send(OffsetReport(self._watch, offsets, is_after_deletion, self._resets))
        if stored.resets != self._resets:
            raise OffsetsReset
        return stored

    async def resume_at(self, consumer: Consumer, partition: Partition, offset: int) -> int:
        """Return where to continue in a partition in which the consumer group has reached ``offset``."""
        stored = await self._report({})
        first = stored.offsets.get(partition.partition)
        if first is None and stored.reread_from_ms is not None:
            first = await offset_at(consumer, partition, stored.reread_from_ms)
        return offset if first is None else min(first, offset)

    async def save(self, offsets: Mapping[Partition, int], _assigned: set[Partition]) -> None:
        """Report the offsets up to which all messages are stored."""
        await self._report({each.partition: offset for each, offset in offsets.items()})

    def note_committed(self, _offsets: Mapping[Partition, int]) -> None:
        """Do nothing: the group's offsets never take precedence."""

    async def note_deleted(self, partition: Partition, first_offset: int) -> None:
        """Report that the messages before an offset are gone."""
        await self._report({partition.partition: first_offset}, is_after_deletion=True)
