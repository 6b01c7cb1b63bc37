"""Uses an invoice as evidence for how the other files are to be read.

A reading is right if the calls then have the invoice's minutes line by line, or the deck its rates. The total amount is
no evidence, because it is what is being checked.
"""

from collections.abc import Iterator, Sequence
from statistics import median
from typing import Final, NamedTuple

from ledger.texts import Setting, Text
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.file_checks.invoices.call_sums import CallSums
from ledgerd.file_checks.invoices.explanation import InvoiceStyle, LineSums, price_deviation
from ledgerd.file_checks.invoices.invoice_file import AMOUNT_COLUMN, FINAL_AMOUNT, UNKNOWN_LINE
from ledgerd.rating.decks.deck_guesses import INCREMENT, RATE_UNIT
from ledgerd.rating.decks.increments import COMMON_INCREMENTS, PER_MINUTE, PER_SECOND

USAGE_GAP_MAX: Final = 0.15
"""A reading whose minutes are further from the invoice's than this share is never confirmed by it."""
OTHER_TRAFFIC_GAP: Final = 0.5
"""If the minutes are further apart than this share, the invoice does not show the country of national numbers."""
NOISE: Final = 0.003
"""Shares below this are within what two carriers' records usually differ by."""
PLAUSIBLE_PRICE_RATIOS: Final = (1 / 4, 4)
"""An invoice whose amounts are not within these multiples of the deck's prices may have been misread."""
GROSS_GAP: Final = 0.9
"""A gap of this share means a factor of ten or more."""
FEW_LINES: Final = 3
"""With fewer lines than this, minutes may agree by chance, so they must agree more closely."""
AGREEING_SHARE: Final = 0.6

Pairs = Sequence[tuple[LineSums, CallSums]]


class Fit(NamedTuple):
    """How well our calls agree with an invoice. A gap is a share from 0 to 1."""

    lines: int
    usage_gap: float | None
    """Of the minutes, or else the numbers of calls, of all lines and calls; None if the invoice has neither."""
    paired_gap: float | None
    """The same, for the lines that have calls."""
    matching: int
    """The number of lines that have exactly our minutes."""
    counted: int
    """The number of lines that have exactly our number of calls."""
    agreeing: float
    """The share of the lines whose amount is what their minutes cost by the deck."""
    price_ratio: float
    """The median of the lines' amounts over what their minutes cost by the deck."""

    def outweighs(self, other: Fit, *, by_rates: bool = True) -> str:
        """Return why this reading is right and the other one is not; empty if the invoice does not show that.

        by_rates: the invoice's rates count as evidence, besides its minutes and calls.
        """
        if self.usage_gap is not None and other.usage_gap is not None:
            factor = 5 if self.lines >= FEW_LINES else 50
            if self.usage_gap <= USAGE_GAP_MAX and other.usage_gap >= factor * self.usage_gap + NOISE:
                return "your minutes then agree with the invoice"
            if self.matching >= max(self.lines / 2, other.matching + 2, FEW_LINES):
                return "most invoice lines then match your minutes exactly"
            if self.counted >= max(self.lines * 3 / 4, other.counted + FEW_LINES) and self.usage_gap <= other.usage_gap:
                return "most invoice lines then match your call counts exactly"
            if (
                self.paired_gap is not None
                and other.paired_gap is not None
                and self.paired_gap <= 0.3
                and other.paired_gap >= GROSS_GAP
            ):
                return "your minutes would otherwise be far from the invoiced minutes"
            if self.usage_gap > other.usage_gap + NOISE:
                return ""
        if not by_rates:
            return ""
        if self.agreeing >= AGREEING_SHARE and self.agreeing - other.agreeing >= 0.45:
            return "most invoice lines then match the rate deck"
        is_gross = _gap(self.price_ratio, 1) <= 0.3 and _gap(other.price_ratio, 1) >= GROSS_GAP
        return "the rates would otherwise be far from the invoiced rates" if is_gross else ""

    def differs_only_in_rates(self, other: Fit) -> bool:
        """Return whether two readings agree equally with the invoice's minutes, but not with its rates."""
        return abs((self.usage_gap or 0) - (other.usage_gap or 0)) <= NOISE and self.agreeing != other.agreeing


def _gap(first: float, second: float) -> float:
    return abs(first - second) / max(first, second, 1e-9)


def measure_fit(pairs: Pairs, style: InvoiceStyle) -> Fit:
    """Return how well calls agree with the lines that they are paired with."""
    priced = [(billed, ours) for billed, ours in pairs if billed.lines and ours.billed and ours.price]
    deviations = [(billed.amount, *price_deviation(billed, ours, style)) for billed, ours in priced]
    agreeing = sum(abs(rest) <= precision for _, rest, precision in deviations)
    ratios = [float(amount / (amount - rest)) for amount, rest, _ in deviations if amount > 0 and amount > rest]
    return Fit(
        lines=sum(bool(billed.lines) for billed, _ in pairs),
        usage_gap=_usage_gap(pairs),
        paired_gap=_usage_gap([(billed, ours) for billed, ours in pairs if billed.lines and ours.calls]),
        matching=sum(
            abs(billed.seconds - ours.billed) <= style.step_s * billed.lines
            for billed, ours in priced
            if billed.seconds
        ),
        counted=sum(billed.calls == ours.calls for billed, ours in priced),
        agreeing=agreeing / max(sum(bool(billed.lines) for billed, _ in pairs), 1),
        price_ratio=median(ratios) if ratios else 0.0,
    )


