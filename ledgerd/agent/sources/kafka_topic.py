"""Reads CDRs from a Kafka topic in a consumer group, so that several agents can share its partitions.

Offsets are committed only after the messages are on disk. After a crash or a rebalance, some messages are read again,
which does no harm: the ledger counts a call once.

Source: docs/connect/kafka.md.
"""

import asyncio
import math
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import structlog

from ledger.errors import ConfigError, EncodingError, LedgerError, StoreError
from ledger.storage.durable_files import disk_errors
from ledgerd.agent.sources.kafka_messages import MessageReader
from ledgerd.agent.sources.kafka_offsets import OffsetsReset, OffsetStore
from ledgerd.agent.sources.spooler import BATCH_RECORDS, TIME_SLICE_S
from ledgerd.agent.sources.watches import StoreDocuments, WatchCounters, check_options
from ledgerd.base.kafka.clients import (
    MESSAGES_MAX,
    STOP_TIMEOUT_S,
    Consumer,
    KafkaRequestFailed,
    Message,
    OpenConsumer,
    Partition,
    check_topic_exists,
    explain_error,
    is_corruption,
    to_library_listener,
    wait_for_answer,
)
from ledgerd.base.kafka.topic_address import TopicAddress, parse_topic_address
from ledgerd.cdr.platforms.base import Adapter, FoundDocument

WAIT_MS: Final = 1_000
"""How long each call of ``poll`` waits for messages."""
COMMIT_S: Final = 1.0
"""How often offsets are committed. After a crash, the messages of this time are read again."""
BATCH_BYTES: Final = 4 * 1024 * 1024
"""The size of the documents that are stored with one disk sync."""
SEPARATE_READING_S: Final = 60.0
"""How long partitions are read separately after a damaged message, so that it only delays its own partition."""
SEPARATE_READING_MS: Final = 50
"""How long each partition is read at a time while the partitions are read separately."""
SILENT_MS: Final = 15_000
"""The time without an answer after which a broker counts as down. Brokers answer twice a second, even without new
messages."""
REFUSED_S: Final = 60.0
"""If the agent's disk has refused all messages for this time, it leaves the group, and other agents get its
partitions."""
REJOIN_DELAY_S: Final = 60.0
"""How long an agent that left the consumer group because of its disk waits, at least, before it joins again. The time
doubles whenever the agent has to leave again soon."""
AWAY_S_MAX: Final = 960.0

_OPTIONS: Final = frozenset({"source", "topic", "group", "columns"})


@dataclass(frozen=True, slots=True)
class TopicSettings:
    """The settings of a Kafka topic to read CDRs from."""

    name: str
    source: str
    """Name of the adapter that reads the messages."""
    address: TopicAddress
    group: str = ""
    """The consumer group, whose agents share the messages; empty: a group of all the member's agents on this chain."""
    columns: str = ""
    """The column names for messages that contain rows of a table without them."""
    chain: str = ""
    """In a carrier's service, the first digits of its own chain's ID. It is not an option."""


def parse_topic_settings(name: str, table: Mapping[str, Any]) -> TopicSettings:
    """Parse a configuration table ``[watch.NAME]`` that has a topic. Raises ConfigError naming the option."""
    where = f"watch.{name}"
    check_options(table, _OPTIONS, where)
    if "source" not in table:
        raise ConfigError("missing option", where=f"{where}.source", expected="a platform name")
    address = parse_topic_address(table["topic"], where=f"{where}.topic")
    return TopicSettings(name, table["source"], address, table.get("group", ""), table.get("columns", ""))


