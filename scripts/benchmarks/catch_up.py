"""A node that comes back to a chain that went on without it: two real processes, one of which lacks a million records.

The chain has one voter, whose disk is filled before; the other member's node starts with nothing and is timed. Both do
nearly everything in one thread each. What such a thread waits for a core that others have is the machine's; what it
waits for otherwise is the program's, and counts like work.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import msgspec
from harness.local_processes import LocalNode, stop_all

from benchmarks.processes import main_thread_s
from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.solo import SoloChain, fill_chain
from benchmarks.traffic import prepare_records
from ledger.crypto import PrivateKey
from ledgerd.base.runtime.clock import now_ms
from ledgerd.setup.cluster import Cluster, ClusterNode, make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS

RECORDS = scaled(1_000_000, 4_000)
ROUNDS = scaled(3, 1)
"""The best counts: others slow the machine down by changing amounts."""
FILL_S = 240.0
CATCH_UP_S = 300.0
"""After this the node is taken not to come back at all."""
POLL_S = 0.1


@dataclass(frozen=True, slots=True)
class Round:
    """One way back: seconds that the main thread worked, that it waited for no core, and by the clock."""

    worked_s: float
    waited_s: float
    wall_s: float


def run() -> list[Figure]:
    """Measure from the moment at which the node's API answers until its final block is that of the other."""
    paths = prepare_records(RECORDS)
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        cluster = _make_network(Path(directory) / "cluster")
        ahead, behind = (LocalNode(place, ["--log-level", "warning"]) for place in cluster.nodes)
        chain = _chain_of(cluster, ahead.place)
        filled = fill_chain(ahead.place.data, paths, records_max=RECORDS, seconds=FILL_S, chain=chain)
        first, *_, last = [*sorted(os.sched_getaffinity(0))] * 2
        try:
            _start(ahead, first)
            rounds = [_come_back(ahead, behind, last) for _ in range(ROUNDS)]
        finally:
            stop_all([ahead, behind])
    best = min(rounds, key=lambda each: each.worked_s + each.waited_s)
    return [
        Figure(
            "catch_up_records_per_s",
            "a node that comes back",
            filled.records / (best.worked_s + best.waited_s),
            "/s",
            target=90_000,
            note=f"{best.worked_s:.1f} s of work, {best.waited_s:.1f} s of waiting; {best.wall_s:.1f} s by the clock",
        )
    ]


def _start(node: LocalNode, core: int) -> None:
    """Start a node bound to one core, as whoever starts it is: moved to and fro it would take a fifth more."""
    os.sched_setaffinity(0, {core})
    node.start()
    node.wait_ready()


def _come_back(ahead: LocalNode, behind: LocalNode, core: int) -> Round:
    """Let a node begin with nothing and catch up; it is stopped and its data gone afterwards."""
    _start(behind, core)
    began_s, before, other_before = time.monotonic(), main_thread_s(behind), main_thread_s(ahead)
    _until_level(ahead, behind)
    wall_s = time.monotonic() - began_s
    worked_s, queued_s = (now - then for now, then in zip(main_thread_s(behind), before, strict=True))
    # While it waited for an answer, the other may have waited for a core. Both may have waited at the same time: of two
    # such times only the longer one is surely the machine's.
    other_queued_s = main_thread_s(ahead)[1] - other_before[1]
    stop_all([behind])
    shutil.rmtree(behind.place.data)
    return Round(worked_s, max(0.0, wall_s - worked_s - max(queued_s, other_queued_s)), wall_s)


def _make_network(directory: Path) -> Cluster:
    """Return a network of two members with one seat: the first one's, since ties go by name."""
    parameters = msgspec.structs.replace(DEFAULT_PARAMETERS, producer_count=1)
    return make_cluster(directory, ["ahead", "behind"], genesis_time_ms=now_ms(), parameters=parameters)


def _chain_of(cluster: Cluster, place: ClusterNode) -> SoloChain:
    node_key, submit_key = (
        PrivateKey.from_pem((place.home / name).read_bytes(), where=name) for name in ("node.pem", "submit.pem")
    )
    return SoloChain(cluster.genesis, node_key, submit_key)


def _until_level(ahead: LocalNode, behind: LocalNode) -> None:
    """Return once the final block of ``behind`` is as high as that of ``ahead`` was. Raises RuntimeError."""
    goal = ahead.client.get("/v1/status")["final"]["height"]
    give_up = time.monotonic() + CATCH_UP_S
    while (height := behind.client.get("/v1/status")["final"]["height"]) < goal:
        if time.monotonic() > give_up or not behind.is_running:
            raise RuntimeError(f"at block {height:,} of {goal:,}; its log ends:\n{behind.log_tail()}")
        time.sleep(POLL_S)
