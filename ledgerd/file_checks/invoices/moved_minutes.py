"""Finds minutes that an invoice has at one of a destination's rates, and the rate deck at another.

This happens if a supplier applies a new rate early or late, or has other peak hours. One line then has more calls than
ours and another has fewer, although the calls are the same.
"""

from collections.abc import Sequence
from fractions import Fraction
from itertools import permutations
from typing import NamedTuple

from ledgerd.base.runtime.count_format import format_count
from ledgerd.file_checks.invoices.call_sums import CallSums
from ledgerd.file_checks.invoices.explanation import (
    TALK_NOISE_S,
    LineSums,
    Reason,
    average_fee,
    cost_of,
    describe_rate,
)


class MovedMinutes(NamedTuple):
    """The reasons for the moved minutes, and our calls for each rate once they have been moved."""

    reasons: list[Reason]
    calls: list[CallSums]


def move_minutes(invoiced: Sequence[LineSums], our_calls: Sequence[CallSums], agreed: Sequence[str]) -> MovedMinutes:
    """Move our minutes from rates at which the invoice has fewer to rates at which it has more.

    agreed: the rates of each of ``our_calls``, from ``AgreedRates.describe``.
    """
    reasons = list[Reason]()
    calls = list(our_calls)
    for old, new in permutations(range(len(calls)), 2):
        fewer = invoiced[old]
        more = invoiced[new]
        if fewer.seconds is None or more.seconds is None or more.rate is None or calls[old].unpriced:
            continue
        seconds = round(min(calls[old].billed - fewer.seconds, more.seconds - calls[new].billed))
        count = round(calls[old].calls * seconds / max(calls[old].billed, 1))
        if fewer.calls is not None and more.calls is not None:
            count = min(calls[old].calls - fewer.calls, more.calls - calls[new].calls)
        elif seconds <= TALK_NOISE_S * calls[old].calls:
            continue
        if min(seconds, count) <= 0:
            continue
        rate = Fraction(calls[old].worth, calls[old].billed)
        fee = average_fee(calls[old], rate)
        removed = _make_calls(-count, -seconds, rate, fee)
        added = _make_calls(count, seconds, more.rate, fee)
        calls[old], calls[new] = calls[old].add(removed), calls[new].add(added)
        minutes = f"{seconds / 60:,.1f} minutes" + (f" in {format_count(count, 'call')}" if more.calls else "")
        own = agreed[old] or describe_rate(rate)
        text = f"{minutes} are billed at {describe_rate(more.rate)}; the deck rate for them is {own}"
        reasons.append(Reason("price", added.price + removed.price, text))
    return MovedMinutes(reasons, calls)


def _make_calls(count: int, seconds: int, rate: Fraction, fee: Fraction) -> CallSums:
    price = round(cost_of(rate, seconds) + fee * count)
    return CallSums(
        calls=count,
        seconds=seconds,
        billed=seconds,
        worth=round(rate * seconds),
        price=price,
        rounded=(seconds,) * len(CallSums().rounded),
        in_cents=(price, price),
    )
