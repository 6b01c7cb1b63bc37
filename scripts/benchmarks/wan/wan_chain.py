"""The chain that the ``wan`` benchmarks measure: real nodes on emulated wide-area links."""

import functools
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from harness.local_processes import stop_all
from harness.wan.links import Conditions
from harness.wan.network import Network, open_network, unavailable_reason
from harness.wan.nodes import WanNode, move_to_hosts

from benchmarks.report import Figure
from benchmarks.rigs.processes import main_thread_s
from ledgerd.base.runtime.clock import now_ms
from ledgerd.setup.cluster import Cluster, make_cluster

START_S: Final = 90.0
CATCH_UP_S: Final = 300.0
POLL_INTERVAL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class WanChain:
    """A chain, with a node for each host of its network."""

    network: Network
    cluster: Cluster
    nodes: list[WanNode]


@dataclass(frozen=True, slots=True)
class CatchUp:
    """What a new node needed to fetch a chain.

    Attributes:
        took_s: from its first connection until it had the final block.
        busy_s: the part of that in which its main thread worked, or waited for a core.
        received_bytes: all IP packets since its start.
    """

    took_s: float
    busy_s: float
    received_bytes: int


def needs_namespaces(run: Callable[[], list[Figure]]) -> Callable[[], list[Figure]]:
    """Make a benchmark report the reason and return no figures if it cannot create its network."""

    @functools.wraps(run)
    def run_or_skip() -> list[Figure]:
        if reason := unavailable_reason():
            print(f"  skipped: {reason}", file=sys.stderr)
            return []
        return run()

    return run_or_skip


@contextmanager
def running_chain(conditions: Conditions, *, observers: Collection[int] = ()) -> Iterator[WanChain]:
    """Found a chain, and run its producers until the context ends. The observers' nodes are not started."""
    names = [f"carrier-{number + 1}" for number in range(len(conditions.mbit_per_s))]
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory, open_network(conditions) as network:
        cluster = make_cluster(
            Path(directory) / "cluster",
            names,
            genesis_time_ms=now_ms() // 1000 * 1000,
            name="bench",
            observers=[names[index] for index in observers],
        )
        cluster = move_to_hosts(cluster, network.hosts)
        nodes = [WanNode(*pair) for pair in zip(cluster.nodes, network.hosts, strict=True)]
        producers = [node for index, node in enumerate(nodes) if index not in observers]
        try:
            for node in producers:
                node.start()
            for node in producers:
                node.wait_ready(START_S)
            wait_for("the producers to connect", lambda: are_connected(producers), START_S)
            wait_for("the producers to sign", lambda: {*map(signing_state, producers)} == {"clear"}, START_S)
            yield WanChain(network, cluster, nodes)
        finally:
            stop_all(nodes)


def catch_up(chain: WanChain, index: int) -> CatchUp:
    """Start an observer's node, and wait until it has the first node's final block."""
    node = chain.nodes[index]
    goal = final_height(chain.nodes[0])
    bytes_before = chain.network.received_bytes()[index]
    node.start()
    node.wait_ready(START_S)
    wait_for("the new node to connect", lambda: peer_count(node) > 0, START_S)
    busy_before_s = sum(main_thread_s(node))
    took_s = wait_for("the new node to catch up", lambda: final_height(node) >= goal, CATCH_UP_S)
    return CatchUp(
        took_s=took_s,
        busy_s=sum(main_thread_s(node)) - busy_before_s,
        received_bytes=chain.network.received_bytes()[index] - bytes_before,
    )


def wait_for(what: str, condition: Callable[[], bool], limit_s: float) -> float:
    """Return the seconds until a condition was true. Raises RuntimeError after ``limit_s``."""
    began_s = time.monotonic()
    while not condition():
        if time.monotonic() - began_s > limit_s:
            raise RuntimeError(f"timed out after {limit_s:.0f} s waiting for {what}")
        time.sleep(POLL_INTERVAL_S)
    return time.monotonic() - began_s


def are_connected(nodes: Collection[WanNode]) -> bool:
    """Return whether each of the running nodes is connected to all others."""
    return all(peer_count(node) >= len(nodes) - 1 for node in nodes)


def peer_count(node: WanNode) -> int:
    return int(node.client.get("/v1/status")["peers"])


def reported_clock_error_s(node: WanNode) -> float:
    """Return by how much a node believes its clock to be wrong."""
    return float(abs(node.client.get("/v1/status")["clock_skew_ms"] or 0)) / 1000


def signing_state(node: WanNode) -> str:
    return str(node.client.get("/v1/status")["signing"]["state"])


def final_height(node: WanNode) -> int:
    return int(node.client.get("/v1/head")["final"]["height"])
