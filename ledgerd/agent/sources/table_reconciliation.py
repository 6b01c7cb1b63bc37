"""Reconciles a followed table: the rows that the database has against those that were recorded, skipped and refused.

The table is divided into segments by its key. The agent counts what became of the rows in each segment, and regularly
has the database count them too. If the counts differ, the segment is read again. That finds rows however late they
appear, such as a backlog that is imported after an outage. If the segment is so old that its rows
are forgotten, all of them are stored again, and the ledger counts each call once.

Source: docs/connect/databases.md, "Reconciliation".
"""

import time
from collections.abc import Generator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final

from ledgerd.agent.sources.table_progress import SEGMENT_DAYS, TableProgress
from ledgerd.cdr.databases.call_table import CallTable, KeyedRow, TableReader

SEGMENT_ROWS: Final = 10_000
"""The size of a segment in a table with numbered rows. In other tables, a segment is an hour."""
INTERVAL_MIN_S: Final = 30
INTERVAL_MAX_S: Final = 3600
IDLE_FACTOR: Final = 100
"""How much longer the pause after a reconciliation is than its queries took, within the two limits."""


@dataclass(slots=True)
class Reconciliation:
    """The result of a reconciliation: rows = recorded + skipped + refused + waiting + known - removed."""

    rows: int = 0
    """Rows in the part of the table that is followed, as the database counts them."""
    recorded: int = 0
    """Rows that were stored in the spool as calls or parts of calls."""
    skipped: int = 0
    """Rows that are not calls, such as a second leg, and calls from before the day on which reading began."""
    refused: int = 0
    """Rows that could not be read, and became dead letters."""
    waiting: int = 0
    """Rows whose call has not ended."""
    known: int = 0
    """Rows that are exact copies of others, or that the agent had passed before it began to count."""
    removed: int = 0
    """Rows that were read, and have since been deleted or changed."""
    late: int = 0
    """Rows that only a reconciliation found, since the agent's start."""
    at_ms: int = 0


def segment_of(table: CallTable, key: str) -> str:
    """Return the lowest key of the segment that contains ``key``."""
    if table.key.is_numbered:
        return str(int(key) // SEGMENT_ROWS * SEGMENT_ROWS)
    return f"{key[:13]}:00:00"


def _next_segment(table: CallTable, segment: str) -> str:
    if table.key.is_numbered:
        return str(int(segment) + SEGMENT_ROWS)
    return (datetime.fromisoformat(segment) + timedelta(hours=1)).isoformat(" ")


class TableReconciler:
    """Reconciles one table, a few queries at a time.

    Attributes:
        result: that of the last complete reconciliation, None before the first.
    """

    def __init__(self, reader: TableReader, table: CallTable, state: TableProgress) -> None:
        self.result: Reconciliation | None = None
        self._reader = reader
        self._table = table
        self._state = state
        self._steps: Generator[list[KeyedRow], None, Reconciliation] | None = None
        self._due_s = 0.0
        self._spent_s = 0.0
        self._repeats = 0
        """How many of the rows that the present segment has yet to yield were stored before."""

    def count_late(self, rows: int) -> int:
        """Return how many of the unrecognised rows of a page count as late, rather than as stored again."""
        repeats = min(rows, self._repeats)
        self._repeats -= repeats
        return rows - repeats

    def next_page(self, now_s: int) -> list[KeyedRow] | None:
        """Take a step; return rows that may be unread, or None if no reconciliation is due. Raises DatabaseFailed.

        The caller has to store the unread rows of a page before it calls this again.
        """
        begun_s = time.monotonic()
        if self._steps is None:
            if begun_s < self._due_s:
                return None
            self._steps = self._reconcile(now_s)
            self._spent_s = 0.0
        try:
            return next(self._steps)
        except StopIteration as end:
            self._steps = None
            self.result = end.value
            self._due_s = begun_s + min(max(INTERVAL_MIN_S, IDLE_FACTOR * self._spent_s), INTERVAL_MAX_S)
            return None
        finally:
            self._spent_s += time.monotonic() - begun_s

    def _reconcile(self, now_s: int) -> Generator[list[KeyedRow], None, Reconciliation]:
        """Check each segment up to the newest row that was read."""
        table = self._table
        state = self._state
        total = Reconciliation(at_ms=now_s * 1000)
        lowest = self._lowest_key(now_s)
        newest = segment_of(table, state.key) if state.has_read else None
        while newest is not None and (key := self._reader.next_key(lowest)) is not None:
            segment = segment_of(table, key)
            if table.key.order(segment) > table.key.order(newest):
                break
            lowest = _next_segment(table, segment)
            yield from self._check_segment(segment, key, lowest, total, now_s)
        return total

    def _check_segment(
        self, segment: str, first: str, end: str, total: Reconciliation, now_s: int
    ) -> Generator[list[KeyedRow]]:
        """Add a segment to ``total``, after reading it again if rows are unaccounted for. first: its first key."""
        # Counted before reading, so that a row that appears meanwhile makes the counts differ the next time.
        rows = self._reader.count_between(first, end)
        before = self._state.tally(segment)
        surplus = rows - sum(before) - self._count_waiting(segment)
        is_forgotten = surplus != 0 and self._state.is_forgotten(segment)
        # Old numbers are not given out again, and the remaining rows may be too old to be accepted a second time.
        is_only_pruned = is_forgotten and surplus < 0 and self._table.key.is_numbered
        if surplus and not is_only_pruned:
            if is_forgotten:
                self._state.clear_tally(segment)
                self._repeats = before.recorded
            yield from self._reader.pages_between(first, end)
            self._repeats = 0
        tally = self._state.tally(segment)
        waiting = self._count_waiting(segment)
        difference = rows - tally.recorded - tally.skipped - tally.refused - waiting
        if difference != tally.difference:
            self._state.set_difference(segment, difference, now_s)
        total.rows += rows
        total.recorded += tally.recorded
        total.skipped += tally.skipped
        total.refused += tally.refused
        total.waiting += waiting
        total.known += max(difference, 0)
        total.removed += max(-difference, 0)
        yield []

    def _count_waiting(self, segment: str) -> int:
        return sum(count for key, count in self._state.waiting_keys() if segment_of(self._table, key) == segment)

    def _lowest_key(self, now_s: int) -> str:
        """Return the key from which rows are reconciled. A chain refuses the calls of older rows."""
        order = self._table.key.order
        if self._table.key.is_numbered:
            oldest = min([*self._state.segments(), segment_of(self._table, self._state.key or "0")], key=order)
        else:
            oldest = (datetime.fromtimestamp(now_s, UTC) - timedelta(days=SEGMENT_DAYS)).strftime("%Y-%m-%d 00:00:00")
        bounds: list[str] = [oldest, self._state.first, self._state.counted_from]
        return max(bounds, key=order)
