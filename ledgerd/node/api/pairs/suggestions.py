"""Suggests trunks for the calls that seem to be with another member.

They are only suggestions: anyone can claim an address, and the member that serves a number need not be the next hop.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from ledger.state.state import State
from ledgerd.base.schemas.pairs import TrunkSuggestion
from ledgerd.call_verification.numbering import Numbering
from ledgerd.cdr.trunks.matching import TrunkMatcher
from ledgerd.cdr.trunks.trunk_lists import CallAddresses

RANGE_PERCENT_MIN: Final = 90
"""A gateway that also gets calls to other numbers belongs to a transit carrier."""


def suggest_trunks(
    calls: Iterable[CallAddresses], matcher: TrunkMatcher, *, state: State, numbering: Numbering, member_id: str
) -> list[TrunkSuggestion]:
    """Return a suggestion for each address that is one member's endpoint, or gets calls to only its numbers."""
    owners = defaultdict[str, set[str]](set)
    for member, url in _published_urls(state, numbering):
        with suppress(ValueError):
            owners[str(ip_address(urlsplit(url).hostname or ""))].add(member)
    seen = Counter[str]()
    holders = defaultdict[str, Counter[str]](Counter)
    for call in calls:
        seen.update(filter(_is_address, {call.source, call.destination}))
        if call.callee:
            held = numbering.holder_of(call.callee.removeprefix("+"))
            holders[call.destination][held.member_id if held else ""] += 1
    suggestions = []
    for address, count in seen.most_common():
        ((holder, to_holder),) = holders[address].most_common(1) or [("", 0)]
        if len(owners[address]) == 1:
            (partner,) = owners[address]
            evidence = f"which {partner} has published as its own"
        elif holder and 100 * to_holder >= RANGE_PERCENT_MIN * holders[address].total():
            partner = holder
            evidence = f"which gets calls to {partner}'s numbers"
        else:
            continue
        if partner != member_id and not matcher.rules_at(address):
            text = f"{count:,} call{'s' * (count != 1)} passed {address}, {evidence}"
            suggestions.append(
                TrunkSuggestion(partner, address, count, text, f"ledgerctl trunks add {partner} {address}")
            )
    return suggestions


def _published_urls(state: State, numbering: Numbering) -> Iterator[tuple[str, str]]:
    for member, candidate in state.candidates.items():
        yield member, candidate.endpoint
    for member in state.members:
        for point in numbering.points_of(member):
            yield member, "//" + point.address.partition(":")[2].partition(";")[0]


def _is_address(text: str) -> bool:
    """Return whether a CDR's text is an IP address, and so is safe in a command."""
    with suppress(ValueError):
        return "%" not in text and bool(ip_address(text))
    return False
