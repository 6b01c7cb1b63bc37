"""Publishes messages to a Kafka topic in order, and waits until the brokers acknowledge them."""

import asyncio
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Any, Final, NamedTuple

from ledgerd.base.kafka.client_properties import read_client_properties
from ledgerd.base.kafka.clients import (
    BATCH_BYTES,
    CALL_TIMEOUT_S,
    CLIENT_NAME,
    REQUEST_TIMEOUT_MS,
    check_topic_exists,
    explain_error,
    explain_failed_start,
    import_aiokafka,
    stop_client,
    wait_for_answer,
)
from ledgerd.base.kafka.topic_address import TopicAddress

LINGER_MS: Final = 20
"""Messages that are published within this time are sent together."""
MESSAGE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Largest message that is sent. Most brokers accept only 1 MiB after compression, and refuse others with an error."""
UNACKNOWLEDGED_MAX: Final = 2_000
"""Number of messages that may wait for an acknowledgement."""


class ProducerMessage(NamedTuple):
    """A message to publish."""

    key: bytes
    value: bytes


class Producer:
    """Publishes messages to one topic. It connects to the brokers with the first message."""

    def __init__(self, address: TopicAddress, client_file: Path | None) -> None:
        self._address = address
        self._client_file = client_file
        self._producer: Any = None

    async def publish(self, messages: Iterable[ProducerMessage]) -> int:
        """Publish messages and wait until all are acknowledged; return their number.

        If this raises KafkaRequestFailed or ConfigError, some messages may have been published, and all have to be
        published again.
        """
        try:
            producer = self._producer or await self._open()
            count = 0
            waiting = set[asyncio.Future[Any]]()
            for message in messages:
                # An idempotent producer keeps the messages of a partition in order, so there is no need to wait here.
                waiting.add(await producer.send(self._address.topic, message.value, message.key))
                count += 1
                if len(waiting) >= UNACKNOWLEDGED_MAX:
                    await _wait_acknowledged(waiting)
                    waiting.clear()
            await _wait_acknowledged(waiting)
        except Exception as error:
            # Drop the messages that still wait: the caller publishes all of them again, in order.
            await self.close()
            fault = explain_error(error, self._address)
            if fault is error:
                raise
            raise fault from error
        return count

    async def close(self) -> None:
        """Disconnect from the brokers. The next message connects again."""
        producer = self._producer
        self._producer = None
        if producer is not None:
            await _stop(producer)

    async def _open(self) -> Any:
        aiokafka = import_aiokafka()
        client = read_client_properties(self._client_file)
        producer = aiokafka.AIOKafkaProducer(
            bootstrap_servers=list(self._address.brokers),
            client_id=client.client or CLIENT_NAME,
            acks="all",
            enable_idempotence=True,
            compression_type="zstd",
            linger_ms=LINGER_MS,
            max_batch_size=BATCH_BYTES,
            max_request_size=MESSAGE_BYTES_MAX,
            request_timeout_ms=REQUEST_TIMEOUT_MS,
            **client.arguments(),
        )
        try:
            await wait_for_answer(explain_failed_start(producer.start, self._address, client)())
            # Ask for all topics: many clusters create a topic that is asked for by its name.
            check_topic_exists(
                self._address, (await wait_for_answer(producer.client.fetch_all_metadata())).topics(), "WRITE"
            )
        except BaseException:
            await _stop(producer)
            raise
        self._producer = producer
        return producer


async def _wait_acknowledged(messages: Collection[asyncio.Future[Any]]) -> None:
    """Wait until the brokers have acknowledged all messages. Raises their error, or TimeoutError after CALL_TIMEOUT_S.

    The time limit applies to each acknowledgement. Without it, an idempotent producer would try for ever.
    """
    waiting = set(messages)
    while waiting:
        done, waiting = await asyncio.wait(waiting, timeout=CALL_TIMEOUT_S, return_when=asyncio.FIRST_EXCEPTION)
        if not done:
            raise TimeoutError
        for message in done:
            message.result()


async def _stop(producer: Any) -> None:
    await stop_client(producer.stop, producer.client.close)
