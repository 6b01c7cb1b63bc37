"""Finds what a rate deck leaves open: its currency, increments, the unit of its rates and the meaning of columns.

A *rate deck* is a carrier's price list, with a rate for each prefix of called numbers. Decks have no standard format,
so ``PriceListReader`` has to make assumptions. This module reports them, so that a wrong one does not go unnoticed.

Terms:

- A ``Guess`` states an assumption, its alternatives, and the settings with which the user selects each. One with
  ``evidence`` needs no answer.
- An *increment* such as 60/30 bills at least 60 s, and then in steps of 30 s.
- A *note* is free text beside the table. ``reader.stated`` has the notes, and its ``record`` logs how each was read.
- A *band* is a time of the week with its own rate, such as peak or weekend.
- An *LRN* (location routing number) identifies the network to which a North American number has moved.
- A deck may have several files. ``part`` is the index of one in the table ``deck_row``.

``deck_sheet`` and ``price_list`` load the rows, and then call the ``*_guesses`` functions. Each looks at one subject,
compares what the reader assumed with the deck's notes and figures, and yields a guess for whatever is still open.

Example. A deck has the header ``Code,Rate,Step`` and the row ``44,6.0,1``. Its rate is read as 6.00 a minute, which is
far above ``USUAL_RATES``. ``unit_guesses`` offers the alternative "they are in cents", or ``--rate-unit cents``.

Invariant: a guess changes no rate. An alternative applies only when the deck is read again with its settings.

Tests: tests/ledgerd/rating/decks/test_deck_terms.py and test_deck_reading.py beside it, and
tests/ledgerd/file_checks/invoices/test_misleading_layouts.py.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.texts import Setting, Text
from ledgerd.base.tables.amounts import find_currency
from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.base.tables.guesses import Alternative, Guess, OptionValue
from ledgerd.rating.decks.column_names import describe_field
from ledgerd.rating.decks.deck_columns import NO_COLUMN, ColumnDoubt
from ledgerd.rating.decks.deck_questions import note_key, note_question
from ledgerd.rating.decks.increments import PER_MINUTE, PER_SECOND, Increment, RateUnit, find_stated_increments
from ledgerd.rating.decks.peak_hours import USUAL_PEAK_HOURS, find_peak_hours, mentions_band_hours
from ledgerd.rating.decks.price_conditions import HOURS
from ledgerd.rating.decks.zone_names import describe_zone
from ledgerd.rating.money import CALL_PLACES, RATE_PLACES

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.rating.decks.price_list_reader import PriceListReader

INCREMENT: Final = "increment"
STATED_INCREMENT: Final = "increment in the title"
CALL_ROUNDING: Final = "rounding per call"
RATE_UNIT: Final = "rate unit"
LAYOUT_UNIT: Final = "rate unit of the layout"
PEAK_HOURS: Final = "peak hours"
DECK_DATE: Final = "rate deck date"
DECK_ZONE: Final = "rate deck time zone"
DECK_COLUMN: Final = "rate deck column"
"""The subjects of the guesses."""
USUAL_RATES: Final = (5 * 10 ** (RATE_PLACES - 4), 5 * 10 ** (RATE_PLACES - 1))
"""The median rate of a deck is between 0.0005 and 0.50 per minute, in the currencies below."""
EXPENSIVE_PREFIXES_MAX: Final = 3
EXPENSIVE_RATE_MAX: Final = 10 * 10**RATE_PLACES
"""A deck with so few prefixes may have only premium or satellite rates, up to this much per minute."""
_LARGE_CURRENCIES: Final = frozenset({"", "EUR", "USD", "GBP", "CHF", "AUD", "CAD", "NZD", "SGD"})
"""The currencies whose unit is worth about a euro. The empty name stands for an unknown currency."""
_DOLLARS: Final = frozenset({"USD", "AUD", "CAD", "NZD", "SGD", "HKD", "MXN"})
_PENCE: Final = re.compile(r"\b(?:pence|ppm|gbx|p ?/ ?min|p per min)|\(p\)|^[0-9.]+ ?p$", re.IGNORECASE)
_SIPWISE_RATE: Final = re.compile(r"o(?:n|ff)peak(?:init|follow)rate")
"""Sipwise NGCP documents these fields of its billing fees as cents per second."""
_BILLING_UNIT: Final = re.compile(r"cycle|unit|周期", re.IGNORECASE)
_LRN_WORD: Final = r"(?:(?<![a-z])lrns?(?![a-z])|location routing number)(?![ -](?:dip|look|quer|fee|charge))"
_LRN: Final = re.compile(_LRN_WORD, re.IGNORECASE)
"""Matches "LRN Prefix", but not "LRN dips are included", which is about the cost of looking up an LRN."""
_NOT_LRN: Final = re.compile(
    rf"\b(?:non|not|no|never|without|regardless of|instead of|rather than)[ _-]?(?:(?:rated|billed|based) )?"
    rf"(?:(?:by|on) )?(?:the )?{_LRN_WORD}|{_LRN_WORD}(?:: ?no\b| (?:is |are |does |do )?not\b)",
    re.IGNORECASE,
)
"""Matches denials: "US non-LRN", "Calls are not rated by LRN" and "LRN: no"."""
_BY_DIALLED: Final = re.compile(
    r"(?<!not )\b(?:rated|rating|billed|billing|based) (?:by|on) (?:the )?(?:dial?led (?:number|digits)|dnis)",
    re.IGNORECASE,
)
"""Matches "Rated by dialled number" and "Billed on the dialed number"."""
_OTHER_UNIT: Final = re.compile(r"hour|stunde|heure|\b10+\b", re.IGNORECASE)
"""In the name of a rate, an hour or a power of ten suggests a unit that the reader does not convert."""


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
    return any(_LRN.search(_NOT_LRN.sub("", text)) for text in _headings(reader))


def is_rated_by_dialled_number(reader: PriceListReader) -> bool:
    """Return whether a deck says that location routing numbers do not count."""
    return any(_NOT_LRN.search(text) or _BY_DIALLED.search(text) for text in _headings(reader))


def _headings(reader: PriceListReader) -> tuple[str, ...]:
    return reader.column_name("prefix"), reader.sheet.title, *reader.sheet.above


def column_guesses(reader: PriceListReader, doubts: Sequence[ColumnDoubt], given: Collection[str]) -> Iterator[Guess]:
    """Yield a guess for each doubtful column. ``given`` has the fields whose columns the user has named."""
    file = Path(reader.sheet.name).name
    # In "prefix,rate,surcharge", the surcharge could also be a fee for each call.
    if reader.has_surcharge and "surcharge" not in given:
        name = reader.column_name("surcharge")
        assumed = f"column {name} is a surcharge per minute for callers from other regions"
        doubts = [*doubts, ColumnDoubt(assumed, {"fee": name}, {"surcharge": name})]
    if later := reader.undated_next_rate:
        assumed = f"column {later} does not apply yet, because it has no date"
        doubts = [*doubts, ColumnDoubt(assumed, {"rate": later}, {"next_rate": NO_COLUMN}, later)]
    for doubt in doubts:
        # An alternative may first clear one field and then set another. Its last setting describes it.
        field, name = list(doubt.other.items())[-1]
        other = "it is not" if name == NO_COLUMN else f"column {name} is the {describe_field(field)}"
        alternatives = (Alternative(other, {"price_columns": dict(doubt.other)}),)
        confirm: dict[str, OptionValue] = {"price_columns": dict(doubt.confirm)}
        if doubt.unused:
            # Otherwise the next reading would find an unused column, and ask about it again.
            confirm["confirm_note"] = (note_key(doubt.unused),)
        yield Guess(DECK_COLUMN, f"{file}: assumed that {doubt.assumed}", alternatives, confirm=confirm)


def origin_guesses(reader: PriceListReader) -> Iterator[Guess]:
    """Yield a question if rows name origins (groups of callers) that the deck does not define, such as "Zone 1".

    An amendment to a workbook may do so.
    """
    if names := reader.unknown_origins():
        file = Path(reader.sheet.name).name
        listed = ", ".join(name[:40] for name in names)
        reading = f"{file} does not define the origins that it names ({listed}), so their rates apply to all callers"
        yield note_question(reading, f"origins {listed}", DECK_COLUMN)


def rounding_guesses(reader: PriceListReader, decimals: Sequence[int]) -> Iterator[Guess]:
    """Yield a guess if a column such as "RoundingDecimals" says that charges have fewer decimals than ours.

    The column is not applied, because it may differ from row to row, and does not say in which direction to round.
    """
    if coarser := [places for places in decimals if places < CALL_PLACES]:
        places = coarser[0]
        file = Path(reader.sheet.name).name
        yield Guess(
            CALL_ROUNDING,
            f"{file}: {reader.column_name('decimals')} is not applied, so calls are rounded to {CALL_PLACES} decimals",
            (
                Alternative(f"each call is rounded to {places} decimals", {"call_rounding": str(places)}),
                Alternative(f"each call is rounded up to {places} decimals", {"call_rounding": f"{places}-up"}),
            ),
            confirm={"call_rounding": str(CALL_PLACES)},
        )


def increment_guesses(db: DuckDBPyConnection, reader: PriceListReader, part: int) -> Iterator[Guess]:
    """Yield a guess if rows of a file in the table ``deck_row`` have no increment."""
    file = Path(reader.sheet.name).name
    ((rows, rows_without),) = db.execute(f"""SELECT count(*), count(*) FILTER (NOT has_increment) FROM deck_row
        WHERE action = 'rate' AND part = {part}""").fetchall()
    if not rows_without:
        return
    mentioned = set[Increment]()
    for text, where in reader.stated.sentences:
        is_title_or_footer = not where
        if is_title_or_footer and text not in reader.stated.applied_increments:
            mentioned.update(find_stated_increments(text))
    if mentioned - {PER_SECOND}:
        # A title such as "Billing 60/30" is only offered, because it may not be meant for all destinations.
        alternatives = tuple(
            Alternative(f"{increment} applies to all calls", {"increment": str(increment)})
            for increment in sorted(mentioned)[:2]
        )
        yield Guess(
            STATED_INCREMENT,
            f"{file} mentions an increment only in the text beside its table, so calls are rated per second",
            alternatives,
            confirm={"increment": str(PER_SECOND)},
        )
    elif not mentioned:
        which = "" if rows_without == rows else f" for {rows_without:,} of its {rows:,} prefixes"
        yield Guess(
            INCREMENT,
            f"{file} specifies no billing increments{which}, so calls are rated per second",
            (Alternative("they are billed per minute", {"increment": str(PER_MINUTE)}),),
            confirm={"increment": str(PER_SECOND)},
            is_default=True,
        )
    else:
        # The notes only confirm the default.
        for text, _ in reader.stated.sentences:
            if find_stated_increments(text) == {PER_SECOND}:
                reader.stated.record(text, "rows without an increment are billed per second")


def unit_guesses(
    db: DuckDBPyConnection, reader: PriceListReader, part: int, *, currency: str, note: str
) -> Iterator[Guess]:
    """Yield a guess for the first reason, if any, to doubt the unit of a file's rates.

    ``note`` is the sentence from which the reader took the unit; empty if there is none.
    """
    file = Path(reader.sheet.name).name
    ((median, prefixes, has_currency),) = db.execute(f"""SELECT median(rate), count(DISTINCT prefix),
        bool_or(currency <> '') FROM deck_row WHERE rate > 0 AND part = {part}""").fetchall()
    if median is None:
        return
    reading = f"the rates in {file} are read as {currency or 'whole units of the currency'} per minute"
    low, high = USUAL_RATES
    has_default_unit = reader.unit == RateUnit()
    has_sipwise_columns = any(_SIPWISE_RATE.fullmatch(normalize_column_name(name)) for name in reader.sheet.names)
    has_unusual_rates = part == 0 and currency in _LARGE_CURRENCIES and not low <= median < high
    if note:
        yield _stated_unit_guess(reader, note, median)
    elif reader.is_unit_assumed() and has_sipwise_columns:
        other = Alternative("they are cents per second", {"rate_unit": "cents/second"})
        reading += ", but its columns are those of a Sipwise fee list, which has cents per second"
        yield Guess(LAYOUT_UNIT, reading, (other,), confirm={"rate_unit": "minute"})
    elif reader.is_ppm_a_price and has_default_unit:
        other = Alternative("ppm means pence per minute", {"rate_unit": "cents"})
        yield Guess(RATE_UNIT, reading, (other,), confirm={"rate_unit": "minute"})
    elif has_default_unit and has_unusual_rates:
        # A rate of 6.0 is probably in cents, and one of 0.0001 per second.
        text, unit = ("they are in cents", "cents") if median >= high else ("they are per second", "second")
        is_currency_stated = bool(has_currency or stated_currency(reader.currency_texts, currency))
        may_be_premium = prefixes <= EXPENSIVE_PREFIXES_MAX and high <= median < EXPENSIVE_RATE_MAX
        is_default = is_currency_stated and may_be_premium
        other = Alternative(text, {"rate_unit": unit})
        yield Guess(RATE_UNIT, reading, (other,), confirm={"rate_unit": "minute"}, is_default=is_default)
    elif has_default_unit and _may_be_per_increment(reader):
        # Beside a "billing cycle" of 6, a rate may be the price of 6 s.
        other = Alternative(f"they are per {reader.column_name('increment')}", {"rate_unit": "increment"})
        yield Guess(RATE_UNIT, reading, (other,), confirm={"rate_unit": "minute"})
    elif _OTHER_UNIT.search(reader.column_name("rate")):
        advice = Text("convert them to per-minute rates", Text(", or confirm with ", Setting("rate_unit", "minute")))
        reading += f", although their column is named {reader.column_name('rate')}"
        yield Guess(RATE_UNIT, reading, confirm={"rate_unit": "minute"}, advice=advice)


def _may_be_per_increment(reader: PriceListReader) -> bool:
    """Return whether a deck has a billing unit beside a rate that does not say for how long it pays."""
    has_unit = _BILLING_UNIT.search(reader.column_name("increment"))
    return bool(has_unit) and "min" not in reader.column_name("rate").lower()


def _stated_unit_guess(reader: PriceListReader, note: str, median: float) -> Guess:
    """Return the guess for a unit from a note. It is settled only if the figures make no sense without the note.

    "All rates are in cents" above rates of 1 and 6 is settled. "Rates are per second" above 0.01 and 0.06 is not.
    """
    unit = reader.unit
    low, high = USUAL_RATES
    reader.stated.record(note, f"rates are read {unit}")
    reading = f'the rates in {Path(reader.sheet.name).name} are read {unit}, following the note "{note[:160]}"'
    median_as_written = median * (100 if unit.is_in_cents else 1) * (unit.seconds or 60) / 60
    if low <= median < high and not low <= median_as_written < high:
        return Guess(RATE_UNIT, reading, evidence="they would otherwise be implausible")
    other = Alternative("they are whole currency units per minute", {"rate_unit": "minute"})
    return Guess(RATE_UNIT, reading, (other,), confirm={"confirm_note": (note_key(note),)})


def time_guesses(reader: PriceListReader) -> Iterator[Guess]:
    """Yield the guesses about when rates apply: the zone, the peak hours, and dates and statuses that are not used."""
    validity = reader.validity
    file = Path(reader.sheet.name).name
    has_bands = not set(HOURS).isdisjoint(reader.conditions)
    has_dates = validity.effective_ms or reader.column_name("valid_from") or reader.column_name("valid_to")
    unapplied_notes = list[str]()
    if has_bands or has_dates:
        yield from _zone_guesses(reader, file)
        unapplied_notes += [text for zone, text in reader.stated.zones.items() if zone != validity.zone]
    if has_bands:
        yield from _peak_hour_guesses(reader, file)
        hours = reader.peak_hours
        mentions = (text for text, _ in reader.stated.sentences if mentions_band_hours(text))
        unapplied_notes += [text for text in mentions if hours is None or find_peak_hours(text) != hours]
    if validity.ambiguous_note:
        # "Effective 12.11.26" may be in November or in December.
        reading = f'{file}: the date in "{validity.ambiguous_note[:160]}" is read with the day first'
        other = Alternative("the month comes first", {"dates": "month-first"})
        yield Guess(DECK_DATE, reading, (other,), confirm={"dates": "day-first"})
    if validity.has_undated_rows:
        unapplied_notes += _unapplied_date_notes(reader)
    for text in dict.fromkeys(unapplied_notes):
        reader.stated.record(text, "not applied")
        yield note_question(f'{file} contains the note "{text[:160]}", which is not applied', text)
    for status in validity.unknown_statuses():
        yield note_question(f'{file}: rows with the status "{status[:40]}" are read as ordinary rates', status)


def _zone_guesses(reader: PriceListReader, file: str) -> Iterator[Guess]:
    """Log the note that gave the time zone, or yield a guess for an unclear one, as in "Effective Date (CST)"."""
    stated = reader.stated
    validity = reader.validity
    if validity.zone in stated.zones:
        stated.record(stated.zones[validity.zone], f"times are in {describe_zone(validity.zone)}")
    if validity.zone:
        return
    column_names = filter(None, map(reader.column_name, ("valid_from", "from_time")))
    if texts := stated.unknown_zones(column_names):
        zone = validity.applied_zone or "UTC"
        reading = f'{file} names a time zone in "{texts[0][:160]}" that is not recognised, so dates are in {zone}'
        advice = Text("specify it with ", Setting("deck_timezone"))
        yield Guess(DECK_ZONE, reading, confirm={"deck_timezone": zone}, advice=advice)


def _peak_hour_guesses(reader: PriceListReader, file: str) -> Iterator[Guess]:
    """Log the note that gave the peak hours, or yield a guess if the deck only says "Peak" and "Off-peak"."""
    hours = reader.peak_hours
    if hours is None:
        reading = f"the peak hours of {file} are unknown, and are assumed to be {USUAL_PEAK_HOURS}"
        other = Alternative("they are 7:00 to 19:00", {"peak_hours": "07:00-19:00"})
        yield Guess(PEAK_HOURS, reading, (other,), confirm={"peak_hours": "08:00-18:00"})
    elif hours in reader.stated.peak_hours:
        reader.stated.record(reader.stated.peak_hours[hours], f"peak rates apply {hours}")


def _unapplied_date_notes(reader: PriceListReader) -> list[str]:
    """Return the notes whose dates are not applied to undated rows, such as "Increases take effect after 7 days"."""
    stated = reader.stated
    general = list(stated.dates.values())
    if reader.validity.effective_ms:
        # The first is the deck's effective date.
        general = general[1:]
    for_increases = [text for date, text in stated.increase_dates.items() if date not in stated.dates]
    if reader.column_name("status"):
        # The first applies to the rows whose status is an increase.
        for_increases = for_increases[1:]
    return [*general, *for_increases, *stated.unread_dates(marks_increases=reader.validity.marks_increases())]
