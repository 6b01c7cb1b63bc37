"""Creates Kafka consumers, and explains the errors of Kafka clients to operators.

The client library aiokafka is an optional dependency, and is only imported if a topic is used.

Source: docs/connect/kafka.md.
"""

import asyncio
import logging
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final, Protocol

from ledger.errors import ConfigError, LedgerError
from ledgerd.base.kafka.client_properties import ClientProperties, read_client_properties
from ledgerd.base.kafka.partition_states import PartitionState, TopicState
from ledgerd.base.kafka.topic_address import TopicAddress
from ledgerd.base.runtime.clock import now_ms
from ledgerd.client.tls import incomplete_certificate_hint

CLIENT_NAME: Final = "ledgerd"
"""Client id in the logs of brokers, unless ``client.properties`` has another one."""
REQUEST_TIMEOUT_MS: Final = 20_000
"""Time limit for an answer of a broker."""
CALL_TIMEOUT_S: Final = 2 * REQUEST_TIMEOUT_MS / 1000
"""Time limit for a method of aiokafka, which may send several requests."""
STOP_TIMEOUT_S: Final = 5.0
"""Time limit for logging off from the brokers. They also notice by themselves that a client is gone."""
FETCH_BYTES_MAX: Final = 16 * 1024 * 1024
"""Largest answer of a broker, compressed. Its messages are in memory until they are in the spool."""
MESSAGES_MAX: Final = 2_000
"""Number of messages that are written to the spool at a time."""
POLL_INTERVAL_MS_MAX: Final = 300_000
"""If this agent fetches no messages for this time, other agents get its partitions."""
SESSION_TIMEOUT_MS: Final = 15_000
"""If the brokers receive nothing from this agent for this time, other agents get its partitions."""
METADATA_AGE_MS_MAX: Final = 30_000
"""New partitions are assigned within this time."""
BATCH_BYTES: Final = 256 * 1024
"""Size of the messages that are published together, before compression."""


class KafkaRequestFailed(LedgerError):
    """A Kafka cluster refused or failed a request. No data is lost, and the request is repeated."""

    code = "topic"


# aiokafka has no type annotations.
Partition = Any
"""A partition of a topic, of the class ``aiokafka.TopicPartition``."""
Message = Any
"""A message that was read, of the class ``aiokafka.ConsumerRecord``."""
Consumer = Any
"""A client that reads messages, of the class ``aiokafka.AIOKafkaConsumer``."""
OpenConsumer = Callable[[], Consumer]
"""Returns a consumer that has not started yet. Raises ConfigError."""


def import_aiokafka() -> Any:
    """Import and return aiokafka. Raises ConfigError if it is not installed."""
    try:
        import aiokafka
    except ImportError:
        raise ConfigError(
            "the aiokafka package is not installed",
            where="kafka://",
            hint="In your clone of ledgerd, run: pip install '.[kafka]'",
        ) from None
    # Errors are logged by our own code, once and with an explanation. aiokafka would log them twice a second.
    logging.getLogger("aiokafka").setLevel(logging.CRITICAL)
    return aiokafka


async def wait_for_answer(request: Awaitable[Any]) -> Any:
    """Wait for a method of aiokafka, and return its result. Raises TimeoutError after CALL_TIMEOUT_S.

    Without this time limit, many methods of aiokafka would repeat their requests for ever if no broker answers.
    """
    async with asyncio.timeout(CALL_TIMEOUT_S):
        return await request


