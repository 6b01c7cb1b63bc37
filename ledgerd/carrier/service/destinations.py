"""Chooses the chain that receives each partner's calls.

Source: docs/operate/service.md, "Where a call goes".
"""

from collections.abc import Collection, Mapping, Sequence
from itertools import pairwise
from types import MappingProxyType
from typing import NamedTuple

from ledger.partner_references import AgreementStarts, ReferenceSecret, secret_at
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.routed_calls.table import ALWAYS, Cover, Destination
from ledgerd.cdr.platforms.base import TIME_MS_MAX


class ChainFacts(NamedTuple):
    """What decides whether a chain receives calls."""

    name: str
    is_shared: bool
    partners: Collection[str]
    founded_ms: int = 0
    agreements: Mapping[str, Cover] = MappingProxyType({})
    """What the agreements with each partner cover."""
    is_ready: bool = False
    """Whether its agent runs, and knows the present trunks."""
    is_closed: bool = False
    without_keys: Collection[str] = ()
    """The partners whose latest agreement may need link keys that this carrier lacks."""
    chain_id: bytes = b""
    is_own_records: bool = False
    """Whether its partners are not members."""
    handovers: Mapping[str, int] = MappingProxyType({})
    """By such partner, from when its calls belong on another chain."""
    takes_history: bool = False
    """Whether it accepts calls of a year ago."""


def cover_of_agreements(links: Sequence[ReferenceSecret], starts: AgreementStarts) -> dict[str, Cover]:
    """Return what the agreements with each partner cover.

    starts: when they begin, as far as settlement has read their terms. Until it has, a first day is not covered,
    because it depends on the agreement's time zone.
    """
    starts = {(link.member_id, link.number): (link.day + 1) * DAY_MS for link in links} | dict(starts)
    covers = {}
    for partner in {link.member_id for link in links}:
        own = [link for link in links if link.member_id == partner]
        begins = {starts[partner, link.number] for link in own}
        ends = {(link.last_day + 1) * DAY_MS for link in own if link.last_day is not None}
        spans = pairwise(sorted({*begins, *ends, TIME_MS_MAX}))
        covers[partner] = tuple(span for span in spans if secret_at(own, starts, partner, span[0]) is not None)
    return covers


def chain_of_each_partner(chains: Sequence[ChainFacts]) -> dict[str, ChainFacts]:
    """Return each partner's chain: its newest open private one, else the shared one, preferably with an agreement.

    Whether a chain is running plays no part, and a closed private chain is replaced by a shared one only if there is an
    agreement on that. Otherwise a failure would show a partner's calls to other carriers.
    """
    chosen = {}
    for partner in {name for chain in chains for name in chain.partners}:
        own = [chain for chain in chains if partner in chain.partners]
        # An account that is based on our records alone keeps the calls until it is handed over.
        alone = [chain for chain in own if chain.is_own_records and not chain.is_closed]
        if alone and partner not in alone[0].handovers:
            chosen[partner] = alone[0]
            continue
        own = [chain for chain in own if not chain.is_own_records]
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
        partner: Destination(
            chain.name, chain.agreements.get(partner, ()), history_until_ms=TIME_MS_MAX if chain.takes_history else 0
        )
        for partner, chain in chain_of_each_partner(chains).items()
        if chain.is_ready and partner not in chain.without_keys
    }
    for chain in chains:
        for partner in chain.handovers:
            later = found.pop(partner, None)
            if later is not None and (chain.is_closed or (chain.is_ready and partner not in chain.without_keys)):
                found[partner] = _handed_over(chain, partner, later)
    if any(chain.name == other_calls and chain.is_ready and takes_other_calls(chain) for chain in chains):
        found[carrier] = Destination(other_calls, ALWAYS)
    return found


def _handed_over(chain: ChainFacts, partner: str, later: Destination) -> Destination:
    """Return the destination of a partner whose calls before a time stay in the account based on our records alone."""
    handover_ms = chain.handovers[partner]
    spans = [(first, min(end, handover_ms)) for first, end in chain.agreements.get(partner, ())]
    spans = [*(() if chain.is_closed else spans), *((max(first, handover_ms), end) for first, end in later.cover)]
    cover = tuple((first, end) for first, end in spans if first < end)
    return Destination(
        later.chain,
        cover,
        "" if chain.is_closed else chain.name,
        handover_ms,
        history_until_ms=handover_ms if chain.takes_history and not chain.is_closed else 0,
    )


def takes_other_calls(chain: ChainFacts) -> bool:
    """Return whether a chain may receive calls without a partner. A partner's private chain never does."""
    return not chain.is_closed and not chain.is_own_records and (chain.is_shared or not chain.partners)
