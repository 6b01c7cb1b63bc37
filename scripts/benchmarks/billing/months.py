"""The reference carrier over three past months, under a clock that is set to its calls."""

import json
import os
import resource
import struct
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta
from functools import cache, partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, NamedTuple
from unittest.mock import patch

from harness import wall_clock
from harness.reference_carrier.installation import read_balances
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import Partner, Shape
from harness.reference_carrier.traffic import Call

from benchmarks.billing.carrier_pair import until
from benchmarks.billing.partners import serving
from benchmarks.billing.wholesale_service import SHAPE, WholesaleService
from benchmarks.rigs.processes import Run, largest_rss_bytes, run_python
from benchmarks.scale import scaled
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.last_run import note_run
from ledgerd.remote import ApiFault

BATCH_CALLS: Final = 120_000
BATCH_MS: Final = scaled(7, 31) * DAY_MS
POLL_S: Final = scaled(1.0, 0.2)
QUIET_S: Final = scaled(3.0, 0.2)
QUIET_SHARE: Final = scaled(0.04, 1.0)
CLOSING_DELAY_MS: Final = 36 * HOUR_MS
"""By then, a month has ended in every time zone."""
CLOSING_PATH: Final = "/v1/books/closing"
JOB_PATH: Final = "/v1/books/closing-job"
JOB_POLL_S: Final = 0.5
"""As often as the page asks."""
TECH_PREFIX: Final = "99901"
_real_time_ns: Final = time.time_ns


def _first_of_month(months_ago: int) -> date:
    day = datetime.now(UTC).date().replace(day=1)
    for _ in range(months_ago):
        day = (day - timedelta(1)).replace(day=1)
    return day


MONTH_STARTS: Final = [_first_of_month(months_ago) for months_ago in (4, 3, 2, 1)]
"""Of the three months, and of the one that follows them."""
FIRST_WEEK: Final = replace(
    SHAPE, today=MONTH_STARTS[0] + timedelta(2), days=0, prefixes=scaled(5_000, 300), us_rows=scaled(5_000, 12)
)
"""A carrier whose rates never change."""


def midnight_ms(day: date) -> int:
    """Return when a day begins in UTC."""
    return (day - date(1970, 1, 1)).days * DAY_MS


FIRST_CALL_MS: Final = midnight_ms(MONTH_STARTS[0]) + 18 * HOUR_MS
"""The first day has begun in every time zone two hours earlier."""


class Cost(NamedTuple):
    """What a task took, until the service was quiet again."""

    cpu_s: float
    """Of the service, its processes and any command."""
    peak_mb: float
    """Of the service's largest process."""
    wall_s: float
    """Until its result was there."""


class _Clock:
    """The wall clock of this process, and of those that Python runs with ``arguments``."""

    def __init__(self) -> None:
        self._file = tempfile.NamedTemporaryFile(prefix="ledgerd-bench-clock-", buffering=0)  # noqa: SIM115 - until the process ends
        self._file.write(bytes(8))
        wall_clock.follow_clock(self._file.name)

    def set(self, time_ms: int) -> None:
        self._file.seek(0)
        self._file.write(struct.pack("q", time_ms * 1_000_000 - _real_time_ns()))

    def arguments(self, program: str) -> list[str]:
        script = Path(sys.executable).with_name(program)
        return [wall_clock.__file__, self._file.name, str(script)]


_shared_clock: Final = cache(_Clock)


