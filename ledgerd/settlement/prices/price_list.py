"""Loads price lists of carriers into the SQL table ``price_list``.

The table has a row for each prefix, period of validity and condition:

    prefix, length          digits in international format, and their number
    from_ms, until_ms       period of validity; a later price ends the earlier one
    rate, fee               price per minute and per answered call, in 10^-8 of the currency; rate is null if blocked
    minimum_s, increment_s  billed seconds: the minimum, then whole increments
    destination
    first_rate              price per minute for the minimum, if it differs from ``rate``
    least                   minimum price of a call
    condition               the calls that have this price (see ``price_conditions``); empty: all other calls

A call is priced by the longest prefix that is valid when it is answered.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.errors import ConfigError
from ledgerd.settlement.file_formats.column_names import PRICE_COLUMNS
from ledgerd.settlement.prices.price_conditions import ORIGIN, find_eea_or_europe
from ledgerd.settlement.prices.price_list_reader import PriceListReader
from ledgerd.tables.amounts import CURRENCY
from ledgerd.tables.column_names import find_columns, split_column_name
from ledgerd.tables.table_file import Files, TableFile, as_file_list, open_table

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.settlement.reading.assumptions import Guess

ROWS_NAMED_MAX: Final = 5
"""Number of lines that an error message names."""
_AMOUNT: Final = re.compile(r"[^0-9A-Za-z]{0,3}[0-9]+[.,][0-9]+[^0-9A-Za-z]{0,3}(?:[A-Z]{3})?")
_NOTHING: Final = re.compile(r"[^0-9A-Za-z]*[0.,]*[^0-9A-Za-z]*|false|no", re.IGNORECASE)
_TERMS: Final = re.compile(
    r"\b(inc|min|step|interval|surcharge|status|block|grace|free|discount|round|fee|peak|weekend|origin|valid|expir)"
)
"""Words in column names that show a term that changes the price of a call."""


@dataclass(frozen=True, slots=True)
class PriceList:
    """Describes a price list that was loaded.

    Attributes:
        currency: empty if neither the list nor the user names one.
        lengths: the different lengths of the prefixes, the longest first.
        notes: possible problems, one sentence each.
        read: a description of the columns that were used, for each file.
        conditions: all conditions that prices have, such as ``weekend``.
        region: callers from this region meet the condition ``inside``.
        has_more_terms: some prices have ``first_rate`` or ``least``.
    """

    currency: str
    lengths: tuple[int, ...]
    notes: tuple[str, ...]
    read: tuple[str, ...] = ()
    conditions: tuple[str, ...] = ()
    region: str = ""
    has_more_terms: bool = False
    guesses: tuple[Guess, ...] = ()
    is_by_lrn: bool = False


def load_price_list(
    db: DuckDBPyConnection,
    files: Files,
    folder: Path,
    *,
    columns: dict[str, str],
    currency: str = "",
    dates: str = "",
    time_range: Callable[[], tuple[int, int]] | None = None,
) -> PriceList:
    """Read price lists into the table ``price_list``. Prices of a later file replace those of earlier ones.

    time_range: returns the times of the first and the last call, in milliseconds. Raises ConfigError.
    """
    readers: list[PriceListReader] = []
    notes: list[str] = []
    for number, file in enumerate(as_file_list(files)):
        sheet = open_table(file, PRICE_COLUMNS, folder, columns.values())
        found = find_columns(sheet.names, PRICE_COLUMNS, columns, str(file))
        places = sorted({place for places in found.values() for place in places})
        cells = ", ".join(f"c{place}" for place in places)
        db.execute(f"CREATE TABLE price_list_text AS SELECT {cells} FROM {sheet.rows_sql()}")
        reader = PriceListReader(db, sheet, found, dates, time_range)
        reader.load_rows(number)
        notes += [*reader.notes, *_notes_on_unused_columns(db, sheet, reader.used_columns())]
        db.execute("DROP TABLE price_list_text")
        readers.append(reader)
    sheets = [reader.sheet for reader in readers]
    chosen = _choose_currency(db, sheets, currency)
    if len(sheets) > 1:
        _delete_replaced_prices(db)
    _check_prices(db, sheets)
    notes = [*_create_price_list_table(db), *notes]
    lengths = tuple(
        row[0] for row in db.execute("SELECT DISTINCT length FROM price_list ORDER BY length DESC").fetchall()
    )
    conditions = tuple(dict.fromkeys(name for reader in readers for name in reader.conditions))
    more = db.execute("SELECT bool_or(first_rate <> rate OR least IS NOT NULL) FROM price_list").fetchone()
    return PriceList(
        chosen,
        lengths,
        tuple(notes),
        tuple(reader.description for reader in readers),
        conditions,
        find_eea_or_europe(" ".join(reader.region for reader in readers))
        if not set(ORIGIN).isdisjoint(conditions)
        else "",
        has_more_terms=more == (True,),
    )


def _notes_on_unused_columns(db: DuckDBPyConnection, sheet: TableFile, used: set[int]) -> tuple[str, ...]:
    """Return a note if columns that may have amounts, billing increments or conditions were not used.

    used: numbers of the columns that were used.
    """
    others = [place for place, name in enumerate(sheet.names) if name and place not in used]
    if not others:
        return ()
    rows = db.execute(f"SELECT {', '.join(f'trim(c{place})' for place in others)} FROM {sheet.rows_sql()} LIMIT 200")
    columns = zip(*rows.fetchall(), strict=True)
    found = []
    for place, column in zip(others, columns, strict=True):
        cells = [cell for cell in column if cell and not _NOTHING.fullmatch(cell)]
        if cells and (_TERMS.search(split_column_name(sheet.names[place])) or all(map(_AMOUNT.fullmatch, cells))):
            found.append(sheet.names[place])
    hint = "if one is a price or a term of it, name it, as --price-columns fee=NAME"
    return (f"the price list has columns that are not used ({', '.join(found)}): {hint}",) if found else ()


def _choose_currency(db: DuckDBPyConnection, sheets: Sequence[TableFile], currency: str) -> str:
    """Keep only the prices of one currency, and return it. Raises ConfigError if the user has to choose."""
    rows = db.execute("SELECT DISTINCT upper(trim(currency)) FROM price_list_row WHERE trim(currency) <> ''").fetchall()
    known = sorted(row[0] for row in rows)
    if len(known) > 1 and not currency:
        raise ConfigError(
            "prices in several currencies",
            where=sheets[0].name,
            actual=", ".join(known),
            hint="Choose one: --currency EUR",
        )
    if currency and known and currency.upper() not in known:
        raise ConfigError(
            "no prices in that currency", where=sheets[0].name, expected=", ".join(known), actual=currency
        )
    if currency and len(known) > 1:
        db.execute("DELETE FROM price_list_row WHERE upper(trim(currency)) <> ?", [currency.upper()])
    in_names = CURRENCY.search(" ".join(name for sheet in sheets for name in sheet.names).replace("_", " "))
    return currency.upper() or next(iter(known), in_names[1].upper() if in_names else "")


def _delete_replaced_prices(db: DuckDBPyConnection) -> None:
    """Delete the prices that a later file replaces."""
    db.execute("""DELETE FROM price_list_row old USING price_list_row new
        WHERE new.part > old.part AND new.prefix = old.prefix
            AND new.condition = old.condition AND new.from_ms <= old.from_ms""")


def _check_prices(db: DuckDBPyConnection, sheets: Sequence[TableFile]) -> None:
    """Raise ConfigError for unreadable prices, and if two prices of a prefix are valid from the same time."""
    bad = db.execute("""SELECT line, rate_text, part FROM price_list_row
        WHERE rate IS NULL AND rate_text <> '' AND NOT is_blocked OR rate < 0 ORDER BY part, line LIMIT 1""").fetchone()
    if bad is not None:
        where = f"{sheets[bad[2]].name}, line {bad[0]}"
        raise ConfigError("not a price", where=where, expected="0.0042", actual=bad[1])
    db.execute("DELETE FROM price_list_row WHERE rate IS NULL AND NOT is_blocked OR until_ms <= from_ms")
    if db.execute("SELECT count(*) FROM price_list_row").fetchone() == (0,):
        raise ConfigError("no prices in it", where=sheets[0].name, expected="rows with a prefix and a price")
    if _is_unique(db, "prefix, from_ms, condition"):
        return
    twice = db.execute("""
        SELECT prefix, list(line ORDER BY line), list(DISTINCT rate_text), part FROM price_list_row
        GROUP BY prefix, from_ms, condition, part
        HAVING count(DISTINCT (rate, fee, minimum_s, increment_s, first_rate, least)) > 1
        ORDER BY min(line) LIMIT 1""").fetchone()
    if twice is not None:
        lines = ", ".join(map(str, twice[1][:ROWS_NAMED_MAX]))
        raise ConfigError(
            f"prefix {twice[0]} has two prices from the same moment",
            where=f"{sheets[twice[3]].name}, lines {lines}",
            actual=" and ".join(map(str, twice[2][:ROWS_NAMED_MAX])),
            hint="Take one out, or give the newer one its date",
        )


def _is_unique(db: DuckDBPyConnection, columns: str) -> bool:
    """Return whether all rows differ in ``columns``."""
    found = db.execute(f"SELECT count(*) = count(DISTINCT hash({columns})) FROM price_list_row").fetchone()
    return found == (True,)


def _create_price_list_table(db: DuckDBPyConnection) -> tuple[str, ...]:
    """Create the table ``price_list`` from ``price_list_row``; return a note if rows repeat others."""
    spans = """
        WITH once AS (SELECT DISTINCT ON (prefix, condition, from_ms) * FROM price_list_row
            ORDER BY prefix, condition, from_ms, part DESC, line),
        spans AS (
            SELECT *, lead(from_ms, 1, until_ms) OVER (PARTITION BY prefix, condition ORDER BY from_ms) AS next_ms
            FROM once
        )
    """
    is_simple = _is_unique(db, "prefix, condition")
    if is_simple:
        spans = "WITH spans AS (SELECT *, until_ms AS next_ms FROM price_list_row)"
    db.execute(f"""
        CREATE TABLE price_list AS {spans}
        SELECT prefix, CAST(length(prefix) AS INTEGER) AS length, from_ms, least(until_ms, next_ms) AS until_ms,
            rate, fee, minimum_s, increment_s, coalesce(trim(destination), '') AS destination,
            first_rate, least, condition
        FROM spans WHERE least(until_ms, next_ms) > from_ms
    """)
    if is_simple:
        return ()
    (repeated,) = db.execute("""SELECT count(*) - count(DISTINCT (prefix, condition, from_ms, part))
        FROM price_list_row""").fetchone() or (0,)
    return (f"{repeated:,} rows of the price list repeat others and count once",) if repeated else ()
