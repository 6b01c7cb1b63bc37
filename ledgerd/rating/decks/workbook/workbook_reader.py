"""Reads one file of a rate deck with all its sheets. Each sheet is used, or is a question if it has codes or prices.

Source: docs/settle/rate-decks.md.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from ledger.errors import InputError
from ledgerd.base.tables.table_file import open_table
from ledgerd.rating.decks.column_names import DECK_COLUMNS
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.deck_database import prepare_table
from ledgerd.rating.decks.deck_rows import check_rows, has_deck_rows
from ledgerd.rating.decks.deck_sheet import DeckSheet, load_sheet
from ledgerd.rating.decks.price_conditions import ORIGIN, OriginSheets
from ledgerd.rating.decks.row_validity import DateOptions
from ledgerd.rating.decks.workbook.code_sheets import CodeList, apply_code_changes, apply_rate_changes
from ledgerd.rating.decks.workbook.origin_conditions import ConditionChooser, OriginConditions
from ledgerd.rating.decks.workbook.origin_groups import Origin, OriginGroups, label_columns
from ledgerd.rating.decks.workbook.origin_prices import CODES_COLUMN, WITHOUT_ORIGINS, OriginPrices
from ledgerd.rating.decks.workbook.sheet_loader import SheetLoader
from ledgerd.rating.decks.workbook.sheet_roles import SheetRoles, assign_roles
from ledgerd.rating.decks.workbook.sheets import (
    SURCHARGE_WORDS,
    Sheet,
    UnusableSheetError,
    is_local_title,
    open_sheets,
    topic_of,
)
from ledgerd.rating.decks.workbook.unused_sheets import ask_about_table, ask_about_text, find_side_texts

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection


class WorkbookReading(NamedTuple):
    """A file whose rows were added to ``deck_row``."""

    main: DeckSheet
    """Its main sheet, with the questions and notes about all sheets."""
    conditions: Sequence[str]
    inside_codes: tuple[str, ...] = ()
    """The callers inside the region, if further sheets decide them."""
    origin_sheets: OriginSheets = ""


class _Attempt(NamedTuple):
    """The sheets that a reading of a file leaves out."""

    texts: Sequence[tuple[str, Path]]
    """The title and text of those that are no tables."""
    unusable: dict[Sheet, str]
    """The tables that an earlier attempt could not use, each with the reason, if there is one."""


class _SheetDroppedError(Exception):
    """The file must be read again without a sheet."""


def read_workbook(
    db: DuckDBPyConnection,
    file: Path,
    folder: Path,
    part: int,
    *,
    choices: DeckChoices,
    dates: DateOptions,
    caller_digits: int,
) -> WorkbookReading:
    """Add a file to the table ``deck_row``. part: its index among the files of a deck. Raises ConfigError."""
    opened = open_table(file, DECK_COLUMNS, folder, choices.price_columns.values(), choices.encoding)
    titles = [table.title for table in (opened, *opened.others)]
    if not opened.unread_parts and not any(topic_of(title) or is_local_title(title) for title in titles):
        main = load_sheet(db, prepare_table(opened, folder), part, choices=choices, dates=dates)
        return WorkbookReading(main, main.reader.conditions)
    sheets, texts = open_sheets(db, opened, folder)
    roles = assign_roles(sheets)
    has_earlier_files = has_deck_rows(db)
    if has_earlier_files:
        db.execute("ALTER TABLE deck_row RENAME TO earlier_row")
    assigned = {roles.main, *roles.changes, *roles.groups, *roles.prices, *(roles.codes or ())[:1]}
    attempt = _Attempt(texts, {sheet: "" for sheet in sheets if sheet not in assigned})
    reading = None
    while reading is None:
        loader = SheetLoader(db, opened.name, part, choices=choices, dates=dates)
        try:
            reading = _WorkbookReader(loader, roles, attempt, caller_digits).read()
        except _SheetDroppedError:
            db.execute("DROP TABLE deck_row")
        except UnusableSheetError as error:
            hint = "Correct the workbook, or ask its sender for the missing details"
            raise InputError(
                "the sheets of the rate deck cannot be combined", opened.name, actual=error, hint=hint
            ) from None
    if has_earlier_files:
        db.execute("""INSERT INTO earlier_row BY NAME FROM deck_row; DROP TABLE deck_row;
            ALTER TABLE earlier_row RENAME TO deck_row""")
    return reading


class _WorkbookReader:
    """Reads a file once. A sheet that turns out to be unusable must leave no trace, so it ends the attempt."""

    def __init__(self, loader: SheetLoader, roles: SheetRoles, attempt: _Attempt, caller_digits: int) -> None:
        self._loader = loader
        self._roles = roles
        self._attempt = attempt
        self._changes, self._price_sheets, self._group_sheets = (
            [sheet for sheet in sheets if sheet not in attempt.unusable]
            for sheets in (roles.changes, roles.prices, roles.groups)
        )
        self._groups = OriginGroups(loader, self._group_sheets, caller_digits)
        self._prices = OriginPrices(loader, self._groups)

    def read(self) -> WorkbookReading:
        loader = self._loader
        db = self._loader.db
        main, further_columns = self._load_main()
        for sheet in self._changes:
            has_rates = sheet.price_columns and sheet.topic != "closed"
            self._use(sheet, partial(apply_rate_changes if has_rates else apply_code_changes, loader))
        db.execute("CREATE OR REPLACE TEMP TABLE main_code AS SELECT DISTINCT prefix FROM deck_row")
        has_own_conditions = bool(main.reader.conditions) and not self._prices.origins
        if (self._price_sheets or further_columns) and not has_own_conditions and len(loader.currencies) <= 1:
            loader.notes += check_rows(db, [main.reader.sheet] * (loader.part + 1))
        self._prices.add_columns(self._roles.main, further_columns)
        for sheet in self._price_sheets:
            if not has_own_conditions:
                self._use(sheet, self._prices.add_sheet)
            elif sheet.topic in {"origin", "surcharge"} or sheet.origin_columns or sheet.is_local:
                self._drop([sheet], "the main rates already depend on the caller or the hour")
        # Their text may state terms for the main sheet, which must therefore be read again.
        self._drop([sheet for sheet in self._price_sheets if sheet not in loader.remarks])
        conditions, origin_sheets = self._choose_conditions(main)
        self._drop([sheet for sheet in self._group_sheets if sheet not in self._groups.used])
        loader.remarks |= dict.fromkeys(self._group_sheets, "origin groups")
        for sheet, reason in self._attempt.unusable.items():
            ask_about_table(loader, sheet, reason)
        for title, path in self._attempt.texts:
            ask_about_text(loader, title, path)
        return WorkbookReading(self._with_findings(main), *conditions, origin_sheets=origin_sheets)

    def _load_main(self) -> tuple[DeckSheet, Mapping[int, Origin]]:
        """Read the main sheet; also return its columns that have prices for origins, which are still to be added."""
        loader = self._loader
        sheet = self._roles.main
        prices = self._prices
        columns = dict[str, str]()
        without = set[int]()
        added = dict[str, Callable[[Sequence[str]], str]]()
        code_list = None if self._roles.codes is None else CodeList(loader, self._roles.codes)
        if code_list is not None and self._roles.codes is not None:
            added[CODES_COLUMN] = code_list.cell_for
            without = set(sheet.called_code_columns)
            columns = {"prefix": CODES_COLUMN, "destination": sheet.names[self._roles.codes.priced_column]}
        link = self._groups.link(sheet)
        labels = dict[int, str]()
        by_origin = dict[int, Origin]()
        names_origins = link is not None or (self._group_sheets and set(sheet.origin_columns) - set(sheet.code_columns))
        if self._refers_to_origin_sheet(label_columns(sheet, link)):
            without.update(label_columns(sheet, link))
        elif names_origins and "origin" not in loader.choices.price_columns:
            labels = prices.read_labels(sheet, link)
            without.update(label_columns(sheet, link))
        elif any(self._is_own_group(sheet.names[column]) for column in sheet.price_columns):
            by_origin = prices.columns_by_origin(sheet)
            others = {*sheet.fields.get("rate", ()), *sheet.fields.get("next_rate", ())}.difference(by_origin)
            first = next((at for at in by_origin if not SURCHARGE_WORDS.search(sheet.words[at])), None)
            if not others and first is not None:
                columns["rate"] = sheet.names[first]
                label = prices.label_of(by_origin.pop(first))
                labels = {line: label for line, _ in sheet.lines()}
            without.update(by_origin)
        table = sheet.rewritten(without=without, added=added) if without or added else sheet.table
        unused = (text for other, reason in self._attempt.unusable.items() for text in find_side_texts(other, reason))
        unread = [*unused, *self._attempt.texts]
        columns |= WITHOUT_ORIGINS if any(labels.values()) or by_origin else {}
        main = loader.load_main(replace(table, unread_parts=tuple(unread)), columns)
        if any(labels.values()):
            if main.reader.has_surcharge or set(main.reader.conditions).difference(ORIGIN):
                raise UnusableSheetError("the rates depend on both the caller and another condition")
            prices.apply_labels("deck_row", labels)
        if code_list is not None:
            code_list.apply(sheet)
        return main, by_origin

    def _refers_to_origin_sheet(self, columns: Sequence[int]) -> bool:
        """Return whether columns of the main sheet only name the table of origin rates that applies to each code."""
        main = self._roles.main
        names = {main.words[column] for column in columns}
        if not names or not any(
            names < {other.words[at] for at in other.origin_columns} for other in self._price_sheets
        ):
            return False
        origins_of = defaultdict[tuple[str, ...], set[tuple[str, ...]]](set)
        for row in main.rows():
            code = tuple(row[column] for column in (*main.called_code_columns, *main.destination_columns))
            origins_of[code].add(tuple(row[column] for column in columns))
        return all(len(origins) == 1 for origins in origins_of.values())

    def _is_own_group(self, heading: str) -> bool:
        """Return whether a heading names a group of the deck that the reader of a single table would not know."""
        return self._groups.is_defined(heading) and not Origin(heading).is_region

    def _use(self, sheet: Sheet, apply: Callable[[Sheet], object]) -> None:
        try:
            apply(sheet)
        except UnusableSheetError as error:
            self._drop([sheet], str(error))

    def _drop(self, sheets: Sequence[Sheet], reason: str = "") -> None:
        if sheets:
            self._attempt.unusable.update(dict.fromkeys(sheets, reason))
            raise _SheetDroppedError

    def _choose_conditions(self, main: DeckSheet) -> tuple[OriginConditions, OriginSheets]:
        if self._prices.origins:
            conditions = ConditionChooser(self._loader, self._groups, self._prices).apply()
            return conditions, "surcharges" if self._prices.has_surcharges else "rates"
        has_region = not set(ORIGIN).isdisjoint(main.reader.conditions)
        heading = main.reader.column_name("inside")
        named = self._groups.find(heading) if heading and self._groups.is_defined(heading) else None
        own_codes = named.codes if named else self._groups.region_codes() if has_region else ()
        return OriginConditions(tuple(main.reader.conditions), tuple(sorted(own_codes))), ""

    def _with_findings(self, main: DeckSheet) -> DeckSheet:
        """Add what was found on the further sheets. A note that every sheet repeats is asked about once."""
        loader = self._loader
        unique = {
            repr(guess.confirm) if guess.confirm else guess.reading: guess
            for guess in reversed([*main.guesses, *loader.guesses])
        }
        remarks = (*main.reading.remarks, *(f"{sheet.title}: {purpose}" for sheet, purpose in loader.remarks.items()))
        left_out = [guess.confirm for guess in (*main.unused, *loader.unapplied)]
        return main._replace(
            reading=main.reading._replace(remarks=remarks, names=self._roles.main.names),
            guesses=list(reversed(unique.values())),
            notes=[*main.notes, *loader.notes],
            unused=[guess for guess in unique.values() if guess.confirm in left_out],
        )
