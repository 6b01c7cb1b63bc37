"""Reads rate decks, for the file checks, the rate schedule and agreements alike.

``read_deck`` leaves the rows of the files (see ``deck_rows``). ``load_price_list`` also creates the table
``price_list``, which has a row for each prefix, period of validity and condition:

    prefix, length          digits in international format, and their number
    from_ms, until_ms       period of validity; a later price ends the earlier one
    rate, fee               price per minute and per answered call, in 10^-8 of the currency; rate is null if blocked
    minimum_s, increment_s  billed seconds: the minimum, then whole increments
    grace_s                 shorter calls are free
    destination
    first_rate              price per minute for the minimum, if it differs from ``rate``
    least                   minimum price of a call
    condition               the calls that have this price (see ``price_conditions``); empty: all other calls

A call is priced by the longest prefix that is valid when it is answered.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledgerd.base.tables.file_reading import FileReading
from ledgerd.base.tables.guesses import Guess
from ledgerd.base.tables.table_file import Files, as_file_list
from ledgerd.rating.decks.deck_choices import BY_LRN, BY_NUMBER, DeckChoices
from ledgerd.rating.decks.deck_guesses import (
    CALL_ROUNDING,
    LAYOUT_UNIT,
    RATE_UNIT,
    STATED_INCREMENT,
    increment_guesses,
    is_rated_by_dialled_number,
    is_rated_by_lrn,
    stated_currency,
    unit_guesses,
)
from ledgerd.rating.decks.deck_rows import check_rows, sample_prefixes
from ledgerd.rating.decks.deck_sheet import DeckSheet
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.peak_hours import USUAL_PEAK_HOURS, PeakHours
from ledgerd.rating.decks.prefix_ranges import RANGE_DIGITS_MAX
from ledgerd.rating.decks.price_conditions import (
    CALLERS_FROM,
    CURRENCY_TIME_ZONES,
    HOURS,
    INVALID_CALLERS,
    ORIGIN,
    ORIGIN_DIGITS,
    CallerRules,
    OriginSheets,
    PriceListConditions,
    find_eea_or_europe,
    region_codes,
    region_with_codes,
)
from ledgerd.rating.decks.price_list_reader import PriceListReader
from ledgerd.rating.decks.price_table import create_price_list_table
from ledgerd.rating.decks.reverse_charging import check_reverse_charging
from ledgerd.rating.decks.row_validity import DateOptions
from ledgerd.rating.decks.stated_terms import AMENDMENT, NoteReading
from ledgerd.rating.decks.unused_columns import refuse_idle_columns
from ledgerd.rating.decks.workbook.workbook_reader import WorkbookReading, read_workbook

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

AGREED_CODES_MAX: Final = 100
"""Number of codes by which an agreement can define a region."""


@dataclass(frozen=True, slots=True)
class PriceList:
    """Describes a price list that was loaded.

    Attributes:
        currency: empty if neither the list nor the user names one.
        lengths: the different lengths of the prefixes, the longest first.
        notes: possible problems, one sentence each.
        warnings: those of the notes that are about unused columns of dates or codes.
        read: a description of the columns that were used, for each file.
        conditions: all conditions that prices have, such as ``weekend``.
        region: callers from this region meet the condition ``inside``.
        region_codes: their first digits, which the deck itself may list.
        origin_sheets: what the last file's sheets of origins contain, if it has any.
        caller_rules: how the callers in a file are classified.
        has_more_terms: some prices have ``first_rate`` or ``least``.
        guesses: the choices between plausible readings that were made.
        is_by_lrn: the list says that calls are rated by their location routing number.
        is_by_dialled_number: the list says that they are not.
        has_grace: some calls are free because they are short.
        has_included: some prices have seconds that are deducted from each call.
        rounding: how the charge of each call is rounded.
        rate_roundings: if there are several, ``places`` and ``is_up`` of each rate select one instead.
        readings: how each file was read.
        stated_rounding: the rounding that the list itself states, if any.
        has_rounding_column: a column says that calls are rounded, but it is not applied.
        is_unit_assumed: nothing states the unit of the rates, so they are read as whole currency units per minute.
        uses_default_increment: some rows have no increment of their own.
        unapplied: for a list that goes into an agreement, its terms that an agreement would not apply.
        scope: ``amendment`` or ``full`` if the last file states which it is.
        effective_ms: the time that the last file's text states for rows without a date; 0 if there is none.
        full_decks: that time for each file after the first that states it is a full deck, by its position.
        zone: of dates and peak hours; empty if neither the deck nor the user states it.
        note_readings: the free text of the files, with the effect of each sentence.
        sample_prefixes: some prefixes that have a rate, from all over the deck.
    """

    currency: str
    lengths: tuple[int, ...]
    notes: tuple[str | Text, ...]
    read: tuple[str, ...] = ()
    conditions: tuple[str, ...] = ()
    region: str = ""
    region_codes: tuple[str, ...] = ()
    origin_sheets: OriginSheets = ""
    caller_rules: CallerRules = field(default_factory=CallerRules)
    has_more_terms: bool = False
    guesses: tuple[Guess, ...] = ()
    is_by_lrn: bool = False
    is_by_dialled_number: bool = False
    has_grace: bool = False
    has_included: bool = False
    rounding: CallRounding = field(default_factory=CallRounding)
    rate_roundings: tuple[CallRounding, ...] = ()
    readings: tuple[FileReading, ...] = ()
    stated_rounding: CallRounding | None = None
    has_rounding_column: bool = False
    warnings: tuple[str, ...] = ()
    unapplied: tuple[str, ...] = ()
    scope: str = ""
    effective_ms: int = 0
    full_decks: dict[int, int] = field(default_factory=dict)
    zone: str = ""
    peak_hours: PeakHours = USUAL_PEAK_HOURS
    note_readings: tuple[NoteReading, ...] = ()
    sample_prefixes: tuple[str, ...] = ()
    is_unit_assumed: bool = False
    uses_default_increment: bool = False

    @property
    def questions(self) -> tuple[Guess, ...]:
        """Return the guesses that neither the deck nor the user has settled."""
        return tuple(guess for guess in self.guesses if not guess.evidence)

    @property
    def rate_by(self) -> str:
        """Return the number by which the list rates ported calls; empty if it does not say, or says both."""
        if self.is_by_lrn == self.is_by_dialled_number:
            return ""
        return BY_LRN if self.is_by_lrn else BY_NUMBER

    def describe_assumed_unit(self, currency: str) -> str:
        """Return a note if nothing states the unit of the rates, and no guess says so already."""
        if not self.is_unit_assumed or any(guess.subject in {RATE_UNIT, LAYOUT_UNIT} for guess in self.guesses):
            return ""
        return f"the deck states no unit, so its rates are read as {currency or 'whole currency units'} per minute"

    def price_conditions(self, holidays: tuple[str, ...], default_zone: str = "") -> PriceListConditions:
        """Return the conditions on which the rates depend. default_zone: for a deck that states none."""
        zone = self.zone or default_zone or CURRENCY_TIME_ZONES.get(self.currency, "UTC")
        return PriceListConditions(
            self.conditions, self.region, zone, holidays, codes=self.region_codes, peak=self.peak_hours
        )


def read_deck(
    db: DuckDBPyConnection,
    files: Files,
    folder: Path,
    choices: DeckChoices,
    *,
    time_range: Callable[[], tuple[int, int]] | None = None,
    default_zone: str = "",
    caller_digits: int = RANGE_DIGITS_MAX,
) -> PriceList:
    """Read rate decks into the table ``deck_row``. Raises ConfigError.

    time_range: returns the times of the first and the last call to be rated, in milliseconds.
    default_zone: of dates for which neither the deck nor the user states one; empty: UTC.
    caller_digits: the number of digits of callers' numbers that are known.
    """
    terms = choices.deck_terms()
    files_read = list[WorkbookReading]()
    dates = DateOptions(choices.dates, terms.zone, time_range, default_zone)
    for number, file in enumerate(as_file_list(files)):
        read = read_workbook(db, file, folder, number, choices=choices, dates=dates, caller_digits=caller_digits)
        refuse_idle_columns(read.main.idle_columns, choices, read.main.reader.sheet.name)
        files_read.append(read)
    decks = [read.main for read in files_read]
    readers = [deck.reader for deck in decks]
    currency = _choose_currency(db, readers, choices.currency.upper())
    guesses = [guess for number, reader in enumerate(readers) for guess in check_reverse_charging(db, reader, number)]
    notes = [*check_rows(db, [reader.sheet for reader in readers]), *(n for deck in decks for n in deck.notes)]
    guesses += _collect_guesses(db, decks, currency, has_unit=terms.unit is not None)
    uses_default_increment = any(reader.uses_default_increment for reader in readers)
    if terms.increment and not uses_default_increment:
        notes.append(Text(Setting("increment"), " is ignored because the rate deck specifies its own increments"))
    lengths, has_more_terms, has_grace, has_included = db.execute("""SELECT list(DISTINCT length(prefix)),
        bool_or(first_rate <> rate OR least IS NOT NULL), bool_or(grace_s > 0), bool_or(included_s > 0)
        FROM deck_row""").fetchall()[0]
    conditions = tuple(dict.fromkeys(name for read in files_read for name in read.conditions))
    region, inside_codes = _find_region(files_read, conditions)
    stated_rounding = _read_rounding(readers, terms.rounding)
    scope = _read_scope(readers[-1])
    price_list = PriceList(
        currency=currency,
        lengths=tuple(sorted(lengths, reverse=True)),
        notes=tuple(notes),
        warnings=tuple(warning for deck in decks for warning in deck.warnings),
        read=tuple(deck.reading.sentence() for deck in decks),
        conditions=conditions,
        region=region,
        region_codes=inside_codes,
        origin_sheets=files_read[-1].origin_sheets,
        has_more_terms=bool(has_more_terms),
        guesses=tuple(_unconfirmed(guesses, choices.confirm_note)),
        is_by_lrn=any(map(is_rated_by_lrn, readers)),
        is_by_dialled_number=any(map(is_rated_by_dialled_number, readers)),
        has_grace=bool(has_grace),
        has_included=bool(has_included),
        rounding=terms.rounding or stated_rounding or CallRounding(),
        readings=tuple(deck.reading for deck in decks),
        stated_rounding=stated_rounding,
        has_rounding_column=any(guess.subject == CALL_ROUNDING for guess in guesses),
        scope=scope,
        full_decks=_find_full_decks(readers),
        effective_ms=readers[-1].validity.effective_ms,
        zone=next(filter(None, (reader.validity.zone for reader in readers)), ""),
        peak_hours=next(filter(None, (reader.peak_hours for reader in readers)), USUAL_PEAK_HOURS),
        note_readings=tuple(note for reader in readers for note in reader.stated.readings()),
        sample_prefixes=sample_prefixes(db),
        is_unit_assumed=any(reader.is_unit_assumed() for reader in readers),
        uses_default_increment=uses_default_increment,
    )
    return replace(price_list, unapplied=_find_unapplied(db, price_list, decks))


def load_price_list(
    db: DuckDBPyConnection, files: Files, folder: Path, choices: DeckChoices | None = None
) -> PriceList:
    """Read the decks of an agreement into the table ``price_list``. Guesses become notes. Raises ConfigError."""
    deck = read_deck(db, files, folder, choices or DeckChoices())
    create_price_list_table(db, deck.full_decks)
    noted = (guess for guess in deck.guesses if guess.reading not in deck.unapplied and guess.subject != CALL_ROUNDING)
    notes = [*deck.notes, *(guess.statement() for guess in noted)]
    if deck.region_codes and not deck.region:
        notes.append(
            "the deck lists the callers inside its region; only an offer can change that list, not a rate notice"
        )
    return replace(deck, notes=tuple(notes))


def _collect_guesses(
    db: DuckDBPyConnection, decks: Sequence[DeckSheet], currency: str, *, has_unit: bool
) -> Iterator[Guess]:
    for number, deck in enumerate(decks):
        yield from (*deck.guesses, *increment_guesses(db, deck.reader, number))
        if not has_unit:
            yield from unit_guesses(db, deck.reader, number, currency=currency, note=deck.unit_note)


def _unconfirmed(guesses: Sequence[Guess], keys: Sequence[str]) -> list[Guess]:
    confirmations = [{"confirm_note": (key,)} for key in keys]
    return [guess for guess in guesses if guess.confirm not in confirmations]


def _find_full_decks(readers: Sequence[PriceListReader]) -> dict[int, int]:
    return {
        part: reader.validity.effective_ms
        for part, reader in enumerate(readers)
        if part and _read_scope(reader) not in {"", AMENDMENT}
    }


def _find_region(files: Sequence[WorkbookReading], conditions: Sequence[str]) -> tuple[str, tuple[str, ...]]:
    """Return the name and the codes of the callers' region. A list in the deck has no name, and takes precedence."""
    if set(ORIGIN).isdisjoint(conditions):
        return "", ()
    listed = [read.inside_codes for read in files if read.inside_codes]
    codes = (
        listed[-1] if listed else region_codes(find_eea_or_europe(" ".join(read.main.reader.region for read in files)))
    )
    return region_with_codes(codes), codes


