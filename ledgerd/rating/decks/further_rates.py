"""Asks about the columns of a deck that look like further rates or increments, and differ from those that apply."""

import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledgerd.base.tables.amount_sql import amount_sql
from ledgerd.base.tables.amounts import find_currency
from ledgerd.base.tables.column_names import guess_columns, split_column_name
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.rating.decks.column_names import DECK_COLUMNS, FOLLOW_FIELDS, closest_names, is_follow_name
from ledgerd.rating.decks.deck_columns import NO_COLUMN, NOT_CHARGED, DeckColumns
from ledgerd.rating.decks.deck_guesses import DECK_COLUMN
from ledgerd.rating.decks.deck_questions import note_key, note_question
from ledgerd.rating.decks.price_conditions import CONDITION_KINDS

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.rating.decks.price_list_reader import PriceListReader

_RATE_FIELDS: Final = ("rate", "next_rate", *(name for kind in CONDITION_KINDS for name in kind))
_BAND: Final = re.compile(r"peak|\b(?:day|daytime|evening|night|weekend)\b")


class FurtherRates:
    """The unused columns of rates in one table."""

    def __init__(
        self, db: DuckDBPyConnection, reader: PriceListReader, columns: DeckColumns, given: Mapping[str, str]
    ) -> None:
        """given: the columns that the user has named, by field."""
        self._db = db
        self._reader = reader
        self._columns = columns
        self._given = given
        self._names = reader.sheet.names
        self._file = Path(reader.sheet.name).name
        self._applied = {reader.column_name(field): field for field in reader.rate_fields()}

    def guesses(self, used: Collection[int]) -> Iterator[tuple[int, Guess]]:
        """Yield the columns with their questions. used: those that are applied, or have a question already."""
        for column in self._find_rates(used):
            name = self._names[column]
            siblings = closest_names(name, self._applied)
            if cell := self._differing_cell(column, siblings, counts_zero=is_follow_name(name)):
                yield column, self._question(name, cell, siblings)
        yield from self._increment_guesses()

    def _find_rates(self, used: Collection[int]) -> Iterator[int]:
        known = guess_columns(self._names, DECK_COLUMNS)
        declined = {at for field, name in self._given.items() if name == NO_COLUMN for at in known.get(field, ())}
        rates = {column for field in _RATE_FIELDS for column in known.get(field, ())} - set(known.get("fee", ()))
        # Whoever chooses the column of rates thereby declines the other products, but not the rates for some calls.
        conditional = {column for kind in CONDITION_KINDS for field in kind for column in known.get(field, ())}
        is_chosen = "rate" in self._given or any("rate" in doubt.other for doubt in self._columns.doubts)
        currencies = set(map(find_currency, self._applied)) - {""}
        for column in sorted(rates.difference(used, declined)):
            name = self._names[column]
            is_other_currency = currencies and find_currency(name) not in {"", *currencies}
            is_other = is_other_currency or NOT_CHARGED.search(split_column_name(name))
            is_product = not (is_follow_name(name) or column in conditional or _BAND.search(split_column_name(name)))
            is_decided = name == self._reader.undated_next_rate or (is_chosen and is_product)
            if not (is_other or is_decided):
                yield column

    def _differing_cell(self, column: int, others: Collection[str], *, counts_zero: bool) -> str:
        """Return an amount by which a column differs from each of some others, in any row; empty if it repeats one."""
        amount = amount_sql(f"c{column}")
        cells = ", ".join(
            f"min(trim(c{column})) FILTER ({amount} IS DISTINCT FROM {amount_sql(f'c{self._names.index(other)}')})"
            for other in others
        )
        query = f"SELECT {cells} FROM {self._reader.sheet.rows_sql()} WHERE {amount} {'>=' if counts_zero else '>'} 0"
        (differing,) = self._db.execute(query).fetchall()
        return differing[0] if all(differing) else ""

    def _question(self, name: str, cell: str, siblings: list[str]) -> Guess:
        reading = f"{self._file}: the rates in {name}, such as {cell}, are not applied"
        fields = {sibling: FOLLOW_FIELDS.get(self._applied[sibling]) for sibling in siblings}
        alternatives = tuple(
            Alternative(f"they replace {sibling} after the minimum duration", {"price_columns": {field: name}})
            for sibling, field in fields.items()
            if field and self._reader.accepts_follow_rate(self._applied[sibling]) and is_follow_name(name)
        )
        if not alternatives:
            return note_question(reading, name, DECK_COLUMN)
        return Guess(DECK_COLUMN, reading, alternatives, confirm={"confirm_note": (note_key(name),)})

    def _increment_guesses(self) -> Iterator[tuple[int, Guess]]:
        """Yield a question for each time band with increments of its own, because a row has only one increment."""
        applied = {columns[0] for columns in self._columns.candidates.values()}
        for field in ("minimum", "increment"):
            for column in self._columns.candidates.get(field, [])[1:]:
                name = self._names[column]
                first = self._reader.column_name(field)
                if column in applied or not _BAND.search(split_column_name(name)):
                    continue
                if cell := self._differing_cell(column, [first], counts_zero=False):
                    reading = (
                        f"{self._file}: the values in {name}, such as {cell}, are not applied, but those in {first}"
                    )
                    yield column, note_question(f"{reading} are", name, DECK_COLUMN)
