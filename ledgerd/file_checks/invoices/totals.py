"""Checks the totals that an invoice prints against its lines, and accounts for every line."""

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import accumulate, combinations
from math import isqrt
from typing import Final, NamedTuple

from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_kinds import (
    CALLS,
    CHARGE_KINDS,
    OTHER,
    OTHER_CURRENCY,
    RESTATED,
    TOTAL,
    UNREADABLE,
)
from ledgerd.rating.money import CALL_PLACES, TOTAL_PLACES

CENT: Final[int] = 10 ** (CALL_PLACES - TOTAL_PLACES)
EARLIER_TOTALS: Final = 3
"""A total is compared with the sum of the lines since each of this many totals before it."""


class InvoicePart(NamedTuple):
    """The lines of one kind."""

    kind: str
    lines: int
    amount: int


class InvoiceReconciliation(NamedTuple):
    """What became of the lines of an invoice. Amounts are in 10^-4 of the currency."""

    parts: tuple[InvoicePart, ...]
    total: int
    """The sum of the lines that are charged or credited."""
    printed_total: int | None
    """The total on the invoice that is closest to ``total``; None if it has none."""
    wrong_totals: tuple[tuple[InvoiceLine, int], ...]
    """The totals that do not equal the lines, each with the sum that is closest to it."""


def is_equal(amount: int, total: int, lines: int) -> bool:
    """Return whether an amount equals the sum of some lines, each of which may be rounded to cents."""
    return abs(amount - total) <= CENT * min(lines / 2, 1 + isqrt(lines))


def sums_of_kinds(amounts: Mapping[str, int]) -> set[int]:
    """Return the sums that a total of the whole invoice may have: with or without tax, other charges and payments."""
    present = [amounts[kind] for kind in CHARGE_KINDS if kind in amounts]
    return {sum(chosen) for size in range(1, len(present) + 1) for chosen in combinations(present, size)}


def reconcile(lines: Sequence[InvoiceLine]) -> InvoiceReconciliation:
    """Count the lines by kind, and check each total."""
    kinds = (*CHARGE_KINDS, TOTAL, RESTATED, UNREADABLE)
    by_kind = {kind: [line.amount for line in lines if line.kind == kind] for kind in kinds}
    assert sum(map(len, by_kind.values())) == len(lines)
    parts = tuple(InvoicePart(kind, len(amounts), sum(amounts)) for kind, amounts in by_kind.items() if amounts)
    total = sum(part.amount for part in parts if part.kind in CHARGE_KINDS and part.kind != OTHER_CURRENCY)
    printed = min(by_kind[TOTAL], key=lambda amount: abs(amount - total), default=None)
    return InvoiceReconciliation(parts, total, printed, tuple(_find_wrong_totals(lines)))


def _find_wrong_totals(lines: Sequence[InvoiceLine]) -> list[tuple[InvoiceLine, int]]:
    """Return the totals that equal neither the lines above or below them, nor the whole invoice."""
    running = [0, *accumulate(line.amount if line.kind in CHARGE_KINDS else 0 for line in lines)]
    positions = [index for index, line in enumerate(lines) if line.kind == TOTAL]
    amounts = Counter[str]()
    for line in lines:
        amounts[line.kind] += line.amount
    whole = sums_of_kinds(amounts)
    exact = set(running)
    wrong = []
    # A list of charges may have further lines of other kinds above it.
    first_call = next((index for index, line in enumerate(lines) if line.kind == CALLS), 0)
    for order, index in enumerate(positions):
        amount = lines[index].amount
        ends = [
            0,
            first_call,
            *positions[max(order - EARLIER_TOTALS, 0) : order],
            *positions[order + 1 : order + 2],
            len(lines),
        ]
        sums = [((running[index] - running[end]) * (1 if end < index else -1), abs(index - end)) for end in ends]
        sums += [(total, len(lines)) for total in whole]
        if exact.isdisjoint({running[index] - amount, running[index] + amount}) and not any(
            is_equal(amount, *pair) for pair in sums
        ):
            # The range from a total to the next one, or to the end, may be empty.
            totals = [total for total, _ in sums if total] or [0]
            wrong.append((lines[index], min(totals, key=lambda total: abs(total - amount))))
    return wrong


def mark_unnamed_totals(lines: Sequence[InvoiceLine]) -> list[InvoiceLine]:
    """Mark the lines as totals that add up the lines above them, although they have no name or that of a region."""
    marked = list[InvoiceLine]()
    sums = [(0, 0, 0)]
    starts = {0: 0}
    for line in lines:
        amount, seconds, calls = sums[-1]
        own_seconds = round(line.seconds or 0)
        is_nameless = not (line.name or line.prefixes or line.party or line.days)
        # A total without a name may differ from the sum of the rounded lines.
        start = starts.get(
            amount - line.amount, 0 if is_nameless and is_equal(line.amount, amount, len(sums)) else len(sums)
        )
        count = len(sums) - 1 - start
        is_sum = count >= (1 if is_nameless else 2) and line.amount and line.rate is None and not line.prefixes
        if is_sum and line.kind in {CALLS, OTHER}:
            _, seconds_before, calls_before = sums[start]
            has_minutes = line.seconds is not None and abs(seconds - seconds_before - own_seconds) <= count
            # An amount alone may equal the sum of others by chance.
            if is_nameless or (
                has_minutes and line.calls in {None, calls - calls_before} and not (line.days or line.party)
            ):
                line = line._replace(kind=TOTAL, is_doubtful=False)  # noqa: PLW2901 - the loop goes on with the total
        marked.append(line)
        if line.kind != TOTAL:
            sums.append((amount + line.amount, seconds + own_seconds, calls + (line.calls or 0)))
            starts[sums[-1][0]] = len(sums) - 1
    return marked
