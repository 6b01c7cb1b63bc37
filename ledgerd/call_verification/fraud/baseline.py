"""Baselines: how often something usually happens, and how unlikely it is to happen more often by chance.

All sums decay exponentially, so that recent calls count more than old ones.
"""

import math
from typing import Final

import msgspec

from ledger.util.time_units import HOUR_MS

WEEK_HOURS: Final = 168
BASELINE_MS: Final = 30 * 24 * HOUR_MS
"""In this time, the weight of a call in a baseline falls to a third."""
LEARNING_MS: Final = 5 * 24 * HOUR_MS
"""How long baselines are learned before the first alarm is raised."""
EVEN_SHARE: Final = 0.25
"""Share of the traffic that is assumed to be spread evenly over the week, so that some is expected in every hour."""


class DecayingSum(msgspec.Struct, gc=False):
    """A sum whose terms lose weight exponentially; ``value`` is the sum at the time ``at_ms``."""

    value: float = 0.0
    at_ms: int = 0

    def add(self, amount: float, now_ms: int, time_ms: int) -> float:
        """Add an amount and return the sum; ``time_ms``: time constant, after which 1/e of an amount is left."""
        # This runs ten times for each call, so it does not call ``value_at``.
        value = self.value * math.exp((self.at_ms - now_ms) / time_ms) if now_ms > self.at_ms else self.value
        self.value = value = value + amount
        self.at_ms = now_ms
        return value

    def value_at(self, now_ms: int, time_ms: int) -> float:
        """Return the sum at ``now_ms``, decayed with the time constant ``time_ms``."""
        return self.value * math.exp((self.at_ms - now_ms) / time_ms) if now_ms > self.at_ms else self.value


class WeekProfile(msgspec.Struct):
    """How the traffic is distributed over the hours of a week."""

    began_ms: int
    """Since when calls are counted."""
    hours: list[DecayingSum] = msgspec.field(default_factory=lambda: [DecayingSum() for _ in range(WEEK_HOURS)])
    total: DecayingSum = msgspec.field(default_factory=DecayingSum)

    def count_call(self, now_ms: int) -> None:
        """Count a call in its hour of the week."""
        self.hours[now_ms // HOUR_MS % WEEK_HOURS].add(1, now_ms, BASELINE_MS)
        self.total.add(1, now_ms, BASELINE_MS)

    def is_learned(self, now_ms: int) -> bool:
        """Return whether calls have been counted for long enough to know what is usual."""
        return now_ms - self.began_ms >= LEARNING_MS

    def expected_sum(self, baseline: DecayingSum, now_ms: int, time_ms: int) -> float:
        """Return the value that a decaying sum usually has at this hour of the week; ``time_ms``: its time constant.

        baseline: the sum of the same amounts with the long time constant BASELINE_MS. The result is calculated from it.
        """
        seen_ms = max(now_ms - self.began_ms, HOUR_MS)
        weight_ms = BASELINE_MS * (1 - math.exp(-seen_ms / BASELINE_MS))
        hour_factor = 1.0
        if time_ms <= 6 * HOUR_MS:
            # A longer one covers busy and quiet hours.
            total = self.total.value_at(now_ms, BASELINE_MS)
            hour = self.hours[now_ms // HOUR_MS % WEEK_HOURS].value_at(now_ms, BASELINE_MS)
            hour_factor = EVEN_SHARE + (1 - EVEN_SHARE) * hour * WEEK_HOURS / total if total else 1.0
        return baseline.value_at(now_ms, BASELINE_MS) / weight_ms * time_ms * hour_factor


def surprise(count: float, expected: float) -> float:
    """Return how unlikely it is that ``count`` events occur by chance if ``expected`` are usual.

    The result is an exponent of ten: 6 means 1 in 10 ** 6, one in a million (Chernoff's bound). It is 0 if ``count`` is
    not above ``expected``.
    """
    if count <= expected:
        return 0.0
    return (count * math.log(count / expected) - count + expected) / math.log(10)


def surprise_of_share(hits: float, count: float, usual: float) -> float:
    """Return how unlikely it is that ``hits`` of ``count`` calls have a property whose usual share is ``usual``.

    The result is an exponent of ten: 6 means one in a million. It is 0 if the share is not above ``usual``.
    """
    if count <= 0 or hits / count <= usual:
        return 0.0
    share = min(hits / count, 1.0)
    missed = (1 - share) * math.log((1 - share) / (1 - usual)) if share < 1 else 0.0
    return count * (share * math.log(share / usual) + missed) / math.log(10)