def make_consumer(
    address: TopicAddress,
    client_file: Path | None,
    group: str | None,
    client_suffix: str = "",
    *,
    sees_uncommitted: bool = False,
) -> Consumer:
    """Return a consumer in the consumer group ``group``, or in none, without automatic commits. Raises ConfigError."""
    aiokafka = import_aiokafka()
    client = read_client_properties(client_file)
    consumer: Consumer = aiokafka.AIOKafkaConsumer(
        bootstrap_servers=list(address.brokers),
        group_id=group,
        client_id=(client.client or CLIENT_NAME) + client_suffix,
        enable_auto_commit=False,
        # If the messages at the last position were deleted, raise an error instead of skipping them silently.
        auto_offset_reset="none",
        # Skip messages of transactions that a producer has aborted.
        isolation_level="read_uncommitted" if sees_uncommitted else "read_committed",
        fetch_max_bytes=FETCH_BYTES_MAX,
        max_poll_interval_ms=POLL_INTERVAL_MS_MAX,
        session_timeout_ms=SESSION_TIMEOUT_MS,
        request_timeout_ms=REQUEST_TIMEOUT_MS,
        metadata_max_age_ms=METADATA_AGE_MS_MAX,
        partition_assignment_strategy=(_sticky_assignor(),),
        **client.arguments(),
    )
    consumer.start = explain_failed_start(consumer.start, address, client)
    stop = consumer.stop
    consumer.stop = lambda: stop_client(stop, lambda: _close_connections(consumer))
    return consumer


async def _close_connections(consumer: Consumer) -> None:
    """End the requests and connections of a consumer that could not log off. aiokafka has no public method for that."""
    try:
        if consumer._fetcher is not None:  # noqa: SLF001
            await consumer._fetcher.close()  # noqa: SLF001
    finally:
        await consumer._client.close()  # noqa: SLF001


async def stop_client(stop: Callable[[], Awaitable[None]], close: Callable[[], Awaitable[None]]) -> None:
    """Stop a consumer or producer, even if no broker answers. Raises nothing.

    ``stop`` waits for the brokers. If it takes too long, it is cancelled, and ``close`` closes the connections.
    """
    for end in (stop, close):
        ending = asyncio.ensure_future(end())
        await asyncio.wait([ending], timeout=STOP_TIMEOUT_S)
        if not ending.done():
            ending.cancel()
            await asyncio.wait([ending], timeout=STOP_TIMEOUT_S)
        if ending.done() and not ending.cancelled() and ending.exception() is None:
            return


def explain_failed_start(
    start: Callable[[], Awaitable[None]], address: TopicAddress, client: ClientProperties
) -> Callable[[], Awaitable[None]]:
    """Wrap the function that starts a client, so that it raises the reason if no broker accepts the connection.

    aiokafka itself only reports that no broker could be reached.
    """

    async def start_with_reason() -> None:
        from aiokafka.errors import KafkaConnectionError

        try:
            await start()
        except KafkaConnectionError as error:
            raise await _find_connection_error(address, client) or error from error

    return start_with_reason


async def _find_connection_error(address: TopicAddress, client: ClientProperties) -> Exception | None:
    """Connect to one broker after the other, and return the first error that explains why none could be reached.

    Returns None if there is no such error. A refused connection does not count, because it explains nothing.
    """
    from aiokafka.conn import create_conn

    for broker in address.brokers:
        host, _, port = broker.rpartition(":")
        try:
            connection = await create_conn(
                host.strip("[]"),
                int(port),
                client_id=CLIENT_NAME,
                request_timeout_ms=REQUEST_TIMEOUT_MS,
                **client.arguments(),
            )
        except ConnectionRefusedError:
            continue
        except Exception as error:  # noqa: BLE001 - whatever it is, it is the reason
            return error
        connection.close()
    return None


class RebalanceListener(Protocol):
    """Is notified when the consumer group assigns partitions to this consumer, or revokes them."""

    async def on_partitions_revoked(self, revoked: Sequence[Any]) -> None:
        """Stop reading the revoked partitions; the group waits until this returns."""

    async def on_partitions_assigned(self, assigned: Sequence[Any]) -> None:
        """Start reading the assigned partitions, which may be none."""


