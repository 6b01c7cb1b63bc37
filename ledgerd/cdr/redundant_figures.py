"""Compares the durations that a platform states with the times that it states for the same call.

If they disagree in most calls, a column is being misread, for example after a platform has changed its meaning.

Source: docs/connect/agent.md, "Times and durations that disagree".
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

DISAGREE: Final = "times and durations disagree"
"""The beginning of every note about a disagreement."""
TALK_DIFFERS: Final = f"{DISAGREE}: the reported talk time differs from the time between answer and end"
DURATION_DIFFERS: Final = f"{DISAGREE}: the reported duration differs from the time between setup and end"
ADVICE: Final = "Compare a call with the platform's own report, then correct the mapping or the platform's settings"

TOLERANCE_MS: Final = 2000
"""Up to four figures take part in a comparison, and each may have been rounded to a second."""
WINDOW_CALLS: Final = 100


def compare_durations(
    times: tuple[int, int, int], *, talk_ms: int | None, duration_ms: int | None = None, step_ms: int = 1000
) -> list[str]:
    """Return a note for each stated duration that contradicts the times of an answered call.

    Args:
        times: setup, answer (0: never) and end, as they will be recorded.
        talk_ms: the stated time from answer to end, None if there is none.
        duration_ms: the stated time from setup to end, None if there is none.
        step_ms: the precision of the platform's clock.
    """
    setup_ms, answer_ms, end_ms = times
    if not answer_ms:
        return []
    tolerance_ms = max(TOLERANCE_MS, step_ms)
    notes = []
    if talk_ms is not None and abs(talk_ms - (end_ms - answer_ms)) > tolerance_ms:
        notes.append(TALK_DIFFERS)
    if duration_ms is not None and abs(duration_ms - (end_ms - setup_ms)) > tolerance_ms:
        notes.append(DURATION_DIFFERS)
    return notes


class DisagreementWindow:
    """Counts how many of a source's latest answered calls contradict themselves."""

    def __init__(self, size: int | None = WINDOW_CALLS) -> None:
        """size: the number of calls that are kept; None for all."""
        self._latest: deque[bool] = deque(maxlen=size)

    def add(self, notes: Iterable[str]) -> None:
        """Add an answered call by its notes."""
        self._latest.append(any(note.startswith(DISAGREE) for note in notes))

    @property
    def calls(self) -> int:
        """Return the number of calls in the window."""
        return len(self._latest)

    @property
    def disagreeing(self) -> int:
        """Return how many of them contradict themselves."""
        return self._latest.count(True)

    @property
    def is_in_doubt(self) -> bool:
        """Return whether most of them do."""
        return 2 * self.disagreeing > self.calls
