"""What surrounds the library: it ends whatever the brokers do, and its errors become words."""

import asyncio
import ssl
from types import SimpleNamespace

import pytest
from aiokafka import errors

from ledgerd.base.kafka import clients as connecting
from ledgerd.base.kafka import producer
from ledgerd.base.kafka.clients import KafkaRequestFailed, explain_error, stop_client
from ledgerd.base.kafka.topic_address import TopicAddress

ADDRESS = TopicAddress(("b1:9092",), "cdrs")


async def well() -> None:
    """End as it should."""


async def cancels_itself() -> None:
    raise asyncio.CancelledError


async def waits_for_ever() -> None:
    await asyncio.Event().wait()


@pytest.mark.parametrize(("stop", "closed"), [(well, 0), (cancels_itself, 1), (waits_for_ever, 1)])
async def test_client_stops_even_if_its_shutdown_hangs_or_is_cancelled(
    stop, closed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connecting, "STOP_TIMEOUT_S", 0.01)
    calls = []

    async def close() -> None:
        calls.append(1)

    await stop_client(stop, close)
    assert len(calls) == closed
    assert len(asyncio.all_tasks()) == 1


WORDS = {
    "cannot connect to any broker": (errors.KafkaConnectionError(), TimeoutError(), ConnectionRefusedError()),
    "the brokers' certificate is not trusted": (ssl.SSLCertVerificationError(),),
    "the brokers rejected the user name or password": (errors.SaslAuthenticationFailed(),),
    "the brokers do not support this sasl.mechanism": (errors.UnsupportedSaslMechanismError(),),
    "the topic does not exist, or this user cannot access it": (errors.UnknownTopicOrPartitionError(),),
    "the brokers returned an error: MessageSizeTooLargeError": (errors.MessageSizeTooLargeError("1 MB"),),
}


@pytest.mark.parametrize("what", WORDS)
def test_kafka_errors_are_translated_to_readable_messages(what: str) -> None:
    for error in WORDS[what]:
        fault = explain_error(error, ADDRESS)
        assert isinstance(fault, KafkaRequestFailed)
        assert (fault.what, fault.where) == (what, str(ADDRESS))


def test_programming_error_is_passed_through_unchanged() -> None:
    error = KeyError("x")
    assert explain_error(error, ADDRESS) is error


async def test_unacknowledged_messages_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """An idempotent producer of the library would send them for ever."""
    monkeypatch.setattr(producer, "CALL_TIMEOUT_S", 0.01)

    class Unanswered:
        client = SimpleNamespace(close=well)
        stop = staticmethod(well)

        async def send(self, _topic: str, _value: bytes, _key: bytes) -> asyncio.Future[None]:
            return asyncio.get_running_loop().create_future()

    publishing = producer.Producer(ADDRESS, None)
    publishing._producer = Unanswered()
    with pytest.raises(KafkaRequestFailed, match="cannot connect to any broker"):
        await publishing.publish([producer.ProducerMessage(b"key", b"value")])
