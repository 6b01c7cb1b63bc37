"""What the search for a source in another time zone remembers between steps, in memory only.

Source: docs/operate/duplicates.md, "A source in the wrong time zone".
"""

from collections import defaultdict, deque
from dataclasses import dataclass, field
from typing import Final

SAMPLE_CALLS: Final = 100
"""How many calls are compared at each shift: of one step, and of the latest steps together."""
COMPARISON_ROWS: Final = 200
"""Comparing a call at one shift takes as long as reading so many stored calls."""
ROWS_PER_CALL: Final = 100
"""What each new answered call adds to the budget. Reading them takes about a fiftieth of its CPU time."""
BUDGET_ROWS_MAX: Final = 5_000_000


@dataclass(slots=True)
class ShiftComparisons:
    """The latest comparisons of one layout at one shift. With them, a source that sends few calls is judged too."""

    latest: deque[int | None] = field(default_factory=lambda: deque(maxlen=SAMPLE_CALLS))
    """For each compared call, ``NearbyCalls.number_tag`` if it has a counterpart, and otherwise None."""
    cleared_writer: int | None = None
    """The writer that a full sample has shown to repeat nothing at this shift."""


@dataclass(slots=True)
class ZoneComparisons:
    """Each comparison reads the other sources' calls, so a writer that was cleared is compared only within a budget."""

    by_layout_and_shift: defaultdict[tuple[int, int], ShiftComparisons] = field(
        default_factory=lambda: defaultdict(ShiftComparisons)
    )
    budget_rows: int = BUDGET_ROWS_MAX
