"""Decides when the router routes its held calls again, and how far it has come. Methods block, and raise StoreError.

Source: docs/operate/service.md, "Where a call goes".
"""

from functools import partial
from typing import Final, NamedTuple

from ledgerd.base.runtime.clock import steady_ms
from ledgerd.carrier.mediation.routed_calls.held_calls import HeldCalls, RoutedCall
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable

COMPLETED_S: Final = 60.0
"""How soon the held calls are reviewed after another CDR has supplied a side that one of them may lack."""


class HeldPage(NamedTuple):
    """The held calls of one step."""

    calls: list[RoutedCall]
    last_number: int | None
    """After which the next page begins; None if the review ends with this one."""


class HeldReview:
    """A review reads the held calls from the first one on, a page in each step."""

    def __init__(self, held: HeldCalls) -> None:
        self._held = held
        self._last_number: int | None = None
        """Of the calls that the review has passed; None if none is running."""
        self._reads_all = False
        """Otherwise it reads only the calls that wait for a chain."""
        self._table: RoutingTable | None = None
        """With which the latest review began."""
        self._due_ms = 0
        self._has_added_sides = False

    @property
    def is_running(self) -> bool:
        """Whether a review has begun, and its last page is not committed."""
        return self._last_number is not None

    @property
    def due_in_s(self) -> float:
        """The time until the next review."""
        return (self._due_ms - steady_ms()) / 1000

    def restart(self) -> None:
        """Begin a review in the next step, even if one is running."""
        self._table = None

    def schedule(self, delay_s: float) -> None:
        """Begin the next review after this delay at the latest."""
        self._due_ms = min(self._due_ms, steady_ms() + round(1000 * delay_s))

    def begin_if_due(self, table: RoutingTable, interval_s: float) -> None:
        """Begin a review if the table has changed, or it is time. interval_s: until the one after it."""
        if table is self._table and (self.is_running or steady_ms() < self._due_ms):
            return
        # With the same trunks, only a call that waits for a chain can go anywhere else.
        self._reads_all = not self._held.are_examined_with(table.assignments)
        if self._reads_all:
            # After a crash, the review must be repeated even if the trunks are changed back.
            self._held.mark_examined(None)
        self._table = table
        self._last_number = 0
        self._due_ms = steady_ms() + round(1000 * interval_s)

    def read_page(self, table: RoutingTable, now_ms: int) -> HeldPage:
        """Return the next calls; the same ones again until ``note_commit``."""
        if self._last_number is None:
            return HeldPage([], None)
        if not self._reads_all:
            return HeldPage(*self._held.read_ready(self._last_number, partial(table.accepts, now_ms=now_ms)))
        calls = self._held.read(self._last_number)
        return HeldPage(calls, calls[-1].number if calls else None)

    def note_commit(self, last_number: int | None, table: RoutingTable, *, has_added_sides: bool) -> None:
        """Go on after a step's page. has_added_sides: one of its new CDRs may complete a held call."""
        self._has_added_sides |= has_added_sides
        if last_number is None:
            if self.is_running and self._reads_all:
                self._held.mark_examined(table.assignments)
            # Only now, because the running review may have passed that call already.
            if self._has_added_sides:
                self._has_added_sides = False
                self._held.mark_examined(None)
                self.schedule(COMPLETED_S)
        self._last_number = last_number
