"""Reads a sample of a carrier's calls, and describes them as dialled, understood and priced. All functions block."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from ledgerd.carrier.mediation.routed_calls.quotes import PriceCalls, QuotedCall
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.recorded_cdrs import CdrRecovery
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.trunks.trunk_views import PricedNumber, SampleCall
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_numbers import CalledNumber, NumberReader
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.matching import MatchedTrunks
from ledgerd.rating.money import format_price
from ledgerd.records.partners.call_routes import talk_seconds
from ledgerd.records.vault.call_destinations import HIDDEN_DIGITS
from ledgerd.records.vault.vault import Vault

RECORDED_CALLS: Final = 300
"""How many of each vault's latest calls are read."""


class TriedCall(NamedTuple):
    """A call with its trunks, and its numbers by side."""

    call: SourceCall
    matched: MatchedTrunks
    called: dict[str, CalledNumber]
    caller: str
    waits_for: Collection[str] = ()


def try_call(call: SourceCall, table: RoutingTable, numbers: NumberReader) -> TriedCall:
    """Compare a call with some trunks."""
    sides = CallSides.of_call(call)
    matched = table.references.match(sides)
    return TriedCall(
        call, matched, numbers.read_called(sides, matched, call.caller), numbers.read_caller(call.caller, matched)
    )


def trial_reader(router: Router) -> NumberReader:
    """Return a reader that knows what the router knows, but teaches it nothing."""
    return NumberReader(router.numbers.region, router.numbers.evidence.copy())


def read_held(router: Router) -> Iterator[tuple[SourceCall, frozenset[str]]]:
    """Yield a sample of the held calls, each with the partners that it waits for. Raises StoreError."""
    for routed in router.store.held.read_sample():
        if isinstance(call := router.sorter.join(routed.documents), SourceCall) and not call.is_sensitive:
            yield call, routed.waits_for


def read_recorded(router: Router, vault: Vault, limit: int = RECORDED_CALLS) -> Iterator[SourceCall]:
    """Yield the latest calls in a chain's vault. Raises StoreError."""
    recovery = CdrRecovery(router.adapters, router.sorter)
    for record in vault.records_before(None, limit):
        view = vault.private_view(record.record_key, record.number)
        if view is not None and not view.erased:
            recovered = recovery.recover(view.fields["raw"].value, lambda call: not call.is_sensitive)
            yield from recovered[1:] if recovered else ()


@dataclass(frozen=True, slots=True)
class CallDescriber:
    """Describes calls to one user."""

    price_calls: PriceCalls
    may_see_numbers: bool

    def mask(self, number: str) -> str:
        """Return as much of a number as the user may see."""
        return number if self.may_see_numbers or not number else number[:-HIDDEN_DIGITS] + "x" * HIDDEN_DIGITS

    def describe(self, tried: TriedCall, side: str) -> SampleCall:
        """Describe a side of a call that has a trunk."""
        call = tried.call
        called = tried.called[side]
        trunk = tried.matched.at(side)
        assert trunk is not None
        formats = (
            {called.number: ""} if called.number else {each.number: each.number_format for each in called.readings}
        )
        seconds = talk_seconds(call)
        quoted = QuotedCall(
            partner=trunk.rule.partner,
            direction=side,
            product=trunk.rule.product,
            called="",
            caller=tried.caller,
            answer_ms=call.answer_ms or call.setup_ms,
            talk_ms=1000 * seconds,
        )
        quotes = self.price_calls([quoted._replace(called=number) for number in formats])
        readings = [
            PricedNumber(
                number=self.mask(number),
                number_format=number_format,
                destination=quote.destination if quote else "",
                amount=format_price(quote.units if seconds else 0) if quote else None,
                currency=quote.currency if quote else "",
            )
            for (number, number_format), quote in zip(formats.items(), quotes, strict=True)
        ]
        return SampleCall(
            direction=side,
            seconds=seconds,
            dialled=self.mask(called.dialled),
            is_in_doubt=called.is_in_doubt,
            readings=readings,
        )
