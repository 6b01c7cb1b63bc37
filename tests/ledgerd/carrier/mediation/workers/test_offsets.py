"""A topic that was replaced is read again and reported, and one that only grows and expires is not."""

import dataclasses
import errno
from dataclasses import replace
from functools import partial
from random import Random
from unittest.mock import Mock

import pytest

from ledger.errors import StoreError
from ledgerd.agent.sources import kafka_topic
from ledgerd.agent.sources.kafka_topic import KafkaTopicReader, TopicSettings
from ledgerd.base.kafka.partition_states import PartitionState
from ledgerd.carrier.installation.reconciliation import TopicProgress
from ledgerd.carrier.mediation.workers.former_watches import follow_rename, read_former_gaps
from ledgerd.carrier.mediation.workers.messages import OffsetReport
from ledgerd.carrier.mediation.workers.offsets import ReportedOffsets, SpoolOffsets
from tests.ledgerd.agent.sources.test_kafka_topic import ADDRESS, KAMAILIO, Disk, cdr, read_all
from tests.ledgerd.base.kafka.stand_in import Cluster

SETTINGS = TopicSettings("cdrs", "kamailio", ADDRESS, "group")


async def look(offsets, cluster, time_ms=50, partitions=None):
    state = {}
    for partition, log in list(cluster.logs.items())[:partitions]:
        start, end = (log[0].offset, log[-1].offset + 1) if log else (0, 0)
        oldest = (start, log[0].time_ms) if log else None
        newer = next((message.offset for message in log if message.time_ms >= time_ms), end)
        state[partition.partition] = PartitionState(start, end, end, oldest, (newer, time_ms))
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
    assert not offsets.gaps.was_replaced

    next(iter(cluster.logs.values())).clear()
    cluster.put(0, *map(cdr, range(10, 10 + count)), time_ms=2)
    await read_all(reader)
    await look(offsets, cluster)
    await read_all(reader)
    await cluster.rebalance()
    await read_all(reader)
    assert set(disk.kept) == set(map(cdr, range(10 + count)))
    restarted = SpoolOffsets(tmp_path, SETTINGS)
    assert (restarted.gaps.was_replaced, restarted.stored, restarted.gaps.count_expired()) == (True, {0: count}, 0)


@pytest.mark.parametrize("expired", [1, 5, 9, 11, 20])
async def test_a_recreated_topic_is_noticed_although_its_first_messages_have_expired(tmp_path, expired):
    cluster, disk, offsets = Cluster(1), Disk(), SpoolOffsets(tmp_path, SETTINGS)
    cluster.put(0, *map(cdr, range(10)), time_ms=1)
    reader = await start_reader(offsets, cluster, disk)
    await read_all(reader)
    await look(offsets, cluster, time_ms=2)
    await look(offsets, cluster, time_ms=4)
    (log,) = cluster.logs.values()
    log.clear()
    cluster.put(0, *map(cdr, range(10, 40)), time_ms=3)
    del log[:expired]
    await read_all(reader)
    await look(offsets, cluster, time_ms=5)
    await read_all(reader)
    await cluster.rebalance()
    await read_all(reader)
    assert set(disk.kept) == set(map(cdr, [*range(10), *range(10 + expired, 40)]))
    assert offsets.gaps.was_replaced if expired < 10 else offsets.gaps.count_expired() == expired - 10


@pytest.mark.parametrize("is_known", [True, False])
@pytest.mark.parametrize("is_reader_first", [True, False])
async def test_a_partitions_expired_messages_count_once_whoever_sees_it_first(tmp_path, is_known, is_reader_first):
    cluster, disk, offsets = Cluster(2), Disk(), SpoolOffsets(tmp_path, SETTINGS)
    await look(offsets, cluster, partitions=2 if is_known else 1)
    cluster.put(1, *map(cdr, range(11)))
    del list(cluster.logs.values())[1][:9]
    if not is_reader_first:
        await look(offsets, cluster)
    await read_all(await start_reader(offsets, cluster, disk))
    await look(offsets, cluster)
    assert (len(disk.kept), offsets.gaps.count_expired()) == (2, 9)


