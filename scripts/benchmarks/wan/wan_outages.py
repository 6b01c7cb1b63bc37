"""Bans and finality when the connections of two of four nodes die silently, again and again."""

import time
from typing import Final

from harness.wan.links import Conditions

from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from benchmarks.wan.wan_chain import needs_namespaces, running_chain
from benchmarks.wan.wan_load import members_of, settle, steady_load

OUTAGES: Final = sized(4, 1)
INTERVAL_S: Final = scaled(25, 1)
AFFECTED: Final = (2, 3)
"""No quorum remains without them."""


@needs_namespaces
def run() -> list[Figure]:
    with running_chain(Conditions.between(4)) as chain:
        members = members_of(chain, range(4))
        with steady_load(members, records_per_s=1, interval_s=1):
            for _ in range(OUTAGES):
                chain.network.forget_connections(AFFECTED)
                time.sleep(INTERVAL_S)
        finality = settle(members)
        bans = sum(node.log.read_text().count('"peer banned"') for node in chain.nodes)
    return [
        Figure("wan_outages_bans", "bans after silent outages", bans, "bans", target=0, at_most=True),
        finality.figure("wan_outages_final_s", "longest wait for finality in them", finality.longest_s, target_s=15),
    ]
