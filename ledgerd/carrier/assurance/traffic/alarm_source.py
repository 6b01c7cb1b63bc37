"""Gives the detectors what they read: the recent attempts, and the sums of earlier days."""

from collections.abc import Hashable, Sequence
from typing import Any

from ledgerd.carrier.assurance.detectors.history import Period
from ledgerd.carrier.assurance.detectors.history_sums import history_sql
from ledgerd.carrier.assurance.traffic.leg_reader import Span
from ledgerd.carrier.assurance.traffic.summing import Summer
from ledgerd.carrier.assurance.traffic.table import TrafficTable


class LegCalls:
    """A ``CallSource`` for one transaction."""

    def __init__(self, table: TrafficTable, summer: Summer) -> None:
        self._table = table
        self._summer = summer
        self._from_ms: int | None = None

    def count_legs(self, period: Period) -> tuple[int, int]:
        """Return the number of legs that began in a period, and of those with a price."""
        return self._table.legs.count_legs(Span(*period))

    def read_version(self, period: Period) -> Hashable:
        """Return a value that changes with the legs of a period."""
        return self._summer.stamp_of(Span(*period))

    def load(self, from_ms: int, now_ms: int) -> None:
        """Make the table ``call`` have the attempts from some time until now."""
        if self._from_ms is not None and self._from_ms <= from_ms:
            return
        hours_from_ms = max(self._summer.hours_from_ms, self._table.read_days_until_ms())
        calls = f"FROM recent_call WHERE start_ms >= {hours_from_ms}"
        # The clock has gone back, to days whose attempts are no longer kept.
        if from_ms < hours_from_ms:
            earlier = self._table.legs.calls_sql(Span(from_ms, min(now_ms + 1, hours_from_ms)))
            calls = f"FROM {earlier} UNION ALL BY NAME {calls}"
        self._table.fetch_rows(f"CREATE OR REPLACE TEMP VIEW call AS {calls}")
        self._from_ms = from_ms

    def history_sql(self, table: str, period: Period, condition: str = "true") -> str:
        """Return a subquery with the stored sums of a period, and with those of its recent attempts."""
        recent = history_sql(table, f"(FROM recent_call WHERE {period.condition} AND {condition})")
        return f"(FROM {table} WHERE {period.condition} UNION ALL {recent})"

    def fetch_rows(self, query: str, values: Sequence[Any] = ()) -> Sequence[Any]:
        """Return the result of a query."""
        self._table.legs.before_step()
        return self._table.fetch_rows(query, values)
