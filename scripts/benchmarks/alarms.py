"""Alarms from CDRs in a synthetic month: how many are false, and how soon planted incidents are reported."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from benchmarks.alarm_month import CUSTOMERS, DAYS, Incident, Month, Row, StoredCalls, at, exchange_factor
from benchmarks.report import Figure
from benchmarks.scale import scaled
from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.traffic.alarms.alarm_log import Alarm, update_alarms
from ledgerd.traffic.alarms.detectors import Detectors
from ledgerd.traffic.alarms.findings import Calls, Finding

SEED: Final = 101
MONTH_STEP_MS: Final = scaled(20 * MINUTE_MS, 12 * HOUR_MS)
INCIDENT_STEP_MS: Final = scaled(2 * MINUTE_MS, 24 * HOUR_MS)


class WaitingDetectors(Detectors):
    """Learns before a check. A service learns beside it and then checks again, which takes no simulated time."""

    def check(self, calls: Calls, *, is_complete: bool = True) -> tuple[list[Finding], frozenset[str]]:
        """Return the findings and the kinds that were checked."""
        self.review(calls)
        if (lesson := self.lesson) is not None:
            self.learn_baselines(calls, lesson)
            if lesson.has_patterns:
                self.learn_patterns(calls, lesson)
        return super().check(calls, is_complete=is_complete)


def run() -> list[Figure]:
    """Check an ordinary month from its first call on, and then the same month with incidents."""
    days = scaled(DAYS, 2)
    month = Month(SEED, days=days, customers=scaled(CUSTOMERS, 2))
    with table_of(month.rows) as table:
        false = list(sent_alarms(table, range(at(0, 0), at(days, 0), MONTH_STEP_MS)))
    note = "; ".join([f"{len(month.rows):,} attempts", *(alarm.finding.title for alarm in false)])
    month.plant_incidents()
    with table_of(month.rows) as table:
        delays = {incident.name: delay_ms(table, incident, INCIDENT_STEP_MS) for incident in month.incidents}
    found = {name: delay for name, delay in delays.items() if delay is not None}
    found_percent, missed = 100 * len(found) / len(delays), "; ".join(delays.keys() - found.keys())
    return [
        Figure("fraud_cdr_false_alarms", "false alarms in a month", len(false), "", target=3, at_most=True, note=note),
        Figure("fraud_cdr_found_percent", "incidents found in CDRs", found_percent, "%", target=100, note=missed),
        *(Figure("", f"{name}: reported after", delay / MINUTE_MS, "min") for name, delay in found.items()),
    ]


@contextmanager
def table_of(rows: list[Row]) -> Iterator[StoredCalls]:
    """Yield a table with some attempts. The detectors see only those that have ended."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory, closing(StoredCalls()) as table:
        table.add(rows, Path(directory))
        yield table


def sent_alarms(table: StoredCalls, times_ms: Iterable[int]) -> Iterator[Alarm]:
    """Check at each time, and yield the alarms that a service would send."""
    detectors, alarms = WaitingDetectors("44"), list[Alarm]()
    for now_ms in times_ms:
        alarms = update_alarms(alarms, *detectors.check(Calls(table, exchange_factor, now_ms)), now_ms)
        yield from (alarm for alarm in alarms if alarm.sent_ms == now_ms)


def delay_ms(table: StoredCalls, incident: Incident, step_ms: int) -> int | None:
    """Return the time from the start of an incident to its alarm; None if there is none while it lasts."""
    for alarm in sent_alarms(table, range(incident.from_ms, incident.until_ms + 1, step_ms)):
        if alarm.finding.kind in incident.kinds.split() and alarm.finding.partner == incident.partner:
            return alarm.sent_ms - incident.from_ms
    return None
