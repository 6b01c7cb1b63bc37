"""What a node concludes about its clock while it submits more than its link can carry. All nodes share one clock."""

from __future__ import annotations

import time
from typing import Final

from harness.wan.links import Conditions

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.wan_chain import (
    needs_namespaces,
    running_chain,
)
from benchmarks.wan_load import Member, steady_load

RECORDS_PER_S: Final = 1_200
LOAD_S: Final = scaled(38, 2)
SLOW: Final = 3


@needs_namespaces
def run() -> list[Figure]:
    statuses = []
    with running_chain(Conditions.between(4).with_limit(SLOW, 2)) as chain:
        member = Member(chain, SLOW)
        with steady_load([member], RECORDS_PER_S, interval_s=0.5):
            for _ in range(LOAD_S):
                time.sleep(1)
                statuses.append(member.node.client.get("/v1/status"))
    stopped_s = sum(status["signing"]["state"] == "clock-off" for status in statuses)
    skew_s = max(abs(status["clock_skew_ms"] or 0) for status in statuses) / 1000
    return [
        Figure("wan_full_link_skew_s", "clock error reported on a full link", skew_s, "s"),
        Figure("wan_full_link_stopped_s", "sealing stopped because of it", stopped_s, "s", target=0, at_most=True),
    ]
