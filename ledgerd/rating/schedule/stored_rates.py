"""Combines the stored decks of a tariff when their rates are read.

Nothing combined is stored. So a correction of an old deck cannot disturb later ones, and undoing an upload only leaves
it out.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from heapq import merge
from itertools import groupby
from typing import NamedTuple

from ledgerd.rating.rate_layers import FOREVER_MS, Layer, visible_spans
from ledgerd.rating.schedule.deck_files import STAGED, CodeVersion, DeckFile, Series, StatedRow
from ledgerd.rating.schedule.rates import Rate, Upload
from ledgerd.rating.schedule.tariff_rates import TariffRates


class StoredDeck(NamedTuple):
    """An upload, and where its rows are."""

    upload: Upload
    series: Series
    number: int
    """The number that it has there."""


class _SourcedRow(NamedTuple):
    from_ms: int
    until_ms: int | None
    stated: StatedRow
    upload: int
    position: int


class StoredRates(TariffRates):
    """The rates of one tariff of a schedule. They stay on disk."""

    def __init__(self, decks: Sequence[StoredDeck]) -> None:
        super().__init__(deck.upload for deck in decks)
        self._decks = {deck.upload.number: deck for deck in decks}

    def with_deck(self, upload: Upload, file: DeckFile) -> StoredRates:
        """Return the rates as they would be after an upload. They can be read for as long as its file exists."""
        return StoredRates([*self._decks.values(), StoredDeck(upload, Series(file.path, STAGED), STAGED)])

    def read(self, prefixes: Collection[str], from_ms: int = 0, until_ms: int = FOREVER_MS) -> dict[str, list[Rate]]:
        """Return the rates of exactly these prefixes, with their validity cut to the time between two instants."""
        decks = [self._decks[upload.number] for upload in self.uploads_between(from_ms, until_ms)]
        by_series = {
            series: series.read(prefixes, [deck.number for deck in decks if deck.series == series])
            for series in {deck.series for deck in decks}
        }
        sources = [(deck, by_series[deck.series]) for deck in decks]
        rates = _undated_rates(sources, from_ms, until_ms)
        for prefix in set[str]().union(*by_series.values()).difference(rates):
            listed = [(deck.upload, _rows_in(versions.get(prefix, ()), deck.number)) for deck, versions in sources]
            conditions = sorted({row.condition for _, rows in listed for row in rows})
            spans = [span for name in conditions for span in visible_spans(_layers(listed, name), from_ms, until_ms)]
            if spans:
                rates[prefix] = [
                    _make_rate(prefix, row.stated, (start_ms, end_ms), upload=row.upload, index=row.position)
                    for start_ms, end_ms, row in spans
                ]
        return rates

    def prefixes(self) -> Iterator[str]:
        """Yield, in order, every prefix that may have a rate at some time."""
        all_series = {deck.series for deck in self._decks.values()}
        return (prefix for prefix, _ in groupby(merge(*(series.prefixes() for series in all_series))))

    def line_of(self, rate: Rate) -> int | None:
        """Return the row that a rate has in the file of its upload; None if that is unknown."""
        deck = self._decks[rate.upload]
        return deck.series.line_of(deck.number, rate.prefix, rate.index)


def _undated_rates(
    sources: Sequence[tuple[StoredDeck, Mapping[str, Sequence[CodeVersion]]]], from_ms: int, until_ms: int
) -> dict[str, list[Rate]]:
    """Return the rates that need no combining, as most do: only the earliest deck lists them, and without dates."""
    if not sources:
        return {}
    *later, (deck, listed) = sources
    validity = (max(from_ms, deck.upload.from_ms), until_ms)
    upload = deck.upload.number
    if validity[0] >= until_ms or any(other.upload.mode == "replace" for other, _ in later):
        return {}
    rates = {}
    for prefix in set(listed).difference(*(amended for _, amended in later)):
        own: list[Rate] = []
        for index, row in enumerate(_rows_in(listed[prefix], deck.number)):
            is_dated = row.from_ms or row.until_ms not in {None, FOREVER_MS} or row.is_prior
            if is_dated or (own and row.condition <= own[-1].condition):
                own = []
                break
            own.append(_make_rate(prefix, row, validity, upload=upload, index=index))
        if own:
            rates[prefix] = own
    return rates


def _rows_in(versions: Sequence[CodeVersion], upload: int) -> Sequence[StatedRow]:
    for version in versions:
        if version.first_upload <= upload <= version.last_upload:
            return version.rows
    return ()


def _layers(listed: Sequence[tuple[Upload, Sequence[StatedRow]]], condition: str) -> Iterator[Layer[_SourcedRow]]:
    for upload, stated in listed:
        rows: list[_SourcedRow] = []
        prior_rows: list[_SourcedRow] = []
        for position, row in enumerate(stated):
            if row.condition == condition:
                sourced = _SourcedRow(row.from_ms, row.until_ms, row, upload=upload.number, position=position)
                (prior_rows if row.is_prior else rows).append(sourced)
        yield Layer(upload.from_ms, upload.mode == "replace", rows, prior_rows)


def _make_rate(prefix: str, row: StatedRow, validity: tuple[int, int], *, upload: int, index: int) -> Rate:
    return Rate(
        prefix=prefix,
        condition=row.condition,
        from_ms=validity[0],
        until_ms=validity[1],
        rate=row.rate,
        first_rate=row.first_rate,
        fee=row.fee,
        least=row.least,
        minimum_s=row.minimum_s,
        increment_s=row.increment_s,
        grace_s=row.grace_s,
        included_s=row.included_s,
        destination=row.destination,
        upload=upload,
        index=index,
    )
