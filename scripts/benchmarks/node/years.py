"""Four jobs on a young and an old chain with the same daily traffic. None may read much more on the old one.

The chains are sparse, with a few blocks a day, so that years take a minute to seal. Each has two producers, and needs
the votes of both. A job's cost includes that of the node which answers it. The nodes keep no records table, whose
file for each day would take longer to build than all the rest.
"""

import io
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Final

from harness.local_processes import LocalNode, stop_all

from benchmarks.report import Figure
from benchmarks.rigs.counted_reads import NODE, VERIFY, Counters, Field, Reads
from benchmarks.rigs.past_chain import PastChain
from benchmarks.rigs.processes import final_height_of, pid_of, wait_for_node
from benchmarks.scale import scaled, sized
from consensus.rows import read_final_point
from ledger.storage.leveldb import LevelStore
from ledger.storage.leveldb_handle import open_database
from ledger.storage.store import KeySpace, Store
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.audit.chain.export import export_chain
from ledgerd.audit.chain.resume import ResumeFile
from ledgerd.audit.chain.source import ExportSource
from ledgerd.audit.chain.verify import verify_chain
from ledgerd.base.runtime.clock import now_ms
from ledgerd.setup.cluster import Cluster, ClusterNode, make_cluster

YOUNG_DAYS: Final = 120
OLD_DAYS: Final = sized(1_200, 130)
DAILY_TRANSACTIONS: Final = scaled(4, 1)
"""Each has a block of its own, and an empty block makes the last one final."""
TRANSACTION_RECORDS: Final = 8
CLOSED_AFTER_DAYS: Final = 68
"""After this time, the retention cutoff has passed a month."""
QUIET_S: Final = scaled(2.0, 0.3)
"""A start has ended once the node has read no block for this long."""
RATIO_MAX: Final = 1.5
JOBS: Final = {
    "start": "a start",
    "repair": "a repair, until the node votes",
    "month": "a month's commitment",
    "resume": "a resumed audit",
}
RATIO_KEYS: Final = {
    "start": ("years_start_blocks", "years_start_bytes", "years_start_cpu"),
    "repair": ("years_repair_blocks", "years_repair_bytes", "years_repair_cpu"),
    "month": ("years_month_blocks", "years_month_bytes", "years_month_cpu"),
    "resume": ("years_resume_blocks", "years_resume_bytes", "years_resume_cpu"),
}


def run() -> list[Figure]:
    """Measure the jobs on both chains, and compare them."""
    young, _ = _measure(YOUNG_DAYS)
    old, backfill_ms = _measure(OLD_DAYS)
    figures = [figure for job in JOBS for figure in _compare(job, young[job], old[job])]
    return [*figures, Figure("years_refill_ms", "a repair's backfill, CPU time for a sparse block", backfill_ms, "ms")]


def _compare(job: str, young: Reads, old: Reads) -> list[Figure]:
    parts = (
        ("blocks", young.blocks, old.blocks, ",", RATIO_MAX),
        ("bytes", young.size, old.size, ",", RATIO_MAX),
        ("CPU seconds", young.cpu_s, old.cpu_s, ".2f", None),
    )
    return [
        Figure(
            key,
            f"{JOBS[job]}: {name}, old to young",
            after / before,
            "times",
            target=target,
            at_most=True,
            note=f"{before:{style}} on {YOUNG_DAYS} days, {after:{style}} on {OLD_DAYS:,}",
        )
        for key, (name, before, after, style, target) in zip(RATIO_KEYS[job], parts, strict=True)
    ]


class _CountedNode(LocalNode):
    """A node whose reads are counted from each start."""

    def __init__(self, place: ClusterNode) -> None:
        self.counters = Counters(place.home / "counters")
        super().__init__(place, ["--records-table", "off"], program=self.counters.program(NODE))

    def reads(self) -> Reads:
        return self.counters.read(pid_of(self))

    def wait_until_quiet(self) -> Reads:
        """Wait until the node has stopped reading blocks; return its cost until then."""
        reads = self.reads()
        while True:
            time.sleep(QUIET_S)
            if (later := self.reads()).blocks == reads.blocks:
                return reads
            reads = later


