"""Days until a disk is full, and until waiting calls leave the record window."""

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.disk_usage import DiskMonitor, DiskUsage, group_by_disk
from ledgerd.carrier.billing.accounts.metrics import InfoMetricFamily, _disk_metrics
from ledgerd.carrier.installation.service_status import ServiceStatus, WaitingStatus
from ledgerd.doctor.answers import AgentAnswers, Answers, HealthAnswer
from ledgerd.doctor.examine import examine
from ledgerd.doctor.findings import Level
from ledgerd.doctor.gather import _find_settlement
from ledgerd.doctor.service_findings import findings_of_routes

GIB = 1 << 30
DAYS = [(14, Level.OK), (13, Level.WARN), (3, Level.WARN), (2, Level.BAD)]


def agent(**more):
    return AgentAnswers("http://agent", HealthAnswer("ok", 1, 0, 0, 0, "1.1.0", 100 * GIB, **more))


class Settlement:
    def __init__(self, disk):
        self.disk = disk

    def collect(self):
        return [InfoMetricFamily("ledger_settle_build", "", {"version": "1.1.0"}), *_disk_metrics(self.disk)]


@pytest.mark.parametrize(("days", "level"), DAYS)
def test_days_of_disk_are_reported_for_agents_and_settlement(days, level):
    disk, registry = DiskUsage(days * 10 * GIB, GIB, 10 * GIB, 2 * HOUR_MS), CollectorRegistry()
    registry.register(Settlement(disk))
    settlement = _find_settlement("http://settle", generate_latest(registry))
    findings = examine(Answers([], agents=[agent(disks={"spool": disk})], settlements=[settlement]))
    assert [(each.about, each.level, each.what.partition(": ")[2]) for each in findings if each.check == "disk"] == [
        (about, level, f"full in {days} days") for about in ("agent http://agent", "settlement http://settle")
    ]


def test_a_vault_counts_once_inside_or_outside_the_spool(tmp_path):
    spool, inside, outside = directories = tmp_path / "spool", tmp_path / "spool" / "vault", tmp_path / "vault"
    for size, directory in zip((1, 10, 100), directories, strict=True):
        directory.mkdir()
        (directory / "file").write_bytes(bytes(size))
    for vault, size in ((inside, 11), (outside, 111)):
        assert [DiskMonitor(*group).usage.store_bytes for group in group_by_disk([spool, vault])] == [size]


@pytest.mark.parametrize(("days", "level"), [*DAYS, (-1, Level.BAD)])
def test_waiting_calls_are_judged_by_the_time_left_in_the_window(days, level):
    left_ms = days * DAY_MS
    status = ServiceStatus(
        member="alpha",
        version="1.1.0",
        chains=[],
        calls={},
        waiting={"beta": WaitingStatus(1, HOUR_MS, "no agreement", left_ms)},
        without_trunks=[],
        problems=[],
        unassigned_left_ms=left_ms,
    )
    findings = [*examine(Answers([], agents=[agent(window_left_ms=left_ms)])), *findings_of_routes(status)]
    text = f"will be too old to record in {days} d" if days > 0 else "became too old to record 1 d ago"
    assert {each.about: each.level for each in findings if each.what.endswith(text)} == (
        {"agent http://agent": level, "beta": Level.WARN}
        if level is Level.OK
        else {"agent http://agent": level, "beta": level, "calls": Level.WARN}
    )
