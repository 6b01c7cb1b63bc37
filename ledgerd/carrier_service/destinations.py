"""Chooses the chain that receives each partner's calls.

Source: docs/operate/service.md, "Where a call goes".
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from ledgerd.agent.routing.table import Destination


class ChainFacts(NamedTuple):
    """What decides whether a chain receives calls."""

    name: str
    is_shared: bool
    partners: Collection[str]
    founded_ms: int = 0
    agreements: Collection[str] = ()
    is_ready: bool = False
    """Whether its agent runs, and knows the present trunks."""
    is_closed: bool = False


def chain_of_each_partner(chains: Sequence[ChainFacts]) -> dict[str, ChainFacts]:
    """Return each partner's chain: its newest open private one, else the shared one, preferably with an agreement.

    Whether a chain is running plays no part, and a closed private chain is replaced by a shared one only if there is an
    agreement on that. Otherwise a failure would show a partner's calls to other carriers.
    """
    chosen = {}
    for partner in {name for chain in chains for name in chain.partners}:
        own = [chain for chain in chains if partner in chain.partners]
        was_private = any(not chain.is_shared for chain in own)
        ranked = [
            (not chain.is_shared, chain.is_shared and partner in chain.agreements, chain.founded_ms, place)
            for place, chain in enumerate(own)
            if not chain.is_closed and (not chain.is_shared or not was_private or partner in chain.agreements)
        ]
        if ranked:
            chosen[partner] = own[max(ranked)[-1]]
    return chosen


def destinations_of(chains: Sequence[ChainFacts], carrier: str, other_calls: str) -> dict[str, Destination]:
    """Return the destinations that can take calls now. other_calls: the chain for calls without a partner, if any."""
    found = {
        partner: Destination(chain.name, partner in chain.agreements)
        for partner, chain in chain_of_each_partner(chains).items()
        if chain.is_ready
    }
    if any(chain.name == other_calls and chain.is_ready and takes_other_calls(chain) for chain in chains):
        found[carrier] = Destination(other_calls, has_agreement=True)
    return found


def takes_other_calls(chain: ChainFacts) -> bool:
    """Return whether a chain may receive calls without a partner. A partner's private chain never does."""
    return not chain.is_closed and (chain.is_shared or not chain.partners)
