"""The jobs of a month with three million attempts, beside those of a month with a tenth of them."""

import shutil
import sys
import tempfile
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.billing.carrier_directories import HUB
from benchmarks.billing.month_jobs import MonthJobs
from benchmarks.billing.month_truth import read_truth
from benchmarks.billing.months import Cost
from benchmarks.billing.recorded_month import record_month
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized

ATTEMPTS: Final = sized(3_000_000, 600)
SIZE_RATIO: Final = scaled(10, 1)
MEMORY_MB_MAX: Final = 2_000


class Month(NamedTuple):
    """What was measured at one size."""

    costs: dict[str, Cost]
    stored_bytes: int
    statement_calls: list[int]
    """The answered calls of each statement."""


def run() -> list[Figure]:
    """Record both months unless an earlier run has, and do the jobs on a copy of each."""
    small = measure_month(ATTEMPTS // SIZE_RATIO)
    large = small if SIZE_RATIO == 1 else measure_month(ATTEMPTS)
    figures = []
    for job, cost in large.costs.items():
        tenth = small.costs[job]
        linear_s = round(SIZE_RATIO * tenth.cpu_s, 1)
        figures += [
            Figure(f"month_{job}_s", f"{job}: CPU time", cost.cpu_s, "s", target=linear_s, at_most=True),
            Figure(f"month_{job}_tenth_s", "  at a tenth of the size", tenth.cpu_s, "s"),
            Figure(f"month_{job}_mb", "  peak memory", cost.peak_mb, "MB", target=MEMORY_MB_MAX, at_most=True),
            Figure(f"month_{job}_tenth_mb", "  at a tenth of the size", tenth.peak_mb, "MB"),
        ]
    return [
        *figures,
        Figure("month_attempts", "attempts", ATTEMPTS, ""),
        Figure("month_statements", "statements", len(large.statement_calls), ""),
        Figure("month_statement_calls", "answered calls of the largest", max(large.statement_calls), ""),
        Figure("month_call_bytes", "disk space for an attempt", large.stored_bytes / ATTEMPTS, "bytes"),
    ]


def measure_month(attempts: int) -> Month:
    """Do all jobs on a copy of a recorded month."""
    recorded, progress = record_month(attempts)
    truth = read_truth(recorded, attempts)
    costs = {"intake": Cost(progress.cpu_s, progress.peak_mb, wall_s=0)}
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        copy_carrier(recorded / HUB, Path(directory) / HUB)
        jobs = MonthJobs(Path(directory), truth)
        for job, cost in jobs.run():
            costs[job] = cost
            took = f"{cost.wall_s:.1f} s, {cost.cpu_s:.1f} s of CPU time, {cost.peak_mb:.0f} MB"
            print(f"{attempts:,} attempts, {job}: {took}", file=sys.stderr)
    return Month(costs, jobs.stored_bytes, [jobs.count_calls(period) for period in jobs.closed])


def copy_carrier(source: Path, target: Path) -> None:
    """Copy a stopped carrier's directory, without any socket that a killed service has left."""
    shutil.copytree(source, target, ignore=lambda at, names: [name for name in names if Path(at, name).is_socket()])