def _measure(days: int) -> tuple[dict[str, Reads], float]:
    """Return the cost of each job on a chain of this age, and the backfill's CPU time for a block in ms."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as name:
        directory = Path(name)
        genesis_ms = now_ms() // 1_000 * 1_000 - (days - 1) * DAY_MS - HOUR_MS
        cluster = make_cluster(directory / "cluster", ["alpha", "beta"], genesis_time_ms=genesis_ms)
        _seal(cluster, days, directory / "resume")
        alpha, beta = nodes = [_CountedNode(place) for place in cluster.nodes]
        try:
            _prepare(nodes)
            alpha.start()
            alpha.wait_ready()
            costs = {"start": alpha.wait_until_quiet()}
            month = f"{(datetime.now(UTC) - timedelta(CLOSED_AFTER_DAYS)).replace(day=1) - timedelta(1):%Y-%m}"
            costs["month"] = _verify(cluster, alpha, "rule", alpha.url, "mos < 3.6", "--month", month, "--month-only")
            costs["resume"] = _verify(cluster, alpha, "chain", alpha.url, "--resume", str(directory / "resume"))
            costs["repair"] = _repair(beta, alpha)
            return costs, _backfill(beta)
        finally:
            stop_all(nodes)


def _seal(cluster: Cluster, days: int, resume: Path) -> None:
    """Write the chain to both nodes, and leave the resume file of yesterday's audit."""
    print(f"  sealing {days:,} days", file=sys.stderr)
    day_slots = DAY_MS // cluster.genesis.parameters.slot_ms
    with ExitStack() as stack:
        stores = [stack.enter_context(closing(LevelStore(place.data))) for place in cluster.nodes]
        chain = PastChain(cluster, stores)
        for day in range(days):
            if day == days - 1:
                _audit(cluster, stores[0], resume)
            slots = range(day * day_slots + 1, day * day_slots + 1 + DAILY_TRANSACTIONS)
            for slot in slots:
                chain.submit(slot % len(stores), TRANSACTION_RECORDS, slot)
                chain.pass_slot(slot)
            chain.finalise(slots[-1])


def _audit(cluster: Cluster, store: Store, resume: Path) -> None:
    export = io.BytesIO(b"".join(export_chain(store, cluster.genesis)))
    with ResumeFile(resume, cluster.genesis) as file:
        report = verify_chain(ExportSource(export, name="export"), cluster.genesis, resume=file)
    if not report.ok:
        raise RuntimeError(report.sentence())


def _prepare(nodes: Sequence[_CountedNode]) -> None:
    """Let the nodes build what a node of this age would have already, such as the tree over its blocks."""
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready()
        height = final_height_of(node)
        wait_for_node(node, partial(_has_history_tree, node, height))
    stop_all(nodes)
    for node in nodes:
        # LevelDB replays its log at the next start. The log's length depends on chance, and not on the chain's age.
        LevelStore(node.place.data).close()


def _has_history_tree(node: LocalNode, height: int) -> bool:
    return bool(node.client.get(f"/v1/light/history?height=1&size={height}")["path"])


def _verify(cluster: Cluster, node: _CountedNode, *arguments: str) -> Reads:
    """Run ``ledger-verify``; return its cost and the node's."""
    counters = Counters(cluster.directory / "counters")
    before = node.reads()
    command = [sys.executable, *counters.program(VERIFY), *arguments, "--genesis", str(cluster.genesis_file)]
    with tempfile.TemporaryFile("w+") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        own = counters.read(process.pid)
        if process.wait():
            output.seek(0)
            raise RuntimeError(f"ledger-verify {arguments[0]} failed:\n{output.read()}")
    return own.plus(node.wait_until_quiet().since(before))


def _repair(node: _CountedNode, peer: _CountedNode) -> Reads:
    """Damage the index of a stopped node, and run it until a block becomes final, which needs its vote."""
    _flip_bit_in_final_header(node.place.data)
    before = peer.reads()
    node.start()
    wait_for_node(node, lambda: "damaged rows repaired" in node.log.read_text())
    height = final_height_of(peer)
    wait_for_node(node, lambda: final_height_of(node) > height)
    return node.reads().plus(peer.reads().since(before))


def _flip_bit_in_final_header(data: Path) -> None:
    with closing(LevelStore(data)) as store:
        point = read_final_point(store)
        header = point and store.get(KeySpace.HEADER.value + point.block_id)
    # A recent table may be so small that the flip would also destroy the node's last vote, which makes it wait.
    with closing(open_database(data / "db", create=False)) as db:
        db.compact_range(start=b"\x00", stop=b"\xff")
    for table in (data / "db").glob("*.ldb"):
        contents = bytearray(table.read_bytes())
        if header and (offset := contents.find(header)) >= 0:
            contents[offset] ^= 1
            table.write_bytes(contents)
            return
    raise RuntimeError("no table has the final block's header")


def _backfill(node: _CountedNode) -> float:
    """Release the backfill of a repaired node; return its CPU time for a block in ms."""
    blocks = node.client.get("/v1/status")["first_height"] - 1
    before = node.reads()
    node.counters.values[Field.MAY_BACKFILL] = 1
    wait_for_node(node, lambda: "backfill complete" in node.log.read_text())
    return float(1_000 * node.reads().since(before).cpu_s / blocks)
