"""The electricity that a thousand records take: in this ledger, and by proof of work on the same cores."""

import asyncio
import contextlib
import os
import tempfile
import time
from itertools import batched, chain
from pathlib import Path
from typing import Final

from benchmarks.node.four_nodes import NODES, sign
from benchmarks.node.proof_of_work import mine
from benchmarks.report import Figure
from benchmarks.rigs.load import Load
from benchmarks.rigs.processes import cpu_s, pid_of, running_cluster
from benchmarks.rigs.traffic import prepare_records, read_batches
from benchmarks.scale import scaled

CORE_W: Final = 850 / 64
"""A core that works, with its share of everything else in a server of 850 W and 64 cores."""
RECORDS_PER_S: Final = 200
"""A large wholesale carrier's busiest hour."""
TOGETHER: Final = 100
"""Records that a carrier's agent signs together at that rate."""
LOAD_S: Final = scaled(30.0, 1.0)
COUNTERS: Final = Path("/sys/class/powercap")
"""Where Linux shows what the processors of many machines count of their energy, in microjoules."""


def run() -> list[Figure]:
    """Measure both, one after the other, at the same rate of records."""
    count = round(RECORDS_PER_S * LOAD_S)
    paths = prepare_records(count)
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        running_cluster(Path(directory), NODES) as (cluster, nodes),
    ):
        records = list(chain.from_iterable(read_batches(paths, count)))
        raws = sign(cluster, map(list, batched(records, TOGETHER, strict=False)))
        transactions = [raw for raw, _ in raws]
        load = Load(cluster, unfinal_records_max=count, records_per_s=RECORDS_PER_S, group_max=1)
        pids = [pid_of(node) for node in nodes]
        before_s, before_j, began = sum(map(cpu_s, pids)), counted_j(), time.monotonic()
        asyncio.run(load.run(raws, seconds=2 * LOAD_S))
        used_s = sum(map(cpu_s, pids)) - before_s
        used = _counted(before_j, load.final_records, time.monotonic() - began)
        genesis = cluster.genesis
    before_j, began = counted_j(), time.monotonic()
    mined = mine(genesis, transactions, miners=NODES, per_s=RECORDS_PER_S / TOGETHER, seconds=LOAD_S)
    # In the one second of a smoke run, a busy machine may find no block.
    mined_records = TOGETHER * scaled(mined.transactions, max(mined.transactions, 1))
    counted = _counted(before_j, mined_records, time.monotonic() - began)
    ledger, work = _wh(used_s, load.final_records), _wh(mined.cpu_s, mined_records)
    return [
        Figure(
            "energy_wh_per_1000_records",
            f"four nodes, {RECORDS_PER_S:,} records/s",
            ledger,
            "Wh",
            note=f"for 1,000 records, {used_s:.1f} s of CPU at {CORE_W:.1f} W{used}",
        ),
        Figure(
            "energy_work_wh_per_1000_records",
            "the same by proof of work",
            work,
            "Wh",
            note=f"{work / ledger:.0f} times as much: {mined.blocks} blocks, {mined.cpu_s:.1f} s of CPU on "
            f"{len(os.sched_getaffinity(0))} cores{counted}",
        ),
    ]


def _wh(cpu_seconds: float, records: int) -> float:
    """Return the watt-hours for a thousand records."""
    return cpu_seconds * CORE_W / 3600 / records * 1000


def counted_j() -> float | None:
    """Return the joules that the processors have counted, None where they do not, or tell only the administrator."""
    found = None
    with contextlib.suppress(OSError):
        for package in COUNTERS.glob("*rapl:?"):
            found = (found or 0.0) + int((package / "energy_uj").read_text()) / 1e6
    return found


def _counted(before_j: float | None, records: int, seconds: float) -> str:
    """Return what the processors counted since, in words: all that they did, whoever asked for it."""
    now_j = counted_j()
    if before_j is None or now_j is None or now_j < before_j:
        return "; this machine's processors do not say what they take"
    used_j = now_j - before_j
    return f"; all processors took {used_j / 3.6 / records * 1000:.3g} mWh meanwhile, {used_j / seconds:.0f} W"
