"""Opens the sheets of a deck, and tells what their titles and columns contain."""

import csv
import re
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

from ledger.errors import ConfigError
from ledgerd.base.tables.column_names import guess_columns, name_patterns, normalize_column_name, split_column_name
from ledgerd.base.tables.table_file import TableFile, open_table
from ledgerd.rating.decks.column_names import DECK_COLUMNS
from ledgerd.rating.decks.deck_columns import FITTING_SHARE, is_unnamed
from ledgerd.rating.decks.deck_database import prepare_table
from ledgerd.rating.decks.deck_sheet import SAMPLE_ROWS
from ledgerd.rating.decks.price_conditions import CONDITION_KINDS
from ledgerd.rating.decks.reverse_charging import names_reverse_charging
from ledgerd.rating.decks.row_places import count_rows_by_sheet

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

SHEETS_MAX: Final = 40
"""Number of sheets that are opened as tables. Any others are not used."""
ORIGIN_WORDS: Final = re.compile(
    r"\borig(?!inal)|\ba ?(?:number|num|party)|\bcall(?:er|ing)s?\b(?! codes?)|\b(?:cli|ani|obr|obb)\b|"
    r"\b(?:source|src) prefix|herkunft|ursprung"
)
SURCHARGE_WORDS: Final = re.compile(r"\b(?:surcharges?|supplements?|add ?ons?|uplift|aufschl\w+|zuschl\w+|toeslag)\b")
GROUP_WORDS: Final = re.compile(r"\b(?:zones?|groups?|tier|eea|eer|eu|europe|row|world)\b", re.IGNORECASE)
AMOUNT: Final = re.compile(r"(?:[A-Z]{3} ?)?[-+]?[€$£]? ?[0-9]*[.,]?[0-9]+(?:[eE]-[0-9]+)? ?(?:[€$£]|[A-Za-z]{1,5})?")
FRACTION: Final = re.compile(
    r"(?<![0-9.,])(?:[0-9]{0,2}\.[0-9]+|0,[0-9]+|[1-9],[0-9]{1,2}|[1-9]e-[0-9]+)(?![0-9]*[.,]?[0-9])"
)
CODES: Final = re.compile(r"[+'(]?[0-9][0-9\s,;/|()+-]*")

Topic = Literal["reverse", "surcharge", "origin", "closed", "changes", ""]
_TOPICS: Final[dict[Topic, re.Pattern[str]]] = {
    "surcharge": SURCHARGE_WORDS,
    "origin": re.compile(rf"{ORIGIN_WORDS.pattern}|\bsurcharged\b|\b(?:non ?)?(?:eea|eer)\b|\bnon ?eu\b"),
    "changes": re.compile(r"chang|amend|modif|änder|\b(?:new|added) (?:dial ?)?codes|increases|decreases"),
    "closed": re.compile(r"\b(?:delet|remov|closed|closures|discontinu)"),
}
_LOCAL_TITLE: Final = re.compile(r"local(?: (?:calls?|rates?|prices?|routes?|termination))*")
_CODE_NAME: Final = re.compile(r"code|prefix|digit|vorwahl|breakout|range|\b(?:cc|ndc|npa|cli|ani|numbers?)\b")
_CODE_CHANGE: Final = re.compile(
    r"(?:code )?(?:add(?:ed)?|new(?: code)?|deleted?|removed?|closed?|blocked)$", re.IGNORECASE
)
_SHORT_CODE: Final = re.compile(r"\+?[1-9][0-9]{0,9}")
_BELOW_ONE: Final = re.compile(r"\D*0[.,][0-9]")
_DATE: Final = re.compile(r"[0-9]{1,4}([./-])(?:[0-9]{1,2}|[A-Za-z]{3})\1[0-9]{2,4}(?:[ T].*)?")
_PRICE_FIELDS: Final = ("rate", "next_rate", "surcharge", *(name for kind in CONDITION_KINDS for name in kind))
_VOCABULARY: Final = DECK_COLUMNS._replace(
    likely={
        **DECK_COLUMNS.likely,
        "origin": name_patterns(rf"{ORIGIN_WORDS.pattern}|group|zone", "codes?|prefix(?:es)?"),
        "origin_prefix": name_patterns(r"digits?|codes?|prefix|countries"),
        "destination": name_patterns("destination"),
        "surcharge": name_patterns(SURCHARGE_WORDS.pattern),
    }
)
_FETCHED_ROWS: Final = 4_096


