"""Chains of small transactions, as proxies that post each call make them, and the cost of auditing their blocks."""

import os
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Final

from benchmarks.audits.audit_chain import audit_apart
from benchmarks.report import Figure
from benchmarks.rigs.past_chain import PastChain
from benchmarks.scale import sized
from ledger.genesis import genesis_to_json
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import MemoryStore
from ledgerd.base.runtime.clock import now_ms
from ledgerd.setup.cluster import Cluster, make_cluster

PRODUCERS: Final = ("alpha", "beta", "gamma", "delta")
BLOCKS: Final = sized(10_000, 20)
SMALL_CARRIER_BLOCKS: Final = 365 * (10_000 + 1_440)
"""A year of 10,000 calls a day, each in a block of its own, and of a heartbeat every minute."""


def seal_chain(
    directory: Path,
    members: tuple[str, ...],
    *,
    blocks: int,
    transactions: int,
    records: int,
    observers: tuple[str, ...] = (),
) -> Cluster:
    """Return a cluster whose first node has a chain that ended a minute ago.

    transactions: in each block. records: in each transaction. observers: further members, which seal no blocks.
    """
    genesis_time_ms = (now_ms() // 1_000 - blocks - 60) * 1_000
    cluster = make_cluster(directory, [*members, *observers], genesis_time_ms=genesis_time_ms, observers=observers)
    with closing(LevelStore(cluster.nodes[0].data)) as store:
        chain = PastChain(cluster, [store, *(MemoryStore() for _ in members[1:])])
        for slot in range(1, blocks + 1):
            for _ in range(transactions):
                chain.submit(0, records, slot)
            chain.pass_slot(slot)
        chain.finalise(blocks)
    return cluster


def run() -> list[Figure]:
    """Audit a chain with one record in each block, on one core."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        cluster = seal_chain(Path(directory), PRODUCERS, blocks=BLOCKS, transactions=1, records=1)
        audited = audit_apart(cluster.nodes[0].data, genesis_to_json(cluster.genesis), {max(os.sched_getaffinity(0))})
    block_s = audited.cpu_s / audited.blocks
    return [
        Figure("audit_block_ms", "CPU time to audit a block with one record", 1e3 * block_s, "ms"),
        Figure(
            "audit_small_year_min", "the same for a small carrier's year", SMALL_CARRIER_BLOCKS * block_s / 60, "min"
        ),
    ]
