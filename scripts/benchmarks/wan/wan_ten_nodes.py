"""The traffic that a record causes on each of ten nodes, when each member posts one CDR a second."""

from typing import Final

from harness.wan.links import Conditions

from benchmarks.agent.steady_posts import post_cdrs
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from benchmarks.wan.wan_chain import needs_namespaces, running_chain

NODES: Final = scaled(10, 4)
WARM_UP_S: Final = scaled(5, 1)
LOAD_S: Final = sized(40, 2)


@needs_namespaces
def run() -> list[Figure]:
    """Measure within a steady load, so that as much traffic of earlier records is included as is left out of later."""
    with running_chain(Conditions.between(NODES, loss=0.005)) as chain:
        post_cdrs(chain.nodes * WARM_UP_S, NODES)
        bytes_before = sum(chain.network.received_bytes())
        took_s = post_cdrs(chain.nodes * LOAD_S, NODES)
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