class UnusableSheetError(Exception):
    """A sheet cannot be combined with the rest of its deck. The argument completes "because ..."."""


def name_key(name: str) -> str:
    """Return a destination's or group's name without the case and punctuation in which sheets may differ."""
    return normalize_column_name(name)


def topic_of(title: str) -> Topic:
    """Return what a sheet's title says that it is about."""
    if names_reverse_charging(title):
        return "reverse"
    words = split_column_name(title.rpartition(", ")[2])
    return next((topic for topic, pattern in _TOPICS.items() if pattern.search(words)), "")


def is_local_title(title: str) -> bool:
    """Return whether a sheet's title may mean calls from within the country of their destination."""
    return bool(_LOCAL_TITLE.fullmatch(split_column_name(title)))


class Sheet:
    """A table of a deck, which may continue over several sheets with the same columns."""

    def __init__(self, db: DuckDBPyConnection, table: TableFile, folder: Path) -> None:
        self._db = db
        self._folder = folder
        self.table = table
        self.title = table.title
        self.names = table.names
        self.topic = topic_of(table.title)
        self.is_local = is_local_title(table.title) and not table.others
        self.words = [split_column_name(name) for name in table.names]
        self.fields = guess_columns(table.names, DECK_COLUMNS)
        rows = list(islice(filter(any, self.rows()), SAMPLE_ROWS))
        self.sample = [row for row in rows if sum(map(bool, row)) > 1] or rows

    def rows(self) -> Iterator[list[str]]:
        """Yield the cells of every row below the header, including empty rows."""
        with self._db.cursor() as cursor:
            cursor.execute(f"FROM {self.table.rows_sql()}")
            while batch := cursor.fetchmany(_FETCHED_ROWS):
                yield from ([(cell or "").strip() for cell in row] for row in batch)

    def lines(self) -> Iterator[tuple[int, list[str]]]:
        """Yield the rows with their numbers."""
        return enumerate(self.rows(), self.table.head_lines + 1)

    def values(self, column: int) -> set[str]:
        """Return the different texts in a column."""
        rows = self._db.execute(f"SELECT DISTINCT trim(c{column}) FROM {self.table.rows_sql()}").fetchall()
        return {text for (text,) in rows if text}

    def _share(self, column: int, fits: Callable[[str], object]) -> float:
        cells = [row[column] for row in self.sample if re.search(r"\w", row[column])]
        return sum(map(bool, map(fits, cells))) / len(cells) if cells else 0.0

    @cached_property
    def price_columns(self) -> list[int]:
        """Return the columns with amounts."""
        named = {column for field in _PRICE_FIELDS for column in self.fields.get(field, ())}

        def has_prices(column: int) -> bool:
            if _CODE_NAME.search(self.words[column]):
                # "1,44" may be two codes, but no code is 0.
                return bool(self._share(column, _BELOW_ONE.match))
            return column in named or bool(self._share(column, FRACTION.search))

        return [at for at in range(len(self.names)) if self._share(at, AMOUNT.fullmatch) > 1 / 2 and has_prices(at)]

    @cached_property
    def code_columns(self) -> list[int]:
        """Return the columns with codes of called or calling numbers."""
        known = {*self.fields.get("prefix", ()), *self.fields.get("country", ())}
        with_codes = [
            column
            for column in range(len(self.names))
            if column not in self.price_columns
            and self._share(column, CODES.fullmatch) >= 1 / 2
            and not self._share(column, _DATE.fullmatch)
        ]
        if self.table.is_unnamed and self.topic == "origin":
            return with_codes
        named = [column for column in with_codes if column in known or _CODE_NAME.search(self.words[column])]
        # Beside a column of codes, the digits under "Origin" number the groups.
        return named or [column for column in with_codes if ORIGIN_WORDS.search(self.words[column])]

    @cached_property
    def status_column(self) -> int | None:
        """Return the column that says what happens to each code."""
        fitting = (at for at in range(len(self.names)) if self._share(at, _CODE_CHANGE.match) >= FITTING_SHARE)
        return next(fitting, next(iter(self.fields.get("status", ())), None))

    @cached_property
    def called_code_columns(self) -> list[int]:
        """Return the columns with codes whose names do not refer to callers."""
        return [column for column in self.code_columns if not ORIGIN_WORDS.search(self.words[column])]

    @cached_property
    def text_columns(self) -> list[int]:
        """Return the columns that may name a destination or a group."""
        fields = ("status", "currency", "increment", "minimum", "timezone", "valid_from", "valid_to", "unit")
        others = {*self.price_columns, *self.code_columns, *(at for name in fields for at in self.fields.get(name, ()))}
        return [
            column
            for column in range(len(self.names))
            if column not in others and self._share(column, re.compile(r"[^\W\d]").search) >= FITTING_SHARE / 2
        ]

    @cached_property
    def origin_columns(self) -> list[int]:
        """Return the columns whose names say that they describe the caller."""
        named = (column for column, words in enumerate(self.words) if ORIGIN_WORDS.search(words))
        return [column for column in named if column not in self.price_columns and self._share(column, bool)]

    @cached_property
    def destination_columns(self) -> list[int]:
        """Return the columns whose names say that they name the destination, the most likely first."""
        named = [column for column, words in enumerate(self.words) if re.search(r"\bdest", words)]
        columns = dict.fromkeys([*named, *self.fields.get("destination", ())])
        return [column for column in columns if column in self.text_columns and column not in self.origin_columns]

    def rewritten(
        self,
        *,
        without: Collection[int] = (),
        added: Mapping[str, Callable[[Sequence[str]], str]] | None = None,
    ) -> TableFile:
        """Return a copy without some columns and with further ones, in which every row keeps its number.

        added: by the name of each new column, a function that returns its cell for a row.
        """
        kept = [column for column in range(len(self.names)) if column not in without]
        added = added or {}
        names = (*(self.names[column] for column in kept), *added)
        rows = self.rows()
        copies = list[TableFile]()
        for part, count in count_rows_by_sheet(self._db, self.table):
            path = Path(tempfile.mkdtemp(dir=self._folder)) / "rows.csv"
            with path.open("w", encoding="utf-8", newline="") as out:
                writer = csv.writer(out, lineterminator="\n")
                writer.writerows([""] * len(names) for _ in range(part.head_lines))
                for row in islice(rows, count):
                    writer.writerow([*(row[column] for column in kept), *(cell(row) for cell in added.values())])
            copies.append(replace(part, path=path, delimiter=",", names=names, has_quotes=True))
        return replace(copies[0], others=tuple(copies[1:]))

    def without_rates(self) -> list[tuple[str, Path]]:
        """Return the title of each of its sheets, and a copy without the rows that have a code and a price."""
        rows = self.rows()
        texts = list[tuple[str, Path]]()
        for part, count in count_rows_by_sheet(self._db, self.table):
            path = Path(tempfile.mkdtemp(dir=self._folder)) / "text.csv"
            with path.open("w", encoding="utf-8", newline="") as out:
                writer = csv.writer(out)
                writer.writerows([text] for text in part.above)
                writer.writerows(row for row in islice(rows, count) if any(row) and not self._has_rate(row))
            texts.append((part.title, path))
        return texts

    def _has_rate(self, row: Sequence[str]) -> bool:
        has_code = any(CODES.fullmatch(row[column]) for column in self.code_columns)
        return has_code and any(AMOUNT.fullmatch(row[column]) for column in self.price_columns)

    def with_groups_in_rows(self) -> Sheet:
        """Return a sheet that has a column of codes for each origin as a list of origins and codes; else itself."""
        filled = [column for column in range(len(self.names)) if self._share(column, bool)]
        are_groups = all(
            self._share(at, _SHORT_CODE.fullmatch) == 1 and not is_unnamed(self.names[at]) for at in filled
        )
        if self.topic != "origin" or len(filled) < 2 or self.code_columns or not are_groups:
            return self
        path = Path(tempfile.mkdtemp(dir=self._folder)) / "rows.csv"
        with path.open("w", encoding="utf-8", newline="") as out:
            csv.writer(out).writerows((self.names[at], row[at]) for row in self.rows() for at in filled if row[at])
        return Sheet(
            self._db,
            replace(
                self.table, path=path, names=("Origin", "Code"), head_lines=0, others=(), delimiter=",", has_quotes=True
            ),
            self._folder,
        )

    def split_side_by_side(self) -> list[Sheet]:
        """Return the two tables of a sheet that has origin groups beside its rates, or else the sheet itself."""
        gaps = [at for at, name in enumerate(self.names) if is_unnamed(name) and not any(r[at] for r in self.sample)]
        first_price = min(self.price_columns, default=len(self.names))
        gap = next((column for column in gaps if column > first_price), None)
        if gap is None or self.table.others or max(self.price_columns) > gap:
            return [self]
        # The header of the second table may repeat names of the first, which ``names`` has replaced by numbers.
        with self.table.path.open(encoding="utf-8", newline="") as text:
            lines = islice(text, max(self.table.head_lines - 1, 0), self.table.head_lines)
            header = next(csv.reader(lines, delimiter=self.table.delimiter), [])
        own = [column for column, name in enumerate(header[: len(self.names)]) if column > gap and name.strip()]
        names = tuple(header[column].strip() for column in own)
        if len(own) < 2 or not ORIGIN_WORDS.search(split_column_name(" ".join(names))):
            return [self]
        left = self.rewritten(without=range(gap, len(self.names)))
        right = replace(self.rewritten(without=set(range(len(self.names))).difference(own)), names=names, above=())
        tables = left, replace(right, title=f"{self.title} (origins)")
        return [Sheet(self._db, table, self._folder) for table in tables]


