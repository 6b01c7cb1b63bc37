"""The carrier's dated exchange rates. They serve only to compare amounts; no account is converted.

Source: docs/settle/traffic.md, "Exchange rates".
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable
from datetime import date
from decimal import Decimal
from functools import lru_cache
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import StoreError
from ledger.storage.durable_files import read_if_present, store_file
from ledgerd.rating.periods import EPOCH

VALID_DAYS: Final = 31
"""For how many days after its date a rate applies, unless a later one replaces it."""


class ExchangeRate(msgspec.Struct, frozen=True, gc=False):
    """What one unit of ``base`` costs in ``currency``, from a day in UTC on."""

    day: date
    base: str
    currency: str
    rate: str


class ExchangeRates:
    """A set of rates, with at most one for each day and pair of currencies. It never changes."""

    def __init__(self, rates: Iterable[ExchangeRate] = ()) -> None:
        """A later entry replaces an earlier one; one with an empty rate removes it."""
        latest = {(each.day, *sorted((each.base, each.currency))): each for each in rates}
        self.rates = [latest[key] for key in sorted(latest) if latest[key].rate]
        series = defaultdict[tuple[str, str], list[tuple[int, float]]](list)
        for each in self.rates:
            day = (each.day - EPOCH).days
            series[each.base, each.currency].append((day, float(each.rate)))
            series[each.currency, each.base].append((day, float(1 / Decimal(each.rate))))
        self._series = dict(series)
        self.currencies = sorted({currency for currency, _ in series})

    @staticmethod
    def load(path: Path) -> ExchangeRates:
        """Return the rates in a file; none if it does not exist. Raises StoreError."""
        data = read_if_present(path)
        try:
            return ExchangeRates() if data is None else _decode(data)
        except msgspec.DecodeError, ValueError, ArithmeticError:
            hint = "Restore the file, or delete it and import the rates again"
            raise StoreError("the exchange rates are damaged", where=str(path), hint=hint) from None

    def save(self, path: Path) -> None:
        """Replace a file with these rates. Raises StoreError."""
        store_file(path, msgspec.json.encode(self.rates))

    def factor(self, source: str, target: str, day: int) -> float | None:
        """Return what one unit of a currency is worth in another, if need be through a third; None if unknown."""
        if source == target:
            return 1.0
        if (direct := self._direct(source, target, day)) is not None:
            return direct
        for third in self.currencies:
            if (first := self._direct(source, third, day)) and (second := self._direct(third, target, day)):
                return first * second
        return None

    def _direct(self, source: str, target: str, day: int) -> float | None:
        series = self._series.get((source, target), [])
        if not (position := bisect_right(series, day, key=lambda entry: entry[0])):
            return None
        since, factor = series[position - 1]
        return factor if day - since <= VALID_DAYS else None


@lru_cache(maxsize=1)
def _decode(contents: bytes) -> ExchangeRates:
    return ExchangeRates(msgspec.json.decode(contents, type=list[ExchangeRate]))