class KafkaTopicReader:
    """Reads the messages of one Kafka topic and stores their CDRs.

    Attributes:
        counters: counts since the start.
    """

    def __init__(
        self,
        settings: TopicSettings,
        adapter: Adapter,
        keep: StoreDocuments,
        *,
        open_consumer: OpenConsumer,
        group: str,
        offsets: OffsetStore,
        has_room: Callable[[], bool] = lambda: True,
    ) -> None:
        """group: the consumer group that ``open_consumer`` joins. has_room: returns whether the disk has space.

        Raises ConfigError if the settings have columns, but the adapter does not need any.
        """
        self.name = settings.name
        self.counters = WatchCounters("topic", waiting_unit="messages", partitions=0, gaps=offsets.gaps)
        self._address = settings.address
        self._adapter = adapter
        self._reader = MessageReader(adapter, settings.columns, where=f"watch.{settings.name}.columns")
        self._keep = keep
        self._open_consumer = open_consumer
        self._group = group
        self._saved = offsets
        self._has_room = has_room
        self._refused_since_s: float | None = None
        """When the disk began to refuse messages; None if the last ones were stored."""
        self._away_s = 0.0
        self._away_until_s = -math.inf
        self._consumer: Consumer | None = None
        self._batch: Mapping[Any, Sequence[Message]] = {}
        """Messages that were read, but are not all stored yet."""
        self._next: dict[Any, int] = {}
        """The offset in each partition up to which all messages are stored."""
        self._committed: dict[Any, int] = {}
        self._committed_s = 0.0
        self._turn = 0
        """Incremented when partitions are assigned: messages that were read before may belong to another agent."""
        self._damaged: dict[Any, bool] = {}
        """Partitions with damaged messages, each with whether some of these were already skipped."""
        self._careful_until_s = 0.0
        self._at_work = asyncio.Lock()
        """Held while messages are stored, so that partitions are only given up with their correct offsets."""
        self._log = structlog.get_logger().bind(part="watch", watch=settings.name)

    async def poll(self) -> bool:
        """Wait for the next messages, and store them.

        Always returns True, so that the next call follows at once. Raises LedgerError if the cluster or the disk fails.
        """
        try:
            consumer = self._consumer or await self._join()
            if not self._batch:
                self._batch = await self._read_messages(consumer)
            await self._store_batch()
            await self._update_positions(consumer)
            if time.monotonic() - self._committed_s >= COMMIT_S:
                await self._commit()
        except OffsetsReset:
            await self._leave()
        except StoreError:
            if self._consumer is not None:
                await self._leave_if_disk_is_full()
            raise
        except LedgerError:
            raise
        except Exception as error:
            if is_corruption(error):
                self._careful_until_s = time.monotonic() + SEPARATE_READING_S
            # Whatever the error is: after joining again, reading continues at the committed offsets.
            await self._leave()
            fault = explain_error(error, self._address, self._group)
            if fault is error:
                raise
            raise fault from error
        self._update_counters()
        if self._is_caught_up(consumer):
            self.counters.note_caught_up()
        return True

    async def close(self) -> None:
        """Commit the offsets, and leave the consumer group."""
        async with self._at_work:
            pass
        await self._commit_before_leaving()
        await self._leave()

    # -- the group ---------------------------------------------------------------------------------------------------

    async def _join(self) -> Consumer:
        """Join the consumer group; return the consumer. Raises StoreError while the disk has no room for messages."""
        if time.monotonic() < self._away_until_s or not self._has_room():
            hint = "Free some disk space; the agent then rejoins automatically"
            raise StoreError(
                "the agent cannot store CDRs and is not participating in its consumer group",
                where=self._group,
                hint=hint,
            )
        await self._saved.load()
        consumer = self._open_consumer()
        try:
            await wait_for_answer(consumer.start())
            await self._check_topic_exists(consumer)
            consumer.subscribe([self._address.topic], listener=to_library_listener(self))
        except BaseException:
            await consumer.stop()
            raise
        self._consumer = consumer
        return consumer

    async def _leave(self) -> None:
        consumer = self._consumer
        self._consumer = None
        self._reset_partitions()
        if consumer is not None:
            await consumer.stop()

    async def _leave_if_disk_is_full(self) -> None:
        """Leave the group if the disk has refused messages for a while: other agents take the partitions."""
        now_s = time.monotonic()
        if self._refused_since_s is None:
            self._refused_since_s = now_s
        # Without a batch, the refused messages are no longer in memory, and have to be read again after joining.
        if self._batch and now_s - self._refused_since_s < REFUSED_S:
            self._update_counters()
            return
        is_soon = now_s - self._away_until_s < AWAY_S_MAX
        self._away_s = min(2 * self._away_s, AWAY_S_MAX) if is_soon else REJOIN_DELAY_S
        self._away_until_s = now_s + self._away_s
        await self._commit_before_leaving()
        await self._leave()
        self.counters.partitions = self.counters.waiting = 0

    def _reset_partitions(self) -> None:
        self._turn += 1
        self._batch = {}
        self._next = {}
        self._committed = {}
        self._damaged = {}

    async def on_partitions_revoked(self, revoked: Sequence[Any]) -> None:
        """Commit the offsets of partitions that another agent takes over."""
        async with self._at_work:
            if revoked:
                await self._commit_before_leaving()
            self._reset_partitions()

    async def on_partitions_assigned(self, assigned: Sequence[Any]) -> None:
        """Start reading newly assigned partitions."""
        self._reset_partitions()
        numbers = sorted(one.partition for one in assigned)
        self._log.info("partitions assigned", partitions=numbers, group=self._group)
        if not numbers:
            self._log.warning("no partition assigned", hint="The topic has fewer partitions than the group has agents")

    async def _commit_before_leaving(self) -> None:
        """Commit the offsets before partitions are given up. If that fails, messages are read twice."""
        try:
            async with asyncio.timeout(STOP_TIMEOUT_S):
                await self._commit()
        except Exception as error:  # noqa: BLE001 - see above
            self._log.info("kafka offsets: commit failed", error=type(error).__name__)

    async def _commit(self) -> None:
        """Commit the offsets of the stored messages."""
        self._committed_s = time.monotonic()
        if (consumer := self._consumer) is None:
            return
        ours = set(consumer.assignment())
        offsets = {one: offset for one, offset in self._next.items() if one in ours}
        await self._saved.save(offsets, ours)
        if offsets == self._committed:
            return
        from aiokafka.errors import CommitFailedError, IllegalStateError, RebalanceInProgressError

        try:
            await wait_for_answer(consumer.commit(offsets))
        except (CommitFailedError, IllegalStateError, RebalanceInProgressError) as error:
            # Other agents have the partitions by now, or are getting them: some messages are read twice.
            self._log.info("kafka offsets: commit failed", error=type(error).__name__)
        else:
            self._committed = offsets
            self._saved.note_committed(offsets)

    async def _check_alive(self, consumer: Consumer) -> None:
        """Raise KafkaRequestFailed if no broker answers: the Kafka library would retry silently."""
        ours = list(consumer.assignment())
        if not ours:
            await self._check_topic_exists(consumer)
        now_ms = time.time_ns() // 1_000_000
        asked = [(one, consumer.last_poll_timestamp(one)) for one in ours]
        silent = sorted(one.partition for one, time_ms in asked if time_ms and now_ms - time_ms > SILENT_MS)
        if silent:
            which = (
                "cannot connect to any broker"
                if len(silent) == len(ours)
                else "the brokers for some partitions are not responding"
            )
            numbers = ", ".join(map(str, silent))
            raise KafkaRequestFailed(
                which, where=str(self._address), hint=f"Messages are waiting in partition {numbers}"
            )

    async def _check_topic_exists(self, consumer: Consumer) -> None:
        # The topic is searched in the list of all topics, because many clusters create a topic that is requested by
        # name.
        check_topic_exists(self._address, await wait_for_answer(consumer.topics()), "READ")

    # -- messages ----------------------------------------------------------------------------------------------------

    async def _read_messages(self, consumer: Consumer) -> Mapping[Any, Sequence[Message]]:
        """Return the next messages; none if none arrived for a while."""
        from aiokafka.errors import NoOffsetForPartitionError, OffsetOutOfRangeError

        is_careful = time.monotonic() < self._careful_until_s
        try:
            if is_careful:
                found = await self._read_past_damage(consumer)
            else:
                found = await wait_for_answer(consumer.getmany(timeout_ms=WAIT_MS, max_records=MESSAGES_MAX))
        except NoOffsetForPartitionError as error:
            # The group has never read these partitions.
            await wait_for_answer(consumer.seek_to_beginning(*error.args))
            return {}
        except OffsetOutOfRangeError as error:
            for partition, offset in error.args[0].items():
                await self._log_deleted_messages(consumer, partition, offset)
            return {}
        if not found and not is_careful:
            await self._check_alive(consumer)
        turn = self._turn
        kept = {
            partition: messages
            for partition, messages in found.items()
            if not await self._rewind(consumer, partition, messages[0].offset)
        }
        if turn == self._turn:
            return kept
        self._reset_partitions()
        return {}

    async def _rewind(self, consumer: Consumer, partition: Any, offset: int) -> bool:
        """Go back in a newly assigned partition if the spool lacks messages before ``offset``; return whether so."""
        if partition in self._next:
            return False
        turn = self._turn
        first = await self._saved.resume_at(consumer, partition, offset)
        if turn != self._turn:
            # The partitions were assigned again meanwhile, and reading starts over.
            return True
        self._next[partition] = first
        if first < offset:
            self._log.warning("rereading messages that the spool lacks", partition=partition.partition, offset=first)
            consumer.seek(partition, first)
        return first < offset

    async def _log_deleted_messages(self, consumer: Consumer, partition: Any, offset: int) -> None:
        self._log.error(
            "messages were deleted from the topic before they were read: import them again",
            partition=partition.partition,
            offset=offset,
            hint="Set the topic's retention period longer than your longest outage",
        )
        turn = self._turn
        await wait_for_answer(consumer.seek_to_beginning(partition))
        first = await wait_for_answer(consumer.position(partition))
        if (gaps := self._saved.gaps) is not None:
            # An offset is also out of range if it is beyond the end of a topic that was recreated.
            with disk_errors(Path(self.name)):
                await asyncio.to_thread(gaps.add, expired=max(first - offset, 0), is_replaced=first <= offset)
            self.counters.count_loss()
        await self._saved.note_deleted(partition, first)
        if turn == self._turn:
            self._next[partition] = first

    async def _read_past_damage(self, consumer: Consumer) -> Mapping[Any, Sequence[Message]]:
        """Read each partition separately, and skip messages that are damaged on the brokers' disks.

        The messages of an affected partition are read one by one, so that the valid ones before the damage are not
        lost.
        """
        found: dict[Any, Sequence[Message]] = {}
        ours = list(consumer.assignment())
        if not ours:
            await asyncio.sleep(SEPARATE_READING_MS / 1000)
        for partition in ours:
            count = 1 if partition in self._damaged else MESSAGES_MAX
            try:
                read = await wait_for_answer(
                    consumer.getmany(partition, timeout_ms=SEPARATE_READING_MS, max_records=count)
                )
            except Exception as error:
                if not is_corruption(error):
                    if found:
                        # The messages found so far would not be returned again, but the error will be.
                        break
                    raise
                self._careful_until_s = time.monotonic() + SEPARATE_READING_S
                if partition in self._damaged:
                    await self._skip_message(consumer, partition)
                self._damaged[partition] = partition in self._damaged
            else:
                found |= read
                if read and self._damaged.get(partition):
                    del self._damaged[partition]
        return found

    async def _skip_message(self, consumer: Consumer, partition: Any) -> None:
        """Skip the next message of a partition, which is damaged, and store a dead letter that names its offset."""
        offset = await wait_for_answer(consumer.position(partition))
        place = place_of(partition, offset)
        hint = "Restore it from a replica, or resubmit the missing CDRs"
        fault = EncodingError("the message is corrupt on the broker's disk", where=place, hint=hint)
        await self._store([FoundDocument(place.encode(), fault)])
        consumer.seek(partition, offset + 1)
        self._next[partition] = offset + 1

    async def _store_batch(self) -> None:
        """Store messages in the spool. Raises StoreError if the disk fails; then they are read again."""
        async with self._at_work:
            turn = self._turn
            batch = self._batch
            waiting: list[FoundDocument] = []
            size = 0
            until_s = time.monotonic() + TIME_SLICE_S
            for partition, messages in batch.items():
                for message in messages:
                    place = place_of(partition, message.offset)
                    for found in self._reader.read(message.value, place):
                        waiting.append(found)
                        size += len(found.document)
                        if len(waiting) >= BATCH_RECORDS or size >= BATCH_BYTES:
                            await self._store(waiting)
                            waiting = []
                            size = 0
                    if time.monotonic() > until_s:
                        await asyncio.sleep(0)
                        until_s = time.monotonic() + TIME_SLICE_S
            await self._store(waiting)
            if turn == self._turn:
                self._next.update({one: messages[-1].offset + 1 for one, messages in batch.items() if messages})
                self._batch = {}
            if batch:
                self._refused_since_s = None

    async def _update_positions(self, consumer: Consumer) -> None:
        """Save how far each partition was read; all messages up to there are stored.

        The position may be beyond the last message: the control records that end a Kafka producer's transaction have
        offsets, too.
        """
        for partition in consumer.assignment():
            try:
                await self._update_position(consumer, partition)
            except Exception:
                # A rebalance may take the partition during any wait. Leaving the group would cause the next one.
                if partition in consumer.assignment():
                    raise

    async def _update_position(self, consumer: Consumer, partition: Partition) -> None:
        # Before the brokers' first answer, the library would wait for the position.
        if consumer.highwater(partition) is not None:
            offset = await wait_for_answer(consumer.position(partition))
            if not await self._rewind(consumer, partition, offset) and partition in consumer.assignment():
                self._next[partition] = offset

    async def _store(self, found: list[FoundDocument]) -> None:
        if found:
            self.counters.add_stored(await self._keep(self._adapter, found, are_good=True))

    def _is_caught_up(self, consumer: Consumer) -> bool:
        """Return whether all partitions of this agent are known, and one more reading would take their messages."""
        return all(one in self._next for one in consumer.assignment()) and self.counters.waiting < MESSAGES_MAX

    def _update_counters(self) -> None:
        """Update the number of unread messages in this agent's partitions."""
        if self._consumer is not None:
            ours = list(self._consumer.assignment())
            self.counters.partitions = len(ours)
            self.counters.waiting = sum(
                max(_readable_end(self._consumer, one) - self._next[one], 0) for one in ours if one in self._next
            )


def _readable_end(consumer: Consumer, partition: Partition) -> int:
    """Return the offset up to which messages can be read. Messages of open transactions cannot be read yet."""
    # Very old brokers have no stable offset, and before their first answer, both offsets are unknown.
    stable = consumer.last_stable_offset(partition)
    last = consumer.highwater(partition)
    return int(last or 0) if stable is None or stable < 0 else int(stable)


def place_of(partition: Partition, offset: int) -> str:
    """Return topic, partition and offset of a message as text, as dead letters show it."""
    return f"{partition.topic}, partition {partition.partition}, offset {offset}"
