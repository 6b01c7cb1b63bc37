"""Converts generated days into two carriers' records, in the order in which they become final."""

from collections.abc import Sequence
from dataclasses import replace
from decimal import Decimal
from hashlib import sha256

from ledger.cdr import Leg
from ledgerd.carrier.billing.formats.price_lists import PriceRow
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.legs.called_numbers import HashedCalledNumber
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms, ReportedPrice
from ledgerd.carrier.settlement.calls.live_matching import LiveMatcher
from tests.ledgerd.rating.days import PRICE_COLUMNS, Call, Day

MINUTE_MS = 60_000
WAIT_MS = 300_000
LAG_MS = 1_500
"""From the end of a call to its record being final."""


def token(*parts: object) -> int:
    """Return what is kept of a token."""
    return int.from_bytes(sha256(repr(parts).encode()).digest()[:8]) >> 1


def prices() -> list[PriceRow]:
    """Return the price list of the made-up days as terms have it."""
    units = [(row[0], *(int(Decimal(one).scaleb(8)) for one in row[1:3]), *row[3:]) for row in PRICE_COLUMNS]
    return [PriceRow(prefix, 0, None, rate, fee, least, step, "") for prefix, rate, fee, least, step in sorted(units)]


class Carrier:
    """One side: its calls, and what ``ledger-settle run`` makes of both sides' records."""

    def __init__(self, name: str, partner: str, calls: Sequence[Call], leg: Leg) -> None:
        self.leg = leg
        self._partner = partner
        self._called = {(call.setup_ms, call.call_id): call.called for call in calls}
        self.tables = CallDatabase(None, bytes(32), name, WAIT_MS)
        self.matching = LiveMatcher(self.tables, self.ask)
        deck = prices()
        self.terms = PartnerTerms(partner, 1, "EUR", ours=deck, theirs=deck)
        self.matching.set_terms([self.terms])
        self.numbers: dict[str, str] = {}

    def ask(self, terms: PartnerTerms, records: Sequence[RecordToMatch]) -> list[HashedCalledNumber]:
        """Answer as the agent does."""
        found = []
        for record in records:
            called = self.numbers[record.place]
            first = (record.start_ms - terms.clock_tolerance_ms) // MINUTE_MS
            last = (record.start_ms + terms.clock_tolerance_ms) // MINUTE_MS
            minutes = [token(called, minute) for minute in range(first, last + 1)]
            found.append(
                HashedCalledNumber(called[: terms.digits], token(called), first, minutes, is_from_partner=False)
            )
        return found

    def seen(self, place: int, call: Call, *, is_ours: bool, leg: Leg) -> RecordToMatch:
        """Return the record of a call as this side sees it."""
        name = f"{'ours' if is_ours else 'theirs'}/{place}"
        if is_ours:
            self.numbers[name] = call.called
        talk_ms = 0 if call.answer_ms is None else call.end_ms - call.answer_ms
        keys = (token("id", call.call_id), token(call.called, call.setup_ms // MINUTE_MS))
        return RecordToMatch(self._partner, 1, is_ours, name, b"", leg, call.setup_ms, call.answer_ms, talk_ms, *keys)


def follow(day: Day, steps: int = 40, told: Sequence[ReportedPrice] = ()) -> tuple[Carrier, Carrier]:
    """Have both carriers follow a day to its end, in so many steps; told: what alfa has been told before."""
    sides = (Carrier("alfa", "bravo", day.ours, Leg.ORIGINATING), Carrier("bravo", "alfa", day.theirs, Leg.TERMINATING))
    sides[0].matching.set_terms([replace(sides[0].terms, reported_prices=told)])
    calls = [
        (call.end_ms, place, side, call)
        for side, one in enumerate((day.ours, day.theirs))
        for place, call in enumerate(one)
    ]
    calls.sort(key=lambda one: one[:3])
    size = -(-len(calls) // steps)
    for height, first in enumerate(range(0, len(calls), size), 1):
        part = calls[first : first + size]
        for number, carrier in enumerate(sides):
            records = [
                carrier.seen(place, call, is_ours=side == number, leg=sides[side].leg) for _, place, side, call in part
            ]
            carrier.matching.add_records(records, height, part[-1][0] + LAG_MS)
    for carrier in sides:
        carrier.matching.add_records([], steps + 1, calls[-1][0] + 2 * WAIT_MS)
        carrier.tables.mark_synced(steps + 1)
    return sides
