"""How soon one carrier's node knows what another one says of a call: idle, and while both take in records."""

import asyncio
import tempfile
import time
from pathlib import Path
from typing import Final

from benchmarks.node.four_nodes import UNFINAL_RECORDS_MAX, sign_for
from benchmarks.report import Figure
from benchmarks.rigs.load import Load, percentile
from benchmarks.rigs.processes import running_cluster
from benchmarks.rigs.traffic import prepare_records
from benchmarks.scale import scaled
from ledgerd.setup.cluster import Cluster

PROGRAM: Final = ("-m", "benchmarks.verification.wire_node")
IDLE_S: Final = scaled(10.0, 0.5)
LOAD_S: Final = scaled(20.0, 0.5)
SETTLE_S: Final = scaled(3.0, 0.5)
"""Until the nodes have each other's keys."""
FIRST_S: Final = 60.0
"""How long the first message of a measurement may take."""
HEARD_MIN: Final = scaled(200, 1)
"""Fewer say nothing of 99 in 100. A node whose event loop is busy announces fewer calls than it should."""
RECORDS: Final = scaled(1_500_000, 4_000)


def run() -> list[Figure]:
    """Measure between two nodes."""
    paths = prepare_records(RECORDS)
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        running_cluster(Path(directory), 2, program=PROGRAM) as (cluster, _),
    ):
        raws = sign_for(cluster, paths, RECORDS)
        time.sleep(SETTLE_S)
        began_s = _first_heard_s(cluster, time.time())
        time.sleep(IDLE_S)
        load, loaded_s = Load(cluster, unfinal_records_max=UNFINAL_RECORDS_MAX), time.time()
        took_s = asyncio.run(load.run(raws, seconds=LOAD_S))
        idle = _heard(cluster, began_s, IDLE_S)
        busy = _heard(cluster, _first_heard_s(cluster, loaded_s), LOAD_S)
    return [
        _figure("wire_p99_ms", "said by one node, known by the other, 99 of 100", idle),
        _figure(
            "wire_busy_p99_ms",
            "the same while both take in records",
            busy,
            f"; {load.final_records / took_s:,.0f} records/s",
        ),
    ]


def _messages(cluster: Cluster) -> list[tuple[float, float]]:
    """Return when each message that was heard so far was sent, in seconds, and how many milliseconds it took."""
    files = [file for node in cluster.nodes if (file := node.home / "heard").exists()]
    lines = [line.split() for file in files for line in file.read_text("ascii").split("\n")[:-1]]
    return [(int(sent_us) / 1e6, int(took_us) / 1_000) for sent_us, took_us in lines]


def _first_heard_s(cluster: Cluster, since_s: float) -> float:
    """Wait until a message is heard that was sent since some time, and return when it was sent."""
    give_up = time.monotonic() + FIRST_S
    while not (times_s := [sent_s for sent_s, _ in _messages(cluster) if sent_s >= since_s]):
        if time.monotonic() > give_up:
            raise RuntimeError(f"no message came in {FIRST_S:g} s")
        time.sleep(0.1)
    return min(times_s)


def _heard(cluster: Cluster, began_s: float, seconds: float) -> list[float]:
    """Return how many milliseconds each message took that was sent in some time, in ascending order."""
    took_ms = sorted(each_ms for sent_s, each_ms in _messages(cluster) if began_s <= sent_s < began_s + seconds)
    if len(took_ms) < HEARD_MIN:
        raise RuntimeError(f"{len(took_ms)} messages came in {seconds:g} s")
    return took_ms


def _figure(key: str, what: str, took_ms: list[float], note: str = "") -> Figure:
    said = f"half {percentile(took_ms, 50):.2f} ms, at most {took_ms[-1]:.1f} ms, of {len(took_ms):,}{note}"
    return Figure(key, what, percentile(took_ms, 99), "ms", target=100, at_most=True, note=said)
