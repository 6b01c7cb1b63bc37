"""How many round trips a new node waits for when it catches up on transactions of one record each."""

from typing import Final

from harness.wan.links import Conditions

from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.wan.wan_chain import catch_up, needs_namespaces, running_chain
from benchmarks.wan.wan_load import Member, fill

TRANSACTIONS: Final = scaled(12_000, 100)
ROUND_TRIP_MS: Final = 150
NEW: Final = 1


@needs_namespaces
def run() -> list[Figure]:
    """Count waiting time rather than requests, because several requests can share a round trip."""
    conditions = Conditions.between(2, round_trip_ms=(ROUND_TRIP_MS, ROUND_TRIP_MS))
    with running_chain(conditions, observers=[NEW]) as chain:
        fill(Member(chain, 0), TRANSACTIONS, per_transaction=1)
        result = catch_up(chain, NEW)
    round_trips = 1000 * (result.took_s - result.busy_s) / ROUND_TRIP_MS
    note = f"busy for {result.busy_s:.1f} s"
    return [
        Figure("wan_small_transactions_s", "catching up on small transactions", result.took_s, "s", note=note),
        Figure("wan_round_trips", "its waiting time", round_trips, "round trips", target=30, at_most=True),
    ]
