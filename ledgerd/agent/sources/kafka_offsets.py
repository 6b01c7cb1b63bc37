"""Keeps a topic's offsets with the spool. Those of the consumer group are ahead of a spool that was restored.

Source: docs/connect/kafka.md, "Crashes and lost messages".
"""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Final, Protocol

import msgspec

from ledger.storage.durable_files import disk_errors
from ledgerd.agent.sources.position_file import PositionFile
from ledgerd.agent.sources.source_gaps import SourceGaps
from ledgerd.base.kafka.clients import Consumer, Partition, wait_for_answer
from ledgerd.base.kafka.partition_states import PartitionState
from ledgerd.base.runtime.spool_gap import reread_from_ms

OFFSETS_SUFFIX: Final = ".offsets.json"


class OffsetsFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """The offset in each partition up to which the spool has all messages."""

    topic: str
    group: str
    offsets: dict[int, int]
    partitions: dict[int, PartitionState] = {}
    """As a carrier's service last saw them."""
    other_chains: list[str] = []
    """Of the other services that have read the topic in this group. The offsets may pass messages that they got."""


class OffsetsReset(Exception):
    """The store has gone back to the beginning of the topic, so its readers have to join their group again."""


def offsets_file(directory: Path, name: str) -> PositionFile[OffsetsFile]:
    """Return the file with the offsets of a watch."""
    return PositionFile(directory / f"{name}{OFFSETS_SUFFIX}", OffsetsFile)


class OffsetStore(Protocol):
    """Knows how far each partition is in the spool. Methods raise LedgerError, and all but ``load`` OffsetsReset."""

    @property
    def gaps(self) -> SourceGaps | None:
        """Return where the reader records lost messages; None if a service does that for all its readers."""

    async def load(self) -> None:
        """Prepare for joining the consumer group."""

    async def resume_at(self, consumer: Consumer, partition: Partition, offset: int, /) -> int:
        """Return where to continue in a partition in which the consumer group has reached ``offset``."""

    async def save(self, offsets: Mapping[Partition, int], assigned: set[Partition], /) -> None:
        """Save the offsets up to which all messages are stored. This is called regularly, even without a change."""

    def note_committed(self, offsets: Mapping[Partition, int], /) -> None:
        """Note that the consumer group has these offsets."""

    async def note_deleted(self, partition: Partition, first_offset: int, /) -> None:
        """Note that reading continues at the first message that the brokers still have."""


async def offset_at(consumer: Consumer, partition: Partition, time_ms: int) -> int | None:
    """Return the offset of the first message from a time on; None if there is none."""
    first = (await wait_for_answer(consumer.offsets_for_times({partition: time_ms})))[partition]
    return None if first is None else int(first.offset)


class SavedOffsets:
    """The offsets of the partitions that this agent reads. Methods raise StoreError."""

    def __init__(self, directory: Path, name: str, topic: str, group: str) -> None:
        """directory: a subdirectory of the spool. name: of the watch."""
        self.gaps = SourceGaps(directory, name)
        self._file = offsets_file(directory, name)
        self._saved = OffsetsFile(topic, group, {})
        self._is_loaded = False
        self._from_ms: int | None = None
        self._resumed = set[int]()

    async def load(self) -> None:
        """Read the file, unless that was done before."""
        if self._is_loaded:
            return
        with disk_errors(self._file.path):
            saved = await asyncio.to_thread(self._file.read)
        if saved is not None and (saved.topic, saved.group) == (self._saved.topic, self._saved.group):
            self._saved = saved
        self._from_ms = 0 if self._file.is_damaged else reread_from_ms(self._file.path.parent.parent)
        self._is_loaded = True

    async def resume_at(self, consumer: Consumer, partition: Partition, offset: int) -> int:
        """Return where to continue in a partition in which the consumer group has reached ``offset``."""
        if partition.partition in self._resumed:
            return offset
        saved = self._saved.offsets.get(partition.partition)
        if saved is None and self._from_ms is not None:
            saved = await offset_at(consumer, partition, self._from_ms)
        return offset if saved is None else min(saved, offset)

    async def save(self, offsets: Mapping[Partition, int], assigned: set[Partition]) -> None:
        """Save new offsets, and forget the partitions that other agents have taken over."""
        numbers = {partition.partition for partition in assigned}
        kept = {number: offset for number, offset in self._saved.offsets.items() if number in numbers}
        saved = msgspec.structs.replace(
            self._saved, offsets=kept | {partition.partition: offset for partition, offset in offsets.items()}
        )
        if not offsets or saved == self._saved:
            return
        with disk_errors(self._file.path):
            await asyncio.to_thread(self._file.write, saved)
        self._saved = saved

    def note_committed(self, offsets: Mapping[Partition, int]) -> None:
        """Note that the consumer group has these offsets, so that its own can be trusted from now on."""
        self._resumed.update(partition.partition for partition in offsets)

    async def note_deleted(self, partition: Partition, _first_offset: int) -> None:
        """Stop going back to a saved offset that the brokers no longer have."""
        self._resumed.add(partition.partition)
