"""Explains why lines of an invoice differ from what our calls cost.

A reason is given only if the figures rule out simpler ones, and the rest is called unexplained. The reasons add up to
the difference. Amounts are in 10^-4 of the currency, prices per
minute in 10^-8.
"""

from collections import Counter
from collections.abc import Sequence
from decimal import Decimal
from fractions import Fraction
from typing import Final, NamedTuple

from ledgerd.base.runtime.count_format import format_count
from ledgerd.file_checks.invoices.call_sums import CallSums
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.rating.decks.increments import COMMON_INCREMENTS, Increment
from ledgerd.rating.decks.price_conditions import describe_condition
from ledgerd.rating.money import CALL_PLACES, RATE_PLACES

TALK_NOISE_S: Final = Fraction(1, 2)
"""By how many seconds the talk times of a call in two carriers' records differ, on average."""
SINGLE_LINE_FIT_FACTOR: Final = 200
MULTI_LINE_FIT_FACTOR: Final = 8
"""Another increment than the deck's is given as a reason only if its minutes are this many times closer to those of a
line: for a line alone, and if most lines that differ show the same increment.
"""
SINGLE_LINE_CALLS_MIN: Final = 10
"""A line with fewer calls may fit an increment by chance, so it is not evidence on its own."""
INVOICED_AMOUNTS: Final = frozenset({"credit", "charge", "no calls", "no price"})
"""Kinds of reasons whose amounts are on the invoice itself. Differences from rounding are not added to them."""
PRICE_TOLERANCE: Final = Fraction(1, 200)
"""Prices that differ by no more than this share are equal, because invoices round them."""
UNTIL: Final = " until "
"""Precedes the last day of a rate."""
_UNITS: Final = 60 * 10 ** (RATE_PLACES - CALL_PLACES)


class ListedPrice(NamedTuple):
    """A price that the price list has for a destination."""

    rate: int
    condition: str
    minimum_s: int
    increment_s: int


class Reason(NamedTuple):
    """A reason for a difference, with the part of the difference that it explains."""

    kind: str
    amount: int
    text: str


class LineSums(NamedTuple):
    """The totals of lines of an invoice. A field is None if one of the lines does not have the value."""

    amount: int
    calls: int | None
    seconds: Fraction | None
    rate: Fraction | None
    """Average price per minute."""
    lines: int = 1

    @classmethod
    def from_lines(cls, lines: Sequence[InvoiceLine]) -> LineSums:
        """Add up lines of an invoice."""
        seconds = [Fraction(line.seconds) for line in lines if line.seconds is not None]
        calls = [line.calls for line in lines if line.calls is not None]
        total = sum(seconds, Fraction()) if len(seconds) == len(lines) else None
        rate = None
        if total and all(line.rate is not None for line in lines):
            rate = sum(Fraction(line.rate or 0) * Fraction(line.seconds or 0) for line in lines) / total
        count = sum(calls) if len(calls) == len(lines) else None
        return cls(sum(line.amount for line in lines), count, total, rate, len(lines))


class InvoiceStyle(NamedTuple):
    """How an invoice states and calculates its figures, as its lines show together."""

    step_s: Fraction = Fraction(1)
    """The precision of its minutes, in seconds."""
    decimals: int = 2
    """Of its amounts."""
    increments: frozenset[Increment] = frozenset()
    """Increments that give the minutes of most lines that differ."""
    has_other_minutes: bool = False
    """Most lines have minutes that differ from ours, and that no increment gives."""
    has_talk_minutes: bool = False
    """Its minutes are the actual ones, before they are rounded up for billing."""
    call_rounding: int | None = None
    """The index in ``CallSums.in_cents`` that gives the amounts of most lines that differ."""
    is_opaque: bool = False
    """It prints no rates, and the amounts of most lines differ in no common way from minutes times the deck's rate."""

    def precision(self, billed: LineSums, rate: Fraction) -> Fraction:
        """Return by how much the amount of some lines may differ because their amounts and minutes are rounded."""
        return (Fraction(10 ** (CALL_PLACES - self.decimals), 2) + cost_of(rate, self.step_s)) * billed.lines + 1


