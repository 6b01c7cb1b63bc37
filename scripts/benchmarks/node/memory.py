"""Whether a node's memory grows with its chain: one process, dense traffic, in the order of their calls."""

import asyncio
import tempfile
import time
from collections import deque
from pathlib import Path

from benchmarks.node.four_nodes import sign_for
from benchmarks.report import Figure
from benchmarks.rigs.load import Load
from benchmarks.rigs.processes import peak_bytes, pid_of, running_cluster
from benchmarks.rigs.traffic import BATCH_RECORDS, STEADY_RECORDS, WARM_RECORDS, prepare_records
from ledgerd.setup.cluster import Cluster

FIRST_RECORDS = WARM_RECORDS
LAST_RECORDS = STEADY_RECORDS
UNFINAL_RECORDS_MAX = 150_000
LOAD_S = 400.0
MIB = 1 << 20


def run() -> list[Figure]:
    """Measure peak memory once the duplicate index is full, and after all records. The index makes it rise and fall."""
    paths = prepare_records(LAST_RECORDS)
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        running_cluster(Path(directory), 1) as (cluster, nodes),
    ):
        return asyncio.run(_measure(cluster, pid_of(nodes[0]), paths))


async def _measure(cluster: Cluster, pid: int, paths: list[Path]) -> list[Figure]:
    raws = list(sign_for(cluster, paths, LAST_RECORDS))
    split = FIRST_RECORDS // BATCH_RECORDS
    started = time.monotonic()
    first = await _rss_after(cluster, pid, deque(raws[:split]))
    last = await _rss_after(cluster, pid, deque(raws[split:]))
    took_s = time.monotonic() - started
    return [
        Figure(
            "rss_growth_mb",
            f"peak memory of a node, {FIRST_RECORDS:,} to {LAST_RECORDS:,} records",
            (last - first) / MIB,
            "MB",
            target=50,
            at_most=True,
            note=f"from {first / MIB:.0f} to {last / MIB:.0f} MB, in {took_s:.0f} s",
        )
    ]


async def _rss_after(cluster: Cluster, pid: int, raws: deque[tuple[bytes, int]]) -> int:
    """Return the peak memory once all of ``raws`` is final."""
    load = Load(cluster, unfinal_records_max=UNFINAL_RECORDS_MAX)
    await load.run(raws, seconds=LOAD_S)
    if raws:
        raise RuntimeError(f"{len(raws)} transactions were left after {LOAD_S:.0f} s")
    return peak_bytes(pid)
