"""Infers a trunk's number format from those of its numbers that fit only one.

Source: docs/operate/trunks.md, "Number formats".
"""

from __future__ import annotations

from collections.abc import Callable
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

    def usual_formats(self) -> dict[str, str]:
        """Return the usual format of each trunk that has one. Another thread may be adding numbers."""
        return {trunk: usual for trunk in list(self.counts) if (usual := self.usual_format(trunk))}

    def copy(self) -> FormatEvidence:
        """Return a copy, for trying calls without counting them."""
        return FormatEvidence(dict(self.counts))


class EvidenceRecorder(FormatEvidence):
    """Notes what reading one call's numbers assumes and shows, without counting it.

    Attributes:
        assumed: the usual format of each trunk that was asked for.
        shown: the arguments of each ``add``.
    """

    def __init__(self, usual_format: Callable[[str], str | None]) -> None:
        super().__init__()
        self._usual_format = usual_format
        self.assumed: dict[str, str] = {}
        self.shown: list[tuple[str, str]] = []

    def add(self, trunk: str, number_format: str) -> None:
        """Note a number that fits only one format."""
        self.shown.append((trunk, number_format))

    def usual_format(self, trunk: str) -> str:
        """Return and note a trunk's usual format."""
        usual = self.assumed[trunk] = self._usual_format(trunk) or ""
        return usual
