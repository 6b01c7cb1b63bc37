"""A closed port is a gap, unless its hours are always quiet, recur as confirmed, or their backlog has arrived."""

import json

import pytest

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.agent.sources.downtime import DowntimeMonitor, RecurringDowntime
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter

MIDNIGHT_MS = 20_800 * DAY_MS


class Port:
    """Receives an answered call in each hour from 08:00 to 18:00."""

    def __init__(self, directory, days, *, has_backlog=False):
        self.directory = directory
        self.has_backlog = has_backlog
        self.now_ms = MIDNIGHT_MS
        self.restart(0)
        self.run(24 * days)

    def restart(self, down_ms):
        if down_ms:
            self.monitor.note_closed()
        self.now_ms += down_ms
        self.monitor = DowntimeMonitor(self.directory, "port", has_backlog=self.has_backlog, clock=lambda: self.now_ms)
        self.monitor.note_open()
        return self.monitor.gaps.read_lost()

    def run(self, hours):
        for _ in range(12 * hours):
            self.now_ms += 5 * MINUTE_MS
            self.monitor.note_open()
            if 8 <= self.now_ms % DAY_MS // HOUR_MS < 18:
                self.receive(self.now_ms)

    def receive(self, end_ms):
        cdr = {
            "call_id": "a",
            "from_tag": "a",
            "sip_code": "200",
            "start_time": f"{end_ms // 1000}",
            "end_time": f"{end_ms // 1000}",
        }
        self.monitor.note_stored(KamailioAdapter(), [FoundDocument(json.dumps(cdr).encode())])


@pytest.fixture(autouse=True)
def rare_saves(monkeypatch):
    monkeypatch.setattr("ledgerd.agent.sources.downtime.SAVE_INTERVAL_MS", DAY_MS)


@pytest.mark.parametrize(
    ("days", "from_hour", "minutes", "is_gap"),
    [(1, 12, 5, False), (1, 12, 6, True), (1, 1, 60, True), (8, 1, 300, False), (8, 1, 480, True), (8, 12, 6, True)],
)
def test_downtime_is_a_gap_unless_it_is_short_or_earlier_weeks_were_quiet(tmp_path, days, from_hour, minutes, is_gap):
    port = Port(tmp_path, days)
    port.run(from_hour)
    span = port.now_ms, port.now_ms + minutes * MINUTE_MS
    assert [(gap.from_ms, gap.until_ms) for gap in port.restart(minutes * MINUTE_MS)] == [span] * is_gap


@pytest.mark.parametrize(("later_h", "down_h", "is_gap"), [(23, 1, False), (23, 2, True), (25, 1, True)])
def test_one_confirmation_covers_a_recurring_window(tmp_path, later_h, down_h, is_gap):
    port = Port(tmp_path, 0)
    (gap,) = port.restart(HOUR_MS)
    RecurringDowntime(tmp_path, "port").add(gap)
    port.monitor.gaps.remove([gap])
    port.run(later_h)
    assert len(port.restart(down_h * HOUR_MS)) == is_gap


@pytest.mark.parametrize(
    ("has_backlog", "age_minutes", "is_gap"), [(True, 175, False), (True, 1, True), (False, 175, True)]
)
def test_a_backlog_from_the_start_of_the_downtime_closes_the_gap(tmp_path, has_backlog, age_minutes, is_gap):
    port = Port(tmp_path, 0, has_backlog=has_backlog)
    port.run(10)
    assert port.restart(3 * HOUR_MS)
    port.receive(port.now_ms - age_minutes * MINUTE_MS)
    assert len(port.monitor.gaps.read_lost()) == is_gap
