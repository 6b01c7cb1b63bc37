"""Examines both sides of calls: their trunks and numbers, and the prices that decide whether a doubt matters.

Source: docs/operate/trunks.md, "Calls that need a decision".
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from ledger.errors import LedgerError
from ledgerd.carrier.mediation.routed_calls.open_sides import NUMBER_FORMAT, PROBLEM_AT, OpenSide
from ledgerd.carrier.mediation.routed_calls.quotes import PriceCalls, Quote, QuotedCall, without_rates
from ledgerd.carrier.mediation.routed_calls.table import Route, RoutingTable
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.ported_numbers import COUNTRY, find_lrn
from ledgerd.cdr.side_figures import SideFigures, find_side_figures
from ledgerd.cdr.trunks.assigned import Trunk, trunks_of_call
from ledgerd.cdr.trunks.call_numbers import CalledNumber, NumberReader
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.format_evidence import EvidenceRecorder, FormatEvidence
from ledgerd.cdr.trunks.matching import MatchKey
from ledgerd.records.partners.call_routes import CallRoute, SideOfCall, talk_seconds


class ReadCall(NamedTuple):
    """A call with its route, and its numbers as its trunks understand them."""

    call: SourceCall
    route: Route
    called: dict[str, CalledNumber]
    """With ``callers``, by side."""
    callers: dict[str, str]
    trunks: Sequence[Trunk] = ()

    @classmethod
    def of(
        cls,
        call: SourceCall,
        route: Route,
        numbers: NumberReader,
        trunks: Sequence[Trunk] = (),
        sides: CallSides | None = None,
    ) -> ReadCall:
        """Read the numbers of a call. Those of a sensitive call must not be passed on. sides: if already read."""
        if call.is_sensitive or not route.routes:
            ends = INCOMING, OUTGOING
            return cls(call, route, dict.fromkeys(ends, CalledNumber()), dict.fromkeys(ends, ""), trunks)
        called = numbers.read_called(sides or CallSides.of_call(call), route.matched, call.caller)
        return cls(call, route, called, numbers.read_callers(call, route.matched), trunks)

    def sides(self) -> list[tuple[CallRoute, str, CalledNumber]]:
        """Return the route, the direction and the called number with each partner."""
        pairs = zip(self.route.routes, self.route.directions, strict=True)
        return [(route, direction, self.called[direction]) for route, direction in pairs]

    def side_with(self, direction: str, called: str, figures: tuple[SideFigures, SideFigures]) -> SideOfCall:
        """Return one side of the call, with the called number that was decided on."""
        incoming, outgoing = figures
        return SideOfCall(self.callers[direction], called, *(outgoing if direction == OUTGOING else incoming))

    def to_price(self, route: CallRoute, direction: str) -> list[QuotedCall]:
        """Return the call with one partner, under each reading of its number."""
        call = self.call
        called = self.called[direction]
        numbers = [called.number] if called.number else [reading.number for reading in called.readings]
        return [
            QuotedCall(
                partner=route.partner,
                direction=direction,
                product=route.product,
                called=number,
                caller=self.callers[direction],
                answer_ms=call.answer_ms,
                talk_ms=call.end_ms - call.answer_ms,
                lrn=(number.startswith(COUNTRY) and find_lrn(call, number)) or "",
            )
            for number in numbers
        ]


class Examination(msgspec.Struct, array_like=True, gc=False):
    """What a new call's CDR shows of its trunks and numbers. A worker can find this out instead of the router."""

    trunks: list[Trunk]
    match_key: MatchKey
    called: dict[str, CalledNumber]
    callers: dict[str, str]
    assumed_formats: dict[str, str]
    """With ``shown_formats``, as in ``EvidenceRecorder``."""
    shown_formats: list[tuple[str, str]]

    def agrees_with(self, evidence: FormatEvidence) -> bool:
        """Return whether the numbers would be read alike with this evidence."""
        assumed = self.assumed_formats
        return not assumed or all(evidence.usual_format(trunk) == usual for trunk, usual in assumed.items())

    def to_read_call(self, call: SourceCall, table: RoutingTable, now_ms: int) -> ReadCall:
        """Return the call with its route. table: must have the trunks that the call was examined with."""
        route = table.route_new(call, self.trunks, table.references.matcher.resolve(self.match_key), now_ms)
        return ReadCall(call, route, self.called, self.callers, self.trunks)


