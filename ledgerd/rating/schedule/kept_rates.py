"""Keeps the rates that recent batches of calls have needed, because most calls go to a few destinations."""

import threading
from collections.abc import Iterable
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.rating.schedule.pricer import Pricer
from ledgerd.rating.schedule.rates import Rate
from ledgerd.rating.schedule.tariff_rates import TariffRates

RATES_MAX: Final = 50_000
"""Of all tariffs together, which take about 25 MB."""


class _Subject(NamedTuple):
    rates: TariffRates
    from_ms: int
    until_ms: int


class KeptRates:
    """Any thread can use it. Prefixes without a rate are not kept, because they may show most of a person's number."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept: dict[_Subject, dict[str, list[Rate]]] = {}
        self._count = 0

    def pricer(self, rates: TariffRates, numbers: Iterable[str], first_ms: int, last_ms: int) -> Pricer:
        """Return a pricer for calls to these numbers between two instants. Raises StoreError."""
        # Whole days, so that the next batch asks for the same time.
        subject = _Subject(rates, first_ms // DAY_MS * DAY_MS, (last_ms // DAY_MS + 1) * DAY_MS)
        prefixes = rates.prefixes_of(numbers)
        with self._lock:
            if self._count > RATES_MAX:
                self._kept = {}
                self._count = 0
            kept = self._kept.setdefault(subject, {})
            further = rates.read(prefixes.difference(kept), subject.from_ms, subject.until_ms)
            kept.update(further)
            self._count += 1 + sum(map(len, further.values()))
        return rates.pricer_with(kept)
