"""Histograms with fixed buckets, for metrics.

Source: docs/reference/metrics.md.
"""

from bisect import bisect_left
from itertools import accumulate
from typing import Final

import msgspec
from prometheus_client.utils import floatToGoString

LATENCY_BUCKETS_S: Final = (0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0)
"""Buckets for response times: from a fast disk, over the promised 20 ms, to the time-outs of proxies."""


class Histogram(msgspec.Struct):
    """Counts how many values are in each bucket, as Prometheus histograms do.

    Attributes:
        bounds: upper bounds of the buckets, ascending and inclusive; one more bucket has no bound.
        counts: number of values in each bucket.
        sum: of all values.
    """

    bounds: tuple[float, ...]
    counts: list[int] = []
    sum: float = 0.0

    def __post_init__(self) -> None:
        """Make the buckets of a new histogram."""
        self.counts = self.counts or [0] * (len(self.bounds) + 1)

    def observe(self, value: float) -> None:
        """Count a value; a negative one counts as 0."""
        value = max(0.0, value)
        self.counts[bisect_left(self.bounds, value)] += 1
        self.sum += value

    @property
    def count(self) -> int:
        """Return the number of values."""
        return sum(self.counts)

    def buckets(self) -> list[tuple[str, float]]:
        """Return each upper bound as Prometheus writes it, with the number of values up to it."""
        names = [*map(floatToGoString, self.bounds), "+Inf"]
        return list(zip(names, map(float, accumulate(self.counts)), strict=True))


FINALITY_S: Final = (0.25, 0.5, 1.0, 2.0, 3.0, 5.0, 10.0, 30.0, 60.0, 300.0)
"""Buckets for the time to finality: around the usual one to two slots, up to the limit for a warning."""
INGEST_S: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)
"""Buckets for submissions: around the 50 ms for which records are collected into a transaction."""
LAG_S: Final = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0)
"""Buckets for delays of the event loop: a turn takes 20 ms; beyond a quarter of a slot, blocks are late."""
CALL_S: Final = (0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1)
"""Buckets for answers about calls, up to the time after which proxies do not wait any more."""
BLOCK_RECORDS: Final = (0.0, 1.0, 10.0, 100.0, 1_000.0, 10_000.0, 50_000.0, 200_000.0)
BLOCK_BYTES: Final = (0.0, 1_000.0, 10_000.0, 100_000.0, 1_000_000.0, 10_000_000.0, 64_000_000.0)
