"""Gives the detectors the attempts that they read: the recent ones from their table, and history from the legs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ledgerd.traffic.leg_reader import Span
from ledgerd.traffic.table import TrafficTable


class LegCalls:
    """A ``CallSource`` for one check."""

    def __init__(self, table: TrafficTable, hours_from_ms: int) -> None:
        """hours_from_ms: from this time on, the table has the attempts, unless they have since become history."""
        self._table, self._hours_from_ms = table, max(hours_from_ms, table.read_days_until_ms())
        self._from_ms: int | None = None

    def count_legs(self, from_ms: int, until_ms: int) -> tuple[int, int]:
        """Return the number of legs that began in a period, and of those with a price."""
        return self._table.legs.count_legs(Span(from_ms, until_ms))

    def load(self, from_ms: int, now_ms: int) -> None:
        """Make the table ``call`` have the attempts from some time until now."""
        if self._from_ms is not None and self._from_ms <= from_ms:
            return
        calls, history = "FROM recent_call", Span(from_ms, min(now_ms + 1, self._hours_from_ms))
        if history.from_ms < history.until_ms:
            calls = f"FROM {self._table.legs.calls_sql(history)} UNION ALL {calls}"
        self._table.fetch_rows(f"CREATE OR REPLACE TEMP VIEW call AS {calls}")
        self._from_ms = from_ms

    def fetch_rows(self, query: str, values: Sequence[Any] = ()) -> Sequence[Any]:
        """Return the result of a query."""
        self._table.legs.before_step()
        return self._table.fetch_rows(query, values)