def examine_calls(
    calls: Sequence[SourceCall],
    table: RoutingTable,
    now_ms: int,
    *,
    region: str,
    usual_format: Callable[[str], str | None],
) -> list[tuple[ReadCall, Examination]]:
    """Match the trunks of new calls, and read their numbers.

    Each step is done for many calls before the next one, which takes a fifth less time than one call after the other.
    """
    matcher = table.references.matcher
    all_sides = list(map(CallSides.of_call, calls))
    all_trunks = list(map(_parse_trunks, calls, all_sides, strict=True))
    keys = list(map(matcher.key_of, all_sides))
    routes = [
        table.route_new(call, trunks, matcher.resolve(key), now_ms)
        for call, trunks, key in zip(calls, all_trunks, keys, strict=True)
    ]
    recorders = [EvidenceRecorder(usual_format) for _ in calls]
    readers = [NumberReader(region, evidence) for evidence in recorders]
    reads = map(ReadCall.of, calls, routes, readers, all_trunks, all_sides, strict=True)
    return [
        (read, Examination(trunks, key, read.called, read.callers, evidence.assumed, evidence.shown))
        for read, trunks, key, evidence in zip(reads, all_trunks, keys, recorders, strict=True)
    ]


def _parse_trunks(call: SourceCall, sides: CallSides) -> list[Trunk]:
    """Parse a CDR once, for its trunks and for all later steps."""
    sides.parse()
    return trunks_of_call(call)


class ExaminedCall(NamedTuple):
    """The numbers to record a call with, and what keeps it out of an account."""

    sides: dict[tuple[str, str], SideOfCall]
    """By ``CallRoute.side``."""
    open_sides: list[OpenSide]


def judge_calls(
    calls: Sequence[ReadCall], price_calls: PriceCalls, table: RoutingTable, now_ms: int
) -> list[ExaminedCall]:
    """Return the verdict on each call. Only calls with an open side are priced, all at once."""
    wanted = [
        priced
        for read in calls
        if talk_seconds(read.call)
        for route, direction, called in read.sides()
        if called.is_in_doubt or read.route.unknown_side
        for priced in read.to_price(route, direction)
    ]
    try:
        quotes = price_calls(wanted) if wanted else []
    except LedgerError:
        # One partner's damaged rates must not stop all calls. Its account reports them, and a doubt stays open.
        quotes = without_rates(wanted)
    prices = dict(zip(wanted, quotes, strict=True))
    return [_judge(read, prices, table, now_ms) for read in calls]


def _judge(read: ReadCall, prices: dict[QuotedCall, Quote | None], table: RoutingTable, now_ms: int) -> ExaminedCall:
    verdict = ExaminedCall({}, [])
    is_answered = talk_seconds(read.call) > 0
    figures = find_side_figures(read.call)
    for route, direction in zip(read.route.routes, read.route.directions, strict=True):
        called = read.called[direction]
        likeliest = called.number or next((reading.number for reading in called.readings), "")
        verdict.sides[route.side] = read.side_with(direction, likeliest, figures)
        if not is_answered or not (called.is_in_doubt or read.route.unknown_side):
            continue
        possible = [prices[each] for each in read.to_price(route, direction)]
        dearest = max(filter(None, possible), default=None)
        amounts = {None if quote is None else quote.units for quote in possible}
        has_one_price = len(possible) > 1 and len(amounts) == 1 and None not in amounts
        if called.is_in_doubt and not has_one_price:
            # Just before it expires, the call is recorded without a country, and so without a price.
            verdict.sides[route.side] = read.side_with(direction, called.digits, figures)
            destination = table.destinations.get(route.partner)
            if destination is None or not destination.is_overdue(read.call.setup_ms, read.call.end_ms, now_ms):
                verdict.open_sides.append(OpenSide(NUMBER_FORMAT, route.partner, dearest))
        if problem := PROBLEM_AT.get(read.route.unknown_side):
            verdict.open_sides.append(OpenSide(problem, route.partner, dearest, read.route.is_one_sided))
    return verdict