def open_sheets(db: DuckDBPyConnection, opened: TableFile, folder: Path) -> tuple[list[Sheet], list[tuple[str, Path]]]:
    """Return the tables of a deck, and the title and text of its other sheets. Raises ConfigError."""
    tables = [replace(opened, others=()), *opened.others]
    texts = list[tuple[str, Path]]()
    for title, path in opened.unread_parts:
        is_ignored = len(tables) >= SHEETS_MAX or re.search(DECK_COLUMNS.other_sheets, title)
        if not is_ignored and (table := _open_further_table(path, folder)):
            tables.append(replace(table, name=opened.name, title=title))
        else:
            texts.append((title, path))
    alike: dict[tuple[str, ...], list[TableFile]] = {}
    for table in tables:
        same_columns = [other for other in tables if other is not table and _column_keys(other) == _column_keys(table)]
        continues = bool(same_columns) and _continues(db, table, same_columns, folder)
        key = "" if continues else topic_of(table.title), *_column_keys(table)
        # The title may be all that tells two lists of callers apart.
        is_group = bool(GROUP_WORDS.search(table.title)) and not Sheet(db, table, folder).price_columns
        is_local = is_local_title(table.title) and not continues
        key = (table.title, *key) if is_group or is_local else key
        alike.setdefault(key, []).append(table)
    joined = (replace(first, others=tuple(others), unread_parts=()) for first, *others in alike.values())
    sheets = (Sheet(db, prepare_table(table, folder), folder) for table in joined)
    return [part.with_groups_in_rows() for sheet in sheets for part in sheet.split_side_by_side()], texts


