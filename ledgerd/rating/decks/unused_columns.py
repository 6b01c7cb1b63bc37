"""Finds the columns and cells of a deck that have no effect.

A column that the user named is refused, dates or codes get a warning, and text in place of a fee is a doubt.

Source: docs/settle/rate-decks.md, "Columns".
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledgerd.base.tables.column_names import guess_columns, split_column_name
from ledgerd.base.tables.guesses import Guess
from ledgerd.base.tables.time_columns import MONTH_FIRST, read_time
from ledgerd.rating.decks.column_names import DECK_COLUMNS, FOLLOW_FIELDS
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.deck_columns import NO_COLUMN, is_code_name, is_unnamed
from ledgerd.rating.decks.deck_guesses import DECK_COLUMN
from ledgerd.rating.decks.deck_questions import note_question
from ledgerd.rating.decks.increments import parse_durations
from ledgerd.rating.decks.price_conditions import CONDITION_KINDS

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.base.tables.table_file import TableFile
    from ledgerd.rating.decks.price_list_reader import PriceListReader

EXAMPLE_CHARACTERS: Final = 30
_NUMBER: Final = re.compile(r"[0-9]+(?:[.,][0-9]+)?")
_CODES: Final = re.compile(r"\+?[0-9][0-9 ,;/|-]*")
_CONDITIONS: Final = frozenset(name for kind in CONDITION_KINDS for name in kind)
_FOLLOWED: Final = {follow: field for field, follow in FOLLOW_FIELDS.items()}
_DATES: Final = {"from_time": ("valid_from",), "to_time": ("valid_to",), "timezone": ("valid_from", "valid_to")}
"""The fields that complete a date, with those that they complete."""
TEXTS_MAX: Final = 200
"""Number of different texts that are read from a column."""
EXAMPLES_MAX: Final = 3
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


def find_idle_columns(reader: PriceListReader, choices: DeckChoices) -> dict[str, str]:
    """Return the fields whose named columns have no effect, each with the cause. Needs ``price_list_text``."""
    named = (field for field, name in choices.price_columns.items() if name.lower() != NO_COLUMN)
    causes = {field: _rate_cause(reader, field) or _term_cause(reader, field, choices) for field in named}
    return {field: cause for field, cause in causes.items() if cause}


def refuse_idle_columns(causes: dict[str, str], choices: DeckChoices, where: str) -> None:
    """Raise InputError if the user has named one of the fields that ``find_idle_columns`` returned."""
    for field in (field for field in causes if field in choices.price_columns):
        hint = Text("Name it for another field, or use ", Setting("price_columns", NO_COLUMN, key=field))
        what = f"column {choices.price_columns[field]} cannot be used as {field}, because {causes[field]}"
        raise InputError(what, where=where, hint=hint)


def _rate_cause(reader: PriceListReader, field: str) -> str:
    """Return why a field of rates is not applied; empty if it is, or if it is another kind of field."""
    applied = reader.rate_fields()
    columns = " and ".join(map(reader.column_name, applied))
    if field in applied or field in map(reader.follow_field, applied):
        return ""
    if field in _FOLLOWED:
        if _FOLLOWED[field] in applied:
            return f"the deck also has rates in {reader.column_name('next_rate')}"
        return f"the deck has no {_FOLLOWED[field]} column; its rates are those of {' and '.join(applied)}"
    if field == "next_rate" and (reader.undated_next_rate or reader.column_name(field)):
        follow = " or ".join(FOLLOW_FIELDS[name] for name in applied if name in FOLLOW_FIELDS)
        cause = "the deck has no effective dates" if reader.undated_next_rate else f"the rates are in {columns}"
        return f"{cause}; the rate after the minimum duration is {follow}" if follow else cause
    if field == "surcharge" and (reader.has_surcharge or not _has_figures(reader, field)):
        return ""
    has_conditions = not _CONDITIONS.isdisjoint(applied)
    if field in {"rate", "surcharge", *_CONDITIONS} or (field in {"origin", "origin_prefix"} and has_conditions):
        return f"it cannot be combined with the rates in {columns}"
    return ""


def _term_cause(reader: PriceListReader, field: str, choices: DeckChoices) -> str:
    """Return why a field other than a rate is not applied; empty if it is."""
    if field in {"next_fee", "next_minimum", "next_increment"} and "next_rate" not in reader.rate_fields():
        return "the deck has no column of new rates"
    if field in _DATES and not any(map(reader.column_name, _DATES[field])):
        return f"the deck has no {' or '.join(_DATES[field])} column"
    if field == "unit" and choices.rate_unit:
        return "the unit of all rates is specified too"
    if field == "grace" and (cells := reader.cells_of(field)) and not any(map(parse_durations, cells)):
        return f"it contains no durations (found {cells[0][:40]})"
    if field == "minimum_charge" and reader.column_name("minimum") and reader.has_minimum_seconds():
        return "its whole numbers may be seconds; write amounts with decimals" if _has_figures(reader, field) else ""
    return ""


def _has_figures(reader: PriceListReader, field: str) -> bool:
    return any(re.search("[1-9]", cell) for cell in reader.cells_of(field))


def warn_of_unused_columns(
    db: DuckDBPyConnection,
    sheet: TableFile,
    rows: Sequence[Sequence[str]],
    *,
    candidates: Mapping[str, Sequence[int]],
    asked: Collection[int],
) -> Iterator[str]:
    """Yield a sentence for each unused column of dates or codes.

    rows: a sample. asked: the columns that a question is about.
    """
    used = {*asked, *candidates.get("valid_to", ()), *(found[0] for found in candidates.values())}
    cells = {
        place: [row[place] for row in rows if row[place]] for place in range(len(sheet.names)) if place not in used
    }
    # Only a few rows of a long deck may have a date.
    if empty := [place for place, values in cells.items() if not values and not is_unnamed(sheet.names[place])]:
        firsts = ", ".join(f"min(nullif(trim(c{place}), ''))" for place in empty)
        (found,) = db.execute(f"SELECT {firsts} FROM {sheet.rows_sql()}").fetchall()
        cells |= {place: [cell] for place, cell in zip(empty, found, strict=True) if cell}
    code_columns = [candidates[field][0] for field in ("country", "prefix") if field in candidates]
    for place, values in cells.items():
        name = sheet.names[place]
        column = name if is_unnamed(name) else f"column {name}"
        if date := next(filter(_is_date, values), ""):
            yield f"the dates in {column}, such as {date[:EXAMPLE_CHARACTERS]}, are not used"
        elif is_code_name(name) and (code := _find_further_code(rows, place, code_columns)):
            yield f"the codes in {column}, such as {code[:EXAMPLE_CHARACTERS]}, are not used"
    for place in candidates.get("status", ()):
        # Switches differ in whether 0 or 1 means active.
        is_status = split_column_name(sheet.names[place]) in {"status", "state"}
        if is_status and {row[place] for row in rows} >= {"0", "1"}:
            yield f"the values 0 and 1 in column {sheet.names[place]} are not used, so all rows apply"


def _is_date(cell: str) -> bool:
    return not _NUMBER.fullmatch(cell) and bool(read_time(cell) or read_time(cell, MONTH_FIRST))


def _find_further_code(rows: Sequence[Sequence[str]], place: int, code_columns: Sequence[int]) -> str:
    """Return a cell whose digits are not part of the code that is applied in its row; empty if there is none."""
    for row in rows:
        applied = re.sub(r"\D", "", "".join(row[column] for column in code_columns))
        if _CODES.fullmatch(row[place]) and re.sub(r"\D", "", row[place]).lstrip("0") not in applied:
            return row[place]
    return ""


def unreadable_amount_guesses(db: DuckDBPyConnection, reader: PriceListReader, asked: Collection[int]) -> list[Guess]:
    """Return a doubt for each column of fees or the like that has text in place of an amount, which counts as none.

    asked: the columns that are in doubt already. A cell with a digit needs no doubt here: it is refused if its column
    is applied, and asked about as a figure otherwise.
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
            quoted = ", ".join(f'"{text[:EXAMPLE_CHARACTERS]}"' for text in texts[:EXAMPLES_MAX])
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