def _usage_gap(pairs: Pairs) -> float | None:
    if any(billed.seconds for billed, _ in pairs):
        invoiced = [float(billed.seconds or 0) for billed, _ in pairs]
        # The supplier may round calls up by another increment, or print the actual minutes.
        ours = [[sums.billed, *sums.rounded] for _, sums in pairs]
    elif any(billed.calls for billed, _ in pairs):
        invoiced = [billed.calls or 0 for billed, _ in pairs]
        ours = [[sums.calls] for _, sums in pairs]
    else:
        return None
    gaps: list[float] = [
        sum(abs(a - b) for a, b in zip(invoiced, column, strict=True)) / max(sum(invoiced), sum(column))
        for column in zip(*ours, strict=True)
    ]
    # Among so many increments, one may fit fairly well by chance.
    return min(gaps[0], *(gap for gap in gaps if gap < NOISE), 1.0)


def settle_increment(guess: Guess, pairs: Pairs, fit: Fit) -> Guess:
    """Return the guess about a deck without increments, with what the invoice's minutes show.

    Only billing per second is ever confirmed. If the minutes show another increment, it is offered and not adopted:
    whether the supplier may round up is a matter of the contract.
    """
    timed = [
        (float(billed.seconds), (billed.calls or ours.calls) / ours.calls, ours)
        for billed, ours in pairs
        if billed.seconds and ours.calls
    ]
    gaps = [
        sum(abs(seconds - share * ours.rounded[index]) for seconds, share, ours in timed)
        for index in range(len(COMMON_INCREMENTS))
    ]
    own_gap = sum(abs(seconds - share * ours.billed) for seconds, share, ours in timed)
    total = sum(seconds for seconds, _, _ in timed)
    best = COMMON_INCREMENTS[gaps.index(min(gaps))]
    if fit.agreeing >= AGREEING_SHARE and own_gap <= min(*gaps, NOISE * total):
        return guess._replace(evidence="this matches the invoiced minutes")
    if best in {PER_SECOND, PER_MINUTE} or min(gaps) > NOISE * total:
        return guess
    return guess._replace(
        alternatives=(Alternative(f"they are billed in {best} increments", {"increment": str(best)}),)
    )


def unit_guesses(fit: Fit, guesses: Sequence[Guess], *, is_unit_given: bool) -> Iterator[Guess]:
    """Yield a doubt if the invoice and our figures differ by so much that a unit is probably misread."""
    if fit.paired_gap is not None and fit.paired_gap >= GROSS_GAP:
        advice = Text("check the duration unit in both files, and specify yours with ", Setting("duration_unit"))
        yield Guess("duration unit", "the invoice's minutes and yours differ by a factor of ten or more", advice=advice)
    if (
        is_unit_given
        or not fit.price_ratio
        or any(guess.subject == RATE_UNIT and not guess.evidence for guess in guesses)
    ):
        return
    reading = f"the invoice charges {fit.price_ratio:.3g} times the deck's rates"
    if _gap(fit.price_ratio, 1 / 100) < 0.5:
        units = {"they are in cents": "cents"}
    elif any(_gap(fit.price_ratio, factor) < 0.1 for factor in (2, 10, 60)):
        units = {"they are per second": "second"} if fit.price_ratio > 30 else {"they are per increment": "increment"}
    else:
        return
    alternatives = tuple(Alternative(text, {"rate_unit": unit}) for text, unit in units.items())
    yield Guess(RATE_UNIT, reading, alternatives, confirm={"rate_unit": "minute"})


def amount_guesses(fit: Fit) -> Iterator[Guess]:
    """Yield a doubt if the amounts are so far from what their minutes cost that they may have been misread."""
    low, high = PLAUSIBLE_PRICE_RATIOS
    if fit.price_ratio and not low <= fit.price_ratio <= high:
        reading = f"most invoice lines charge {fit.price_ratio:.3g} times what their minutes cost at the deck's rates"
        advice = Text(
            "check the currencies, and specify the amount column with ", Setting("invoice_columns", key="amount")
        )
        yield Guess(AMOUNT_COLUMN, reading, advice=advice)


def may_adopt(guess: Guess, alternative: Alternative) -> bool:
    """Return whether the invoice may decide for an alternative. It may not if that could hide an overcharge."""
    is_higher_rate = alternative.options.get("rate_unit") in {"second", "increment"}
    is_users_choice = guess.subject in {INCREMENT, AMOUNT_COLUMN, FINAL_AMOUNT, UNKNOWN_LINE}
    return not (is_users_choice or is_higher_rate or alternative.contradicts_file)
