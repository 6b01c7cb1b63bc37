"""A closing sees every message that the topic had when it began."""

from ledgerd.agent.sources.kafka_topic import parse_topic_settings
from ledgerd.agent.sources.source_states import read_state
from ledgerd.base.kafka.partition_states import PartitionState
from ledgerd.carrier.mediation.workers.hub import WorkerHub
from ledgerd.carrier.mediation.workers.messages import OffsetReport
from tests.kits.carrier_kit import make_carrier
from tests.ledgerd.carrier.mediation.router.test_router import Installation


async def test_a_closing_does_not_reuse_the_check_of_one_that_is_still_running(tmp_path, monkeypatch):
    ends = iter([0, 5])

    async def read_partition_states(*_):
        return {0: PartitionState(0, end := next(ends), end)}

    monkeypatch.setattr("ledgerd.carrier.mediation.workers.shared_topic.read_partition_states", read_partition_states)
    settings = parse_topic_settings("cdrs", {"source": "kamailio", "topic": "kafka://127.0.0.1/cdrs"})
    async with Installation(tmp_path) as alpha:
        hub = WorkerHub(make_carrier(tmp_path, "service"), alpha.router, None, ())
        hub.share_topic(settings, alpha.router.adapters.by_name["kamailio"])
        async with hub.checking_once() as first, hub.checking_once() as second:
            checks = first, second, await hub.check_topics()
        assert [check.topics[0].partitions[0].unread for check in checks] == [0, 5, 5]


async def test_messages_that_a_worker_finds_deleted_are_a_gap_in_the_services_metrics(tmp_path):
    """Workers have no metrics of their own."""
    settings = parse_topic_settings("cdrs", {"source": "kamailio", "topic": "kafka://127.0.0.1/cdrs"})
    async with Installation(tmp_path) as alpha:
        hub = WorkerHub(make_carrier(tmp_path, "service"), alpha.router, None, ())
        topic = hub.share_topic(settings, alpha.router.adapters.by_name["kamailio"])
        await topic.offsets.report("one", OffsetReport("cdrs", {0: 10}))
        for _ in range(2):
            await topic.offsets.report("one", OffsetReport("cdrs", {0: 50}, starts={0: 50}))
        causes = [gap.cause for gap in read_state(topic).gaps]
        assert (topic.counters.failed, causes) == (1, ["40 messages expired unread"])
