"""Finality of four nodes over good wide-area links."""

import time
from typing import Final

from harness.wan.links import Conditions

from benchmarks.report import Figure
from benchmarks.scale import sized
from benchmarks.wan.wan_chain import needs_namespaces, running_chain
from benchmarks.wan.wan_load import members_of, settle, steady_load

RECORDS_PER_MEMBER_S: Final = 25
LOAD_S: Final = sized(20, 1)


@needs_namespaces
def run() -> list[Figure]:
    with running_chain(Conditions.between(4)) as chain:
        members = members_of(chain, range(4))
        with steady_load(members, RECORDS_PER_MEMBER_S):
            time.sleep(LOAD_S)
        finality = settle(members)
    return [finality.figure("wan_good_final_s", "finality over good links", finality.median_s)]
