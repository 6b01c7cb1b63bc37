"""The other members' finality while one of four nodes is down, and another imports a file over 2 Mbit/s."""

import time
from typing import Final

from harness.local_processes import stop_all
from harness.wan.links import Conditions

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.wan.wan_chain import needs_namespaces, running_chain
from benchmarks.wan.wan_load import Member, members_of, settle, steady_load

RECORDS: Final = scaled(40_000, 1_000)
IMPORT_S: Final = 240
DOWN: Final = 2
IMPORTER: Final = 3
"""Every quorum needs its vote."""


@needs_namespaces
def run() -> list[Figure]:
    with running_chain(Conditions.between(4).with_limit(IMPORTER, 2)) as chain:
        stop_all([chain.nodes[DOWN]])
        others = members_of(chain, (0, 1))
        importer = Member(chain, IMPORTER)
        with steady_load(others, records_per_s=2, interval_s=1):
            began_s = time.monotonic()
            importer.submit(RECORDS, per_transaction=1_000)
            while importer.count_pending() and time.monotonic() - began_s < IMPORT_S:
                time.sleep(1)
        finality = settle(others)
        imported = settle([importer])
    return [
        finality.figure(
            "wan_import_others_final_s", "others' longest wait in an import", finality.longest_s, target_s=6
        ),
        imported.figure("wan_import_s", "the import over 2 Mbit/s", imported.longest_s),
    ]
