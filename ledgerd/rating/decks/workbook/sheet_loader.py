"""Reads further sheets into tables of their own, and collects what the user must know about them."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from ledger.texts import Setting, Text
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.sql import render_sql
from ledgerd.base.tables.table_file import TableFile
from ledgerd.rating.decks.codes.code_cells import are_countries
from ledgerd.rating.decks.deck_choices import NONE, DeckChoices
from ledgerd.rating.decks.deck_columns import NO_COLUMN
from ledgerd.rating.decks.deck_guesses import stated_currency
from ledgerd.rating.decks.deck_questions import note_key, note_question
from ledgerd.rating.decks.deck_rows import has_deck_rows
from ledgerd.rating.decks.deck_sheet import DeckSheet, load_sheet
from ledgerd.rating.decks.row_validity import DateOptions
from ledgerd.rating.decks.workbook.sheets import Sheet, UnusableSheetError
from ledgerd.rating.money import RATE_PLACES

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

DECK_SHEET: Final = "rate deck sheet"
"""The subject of the questions."""
UNIT_FACTOR: Final = 50
"""Amounts of a whole currency unit that are typically this many times the main rates may be cents."""
_PLACEHOLDER_RATE: Final = "Listed"
_STATUS: Final = "Code status"


class CodeRow(NamedTuple):
    """A code on a sheet without rates."""

    line: int
    prefix: str
    from_ms: int
    until_ms: int
    action: str


class SheetLoader:
    """Reads the further sheets of one file.

    Attributes:
        remarks: what each sheet that was used is for.
        sentences: the text above and below their tables.
        unapplied: the questions about something that is left out.
    """

    def __init__(
        self, db: DuckDBPyConnection, file: str, part: int, *, choices: DeckChoices, dates: DateOptions
    ) -> None:
        self.db = db
        self.part = part
        self.choices = choices
        self.dates = dates
        self.file = Path(file).name
        self._path = file
        self.guesses: list[Guess] = []
        self.unapplied: list[Guess] = []
        self.notes: list[str | Text] = []
        self.sentences: list[str] = []
        self.remarks: dict[Sheet, str] = {}
        self._main: DeckSheet | None = None
        self.currencies: set[str] = set()

    def load(self, sheet: Sheet, table: TableFile, columns: Mapping[str, str], *, into: str) -> DeckSheet:
        """Read a sheet into a new table like ``deck_row``. Raises ConfigError.

        table: the sheet, or a changed copy of it. columns: as for ``--price-columns``.
        """
        db = self.db
        table = replace(table, name=f"{self._path}, sheet {sheet.title.replace('/', ' ')}", title="")
        choices = msgspec.structs.replace(self.choices, price_columns=dict(columns))
        if into == "caller_row":
            choices = msgspec.structs.replace(choices, deck_prefix=NONE, country=NONE)
        has_rows = has_deck_rows(db)
        if has_rows:
            db.execute("ALTER TABLE deck_row RENAME TO kept_row")
        loaded = load_sheet(db, table, self.part, choices=choices, dates=self.dates)
        if stated_ms := loaded.reader.validity.effective_ms:
            db.execute(render_sql(t"UPDATE deck_row SET from_ms = {stated_ms} WHERE from_ms = 0 AND action <> 'prior'"))
        db.execute(f"DROP TABLE IF EXISTS {into}; ALTER TABLE deck_row RENAME TO {into}")
        if has_rows:
            db.execute("ALTER TABLE kept_row RENAME TO deck_row")
        self.sentences += [text for text, _ in loaded.reader.stated.sentences]
        for guess in loaded.guesses:
            # The settings for columns apply to the main sheet only.
            settings = [guess.confirm, *(other.options for other in guess.alternatives)]
            if any("price_columns" in options for options in settings):
                self.ask(
                    guess.reading, f"{sheet.title} {guess.subject} {guess.confirm}", is_left_out=guess in loaded.unused
                )
            else:
                self.guesses.append(guess)
                self.unapplied += [guess] if guess in loaded.unused else []
        return loaded

    def read_codes(self, sheet: Sheet, *, are_callers: bool = False, status: str = "") -> list[CodeRow]:
        """Return the codes of a sheet, whatever its prices. status: of all rows. Raises ConfigError."""
        countries = [column for column in sheet.code_columns if column in sheet.fields.get("country", ())]
        codes = [column for column in sheet.code_columns if column not in countries] or countries
        if len(codes) > 1:
            raise UnusableSheetError(f"it has several columns of codes ({', '.join(sheet.names[at] for at in codes)})")
        columns = {"prefix": sheet.names[codes[0]], "rate": _PLACEHOLDER_RATE, "origin_prefix": NO_COLUMN}
        # The reader of rates knows every form of codes, dates and statuses, but needs a rate in each row.
        added = {_PLACEHOLDER_RATE: lambda row: "1" * any(row[column] for column in sheet.code_columns)}
        if status:
            added[_STATUS] = lambda _: status
            columns["status"] = _STATUS
        elif sheet.status_column is not None and sheet.status_column not in sheet.fields.get("status", ()):
            columns["status"] = sheet.names[sheet.status_column]
        into = "caller_row" if are_callers else "code_row"
        without = {*sheet.price_columns, *sheet.origin_columns}.difference(sheet.code_columns)
        if are_callers and len(sheet.code_columns) == 1:
            without.add(codes[0])
            added[sheet.names[codes[0]]] = lambda row: _separate_countries(row[codes[0]])
        self.load(sheet, sheet.rewritten(without=without, added=added), columns, into=into)
        rows = self.db.execute(f"""SELECT line, prefix, from_ms, until_ms, action FROM {into}
            WHERE action <> 'prior' ORDER BY line, prefix""").fetchall()
        return [CodeRow(*row) for row in rows]

    def load_main(self, table: TableFile, columns: Mapping[str, str]) -> DeckSheet:
        """Read the main sheet into the table ``deck_row``. columns: in addition to the user's. Raises ConfigError."""
        choices = msgspec.structs.replace(self.choices, price_columns={**self.choices.price_columns, **columns})
        self._main = main = load_sheet(self.db, table, self.part, choices=choices, dates=self.dates)
        self.dates = self.dates._replace(zone=main.reader.validity.zone)
        self.sentences += [text for text, _ in main.reader.stated.sentences]
        self.currencies = self._currencies_of(main, "deck_row")
        return main

    def check_prices(self, sheet: Sheet, loaded: DeckSheet, table: str) -> None:
        """Check that the amounts in a table can be combined with the main ones. Raises UnusableSheetError."""
        assert self._main is not None
        currencies = self._currencies_of(loaded, table)
        if len(self.currencies) > 1 or len(currencies | self.currencies) > 1:
            raise UnusableSheetError(
                f"the deck has several currencies ({', '.join(sorted(currencies | self.currencies))})"
            )
        self.db.execute(f"UPDATE {table} SET currency = ?", [min(currencies | self.currencies, default="")])
        self.notes += loaded.notes
        unit = loaded.reader.unit
        main_unit = self._main.reader.unit
        own, main = (f"(SELECT median(rate) FROM {name} WHERE rate > 0)" for name in (table, "deck_row"))
        query = f"SELECT {own} >= greatest({10**RATE_PLACES}, {UNIT_FACTOR} * {main})"
        if unit != main_unit or self.db.execute(query).fetchone() == (True,):
            reading = f"{self.file}: the amounts on sheet {sheet.title} are read {unit}, and the main rates {main_unit}"
            self.ask(reading, f"{sheet.title} {unit} {main_unit}")

    def _currencies_of(self, loaded: DeckSheet, table: str) -> set[str]:
        rows = self.db.execute(f"SELECT DISTINCT currency FROM {table} WHERE regexp_full_match(currency, '[A-Z]{{3}}')")
        in_rows = {currency for (currency,) in rows.fetchall()}
        return in_rows or {stated_currency(loaded.reader.currency_texts, self.choices.currency.upper())} - {""}

    def ask(self, reading: str, key: str, *, is_left_out: bool = False) -> None:
        """Add a question that the user can only confirm. key: a text that the supplier's next deck repeats."""
        question = note_question(reading, key, DECK_SHEET)
        self.guesses.append(question)
        self.unapplied += [question] if is_left_out else []

    def prefers(self, other: str, *, to: str, key: str, subject: str = DECK_SHEET, is_default: bool = False) -> bool:
        """Return whether the user has chosen another reading to the usual one, and ask if they have chosen neither."""
        usual_key = note_key(key)
        other_key = note_key(f"{key}: otherwise")
        # Of two answers, the later one counts.
        answers = [answer for answer in self.choices.confirm_note if answer in {usual_key, other_key}]
        if not answers:
            alternative = Alternative(other, {"confirm_note": (other_key,)})
            advice = Text(f"if {other}, use ", Setting("confirm_note", other_key))
            confirm = {"confirm_note": (usual_key,)}
            self.guesses.append(
                Guess(subject, to, (alternative,), confirm=confirm, advice=advice, is_default=is_default)
            )
        return answers[-1:] == [other_key]