def is_consistent(line: InvoiceLine, style: InvoiceStyle) -> bool:
    """Return whether a line's minutes times its rate give its amount, as far as it states them."""
    if not (line.seconds and line.rate):
        return True
    rate = Fraction(line.rate)
    billed = LineSums.from_lines([line])
    cost = abs(cost_of(rate, Fraction(line.seconds)))
    return abs(abs(line.amount) - cost) <= style.precision(billed, abs(rate)) + cost * PRICE_TOLERANCE


def find_style(pairs: Sequence[tuple[LineSums, CallSums]], step_s: Fraction, decimals: int) -> InvoiceStyle:
    """Return what the lines of an invoice, each with its calls, have in common."""
    style = InvoiceStyle(step_s, decimals)
    pairs = [(billed, ours) for billed, ours in pairs if ours.billed and not ours.unpriced]
    half = 10 ** (CALL_PLACES - decimals) // 2
    differing = [(billed, ours) for billed, ours in pairs if abs(billed.amount - ours.price) > half * billed.lines]
    for index in (0, 1):
        if _are_most(sum(billed.amount == ours.in_cents[index] for billed, ours in differing), len(differing)):
            style = style._replace(call_rounding=index)
    timed = [(billed, billed.seconds, ours) for billed, ours in pairs if billed.seconds]
    off = [
        (billed, seconds, ours) for billed, seconds, ours in timed if abs(seconds - ours.billed) > step_s * billed.lines
    ]
    fitting = [_fitting_increments(billed, ours, step_s, MULTI_LINE_FIT_FACTOR) for billed, _, ours in off]
    votes = Counter(increment for increments in fitting for increment in increments)
    style = style._replace(
        # Two of three lines may fit by chance.
        increments=frozenset(
            increment for increment, count in votes.items() if _are_most(count, len(off)) and count >= min(len(off), 3)
        ),
        has_other_minutes=_are_most(sum(not increments for increments in fitting), len(timed)),
    )
    # The amounts then follow the billed minutes, and not those that are printed.
    is_talk = [
        abs(seconds - ours.seconds) < abs(seconds - ours.billed)
        and abs(billed.amount - ours.price) < abs(billed.amount - ours.price * seconds / ours.billed)
        for billed, seconds, ours in off
    ]
    style = style._replace(has_talk_minutes=sum(is_talk) > len(off) / 2)
    shares = []
    for billed, _, ours in timed:
        rest, precision = price_deviation(billed, ours, style)
        if billed.rate is None and abs(rest) > precision:
            shares.append(
                (
                    (rest - precision) / max(billed.amount - rest, Fraction(1)),
                    (rest + precision) / max(billed.amount - rest, Fraction(1)),
                )
            )
    is_uniform = max((low for low, _ in shares), default=0) <= min((high for _, high in shares), default=0)
    return style._replace(is_opaque=_are_most(len(shares), len(timed)) and not is_uniform)


def _are_most(count: int, total: int) -> bool:
    return count > max(total / 2, 1)


def billed_seconds(billed: LineSums, our_calls: CallSums, style: InvoiceStyle) -> Fraction | None:
    """Return the seconds that lines are billed for: if they state actual minutes, with our calls' rounding added."""
    if billed.seconds is None or not style.has_talk_minutes or not our_calls.calls:
        return billed.seconds
    return billed.seconds + Fraction(
        (our_calls.billed - our_calls.seconds) * (billed.calls or our_calls.calls), our_calls.calls
    )


