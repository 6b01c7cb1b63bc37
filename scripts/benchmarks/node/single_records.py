"""Four nodes on this machine and transactions of one record each: many members, each with few calls."""

import asyncio
import tempfile
from collections import deque
from itertools import chain
from pathlib import Path

from harness.local_processes import LocalNode

from benchmarks.report import Figure
from benchmarks.rigs.load import Load, percentile
from benchmarks.rigs.processes import cpu_s, pid_of, running_cluster
from benchmarks.rigs.traffic import prepare_records, read_batches, sign_batches
from benchmarks.rigs.widening import widen
from benchmarks.scale import scaled, sized, sized_s
from ledger.crypto import PrivateKey
from ledger.genesis import chain_id_of
from ledgerd.base.runtime.clock import now_ms
from ledgerd.setup.cluster import Cluster

NODES = 4
LOAD_S = sized_s(20.0, 0.5)
RECORDS = sized(150_000, 1_000, step=NODES)
"""More than are taken in that time."""
WARM_UP = scaled(6_000, 256)
"""Records before the time runs: until then no key has signed often."""
WARM_UP_S = 10.0
GROUP = 256
"""Transactions that a client posts together."""
UNFINAL_RECORDS_MAX = 30_000
"""Times the load's width."""


def run() -> list[Figure]:
    """Return the figures of the width with the highest rate."""
    return max(widen(measure, lambda figures: [figures[0].value]).values(), key=lambda figures: figures[0].value)


def measure(width: int) -> list[Figure]:
    """Measure records a second, from the first post to finality on all nodes."""
    paths = prepare_records(RECORDS + WARM_UP)
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        running_cluster(Path(directory), NODES) as (cluster, nodes),
    ):
        return asyncio.run(_measure(cluster, nodes, paths, window=width * UNFINAL_RECORDS_MAX))


def sign_singles(cluster: Cluster, paths: list[Path], count: int) -> deque[tuple[bytes, int]]:
    """Return the first ``count`` records, each signed alone, the members in turn."""
    keys = [
        (node.member_id, PrivateKey.from_pem((node.home / "submit.pem").read_bytes(), where="submit.pem"))
        for node in cluster.nodes
    ]
    records = list(chain.from_iterable(read_batches(paths, count)))
    chain_id, time_ms = chain_id_of(cluster.genesis), now_ms()
    own = [
        sign_batches(
            ([record] for record in records[number :: len(keys)]),
            key=key,
            member_id=member_id,
            chain_id=chain_id,
            now_ms=time_ms,
        )
        for number, (member_id, key) in enumerate(keys)
    ]
    return deque((raw, 1) for together in zip(*own, strict=True) for raw in together)


async def _measure(cluster: Cluster, nodes: list[LocalNode], paths: list[Path], *, window: int) -> list[Figure]:
    raws = sign_singles(cluster, paths, WARM_UP + RECORDS)
    early = deque(raws.popleft() for _ in range(WARM_UP))
    warm = Load(cluster, unfinal_records_max=UNFINAL_RECORDS_MAX, group_max=GROUP, is_spread=True)
    await warm.run(early, seconds=WARM_UP_S)
    await asyncio.sleep(NODES + 1)
    load = Load(cluster, unfinal_records_max=window, group_max=GROUP, is_spread=True)
    before = [cpu_s(pid_of(node)) for node in nodes]
    took_s = await load.run(raws, seconds=LOAD_S)
    used_s = sum(cpu_s(pid_of(node)) for node in nodes) - sum(before)
    if any(view.void for view in load.views):
        raise RuntimeError("records were void that should have counted")
    return [
        Figure(
            "four_node_single_records_per_s",
            "four nodes, transactions of one record",
            load.final_records / took_s,
            "/s",
            note=f"{load.final_records:,} in {took_s:.1f} s; "
            f"half of the blocks final after {percentile(load.finality_slots(), 50):.2f} slots",
        ),
        Figure(
            "four_node_single_us",
            "CPU time of such a transaction on each node",
            1e6 * used_s / NODES / load.final_records,
            "us",
        ),
        Figure("four_node_single_cores", "cores that the nodes used", used_s / took_s, "cores"),
    ]
