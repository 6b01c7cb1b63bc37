"""A call's route: its partner, direction and trunk. It is decided once, and stored with the call.

Source: docs/operate/service.md, "Where a call goes".
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import msgspec

from ledger.cdr import Leg
from ledgerd.cdr.partner_references import INCOMING, OUTGOING, PartnerReferences
from ledgerd.cdr.platforms.parsed_calls import SourceCall

FROM_PARTNER: Final = "partner"
TO_PARTNER: Final = "own"
SLIP_BYTES_MAX: Final = 4_096


class CallRoute(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """How a call passed between this carrier and one partner. Only its trunk can contain personal data."""

    partner: str
    source: str = ""
    """FROM_PARTNER or TO_PARTNER if the CDR shows which way the call went; empty if its leg decides."""
    trunk_direction: str | None = None
    """INCOMING or OUTGOING by the partner's trunks, empty if they show neither; None if the leg decides."""
    trunk: str = ""
    """The assigned address, network or pattern that the call matched; empty if it is unknown."""
    product: str = ""
    """The trunk's product, which selects the rates; empty for the partner's default product."""

    @property
    def ends(self) -> set[str]:
        """The directions that the trunks may show for a carrier that is now at the partner's end of the call."""
        # A trunk that showed no direction shows none for another carrier either.
        return {self.trunk_direction} if self.trunk_direction else {self.direction(Leg.ORIGINATING), ""}

    def direction(self, leg: int) -> str:
        """Return INCOMING or OUTGOING for a call whose record has this leg."""
        is_terminating = leg == Leg.TERMINATING and self.source != TO_PARTNER
        return INCOMING if self.source == FROM_PARTNER or is_terminating else OUTGOING


class RoutingSlip(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What the router has decided about a call. It accompanies each document of the call to a chain's agent."""

    routes: tuple[CallRoute, ...]
    """The partners on that chain; of a transit call, first the one that it came from."""
    setup_ms: int = 0
    seconds: int = 0
    counted_for: tuple[str, ...] = ()
    """The partners for which the call is counted as delivered. Set only on the first document of an answered call."""


def decide_route(linking: PartnerReferences, partner: str, address: str, raw: str) -> CallRoute:
    """Return the route of a call with a partner by the present trunks. address: where it came from. raw: its CDR."""
    trunk = linking.partner_trunk_of(partner, address, raw)
    if linking.is_to_partner(partner, address, raw):
        return CallRoute(partner, TO_PARTNER, OUTGOING, trunk)
    source = FROM_PARTNER if linking.is_from_partner(partner, address, raw) else ""
    return CallRoute(partner, source, linking.trunk_direction(partner, address, raw), trunk)


def decide_routes(linking: PartnerReferences, call: SourceCall, partners: Sequence[str]) -> tuple[CallRoute, ...]:
    """Return the route with each partner of a call. partners: the one at its other end, or those at both ends."""
    routes = tuple(decide_route(linking, partner, call.source_address, call.raw) for partner in partners)
    # The CDR of a leg to a partner has that partner's address in place of the caller's.
    if len(routes) < 2 or routes[0].source == TO_PARTNER:
        return routes
    first, onward = routes
    return (
        CallRoute(first.partner, FROM_PARTNER, INCOMING, first.trunk),
        CallRoute(onward.partner, TO_PARTNER, OUTGOING, onward.trunk),
    )


def talk_seconds(call: SourceCall) -> int:
    """Return the duration of a call, rounded up as it is billed; 0 if it was not answered or is a streaming session."""
    return max(0, -((call.answer_ms - call.end_ms) // 1000)) if call.answer_ms and call.stream is None else 0


@lru_cache(maxsize=1_024)
def encode_routes(routes: tuple[CallRoute, ...]) -> str:
    """Return routes as they are stored."""
    return msgspec.json.encode(routes).decode()


@lru_cache(maxsize=1_024)
def decode_routes(text: str) -> tuple[CallRoute, ...]:
    """Return the routes that ``encode_routes`` wrote; none for an empty text."""
    return msgspec.json.decode(text, type=tuple[CallRoute, ...]) if text else ()


encode_slip: Final = msgspec.json.Encoder().encode
decode_slip: Final = msgspec.json.Decoder(RoutingSlip).decode
