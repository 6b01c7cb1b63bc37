"""The period from which the detectors learn what is usual."""

from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS

HISTORY_DAYS: Final = 28


class Period(NamedTuple):
    """Four weeks that end a day ago, so that an incident does not become its own baseline."""

    from_ms: int
    until_ms: int

    @classmethod
    def before(cls, now_ms: int) -> Period:
        """Return the history of an instant."""
        until_ms = now_ms - now_ms % HOUR_MS - DAY_MS
        return cls(until_ms - HISTORY_DAYS * DAY_MS, until_ms)

    @property
    def condition(self) -> str:
        """The SQL condition for its calls."""
        return f"start_ms >= {self.from_ms} AND start_ms < {self.until_ms}"

    def days(self, count: int) -> list[Period]:
        """Return its last days, for queries that would need too much memory for all of them."""
        return [Period(self.until_ms - (age + 1) * DAY_MS, self.until_ms - age * DAY_MS) for age in range(count)]
