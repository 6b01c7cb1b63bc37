"""The process that publishes final records to a Kafka topic, started by the node.

It is a process of its own because writing the receipts takes more CPU time than all other work on a record. Standard
input is a socket to the node: the first message is an ``ExportTarget``, every other one an ``ExportBatch``, answered
when the brokers have all of its records. The process ends when the socket is closed.
"""

import asyncio
import contextlib
import gc
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from ledger.codec import decode
from ledger.errors import LedgerError
from ledger.transaction import Transaction
from ledgerd.audit.receipts.block_receipts import ReceiptTemplate, make_receipts
from ledgerd.base.kafka.producer import Producer, ProducerMessage
from ledgerd.base.kafka.topic_address import TopicAddress
from ledgerd.base.runtime.process_channel import Channel

NICENESS: Final = 5
"""The niceness of this process, so that the node has priority."""
GC_OBJECTS: Final = 50_000
"""The garbage collector runs after so many new objects. That is rare, because receipts have no reference cycles."""


class ExportTarget(msgspec.Struct, array_like=True):
    """Address of the Kafka topic that records are published to."""

    brokers: tuple[str, ...]
    topic: str
    kafka_config: str
    """Path of the configuration file for Kafka clients; may be empty."""


class ProvenTransaction(msgspec.Struct, array_like=True):
    """A final transaction, with the part that the receipts of all its records have in common."""

    raw: bytes
    receipt: bytes
    void_bitmap: bytes
    shown: dict[int, bytes] = {}
    """Private fields for the receipts, by index of the record."""


class ExportBatch(msgspec.Struct, array_like=True):
    """Final transactions, in the order of the chain."""

    transactions: list[ProvenTransaction]


class BatchResult(msgspec.Struct, array_like=True):
    """The result of publishing a batch."""

    records: int = 0
    """Number of published records."""
    fault: str = ""
    """Why publishing failed, as a sentence; else empty."""


def kafka_messages_of(batch: ExportBatch) -> Iterator[ProducerMessage]:
    """Yield a Kafka message for each record that is not a duplicate."""
    for one in batch.transactions:
        for proven in make_receipts(
            ReceiptTemplate(one.receipt, one.void_bitmap), decode(one.raw, Transaction), one.shown
        ):
            yield ProducerMessage(proven.record_key.hex().encode(), proven.receipt)


async def serve(node: Channel) -> None:
    """Publish the batches that the node sends, until it closes the connection. Raises EOFError or OSError then."""
    target = msgspec.msgpack.decode(node.receive(), type=ExportTarget)
    file = Path(target.kafka_config) if target.kafka_config else None
    producer = Producer(TopicAddress(target.brokers, target.topic), file)
    while True:
        batch = msgspec.msgpack.decode(await asyncio.to_thread(node.receive), type=ExportBatch)
        try:
            answer = BatchResult(await producer.publish(kafka_messages_of(batch)))
        except LedgerError as error:
            answer = BatchResult(fault=error.sentence())
        node.send(msgspec.msgpack.encode(answer))


def main() -> None:
    """Publish the records that the node which started this process sends, until that node closes the connection."""
    with contextlib.suppress(PermissionError):
        # A service may be forbidden all changes of priority, even to a lower one.
        os.nice(NICENESS)
    gc.freeze()
    gc.set_threshold(GC_OBJECTS)
    with contextlib.suppress(EOFError, OSError):
        asyncio.run(serve(Channel(socket.socket(fileno=os.dup(0)))))
    os._exit(0)


if __name__ == "__main__":
    main()
