"""Four nodes on this machine and one submitter, for a minute: records final everywhere, and how fast."""

import asyncio
import tempfile
from collections import deque
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from harness.local_processes import LocalNode

from benchmarks.report import Figure
from benchmarks.rigs.load import Load, percentile
from benchmarks.rigs.processes import cpu_s, final_height_of, pid_of, running_cluster, wait_for_node
from benchmarks.rigs.traffic import TRAFFIC_RECORDS, prepare_records, read_batches, sign_batches
from benchmarks.rigs.widening import widen
from benchmarks.scale import sized_s
from ledger.crypto import PrivateKey
from ledger.genesis import chain_id_of
from ledgerd.base.runtime.clock import now_ms
from ledgerd.setup.cluster import Cluster

NODES = 4
LOAD_S = sized_s(60.0, 0.5)
UNFINAL_RECORDS_MAX = 60_000
"""Submitters beside other measurements pause above this, as an agent would."""
WINDOW_RECORDS = 300_000
"""The one submitter here pauses above this, times the load's width. A record is final some two seconds after its post,
so a window allows about half as many records a second."""


def run() -> list[Figure]:
    """Measure records a second and finality at the width with the highest rate."""
    paths = prepare_records(TRAFFIC_RECORDS)

    def measure(width: int) -> list[Figure]:
        with (
            tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
            running_cluster(Path(directory), NODES) as (cluster, nodes),
        ):
            return asyncio.run(_measure(cluster, nodes, paths, width * WINDOW_RECORDS))

    return max(widen(measure, lambda figures: [figures[0].value]).values(), key=lambda figures: figures[0].value)


def sign_for(cluster: Cluster, paths: list[Path], count: int) -> deque[tuple[bytes, int]]:
    """Return the first ``count`` records as transactions of the first member."""
    return sign(cluster, read_batches(paths, count))


def sign(cluster: Cluster, batches: Iterable[list[bytes]]) -> deque[tuple[bytes, int]]:
    """Return a transaction of the first member for each batch, with the number of its records."""
    node = cluster.nodes[0]
    key = PrivateKey.from_pem((node.home / "submit.pem").read_bytes(), where="submit.pem")
    chain_id, time_ms = chain_id_of(cluster.genesis), now_ms()
    signed: deque[tuple[bytes, int]] = deque()
    for batch in batches:
        (raw,) = sign_batches(iter([batch]), key=key, member_id=node.member_id, chain_id=chain_id, now_ms=time_ms)
        signed.append((raw, len(batch)))
    return signed


def _has_table_up_to(node: LocalNode, height: int) -> bool:
    return int(node.client.get("/v1/records?limit=1")["to_height"]) >= height


async def _measure(cluster: Cluster, nodes: list[LocalNode], paths: list[Path], window: int) -> list[Figure]:
    raws = sign_for(cluster, paths, TRAFFIC_RECORDS)
    load = Load(cluster, unfinal_records_max=window)
    before = [cpu_s(pid_of(node)) for node in nodes]
    took_s = await load.run(raws, seconds=LOAD_S)
    used_s = sum(cpu_s(pid_of(node)) for node in nodes) - sum(before)
    # A node updates its table of records later, so a faster run would leave more of that work uncounted.
    for node in nodes:
        wait_for_node(node, partial(_has_table_up_to, node, final_height_of(node)))
    complete_s = sum(cpu_s(pid_of(node)) for node in nodes) - sum(before)
    finality = load.finality_slots()
    if any(view.void for view in load.views):
        raise RuntimeError("records were void that should have counted")
    return [
        Figure(
            "four_node_records_per_s",
            "four nodes, one submitter",
            load.final_records / took_s,
            "/s",
            note=f"{load.final_records:,} records in {took_s:.1f} s",
        ),
        Figure(
            "four_node_record_us",
            "CPU time of a record on each node, until it is in the table",
            1e6 * complete_s / NODES / load.final_records,
            "us",
        ),
        Figure("four_node_window", "records under way, at most", window, ""),
        Figure("four_node_cores", "cores that the nodes used", used_s / took_s, "cores"),
        Figure("finality_slots_median", "finality, half of the blocks", percentile(finality, 50), "slots"),
        Figure(
            "finality_slots_p99",
            "finality, 99 of 100 blocks",
            percentile(finality, 99),
            "slots",
            target=3,
            at_most=True,
            note=f"{len(finality)} blocks with records, at most {finality[-1]:.2f} slots",
        ),
    ]