class MonthsService(WholesaleService):
    """A service whose clock follows the calls that it is sent.

    Attributes:
        model: has all answered calls so far.
        time_ms: up to which it has its calls.
    """

    def __init__(self, folder: Path, partners: Sequence[Partner]) -> None:
        self._clock = _shared_clock()
        self._clock.set(FIRST_CALL_MS)
        super().__init__(folder, FIRST_WEEK, partners)
        self.partners = partners
        self.model = Model(self.calls)
        self.time_ms = FIRST_CALL_MS

    def _install(self, shape: Shape) -> None:
        super()._install(shape)
        # Under a clock that jumps, the monthly scrub would always be late, and take a tenth of a core to catch up.
        with self.carrier.settings_file.open("a") as settings:
            settings.write('\n[node]\nscrub_interval = "3650d"\n')

    @contextmanager
    def started(self) -> Iterator[None]:
        """Run the service."""
        # The service refuses to start with a clock that has jumped.
        note_run(self.carrier, now_ms())
        with serving(self.carrier, [sys.executable, "-P", *self._clock.arguments("ledgerd")]) as self.pid:
            until(self.has_started, POLL_S)
            yield

    def record(self, until_ms: int, count: int) -> None:
        """Send calls that are spread evenly up to a time."""
        from_ms = self.time_ms
        span_ms = until_ms - from_ms
        batches = max(-(-count // BATCH_CALLS), -(-span_ms // BATCH_MS))
        for batch in range(batches):
            numbers = range(count * batch // batches, count * (batch + 1) // batches)
            calls = [self.traffic.call_at(from_ms + span_ms * number // count) for number in numbers]
            self._send_later(calls, from_ms + span_ms * (batch + 1) // batches)

    def _send_later(self, calls: Sequence[Call], until_ms: int) -> None:
        """Prepare calls while the service records the previous ones, and send them once all have ended."""
        cdrs = [json.dumps(cdr).encode() for cdr in self.traffic.arrivals(calls)]
        self.model.add(calls)
        self.wait_until_recorded()
        self.time_ms = until_ms
        self._set_clock(until_ms + HOUR_MS)
        self.send(cdrs)
        self._cdrs += len(cdrs)

    def wait_until_recorded(self) -> None:
        """Wait until all calls are on the chain."""
        until(self._is_recorded, POLL_S)

    def advance_clock(self, time_ms: int) -> None:
        """Set the clock, unless it is already later."""
        self._set_clock(max(time_ms, now_ms()))

    def _set_clock(self, time_ms: int) -> None:
        self._clock.set(time_ms)
        # A running service ignores a far step until it is confirmed.
        note_run(self.carrier, time_ms)

    def pass_hours(self, hours: int) -> None:
        """Let time pass, so that the hourly upkeep is due."""
        self.wait_until_recorded()
        self.time_ms += hours * HOUR_MS
        self._set_clock(self.time_ms + HOUR_MS)

    def close(self, last_day: date) -> None:
        """Preview and close all periods up to a day. Raises RuntimeError if one is stopped."""
        self.wait_until_recorded()
        self.close_previewed(last_day, self.preview(last_day))

    def preview(self, last_day: date) -> list[str]:
        """Check one partner after another, as the page does; return those that have periods to close."""
        names = sorted(partner.name for partner in self.partners)
        return [name for name in names if until(partial(self._preview_partner, last_day, name), POLL_S)["periods"]]

    def _preview_partner(self, last_day: date, partner: str) -> Any:
        """Return the report, or None if the closing has to wait for something."""
        report = self.request("POST", CLOSING_PATH, {"last_day": str(last_day), "partner": partner, "is_preview": True})
        obstacles = [text for period in report["periods"] for text in period["obstacles"]]
        is_waiting = any("not read all" in text or "still" in text or "next block" in text for text in obstacles)
        return None if is_waiting or report["problems"] else report

    def close_previewed(self, last_day: date, partners: Sequence[str]) -> list[Any]:
        """Close the partners' periods as the page does, and return them. Raises RuntimeError if one is stopped."""
        request = {"last_day": str(last_day)}
        if self._has_closing_job():
            self.request("POST", JOB_PATH, request | {"partners": partners})
            reports = [until(self._read_job_report, JOB_POLL_S)]
        else:
            reports = [self.request("POST", CLOSING_PATH, request | {"partner": name}) for name in partners]
        periods = [period for report in reports for period in report["periods"]]
        causes = [problem for report in reports for problem in report["problems"]]
        causes += [period["obstacles"] for period in periods if period["state"] != "closed"]
        if causes or not periods:
            raise RuntimeError(f"not all periods were closed: {causes}")
        return periods

    def _has_closing_job(self) -> bool:
        """Return False for the releases up to 1.5."""
        try:
            self.api.get(JOB_PATH)
        except ApiFault as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            return False
        return True

    def _read_job_report(self) -> Any:
        job = self.api.get(JOB_PATH)["job"]
        if job["state"] == "failed":
            raise RuntimeError(f"the closing failed: {job['error']}")
        return job["report"]

    def review(self, partner: Partner, month: date) -> None:
        """Wait until a partner's statement for a month has nothing to wait for."""
        path = f"/chains/{partner.name}-own/v1/settlement/statements/{partner.name}/{month:%Y-%m}"
        span = f"from_ms={midnight_ms(month)}&until_ms={midnight_ms(month) + 31 * DAY_MS}"

        def is_ready() -> bool:
            items = self.api.get(f"/v1/reconciliation?partner={partner.name}&{span}")["items"]
            if any(item["kind"] == "waiting" for item in items):
                return False
            return not any(obstacle["code"] == "unread" for obstacle in self.api.get(path)["obstacles"])

        until(is_ready, 5 * POLL_S)

    def add_trunk(self, name: str, tech_prefix: str, since: date | None) -> None:
        """Give the largest partner another trunk at its address, with a tech prefix that no call has."""
        partner = self.partners[0]
        trunk = partner.trunks[0]
        declaration = {"partner": partner.name, "direction": trunk.direction, "address": [trunk.address]}
        dates = {"since": str(since)} if since else {}
        self.request("POST", f"/v1/declared-trunks/{name}", declaration | {"tech_prefix": tech_prefix} | dates)

    def run_command(self, program: str, *arguments: object) -> Run:
        """Run one of the product's commands on the carrier. Raises RuntimeError."""
        with patch.dict(os.environ, LEDGERD_HOME=str(self.carrier.path)):
            return run_python([*self._clock.arguments(program), *map(str, arguments)])

    def check_amounts(self) -> None:
        """Wait until each period of each account equals the model."""
        expected = [self.model.balances(partner) for partner in self.partners]
        until(lambda: list(map(partial(read_balances, self.request), self.partners)) == expected, POLL_S)

    def settle(self) -> None:
        """Wait until the service has nothing to do."""

        def is_quiet() -> bool:
            before_s = self.cpu_s()
            time.sleep(QUIET_S)
            return self.cpu_s() - before_s < QUIET_SHARE * QUIET_S

        until(is_quiet)

    def measure(self, task: Callable[[], object], *, is_settled: bool = True) -> Cost:
        """Do a task. With ``is_settled``, also wait for the work that follows from it."""
        done = threading.Event()
        samples = [largest_rss_bytes(self.pid)]

        def sample_memory() -> None:
            while not done.wait(0.1):
                samples.append(largest_rss_bytes(self.pid))

        before_s = self.cpu_s() + _commands_cpu_s()
        began_s = time.monotonic()
        threading.Thread(target=sample_memory, daemon=True).start()
        try:
            task()
            wall_s = time.monotonic() - began_s
            if is_settled:
                self.settle()
        finally:
            done.set()
        return Cost(self.cpu_s() + _commands_cpu_s() - before_s, max(samples) / 1e6, wall_s)


def _commands_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@contextmanager
def installed(partners: Sequence[Partner]) -> Iterator[MonthsService]:
    """Yield a stopped service in a temporary directory."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        yield MonthsService(Path(directory), partners)