def price_deviation(billed: LineSums, our_calls: CallSums, style: InvoiceStyle) -> tuple[Fraction, Fraction]:
    """Return by how much lines exceed what their own minutes cost at our calls' rates, and how precise that is."""
    rate = Fraction(our_calls.worth, our_calls.billed)
    seconds = billed_seconds(billed, our_calls, style)
    fees = average_fee(our_calls, rate) * (billed.calls or our_calls.calls)
    cost = our_calls.price if seconds is None else fees + cost_of(rate, seconds)
    # The price of each call is rounded too.
    return Fraction(billed.amount - cost), style.precision(billed, rate) + abs(
        cost_of(rate, our_calls.billed) + average_fee(our_calls, rate) * our_calls.calls - our_calls.price
    )


def explain_lines(
    lines: Sequence[InvoiceLine],
    our_calls: CallSums,
    listed: Sequence[ListedPrice],
    style: InvoiceStyle,
    agreed: str = "",
) -> list[Reason]:
    """Return the reasons why lines of an invoice differ from what their calls cost by the rate deck.

    listed: the prices that the deck has for these calls. agreed: their rates, from ``AgreedRates.describe``.
    """
    usage = usage_lines(lines)
    others = [line for line in lines if not (line.seconds or line.calls)] if len(usage) < len(lines) else []
    reasons = [
        Reason("credit" if line.amount < 0 else "charge", line.amount, f"{line.name}: an amount with no minutes listed")
        for line in others
    ]
    billed = LineSums.from_lines(usage)
    if not our_calls.calls:
        return [*reasons, Reason("no calls", billed.amount, "you have no matching calls")]
    if our_calls.unpriced:
        text = f"the rate deck has no rate for {our_calls.unpriced:,} of {format_count(our_calls.calls, 'call')}"
        return [*reasons, Reason("no price", billed.amount - our_calls.price, text)]
    difference = billed.amount - our_calls.price
    if style.call_rounding is not None and billed.amount == our_calls.in_cents[style.call_rounding]:
        how = ("to the nearest", "up to a whole")[style.call_rounding]
        return [*reasons, Reason("rounding", difference, f"each call is rounded {how} cent")]
    if abs(difference) <= 10 ** (CALL_PLACES - style.decimals) // 2 * len(usage):
        return [*reasons, Reason("rounding", difference, "amounts are rounded")]
    if billed.seconds is None or not our_calls.billed:
        return [*reasons, Reason("unexplained", difference, "the invoice lists no minutes for this line")]
    rest, precision = price_deviation(billed, our_calls, style)
    printed = billed
    billed = billed._replace(seconds=billed_seconds(billed, our_calls, style))
    rate = Fraction(our_calls.worth, our_calls.billed)
    parts = _explain_minutes(billed, our_calls, listed, style)
    # If other calls are billed than ours, and their rates vary, the average rate says nothing about the prices.
    is_comparable = len({price.rate for price in listed}) == 1 or not parts
    # Neither does the amount, if there are connection fees for an unknown number of calls.
    is_comparable &= not (parts and billed.calls is None and average_fee(our_calls, rate))
    if abs(rest) > precision and billed.seconds and not (style.is_opaque and billed.rate is None):
        prices = _explain_price(billed, our_calls, listed, precision, agreed=agreed)
        parts += [part for part in prices if is_comparable or (part[0] == "price" and _has_other_rate(printed, listed))]
    explained = [Reason(kind, round(amount), text) for kind, amount, text in parts]
    if left := difference - sum(reason.amount for reason in explained):
        is_small = abs(left) <= precision + len(parts)
        kind, text = ("rounding", "amounts are rounded") if is_small else ("unexplained", "unexplained difference")
        explained.append(Reason(kind, left, text))
    return [*reasons, *explained]


def usage_lines(lines: Sequence[InvoiceLine]) -> list[InvoiceLine]:
    """Return the lines that have minutes or calls, or all if none has."""
    return [line for line in lines if line.seconds or line.calls] or list(lines)


def _has_other_rate(billed: LineSums, listed: Sequence[ListedPrice]) -> bool:
    """Return whether lines print a rate that no mixture of the deck's rates gives."""
    rates = [price.rate for price in listed]
    if billed.rate is None or not rates:
        return False
    return not min(rates) * (1 - PRICE_TOLERANCE) <= billed.rate <= max(rates) * (1 + PRICE_TOLERANCE)


