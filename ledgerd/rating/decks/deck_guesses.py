"""Finds what a rate deck leaves open: its currency, increments, the unit of its rates and the meaning of columns."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.texts import Setting, Text
from ledgerd.rating.decks.deck_columns import NO_COLUMN, ColumnDoubt
from ledgerd.rating.decks.increments import PER_MINUTE, PER_SECOND, RateUnit, find_stated_increments
from ledgerd.rating.money import CALL_PLACES, RATE_PLACES
from ledgerd.tables.amounts import find_currency
from ledgerd.tables.guesses import Alternative, Guess

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.rating.decks.price_list_reader import DeckTerms, PriceListReader

INCREMENT: Final = "increment"
STATED_INCREMENT: Final = "increment in the title"
CALL_ROUNDING: Final = "rounding per call"
RATE_UNIT: Final = "rate unit"
DECK_COLUMN: Final = "rate deck column"
"""The subjects of the guesses."""
USUAL_RATES: Final = (5 * 10 ** (RATE_PLACES - 4), 5 * 10 ** (RATE_PLACES - 1))
"""The median rate of a deck is between 0.0005 and 0.50 per minute, in the currencies below."""
_LARGE_CURRENCIES: Final = frozenset({"", "EUR", "USD", "GBP", "CHF", "AUD", "CAD", "NZD", "SGD"})
_DOLLARS: Final = frozenset({"USD", "AUD", "CAD", "NZD", "SGD", "HKD", "MXN"})
_PENCE: Final = re.compile(r"\b(?:pence|ppm|gbx|p ?/ ?min|p per min)|\(p\)|^[0-9.]+ ?p$", re.IGNORECASE)
_BILLING_UNIT: Final = re.compile(r"cycle|unit|周期", re.IGNORECASE)
_LRN: Final = re.compile(r"(?<!non[ -])(?<!not )(?<!no )(?<![a-z])lrn(?![a-z])|location routing number", re.IGNORECASE)


def stated_currency(texts: Sequence[str], wanted: str) -> str:
    """Return the currency in the first text that names one. A bare ``$`` is ``wanted`` if that is a dollar."""
    for text in texts:
        currency = find_currency(text) or ("GBP" if _PENCE.search(text) else "")
        if currency == "USD" and wanted in _DOLLARS and not re.search(r"USD|US ?\$", text, re.IGNORECASE):
            return wanted
        if currency:
            return currency
    return ""


def is_rated_by_lrn(reader: PriceListReader) -> bool:
    """Return whether a deck says that its prefixes are location routing numbers, and not the dialled ones."""
    return any(map(_LRN.search, (reader.column_name("prefix"), reader.sheet.title, *reader.sheet.above)))


def column_guesses(reader: PriceListReader, doubts: Sequence[ColumnDoubt]) -> Iterator[Guess]:
    """Yield a guess for each doubtful column of a deck."""
    file = Path(reader.sheet.name).name
    if reader.has_surcharge:
        name = reader.column_name("surcharge")
        assumed = f"column {name} is a surcharge per minute for callers from other regions"
        doubts = [*doubts, ColumnDoubt(assumed, {"fee": name}, {"surcharge": name})]
    for doubt in doubts:
        field, name = list(doubt.other.items())[-1]
        other = "it is not" if name == NO_COLUMN else f"the {field.replace('_', ' ')} is in {name}"
        alternatives = (Alternative(other, {"price_columns": dict(doubt.other)}),)
        confirm = {"price_columns": dict(doubt.confirm)}
        yield Guess(DECK_COLUMN, f"{file}: assumed that {doubt.assumed}", alternatives, confirm=confirm)


def rounding_guesses(reader: PriceListReader, decimals: Sequence[int]) -> Iterator[Guess]:
    """Yield a guess if a column says that calls are rounded, which it can do for each row and in either direction."""
    if coarser := [places for places in decimals if places < CALL_PLACES]:
        places, file = coarser[0], Path(reader.sheet.name).name
        yield Guess(
            CALL_ROUNDING,
            f"{file}: {reader.column_name('decimals')} is not applied, so calls are rounded to {CALL_PLACES} decimals",
            (
                Alternative(f"each call is rounded to {places} decimals", {"call_rounding": str(places)}),
                Alternative(f"each call is rounded up to {places} decimals", {"call_rounding": f"{places}-up"}),
            ),
            confirm={"call_rounding": str(CALL_PLACES)},
        )


def term_guesses(db: DuckDBPyConnection, reader: PriceListReader, terms: DeckTerms, currency: str) -> Iterator[Guess]:
    """Yield the guesses about increments and units in the table ``price_list_row``."""
    file = Path(reader.sheet.name).name
    rows, without, median = db.execute("""SELECT count(*), count(*) FILTER (NOT has_increment),
        median(rate) FILTER (rate > 0) FROM price_list_row WHERE NOT is_blocked""").fetchone() or (0, 0, None)
    stated = sorted({increment for line in reader.sheet.above for increment in find_stated_increments(line)})
    if without and stated and stated != [PER_SECOND]:
        # A title may apply to only some destinations.
        yield Guess(
            STATED_INCREMENT,
            f"{file} mentions an increment only in the text above its table, so calls are rated per second",
            tuple(Alternative(f"{one} applies to all calls", {"increment": str(one)}) for one in stated[:2]),
            confirm={"increment": str(PER_SECOND)},
        )
    elif without and not stated:
        which = "" if without == rows else f" for {without:,} of its {rows:,} prefixes"
        yield Guess(
            INCREMENT,
            f"{file} specifies no billing increments{which}, so calls are rated per second",
            (Alternative("they are billed per minute", {"increment": str(PER_MINUTE)}),),
            confirm={"increment": str(PER_SECOND)},
        )
    if terms.unit is not None or median is None:
        return
    reading = f"the rates in {file} are read as {currency or 'whole units of the currency'} per minute"
    low, high = USUAL_RATES
    if reader.unit == RateUnit() and currency in _LARGE_CURRENCIES and not low <= median < high:
        text, unit = ("they are in cents", "cents") if median >= high else ("they are per second", "second")
        yield Guess(RATE_UNIT, reading, (Alternative(text, {"rate_unit": unit}),), confirm={"rate_unit": "minute"})
    elif reader.unit == RateUnit() and _may_be_per_increment(reader):
        other = Alternative(f"they are per {reader.column_name('increment')}", {"rate_unit": "increment"})
        yield Guess(RATE_UNIT, reading, (other,), confirm={"rate_unit": "minute"})
    elif re.search(r"hour|stunde|heure|\b10+\b", reader.column_name("rate"), re.IGNORECASE):
        advice = Text("convert them to per-minute rates", Text(", or confirm with ", Setting("rate_unit", "minute")))
        yield Guess(RATE_UNIT, f"{reading}, although their column is named {reader.column_name('rate')}", advice=advice)


def _may_be_per_increment(reader: PriceListReader) -> bool:
    """Return whether a deck has a billing unit beside a rate that does not say for how long it pays."""
    has_unit = _BILLING_UNIT.search(reader.column_name("increment"))
    return bool(has_unit) and "min" not in reader.column_name("rate").lower()
