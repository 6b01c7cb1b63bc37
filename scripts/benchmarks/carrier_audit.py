"""``ledger-verify carrier --no-vault`` on the reference carrier, with ten million legs of which most are billed.

The service records the calls first, which takes far longer than the audit.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from harness.reference_carrier.partners import Partner, make_partners

from benchmarks.carrier_pair import until
from benchmarks.partners import serving
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from benchmarks.wholesale_service import POLL_S, SHAPE, WholesaleService, installed
from ledger.util.time_units import DAY_MS

CALLS: Final = sized(5_000_000, 30)
"""Each has a leg for its customer, and one for each attempt with a supplier."""
BATCH_CALLS: Final = 50_000
AUDITED_SHAPE: Final = replace(SHAPE, days=scaled(11, 4))
OPEN_DAYS: Final = 2
TARGET_LEGS: Final = 10_000_000


def run() -> list[Figure]:
    """Record the calls, close their periods, and audit the stopped directory in a process of its own."""
    partners = make_partners(AUDITED_SHAPE)
    with installed(AUDITED_SHAPE, partners) as service:
        with serving(service.carrier):
            record_calls(service)
            close_periods(service, partners)
        return measure(service.carrier.path)


def record_calls(service: WholesaleService) -> None:
    """Spread the calls evenly over the past days, and wait until each batch is priced."""
    first_ms = 1000 * int(datetime.combine(AUDITED_SHAPE.first_day, datetime.min.time(), UTC).timestamp()) + DAY_MS
    span_ms = AUDITED_SHAPE.days * DAY_MS
    until(service.has_started, POLL_S)
    for first in range(0, CALLS, BATCH_CALLS):
        numbers = range(first, min(first + BATCH_CALLS, CALLS))
        service.post([service.traffic.call_at(first_ms + span_ms * number // CALLS) for number in numbers])
        service.wait_until_priced()
        service.forget_calls()


def close_periods(service: WholesaleService, partners: Sequence[Partner]) -> None:
    """Close all but the last days with each partner."""
    period = f"{AUDITED_SHAPE.first_day}..{AUDITED_SHAPE.today - timedelta(OPEN_DAYS + 1)}"
    for partner in partners:
        account = f"/chains/{partner.name}-own/v1/settlement"
        review = f"{account}/statements/{partner.name}/{period}"
        until(lambda: not any(each["code"] == "unread" for each in service.api.get(review)["obstacles"]))  # noqa: B023
        service.request("POST", f"{account}/balances", {"partner": partner.name, "period": period, "step": "send"})


def measure(home: Path) -> list[Figure]:
    """Audit a directory."""
    report = home.with_name("report.json")
    command = [sys.executable, "-m", "ledgerd.cli.verify.verify", "carrier", home, "--no-vault", "--jobs", "1"]
    began_s = time.monotonic()
    with subprocess.Popen([*command, "--json", report], stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    took_s, result = time.monotonic() - began_s, json.loads(report.read_bytes())
    if not result["ok"]:
        raise RuntimeError(f"the audit did not pass: {result['problems'] or result['undecided']}")
    legs, cpu_s = sum(chain["records"] for chain in result["records"]), usage.ru_utime + usage.ru_stime
    note = f"{legs:,} legs"
    label = "ledger-verify carrier without the vault, for ten million legs"
    return [
        Figure("carrier_audit_s", label, took_s * TARGET_LEGS / legs, "s", target=300, at_most=True, note=note),
        Figure("carrier_audit_leg_us", "its CPU time for a leg", 1e6 * cpu_s / legs, "us"),
        Figure("carrier_audit_mb", "its peak memory", usage.ru_maxrss / 1e3, "MB", target=1_000, at_most=True),
    ]
