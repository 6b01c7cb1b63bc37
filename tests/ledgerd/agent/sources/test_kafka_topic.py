"""An agent commits only the offsets that it has stored, and no message blocks a partition."""

import asyncio
import contextlib
import json
import random
import shutil
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from aiokafka.errors import GroupAuthorizationFailedError, KafkaConnectionError

from ledger.errors import ConfigError, LedgerError, StoreError, StoreFull
from ledgerd.agent.sources import kafka_topic
from ledgerd.agent.sources.kafka_offsets import SavedOffsets
from ledgerd.agent.sources.kafka_topic import KafkaTopicReader, TopicSettings, parse_topic_settings
from ledgerd.agent.sources.source_states import read_state
from ledgerd.agent.sources.watches import Watches
from ledgerd.base.kafka import clients
from ledgerd.base.kafka.clients import KafkaRequestFailed
from ledgerd.base.kafka.topic_address import TopicAddress
from ledgerd.base.runtime.spool_gap import open_gap
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.registry import Adapters
from tests.ledgerd.base.kafka.stand_in import TOPIC, Cluster

ADDRESS = TopicAddress(("b1:9092",), TOPIC)
KAMAILIO = Adapters().by_name["kamailio"]


def cdr(name: object) -> bytes:
    times = {"start_time": "1795231128.1", "end_time": "1795231130.2"}
    return json.dumps({"call_id": str(name), "from_tag": "1", "sip_code": "200", **times}).encode()


class Disk:
    """Takes in documents, as ``Spooler.keep`` does."""

    def __init__(self) -> None:
        self.positions = Path(tempfile.mkdtemp()) / "watch"
        self.kept: list[bytes] = []
        self.dead: list[str] = []
        self.failure: LedgerError | None = None

    async def keep(
        self, adapter: Adapter, found: Sequence[FoundDocument], /, *, are_good: bool = False
    ) -> list[LedgerError | None]:
        await asyncio.sleep(0)
        if self.failure is not None:
            raise self.failure
        self.kept += [one.document for one in found if one.fault is None]
        self.dead += [one.fault.sentence() for one in found if one.fault is not None]
        return [one.fault for one in found]


def agent(cluster: Cluster, disk: Disk, number: int = 0) -> KafkaTopicReader:
    settings = TopicSettings(f"t{number or ''}", "kamailio", ADDRESS)
    return KafkaTopicReader(
        settings,
        KAMAILIO,
        disk.keep,
        open_consumer=cluster.open,
        group="agents",
        offsets=SavedOffsets(disk.positions, settings.name, settings.address.topic, "agents"),
    )


async def joined(cluster: Cluster, disk: Disk) -> KafkaTopicReader:
    topic = agent(cluster, disk)
    await topic.poll()
    await cluster.rebalance()
    return topic


async def read_all(topic: KafkaTopicReader, *, looks: int = 8) -> None:
    for _ in range(looks):
        await topic.poll()


