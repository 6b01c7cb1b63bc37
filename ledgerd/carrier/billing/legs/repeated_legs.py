"""Finds the repeats among the legs of calls from before the service started. Only earlier releases recorded any.

Their router passed on some repeated CDRs, such as the second branch of a forked call, and left it to settlement to bill
the first only. A rebuilt database must find the same ones. The chain does not show which release made a record, so all
calls up to the start are compared, without an index. Later calls are the router's alone.

Source: docs/adr/0060.
"""

from collections.abc import Sequence

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.legs.duplicates import find_repeats, is_other_number
from ledgerd.carrier.billing.legs.leg import Leg
from ledgerd.pairs.tolerances import DUPLICATE_MS


class RepeatedLegs:
    """Compares new legs with the calls that the accounts may have had when the first legs arrived."""

    def __init__(self, tables: CallDatabase) -> None:
        self._tables = tables
        self._opened_ms: int | None = None
        self._last_start_ms = 0

    def find(self, legs: Sequence[Leg], *, is_rereading: bool) -> set[int]:
        """Return the indexes of those new legs that are repeats. Raises duckdb.Error."""
        if not legs:
            return set()
        if self._opened_ms is None:
            ((last_start_ms,),) = self._tables.db.execute("SELECT max(start_ms) FROM book.leg").fetchall()
            self._opened_ms = now_ms()
            # Records from before the start may still be on their way to the chain.
            self._last_start_ms = max(last_start_ms, self._opened_ms) if last_start_ms else 0
        is_catching_up = self._tables.read_position().time_ms < self._opened_ms
        starts_ms = [leg.start_ms for leg in legs if is_catching_up or _is_beyond_router(leg)]
        self._last_start_ms = max([self._last_start_ms, *starts_ms])
        indexes = [index for index, leg in enumerate(legs) if leg.start_ms <= self._last_start_ms + DUPLICATE_MS]
        compared = [legs[index] for index in indexes]
        repeats = find_repeats(self._tables.db, compared, is_reread=is_rereading)
        return {indexes[at] for at, doubts in repeats.items() if not is_other_number(doubts, compared[at].minutes)}


def _is_beyond_router(leg: Leg) -> bool:
    """Return whether the router may pass on a copy of a call: it was withdrawn, shifted, or recorded elsewhere."""
    return leg.corrected_talk_ms == 0 or leg.call_id is None or bool(leg.shift_ms)