def _read_rounding(readers: Sequence[PriceListReader], given: CallRounding | None) -> CallRounding | None:
    """Return the first rounding that the files state."""
    for reader in readers:
        for rounding, text in reader.stated.roundings.items():
            effect = f"each call is rounded {'up ' * rounding.is_up}to {rounding.places} decimals"
            reader.stated.record(text, effect if given in {None, rounding} else "overridden by the specified rounding")
            return rounding
    return None


def _read_scope(reader: PriceListReader) -> str:
    """Return whether a file states that it is an amendment or a full deck."""
    if len(reader.stated.scopes) != 1:
        return ""
    ((scope, text),) = reader.stated.scopes.items()
    reader.stated.record(text, f"the file is {'an amendment' if scope == AMENDMENT else 'a full deck'}")
    return scope


def _find_unapplied(db: DuckDBPyConnection, deck: PriceList, sheets: Sequence[DeckSheet]) -> tuple[str, ...]:
    """Return the terms of a deck that an agreement would not apply."""
    unused = [guess for sheet in sheets for guess in sheet.unused]
    unsupported = {
        "rating by LRN": deck.is_by_lrn,
        "a grace period": deck.has_grace,
        "included seconds": deck.has_included,
        "a rate for invalid callers beside lists of callers": INVALID_CALLERS in deck.conditions,
        f"a region of more than {AGREED_CODES_MAX} codes, or with codes of more than {ORIGIN_DIGITS} digits": (
            len(deck.region_codes) > AGREED_CODES_MAX or any(len(code) > ORIGIN_DIGITS for code in deck.region_codes)
        ),
        f"peak hours other than {USUAL_PEAK_HOURS}": (
            deck.peak_hours != USUAL_PEAK_HOURS and not set(HOURS).isdisjoint(deck.conditions)
        ),
    }
    return (
        *(f"agreements do not support {term}" for term, is_stated in unsupported.items() if is_stated),
        *(
            guess.reading
            for guess in deck.guesses
            if guess in unused or guess.subject in {STATED_INCREMENT, LAYOUT_UNIT}
        ),
        *(_note_shared_callers(db) if deck.conditions else ()),
    )


