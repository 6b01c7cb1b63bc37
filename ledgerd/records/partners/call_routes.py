"""A call's route: its partner, direction and trunk. It is decided once, and stored with the call.

Source: docs/operate/service.md, "Where a call goes".
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import astuple, replace

from ledger.cdr import Leg
from ledger.partner_references import NO_CALL
from ledgerd.cdr.numbers import DIGITS_MIN
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.matching import MatchedTrunk, MatchedTrunks
from ledgerd.cdr.trunks.number_formats import dial_string
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.partners.route_marks import make_mark

FROM_PARTNER: Final = "partner"
TO_PARTNER: Final = "own"
SLIP_BYTES_MAX: Final = 4_096
LOOP_SUFFIX: Final = "/onward"
"""Ends the Call-ID in the partner reference of the second record of a call that has one partner at both sides."""


class Renumbering(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Corrects the beginning of a recorded number. It has none of the digits that identify a person."""

    dropped: int = 0
    """How many characters are removed."""
    lead: str = ""
    """What is put in their place: a plus, and the country code if that was missing."""

    @classmethod
    def between(cls, recorded: str, number: str) -> Renumbering | None:
        """Return what turns a recorded callee into an international number; None if they are different numbers."""
        digits = dial_string(recorded)
        for length in range(len("+999") + 1) if number else ():
            if digits.endswith(kept := number[length:]):
                return cls(len(digits) - len(kept), number[:length])
        return None

    def apply(self, callee: bytes) -> bytes:
        """Return a recorded callee as it is corrected; one that was erased stays empty."""
        digits = dial_string(callee.decode("utf-8", "replace"))
        return (self.lead + digits[self.dropped :]).encode() if digits else callee


