"""The traffic that a record causes on each of ten nodes, when each member posts one CDR a second."""

from __future__ import annotations

import secrets
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from harness.wan.links import Conditions
from harness.wan.nodes import API_TIMEOUT_S, WanNode

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.wan_chain import WanChain, needs_namespaces, running_chain

NODES: Final = scaled(10, 4)
WARM_UP_S: Final = scaled(5, 1)
LOAD_S: Final = scaled(40, 2)


@needs_namespaces
def run() -> list[Figure]:
    """Measure within a steady load, so that as much traffic of earlier records is included as is left out of later."""
    with running_chain(Conditions.between(NODES, loss=0.005)) as chain:
        _post_cdrs(chain, WARM_UP_S)
        bytes_before = sum(chain.network.received_bytes())
        took_s = _post_cdrs(chain, LOAD_S)
        bytes_per_node = (sum(chain.network.received_bytes()) - bytes_before) / NODES
    records = NODES * LOAD_S
    return [
        Figure(
            "wan_record_bytes",
            f"received by each of {NODES} nodes for a record",
            bytes_per_node / records,
            "bytes",
            target=3_000,
            at_most=True,
            note=f"{records} records in {took_s:.0f} s",
        )
    ]


def _post_cdrs(chain: WanChain, seconds: int) -> float:
    """Post one CDR a second to each node, evenly staggered; return the time that this took."""
    began_s = time.monotonic()
    # Responses take longer than the interval between two posts, so the posts must not wait for each other.
    with ThreadPoolExecutor(4 * NODES) as pool:
        posts = []
        for count, node in enumerate(chain.nodes * seconds, 1):
            posts.append(pool.submit(_post_cdr, node))
            time.sleep(max(0.0, began_s + count / NODES - time.monotonic()))
    for post in posts:
        post.result()
    return time.monotonic() - began_s


def _post_cdr(node: WanNode) -> None:
    end_s = int(time.time()) - 5
    cdr = {
        "call_id": secrets.token_hex(16),
        "from_tag": "1",
        "sip_code": "200",
        "start_time": str(end_s - 60),
        "end_time": str(end_s),
    }
    (result,) = node.new_client(API_TIMEOUT_S).submit([cdr], path="/v1/ingest/kamailio")
    if not result.is_kept:
        raise RuntimeError(f"{node.name} rejected a CDR: {result.problem}")