def to_library_listener(listener: RebalanceListener) -> Any:
    """Wrap a listener in the class that aiokafka requires."""
    from aiokafka import ConsumerRebalanceListener

    methods = {
        "on_partitions_revoked": lambda _self, revoked: listener.on_partitions_revoked(revoked),
        "on_partitions_assigned": lambda _self, assigned: listener.on_partitions_assigned(assigned),
    }
    return type("Listening", (ConsumerRebalanceListener,), methods)()


def _sticky_assignor() -> type[Any]:
    """Return the assignment strategy that keeps partitions at their agent when others join or leave the group.

    All parts of a call then arrive at the same agent. aiokafka stores a consumer's state in the class itself, so
    each consumer gets a subclass of its own.
    """
    from aiokafka.coordinator.assignors.sticky.sticky_assignor import StickyPartitionAssignor

    return type("Sticky", (StickyPartitionAssignor,), {})


def consumer_group(client_file: Path | None, default: str) -> str:
    """Return the consumer group in the properties file, or ``default`` if it names none. Raises ConfigError."""
    return read_client_properties(client_file).group or default


def check_topic_exists(address: TopicAddress, topics: Iterable[str], right: str) -> None:
    """Raise KafkaRequestFailed if a topic does not exist, or this user may not see it.

    topics: the topics that the cluster shows to this user. right: the ACL operation that the user needs, for the hint.
    """
    if address.topic not in topics:
        hint = f"Create the topic or correct its name, and check that an ACL allows {right} on it"
        raise KafkaRequestFailed(
            "the topic does not exist, or this user cannot access it", where=str(address), hint=hint
        )


def is_corruption(error: Exception) -> bool:
    """Return whether an error means that messages are corrupt, so that repeating the request does not help."""
    from aiokafka import errors

    return isinstance(error, errors.CorruptRecordException) or not isinstance(
        error, errors.KafkaError | errors.ConsumerStoppedError | OSError | asyncio.TimeoutError | LedgerError
    )


def explain_error(error: Exception, address: TopicAddress, group: str = "") -> Exception:
    """Return a Kafka client's error with an explanation and advice; any other error unchanged."""
    from aiokafka import errors

    if isinstance(error, LedgerError):
        return error
    where = str(address)
    words: tuple[tuple[tuple[type[BaseException], ...], str, str], ...] = (
        (
            (errors.SaslAuthenticationFailed, errors.AuthenticationFailedError),
            "the brokers rejected the user name or password",
            "Correct the credentials in the kafka_config file",
        ),
        (
            (errors.UnsupportedSaslMechanismError, errors.AuthenticationMethodNotSupported),
            "the brokers do not support this sasl.mechanism",
            "Choose a different mechanism in the kafka_config file",
        ),
        (
            # The second error is the answer to an idempotent producer that may not write to any topic.
            (errors.TopicAuthorizationFailedError, errors.ClusterAuthorizationFailedError),
            "this user is not authorised to use the topic",
            "An ACL must allow READ for an agent, or WRITE for a node",
        ),
        (
            (errors.GroupAuthorizationFailedError,),
            f"this user is not authorised to join the group {group}",
            f"An ACL must allow READ on the group: kafka-acls.sh --add --operation Read --group {group}",
        ),
        (
            (errors.UnknownTopicOrPartitionError,),
            "the topic does not exist, or this user cannot access it",
            "Create the topic, or correct its name",
        ),
        (
            (errors.UnsupportedCodecError,),
            "messages are compressed with a codec that is not installed",
            "Install all Kafka codecs from your clone of ledgerd: pip install '.[kafka]'",
        ),
        (
            (ssl.SSLCertVerificationError,),
            "the brokers' certificate is not trusted",
            incomplete_certificate_hint(str(error), "ssl.truststore.location")
            or "Correct ssl.truststore.location in the kafka_config file",
        ),
        (
            (
                errors.KafkaConnectionError,
                errors.KafkaTimeoutError,
                errors.NoBrokersAvailable,
                errors.NodeNotReadyError,
                asyncio.TimeoutError,
                OSError,
            ),
            "cannot connect to any broker",
            "Check that the brokers are running, that the address is correct, and that the TLS settings match",
        ),
    )
    for kinds, what, hint in words:
        if isinstance(error, kinds):
            return KafkaRequestFailed(what, where=where, actual=getattr(error, "verify_message", ""), hint=hint)
    if isinstance(error, errors.KafkaError | OSError):
        return KafkaRequestFailed(f"the brokers returned an error: {type(error).__name__}", where=where, actual=error)
    return error


