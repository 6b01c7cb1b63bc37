"""The ledger itself, under the loads that its peers have."""

import asyncio
import statistics
import tempfile
import time
from collections import deque
from pathlib import Path
from typing import Final

import msgspec
from harness.local_processes import LocalNode

from benchmarks.agent import single_posts
from benchmarks.agent.way import CONNECTIONS, PLATFORMS, beside_a_node, make_bodies
from benchmarks.agent.way import measure as measure_way
from benchmarks.comparisons.side_by_side import AGREEMENT_ALONE, AGREEMENT_LOAD_S, Measured, rest_s
from benchmarks.node import single_records
from benchmarks.node.four_nodes import NODES, WINDOW_RECORDS, sign
from benchmarks.node.one_node import SLOT_MS
from benchmarks.rigs import solo
from benchmarks.rigs.load import Load
from benchmarks.rigs.processes import cpu_s, pid_of, running_cluster
from benchmarks.rigs.solo import fill_chain, make_chain
from benchmarks.scale import scaled, sized, sized_s
from ledgerd.setup.cluster import Cluster

LOAD_S: Final = sized_s(20.0, 0.5)
ALONE: Final = scaled(10, 1)
WAY_RECORDS: Final = sized(400_000, 1_000, step=1_000)
SINGLES: Final = scaled(300_000, 1_000)
"""Signed each on its own for one node: more than it takes in ``SINGLES_S``."""
SINGLES_S: Final = sized_s(10.0, 0.3)


def measure_four(batches: list[list[bytes]], width: int = 1) -> Measured:
    """Four nodes, as ``./scripts/bench four_nodes`` has them."""
    singles = {figure.key: figure.value for figure in single_records.measure(width)}
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        running_cluster(Path(directory), NODES) as (cluster, nodes),
    ):
        batched = asyncio.run(_play(cluster, nodes, batches, width))
    return msgspec.structs.replace(
        batched,
        single_records_per_s=singles["four_node_single_records_per_s"],
        single_cpu_us=NODES * singles["four_node_single_us"],
    )


async def _play(cluster: Cluster, nodes: list[LocalNode], batches: list[list[bytes]], width: int) -> Measured:
    alone_ms = []
    for number, record in enumerate(batches[0][:AGREEMENT_ALONE]):
        await asyncio.sleep(rest_s(number, AGREEMENT_ALONE))
        alone_ms.append(1000 * (await _load(cluster, [[record]]))[0])
    before_s = _cpu_s(nodes)
    many_s, records = await _load(cluster, batches[1:], width)
    return Measured(
        key="four_nodes",
        system="ledgerd, four nodes",
        promise="signed, checked by all rules, counted once, final on all four",
        setting="as it comes",
        records_per_s=records / many_s,
        cpu_us=(_cpu_s(nodes) - before_s) / records * 1e6,
        latency_ms=statistics.median(alone_ms),
    )


async def _load(cluster: Cluster, batches: list[list[bytes]], width: int = 1) -> tuple[float, int]:
    """Hand over a transaction for each batch; return how long it took until all are final, and how many records."""
    load = Load(cluster, unfinal_records_max=width * WINDOW_RECORDS)
    took_s = await load.run(sign(cluster, batches), seconds=AGREEMENT_LOAD_S)
    return took_s, load.final_records


def measure_one(paths: list[Path], count: int, width: int = 1) -> Measured:
    """One node on all cores, in this process."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        filled = fill_chain(
            Path(directory) / "data",
            paths,
            records_max=count,
            seconds=LOAD_S,
            chain=make_chain(SLOT_MS),
            window=width * solo.UNFINAL_RECORDS_MAX,
        )
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        running_cluster(Path(directory), 1) as (cluster, _),
    ):
        single_records_per_s, latency_ms = asyncio.run(_play_singles(cluster, paths, width))
    return Measured(
        key="one_node",
        system="ledgerd, one node",
        promise="on disk, signed, checked by all rules, counted once, final",
        setting="as it comes",
        records_per_s=filled.records / filled.took_s,
        cpu_us=filled.cpu_s / filled.records * 1e6,
        single_records_per_s=single_records_per_s,
        latency_ms=latency_ms,
    )


async def _play_singles(cluster: Cluster, paths: list[Path], width: int) -> tuple[float, float]:
    """Hand transactions of one record to a node; return their rate, and how long one takes that comes alone."""
    raws = single_records.sign_singles(cluster, paths, ALONE + SINGLES)
    alone_ms = []
    for number in range(ALONE):
        await asyncio.sleep(rest_s(number, ALONE))
        load = Load(cluster, unfinal_records_max=1)
        alone_ms.append(1000 * await load.run(deque([raws.popleft()]), seconds=LOAD_S))
    load = Load(cluster, unfinal_records_max=width * single_records.UNFINAL_RECORDS_MAX, group_max=single_records.GROUP)
    took_s = await load.run(raws, seconds=SINGLES_S)
    return load.final_records / took_s, statistics.median(alone_ms)


def measure_intake(width: int = 1) -> Measured:
    """Kamailio's CDRs to an agent, and through it to a node."""
    with beside_a_node() as served:
        way = measure_way(served, PLATFORMS[0], make_bodies(PLATFORMS[0], WAY_RECORDS), connections=width * CONNECTIONS)
        alone_ms = []
        for number in range(ALONE):
            time.sleep(rest_s(number, ALONE))
            alone_ms.append(1000 * single_posts.send(served, first=number, proxies=1, seconds=0)[0])
        took_s, records = single_posts.send(
            served, first=ALONE, proxies=width * single_posts.PROXIES, seconds=SINGLES_S
        )
    return Measured(
        key="agent",
        system="ledger-agent and ledgerd",
        promise="on disk, encrypted, signed, checked, final",
        setting="1,000 CDRs a post",
        records_per_s=way.records_per_s,
        cpu_us=way.agent_us + way.node_us,
        single_records_per_s=records / took_s,
        latency_ms=statistics.median(alone_ms),
    )


def _cpu_s(nodes: list[LocalNode]) -> float:
    return sum(cpu_s(pid_of(node)) for node in nodes)