class CallRoute(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """How a call passed between this carrier and one partner. Only its trunk can contain personal data."""

    partner: str
    source: str = ""
    """FROM_PARTNER or TO_PARTNER if the CDR shows which way the call went; empty if its leg decides."""
    trunk_direction: str | None = None
    """INCOMING or OUTGOING by the partner's trunks, empty if they show neither; None if the leg decides."""
    trunk: str = ""
    """The name of the trunk, or the address or pattern of an assigned one; empty if it is unknown."""
    product: str = ""
    """The trunk's product, which selects the rates; empty for the partner's default product."""
    renumbering: Renumbering | None = None
    """Set once the call's product or number has been corrected."""
    post_dial_ms: int | None = None
    """With ``is_failover``, what the CDR shows and a record has no field for. Both are set on delivery."""
    is_failover: bool = False
    lrn_at: int | None = None
    """If the called number is ported, where the recorded CDR has its LRN; see ``ledgerd.cdr.ported_numbers``."""
    leg: Leg | None = None
    """The leg that the trunks at both ends show, unless the CDR names one. It is part of the record's key, so a call
    keeps it once it has been delivered. None: the carrier's default."""
    mos_gain_milli: int | None = None
    """By how much the MOS x 1000 of this side exceeds the record's; None if only that of the whole call is known. It is
    set on delivery."""

    @property
    def side(self) -> tuple[str, str]:
        """Tells the route from the other one of its call, which may be with the same partner."""
        return self.partner, self.source

    @property
    def ends(self) -> set[str]:
        """The directions that the trunks may show for a carrier that is now at the partner's end of the call."""
        # A trunk that showed no direction shows none for another carrier either.
        return {self.trunk_direction} if self.trunk_direction else {self.direction(Leg.ORIGINATING), ""}

    def leg_on_chain(self, *, is_own: bool) -> Leg | None:
        """Return ``leg`` for a record. On a chain that partners read, it does not reveal the call's other end."""
        if is_own or self.leg is None:
            return self.leg
        return Leg.TERMINATING if self.source == FROM_PARTNER else None

    def direction(self, leg: int) -> str:
        """Return INCOMING or OUTGOING for a call whose record has this leg."""
        is_terminating = leg == Leg.TERMINATING and self.source != TO_PARTNER
        return INCOMING if self.source == FROM_PARTNER or is_terminating else OUTGOING


class SideOfCall(NamedTuple):
    """What differs between the routes of a call. An empty number is to be taken from the CDR."""

    caller: str = ""
    called: str = ""
    post_dial_ms: int | None = None
    mos_gain_milli: int | None = None


class RoutingSlip(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What the router has decided about a call. It accompanies each document of the call to a chain's agent."""

    routes: tuple[CallRoute, ...]
    """The partners on that chain; of a transit call, first the one that it came from."""
    setup_ms: int = 0
    seconds: int = 0
    counted_for: tuple[str, ...] = ()
    """The partners for which the call is counted as delivered. Set only on the first document of an answered call."""
    called: tuple[str, ...] = ()
    """For each route, the called number as its trunk understood it; empty to take it from the CDR."""
    caller: str = ""
    """The same for the caller's number."""
    account: str = ""
    """On the carrier's chain, the partner whose side of the call this is."""
    is_further_side: bool = False
    """Whether another record has the call's energy: one on that chain, or in another of the carrier's services."""
    is_repeat: bool = False
    """The call was delivered before. If it has a record, this is a duplicate even if the CDRs differ."""
    generation: int = 0
    """Distinguishes the record from those of other calls with this Call-ID, such as the first pass of a call."""
    onward_caller: str = ""
    """The caller's number on the second route; ``caller`` is that on the first."""

    @property
    def leg(self) -> Leg | None:
        """The leg that the trunks give the call's first record; None for the carrier's default."""
        return self.routes[0].leg_on_chain(is_own=bool(self.account)) if self.routes else None

    def parties(self, route: int) -> tuple[str, str]:
        """Return the caller and the callee on one of its routes; each is empty if it is to be taken from the CDR."""
        caller = (route and self.onward_caller) or self.caller
        return caller, self.called[route] if route < len(self.called) else ""


def route_over(trunk: MatchedTrunk, linking: PartnerReferences) -> CallRoute:
    """Return the route of a call over a trunk."""
    source = "" if not trunk.is_certain else FROM_PARTNER if trunk.side == INCOMING else TO_PARTNER
    return CallRoute(
        partner=trunk.rule.partner,
        source=source,
        trunk_direction=trunk.shown_side if linking.do_trunks_decide or source == TO_PARTNER else None,
        trunk=trunk.rule.name,
        product=trunk.rule.product,
    )


def decide_routes(
    linking: PartnerReferences, sides: CallSides, partners: Sequence[str], matched: MatchedTrunks | None = None
) -> tuple[CallRoute, ...]:
    """Return the route with each partner of a call.

    partners: the one at its other end, or those at both ends. matched: its trunks, if they are already known.
    """
    matched = matched or linking.match(sides)
    routes = []
    for partner, side in zip(partners, (INCOMING, OUTGOING), strict=False):
        if (trunk := matched.of_partner(partner, side)) is not None:
            routes.append(route_over(trunk, linking))
        elif partner in linking.partners_at(sides.address(INCOMING)):
            # A sensitive call has kept only this address.
            routes.append(CallRoute(partner, FROM_PARTNER, INCOMING))
        else:
            routes.append(CallRoute(partner, trunk_direction="" if linking.do_trunks_decide else None))
    if len(routes) < 2:
        return tuple(routes)
    return (
        replace(routes[0], source=FROM_PARTNER, trunk_direction=INCOMING),
        replace(routes[1], source=TO_PARTNER, trunk_direction=OUTGOING),
    )


def leg_by_trunks(routes: Sequence[CallRoute], *, is_open: bool) -> Leg:
    """Return the leg of a call with these partners; originating unless its trunks show another.

    is_open: the trunk at one end of the call is unknown, so it may have a further partner.
    """
    sources = {route.source for route in routes}
    if sources == {FROM_PARTNER, TO_PARTNER}:
        return Leg.TRANSIT
    return Leg.TERMINATING if sources == {FROM_PARTNER} and not is_open else Leg.ORIGINATING


def slip_for_corrected(encoded: bytes, document: bytes, corrected: bytes) -> bytes:
    """Return the slip of a document that an operator has edited, without the numbers that were changed."""
    has_numbers = b"+" in encoded
    if not has_numbers or document == corrected:
        return encoded

    def unless_changed(number: str) -> str:
        ending = number[-DIGITS_MIN:].encode()
        return number if corrected.count(ending) >= document.count(ending) else ""

    slip = decode_slip(encoded)
    called = tuple(map(unless_changed, slip.called))
    caller, onward_caller = map(unless_changed, (slip.caller, slip.onward_caller))
    return encode_slip(replace(slip, called=called, caller=caller, onward_caller=onward_caller))


def slip_with_times(encoded: bytes, setup_ms: int, seconds: int | None) -> bytes:
    """Return a slip that counts its call at other times. seconds: None if they are not known."""
    slip = decode_slip(encoded)
    if not slip.counted_for:
        return encoded
    seconds = slip.seconds if seconds is None else seconds
    return encode_slip(
        replace(slip, setup_ms=setup_ms, seconds=seconds, counted_for=slip.counted_for if seconds else ())
    )


def only_counted(encoded: bytes) -> bytes:
    """Return a slip without its routes and numbers."""
    slip = decode_slip(encoded)
    return encode_slip(RoutingSlip((), slip.setup_ms, slip.seconds, slip.counted_for))


def talk_seconds(call: SourceCall) -> int:
    """Return the duration of a call, rounded up as it is billed; 0 if it was not answered or is a streaming session."""
    return max(0, -((call.answer_ms - call.end_ms) // 1000)) if call.answer_ms and call.stream is None else 0


def account_of_slip(encoded: bytes) -> str:
    """Return the account that a slip names; empty if it names none, or is empty or damaged."""
    try:
        return decode_slip(encoded).account if encoded else ""
    except msgspec.DecodeError, UnicodeDecodeError:
        # Its document must still become a dead letter.
        return ""


def route_with_lrn(route: CallRoute | None, lrn_at: int | None) -> str:
    """Return a record's route as it is stored, given the result of ``locate_lrn``."""
    if route is None:
        return ""
    return encode_routes((route if lrn_at == route.lrn_at else replace(route, lrn_at=lrn_at),))


@lru_cache(maxsize=4_096)
def mark_of_routes(stored: str, leg: int) -> bytes:
    """Return the mark of a record with this leg, given its routes as they are stored; zeros if it has none."""
    routes = decode_routes(stored)
    return make_mark(routes[0].direction(leg), routes[0].product, routes[0].lrn_at) if routes else NO_CALL


@lru_cache(maxsize=1_024)
def encode_routes(routes: tuple[CallRoute, ...]) -> str:
    """Return routes as they are stored. Each ends with ``is_failover``, or with the last later field that is set."""
    rows = [list(astuple(route)) for route in routes]
    for row in rows:
        while row[-1] is None:
            row.pop()
    return msgspec.json.encode(rows).decode()


@lru_cache(maxsize=1_024)
def decode_routes(text: str) -> tuple[CallRoute, ...]:
    """Return the routes that ``encode_routes`` wrote; none for an empty text."""
    return msgspec.json.decode(text, type=tuple[CallRoute, ...]) if text else ()


encode_slip: Final = msgspec.json.Encoder().encode
decode_slip: Final = msgspec.json.Decoder(RoutingSlip).decode