def round_reasons(reasons: Sequence[Reason], total: int, decimals: int) -> list[Reason]:
    """Return the reasons with their amounts rounded to ``decimals`` decimals, the largest first.

    If the rounded amounts do not add up to ``total``, the largest one is corrected.
    """
    found = [reason._replace(amount=round_amount(reason.amount, decimals)) for reason in reasons]
    found.sort(key=lambda reason: -abs(reason.amount))
    if rest := total - sum(reason.amount for reason in found):
        at = next((at for at, reason in enumerate(found) if reason.kind not in INVOICED_AMOUNTS), None)
        if at is not None and abs(found[at].amount) > abs(rest):
            found[at] = found[at]._replace(amount=found[at].amount + rest)
        else:
            found.append(Reason("rounding", rest, "amounts are rounded"))
    return [reason for reason in found if reason.amount]


def round_amount(amount: int, decimals: int) -> int:
    """Return an amount, given in 10^-4 of the currency, rounded half up to ``decimals`` decimals of the currency."""
    unit: int = 10 ** (CALL_PLACES - decimals)
    return (abs(amount) + unit // 2) // unit * unit * (1 if amount > 0 else -1)


_ExactReason = tuple[str, Fraction, str]


def cost_of(rate: Fraction, seconds: Fraction | int) -> Fraction:
    """Return what some seconds cost at a price per minute."""
    return rate * Fraction(seconds) / Fraction(_UNITS)


def connection_fees(calls: CallSums) -> int:
    """Return what calls cost in addition to their minutes."""
    rate = Fraction(calls.worth, calls.billed or 1)
    return max(round(average_fee(calls, rate) * calls.calls), 0)


def average_fee(our_calls: CallSums, rate: Fraction) -> Fraction:
    """Return the average cost of a call in addition to its minutes, in 10^-4 of the currency.

    Less than half a unit counts as 0, because rounding explains it.
    """
    fee = (our_calls.price - cost_of(rate, our_calls.billed)) / our_calls.calls
    return fee if abs(fee) > Fraction(1, 2) else Fraction()


def _explain_minutes(
    billed: LineSums, our_calls: CallSums, listed: Sequence[ListedPrice], style: InvoiceStyle
) -> list[_ExactReason]:
    """Return why the invoiced minutes and numbers of calls differ from ours, with amounts by the rate deck."""
    assert billed.seconds is not None
    rate = Fraction(our_calls.worth, our_calls.billed)
    parts = list[_ExactReason]()
    seconds = our_calls.billed
    fitting = [
        one
        for one in _fitting_increments(billed, our_calls, style.step_s, MULTI_LINE_FIT_FACTOR)
        if one in style.increments
    ]
    # If most lines simply have more minutes, this one may fit an increment by chance.
    if not fitting and not style.has_other_minutes and our_calls.calls >= SINGLE_LINE_CALLS_MIN:
        fitting = _fitting_increments(billed, our_calls, style.step_s, SINGLE_LINE_FIT_FACTOR)
    if fitting and not style.has_talk_minutes:
        seconds = our_calls.rounded[COMMON_INCREMENTS.index(fitting[0])]
        same = [str(one) for one in fitting if our_calls.rounded[COMMON_INCREMENTS.index(one)] == seconds]
        own = " or ".join(sorted({f"{price.minimum_s}/{price.increment_s}" for price in listed}))
        text = f"calls are billed in {' or '.join(same)} increments instead of {own}"
        parts.append(("rounding rule", cost_of(rate, seconds - our_calls.billed), text))
    more_s = billed.seconds - seconds
    more = 0 if billed.calls is None else billed.calls - our_calls.calls
    minutes = f"{abs(float(more_s)) / 60:,.1f} {'more' if more_s > 0 else 'fewer'} minutes"
    if more:
        text = f"{format_count(abs(more), 'more call' if more > 0 else 'fewer call')} and {minutes}"
        parts.append(("calls", cost_of(rate, more_s) + average_fee(our_calls, rate) * more, text))
    elif abs(more_s) > style.step_s * billed.lines:
        text = "than in your records" if billed.calls is None else "for the same number of calls"
        parts.append(("minutes", cost_of(rate, more_s), f"{minutes} {text}"))
    return parts


def _fitting_increments(billed: LineSums, our_calls: CallSums, step_s: Fraction, closer: int) -> list[Increment]:
    """Return the increments by which our calls have the invoiced minutes, the closest first.

    closer: how many times closer than by the deck's increments they must be.
    """
    assert billed.seconds is not None
    more = 0 if billed.calls is None else abs(billed.calls - our_calls.calls)
    # Calls that only one side has may be long ones, which would be the simpler explanation.
    unknown_s = step_s * billed.lines + more * Fraction(3 * our_calls.billed, our_calls.calls)
    off_s = abs(billed.seconds - our_calls.billed)
    gaps = sorted((abs(billed.seconds - seconds), index) for index, seconds in enumerate(our_calls.rounded))
    noise_s = unknown_s + our_calls.calls * TALK_NOISE_S
    # Whole minutes look imprecise, but not if they are exactly right in most lines.
    is_exact = closer == MULTI_LINE_FIT_FACTOR and not more and off_s > unknown_s
    return [
        COMMON_INCREMENTS[index]
        for gap, index in gaps
        if (is_exact and not gap) or (gap <= noise_s and max(gap, unknown_s) * closer <= off_s)
    ]


def _explain_price(
    billed: LineSums, our_calls: CallSums, listed: Sequence[ListedPrice], precision: Fraction, *, agreed: str
) -> list[_ExactReason]:
    """Return reasons that concern the price: another price per minute, or an amount that is not minutes times price."""
    assert billed.seconds is not None
    rate = Fraction(our_calls.worth, our_calls.billed)
    count = our_calls.calls if billed.calls is None else billed.calls
    fees = average_fee(our_calls, rate) * count
    rest = billed.amount - fees - cost_of(rate, billed.seconds)
    is_one_price = len({price.rate for price in listed}) == 1
    average = f"{describe_rate(round(rate, 4 - RATE_PLACES))} on average"
    own = agreed or (describe_rate(rate) if is_one_price else average)
    if billed.rate is None:
        made = round((billed.amount - fees) * _UNITS / billed.seconds, 4 - RATE_PLACES)
        return [("price", rest, f"billed at {describe_rate(made)} on average; the deck rate is {own}")]
    off = billed.amount - fees - cost_of(billed.rate, billed.seconds)
    is_made = abs(off) <= precision + abs(billed.amount) * PRICE_TOLERANCE
    parts: list[_ExactReason] = []
    if abs(billed.rate - rate) > rate * PRICE_TOLERANCE or (is_made and billed.rate != rate):
        elsewhere = next((one for one in listed if abs(billed.rate - one.rate) <= one.rate * PRICE_TOLERANCE), None)
        text = f"billed at {describe_rate(billed.rate)}; the deck rate is {own}"
        if elsewhere is not None and len(listed) > 1:
            if elsewhere.condition:
                text += f", and the billed rate applies {describe_condition(elsewhere.condition)}"
            elif UNTIL not in agreed:
                text += ", and the billed rate applies at other times"
        parts.append(("price", rest if is_made else cost_of(billed.rate - rate, billed.seconds), text))
    if not is_made:
        parts.append(("sum", off, "the amount does not equal the invoiced minutes times the invoiced rate"))
    return parts


def describe_rate(rate: Fraction) -> str:
    """Return a price per minute as text with at least four decimals."""
    text = f"{Decimal(round(rate)).scaleb(-RATE_PLACES):.8f}"
    whole, _, decimals = text.partition(".")
    return f"{whole}.{decimals[:4]}{decimals[4:].rstrip('0')}"
