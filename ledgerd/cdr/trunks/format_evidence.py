"""Infers a trunk's number format from those of its numbers that fit only one.

Source: docs/operate/trunks.md, "Number formats".
"""

from __future__ import annotations

from typing import Final

CERTAIN_NUMBERS: Final = 5
"""Fewer numbers than this may fit a format by accident."""
CERTAIN_PERCENT: Final = 90
COUNTED_MAX: Final = 1_000
"""Counts are halved when they reach this, so that recent traffic prevails."""


class FormatEvidence:
    """Counts the numbers of each trunk by format.

    Attributes:
        counts: by a key that stands for the trunk.
        has_news: whether a trunk's format has become evident. The owner resets it.
    """

    def __init__(self, counts: dict[str, dict[str, int]] | None = None) -> None:
        self.counts, self.has_news = counts or {}, False

    def add(self, trunk: str, number_format: str) -> None:
        """Count a number that fits only one format."""
        before, counts = self.usual_format(trunk), self.counts.get(trunk, {})
        if sum(counts.values()) >= COUNTED_MAX:
            counts = {name: count // 2 for name, count in counts.items()}
        self.counts[trunk] = counts | {number_format: counts.get(number_format, 0) + 1}
        self.has_news |= self.usual_format(trunk) not in {"", before}

    def usual_format(self, trunk: str) -> str:
        """Return the format of nearly all of a trunk's numbers; empty if there is none."""
        counts = self.counts.get(trunk, {})
        needed = max(CERTAIN_NUMBERS, sum(counts.values()) * CERTAIN_PERCENT / 100)
        return next((name for name, count in counts.items() if count >= needed), "")

    def copy(self) -> FormatEvidence:
        """Return a copy, for trying calls without counting them."""
        return FormatEvidence(dict(self.counts))
