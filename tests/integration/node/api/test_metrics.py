"""Metrics: each is documented, what is documented is there, and they are named as Prometheus' conventions have it."""

import asyncio
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from ledger.block import Vote
from ledger.rules.record_flags import FLAGS
from ledger.state.governance_payloads import FAULTS
from ledgerd.base.http.server_tls import CertificateMetrics
from ledgerd.base.runtime.disk_usage import DiskUsage
from ledgerd.base.runtime.keys.token_metrics import TokenMetrics
from ledgerd.node.api.levels.counting_job import CountingJob
from ledgerd.node.api.levels.metrics import LevelMetrics
from ledgerd.node.api.metrics import Metrics
from ledgerd.node.api.pairs.metrics import PairMetrics
from ledgerd.node.core.monitoring.node_status import KafkaExportStatus
from p2p.messages import TYPE_BYTES, Peers
from tests.integration.api_node import KEY, NOW_MS, STRANGER, ApiNode
from tests.kits.manual import read_metrics_page
from tests.kits.metric_kit import PROMTOOL, Family, check_with_promtool, families_of, faults_of

ROOT = Path(__file__).parents[4]
OF_NODES, _ = read_metrics_page().split("\n## ledger-agent\n")


@pytest.fixture(scope="module")
def scrape() -> str:
    """Return what a node tells that has done a little of everything."""
    return asyncio.run(run_and_scrape())


async def run_and_scrape() -> str:
    node = ApiNode()
    await node.tick(3)
    node.disk = SimpleNamespace(usage=DiskUsage(50 << 30, 1 << 30, 1 << 20, 3_600_000))
    node.kafka_export = lambda: KafkaExportStatus("kafka://b1:9092/final", 1, 12, "")
    node.driver.seen._peers[STRANGER.key_id] = SimpleNamespace(ahead_ms=-5)
    counters = node.counters
    counters.records_final, counters.rejected["bad-signature"] = 7, 2
    counters.count_request("/v1/records", 201, 0.06)
    counters.count_request("/v1/records", 422, 3.0)
    counters.finality_s.observe(1.5)
    counters.count_vote(Vote(1, bytes(32), 2, bytes(32), KEY.key_id, bytes(64)))
    node.traffic.count_received(Peers([]), 12)
    node.traffic.count_received(Peers([]), 8)
    metrics = Metrics(node)
    # The program adds these when it opens its ports.
    metrics.registry.register(LevelMetrics(node, CountingJob(node), node.clock))
    metrics.registry.register(PairMetrics(node, node.clock))
    metrics.registry.register(CertificateMetrics([]))
    metrics.registry.register(TokenMetrics())
    body, content_type = metrics.render()
    assert content_type.startswith("text/plain")
    return body.decode()


@pytest.fixture(scope="module")
def scraped(scrape: str) -> dict[str, Family]:
    return families_of(scrape)


def test_documented_metrics_match_the_exported_ones(scraped: dict[str, Family]) -> None:
    rows = re.findall(r"^\| `(\w+)` \| (gauge|counter|histogram) \|", OF_NODES, re.MULTILINE)
    assert sorted(rows) == sorted((family.name, family.kind) for family in scraped.values())


def test_every_label_is_named_beside_its_metric(scraped: dict[str, Family]) -> None:
    rows = dict(re.findall(r"^\| `(\w+)` \| \w+ \| (.+) \|$", OF_NODES, re.MULTILINE))
    ours = [family for family in scraped.values() if family.name.startswith("ledgerd_")]
    missing = [
        f"{family.name}: {label}" for family in ours for label in family.labels if f"`{label}`" not in rows[family.name]
    ]
    assert missing == []


def test_metrics_mentioned_in_the_manual_exist(scraped: dict[str, Family]) -> None:
    named = set(re.findall(r"\b(?:ledgerd|process|python)_\w+", OF_NODES))
    # The alerts also name metrics that only ledgerd serve has; test_monitoring.py checks these.
    assert {name for name in named if not name.startswith("ledgerd_service_")} <= set(scraped)


def test_metric_names_follow_the_conventions(scrape: str) -> None:
    assert faults_of(scrape) == []


@pytest.mark.skipif(PROMTOOL is None, reason="promtool is not installed: Debian package prometheus")
def test_promtool_reports_no_problems(scrape: str) -> None:
    assert check_with_promtool(scrape) == ""


