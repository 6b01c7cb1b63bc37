"""An in-memory stand-in for aiokafka's consumer, with partitions, groups and injected faults."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from aiokafka import TopicPartition
from aiokafka.errors import CorruptRecordException, IllegalStateError, NoOffsetForPartitionError, OffsetOutOfRangeError

TOPIC = "cdrs"


class Stored(NamedTuple):
    offset: int
    value: bytes | None
    is_damaged: bool = False
    is_control: bool = False
    """The end of a transaction: it has an offset, and is not given out."""
    time_ms: int = 0


@dataclass
class Cluster:
    """One topic and one group."""

    partitions: int = 2
    logs: dict[TopicPartition, list[Stored]] = field(default_factory=dict)
    committed: dict[TopicPartition, int] = field(default_factory=dict)
    members: list[StandIn] = field(default_factory=list)
    topics: set[str] = field(default_factory=lambda: {TOPIC})
    failure: Exception | None = None
    """Raised by whatever is asked."""
    is_silent: bool = False
    is_hanging: bool = False
    """Commits are tried again for ever, as the library does without brokers."""
    open_from: dict[TopicPartition, int] = field(default_factory=dict)
    """Where a transaction began that has not ended."""

    def __post_init__(self) -> None:
        self.logs = {TopicPartition(TOPIC, number): [] for number in range(self.partitions)}

    def put(self, partition: int, *values: bytes | None, is_damaged: bool = False, time_ms: int = 0) -> None:
        log = self.logs[TopicPartition(TOPIC, partition)]
        begin = log[-1].offset + 1 if log else 0
        log += [Stored(offset, value, is_damaged, time_ms=time_ms) for offset, value in enumerate(values, begin)]

    def end_transaction(self, partition: int) -> None:
        log = self.logs[TopicPartition(TOPIC, partition)]
        log.append(Stored(log[-1].offset + 1, None, is_control=True))

    def open(self) -> StandIn:
        return StandIn(self)

    async def rebalance(self) -> None:
        """Give every member its share, as the brokers do: first each lets go, then each gets."""
        for member in self.members:
            await member.listener.on_partitions_revoked(list(member.positions))
        for index, member in enumerate(self.members):
            ours = [one for one in self.logs if one.partition % len(self.members) == index]
            member.positions = {one: self.committed.get(one) for one in ours}
        for member in self.members:
            await member.listener.on_partitions_assigned(list(member.positions))


class StandIn:
    """A consumer."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.positions: dict[TopicPartition, int | None] = {}
        self.listener: Any = None
        self.answered_ms = time.time_ns() // 1_000_000

    def _check(self) -> None:
        if self.cluster.failure is not None:
            raise self.cluster.failure

    async def start(self) -> None:
        self._check()

    async def stop(self) -> None:
        self.positions = {}
        if self in self.cluster.members:
            self.cluster.members.remove(self)

    async def topics(self) -> set[str]:
        self._check()
        return self.cluster.topics

    def subscribe(self, topics: Sequence[str], *, listener: Any) -> None:
        assert topics == [TOPIC]
        self.listener = listener
        self.cluster.members.append(self)

    def assignment(self) -> set[TopicPartition]:
        return set(self.positions)

    async def getmany(self, *partitions: TopicPartition, timeout_ms: int, max_records: int) -> Mapping[Any, Any]:
        self._check()
        await asyncio.sleep(0)
        found: dict[TopicPartition, list[Stored]] = {}
        for one in partitions or self.positions:
            log, position = self.cluster.logs[one], self.positions[one]
            if position is None or (log and position < log[0].offset):
                if found:
                    break
                raise NoOffsetForPartitionError(one) if position is None else OffsetOutOfRangeError({one: position})
            end = self.last_stable_offset(one)
            read = [message for message in log if position <= message.offset < end][:max_records]
            messages = [message for message in read if not message.is_control]
            if any(message.is_damaged for message in messages):
                # As the library does: what it had of other partitions is gone.
                raise CorruptRecordException("Invalid CRC")
            if read and not self.cluster.is_silent:
                self.positions[one] = read[-1].offset + 1
                if messages:
                    found[one] = messages
                max_records -= len(messages)
        if not self.cluster.is_silent:
            self.answered_ms = time.time_ns() // 1_000_000
        return found

    async def commit(self, offsets: Mapping[TopicPartition, int]) -> None:
        self._check()
        if self.cluster.is_hanging:
            await asyncio.Event().wait()
        if not offsets.keys() <= self.positions.keys():
            raise IllegalStateError("not assigned")
        self.cluster.committed |= offsets

    async def position(self, partition: TopicPartition) -> int:
        position = self.positions[partition]
        if position is None:
            # The library would wait for ever.
            await asyncio.Event().wait()
        return position or 0

    async def offsets_for_times(self, times_ms: Mapping[TopicPartition, int]) -> Mapping[Any, Stored | None]:
        logs = self.cluster.logs
        return {one: next((m for m in logs[one] if m.time_ms >= at_ms), None) for one, at_ms in times_ms.items()}

    async def beginning_offsets(self, partitions: Sequence[TopicPartition]) -> Mapping[TopicPartition, int]:
        return {one: log[0].offset if (log := self.cluster.logs[one]) else 0 for one in partitions}

    def seek(self, partition: TopicPartition, offset: int) -> None:
        self.positions[partition] = offset

    async def seek_to_beginning(self, *partitions: TopicPartition) -> None:
        for one in partitions:
            log = self.cluster.logs[one]
            self.positions[one] = log[0].offset if log else 0

    def highwater(self, partition: TopicPartition) -> int | None:
        if self.positions[partition] is None:
            return None
        log = self.cluster.logs[partition]
        return log[-1].offset + 1 if log else 0

    def last_stable_offset(self, partition: TopicPartition) -> int:
        return self.cluster.open_from.get(partition, self.highwater(partition) or 0)

    def last_poll_timestamp(self, partition: TopicPartition) -> int | None:
        return self.answered_ms