def _separate_countries(cell: str) -> str:
    return ";".join(cell.split()) if are_countries(cell.split()) else cell


def create_table(
    db: DuckDBPyConnection, name: str, columns: Mapping[str, str], rows: Iterable[Sequence[object]]
) -> None:
    """Create a temporary table. columns: the SQL type of each."""
    # DuckDB reads one text much faster than a list.
    text = "\x1e".join("\x1f".join(str(cell).translate({0x1E: " ", 0x1F: " "}) for cell in row) for row in rows)
    cells = ", ".join(
        f"CAST(cells[{at}] AS {kind}) AS {column}" for at, (column, kind) in enumerate(columns.items(), 1)
    )
    db.execute(
        f"""CREATE OR REPLACE TEMP TABLE {name} AS SELECT {cells}
            FROM (SELECT string_split(unnest(string_split(?, chr(30))), chr(31)) AS cells) WHERE cells <> ['']""",
        [text],
    )


def stated_terms_sql(loaded: DeckSheet, row: str) -> dict[str, str]:
    """Return for each term the SQL condition that a row states it. Otherwise, that of the main rate applies."""
    fields = {"fee": "fee", "least": "minimum_charge", "grace_s": "grace", "included_s": "included"}
    increments = dict.fromkeys(("minimum_s", "increment_s", "has_increment"), f"{row}.has_own_increment")
    return increments | {term: str(bool(loaded.reader.column_name(field))) for term, field in fields.items()}


def spans_sql(table: str, key: str) -> str:
    """Return a query for the rows of a table, each of which expires when the next one with its key takes effect."""
    later = f"PARTITION BY {key} ORDER BY from_ms RANGE BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING"
    return f"(SELECT * REPLACE (least(until_ms, min(from_ms) OVER ({later})) AS until_ms) FROM {table})"
