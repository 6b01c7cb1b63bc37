"""Asks about the sheets of a deck that have codes or prices, but are not used."""

import csv
import re
from collections.abc import Sequence
from decimal import Decimal
from pathlib import Path
from typing import Final

from ledgerd.rating.decks.calling_codes import calling_code_of
from ledgerd.rating.decks.column_names import DECK_COLUMNS, NEW_WORDS
from ledgerd.rating.decks.destination_names import country_codes_of
from ledgerd.rating.decks.reverse_charging import UNSUPPORTED
from ledgerd.rating.decks.side_notes import TEXT_BYTES_MAX
from ledgerd.rating.decks.workbook.sheet_loader import SheetLoader
from ledgerd.rating.decks.workbook.sheets import AMOUNT, CODES, FRACTION, Sheet, name_key, topic_of
from ledgerd.rating.money import RATE_PLACES

_OLD: Final = re.compile(r"\b(?:old|previous|prev|former|change\w*|diff\w*|delta)\b")


def ask_about_table(loader: SheetLoader, sheet: Sheet, reason: str) -> None:
    """Ask about a table that was not used, unless it has nothing new. reason: why it could not be, if it was tried."""
    if not reason and (purpose := _find_repetition(loader, sheet)):
        loader.remarks[sheet] = purpose
        return
    has_prices = bool(sheet.price_columns) and not sheet.table.is_unnamed
    has_codes = any(calling_code_of(_digits(row[at])) for at in sheet.code_columns for row in sheet.sample)
    if reason or has_prices or has_codes or _has_codes_or_prices(sheet.title, sheet.table.path):
        _ask(loader, sheet.title, sheet.names, reason)


def find_side_texts(sheet: Sheet, reason: str) -> list[tuple[str, Path]]:
    """Return the titles and the text of an unused table that may state terms for the main rates.

    The question about a sheet of rates covers its rows, so they are not asked about one by one.
    """
    is_rates = sheet.price_columns and sheet.code_columns and not sheet.table.is_unnamed
    if is_rates and (reason or not _is_summary(sheet)):
        return sheet.without_rates()
    return [(part.title, part.path) for part in (sheet.table, *sheet.table.others)]


def ask_about_text(loader: SheetLoader, title: str, path: Path) -> None:
    """Ask about a sheet that is no table, if it has codes or prices nevertheless."""
    if not re.search(DECK_COLUMNS.other_sheets, title) and _has_codes_or_prices(title, path):
        _ask(loader, title, (), "")


def _ask(loader: SheetLoader, title: str, names: Sequence[str], reason: str) -> None:
    reason = UNSUPPORTED if topic_of(title) == "reverse" else reason
    reading = (
        f"{loader.file}: sheet {title} has codes or prices, but is not used{f', because {reason}' if reason else ''}"
    )
    # The answer also holds for the supplier's next deck, in which the title may have another date.
    loader.ask(reading, f"unused sheet {re.sub('[0-9]{2,}', '', title)} {list(names)} {reason}", is_left_out=True)


def _has_codes_or_prices(title: str, path: Path) -> bool:
    """Return whether several rows have an amount or a code in a cell of its own."""
    with path.open("rb") as stream:
        text = stream.read(TEXT_BYTES_MAX).decode(errors="replace")
    delimiter = max(",;\t", key=text.count)
    rows = [[cell.strip() for cell in row] for row in csv.reader(text.splitlines(), delimiter=delimiter)]
    topic = topic_of(title)
    count = 0
    for row in rows:
        codes = [_digits(cell) for cell in row if CODES.fullmatch(cell)]
        countries = tuple(code for cell in row if codes and cell[:1].isalpha() for code in country_codes_of(cell))
        # A telephone number on a cover sheet is not a code.
        has_code = any(
            len(code) < 10 and (code.startswith(countries) or (topic and calling_code_of(code))) for code in codes
        )
        has_price = any(
            AMOUNT.fullmatch(cell.removesuffix("%")) and (FRACTION.search(cell) or (topic and "%" in cell))
            for cell in row
        )
        count += has_code or has_price
    return count >= (1 if topic else 2)


def _find_repetition(loader: SheetLoader, sheet: Sheet) -> str:
    """Return the purpose of a sheet that only repeats the codes or the new rates of the deck; else an empty text."""
    if sheet.topic not in {"", "changes"} or sheet.origin_columns or not sheet.destination_columns:
        return ""
    name_column = sheet.destination_columns[0]
    rows = [row for row in sheet.rows() if sum(map(bool, row)) > 1]
    listed = loader.db.execute("SELECT DISTINCT destination, prefix, rate FROM deck_row").fetchall()
    current = [at for at in sheet.price_columns if not _OLD.search(sheet.words[at])]
    new = [at for at in current if re.search(NEW_WORDS, sheet.words[at])] or current
    if _is_summary(sheet) and len(new) == 1:
        rates = {(name_key(name), rate) for name, _, rate in listed}
        if all((name_key(row[name_column]), _units(row[new[0]])) in rates for row in rows):
            return "a summary of the rates"
    elif not sheet.price_columns and len(sheet.code_columns) == 1 and "status" not in sheet.fields:
        codes = {(name_key(name), prefix) for name, prefix, _ in listed}
        cells = ((row[name_column], re.split("[,;]", row[sheet.code_columns[0]])) for row in rows)
        if all((name_key(name), _digits(code)) in codes for name, own in cells for code in own):
            return "a copy of the codes"
    return ""


def _is_summary(sheet: Sheet) -> bool:
    return sheet.topic == "changes" or any(_OLD.search(sheet.words[at]) for at in sheet.price_columns)


def _units(cell: str) -> Decimal | None:
    return Decimal(cell).scaleb(RATE_PLACES) if re.fullmatch(r"[0-9]{1,9}(?:\.[0-9]{1,20})?", cell) else None


def _digits(cell: str) -> str:
    return re.sub(r"\D", "", re.split("[,;/|-]", cell)[0]).removeprefix("00")
