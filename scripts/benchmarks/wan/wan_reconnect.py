"""How long four nodes take to reconnect when a partition into halves ends."""

import time
from typing import Final

from harness.wan.links import Conditions

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.wan.wan_chain import WanChain, are_connected, needs_namespaces, peer_count, running_chain, wait_for

DIALLING_S: Final = scaled((12, 21), (1,))
"""How long each partition continues after the nodes have noticed it. The kernel repeats a SYN at growing intervals, so
a single length could end just before one by chance."""
LIMIT_S: Final = 90


@needs_namespaces
def run() -> list[Figure]:
    noticed_s = []
    reconnected_s = []
    with running_chain(Conditions.between(4, round_trip_ms=(150, 150))) as chain:
        network = chain.network
        for dialling_s in DIALLING_S:
            network.apply(network.baseline.with_cut((0, 1), (2, 3)))
            noticed_s.append(wait_for("the nodes to disconnect", lambda: _are_split(chain), LIMIT_S))
            time.sleep(dialling_s)
            network.apply(network.baseline)
            reconnected_s.append(wait_for("the nodes to reconnect", lambda: are_connected(chain.nodes), LIMIT_S))
    return [
        Figure("wan_notice_s", "noticing a partition", max(noticed_s), "s", target=10, at_most=True),
        Figure("wan_reconnect_s", "reconnecting after it", max(reconnected_s), "s", target=4, at_most=True),
    ]


def _are_split(chain: WanChain) -> bool:
    return all(peer_count(node) <= 1 for node in chain.nodes)
