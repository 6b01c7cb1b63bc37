"""Reads the rates of one tariff over time, wherever they are kept."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

from ledgerd.rating.rate_layers import FOREVER_MS
from ledgerd.rating.schedule.pricer import Pricer
from ledgerd.rating.schedule.rates import Rate, Upload

BATCH_PREFIXES: Final = 4_096


def in_batches(prefixes: Iterable[str]) -> Iterator[list[str]]:
    """Yield prefixes in lists that are read with one query each."""
    remaining = iter(prefixes)
    while batch := list(islice(remaining, BATCH_PREFIXES)):
        yield batch


class TariffRates(ABC):
    """The rates of one tariff. They never change, and any thread can read them. Reading may raise StoreError.

    Attributes:
        uploads: the decks that count, by number, in the order in which they take effect.
        lengths: the lengths that prefixes have, the longest first.
    """

    def __init__(self, uploads: Iterable[Upload]) -> None:
        ordered = sorted(uploads, key=lambda upload: (upload.from_ms, upload.number))
        self.uploads = {upload.number: upload for upload in ordered}
        self.lengths = sorted({length for upload in ordered for length in upload.lengths}, reverse=True)

    @abstractmethod
    def read(self, prefixes: Collection[str], from_ms: int = 0, until_ms: int = FOREVER_MS) -> dict[str, list[Rate]]:
        """Return the rates of exactly these prefixes, with their validity cut to the time between two instants."""

    @abstractmethod
    def prefixes(self) -> Iterator[str]:
        """Yield, in order, every prefix that may have a rate at some time."""

    @abstractmethod
    def line_of(self, rate: Rate) -> int | None:
        """Return the row that a rate has in the file of its upload; None if that is unknown."""

    def uploads_between(self, from_ms: int, until_ms: int) -> list[Upload]:
        """Return the uploads that may set a rate between two instants, the latest first."""
        uploads = []
        for upload in reversed(self.uploads.values()):
            if upload.from_ms < until_ms:
                uploads.append(upload)
                is_wholly_in_force = max(upload.from_ms, upload.last_change_ms) <= from_ms
                if upload.mode == "replace" and is_wholly_in_force:
                    break
        return uploads

    def rate_by(self, time_ms: int) -> str:
        """Return the number by which ported calls are rated at an instant; empty if nobody has said.

        An amendment that does not say follows the deck that it amends.
        """
        answer = None
        for upload in reversed(self.uploads.values()):
            if upload.from_ms <= time_ms:
                if upload.terms.rate_by:
                    return upload.terms.rate_by
                answer = answer or upload.answer
                if upload.mode == "replace":
                    break
        return answer.rate_by if answer else ""

    def pricer(self, numbers: Iterable[str], from_ms: int = 0, until_ms: int = FOREVER_MS) -> Pricer:
        """Return a pricer for calls to these numbers that are answered between two instants."""
        return self.pricer_with(self.read(self.prefixes_of(numbers), from_ms, until_ms))

    def prefixes_of(self, numbers: Iterable[str]) -> set[str]:
        """Return the prefixes whose rates may apply to some numbers."""
        return {number.lstrip("0")[:length] for number in numbers for length in self.lengths}

    def pricer_with(self, rates: Mapping[str, list[Rate]]) -> Pricer:
        """Return a pricer that uses results of ``read``."""
        return Pricer(rates.get, self.lengths, {number: upload.terms for number, upload in self.uploads.items()})

    def look_up(self, digits: str, time_ms: int) -> list[Rate]:
        """Return the rates of a number's longest prefix at an instant, one for each condition."""
        prefixes = [digits[:length] for length in self.lengths]
        rates = self.read(prefixes)
        for prefix in prefixes:
            if valid := [rate for rate in rates.get(prefix, ()) if rate.from_ms <= time_ms < rate.until_ms]:
                return valid
        return []

    def scan(self, from_ms: int = 0, until_ms: int = FOREVER_MS) -> Iterator[Rate]:
        """Yield all rates between two instants, in the order of their prefixes."""
        for batch in in_batches(self.prefixes()):
            rates = self.read(batch, from_ms, until_ms)
            for prefix in batch:
                yield from rates.get(prefix, ())
