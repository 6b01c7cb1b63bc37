"""The offsets of a topic whose readers all write to one spool.

The spool's offsets decide where reading continues. Those of the consumer group can be ahead of them: after a restore or
a take-over, or if another program has used the group.

Source: docs/operate/workers.md, "Offsets and closing".
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from msgspec.structs import replace

from ledger.storage.durable_files import disk_errors
from ledgerd.agent.sources.kafka_offsets import OffsetsFile, OffsetsReset, offset_at, offsets_file
from ledgerd.agent.sources.kafka_topic import TopicSettings
from ledgerd.agent.sources.source_gaps import SourceGaps
from ledgerd.base.kafka.clients import Consumer, Partition, wait_for_answer
from ledgerd.base.kafka.partition_states import TopicState, has_same_offsets, was_replaced
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.spool_gap import reread_from_ms
from ledgerd.carrier.mediation.workers.messages import SILENT_MS, OffsetReport, StoredOffsets


def _in_group(saved: OffsetsFile, group: str) -> OffsetsFile:
    """Return the offsets for the configured group. Once a shared group is left, the whole topic is unread."""
    if saved.other_chains and saved.group != group:
        starts = {number: state.start for number, state in saved.partitions.items()}
        return replace(saved, group=group, offsets=starts, other_chains=[])
    return replace(saved, group=group)


class SpoolOffsets:
    """The service's side: how far its spool has each partition, and who reads it. Methods raise StoreError.

    Attributes:
        gaps: the messages that were lost since ``ledgerctl resent``.
    """

    def __init__(self, spool: Path, settings: TopicSettings, on_loss: Callable[[], None] = lambda: None) -> None:
        """on_loss: is called whenever messages are found to be lost."""
        self._file = offsets_file(spool / "watch", settings.name)
        self.gaps = SourceGaps(spool / "watch", settings.name, on_loss)
        self._saved = OffsetsFile(settings.address.topic, settings.group, {})
        with disk_errors(self._file.path):
            saved = self._file.read()
        if saved is not None and saved.topic == self._saved.topic:
            self._saved = _in_group(saved, settings.group)
        self._other_chains = set(self._saved.other_chains)
        self._was_read_before = bool(self._saved.offsets)
        self._reread_from_ms = 0 if self._file.is_damaged else reread_from_ms(spool)
        self._reports: dict[int, tuple[str, int]] = {}
        self._saving = asyncio.Lock()
        self._resets = 0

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
    def known(self) -> TopicState:
        """The brokers' latest answer."""
        return self._saved.partitions

    @property
    def other_chains(self) -> list[str]:
        """The chains of the other services that have been seen in the present consumer group."""
        return sorted(self._other_chains)

    async def note_other_chains(self, chains: set[str]) -> None:
        """Store that other services are in the group. That they leave it does not bring back what they have read."""
        # They count even if the write fails. The next call repeats it, although they may have left by then.
        self._other_chains |= chains
        async with self._saving:
            if self.other_chains != self._saved.other_chains:
                await asyncio.to_thread(self._save, replace(self._saved, other_chains=self.other_chains))

    def _count_passed(self, offsets: Mapping[int, int]) -> int:
        """Return the unread messages before some offsets. What a topic lacks when it is first seen does not count."""
        if not (self.known or self._was_read_before):
            next_offsets = {**offsets, **self.stored}
        else:
            next_offsets = {**{number: state.start for number, state in self.known.items()}, **self.stored}
        return sum(max(offset - next_offsets.get(number, 0), 0) for number, offset in offsets.items())

    async def report(self, reader: str, report: OffsetReport) -> StoredOffsets:
        """Store a reader's offsets. A late report may lower one, which the present reader's next report corrects."""
        async with self._saving:
            offsets = report.offsets if report.resets == self._resets else {}
            self._reports |= dict.fromkeys(offsets, (reader, steady_ms()))
            if not offsets.items() <= self.stored.items():
                expired = self._count_passed(report.starts)
                saved = replace(self._saved, offsets=self._saved.offsets | offsets)
                await asyncio.to_thread(self._save, saved, expired=expired)
            return StoredOffsets(self._saved.offsets, self._reread_from_ms, self._resets)

    async def compare(self, known: TopicState, state: TopicState) -> None:
        """Store the brokers' answer, and the gaps that it shows. A topic that was replaced is read from its beginning.

        known: from just before they were asked. The answer is ignored if another was stored meanwhile.
        """
        async with self._saving:
            if known is not self.known:
                return
            saved = replace(self._saved, partitions=dict(state))
            if was_replaced(known, state):
                await asyncio.to_thread(self._save, replace(saved, offsets=dict.fromkeys(state, 0)), is_replaced=True)
                self._resets += 1
            elif not has_same_offsets(known, state):
                # A reader reports the losses of its own partitions.
                starts = {number: own.start for number, own in state.items() if number not in self.stored}
                await asyncio.to_thread(self._save, saved, expired=self._count_passed(starts))

    def _save(self, saved: OffsetsFile, *, expired: int = 0, is_replaced: bool = False) -> None:
        """Write a gap before the offsets that pass it."""
        with disk_errors(self._file.path):
            self.gaps.add(expired=expired, is_replaced=is_replaced)
            self._file.write(saved)
        self._saved = saved


class ReportedOffsets:
    """A reader's side: an ``OffsetStore`` that keeps nothing itself."""

    gaps = None

    def __init__(self, watch: str, report: Callable[[OffsetReport], Awaitable[StoredOffsets]]) -> None:
        self._watch = watch
        self._send = report
        self._resets = 0

    async def load(self) -> None:
        """Check that offsets can be reported, before the reader takes partitions from others."""
        self._resets = (await self._send(OffsetReport(self._watch, {}))).resets

    async def _report(self, offsets: dict[int, int], *, starts: dict[int, int] | None = None) -> StoredOffsets:
        stored = await self._send(OffsetReport(self._watch, offsets, self._resets, starts or {}))
        if stored.resets != self._resets:
            raise OffsetsReset
        return stored

    async def resume_at(self, consumer: Consumer, partition: Partition, offset: int) -> int:
        """Return where to continue in a partition in which the consumer group has reached ``offset``."""
        stored = await self._report({})
        number = partition.partition
        if number in stored.offsets:
            return min(stored.offsets[number], offset)
        first = None if stored.reread_from_ms is None else await offset_at(consumer, partition, stored.reread_from_ms)
        first = offset if first is None else min(first, offset)
        # The service may not have seen this partition since its earlier messages expired. Its beginning must not become
        # the stored offset even for a moment: the next reader would go back to messages that the group has skipped.
        start = (await wait_for_answer(consumer.beginning_offsets([partition])))[partition]
        await self._report({number: max(first, start)}, starts={number: start})
        return first

    async def save(self, offsets: Mapping[Partition, int], _assigned: set[Partition]) -> None:
        """Report the offsets up to which all messages are stored."""
        await self._report({each.partition: offset for each, offset in offsets.items()})

    def note_committed(self, _offsets: Mapping[Partition, int]) -> None:
        """Do nothing: the group's offsets never take precedence."""

    async def note_deleted(self, partition: Partition, first_offset: int) -> None:
        """Report that the messages before an offset are gone."""
        await self._report({partition.partition: first_offset}, starts={partition.partition: first_offset})
