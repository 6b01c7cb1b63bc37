"""Infers a trunk's number format from those of its numbers that fit only one.

Source: docs/operate/trunks.md, "Number formats".
"""

from collections.abc import Callable, Mapping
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
        self.counts = counts or {}
        self.has_news = False
        self._usual = {trunk: _usual_format_in(own) for trunk, own in self.counts.items()}

    def add(self, trunk: str, number_format: str) -> None:
        """Count a number that fits only one format."""
        before = self.usual_format(trunk)
        counts = self.counts.get(trunk, {})
        if is_halved := sum(counts.values()) >= COUNTED_MAX:
            counts = {name: count // 2 for name, count in counts.items()}
        counts = self.counts[trunk] = counts | {number_format: counts.get(number_format, 0) + 1}
        if number_format != before or is_halved:
            self._usual[trunk] = _usual_format_in(counts)
            self.has_news |= self._usual[trunk] not in {"", before}

    def usual_format(self, trunk: str) -> str:
        """Return the format of nearly all of a trunk's numbers; empty if there is none."""
        return self._usual.get(trunk, "")

    def usual_formats(self) -> dict[str, str]:
        """Return the usual format of each trunk that has one. Another thread may be adding numbers."""
        return {trunk: usual for trunk, usual in self._usual.copy().items() if usual}

    def copy(self) -> FormatEvidence:
        """Return a copy, for trying calls without counting them."""
        return FormatEvidence(dict(self.counts))


def _usual_format_in(counts: Mapping[str, int]) -> str:
    needed = max(CERTAIN_NUMBERS, sum(counts.values()) * CERTAIN_PERCENT / 100)
    return next((name for name, count in counts.items() if count >= needed), "")


class EvidenceRecorder(FormatEvidence):
    """Notes what reading one call's numbers assumes and shows, without counting it.

    Attributes:
        assumed: the usual format of each trunk that was asked for.
        shown: the arguments of each ``add``.
    """

    def __init__(self, usual_format: Callable[[str], str | None]) -> None:
        self.counts = {}
        self.has_news = False
        self._usual = {}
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
