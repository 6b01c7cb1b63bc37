"""Compares the charges and billed durations that a switch states with those by the carrier's rates.

Source: docs/connect/import.md, "The switch's own charges".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from ledger.partner_references import caller_prefix
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.routed_calls.quotes import QuotedCall
from ledgerd.carrier.service.partner_rates import ChainHost, quote_calls, rates_of
from ledgerd.carrier.sources.doubts import DifferingAccount
from ledgerd.carrier.sources.service.checks.source_messages import (
    ChargeComparison,
    ComparedAccount,
    ComparedDay,
    StatedCharge,
    StatedCharges,
    UnpricedCharge,
)
from ledgerd.file_checks.verdict.assumptions import MATERIAL_SHARE
from ledgerd.intake.agent.inputs.file_summary import CallDoubt, ChargeFigures, NoteSubject
from ledgerd.rating.decks.deck_choices import BY_LRN
from ledgerd.rating.money import CALL_PLACES, format_total
from ledgerd.rating.schedule.billed_duration import billed_seconds
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.rates import Tariff

ROUNDING_S: Final = 1
"""A switch may round a duration down where we round it up."""
ROUNDING_PLACES_MIN: Final = 2


class _Pair(NamedTuple):
    """The switch's figure for a call and ours, and by how much rounding lets them differ."""

    theirs: Decimal
    ours: int
    tolerance: Decimal

    @property
    def differs(self) -> bool:
        return abs(self.theirs - self.ours) > self.tolerance


class _ComparedCall(NamedTuple):
    day: int
    amounts: _Pair | None
    """In 10^-4 of the currency."""
    seconds: _Pair | None


class ChargeCheck(NamedTuple):
    """The result of comparing a file's charges."""

    comparison: ChargeComparison
    doubts: list[CallDoubt]
    waiting: list[UnpricedCharge]
    """The figures of the calls that have no trunk or rate yet."""
    differing: list[tuple[DifferingAccount, list[UnpricedCharge]]]
    """Each account that differs, still without its ``charges``, and the figures of its calls."""


