"""Watches whether the times and durations in each platform's CDRs agree, and warns if most do not.

Source: docs/connect/agent.md, "Times and durations that disagree".
"""

from collections.abc import Iterable
from typing import Final

import structlog

from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.redundant_figures import ADVICE, DisagreementWindow

CALLS_MIN: Final = 3
"""The fewest answered calls from which a source can be in doubt."""


class FigureMonitor:
    """Keeps a window of the latest answered calls for each source."""

    def __init__(self) -> None:
        self._windows: dict[str, DisagreementWindow] = {}
        self._warned: set[str] = set()
        self._log = structlog.get_logger().bind(part="intake")

    @property
    def in_doubt(self) -> dict[str, dict[str, int]]:
        """Return the sources in which most calls disagree, each with the counts."""
        return {
            name: {"calls": window.calls, "disagreeing": window.disagreeing}
            for name, window in self._windows.items()
            if window.calls >= CALLS_MIN and window.is_in_doubt
        }

    def add(self, adapter: Adapter, documents: Iterable[FoundDocument]) -> None:
        """Add valid documents of a source; log a warning when it comes into doubt."""
        source = adapter.name
        parsed = [document.source for document in documents]
        calls = [call for call in parsed if isinstance(call, SourceCall) and call.answer_ms]
        if not calls:
            return
        window = self._windows.get(source) or self._windows.setdefault(source, DisagreementWindow())
        for call in calls:
            window.add(call.notes)
        if not window.disagreeing:
            self._warned.discard(source)
        elif source not in self._warned and source in self.in_doubt:
            self._warned.add(source)
            counts = self.in_doubt[source]
            self._log.warning("times and durations disagree in most calls", source=source, **counts, hint=ADVICE)