@pytest.fixture(autouse=True)
def at_once(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Commit after each look, and keep all disks in the test's directory."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(kafka_topic, "COMMIT_S", 0.0)
    monkeypatch.setattr(kafka_topic, "SEPARATE_READING_MS", 0)


async def test_messages_are_committed_when_they_are_on_disk() -> None:
    cluster, disk = Cluster(), Disk()
    cluster.put(0, cdr("a"), None, cdr("b"))
    cluster.put(1, cdr("c"))
    topic = await joined(cluster, disk)
    disk.failure = StoreFull("the disk is nearly full")
    for _ in range(5):
        with pytest.raises(StoreFull):
            await read_all(topic)
    assert {one.partition: offset for one, offset in cluster.committed.items()} in ({}, {0: 0}, {0: 0, 1: 0})
    disk.failure = None
    await read_all(topic)
    assert sorted(disk.kept) == [cdr("a"), cdr("b"), cdr("c")]
    assert {one.partition: offset for one, offset in cluster.committed.items()} == {0: 3, 1: 1}
    assert (topic.counters.documents, topic.counters.waiting, topic.counters.partitions) == (3, 0, 2)


async def test_unreadable_message_becomes_a_dead_letter_and_the_partition_continues() -> None:
    cluster, disk = Cluster(1), Disk()
    cluster.put(0, cdr("a"), b"nonsense", cdr("b"))
    await read_all(await joined(cluster, disk))
    assert disk.kept == [cdr("a"), cdr("b")]
    (letter,) = disk.dead
    assert letter.startswith("cdrs, partition 0, offset 1: ")
    assert list(cluster.committed.values()) == [3]


async def test_rebalance_hands_over_partitions_without_loss_or_duplicates() -> None:
    """A second agent begins where the first one was, and gets nothing twice."""
    cluster, first, second = Cluster(2), Disk(), Disk()
    cluster.put(0, *map(cdr, range(10)))
    cluster.put(1, *map(cdr, range(10, 20)))
    one = await joined(cluster, first)
    await read_all(one)
    other = agent(cluster, second)
    await other.poll()
    await cluster.rebalance()
    cluster.put(0, cdr(20))
    cluster.put(1, cdr(21))
    await asyncio.gather(read_all(one), read_all(other))
    assert sorted(first.kept + second.kept) == sorted(map(cdr, range(22)))
    assert (one.counters.partitions, other.counters.partitions) == (1, 1)
    await one.close()
    assert len(cluster.members) == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
async def test_no_message_is_lost_under_random_crashes_and_failures(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Agents come, crash, find their disk full and share anew, in any order, while messages come in."""
    if seed % 2:
        # They leave the group at once when their disk is full.
        monkeypatch.setattr(kafka_topic, "REFUSED_S", 0.0)
        monkeypatch.setattr(kafka_topic, "REJOIN_DELAY_S", 0.0)
    chance, cluster, disk = random.Random(seed), Cluster(3), Disk()
    agents = [agent(cluster, disk)]
    sent = 0
    for _ in range(120):
        disk.failure = StoreFull("full") if chance.random() < 0.1 else None
        cluster.failure = KafkaConnectionError() if chance.random() < 0.1 else None
        event = chance.choice(["put", "put", "look", "look", "look", "look", "crash", "rebalance"])
        if event == "put":
            cluster.put(chance.randrange(3), *map(cdr, range(sent, sent + 3)))
            sent += 3
        elif event == "crash":
            # Nothing is said to the group; it notices.
            gone = chance.randrange(len(agents))
            cluster.members = [one for one in cluster.members if one is not agents[gone]._consumer]
            agents[gone] = agent(cluster, disk, gone)
            agents += [agent(cluster, disk, len(agents))] if len(agents) < 3 else []
        elif event == "rebalance" and cluster.members and cluster.failure is None:
            await cluster.rebalance()
        else:
            looks = [one.poll() for one in agents]
            await asyncio.gather(*looks, return_exceptions=True)
    disk.failure = cluster.failure = None
    for _ in range(3):
        for one in agents:
            await one.poll()
        await cluster.rebalance()
        await asyncio.gather(*(read_all(one) for one in agents))
    assert set(disk.kept) == set(map(cdr, range(sent)))


async def test_agent_with_a_full_disk_leaves_the_group_and_rejoins_later(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a minute, others get its partitions. It comes back when it has room, and seldom if that does not last."""
    now_s = 1_000_000.0
    monkeypatch.setattr(kafka_topic, "time", SimpleNamespace(monotonic=lambda: now_s, time_ns=time.time_ns))
    cluster, full, other = Cluster(2), Disk(), Disk()
    cluster.put(0, cdr("a"))
    cluster.put(1, cdr("b"))
    has_room = True
    settings = TopicSettings("t", "kamailio", ADDRESS)
    one = KafkaTopicReader(
        settings,
        KAMAILIO,
        full.keep,
        open_consumer=cluster.open,
        group="agents",
        offsets=SavedOffsets(full.positions, settings.name, settings.address.topic, "agents"),
        has_room=lambda: has_room,
    )
    await one.poll()
    await cluster.rebalance()
    full.failure = StoreFull("the disk is nearly full")
    left_s, minutes_away = 0.0, []
    for _ in range(3600 // 5):
        with contextlib.suppress(StoreError):
            await one.poll()
        if cluster.members and left_s:
            minutes_away.append(round((now_s - left_s) / 60))
            left_s = 0.0
            await cluster.rebalance()
        elif not cluster.members and not left_s:
            left_s = now_s
            assert now_s >= 1_000_060, "a short trouble costs no rebalance"
        now_s += 5
    assert minutes_away == [1, 2, 4, 8, 16, 16]
    second = await joined(cluster, other)
    await read_all(second)
    assert sorted(other.kept) == [cdr("a"), cdr("b")]
    has_room, now_s = False, now_s + 3600
    with pytest.raises(StoreError, match="not participating in its consumer group"):
        await one.poll()
    has_room, full.failure = True, None
    await one.poll()
    await cluster.rebalance()
    cluster.put(0, cdr("c"))
    cluster.put(1, cdr("d"))
    await asyncio.gather(read_all(one), read_all(second))
    assert (len(full.kept), len(other.kept)) == (1, 3)


async def test_unanswered_commit_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """The library would try for ever. The agent says so, and goes on when the brokers are back."""
    monkeypatch.setattr(clients, "CALL_TIMEOUT_S", 0.01)
    cluster, disk = Cluster(1), Disk()
    topic = await joined(cluster, disk)
    cluster.put(0, cdr("a"))
    cluster.is_hanging = True
    with pytest.raises(KafkaRequestFailed, match="cannot connect to any broker"):
        await read_all(topic)
    cluster.is_hanging = False
    cluster.put(0, cdr("b"))
    await topic.poll()
    await cluster.rebalance()
    await read_all(topic)
    assert set(disk.kept) == {cdr("a"), cdr("b")}
    assert list(cluster.committed.values()) == [2]


async def test_transactional_messages_are_read_once_committed() -> None:
    """The end of a transaction has an offset of its own, and an open one is not to be read yet."""
    cluster, disk = Cluster(1), Disk()
    (partition,) = cluster.logs
    cluster.put(0, cdr("a"), cdr("b"))
    cluster.end_transaction(0)
    cluster.put(0, cdr("c"))
    cluster.open_from[partition] = 3
    topic = await joined(cluster, disk)
    await read_all(topic)
    assert (disk.kept, topic.counters.waiting) == ([cdr("a"), cdr("b")], 0)
    assert cluster.committed == {partition: 3}, "Kafka's own commands show no lag either"
    cluster.end_transaction(0)
    del cluster.open_from[partition]
    await read_all(topic)
    assert (disk.kept[2:], topic.counters.waiting, cluster.committed[partition]) == ([cdr("c")], 0, 5)


async def test_messages_that_the_topic_dropped_are_reported() -> None:
    cluster, disk = Cluster(1), Disk()
    cluster.put(0, *map(cdr, range(5)))
    (partition,) = cluster.logs
    cluster.committed[partition] = 1
    del cluster.logs[partition][:3]
    topic = await joined(cluster, disk)
    await read_all(topic)
    assert disk.kept == [cdr(3), cdr(4)]
    state = read_state(topic)
    assert (topic.counters.failed, state.state, state.cause) == (1, "gap", "2 messages expired unread")


async def test_damaged_messages_become_dead_letters_and_others_are_kept() -> None:
    cluster, disk = Cluster(2), Disk()
    cluster.put(0, *map(cdr, range(5)))
    cluster.put(1, cdr("a"), cdr("b"))
    cluster.put(1, cdr("x"), cdr("y"), is_damaged=True)
    cluster.put(1, cdr("c"))
    topic = await joined(cluster, disk)
    with pytest.raises(KafkaRequestFailed):
        await read_all(topic)
    await topic.poll()
    await cluster.rebalance()
    await read_all(topic, looks=20)
    assert sorted(disk.kept) == sorted([*map(cdr, range(5)), cdr("a"), cdr("b"), cdr("c")])
    assert [letter.partition(": ")[0] for letter in disk.dead] == [
        "cdrs, partition 1, offset 2",
        "cdrs, partition 1, offset 3",
    ]


FAULTS = {
    "cannot connect to any broker": KafkaConnectionError(),
    "this user is not authorised to join the group agents": GroupAuthorizationFailedError("agents"),
}


@pytest.mark.parametrize("what", FAULTS)
async def test_cluster_refusal_is_reported_and_retried(what: str) -> None:
    cluster, disk = Cluster(1), Disk()
    cluster.put(0, cdr("a"))
    topic = await joined(cluster, disk)
    cluster.failure = FAULTS[what]
    with pytest.raises(KafkaRequestFailed) as error:
        await topic.poll()
    assert (error.value.what, error.value.where) == (what, "kafka://b1:9092/cdrs")
    cluster.failure = None
    await topic.poll()
    await cluster.rebalance()
    await read_all(topic)
    assert disk.kept == [cdr("a")]


async def test_missing_topic_is_reported_and_not_created() -> None:
    cluster = Cluster(topics={"others"})
    with pytest.raises(KafkaRequestFailed, match="the topic does not exist"):
        await agent(cluster, Disk()).poll()
    assert cluster.members == []


async def test_brokers_that_fall_silent_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(1)
    topic = await joined(cluster, Disk())
    await read_all(topic)
    cluster.is_silent = True
    monkeypatch.setattr(kafka_topic, "SILENT_MS", -1)
    with pytest.raises(KafkaRequestFailed, match="cannot connect to any broker"):
        await topic.poll()
    assert len(cluster.members) == 1, "it still belongs to the group"


async def test_broker_failure_is_recorded_and_other_watches_continue() -> None:
    cluster, disk = Cluster(1), Disk()
    broken = agent(Cluster(failure=KafkaConnectionError()), Disk())
    cluster.put(0, cdr("a"))
    watches = Watches([broken, agent(cluster, disk)])
    watches.start()
    while not (disk.kept and broken.counters.is_failing):
        await asyncio.sleep(0)
        if cluster.members and not cluster.members[0].positions:
            await cluster.rebalance()
    assert broken.counters.error.startswith("kafka://b1:9092/cdrs: cannot connect to any broker")
    await watches.stop()
    assert cluster.members == []


BAD = {
    "source": {"topic": "kafka://b/t"},
    "begin": {"topic": "kafka://b/t", "source": "kamailio", "begin": "end"},
    "topic": {"topic": "b/t", "source": "kamailio"},
    "columns": {"topic": "kafka://b/t", "source": "kamailio", "columns": ""},
}


@pytest.mark.parametrize("option", BAD)
def test_a_wrong_option_is_named(option: str) -> None:
    with pytest.raises(ConfigError) as error:
        parse_topic_settings("cdrs", BAD[option])
    assert error.value.where == f"watch.cdrs.{option}"


@pytest.mark.parametrize("offsets", ["saved", "missing", "damaged"])
async def test_restored_spool_rereads_what_the_group_has_committed_since(offsets: str) -> None:
    cluster, lost, restored = Cluster(2), Disk(), Disk()
    cluster.put(0, cdr("a"), cdr("b"))
    topic = await joined(cluster, lost)
    await read_all(topic)
    shutil.copytree(lost.positions, restored.positions)
    cluster.put(0, cdr("c"), time_ms=2 * 10**12)
    cluster.put(1, cdr("d"), time_ms=2 * 10**12)
    await read_all(topic)
    await topic.close()
    if offsets == "missing":
        shutil.rmtree(restored.positions)
        open_gap(restored.positions.parent, 2 * 10**12)
    elif offsets == "damaged":
        (restored.positions / "t.offsets.json").write_bytes(bytes(9))
    cluster.put(0, cdr("e"), time_ms=2 * 10**12)
    for _ in range(2):
        topic = await joined(cluster, restored)
        await read_all(topic)
        await topic.close()
        assert sorted(restored.kept) == [cdr(name) for name in ("abcde" if offsets == "damaged" else "cde")]


async def test_rebalance_during_a_poll_causes_no_further_one(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, disk = Cluster(2), Disk()
    topic = await joined(cluster, disk)
    cluster.put(0, cdr(0))
    cluster.put(1, cdr(1))
    await read_all(topic)
    (member,) = cluster.members
    position = member.position

    async def lose_the_others(partition: Any) -> int:
        member.positions = {partition: member.positions[partition]}
        return await position(partition)

    monkeypatch.setattr(member, "position", lose_the_others)
    await read_all(topic)
    assert (len(member.positions), cluster.members, topic.counters.error) == (1, [member], "")
