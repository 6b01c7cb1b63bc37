"""Finds the cells of a deck's fees and surcharges that have text but no amount, and so count as none.

Source: docs/settle/rate-decks.md, "Columns".
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledgerd.base.tables.column_names import guess_columns
from ledgerd.base.tables.guesses import Guess
from ledgerd.rating.decks.column_names import DECK_COLUMNS, FOLLOW_FIELDS
from ledgerd.rating.decks.deck_guesses import DECK_COLUMN
from ledgerd.rating.decks.deck_questions import note_question
from ledgerd.rating.decks.unused_columns import EXAMPLE_CHARACTERS

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.rating.decks.price_list_reader import PriceListReader

TEXTS_MAX: Final = 200
"""Number of different texts that are read from a column."""
QUOTED_MAX: Final = 3
_CHARGES: Final = ("fee", "next_fee", "minimum_charge", "surcharge")
_NONE: Final = re.compile(
    r"n ?[./]? ?[adc]|k\. ?a|s[./]o|\\n|nan|nil|null|none|no|n|false|zero|free(?: of charge)?|foc|waived|incl(?:uded)?|"
    r"(?:no|without) (?:\w+ )?(?:fees?|charges?|costs?|surcharges?|minimum)|not (?:applicable|charged|applied)|"
    r"keine?|nein|ohne|frei|kostenlos|entfällt|inkl(?:usive)?|aucune?|néant|non|sans(?: frais)?|gratuit[eoa]?|inclus|"
    r"gr[aá]tis|ningun[oa]|sin (?:cargo|coste?o?)|no aplica|incluido|nessun[oa]|nenhuma?|não|geen|nee|n\.?v\.?t|"
    r"ingen|brak|нет|бесплатно|无|免费",
    re.IGNORECASE,
)
_NO_LATER_RATE: Final = re.compile(r"no change|unchanged|same|blocked|closed|deleted?|removed?", re.IGNORECASE)
_DASHES_AND_SIGNS: Final = " -\u2010\u2011\u2012\u2013\u2014\u2212_./()\u00d7\u00a0€$£∅"


def unreadable_amount_guesses(db: DuckDBPyConnection, reader: PriceListReader, asked: Collection[int]) -> list[Guess]:
    """Return a doubt for each column with such cells. asked: the columns that are in doubt already.

    A cell with a digit needs none: it is refused if its column is applied, and asked about otherwise.
    """
    sheet = reader.sheet
    has_rate = " OR ".join(f"regexp_matches(c{reader.column_of(field)}, '[0-9]')" for field in reader.rate_fields())
    guesses = []
    for column, field in dict(_amount_columns(reader)).items():
        if column in asked:
            continue
        query = f"""SELECT DISTINCT trim(c{column}) FROM {sheet.rows_sql()}
            WHERE NOT regexp_matches(c{column}, '[0-9]') AND ({has_rate})
                AND NOT regexp_matches(coalesce(c{reader.column_of("prefix")}, ''), '^\\W*\\pL')
            ORDER BY 1 LIMIT {TEXTS_MAX}"""
        name = sheet.names[column]
        # Files that were joined repeat their header.
        if texts := [text for (text,) in db.execute(query).fetchall() if text != name and not _means_none(text, field)]:
            quoted = ", ".join(f'"{text[:EXAMPLE_CHARACTERS]}"' for text in texts[:QUOTED_MAX])
            reading = f"{Path(sheet.name).name}: no amount can be read from {quoted} in {name}, so none is applied"
            guesses.append(note_question(reading, " ".join([name, *texts]), DECK_COLUMN))
    return guesses


def _amount_columns(reader: PriceListReader) -> Iterator[tuple[int, str]]:
    """Yield the columns that are applied as amounts besides the rates, or that only their cells have ruled out."""
    used = reader.used_columns()
    named = guess_columns(reader.sheet.names, DECK_COLUMNS)
    for field in _CHARGES:
        if field not in reader.given_fields:
            yield from ((column, field) for column in named.get(field, ()) if column not in used)
    for field in (*_CHARGES, "next_rate", *FOLLOW_FIELDS.values()):
        if (column := reader.column_of(field)) is not None:
            yield column, field


def _means_none(text: str, field: str) -> bool:
    words = text.strip(_DASHES_AND_SIGNS)
    return not words or bool(_NONE.fullmatch(words) or (field == "next_rate" and _NO_LATER_RATE.fullmatch(words)))