def _column_keys(table: TableFile) -> list[str]:
    return sorted(map(normalize_column_name, table.names))


def _continues(db: DuckDBPyConnection, table: TableFile, others: Sequence[TableFile], folder: Path) -> bool:
    """Return whether a sheet is simply further rows of the sheets that have its columns."""
    topic = topic_of(table.title)
    if topic != "origin" and not is_local_title(table.title):
        return topic in {"", "changes"}
    sheet = Sheet(db, table, folder)
    if sheet.origin_columns:
        return True
    if ORIGIN_WORDS.search(split_column_name(table.title)) or not sheet.called_code_columns:
        return False
    # A title such as "Non-EEA" or "Local" describes the callers if it repeats codes, and otherwise the destinations.
    keys = [normalize_column_name(table.names[column]) for column in sheet.called_code_columns]

    def codes_sql(part: TableFile) -> str:
        names = [normalize_column_name(name) for name in part.names]
        return f"SELECT concat({', '.join(f'c{names.index(key)}' for key in keys)}) AS code FROM {part.rows_sql()}"

    query = f"""FROM (({codes_sql(table)}) INTERSECT ({" UNION ".join(map(codes_sql, others))}))
        WHERE regexp_matches(code, '[0-9]') LIMIT 1"""
    return db.execute(query).fetchone() is None


def _open_further_table(path: Path, folder: Path) -> TableFile | None:
    try:
        return open_table(path, _VOCABULARY, folder)
    except ConfigError:
        return None
