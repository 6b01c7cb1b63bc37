"""How much a new node downloads when it catches up from three peers over 2 Mbit/s."""

from typing import Final

from harness.wan.links import Conditions

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.wan.wan_chain import catch_up, needs_namespaces, running_chain
from benchmarks.wan.wan_load import Member, fill

RECORDS: Final = scaled(50_000, 1_000)
NEW: Final = 3


@needs_namespaces
def run() -> list[Figure]:
    conditions = Conditions.between(4, round_trip_ms=(150, 150)).with_limit(NEW, 2)
    with running_chain(conditions, observers=[NEW]) as chain:
        member = Member(chain, 0)
        fill(member, RECORDS, per_transaction=1_000)
        result = catch_up(chain, NEW)
    return [
        Figure(
            "wan_download_ratio",
            "download over 2 Mbit/s, to the records' size",
            result.received_bytes / member.record_bytes,
            "times",
            target=1.2,
            at_most=True,
            note=f"{result.received_bytes / 1e6:.1f} MB in {result.took_s:.0f} s",
        )
    ]
