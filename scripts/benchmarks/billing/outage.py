"""``ledgerd serve`` while its only partner is down for 30 days: memory, a restart, and the recovery.

The first minutes pass in real time, at 5 calls a second. After that, the wall clock steps a day at a time, and each day
has only a part of its 432,000 calls.
"""

import json
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from harness import wall_clock

from benchmarks.billing.carrier_directories import make_carriers
from benchmarks.billing.partners import agree
from benchmarks.report import Figure
from benchmarks.rigs.processes import end, rss_bytes, tree_cpu_s
from benchmarks.scale import scaled
from ledger.util.time_units import DAY_MS
from ledgerd.agent.sources.file_feed import AgentConnection
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.remote import Client

CALLS_PER_S: Final = 5
REAL_TIME_S: Final = scaled(200, 1)
"""Long enough for the agent to notice that finality has stalled."""
DAYS: Final = scaled(30, 2)
DAY_CALLS: Final = scaled(10_000, 10)
POST_CALLS: Final = 1_000
WAIT_S: Final = 900.0
PROGRAM: Final = Path(sys.executable).with_name("ledgerd")


class Outage:
    """The hub's platform and API, and the clock of both carriers."""

    def __init__(self, hub: Carrier, clock: Path) -> None:
        self.hub, self.calls = hub, 0
        self._clock, self._ahead_ms = clock, 0
        self._api = Client(hub.api_url, hub.read_admin_token(), timeout_s=WAIT_S)
        clock.write_bytes(bytes(8))

    @contextmanager
    def serving(self, carrier: Carrier) -> Iterator[int]:
        """Run a carrier's service on this clock, and yield its process id."""
        command = [sys.executable, "-P", wall_clock.__file__, self._clock, PROGRAM, "serve", "--home", carrier.path]
        with subprocess.Popen([*map(str, command), "--log-level", "error"], stdout=subprocess.PIPE) as process:
            try:
                if not process.stdout or not process.stdout.readline():
                    raise RuntimeError("ledgerd serve did not start")
                yield process.pid
            finally:
                end(process)

    def pass_day(self) -> None:
        """Step the clock, and post a day's calls."""
        self._ahead_ms += DAY_MS
        with self._clock.open("r+b") as file:
            file.write(struct.pack("q", self._ahead_ms * 1_000_000))
        for first in range(0, DAY_CALLS, POST_CALLS):
            self.post(min(POST_CALLS, DAY_CALLS - first))
        self.until(lambda chain: chain["backlog"] == self.calls)

    def post(self, count: int) -> None:
        """Post calls to the partner that have just ended, each between new numbers."""
        end_s = (now_ms() + self._ahead_ms) // 1000 - 1
        times = {"start_time": f"{end_s - 60}.000", "end_time": f"{end_s}.000"}
        same = {"from_tag": "1", "sip_code": "200", "src_ip": "10.0.0.1", "dst_ip": "192.0.2.0", **times}
        cdrs = [
            {"call_id": f"{n}@hub", "from": f"sip:+44207{n:07}@hub", "to": f"sip:+3314{n:07}@hub", **same}
            for n in range(self.calls, self.calls + count)
        ]
        with closing(AgentConnection(self.hub.agent_url, "kamailio", self.hub.read_admin_token())) as post:
            if (answer := post(json.dumps(cdrs).encode(), "application/json")).status != HTTPStatus.ACCEPTED:
                raise RuntimeError(f"the intake responded with {answer}")
        self.calls += count

    def until(self, condition: Callable[[dict[str, Any]], object]) -> None:
        """Wait for a state of the hub's chain."""
        deadline_s = time.monotonic() + WAIT_S
        while not (chains := self._api.get("/v1/chains")["chains"]) or not condition(chains[0]):
            if time.monotonic() > deadline_s:
                raise RuntimeError(f"timed out with {chains}")
            time.sleep(0.25)

    def status(self) -> dict[str, Any]:
        """Return the status of the hub's node."""
        status: dict[str, Any] = self._api.get("/chains/partner-0/v1/status")
        return status


def run() -> list[Figure]:
    """Measure the hub's process."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        folder = Path(directory)
        hub, partner = make_carriers(folder, 1)
        (folder / "deck.csv").write_text("prefix,destination,rate,currency\n33,France,0.02,EUR\n")
        outage = Outage(hub, folder / "clock")
        with outage.serving(hub) as pid:
            with outage.serving(partner):
                outage.until(lambda chain: chain["sync"] == "in-step")
                agree(hub, folder / "deck.csv", partner)
                outage.until(lambda chain: chain["agreements"])
            figures = _measure_outage(outage, pid)
        with outage.serving(hub) as pid:
            outage.until(lambda chain: chain["backlog"] == outage.calls)
            start_s = tree_cpu_s(pid)
            with outage.serving(partner):
                began_s = time.monotonic()
                outage.until(lambda chain: not chain["backlog"] and not chain["dead_letters"])
                took_s, used_s = time.monotonic() - began_s, tree_cpu_s(pid) - start_s
                _check_records(partner, outage.calls)
    return [
        *figures,
        Figure("outage_start_s", "its CPU time to start again", start_s, "s", target=10, at_most=True),
        Figure("outage_recovery_s", f"until all {outage.calls:,} calls are final", took_s, "s"),
        Figure("outage_recovery_us", "its CPU time for each of them", 1e6 * used_s / outage.calls, "us"),
    ]


def _measure_outage(outage: Outage, pid: int) -> list[Figure]:
    for _ in range(REAL_TIME_S * CALLS_PER_S):
        outage.post(1)
        time.sleep(1 / CALLS_PER_S)
    megabytes = []
    for _ in range(DAYS):
        outage.pass_day()
        megabytes.append(rss_bytes(pid) / 1e6)
    status = outage.status()
    note = ", ".join(f"day {day}: {megabytes[day - 1]:.0f}" for day in sorted({1, *range(5, DAYS, 5)}))
    blocks = status["head"]["height"] - status["final"]["height"]
    return [
        Figure("outage_rss_mb", f"{DAYS} days without the partner: memory", megabytes[-1], "MB", note=note),
        Figure("outage_unfinal_blocks", "its blocks that are not final", blocks, "", target=150, at_most=True),
        Figure("outage_pool_records", "records in its node's memory", status["pool_records"], ""),
    ]


def _check_records(partner: Carrier, count: int) -> None:
    """Raise RuntimeError unless the partner comes to have exactly this many final records."""
    api, deadline_s = Client(partner.api_url, partner.read_admin_token(), timeout_s=WAIT_S), time.monotonic() + WAIT_S
    while True:
        status, body = api.get_response("/chains/hub/v1/records/calls.csv", bytes_max=1 << 30)[:2]
        if status == HTTPStatus.OK and body.count(b"\n") - 1 == count:
            return
        if time.monotonic() > deadline_s:
            raise RuntimeError(f"the partner does not have {count} records")
        time.sleep(scaled(5.0, 0.3))