def _note_shared_callers(db: DuckDBPyConnection) -> list[str]:
    """Return a note if two rates of a prefix list the same callers: an agreement does not prefer the shorter list."""
    shared = db.execute(f"""SELECT prefix, code FROM (
            SELECT prefix, from_ms, condition, unnest(regexp_extract_all(condition, '[0-9]+')) AS code
            FROM deck_row WHERE starts_with(condition, '{CALLERS_FROM}'))
        GROUP BY prefix, from_ms, code HAVING count(DISTINCT condition) > 1 ORDER BY ALL LIMIT 1""").fetchall()
    return [
        f"prefix {prefix} has several rates for callers from {code}, so its rate in an agreement is ambiguous; "
        f"list {code} under only one of them"
        for prefix, code in shared
    ]


def _choose_currency(db: DuckDBPyConnection, readers: Sequence[PriceListReader], wanted: str) -> str:
    """Keep only the prices of one currency, and return it.

    Raises ConfigError if the user has to choose, or has named a currency that the list does not have.
    """
    currencies = set[str]()
    in_text = dict[int, str]()
    for number, reader in enumerate(readers):
        query = f"SELECT DISTINCT currency FROM deck_row WHERE part = {number} AND currency <> ''"
        in_rows = [currency for (currency,) in db.execute(query).fetchall()]
        stated = stated_currency(reader.currency_texts, wanted)
        # A file with a column of currencies needs no other statement.
        if stated and not any(re.fullmatch("[A-Z]{3}", currency) for currency in in_rows):
            in_text[number] = stated
            for text in (text for text, _ in reader.stated.sentences if text in reader.currency_texts):
                if stated_currency([text], wanted) == stated:
                    reader.stated.record(text, f"rates are in {stated}")
        else:
            currencies.update(in_rows)
    known = sorted({*currencies, *in_text.values()})
    where = readers[0].sheet.name
    if len(known) > 1 and not wanted:
        hint = Text("Choose one: ", Setting("currency", known[0]), otherwise="Keep only one currency in the file")
        raise InputError("the rate deck contains several currencies", where=where, actual=", ".join(known), hint=hint)
    if wanted and known and wanted not in known:
        hint = Text("Rates are not converted", Text(": ", Setting("currency"), " only selects among them"))
        raise InputError(
            "the rate deck contains no rates in this currency",
            where=where,
            expected=wanted,
            actual=", ".join(known),
            hint=hint,
        )
    if len(known) > 1:
        for number, stated in in_text.items():
            db.execute("UPDATE deck_row SET currency = ? WHERE part = ?", [stated, number])
        db.execute("DELETE FROM deck_row WHERE currency <> ?", [wanted])
    return wanted or next(iter(known), "")
