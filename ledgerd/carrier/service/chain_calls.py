"""The calls that a chain has counted, and how long a call may take to be counted."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from ledgerd.agent.call_counts import CallCount
from ledgerd.carrier.billing.statements.own_calls import OwnCalls
from ledgerd.carrier.mediation.routed_calls.recent_deliveries import RECENT_MS
from ledgerd.carrier.mediation.router.router import COLLECT_MAX_S

PASSING_MS: Final = RECENT_MS
"""Calls that have been on their way for less than this are taken to have just ended."""
SYNC_WAIT_S: Final = 2.0
"""How long to wait for a chain's settlement to read the latest final block."""
DELIVERY_MS: Final = round(2_000 * COLLECT_MAX_S)
"""How long a delivered call may take until its agent knows its age."""


class ChainCalls(NamedTuple):
    """What the parts of an open chain have counted."""

    name: str
    agent: Sequence[CallCount]
    """The duplicates that a private chain has found, and the sums in a vault's counts."""
    settled: Sequence[OwnCalls]
    pending_since_ms: int | None
    """Calls that were delivered from then on may not have reached settlement; None if all have."""
    unfinal_since_ms: int | None = None
    """The same for the calls that are not final at the node, while ``pending_since_ms`` may be 0 out of caution."""
