"""What a node concludes about its clock while it submits more than its link can carry. All nodes share one clock."""

import time
from typing import Final

from harness.wan.links import Conditions

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.wan.wan_chain import needs_namespaces, reported_clock_error_s, running_chain, signing_state
from benchmarks.wan.wan_load import Member, steady_load

RECORDS_PER_S: Final = 1_200
LOAD_S: Final = scaled(70, 2)
RECORDS_MAX: Final = scaled(100_000, 10_000)
SLOW: Final = 3


@needs_namespaces
def run() -> list[Figure]:
    skew_s = 0.0
    stopped_s = 0
    with running_chain(Conditions.between(4).with_limit(SLOW, 2)) as chain:
        member = Member(chain, SLOW, records_max=RECORDS_MAX)
        with steady_load([member], RECORDS_PER_S, interval_s=0.5):
            deadline_s = time.monotonic() + LOAD_S
            while time.monotonic() < deadline_s:
                time.sleep(1)
                skew_s = max(skew_s, reported_clock_error_s(member.node))
                stopped_s += signing_state(member.node) == "clock-off"
    return [
        Figure("wan_full_link_skew_s", "clock error reported on a full link", skew_s, "s"),
        Figure("wan_full_link_stopped_s", "sealing stopped because of it", stopped_s, "s", target=0, at_most=True),
    ]
