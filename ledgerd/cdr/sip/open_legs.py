"""The legs that have no record yet, indexed by their dialogs and by what they may share with other legs of a call."""

from collections import Counter
from collections.abc import Iterator
from typing import Final

import msgspec

from ledgerd.cdr.sip.calls import SIMULTANEOUS_MS, Call
from ledgerd.cdr.sip.joining import Link, are_simultaneous, distance_ms, find_link, is_one_host
from ledgerd.cdr.sip.legs import DIALOGS_MAX, INVITES_MAX, Leg
from ledgerd.cdr.sip.messages import Message, digest
from ledgerd.cdr.sip.outcomes import Outcome, decide

CANDIDATES_MAX: Final = 16
"""How many of the latest legs with the same identifier or number are considered for a join."""
NEIGHBOURS_MAX: Final = 64
NEAREST_MAX: Final = 2
CHAIN_MAX: Final = 8
"""The maximum number of legs in a row that are joined."""


class OpenLeg(msgspec.Struct, eq=False, gc=False):
    """A leg without a record."""

    leg: Leg
    number: int
    """Its position in the order of arrival."""
    ringing_from: bytes | None
    """The address whose quota of unanswered legs it uses; None once it is answered."""
    messages: int = 0
    check_ms: int = 0
    """When the tracker next checks whether it is over."""
    ending_since_ms: int = 0
    """Since when it only waits for late messages; 0 if it does not."""
    callee_tags: tuple[str, ...] = ()
    links: tuple[int, ...] = ()
    neighbours: tuple[int, ...] = ()
    """The numbers of legs that may belong to the same call."""
    cached: Outcome | None = None
    """The outcome, until the next message arrives."""

    @property
    def outcome(self) -> Outcome:
        """Return what the leg amounts to by the messages so far."""
        if self.cached is None:
            self.cached = decide(self.leg)
        return self.cached

    @property
    def is_full(self) -> bool:
        """Return whether another INVITE could displace the evidence of an answered call."""
        invites = self.leg.invites
        return len(self.callee_tags) >= DIALOGS_MAX or (
            len(invites) >= INVITES_MAX and all(hop.answers for hop in invites)
        )

    @property
    def joinable_call(self) -> Call | None:
        """Return the leg's call, if it has exactly one and no part of it has a record."""
        calls = self.outcome.calls
        return calls[0] if len(calls) == 1 and not self.leg.recorded_until_ms else None