@pytest.mark.parametrize(
    ("line", "fault"),
    [
        ("# HELP a_ms_total x\n# TYPE a_ms_total counter\na_ms_total 1\n", "an abbreviated unit"),
        ("# TYPE a_seconds gauge\na_seconds 1\n", "no help"),
        ("# HELP a_total x\n# TYPE a_total gauge\na_total 1\n", "only counters end so"),
        ("# HELP a_count x\n# TYPE a_count gauge\na_count 1\n", "only parts of histograms"),
        ('# HELP a x\n# TYPE a gauge\na{job="b"} 1\n', "a label that Prometheus gives"),
        ("# HELP a_gauge x\n# TYPE a_gauge gauge\na_gauge 1\n", "names its kind"),
        ('# HELP a x\n# TYPE a gauge\na{someLabel="b"} 1\n', "not in small letters"),
    ],
)
def test_convention_check_detects_violations(line: str, fault: str) -> None:
    (found,) = faults_of(line)
    assert fault in found


def test_metric_values_reflect_the_nodes_state(scraped: dict[str, Family]) -> None:
    assert scraped["ledgerd_slot"].samples == [({}, 13.0)]
    assert scraped["ledgerd_clock_skew_seconds"].samples == [({}, -0.005)]
    assert [labels["state"] for labels, value in scraped["ledgerd_signing"].samples if value] == ["clear"]
    assert [labels["state"] for labels, value in scraped["ledgerd_sync"].samples if value] == ["in-step"]
    rejected = {labels["reason"]: value for labels, value in scraped["ledgerd_rejected_total"].samples}
    # Prometheus' increase() misses the first lie of a kind that was not there before.
    assert (rejected.pop("bad-signature"), rejected["invalid-vote"], set(rejected.values())) == (2, 0, {0})
    final = [value for labels, value in scraped["ledgerd_records_total"].samples if labels == {"promise": "final"}]
    assert final == [7.0]
    assert scraped["ledgerd_final_age_seconds"].samples[0][1] <= (NOW_MS + 3_000 - (NOW_MS - 10_000)) / 1000
    assert scraped["ledgerd_store_bytes"].samples == [({}, float(1 << 30))]


def test_producers_have_separate_series(scraped: dict[str, Family]) -> None:
    assert scraped["ledgerd_votes_seen_total"].samples == [({"producer": "carrier-a"}, 2.0)]
    assert scraped["ledgerd_last_vote_height"].samples == [({"producer": "carrier-a"}, 2.0)]
    assert [labels for labels, _ in scraped["ledgerd_slots_missed_total"].samples] == [{"producer": "carrier-a"}]
    # The only voter is this node itself.
    assert scraped["ledgerd_peer_up"].samples == []


def test_requests_and_latency_are_reported_by_route(scrape: str, scraped: dict[str, Family]) -> None:
    assert scraped["ledgerd_ingest_requests_total"].samples == [
        ({"route": "/v1/records", "status": "201"}, 1.0),
        ({"route": "/v1/records", "status": "422"}, 1.0),
        *(({"route": "/v1/records", "status": status}, 0.0) for status in ("500", "503", "507")),
    ]
    # The refused one took three seconds and does not count.
    for line in (
        'ledgerd_ingest_seconds_bucket{le="0.05",route="/v1/records"} 0.0',
        'ledgerd_ingest_seconds_bucket{le="0.1",route="/v1/records"} 1.0',
        'ledgerd_ingest_seconds_bucket{le="+Inf",route="/v1/records"} 1.0',
        'ledgerd_ingest_seconds_count{route="/v1/records"} 1.0',
        'ledgerd_finality_seconds_bucket{le="1.0"} 0.0',
        'ledgerd_finality_seconds_bucket{le="2.0"} 1.0',
        "ledgerd_finality_seconds_sum 1.5",
    ):
        assert line in scrape.splitlines()


def test_label_values_come_from_fixed_sets(scraped: dict[str, Family]) -> None:
    def values(name: str, label: str) -> list[str]:
        return sorted({labels[label] for labels, _ in scraped[name].samples})

    assert values("ledgerd_peer_messages_total", "message") == sorted(kind.__name__ for kind in TYPE_BYTES)
    assert values("ledgerd_peer_messages_total", "direction") == ["in", "out"]
    assert values("ledgerd_flagged_records_total", "flag") == sorted(FLAGS)
    assert values("ledgerd_faults_proven_total", "fault") == sorted(FAULTS)
    peers_in = {"direction": "in", "message": "Peers"}
    assert [value for labels, value in scraped["ledgerd_peer_messages_total"].samples if labels == peers_in] == [2.0]
    assert [value for labels, value in scraped["ledgerd_peer_bytes_total"].samples if labels == peers_in] == [20.0]
