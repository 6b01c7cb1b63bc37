"""Compares the charges and billed durations that a switch states with those computed from the carrier's rates.

A *switch* connects calls and exports a file with a row for each. Some switches also price the calls. If their figures
agree with ours, the file's columns, the trunks and the rates are probably all right. This module only compares; its
callers store the result.

Terms:

- A call has up to two *sides*: the customer's (incoming) and the supplier's (outgoing). Each is a ``StatedCharge``.
- The *billed duration* is the talk time, rounded up to the rate's increment: 61 s at 60/60 are billed as 120 s.
- A *quote* is our price for a side. Amounts are in *units* of 10^-4 of the currency.
- Only a sample of a large file is compared. Each sampled call stands for ``step`` calls.
- A *doubt* is a question for the user. Until it is resolved, the partner's account cannot be closed.

Steps of ``check_charges``:

1. Price each side. Those without a rate wait for ``later_comparison``.
2. Pair the switch's figures with ours, and group them by account (``_AccountKey``).
3. Add them up by day in UTC. An account *differs* if the differences of any day exceed ``MATERIAL_SHARE`` of our total.
4. Describe the accounts that differ, and return one doubt for the whole file.

Example. We price a call at 0.1234 EUR. If the switch states 0.12, they agree, because a figure with two decimals may be
off by 0.01. If it states 0.1200, the call differs by 0.0034.

Invariants: differences within the tolerance for rounding never count, and opposite differences never cancel out.

Tests: tests/integration/service/test_switch_imports.py and
tests/ledgerd/carrier/backoffice/imports/checks/test_charge_comparison.py.

Source: docs/connect/import.md, "The switch's own charges".
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from ledger.partner_references import caller_prefix
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.backoffice.imports.checks.source_messages import (
    ChargeComparison,
    ComparedAccount,
    ComparedDay,
    StatedCharge,
    StatedCharges,
    UnpricedCharge,
)
from ledgerd.carrier.mediation.routed_calls.quotes import QuotedCall
from ledgerd.carrier.mediation.sources.doubts import DifferingAccount
from ledgerd.carrier.service.partner_rates import ChainHost, quote_calls, rates_of
from ledgerd.cdr.files.file_summary import CallDoubt, ChargeFigures, NoteSubject
from ledgerd.file_checks.verdict.assumptions import MATERIAL_SHARE
from ledgerd.rating.decks.deck_choices import BY_LRN
from ledgerd.rating.money import CALL_PLACES, format_total
from ledgerd.rating.schedule.billed_duration import billed_seconds
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.rates import Tariff

ROUNDING_S: Final = 1
"""A switch may round a duration down where we round it up."""
ROUNDING_PLACES_MIN: Final = 2
"""An amount with fewer decimals is taken to have this many, so the tolerance is never more than 0.01."""


class _AccountKey(NamedTuple):
    """What the calls that are added up together have in common."""

    partner: str
    direction: str
    currency: str
    columns: tuple[str, ...]
    """The names of the file's columns that contain the switch's figures."""


class _Pair(NamedTuple):
    """The switch's figure for a call and ours, and by how much rounding lets them differ."""

    theirs: Decimal
    ours: int
    tolerance: Decimal

    @property
    def differs(self) -> bool:
        return abs(self.theirs - self.ours) > self.tolerance


