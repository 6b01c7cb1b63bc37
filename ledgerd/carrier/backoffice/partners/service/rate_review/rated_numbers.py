"""Asks whether a partner's rates apply to the LRN or to the dialled number, once the answer matters.

Source: docs/settle/ported-numbers.md.
"""

from collections.abc import Iterable

import msgspec

from ledger.errors import StoreError
from ledgerd.carrier.billing.legs.ported_calls import CallsInDoubt, read_calls_in_doubt
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.rating.decks.deck_choices import RateBy
from ledgerd.rating.schedule.store import Schedule


class RatedNumber(msgspec.Struct, frozen=True):
    """The number by which one direction and product rates ported calls, unless a deck specifies it."""

    direction: str
    product: str
    rate_by: RateBy | None
    """Null until you answer."""
    calls_in_doubt: int
    """The calls whose price depends on the missing answer."""


class RatedNumbers(msgspec.Struct, frozen=True):
    """The directions and products for which you have answered, or are asked."""

    partner: str
    rates: list[RatedNumber]


def find_calls_in_doubt(
    runners: Iterable[ChainRunner], partner: str, from_ms: int = 0, until_ms: int = TIME_MS_MAX
) -> list[CallsInDoubt]:
    """Return the calls whose price depends on a missing answer. partner: empty for all. Blocks; raises StoreError."""
    doubts = []
    for runner in runners:
        if runner.accounts is not None and (follower := runner.settlement.follower) is not None:
            try:
                doubts += read_calls_in_doubt(follower.tables, partner, from_ms, until_ms)
            except StoreError:
                if runner.settlement.follower is follower:
                    raise
    return doubts


def list_rated_numbers(partner: str, schedule: Schedule, doubts: Iterable[CallsInDoubt]) -> RatedNumbers:
    """Return a partner's answers and open questions."""
    calls = {doubt.tariff: doubt.calls for doubt in doubts}
    answers = {tariff: schedule.answer_for(tariff) for tariff in schedule.tariffs()}
    rates = [
        RatedNumber(tariff.direction, tariff.product, answer.rate_by if answer else None, calls.get(tariff, 0))
        for tariff, answer in answers.items()
        if answer or tariff in calls
    ]
    return RatedNumbers(partner, rates)