MESSAGES_TIMEOUT_MS: Final = 5_000
ASSIGNMENT_CHECK_S: Final = 0.05
"""Interval of checks whether the consumer knows its partitions."""


@asynccontextmanager
async def _whole_topic(
    address: TopicAddress, client_file: Path | None, timeout_s: float, *, sees_uncommitted: bool = False
) -> AsyncIterator[tuple[Consumer, list[Partition]]]:
    """Yield a new consumer without a group, and all partitions of a topic. Raises LedgerError."""
    consumer = make_consumer(address, client_file, None, sees_uncommitted=sees_uncommitted)
    try:
        async with asyncio.timeout(timeout_s):
            await consumer.start()
            check_topic_exists(address, await consumer.topics(), "READ")
            consumer.subscribe([address.topic])
            while not (partitions := sorted(consumer.assignment())):  # noqa: ASYNC110 - the library has no event for it
                await asyncio.sleep(ASSIGNMENT_CHECK_S)
            yield consumer, partitions
    except Exception as error:
        fault = explain_error(error, address, "")
        if fault is error:
            raise
        raise fault from error
    finally:
        await consumer.stop()


async def read_newest_messages(address: TopicAddress, client_file: Path | None, count: int) -> list[bytes]:
    """Return the newest messages of a topic, up to ``count`` of each partition. Raises LedgerError."""
    async with _whole_topic(address, client_file, CALL_TIMEOUT_S) as (consumer, partitions):
        return await _read_partitions(consumer, partitions, count)


async def _read_partitions(consumer: Any, partitions: Sequence[Any], count: int) -> list[bytes]:
    first = await consumer.beginning_offsets(partitions)
    last = await consumer.end_offsets(partitions)
    for partition in partitions:
        consumer.seek(partition, max(first[partition], last[partition] - count))
    found: list[bytes] = []
    for partition in partitions:
        if first[partition] < last[partition]:
            batches = await consumer.getmany(partition, timeout_ms=MESSAGES_TIMEOUT_MS, max_records=count)
            found += [message.value for messages in batches.values() for message in messages if message.value]
    return found


async def read_partition_states(address: TopicAddress, client_file: Path | None, timeout_s: float) -> TopicState:
    """Return the offsets of each partition. Raises LedgerError."""
    async with _whole_topic(address, client_file, timeout_s, sees_uncommitted=True) as (consumer, partitions):
        starts = await consumer.beginning_offsets(partitions)
        ends = await consumer.end_offsets(partitions)
        oldest = await consumer.offsets_for_times(dict.fromkeys(partitions, 0))
        newer = await consumer.offsets_for_times(dict.fromkeys(partitions, time_ms := now_ms()))
    # Last, so that messages which arrive in between are not taken for those of an open transaction.
    async with _whole_topic(address, client_file, timeout_s) as (consumer, _):
        readable_ends = await consumer.end_offsets(partitions)
    return {
        each.partition: PartitionState(
            start=starts[each],
            readable_end=max(starts[each], min(readable_ends[each], ends[each])),
            end=ends[each],
            oldest=oldest[each] and (oldest[each].offset, oldest[each].timestamp or 0),
            older_than=(min(newer[each].offset, ends[each]) if newer[each] else ends[each], time_ms),
        )
        for each in partitions
    }
