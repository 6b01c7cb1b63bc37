"""A Kafka topic of a carrier's service, which reads it itself until it has workers, and always checks the progress.

Source: docs/operate/workers.md, "Offsets and closing".
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from ledger.errors import LedgerError
from ledgerd.agent.sources.kafka_topic import KafkaTopicReader, TopicSettings
from ledgerd.agent.sources.watches import WatchCounters
from ledgerd.base.kafka.clients import KafkaRequestFailed, make_consumer, read_partition_states
from ledgerd.base.kafka.group_members import client_suffix, read_chains_in_group
from ledgerd.base.kafka.partition_states import TopicState
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.carrier.installation.reconciliation import PartitionProgress, TopicProgress
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.workers.messages import SILENT_MS
from ledgerd.carrier.mediation.workers.offsets import ReportedOffsets, SpoolOffsets
from ledgerd.cdr.platforms.base import Adapter

SAMPLE_S: Final = 10.0
"""How often the brokers are asked for the end offsets."""
BROKER_TIMEOUT_S: Final = 5.0
CATCH_UP_S: Final = 3.0
"""How long a check waits for the readers, which report their offsets every second."""
POLL_S: Final = 0.05


class SharedTopic:
    """A ``Watch`` for a topic that workers may read."""

    def __init__(
        self,
        settings: TopicSettings,
        adapter: Adapter,
        router: Router,
        *,
        kafka_config: Path | None,
        has_workers: Callable[[], bool],
        read_chain: Callable[[], str] = str,
    ) -> None:
        """settings: with the consumer group. read_chain: returns their ``chain``. Raises ConfigError, StoreError."""
        self.settings = replace(settings, chain=read_chain())
        self.adapter = adapter
        self.offsets = SpoolOffsets(router.directory, settings, lambda: self.counters.count_loss())  # noqa: PLW0108 - set below
        self._reader = KafkaTopicReader(
            settings,
            adapter,
            router.intake.keep,
            open_consumer=lambda: make_consumer(
                settings.address, kafka_config, settings.group, client_suffix(self.settings.chain)
            ),
            group=settings.group,
            offsets=ReportedOffsets(settings.name, partial(self.offsets.report, router.table.carrier)),
            has_room=lambda: router.has_room,
        )
        self.name = settings.name
        self.counters: WatchCounters = self._reader.counters
        self.counters.gaps = self.offsets.gaps
        self._kafka_config = kafka_config
        self._has_workers = has_workers
        self._read_chain = read_chain
        self._latest: TopicState = {}
        self._previous: TopicState = {}
        self._error = ""
        self._opened_ms = steady_ms()
        self._sampling: asyncio.Task[None] | None = None

    async def poll(self) -> bool:
        """Read the next messages, unless workers do. Raises LedgerError, also if a partition has no worker."""
        if self._sampling is None:
            self._sampling = asyncio.create_task(self._keep_sampling())
        if not self.settings.chain and (chain := self._read_chain()):
            # The chain begins with the first partner. The reader joins again under its new name.
            self.settings = replace(self.settings, chain=chain)
            await self._reader.close()
        if not self._has_workers():
            return await self._reader.poll()
        await self._reader.close()
        partitions = self._partitions(self._latest)
        self.counters.waiting = sum(each.unread for each in partitions)
        self.counters.partitions = sum(bool(each.reader) for each in partitions)
        if self._error:
            raise KafkaRequestFailed(self._error, where=str(self.settings.address))
        if self.counters.partitions < len(partitions) and steady_ms() - self._opened_ms > SILENT_MS:
            what = "some partitions have no running worker"
            hint = "Check the workers with ledgerctl worker list"
            raise KafkaRequestFailed(what, where=str(self.settings.address), hint=hint)
        # Under steady traffic, the workers have always yet to report the last messages of the latest sample.
        samples = filter(None, (self._latest, self._previous))
        if any(not any(each.unread for each in self._partitions(sample)) for sample in samples):
            self.counters.note_caught_up()
        return False

    async def close(self) -> None:
        """Leave the consumer group, and stop checking."""
        await cancel_tasks(self._sampling)
        await self._reader.close()

    def recent_progress(self) -> TopicProgress:
        """Return the progress with the messages that the readers have had time for. Raises StoreError."""
        return self._progress(self._previous)

    async def check_progress(self) -> TopicProgress:
        """Return the progress with all present messages, after giving the readers a moment. Raises StoreError."""
        sample = self._latest if self._error else await self._sample()
        await self._look_for_other_services()
        behind = [each for each in self._partitions(sample) if each.unread or each.uncommitted]
        if self._error or not behind or not all(each.reader for each in behind):
            return self._progress(sample)
        with suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_S):
                while any(each.unread or each.uncommitted for each in self._partitions(sample)):  # noqa: ASYNC110 - any reader may report
                    await asyncio.sleep(POLL_S)
        return self._progress(sample)

    async def _keep_sampling(self) -> None:
        while True:
            self._previous = self._latest
            self._latest = await self._sample()
            await self._look_for_other_services()
            await asyncio.sleep(SAMPLE_S)

    async def _sample(self) -> TopicState:
        """Ask the brokers. If that fails, note why, and return the latest sample."""
        known = self.offsets.known
        try:
            state = await read_partition_states(self.settings.address, self._kafka_config, BROKER_TIMEOUT_S)
            await self.offsets.compare(known, state)
        except Exception as error:  # noqa: BLE001 - whatever the library raises, the offsets are unknown
            self._error = error.what if isinstance(error, LedgerError) else f"internal error: {type(error).__name__}"
            return self._latest
        self._error = ""
        return state

    async def _look_for_other_services(self) -> None:
        """Note the other chains in the consumer group. A cluster that does not list a group's members is no fault."""
        if self._error:
            return
        with suppress(Exception):
            group = self.settings.group
            chains = await read_chains_in_group(self.settings.address, self._kafka_config, group, BROKER_TIMEOUT_S)
            # Its own reader or workers may already name a chain whose file could not be read just now.
            if own_chain := self._read_chain():
                await self.offsets.note_other_chains(chains - {own_chain})

    def _partitions(self, sample: TopicState) -> list[PartitionProgress]:
        readers = self.offsets.readers
        partitions = []
        for number, state in sample.items():
            offset = self.offsets.stored.get(number, state.start)
            end = max(offset, state.readable_end)
            partitions.append(PartitionProgress(number, offset, end, readers.get(number, ""), max(state.end - end, 0)))
        return partitions

    def _progress(self, sample: TopicState) -> TopicProgress:
        return TopicProgress(
            topic=self.settings.address.topic,
            partitions=self._partitions(sample),
            expired=self.offsets.gaps.count_expired(),
            error=self._error,
            was_replaced=self.offsets.gaps.was_replaced,
            group=self.settings.group,
            other_chains=self.offsets.other_chains,
        )
