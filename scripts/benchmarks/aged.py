"""A node whose chain has ten million records: what they take on disk, how it starts, how it lets go of old ones, and
how soon another node joins by a snapshot.

Everything is measured on real processes.
"""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections import deque
from itertools import islice
from pathlib import Path
from typing import Any

from harness.local_processes import LocalNode, stop_all

from benchmarks.aged_chain import BLOCK_RECORDS, aged_cluster, endless_batches, sign_as_member
from benchmarks.load import Load
from benchmarks.processes import own_bytes, pid_of, rss_bytes
from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.traffic import BATCH_RECORDS
from ledger.errors import LedgerError
from ledgerd.audit.archive.archive_file import HEIGHTS_PER_FILE
from ledgerd.base.runtime.clock import now_ms
from ledgerd.setup.cluster import Cluster

BEST_S = scaled(10.0, 0.5)
"""How long the node is asked for all that it can do; half of that is sealed while it archives."""
LOAD_RECORDS = scaled(5_000_000, 60_000)
LOAD_S = 300.0
JOIN_S = 300.0
UNFINAL_RECORDS_MAX = 60_000
TABLE_S = 60.0
"""Blocks that were sealed since the start are in the table of records within this time."""
MIB = 1 << 20
ARCHIVED_RECORDS = (HEIGHTS_PER_FILE - 1) * BLOCK_RECORDS
"""Of the first archive file."""


def run() -> list[Figure]:
    """Measure one node on such a chain."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        cluster, newcomer, records, store_bytes = aged_cluster(Path(directory) / "cluster")
        node = LocalNode(cluster.nodes[0], ["--log-level", "warning"])
        keeping = LocalNode(cluster.nodes[0], ["--retention", "1h"])
        late = LocalNode(newcomer, ["--initial-sync", "snapshot"])
        try:
            started = [*_start(node), _join(late)]
            batches = islice(endless_batches(), LOAD_RECORDS // BATCH_RECORDS)
            archived = asyncio.run(_archive(cluster, node, keeping, sign_as_member(cluster, batches, now_ms())))
        finally:
            stop_all([node, keeping, late])
        (file, *_) = sorted((cluster.nodes[0].data / "archive").iterdir())
        file_bytes = file.stat().st_size
    return [
        Figure("live_bytes_per_record", "a record on disk", store_bytes / records, "B", target=120, at_most=True),
        Figure(
            "archived_bytes_per_record",
            "a record in an archive",
            file_bytes / ARCHIVED_RECORDS,
            "B",
            target=90,
            at_most=True,
        ),
        *started,
        archived,
    ]


def _start(node: LocalNode) -> list[Figure]:
    """Measure the memory of a node that is asked for its records, and how soon it is back when it is killed."""
    node.start()
    node.wait_ready()
    give_up = time.monotonic() + TABLE_S
    while (found := node.client.get("/v1/records?limit=1"))["to_height"] < found["final_height"]:
        if time.monotonic() > give_up or not node.is_running:
            raise RuntimeError(f"the table is at block {found['to_height']:,}; the log ends:\n{node.log_tail()}")
        time.sleep(1)
    own, resident = own_bytes(pid_of(node)), rss_bytes(pid_of(node))
    node.kill()
    began = time.monotonic()
    node.start()
    node.wait_ready()
    took_s = time.monotonic() - began
    return [
        Figure(
            "aged_rss_mb",
            "memory of the node",
            own / MIB,
            "MB",
            target=150,
            at_most=True,
            note=f"{resident / MIB:.0f} MB with pages of files, which the system takes back when it likes",
        ),
        Figure("aged_start_s", "ready again after kill -9", took_s, "s", target=3, at_most=True),
    ]


def _join(late: LocalNode) -> Figure:
    """Measure how soon a new node is in step with one that has all records; then end it."""
    began = time.monotonic()
    late.start()
    while not (found := _status(late)) or found["sync"]["state"] != "in-step":
        if time.monotonic() > began + JOIN_S or not late.is_running:
            raise RuntimeError(f"it does not join; the log ends:\n{late.log_tail()}")
        time.sleep(0.05)
    took_s = time.monotonic() - began
    stop_all([late])
    return Figure("snapshot_join_s", "a new node joins by a snapshot", took_s, "s", target=30, at_most=True)


def _status(node: LocalNode) -> dict[str, Any] | None:
    """Return a node's status, None while it has no chain."""
    try:
        return node.client.get("/v1/status")
    except LedgerError:
        return None


async def _archive(cluster: Cluster, node: LocalNode, keeping: LocalNode, raws: list[bytes]) -> Figure:
    """Find the best rate of the node; then measure how fast it archives and drops while it seals at half of that.

    keeping: the same node, started so that it drops what is old.
    """
    left = deque((raw, BATCH_RECORDS) for raw in raws)
    load = Load(cluster, unfinal_records_max=UNFINAL_RECORDS_MAX)
    best_s = await load.run(left, seconds=BEST_S)
    best = load.submitted / best_s
    stop_all([node])
    keeping.start()
    keeping.wait_ready()
    began = time.monotonic()
    load = Load(cluster, unfinal_records_max=UNFINAL_RECORDS_MAX, records_per_s=best / 2)
    loading = asyncio.create_task(load.run(left, seconds=LOAD_S))
    while '"event": "archived blocks deleted"' not in keeping.log.read_text():
        if loading.done() or not keeping.is_running:
            raise RuntimeError(f"nothing was dropped under load; the log ends:\n{keeping.log_tail()}")
        await asyncio.sleep(0.2)
    took_s, sealed = time.monotonic() - began, load.final_records
    left.clear()
    await loading
    rates = f"{sealed / took_s:,.0f}/s became final; at best {best:,.0f}/s"
    return Figure(
        "archive_records_per_s",
        "archive and drop, under load",
        ARCHIVED_RECORDS / took_s,
        "/s",
        target=50_000,
        note=f"{ARCHIVED_RECORDS:,} in {took_s:.0f} s, while {rates}",
    )
