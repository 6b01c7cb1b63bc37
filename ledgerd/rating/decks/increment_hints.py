"""Finds what speaks against billing per second where the rows of a deck have no increment.

Source: docs/settle/rates.md, "Questions".
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from ledgerd.rating.decks.deck_columns import NOT_CHARGED, NOT_SECONDS, USUAL_SECONDS
from ledgerd.rating.decks.increments import parse_durations
from ledgerd.rating.decks.unused_terms import NAMED_SECONDS_MIN
from ledgerd.tables.column_names import split_column_name

if TYPE_CHECKING:
    from ledgerd.rating.decks.price_list_reader import PriceListReader


def find_increment_column(reader: PriceListReader, rows: Sequence[Sequence[str]], used: Collection[int]) -> str:
    """Return a clause about an unused column that may have increments, whatever its name; empty if there is none."""
    for column, name in enumerate(reader.sheet.names):
        words = split_column_name(name)
        if column in used or NOT_CHARGED.search(words) or NOT_SECONDS.search(words):
            continue
        cells = {row[column]: parse_durations(row[column]) for row in rows if row[column]}
        seconds = {value for own in cells.values() for value in own or ()}
        coarse = [cell for cell, own in cells.items() if own and max(own) >= NAMED_SECONDS_MIN]
        if coarse and seconds <= USUAL_SECONDS:
            return f'the unused column {name.removeprefix("column ")} contains "{coarse[0][:40]}"'
    return ""
