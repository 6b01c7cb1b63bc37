"""What a node spends on a CDR that a proxy posts by itself, at a steady rate far below the node's limit."""

import secrets
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from harness.local_processes import LocalNode

from benchmarks.report import Figure
from benchmarks.rigs.processes import pid_of, running_cluster, tree_cpu_s, written_bytes
from benchmarks.scale import scaled, sized

CDRS_PER_S: Final = 50
WARM_UP_CDRS: Final = scaled(5 * CDRS_PER_S, 2)
CDRS: Final = sized(30 * CDRS_PER_S, 10)
TIMEOUT_S: Final = 60.0


def run() -> list[Figure]:
    """Measure within a steady load, so that as much work for earlier CDRs is included as is left out for later ones."""
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
        running_cluster(Path(directory), 1) as (_, (node,)),
    ):
        pid = pid_of(node)
        post_cdrs([node] * WARM_UP_CDRS, CDRS_PER_S)
        before_s = tree_cpu_s(pid)
        before_bytes = written_bytes(pid)
        took_s = post_cdrs([node] * CDRS, CDRS_PER_S)
        cpu_ms = 1e3 * (tree_cpu_s(pid) - before_s) / CDRS
        written_kb = (written_bytes(pid) - before_bytes) / 1e3 / CDRS
    label = f"a node's CPU time for a single CDR, at {CDRS_PER_S} a second"
    return [
        Figure("steady_post_cpu_ms", label, cpu_ms, "ms", note=f"{CDRS:,} in {took_s:.1f} s"),
        Figure("steady_post_written_kb", "what it writes to disk for it, in whole pages", written_kb, "kB"),
    ]


def post_cdrs(nodes: Sequence[LocalNode], per_s: int) -> float:
    """Post a CDR to each node of the list in turn, at an even rate; return the time that this took."""
    began_s = time.monotonic()
    # Responses may take longer than the interval between two posts, so the posts must not wait for each other.
    with ThreadPoolExecutor(4 * per_s) as pool:
        posts = []
        for count, node in enumerate(nodes, 1):
            posts.append(pool.submit(_post_cdr, node))
            time.sleep(max(0.0, began_s + count / per_s - time.monotonic()))
    for post in posts:
        post.result()
    return time.monotonic() - began_s


def _post_cdr(node: LocalNode) -> None:
    end_s = int(time.time()) - 5
    cdr = {
        "call_id": secrets.token_hex(16),
        "from_tag": "1",
        "sip_code": "200",
        "start_time": str(end_s - 60),
        "end_time": str(end_s),
    }
    (result,) = node.new_client(TIMEOUT_S).submit([cdr], path="/v1/ingest/kamailio")
    if not result.is_kept:
        raise RuntimeError(f"{node.name} rejected a CDR: {result.problem}")
