"""Reads one table of a rate deck into ``deck_row``, with the questions that it leaves open."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.file_reading import FileReading
from ledgerd.base.tables.guesses import Guess, with_advice
from ledgerd.base.tables.sql import render_sql
from ledgerd.base.tables.table_file import TableFile
from ledgerd.rating.decks.code_forms import CodeForms
from ledgerd.rating.decks.column_names import with_initial_columns
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.deck_columns import DeckColumns
from ledgerd.rating.decks.deck_guesses import (
    column_guesses,
    origin_guesses,
    rounding_guesses,
    time_guesses,
)
from ledgerd.rating.decks.deck_questions import note_key
from ledgerd.rating.decks.further_rates import FurtherRates
from ledgerd.rating.decks.noted_increments import apply_noted_increments
from ledgerd.rating.decks.price_list_reader import PriceListReader
from ledgerd.rating.decks.row_places import find_lines
from ledgerd.rating.decks.row_validity import DateOptions
from ledgerd.rating.decks.unused_columns import find_idle_columns, unreadable_amount_guesses, warn_of_unused_columns
from ledgerd.rating.decks.unused_terms import UnusedTerms

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

SAMPLE_ROWS: Final = 500
"""Number of rows by which the columns are recognised."""
_AMOUNT: Final = re.compile(r"[^0-9A-Za-z]{0,3}[0-9]+[.,][0-9]+[^0-9A-Za-z]{0,3}(?:[A-Z]{3})?")
_NOTHING: Final = re.compile(r"[^0-9A-Za-z]*[0.,]*[^0-9A-Za-z]*|false|no", re.IGNORECASE)
_TERMS: Final = re.compile(
    r"\b(inc|min|step|interval|surcharge|status|block|grace|free|discount|round|fee|peak|weekend|origin|valid|expir)"
)
"""Words in column names that show a term that changes the price of a call."""


class DeckSheet(NamedTuple):
    """A table of a rate deck, after its rows were loaded."""

    reader: PriceListReader
    reading: FileReading
    guesses: list[Guess]
    notes: list[str | Text]
    unused: list[Guess]
    """The guesses about figures that may be terms, and are not applied."""
    unit_note: str
    idle_columns: dict[str, str]
    """The fields whose named columns have no effect, each with the cause."""
    warnings: list[str]
    """Those of the notes that are about unused columns of dates or codes."""


def load_sheet(
    db: DuckDBPyConnection,
    sheet: TableFile,
    number: int,
    *,
    choices: DeckChoices,
    dates: DateOptions,
) -> DeckSheet:
    """Add a table to ``deck_row``. number: the index of its file. Raises ConfigError."""
    sample = db.execute(f"FROM {sheet.rows_sql()} LIMIT {SAMPLE_ROWS}").fetchall()
    rows = [[(cell or "").strip() for cell in row] for row in sample if any(row)]
    if not rows:
        raise InputError("the rate deck contains no rates", where=sheet.name, expected="rows with a prefix and a rate")
    # Notes say nothing about the column in which they stand.
    rows = [row for row in rows if sum(map(bool, row)) > 1] or rows
    columns = DeckColumns(sheet.names, rows, with_initial_columns(sheet.names, choices.price_columns), sheet.name)
    used = sorted({column for candidates in columns.candidates.values() for column in candidates})
    cells = ", ".join(f"c{column}" for column in used)
    db.execute(f"CREATE TABLE price_list_text AS SELECT {cells} FROM {sheet.rows_sql()}")
    reader = PriceListReader(db, sheet, columns.candidates, choices=choices, dates=dates)
    reader.load_rows(number)
    counted, row_notes = _account_for_rows(db, reader, number, used)
    remarks = (*sheet.describe_parts(), counted)
    reading = FileReading(
        "price",
        Path(sheet.name).name,
        sheet.names,
        columns=reader.describe_columns(),
        remarks=remarks,
        further_columns=reader.describe_further_columns(),
    )
    decimals = [] if choices.call_rounding else reader.rounding_decimals()
    times = list(time_guesses(reader))
    unit_note = reader.unit_note()
    origins = list(origin_guesses(reader))
    idle = find_idle_columns(reader, choices)
    db.execute("DROP TABLE price_list_text")
    # The figures in a note below the table are not codes.
    db.execute("DELETE FROM deck_row WHERE action = 'rate' AND coalesce(rate_text, '') = ''")
    codes = CodeForms(db, number, reading.file, choices).convert()
    amounts = f"SELECT list(DISTINCT concat(fee)), list(DISTINCT concat(least)) FROM deck_row WHERE part = {number}"
    ((fees, minimums),) = db.execute(amounts).fetchall()
    unused = UnusedTerms(reader, choices, {"fee": fees or (), "minimum_charge": minimums or ()})
    confirmed = {place for place, name in enumerate(sheet.names) if note_key(name) in choices.confirm_note}
    accounted = reader.used_columns() | columns.doubted
    doubts = dict(unused.column_guesses(rows, accounted))
    rates = FurtherRates(db, reader, columns, choices.price_columns).guesses(accounted)
    doubts |= {column: guess for column, guess in rates if column not in doubts or guess.alternatives}
    notes: list[str | Text] = [
        *reader.left_out,
        *row_notes,
        *_notes_on_unused_columns(sheet, rows, accounted | doubts.keys()),
    ]
    asked = columns.doubted | doubts.keys() | confirmed
    warnings = list(warn_of_unused_columns(db, sheet, rows, candidates=columns.candidates, asked=asked))
    terms = db.execute(f"SELECT DISTINCT minimum_s, increment_s, grace_s FROM deck_row WHERE part = {number}")
    seconds = {value for row in terms.fetchall() for value in row}
    noted = apply_noted_increments(db, reader.stated, number, reading.file)
    for prefix, increment in choices.deck_terms().prefix_increments:
        db.execute(
            render_sql(t"""UPDATE deck_row SET minimum_s = {increment.minimum_s}, increment_s = {increment.step_s},
            has_increment = TRUE WHERE part = {number} AND starts_with(prefix, {prefix})""")
        )
    claimed = {found[0] for field, found in columns.candidates.items() if field not in {"origin", "status"}}
    comments = unused.read_comments(db, rows, claimed | asked)
    unreadable = unreadable_amount_guesses(db, reader, asked)
    figures = [*origins, *noted, *doubts.values(), *unreadable, *unused.note_guesses(seconds, comments)]
    open_doubts = [doubt for doubt in columns.doubts if note_key(doubt.unused) not in choices.confirm_note]
    on_columns = column_guesses(reader, open_doubts, choices.price_columns)
    # A column that is in doubt already needs no second question.
    doubted_keys = {(note_key(doubt.unused),) for doubt in open_doubts} | {(note_key(reader.undated_next_rate),)}
    further = [guess for guess in figures if guess.confirm not in [{"confirm_note": key} for key in doubted_keys]]
    guesses = [*on_columns, *further, *rounding_guesses(reader, decimals), *times, *codes]
    guesses += sheet.spelling_guesses(db, [f"c{place}" for place in columns.candidates.get("destination", ())[:1]])
    return DeckSheet(
        reader,
        reading,
        guesses=guesses,
        notes=[*notes, *warnings],
        unused=figures,
        unit_note=unit_note,
        idle_columns=idle,
        warnings=warnings,
    )


def _account_for_rows(
    db: DuckDBPyConnection, reader: PriceListReader, number: int, columns: Sequence[int]
) -> tuple[str, list[str]]:
    """Return what became of the rows of a file, and notes on those that lack their prefix or their rate."""
    text = f"concat({', '.join(f'c{column}' for column in columns)})"
    rows = db.execute(f"""
        WITH read AS (SELECT line, bool_or(rate IS NOT NULL) AS has_rate, bool_or(action = 'block') AS is_blocked,
                bool_or(action = 'close') AS is_closed
            FROM deck_row WHERE part = {number} GROUP BY line)
        SELECT CASE WHEN is_closed THEN 'closed' WHEN is_blocked THEN 'blocked' WHEN has_rate THEN 'with a rate'
                WHEN line IS NULL THEN 'without a prefix' ELSE 'without a rate' END,
            count(*), min(price_list_text.rowid) + {reader.sheet.head_lines + 1}
        FROM price_list_text LEFT JOIN read ON line = price_list_text.rowid + {reader.sheet.head_lines + 1}
        WHERE line IS NOT NULL OR trim({text}) <> '' GROUP BY 1 ORDER BY 2 DESC, 1""").fetchall()
    counted = format_count(sum(count for _, count, _ in rows), "row")
    if [kind for kind, _, _ in rows] != ["with a rate"]:
        counted += " = " + " + ".join(f"{count:,} {kind}" for kind, count, _ in rows)
    notes = []
    for kind, count, line in rows:
        if kind.startswith("without"):
            ((sheet, (first,)),) = find_lines(db, reader.sheet, [line]).items()
            place = f"line {first} of sheet {sheet.title}" if sheet.title else f"line {first}"
            notes.append(f"{Path(sheet.name).name}: ignored {format_count(count, 'row')} {kind}, starting at {place}")
    return counted, notes


def _notes_on_unused_columns(sheet: TableFile, rows: Sequence[Sequence[str]], used: set[int]) -> list[Text]:
    """Return a note if columns that may have amounts, billing increments or conditions were not used.

    used: numbers of the columns that were used. A copy of one needs no note.
    """
    others = [place for place, name in enumerate(sheet.names) if name and place not in used]
    found = []
    for place in others:
        if any(all(row[place] == row[other] for row in rows) for other in used):
            continue
        cells = [row[place] for row in rows if row[place] and not _NOTHING.fullmatch(row[place])]
        if cells and (_TERMS.search(split_column_name(sheet.names[place])) or all(map(_AMOUNT.fullmatch, cells))):
            found.append(sheet.names[place])
    advice = Text(
        "if one of them is a rate or a billing term, specify it, e.g. with ", Setting("price_columns", key="fee")
    )
    return [with_advice(f"the rate deck has unused columns ({', '.join(found)})", advice)] if found else []