class OpenLegs:
    """All legs without a record.

    Attributes:
        by_number: the legs, oldest first.
        ringing: the number of unanswered legs from each address.
    """

    def __init__(self) -> None:
        self.by_number: dict[int, OpenLeg] = {}
        self.ringing: Counter[bytes] = Counter()
        self._by_caller: dict[tuple[str, str], OpenLeg] = {}
        self._by_callee: dict[tuple[str, str], OpenLeg] = {}
        self._by_link: dict[int, tuple[OpenLeg, ...]] = {}
        self._last_number = 0

    def find(self, message: Message) -> OpenLeg | None:
        """Return the leg of a message."""
        sender = message.call_id, message.from_tag
        entry = self._by_caller.get(sender)
        if entry is not None or (message.method == "INVITE" and not message.to_tag):
            return entry
        receiver = message.call_id, message.to_tag
        entry = self._by_caller.get(receiver)
        if entry is not None or message.method == "INVITE":
            return entry
        # A server may have changed the caller's tag.
        return self._by_callee.get(receiver) or self._by_callee.get(sender)

    def find_answered(self, call_id: bytes) -> OpenLeg | None:
        """Return an answered leg with this Call-ID."""
        text = call_id.decode("utf-8", "replace")
        candidates = self._by_link.get(digest(call_id), ())
        return next((entry for entry in candidates if entry.ringing_from is None and entry.leg.call_id == text), None)

    def add(self, leg: Leg, ringing_from: bytes | None) -> OpenLeg:
        """Add a leg."""
        self._last_number += 1
        entry = OpenLeg(leg, self._last_number, ringing_from)
        self.by_number[entry.number] = self._by_caller[leg.call_id, leg.tag] = entry
        if ringing_from is not None:
            self.ringing[ringing_from] += 1
        return entry

    def mark_answered(self, entry: OpenLeg, tag: str) -> bool:
        """Note an answer with this callee's tag; return whether it is new."""
        self._stop_ringing(entry)
        if tag in entry.callee_tags or len(entry.callee_tags) >= DIALOGS_MAX:
            return False
        entry.callee_tags += (tag,)
        self._by_callee.setdefault((entry.leg.call_id, tag), entry)
        return True

    def update_links(self, entry: OpenLeg) -> None:
        """Index a leg by its identifiers and numbers, and introduce it to the legs that share one."""
        leg = entry.leg
        parties = [hash((role, key)) for pair in leg.numbers for role, key in enumerate(pair) if key]
        for link in (*leg.ids, *map(hash, leg.numbers), *parties):
            if link in entry.links:
                continue
            entry.links += (link,)
            others = self._by_link.get(link, ())
            self._by_link[link] = (*others[1 - CANDIDATES_MAX :], entry)
            for other in others:
                if other.number not in entry.neighbours and _may_be_one_call(other, entry):
                    self._introduce(entry, other)
                    self._introduce(other, entry)

    def remove(self, entry: OpenLeg) -> None:
        """Remove a leg."""
        call_id = entry.leg.call_id
        self._stop_ringing(entry)
        del self.by_number[entry.number], self._by_caller[call_id, entry.leg.tag]
        for tag in entry.callee_tags:
            if self._by_callee.get((call_id, tag)) is entry:
                del self._by_callee[call_id, tag]
        for link in entry.links:
            others = tuple(other for other in self._by_link.pop(link, ()) if other is not entry)
            if others:
                self._by_link[link] = others

    def first_leg(self, entry: OpenLeg) -> OpenLeg:
        """Return the leg of the same call that is nearest to the caller."""
        for _ in range(CHAIN_MAX):
            inbound = self._inbound_leg(entry)
            if inbound is None:
                break
            entry = inbound
        return entry

    def outbound_legs(self, inbound: OpenLeg) -> list[OpenLeg]:
        """Return the legs that a server began for this one."""
        fits = [(fit, other) for other in self._neighbours(inbound) if (fit := _fit(inbound, other)) is not None]
        fits.sort(key=lambda pair: pair[0])
        # Of many answered calls between the same parties, only the nearest in time are worth a closer look.
        talks = [other for (link, _), other in fits if link is not Link.IDENTIFIER and _is_conversation(other)]
        fits = [(fit, other) for fit, other in fits if other not in talks[NEAREST_MAX:]]
        own = [(fit, other) for fit, other in fits if self._inbound_leg(other) is inbound]
        # Numbers alone never join two conversations to one inbound leg.
        talks = [other for fit, other in own if fit[0] is not Link.IDENTIFIER and _is_conversation(other)]
        legs = [other for _, other in own if other not in talks[1:]]
        call = inbound.joinable_call
        if call is not None and not any(
            bool(other.outcome.calls[0].answer_ms) >= bool(call.answer_ms) for other in legs
        ):
            # Identical calls at the same moment: any pairing gives the same records.
            legs += [
                other
                for fit, other in fits
                if fit[0] is not Link.IDENTIFIER
                and other not in legs
                and are_simultaneous(call, other.outcome.calls[0])
            ][:1]
        return legs

    def _inbound_leg(self, outbound: OpenLeg) -> OpenLeg | None:
        call = outbound.joinable_call
        if call is None or call.is_received:
            return None
        fits = [(fit, other) for other in self._neighbours(outbound) if (fit := _fit(other, outbound)) is not None]
        return min(fits, key=lambda pair: pair[0])[1] if fits else None

    def _neighbours(self, entry: OpenLeg) -> Iterator[OpenLeg]:
        return (self.by_number[number] for number in entry.neighbours if number in self.by_number)

    def _introduce(self, entry: OpenLeg, other: OpenLeg) -> None:
        if len(entry.neighbours) >= NEIGHBOURS_MAX:
            entry.neighbours = tuple(neighbour.number for neighbour in self._neighbours(entry))
        if len(entry.neighbours) < NEIGHBOURS_MAX and other.number not in entry.neighbours:
            entry.neighbours += (other.number,)

    def _stop_ringing(self, entry: OpenLeg) -> None:
        address = entry.ringing_from
        entry.ringing_from = None
        if address is not None:
            self.ringing[address] -= 1
            if not self.ringing[address]:
                del self.ringing[address]


def _may_be_one_call(first: OpenLeg, second: OpenLeg) -> bool:
    """Return whether two legs are worth comparing when they end. This is a cheap test of their first INVITEs."""
    one = first.leg.invites[0]
    other = second.leg.invites[0]
    if not (one.from_server or other.from_server) or one.client == other.client:
        return False
    link = find_link(first.leg, second.leg)
    if link is Link.ONE_PARTY:
        return first.ringing_from is not None or abs(one.time_ms - other.time_ms) <= SIMULTANEOUS_MS
    return link is not None


def _fit(inbound: OpenLeg, outbound: OpenLeg) -> tuple[Link, int] | None:
    """Return what two legs share, and how far their times are apart; None if they are not one call."""
    first = inbound.joinable_call
    second = outbound.joinable_call
    if first is None or second is None:
        return None
    if not first.is_received:
        # If both could be the inbound leg, the addresses decide, or else the order.
        is_forward = is_one_host(first, second)
        is_backward = is_one_host(second, first)
        is_later = (first.setup_ms, inbound.number) > (second.setup_ms, outbound.number)
        if is_later if is_forward == is_backward else is_backward:
            return None
    link = find_link(inbound.leg, outbound.leg)
    distance = None if link is None else distance_ms(first, second, link)
    return None if link is None or distance is None else (link, distance)


def _is_conversation(entry: OpenLeg) -> bool:
    call = entry.outcome.calls[0]
    return bool(call.answer_ms) and not call.is_brief
