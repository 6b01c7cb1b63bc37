"""Widens a load until its rate stops rising, so that a figure is the system's limit, and not the load generator's."""

from collections.abc import Callable, Sequence
from typing import Final

from benchmarks.scale import scaled

WIDTHS: Final = scaled((1, 2, 4, 8, 16), (1,))
"""Factors for the records under way, or for the number of senders."""
RISE_MIN: Final = 1.05


def widen[T](measure: Callable[[int], T], rates_of: Callable[[T], Sequence[float]]) -> dict[int, T]:
    """Return the result at each width, up to the first at which no rate is a twentieth above its best so far."""
    results: dict[int, T] = {}
    for width in WIDTHS:
        best = [max(rates) for rates in zip(*map(rates_of, results.values()), strict=True)]
        results[width] = result = measure(width)
        if best and all(rate <= RISE_MIN * earlier for rate, earlier in zip(rates_of(result), best, strict=True)):
            break
    return results
