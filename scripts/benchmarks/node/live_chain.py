"""A short chain with the batches of live traffic: its bytes on disk and in an archive, and what joining it costs.

Seven members send five million records a day, each through an agent that signs once a second.
"""

import random
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Final

from harness.local_processes import LocalNode, stop_all

from benchmarks.report import Figure
from benchmarks.rigs.counted_reads import NODE, Counters, Field
from benchmarks.rigs.past_chain import PastChain
from benchmarks.rigs.processes import cpu_s, final_height_of, pid_of, wait_for_node
from benchmarks.scale import sized
from ledger.genesis import chain_id_of
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import KeySpace, MemoryStore, space_range
from ledgerd.audit.archive.archive_file import Span, make_archive
from ledgerd.audit.proofs.final_block import ProofReader
from ledgerd.base.runtime.clock import now_ms
from ledgerd.setup.cluster import Cluster, ClusterNode, make_cluster

PRODUCERS: Final = ("alpha", "beta", "gamma", "delta", "epsilon", "zeta", "eta")
JOINERS: Final = ("by-blocks", "by-backfill")
MEMBER_RECORDS_PER_S: Final = 5_000_000 / 86_400 / len(PRODUCERS)
BLOCKS: Final = sized(1_030, 36)
BLOCK_SPACES: Final = (KeySpace.HEADER, KeySpace.HEIGHT)
"""The rows that a block has even without transactions."""
WITHOUT_TABLE: Final = ("--records-table", "off")


def run() -> list[Figure]:
    """Seal the chain, measure its files, and let two nodes join."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        genesis_ms = (now_ms() // 1_000 - BLOCKS - 60) * 1_000
        cluster = make_cluster(Path(directory), PRODUCERS + JOINERS, genesis_time_ms=genesis_ms, observers=JOINERS)
        source = LocalNode(cluster.nodes[0], WITHOUT_TABLE)
        sizes = _seal_and_measure(cluster)
        try:
            source.start()
            source.wait_ready()
            height = final_height_of(source)
            by_blocks_ms = _join_by_blocks(cluster.nodes[-2], source, height)
            backfill_ms = _join_by_backfill(cluster.nodes[-1])
        finally:
            stop_all([source])
    return [
        *sizes,
        Figure("live_join_block_ms", "CPU time to validate a block at a join", by_blocks_ms, "ms"),
        Figure("live_backfill_block_ms", "CPU time to backfill a block from a peer", backfill_ms, "ms"),
    ]


def _seal_and_measure(cluster: Cluster) -> list[Figure]:
    data = cluster.nodes[0].data
    draw = random.Random(1)  # noqa: S311 - sample data
    with closing(LevelStore(data)) as store:
        chain = PastChain(cluster, [store, *(MemoryStore() for _ in PRODUCERS[1:])])
        totals = [0]
        for slot in range(1, BLOCKS + 1):
            for producer in range(len(PRODUCERS)):
                if count := _count_arrivals(draw):
                    chain.submit(producer, count, slot)
            chain.pass_slot(slot)
            totals.append(chain.records)
        chain.finalise(BLOCKS)
        # An archive file has a power of two of blocks, counting genesis.
        archived = (1 << ((BLOCKS - 1).bit_length() - 1)) - 1
        span = Span(chain_id_of(cluster.genesis), 1, archived)
        archive_bytes = sum(map(len, make_archive(store, ProofReader(store, cluster.genesis), span)))
        block_bytes = sum(len(key + row) for space in BLOCK_SPACES for key, row in store.scan(*space_range(space)))
        row_bytes = sum(len(key + row) for key, row in store.scan(b"", b"\xff"))
    segment_bytes = sum(path.stat().st_size for path in (data / "segments").iterdir())
    record_bytes = (row_bytes - block_bytes + segment_bytes) / chain.records
    return [
        Figure("live_record_bytes", "a record on disk, without headers", record_bytes, "B", target=200, at_most=True),
        Figure("live_header_bytes", "a block's header on disk", block_bytes / chain.final_height, "B"),
        Figure("live_index_bytes", "a record in LevelDB, with headers", row_bytes / chain.records, "B"),
        Figure("live_archive_bytes", "a record in an archive, with headers", archive_bytes / totals[archived], "B"),
    ]


def _count_arrivals(draw: random.Random) -> int:
    """Return the number of calls that a member's switch ends in one second."""
    count = 0
    time_s = draw.expovariate(MEMBER_RECORDS_PER_S)
    while time_s < 1:
        count += 1
        time_s += draw.expovariate(MEMBER_RECORDS_PER_S)
    return count


def _join_by_blocks(place: ClusterNode, source: LocalNode, height: int) -> float:
    """Return the CPU time for a block in ms, without that of the program's start."""
    node = LocalNode(place, WITHOUT_TABLE)
    stop_all([source])
    try:
        node.start()
        node.wait_ready()
        before_s = cpu_s(pid_of(node))
        source.start()
        wait_for_node(node, lambda: final_height_of(node) >= height)
        return 1_000 * (cpu_s(pid_of(node)) - before_s) / height
    finally:
        stop_all([node])


def _join_by_backfill(place: ClusterNode) -> float:
    """Return the CPU time for a block in ms, without that of the snapshot."""
    counters = Counters(place.home / "counters")
    node = LocalNode(place, [*WITHOUT_TABLE, "--initial-sync", "backfill"], program=counters.program(NODE))
    try:
        node.start()
        wait_for_node(node, lambda: final_height_of(node) > 0)
        blocks = node.client.get("/v1/status")["first_height"] - 1
        before_s = cpu_s(pid_of(node))
        counters.values[Field.MAY_BACKFILL] = 1
        wait_for_node(node, lambda: "backfill complete" in node.log.read_text())
        return float(1_000 * (cpu_s(pid_of(node)) - before_s) / blocks)
    finally:
        stop_all([node])
