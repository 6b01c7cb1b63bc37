"""Decides which calls an audit of some days reads."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.units import Days, overlaps

SHIFT_DAYS: Final = 2
"""A time shift moves a call by at most 26 hours."""


class Scope(NamedTuple):
    """The days in UTC whose calls are checked."""

    period: Days
    """What the user asked for. The figures are of these days."""
    checked: Days
    """The whole of each closed period that overlaps it, in any time zone."""

    @classmethod
    def of(cls, period: Days, accounts: Iterable[Account] = ()) -> Scope:
        """Return the scope for some accounts."""
        closed = (each.closing.days for account in accounts for each in account.closed)
        spans = [period, *(days for days in closed if overlaps(days, period))]
        return cls(period, (min(first for first, _ in spans) - 1, max(last for _, last in spans) + 1))

    def read_ms(self, shifts: int = 1) -> range:
        """Return the start times of the calls to read: those that some shifts can move into the checked days."""
        margin = shifts * SHIFT_DAYS
        return range((self.checked[0] - margin) * DAY_MS, (self.checked[1] + margin + 1) * DAY_MS)


def within_sql(time_ms: str, days: Days) -> str:
    """Return the condition that a time is on one of some days in UTC."""
    return f"{time_ms} BETWEEN {days[0] * DAY_MS} AND {(days[1] + 1) * DAY_MS - 1}"