async def test_what_a_topic_lacks_when_it_is_first_read_is_no_gap(tmp_path):
    cluster, disk, offsets = Cluster(2), Disk(), SpoolOffsets(tmp_path, SETTINGS)
    for number, log in enumerate(cluster.logs.values()):
        cluster.put(number, *map(cdr, range(5 * number, 5 * number + 5)))
        del log[:3]
    await read_all(await start_reader(offsets, cluster, disk))
    await look(offsets, cluster)
    assert (len(disk.kept), offsets.gaps.count_expired()) == (4, 0)


async def test_offsets_and_gaps_outlast_a_new_name_and_group_and_the_removal_of_the_watch(tmp_path):
    cluster, offsets, directory = Cluster(1), SpoolOffsets(tmp_path, SETTINGS), tmp_path / "watch"
    cluster.put(0, *map(cdr, range(20)))
    await look(offsets, cluster)
    (log,) = cluster.logs.values()
    del log[:3]
    await read_all(reader := await start_reader(offsets, cluster, Disk()))
    await reader.close()
    cluster.put(0, *map(cdr, range(20, 30)))
    del log[:-6]

    renamed = replace(SETTINGS, name="kamailio", group="other")
    follow_rename(directory, renamed, ["cdrs", "kamailio"])
    assert SpoolOffsets(tmp_path, renamed).stored == {}
    follow_rename(directory, renamed, ["kamailio"])
    offsets = SpoolOffsets(tmp_path, renamed)
    await read_all(await start_reader(offsets, cluster, Disk()))
    assert (offsets.gaps.count_expired(), read_former_gaps(directory, ["kamailio"])) == (3 + 4, [])
    assert read_former_gaps(directory, []) == [TopicProgress(ADDRESS.topic, [], 3 + 4, "")]


@pytest.mark.parametrize("seed", range(6))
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
        if seed % 2 or draw.random() < 0.5:
            await look(offsets, cluster)
        if step > 3 and step % 2:
            reader = reader or await start_reader(offsets, cluster, disk)
            await read_all(reader)
    assert not offsets.gaps.was_replaced
    assert 0 < offsets.gaps.count_expired() == sent - len(disk.kept)


@pytest.mark.parametrize("deleted", [0, 4])
async def test_skipped_messages_stay_skipped_if_the_first_reader_loses_its_partition(tmp_path, deleted):
    """The group's offset was set to the end, and the reader gets no further than asking where to continue."""
    cluster, offsets = Cluster(1), SpoolOffsets(tmp_path, SETTINGS)
    cluster.put(0, *map(cdr, range(10)))
    ((partition, log),) = cluster.logs.items()
    del log[:deleted]
    await look(offsets, cluster)
    for name in ("one", "two"):
        reader = ReportedOffsets(SETTINGS.name, partial(offsets.report, name))
        assert await reader.resume_at(cluster.open(), partition, 10) == 10
    assert (offsets.stored, offsets.gaps.count_expired()) == ({0: 10}, 0)


async def test_another_service_is_remembered_until_a_new_group_makes_the_topic_unread(tmp_path):
    offsets = SpoolOffsets(tmp_path, SETTINGS)
    await offsets.compare(offsets.known, {0: PartitionState(3, 9, 9)})
    await offsets.report("alpha", OffsetReport(SETTINGS.name, {0: 9}))
    new_group = dataclasses.replace(SETTINGS, group="new")
    assert SpoolOffsets(tmp_path, new_group).stored == {0: 9}
    await offsets.note_other_chains({"ab"})
    await offsets.note_other_chains(set())
    restarted, moved = SpoolOffsets(tmp_path, SETTINGS), SpoolOffsets(tmp_path, new_group)
    assert (restarted.other_chains, restarted.stored) == (["ab"], {0: 9})
    assert (moved.other_chains, moved.stored) == ([], {0: 3})


async def test_another_service_is_remembered_although_the_disk_fails_until_it_has_left(tmp_path, monkeypatch):
    offsets = SpoolOffsets(tmp_path, SETTINGS)
    with monkeypatch.context() as full_disk:
        full_disk.setattr("os.fsync", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
        with pytest.raises(StoreError):
            await offsets.note_other_chains({"ab"})
    assert (offsets.other_chains, SpoolOffsets(tmp_path, SETTINGS).other_chains) == (["ab"], [])
    await offsets.note_other_chains(set())
    assert SpoolOffsets(tmp_path, SETTINGS).other_chains == ["ab"]