class _ComparedCall(NamedTuple):
    """The figures for one side of a call."""

    day: int
    """The day of the answer in UTC, counted from 1970."""
    amounts: _Pair | None
    """The charges, in 10^-4 of the currency; None if the switch states none."""
    seconds: _Pair | None
    """The billed durations; None unless both are known."""

    @property
    def differs(self) -> bool:
        return any(pair.differs for pair in (self.amounts, self.seconds) if pair is not None)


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
    # 1. Price each side.
    quotes = quote_calls(service, [charge.call for charge in stated.charges])
    priced = []
    waiting = list(stated.waiting)
    for charge, quote in zip(stated.charges, quotes, strict=True):
        if quote is not None:
            priced.append((charge, quote))
        elif charge.waiting:
            waiting.append(charge.waiting)
    our_seconds = _billed_seconds(service, [charge.call for charge, _ in priced if charge.billed_s is not None])

    # 2. Pair the figures, and group them by account.
    compared = defaultdict[_AccountKey, list[_ComparedCall]](list)
    charges = defaultdict[_AccountKey, list[StatedCharge]](list)
    for charge, quote in priced:
        call = charge.call
        amounts = _compare_amounts(Decimal(charge.amount), quote.units) if charge.amount else None
        seconds = None
        if charge.billed_s is not None and call in our_seconds:
            seconds = _Pair(Decimal(charge.billed_s), our_seconds[call], Decimal(ROUNDING_S))
        key = _AccountKey(call.partner, call.direction, quote.currency, charge.columns)
        charges[key].append(charge)
        compared[key].append(_ComparedCall(call.answer_ms // DAY_MS, amounts, seconds))

    # 3. Add them up.
    comparison = ChargeComparison(
        accounts=[_describe_account(key, calls) for key, calls in sorted(compared.items())],
        unpriced=stated.unrouted + len(stated.charges) - len(priced),
        step=stated.step,
    )

    # 4. Describe the accounts that differ, and any others with the same partner and direction.
    differing_sides = {(account.partner, account.direction) for account in comparison.accounts if account.differs}
    all_figures = []
    differing = []
    for key, calls in compared.items():
        if (key.partner, key.direction) in differing_sides:
            figures = _figures_of(key.partner, key.currency, calls, stated.step)
            all_figures.append(figures)
            difference = _describe_difference(service, figures, charges[key], _add_up("", calls).differing)
            to_compare_again = [charge.waiting for charge in charges[key] if charge.waiting is not None]
            differing.append((difference, to_compare_again))
    return ChargeCheck(comparison, _find_doubts(stated, comparison, all_figures), waiting, differing)


def _describe_difference(
    service: ChainHost, figures: ChargeFigures, charges: Sequence[StatedCharge], differing: int
) -> DifferingAccount:
    """Describe an account in which ``differing`` sampled calls differ, with estimates for the whole file."""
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
    """Return the totals of an account's sampled calls, for the text of the doubt."""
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
    differing = [account for account in comparison.accounts if account.differs]
    # A partner and direction have an account for each currency.
    sides = {(account.partner, account.direction) for account in differing}
    compared = [charge.call for charge in stated.charges if (charge.call.partner, charge.call.direction) in sides]
    if not compared:
        return []
    calls_by_direction = Counter[str]()
    for account in differing:
        calls_by_direction[account.direction] += account.total.differing
    # A call may differ on both of its sides, so the sum of the directions could count it twice.
    calls = stated.step * max(calls_by_direction.values())
    seconds = calls * sum(call.talk_ms for call in compared) // (1000 * len(compared))
    times = [call.answer_ms for call in compared]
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
    """Pair the switch's charge with ours. They may differ by one in the last decimal of the less precise."""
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
        # A number that has moved to another network has a location routing number (LRN), by which some decks rate it.
        rated = (call.lrn if call.lrn and rates.rate_by(call.answer_ms) == BY_LRN else call.called for call in group)
        numbers = [number.removeprefix("+") for number in rated]
        pricer = rates.pricer(numbers, day * DAY_MS, (day + 1) * DAY_MS)
        for call, digits in zip(group, numbers, strict=True):
            with suppress(PriceError):
                dialled = call.called.removeprefix("+")
                if rate := pricer.find(digits, caller_prefix(call.caller), call.answer_ms, dialled=dialled):
                    billed[call] = billed_seconds(rate, (call.talk_ms + 999) // 1000)
    return billed


def _describe_account(key: _AccountKey, calls: Sequence[_ComparedCall]) -> ComparedAccount:
    """Return an account's totals, overall and by day, and whether it differs on any day."""
    by_day = defaultdict[int, list[_ComparedCall]](list)
    for call in calls:
        by_day[call.day].append(call)
    days = []
    differs = False
    for day, calls_of_day in sorted(by_day.items()):
        date = datetime.fromtimestamp(day * DAY_MS / 1000, UTC)
        days.append(_add_up(f"{date:%F}", calls_of_day))
        differs = differs or any(map(_is_material, _pairs_of(calls_of_day)))
    return ComparedAccount(
        partner=key.partner,
        direction=key.direction,
        currency=key.currency,
        columns=list(key.columns),
        differs=differs,
        total=_add_up("", calls),
        days=days,
    )


def _pairs_of(calls: Sequence[_ComparedCall]) -> tuple[list[_Pair], list[_Pair]]:
    """Return the pairs of charges, and the pairs of billed durations."""
    return [call.amounts for call in calls if call.amounts], [call.seconds for call in calls if call.seconds]


def _is_material(pairs: Sequence[_Pair]) -> bool:
    """Return whether the absolute differences add up to more than ``MATERIAL_SHARE`` of our total."""
    difference = sum(abs(pair.theirs - pair.ours) for pair in pairs if pair.differs)
    return difference * MATERIAL_SHARE.denominator > sum(pair.ours for pair in pairs) * MATERIAL_SHARE.numerator


def _add_up(day: str, calls: Sequence[_ComparedCall]) -> ComparedDay:
    """Return the totals of some calls. ``day`` is their date, or empty for an account's overall total."""
    amounts, seconds = _pairs_of(calls)
    return ComparedDay(
        day=day,
        calls=len(calls),
        differing=sum(call.differs for call in calls),
        switch_amount=format_total(round(sum(pair.theirs for pair in amounts))) if amounts else None,
        amount=format_total(sum(pair.ours for pair in amounts)) if amounts else None,
        switch_seconds=int(sum(pair.theirs for pair in seconds)) if seconds else None,
        seconds=sum(pair.ours for pair in seconds) if seconds else None,
    )