def check_charges(service: ChainHost, stated: StatedCharges) -> ChargeCheck:
    """Price the calls, and add up both figures by account and day. Blocks; raises StoreError."""
    quotes = quote_calls(service, [each.call for each in stated.charges])
    priced = [(each, quote) for each, quote in zip(stated.charges, quotes, strict=True) if quote is not None]
    billed = _billed_seconds(service, [each.call for each, _ in priced if each.billed_s is not None])
    accounts = defaultdict[tuple[str, str, str, tuple[str, ...]], list[_ComparedCall]](list)
    charges = defaultdict[tuple[str, str, str, tuple[str, ...]], list[StatedCharge]](list)
    for charge, quote in priced:
        call, amount, billed_s, columns, _ = charge
        charges[call.partner, call.direction, quote.currency, columns].append(charge)
        amounts = _compare_amounts(Decimal(amount), quote.units) if amount else None
        has_seconds = billed_s is not None and call in billed
        seconds = _Pair(Decimal(billed_s or 0), billed[call], Decimal(ROUNDING_S)) if has_seconds else None
        compared = _ComparedCall(call.answer_ms // DAY_MS, amounts, seconds)
        accounts[call.partner, call.direction, quote.currency, columns].append(compared)
    comparison = ChargeComparison(
        accounts=[_describe_account(key, calls) for key, calls in sorted(accounts.items())],
        unpriced=stated.unrouted + len(stated.charges) - len(priced),
        step=stated.step,
    )
    differing = {(each.partner, each.direction) for each in comparison.accounts if each.differs}
    figures = {
        key: _figures_of(key[0], key[2], calls, stated.step) for key, calls in accounts.items() if key[:2] in differing
    }
    unpriced = (each.waiting for each, quote in zip(stated.charges, quotes, strict=True) if quote is None)
    return ChargeCheck(
        comparison=comparison,
        doubts=_find_doubts(stated, comparison, list(figures.values())),
        waiting=[*stated.waiting, *filter(None, unpriced)],
        differing=[
            (
                _describe_difference(service, own, charges[key], _add_up("", accounts[key]).differing),
                [charge.waiting for charge in charges[key] if charge.waiting is not None],
            )
            for key, own in figures.items()
        ],
    )


def _describe_difference(
    service: ChainHost, figures: ChargeFigures, charges: Sequence[StatedCharge], differing: int
) -> DifferingAccount:
    calls = [charge.call for charge in charges]
    account = DifferingAccount(
        **msgspec.structs.asdict(figures),
        from_ms=min(call.answer_ms for call in calls),
        until_ms=max(call.answer_ms for call in calls) + 1,
        differing_calls=figures.step * differing,
        differing_seconds=figures.step * differing * sum(call.talk_ms for call in calls) // (1000 * len(calls)),
        tariffs=sorted({Tariff(call.partner, call.direction, call.product) for call in calls}),
    )
    return msgspec.structs.replace(account, rates_digest=digest_of_rates(service, account))


def digest_of_rates(service: ChainHost, account: DifferingAccount) -> bytes:
    """Return a digest that changes whenever a deck for the account's calls is added or undone. Raises StoreError."""
    uploads = [
        rates_of(service, tariff, account.from_ms).uploads_between(account.from_ms, account.until_ms)
        for tariff in account.tariffs
    ]
    return sha256(repr(uploads).encode()).digest()


def _figures_of(partner: str, currency: str, calls: Sequence[_ComparedCall], step: int) -> ChargeFigures:
    amounts, seconds = _pairs_of(calls)
    return ChargeFigures(
        partner=partner,
        currency=currency,
        calls=len(calls),
        switch_units=round(sum(pair.theirs for pair in amounts)),
        units=sum(pair.ours for pair in amounts),
        switch_seconds=int(sum(pair.theirs for pair in seconds)),
        seconds=sum(pair.ours for pair in seconds),
        step=step,
        difference_units=round(sum(abs(pair.theirs - pair.ours) for pair in amounts if pair.differs)),
    )


def _find_doubts(stated: StatedCharges, comparison: ChargeComparison, figures: list[ChargeFigures]) -> list[CallDoubt]:
    """Return a doubt if the figures of any account differ. Its duration is an estimate."""
    differing = {(each.partner, each.direction): each.total.differing for each in comparison.accounts if each.differs}
    compared = [each.call for each in stated.charges if (each.call.partner, each.call.direction) in differing]
    if not compared:
        return []
    # A call may differ on both of its sides.
    calls = stated.step * max(
        sum(count for (_, own), count in differing.items() if own == direction) for _, direction in differing
    )
    seconds = calls * sum(c.talk_ms for c in compared) // (1000 * len(compared))
    times = [c.answer_ms for c in compared]
    return [
        CallDoubt(
            subject="charges",
            calls=calls,
            seconds=seconds,
            from_ms=min(times),
            until_ms=max(times) + 1,
            figures=figures,
        )
    ]


def list_notes(check: ChargeCheck | None, *, is_talk_time_assumed: bool) -> list[NoteSubject]:
    """Return what is to be noted about a file that has been read."""
    notes: dict[NoteSubject, bool] = {
        "talk_time": is_talk_time_assumed,
        "uncompared": check is not None and check.comparison.unpriced > 0 and not check.waiting,
    }
    return [subject for subject, applies in notes.items() if applies]


def _compare_amounts(stated: Decimal, units: int) -> _Pair:
    """Allow one in the last decimal that either side has."""
    places = min(max(-int(stated.as_tuple().exponent), ROUNDING_PLACES_MIN), CALL_PLACES)
    return _Pair(stated.scaleb(CALL_PLACES), units, Decimal(10 ** (CALL_PLACES - places)))


def _billed_seconds(service: ChainHost, calls: Sequence[QuotedCall]) -> dict[QuotedCall, int]:
    """Return the duration of each call after the increments of its rate."""
    groups = defaultdict[tuple[Tariff, int], list[QuotedCall]](list)
    billed = {}
    for call in calls:
        groups[Tariff(call.partner, call.direction, call.product), call.answer_ms // DAY_MS].append(call)
    for (tariff, day), group in groups.items():
        rates = rates_of(service, tariff, group[0].answer_ms)
        rated = (call.lrn if call.lrn and rates.rate_by(call.answer_ms) == BY_LRN else call.called for call in group)
        numbers = [number.removeprefix("+") for number in rated]
        pricer = rates.pricer(numbers, day * DAY_MS, (day + 1) * DAY_MS)
        for call, digits in zip(group, numbers, strict=True):
            with suppress(PriceError):
                dialled = call.called.removeprefix("+")
                if rate := pricer.find(digits, caller_prefix(call.caller), call.answer_ms, dialled=dialled):
                    billed[call] = billed_seconds(rate, (call.talk_ms + 999) // 1000)
    return billed


def _describe_account(key: tuple[str, str, str, tuple[str, ...]], calls: Sequence[_ComparedCall]) -> ComparedAccount:
    by_day = defaultdict[int, list[_ComparedCall]](list)
    for call in calls:
        by_day[call.day].append(call)
    partner, direction, currency, columns = key
    return ComparedAccount(
        partner=partner,
        direction=direction,
        currency=currency,
        columns=list(columns),
        differs=any(_is_material(pairs) for own in by_day.values() for pairs in _pairs_of(own)),
        total=_add_up("", calls),
        days=[_add_up(f"{datetime.fromtimestamp(day * DAY_MS / 1000, UTC):%F}", by_day[day]) for day in sorted(by_day)],
    )


def _pairs_of(calls: Sequence[_ComparedCall]) -> tuple[list[_Pair], list[_Pair]]:
    return [call.amounts for call in calls if call.amounts], [call.seconds for call in calls if call.seconds]


def _is_material(pairs: Sequence[_Pair]) -> bool:
    """Differences in opposite directions do not cancel out."""
    difference = sum(abs(pair.theirs - pair.ours) for pair in pairs if pair.differs)
    return difference * MATERIAL_SHARE.denominator > sum(pair.ours for pair in pairs) * MATERIAL_SHARE.numerator


def _add_up(day: str, calls: Sequence[_ComparedCall]) -> ComparedDay:
    amounts, seconds = _pairs_of(calls)
    return ComparedDay(
        day=day,
        calls=len(calls),
        differing=sum(any(pair and pair.differs for pair in (call.amounts, call.seconds)) for call in calls),
        switch_amount=format_total(round(sum(pair.theirs for pair in amounts))) if amounts else None,
        amount=format_total(sum(pair.ours for pair in amounts)) if amounts else None,
        switch_seconds=int(sum(pair.theirs for pair in seconds)) if seconds else None,
        seconds=sum(pair.ours for pair in seconds) if seconds else None,
    )
