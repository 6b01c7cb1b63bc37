"""Final records leave in the order of the chain, and go on where they were after any crash."""

import json
import random
import socket
import subprocess
import sys
from typing import Any

import pytest

from consensus.rows import BACKFILL, BackfillRow, read_final_point
from ledger.codec import encode
from ledger.errors import ArchiveUnavailable, LedgerError, StoreFull
from ledger.genesis import Genesis
from ledger.storage.store import MemoryStore, Store, WriteBatch
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.base.kafka.producer import ProducerMessage
from ledgerd.base.kafka.topic_address import TopicAddress
from ledgerd.node.service import kafka_export
from ledgerd.node.service.kafka_export import ROW, KafkaExport
from ledgerd.node.service.kafka_export_worker import BatchResult, ExportBatch, kafka_messages_of
from tests.ledgerd.audit.chains import Cluster, fill, make_genesis


class Topic:
    """What the brokers have."""

    def __init__(self) -> None:
        self.messages: list[ProducerMessage] = []
        self.failure: Exception | str = ""
        self.workers = 0

    def start(self) -> Topic:
        self.workers += 1
        return self

    def publish(self, part: ExportBatch) -> BatchResult:
        messages = list(kafka_messages_of(part))
        if self.failure:
            # Some of them got there.
            self.messages += messages[: len(messages) // 2]
            if isinstance(self.failure, Exception):
                raise self.failure
            return BatchResult(fault=self.failure)
        self.messages += messages
        return BatchResult(len(messages))

    def close(self) -> None:
        self.workers -= 1


@pytest.fixture(scope="module")
def chain() -> tuple[Genesis, Store]:
    genesis = make_genesis()
    cluster = Cluster(genesis, [MemoryStore() for _ in range(4)])
    fill(cluster)
    return genesis, cluster.peers[0].store


def started(chain: tuple[Genesis, Store], topic: Topic, member: str | None = None, **options: Any) -> KafkaExport:
    genesis, store = chain
    point = read_final_point(store)
    assert point is not None

    async def keep(row: bytes) -> None:
        if isinstance(topic.failure, StoreFull):
            raise topic.failure
        store.write(WriteBatch([(ROW, row)], []))

    return KafkaExport(
        store,
        genesis,
        options.pop("address", TopicAddress(("b:9092",), "final")),
        member_id=(lambda: member) if member is not None else None,
        final_height=lambda: point.height,
        write_row=keep,
        start=topic.start,
        **options,
    )


@pytest.fixture(autouse=True)
def anew(chain: tuple[Genesis, Store], monkeypatch: pytest.MonkeyPatch) -> None:
    chain[1].write(WriteBatch([(ROW, None)], []))
    monkeypatch.setattr(kafka_export, "BATCH_BLOCKS", 3)


async def all_of(one: KafkaExport) -> None:
    while await one.publish_next_blocks():
        pass


async def test_every_record_that_counts_leaves_once_with_its_receipt(chain: tuple[Genesis, Store]) -> None:
    topic = Topic()
    one = started(chain, topic)
    await all_of(one)
    assert len({message.key for message in topic.messages}) == len(topic.messages) == one.status().records > 50
    verdicts = [verify_receipt(message.value, chain[0]) for message in topic.messages[::25]]
    places = [
        (verdict.height, json.loads(message.value)["tx_index"])
        for verdict, message in zip(verdicts, topic.messages[::25], strict=True)
    ]
    assert places == sorted(places)
    assert not any(verdict.void for verdict in verdicts)
    assert b"revealed" not in topic.messages[0].value


async def test_export_waits_for_a_backfill_and_skips_no_block(chain: tuple[Genesis, Store]) -> None:
    expected, topic = Topic(), Topic()
    await all_of(started(chain, expected))
    chain[1].write(WriteBatch([(ROW, None), (BACKFILL, encode(BackfillRow(first_height=8, goal_height=1)))]))
    one = started(chain, topic)
    try:
        with pytest.raises(ArchiveUnavailable, match="still fetching block 1;"):
            await one.publish_next_blocks()
    finally:
        chain[1].write(WriteBatch([(BACKFILL, None)]))
    await all_of(one)
    assert topic.messages == expected.messages


async def test_member_exports_its_own_records(chain: tuple[Genesis, Store]) -> None:
    topic = Topic()
    await all_of(started(chain, topic, "alfa"))
    assert {json.loads(message.value)["envelope"]["member_id"] for message in topic.messages} == {"alfa"}


async def test_nothing_is_exported_while_the_member_is_unknown(chain: tuple[Genesis, Store]) -> None:
    """A node whose member the chain does not know yet waits."""
    topic = Topic()
    one = started(chain, topic)
    one._member_id = lambda: None
    assert not await one.publish_next_blocks()
    assert topic.messages == []


@pytest.mark.parametrize("seed", range(5))
async def test_nothing_is_left_out_after_any_crash(chain: tuple[Genesis, Store], seed: int) -> None:
    whole, topic, chance = Topic(), Topic(), random.Random(seed)
    await all_of(started(chain, whole, address=TopicAddress(("b:9092",), "whole")))
    one = started(chain, topic)
    failures = ["the brokers returned an error", EOFError(), StoreFull("the disk is full"), "", ""]
    for _ in range(30):
        topic.failure = chance.choice(failures)
        try:
            await one.publish_next_blocks()
        except LedgerError, EOFError:
            if chance.random() < 0.5:
                one = started(chain, topic)
    topic.failure = ""
    await all_of(one)
    # Without what came again, it is the same in the same order.
    assert list(dict.fromkeys(message.key for message in topic.messages)) == [one.key for one in whole.messages]


async def test_export_that_starts_at_the_end_saves_its_position_at_once(chain: tuple[Genesis, Store]) -> None:
    topic = Topic()
    one = started(chain, topic, begins_at_end=True)
    final = one._final_height
    one._final_height = lambda: final() - 2
    assert await one._load_position() == final() - 2
    # What became final while the node was away is not left out.
    assert started(chain, topic, begins_at_end=True)._last_height_to_skip() == final() - 2


async def test_export_continues_with_new_brokers_and_restarts_with_a_new_topic(chain: tuple[Genesis, Store]) -> None:
    topic = Topic()
    await all_of(started(chain, topic))
    count = len(topic.messages)
    await all_of(started(chain, topic, address=TopicAddress(("a:9092", "b:9092"), "final")))
    assert len(topic.messages) == count
    await all_of(started(chain, topic, address=TopicAddress(("b:9092",), "other")))
    assert len(topic.messages) == 2 * count


def test_worker_runs_even_if_it_cannot_lower_its_priority() -> None:
    """systemd's ``SystemCallFilter=~@resources`` forbids it. The process ends in silence when the node has gone."""
    program = """
import os
from ledgerd.node.service import kafka_export_worker

def forbidden(by):
    raise PermissionError(1, "Operation not permitted")

os.nice = forbidden
kafka_export_worker.main()
"""
    node, theirs = socket.socketpair()
    node.close()
    with theirs:
        done = subprocess.run(
            [sys.executable, "-c", program], stdin=theirs, capture_output=True, check=False, timeout=200
        )
    assert (done.returncode, done.stderr) == (0, b"")
