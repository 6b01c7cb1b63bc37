"""Values the matched calls that the partner charges for at another price than our records give.

A statement bills a matched call by the record of the carrier that charges. Small differences in both directions are
noise, but differences that lean one way, or that come from a clock offset, count towards the dispute threshold.

Source: docs/settle/balances.md, "Tolerated differences".
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

CLOCK_OFFSET_MS_MIN: Final = 300_000
"""If two records of a call begin further apart, one of the clocks is wrong."""
LEAN_DEVIATIONS: Final = 3
"""Differences lean one way from this many standard deviations on, which chance reaches in one period out of 700."""


class Tolerated(NamedTuple):
    """Matched calls that cost us more or less by the partner's records. Amounts are in 10^-4 of the currency."""

    dearer: int = 0
    """Number of calls that cost more by the partner's record, and ``cheaper`` of those that cost less."""
    cheaper: int = 0
    excess: int = 0
    """What these calls cost by the partner's records, less what they cost by ours."""
    offset_calls: int = 0
    """Number of further calls, which the two clocks put at times with different prices."""
    offset_apart: int = 0
    """Sum of their absolute differences in price."""

    @property
    def is_leaning(self) -> bool:
        """Return whether the partner's price is the higher one too often for chance: a sign test."""
        surplus = self.dearer - self.cheaper
        costs_us_more = self.excess > 0
        is_mostly_dearer = surplus > 0
        is_beyond_chance = surplus**2 >= LEAN_DEVIATIONS**2 * (self.dearer + self.cheaper)
        return costs_us_more and is_mostly_dearer and is_beyond_chance

    @property
    def counted(self) -> tuple[int, int]:
        """Return the number of calls and the amount that count towards the dispute threshold."""
        calls, amount = (self.dearer + self.cheaper, self.excess) if self.is_leaning else (0, 0)
        return calls + self.offset_calls, amount + self.offset_apart


def add_tolerated(parts: Iterable[Tolerated]) -> Tolerated:
    """Return the totals of several groups of calls."""
    return Tolerated(*map(sum, zip(*parts, strict=True)))
