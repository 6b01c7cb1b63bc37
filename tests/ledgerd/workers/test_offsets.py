"""A topic that was replaced is read again and reported, and one that only grows and expires is not."""

from functools import partial
from random import Random

import pytest

from ledgerd.agent.intake import kafka_topic
from ledgerd.agent.intake.kafka_topic import KafkaTopicReader, TopicSettings
from ledgerd.kafka.partition_states import PartitionState
from ledgerd.workers.offsets import ReportedOffsets, SpoolOffsets
from tests.ledgerd.agent.intake.test_kafka_topic import ADDRESS, KAMAILIO, Disk, cdr, read_all
from tests.ledgerd.kafka.stand_in import Cluster

SETTINGS = TopicSettings("cdrs", "kamailio", ADDRESS, "group")


async def look(offsets, cluster):
    state = {}
    for partition, log in cluster.logs.items():
        start, end = (log[0].offset, log[-1].offset + 1) if log else (0, 0)
        state[partition.partition] = PartitionState(start, end, end, (start, log[0].time_ms) if log else None)
    await offsets.compare(offsets.known, state)


async def start_reader(offsets, cluster, disk):
    reported = ReportedOffsets(SETTINGS.name, partial(offsets.report, "worker"))
    reader = KafkaTopicReader(
        SETTINGS, KAMAILIO, disk.keep, open_consumer=cluster.open, group="group", offsets=reported
    )
    await reader.poll()
    await cluster.rebalance()
    return reader


@pytest.fixture(autouse=True)
def at_once(monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr(kafka_topic, "COMMIT_S", 0.0)


@pytest.mark.parametrize("count", [3, 10, 30])
async def test_a_running_reader_gets_all_messages_of_a_recreated_topic(tmp_path, count):
    cluster, disk, offsets = Cluster(1), Disk(), SpoolOffsets(tmp_path, SETTINGS)
    cluster.put(0, *map(cdr, range(10)), time_ms=1)
    reader = await start_reader(offsets, cluster, disk)
    await read_all(reader)
    await look(offsets, cluster)
    assert not offsets.was_replaced

    next(iter(cluster.logs.values())).clear()
    cluster.put(0, *map(cdr, range(10, 10 + count)), time_ms=2)
    await read_all(reader)
    await look(offsets, cluster)
    await read_all(reader)
    await cluster.rebalance()
    await read_all(reader)
    assert set(disk.kept) == set(map(cdr, range(10 + count)))
    restarted = SpoolOffsets(tmp_path, SETTINGS)
    assert (restarted.was_replaced, restarted.stored, restarted.count_expired()) == (True, {0: count}, 0)


@pytest.mark.parametrize("seed", range(3))
async def test_only_the_messages_that_no_reader_got_count_as_expired(tmp_path, seed):
    draw, cluster, disk, offsets = Random(seed), Cluster(3), Disk(), SpoolOffsets(tmp_path, SETTINGS)
    await look(offsets, cluster)
    sent, reader = 0, None
    for step in range(12):
        for number, log in enumerate(cluster.logs.values()):
            count = draw.randrange(1, 5)
            cluster.put(number, *map(cdr, range(sent, sent + count)), time_ms=draw.randrange(100))
            sent += count
            del log[: draw.randrange(len(log))]
        await look(offsets, cluster)
        if step > 3 and step % 2:
            reader = reader or await start_reader(offsets, cluster, disk)
            await read_all(reader)
    assert not offsets.was_replaced
    assert 0 < offsets.count_expired() == sent - len(disk.kept)
