"""Finality of four nodes at 2,000 records a second, while 2 % of the packets are lost in each direction."""

import time
from pathlib import Path
from typing import Final

from harness.wan.links import Conditions

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.wan.wan_chain import needs_namespaces, running_chain
from benchmarks.wan.wan_load import members_of, settle, steady_load

RECORDS_PER_MEMBER_S: Final = scaled(500, 25)
LOAD_S: Final = scaled(30, 1)
LOSS: Final = 0.02
ALLOWED_ALGORITHMS: Final = Path("/proc/sys/net/ipv4/tcp_allowed_congestion_control")


@needs_namespaces
def run() -> list[Figure]:
    with running_chain(Conditions.between(4)) as chain:
        members = members_of(chain, range(4))
        chain.network.apply(Conditions.between(4, loss=LOSS))
        with steady_load(members, RECORDS_PER_MEMBER_S):
            time.sleep(LOAD_S)
        finality = settle(members)
    figure = finality.figure("wan_loss_final_s", "finality with 2 % loss", finality.median_s, target_s=4)
    allows_bbr = ALLOWED_ALGORITHMS.exists() and "bbr" in ALLOWED_ALGORITHMS.read_text().split()
    return [figure if allows_bbr else figure.with_note("this machine does not allow BBR")]
