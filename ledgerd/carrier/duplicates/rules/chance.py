"""The probability that coincidences are chance. No I/O."""

from __future__ import annotations

from math import exp, fsum, lgamma, log
from typing import Final

_TERMS_MAX: Final = 1_000


def chance_of_at_least(hits: int, trials: int, probability: float) -> float:
    """Return the probability of at least so many hits in independent trials; 1 unless they exceed the average."""
    if hits <= trials * probability:
        return 1.0

    def chance_of(count: int) -> float:
        ways = lgamma(trials + 1) - lgamma(count + 1) - lgamma(trials - count + 1)
        return exp(ways + count * log(probability) + (trials - count) * log(1 - probability))

    return fsum(map(chance_of, range(hits, min(trials, hits + _TERMS_MAX) + 1)))
