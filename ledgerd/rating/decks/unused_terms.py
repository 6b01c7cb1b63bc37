"""Finds the terms of a rate deck that are not applied: figures in its titles, notes, comments and unused columns.

They are not interpreted. Any amount, percentage or duration that may apply to calls puts the result in doubt.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from ledgerd.base.tables.amounts import CURRENCY
from ledgerd.base.tables.column_names import guess_columns, normalize_column_name, split_column_name
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.rating.decks.column_names import DECK_COLUMNS
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.deck_columns import (
    FITTING_SHARE,
    FREE_SECONDS,
    NO_COLUMN,
    NOT_CHARGED,
    NOT_SECONDS,
    USUAL_SECONDS,
    is_unnamed,
)
from ledgerd.rating.decks.deck_guesses import DECK_COLUMN
from ledgerd.rating.decks.deck_questions import note_key, note_question
from ledgerd.rating.decks.destination_names import country_codes_of, parse_destination_name
from ledgerd.rating.decks.increments import (
    find_stated_increments,
    find_stated_rounding,
    find_stated_seconds,
    parse_durations,
)
from ledgerd.rating.decks.side_notes import CELL_CHARACTERS_MAX
from ledgerd.rating.decks.stated_terms import split_sentences

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.rating.decks.price_list_reader import PriceListReader

QUOTED_MAX: Final = 5
"""Number of sentences that are quoted."""
COMMENT_COLUMNS_MAX: Final = 20
COMMENTS_MAX: Final = 2_000
"""Number of different comments that are read from a column, the longest first."""
NAMED_SECONDS_MIN: Final = 6
"""Smaller numbers in a column with an unknown name are bands or levels, and not seconds."""

_UNLISTED: Final = re.compile(
    r"\b(?:destinations?|codes?|prefix\w*|numbers?)\b.{0,20}\bnot (?:\w+ )?(?:listed|quoted|shown|included|covered)|"
    r"\bunlisted\b|\bdefault rate\b",
    re.IGNORECASE,
)
_SMALL: Final = r"(?<![0-9.,])(?=[0.,]*[1-9])[0-9](?:[.,][0-9]{1,6})?(?![0-9]|[.,][0-9])"
"""An amount from 10 on is not one for each call."""
_UNIT: Final = rf"(?:{CURRENCY.pattern}|[€$£]|euros?\b)"
_AMOUNT: Final = re.compile(
    rf"{_UNIT} ?{_SMALL}|{_SMALL} ?{_UNIT}|(?<![\w.])0[.,]0*[1-9][0-9]*(?![0-9]| ?%|\.[0-9])|"
    r"(?<![\w.,])[1-9][0-9]?(?:[.,][0-9]+)? ?(?:¢|(?:p|c|ct|ppc|ppm|cents?|pence|c[eé]ntim\w+)\b(?!\.m))",
    re.IGNORECASE,
)
_PERCENTAGE: Final = re.compile(r"[1-9][0-9.,]* ?(?:%|per ?cent|prozent)", re.IGNORECASE)
_NOT_PER_CALL: Final = re.compile(
    r"\b(?:payments?|disputes?|interest|overdue|credit limit|deposit|(?:per|a) month|monthly|monatlich|sms|"
    r"exchange|notice|uptime|availability|sla|support|zahlung\w*|verzug\w*)\b",
    re.IGNORECASE,
)
_OTHER_PERCENTAGE: Final = re.compile(
    r"\b(?:vat|tax\w*|gst|mwst|ust|\w+steuer|tva|iva|btw|moms|asr|ner|cli|quality|increases|decreases)\b", re.IGNORECASE
)
_WITH_TAX: Final = re.compile(
    r"(?<!not )\bin[ck]l\w*\.? (?:of )?(?:[0-9.,]+ ?% )?(?:vat|gst|mwst|ust|tva|iva|btw|moms)\b|\bttc\b", re.IGNORECASE
)
_ADJUSTMENT: Final = re.compile(
    r"surcharge|discount|rebate|uplift|levy|rabatt|[fu]schlag|remise|descuento|sconto", re.IGNORECASE
)
_FREE: Final = re.compile(r"\bfree\b|not (?:charged|billed)|grace|kostenlos|gratu?i", re.IGNORECASE)
_MINIMUM: Final = re.compile(r"\bminim|\bmin\.? (?:call )?(?:charge|cost|price)|mindest|at least", re.IGNORECASE)
_FIGURE: Final = re.compile(r"\W{0,3}[0-9]+(?:[.,][0-9]+)? ?(?:\W|[A-Za-z]{1,7})?")
_MONEY_NAME: Final = re.compile(r"\b(?:fees?|charges?|cents?|ct|pence|ppc|p|eur|usd|gbp)\b")
_IDENTIFIER_NAME: Final = re.compile(
    r"\b(?:\w*id|no|nr|num\w*|codes?|index|row|line|lata|ocn|mcc|mnc|npa|nxx|zone|band|group|class|type|version|year|"
    r"rank|order|digits|len|ref\w*|plan|active|enabled|flag|is|days?|routes?|trunks?|profile|vendor|carrier|"
    r"category|network|source|prefix\w*|npanxx\w*|lrn)\b"
)
"""Names of numbers that identify or classify a row."""
_TIME_NAME: Final = re.compile(r"\b(?:sec|secs|seconds|s)\b")
_TERM_WORDS: Final = re.compile(
    r"\b(?:fees?|set[ -]?up|connect\w*|flagfall|(?:per|each|every|a) call|minim\w*|min\.? charge)\b|gebühr|mindest",
    re.IGNORECASE,
)
_EXCLUDING_TAX: Final = re.compile(r"\b(?:ex\w*|before|without|net of|zzgl|ohne|hors) (?:vat|tax|gst|mwst|ust|tva)\b")
_BARE_INCREMENT: Final = re.compile(r"(?:^|[,(] ?)[0-9]{1,3} ?[/+] ?[0-9]{1,2}(?:$|[,)])")
_NOT_BILLING: Final = re.compile(r"\b(?:acd|pdd|aloc|average|time-?out|ring\w*|old|previous\w*|was)\b", re.IGNORECASE)
_PRICING_WORDS: Final = re.compile(
    r"\b(?:please|note|calls?|to|the|is|are|will|be|costs?|charged|billed|priced?|rated?|at|an?|of|for|has|have|per|"
    r"min(?:ute)?s?|euros?|cents?|(?:us )?dollars?|surcharge|connection|fee|mobiles?|fixed|numbers?|destinations?)\b|"
    r"[0-9.,]*[0-9]",
    re.IGNORECASE,
)
"""The words with which a note gives a price for a destination."""
_MEANINGS: Final = {
    "fee": {"fee": "they are a connection fee"},
    "grace": {"included": "they are deducted from every call", "grace": "they are a grace period"},
}
"""The fields that an unused column of amounts or of seconds may be."""


class Note(NamedTuple):
    """Text that a deck has beside its rates."""

    text: str
    where: str = ""
    """Words such as ``in Terms``; empty for the lines above and below the table."""
    seconds: Collection[int] = ()
    """For a comment on a row, the minimum, increment and grace period of that row."""


class UnusedTerms:
    """The figures of one deck that do not enter the prices of calls."""

    def __init__(self, reader: PriceListReader, choices: DeckChoices, amounts: Mapping[str, Collection[str]]) -> None:
        """amounts: those that the rows have as ``fee`` and as ``minimum_charge``."""
        self._reader = reader
        self._file = Path(reader.sheet.name).name
        self._amounts = amounts
        self._given = choices.price_columns
        self._confirmed = choices.confirm_note

    def read_comments(
        self, db: DuckDBPyConnection, rows: Sequence[Sequence[str]], used: Collection[int]
    ) -> Iterator[Note]:
        """Yield the different texts in the other columns, from all rows. used: the columns that have no comments."""
        sheet = self._reader.sheet
        columns = []
        for column, name in enumerate(sheet.names):
            cells = [row[column] for row in rows if row[column]]
            is_numeric = cells and all(map(_FIGURE.fullmatch, cells))
            if not (column in used or is_numeric or _is_other_figure(name)):
                columns.append(column)
        if not (columns := columns[:COMMENT_COLUMNS_MAX]):
            return
        texts = ", ".join(f"left(c{column}, {CELL_CHARACTERS_MAX})" for column in columns)
        terms = "".join(f", c{column}" for column in self._columns_of_seconds())
        query = f"""WITH cells AS (SELECT unnest({columns}) AS place, unnest([{texts}]) AS text {terms}
                FROM {sheet.rows_sql()})
            FROM (SELECT DISTINCT * FROM cells WHERE regexp_matches(text, '[0-9]|minute|second|vat', 'i'))
            QUALIFY row_number() OVER (PARTITION BY place ORDER BY length(text) DESC, text) <= {COMMENTS_MAX}
            ORDER BY ALL"""
        for column, text, *own in db.execute(query).fetchall():
            name = sheet.names[column]
            yield Note(text.strip(), f"in {name if is_unnamed(name) else f'column {name}'}", _seconds_in(own))

    def note_guesses(self, seconds: Collection[int], comments: Iterable[Note]) -> list[Guess]:
        """Return doubts about the deck's texts. seconds: the minimums, increments and grace periods of the rows."""
        stated = self._reader.stated
        doubts = dict[str, Guess]()
        notes = [Note(text, where) for text, where in stated.sentences]
        notes += [note._replace(text=text) for note in comments for text in split_sentences(note.text)]
        for text, where, own_seconds in notes:
            field = (self._field_of_aside if where else self._field_of_sentence)(text, own_seconds or seconds)
            if field == "fee" and _UNLISTED.search(text) and not _TERM_WORDS.search(text):
                stated.record(text, "not applied: calls to unlisted destinations are reported as having no rate")
            elif field and not (field == "minimum" and text in stated.applied_increments):
                stated.record(text, "not applied")
                if field not in self._given and note_key(text) not in self._confirmed:
                    quoted = f'"{text[:160]}" {where}'.rstrip()
                    question = note_question(f"{self._file} contains the note {quoted}, which is not applied", text)
                    doubts[text] = question._replace(prefixes=_priced_countries(text))
            if sum(not doubt.prefixes for doubt in doubts.values()) == QUOTED_MAX:
                break
        return list(doubts.values())

    def _field_of_aside(self, text: str, seconds: Collection[int]) -> str:
        """Return ``_field_of_sentence`` for a comment or another sheet, whose figures may be rates or statistics."""
        field = self._field_of_sentence(f"Billing: {text}" if _BARE_INCREMENT.search(text) else text, seconds)
        if field in {"minimum", "grace"}:
            return "" if _NOT_BILLING.search(text) else field
        return field if _TERM_WORDS.search(text) or _ADJUSTMENT.search(text) or _WITH_TAX.search(text) else ""

    def _field_of_sentence(self, text: str, seconds: Collection[int]) -> str:
        """Return the field for the term in a sentence; empty if it has none, or the rows have it too."""
        if _NOT_PER_CALL.search(text) and not re.search(r"(?:per|each|every) call", text, re.IGNORECASE):
            return ""
        if _AMOUNT.search(text) and not find_stated_rounding(text):
            field = "surcharge" if _ADJUSTMENT.search(text) else "minimum_charge" if _MINIMUM.search(text) else "fee"
            return "" if self._reader.column_name(field) and self._is_charged(text, field) else field
        if _PERCENTAGE.search(text) and (_ADJUSTMENT.search(text) or not _OTHER_PERCENTAGE.search(text)):
            return "surcharge"
        if _WITH_TAX.search(text):
            return "surcharge"
        stated = find_stated_seconds(text)
        if stated and _FREE.search(text):
            return "" if stated.issubset(seconds) else "grace"
        stated |= {part for increment in find_stated_increments(text) for part in increment[:2]}
        # The increment of rows that have none is a guess of its own.
        is_guessed = self._reader.uses_default_increment and self._reader.increment is None
        return "" if is_guessed or stated.issubset(seconds) else "minimum"

    def _is_charged(self, text: str, field: str) -> bool:
        """Return whether some row has an amount that a sentence states, in whatever unit."""
        stated = {_significant_digits(amount[0]) for amount in _AMOUNT.finditer(text)}
        return field not in self._amounts or not stated.isdisjoint(map(_significant_digits, self._amounts[field]))

    def column_guesses(self, rows: Sequence[Sequence[str]], used: Collection[int]) -> Iterator[tuple[int, Guess]]:
        """Yield the columns of figures that may be terms, each with a doubt. used: those that are accounted for."""
        names = self._reader.sheet.names
        known = guess_columns(names, DECK_COLUMNS)
        rates = {*known.get("rate", ()), *known.get("next_rate", ())} - set(known.get("fee", ()))
        for column, name in enumerate(names):
            cells = [row[column] for row in rows if re.search("[1-9]", row[column])]
            confirm = {"confirm_note": (note_key(name),)}
            is_numeric = cells and sum(map(bool, map(_FIGURE.fullmatch, cells))) >= FITTING_SHARE * len(cells)
            # Further columns of rates are guesses of their own, but one figure for all destinations is no rate.
            is_rate = column in rates and (len(set(cells)) > 1 or len(rows) == 1 or "rate" in self._given)
            field = _field_of_column(name, cells) if is_numeric and column not in used and not is_rate else ""
            # Under a name such as "Cost", whole numbers are rates too. Under "Rate interval", they may be seconds.
            is_only_rate = is_rate and normalize_column_name(name) in DECK_COLUMNS.names["rate"]
            if not field and cells and column not in used and not is_only_rate and self._may_have_seconds(rows, column):
                reading = f"{self._file}: the values in {name}, such as {cells[0]}, are not applied"
                yield column, Guess(DECK_COLUMN, reading, self._readings_of_seconds(rows, column), confirm=confirm)
            elif not field and is_numeric and column not in used and not is_rate and self._is_unexplained(rows, column):
                reading = f"{self._file}: the values in {name}, such as {cells[0]}, are not applied"
                yield column, note_question(reading, name, DECK_COLUMN)
            if not field or field in self._given:
                continue
            reading = f"{self._file}: the values in {name}, such as {cells[0]}, are not applied"
            if field == "surcharge" or self._reader.column_name(field):
                yield column, note_question(reading, name, DECK_COLUMN)
            else:
                meanings = _MEANINGS[field].items()
                others = tuple(Alternative(words, {"price_columns": {term: name}}) for term, words in meanings)
                yield column, Guess(DECK_COLUMN, reading, others, confirm=confirm)

    def _readings_of_seconds(self, rows: Sequence[Sequence[str]], column: int) -> tuple[Alternative, ...]:
        """Return what an unused column of durations may be, the most likely first."""
        names = self._reader.sheet.names
        name = names[column]
        whole = Alternative(
            "they are the billing increment", {"price_columns": {"minimum": NO_COLUMN, "increment": name}}
        )
        step = self._reader.column_of("increment")
        if step is None or self._reader.column_of("minimum") is not None:
            return (whole,)
        durations = [(parse_durations(row[column]) or [0], parse_durations(row[step]) or [0]) for row in rows]
        if any(len(own + applied) > 2 for own, applied in durations):
            return (whole,)
        # Two columns of single durations are a minimum and an increment, of which the minimum is the longer.
        if sum(own[0] - applied[0] for own, applied in durations) >= 0:
            return Alternative("they are the minimum duration", {"price_columns": {"minimum": name}}), whole
        swapped = {"price_columns": {"minimum": names[step], "increment": name}}
        return Alternative(f"they are the increment after the minimum in {names[step]}", swapped), whole

    def _is_unexplained(self, rows: Sequence[Sequence[str]], column: int) -> bool:
        """Return whether nothing shows that a named column of figures is irrelevant, and nobody has confirmed it.

        Without a name, amounts and seconds are guesses of their own, and other whole numbers are flags or keys.
        """
        name = self._reader.sheet.names[column]
        cells = [row[column] for row in rows]
        words = split_column_name(name)
        is_known = _is_other_figure(name) or _OTHER_PERCENTAGE.search(words) or _IDENTIFIER_NAME.search(words)
        is_copy = any(cells == [row[other] for row in rows] for other in self._reader.used_columns())
        # A term repeats, whereas a key differs in each row.
        is_key = len(set(cells)) == len(cells) > 1 and all(map(str.isdecimal, cells))
        applied = self._columns_of_seconds()
        repeats_seconds = all(_seconds_in([row[column]]) <= _seconds_in(row[at] for at in applied) for row in rows)
        is_applied = repeats_seconds and all(map(str.isdecimal, filter(None, cells)))
        has_seconds = all(_seconds_in([cell]) <= USUAL_SECONDS for cell in cells)
        is_confirmed = "fee" in self._given or (has_seconds and "minimum" in self._given)
        return not (is_unnamed(name) or is_known or is_copy or is_key or is_applied or is_confirmed)

    def _columns_of_seconds(self) -> list[int]:
        columns = map(self._reader.column_of, ("minimum", "increment", "grace"))
        return [column for column in columns if column is not None and column in self._reader.used_columns()]

    def _may_have_seconds(self, rows: Sequence[Sequence[str]], column: int) -> bool:
        """Return whether an unused column may have minimums or increments other than those that are applied."""
        name = self._reader.sheet.names[column]
        applied = self._columns_of_seconds()
        # The increment of a deck that has none is a guess of its own.
        if not applied or "minimum" in self._given or "increment" in self._given:
            return False
        # "Length" alone is that of the numbers, but "Interval length" is a duration.
        is_named = not guess_columns([name], DECK_COLUMNS).keys().isdisjoint({"minimum", "increment"})
        if NOT_CHARGED.search(split_column_name(name)) or (_is_other_figure(name) and not is_named):
            return False
        durations = [parse_durations(row[column]) for row in rows]
        if None in durations or _is_counter([value for own in durations for value in own or ()]):
            return False
        values = {value for own in durations for value in own or ()}
        is_usual = all(value in USUAL_SECONDS or (is_unnamed(name) and value % 5 == 0) for value in values)
        others = {
            value
            for row, own in zip(rows, durations, strict=True)
            for value in set(own or ()) - _seconds_in(row[at] for at in applied)
        }
        return is_usual and max(others, default=0) >= (2 if is_unnamed(name) else NAMED_SECONDS_MIN)


def _priced_countries(sentence: str) -> tuple[str, ...]:
    """Return the calling codes of the countries that a sentence prices; none if any of its words may say more."""
    text = _PRICING_WORDS.sub(" ", CURRENCY.sub(" ", sentence))
    names = [name for name in re.split(r"[,;:&/]|\band\b", text) if re.search(r"[^\W\d]", name)]
    if not all(parsed.countries and not parsed.words for parsed in map(parse_destination_name, names)):
        return ()
    return tuple(code for name in names for code in country_codes_of(name))


def _seconds_in(cells: Iterable[str | None]) -> set[int]:
    return {value for cell in cells for value in parse_durations(cell or "") or ()}


def _is_counter(values: Sequence[int]) -> bool:
    return len(values) > 1 and values[0] <= 1 and list(values) == list(range(values[0], values[0] + len(values)))


def _is_other_figure(name: str) -> bool:
    words = split_column_name(name)
    return bool(NOT_CHARGED.search(words) or NOT_SECONDS.search(words))


def _field_of_column(name: str, cells: Sequence[str]) -> str:
    """Return the field that an unused column of figures is closest to; empty if it is no term of a price."""
    words = _EXCLUDING_TAX.sub("", split_column_name(name))
    if NOT_CHARGED.search(words) or _OTHER_PERCENTAGE.search(words):
        return ""
    if (_ADJUSTMENT.search(words) and not _MONEY_NAME.search(words)) or "%" in name + cells[0]:
        return "surcharge"
    if FREE_SECONDS.search(words) and all(map(parse_durations, cells)):
        return "grace"
    if _MONEY_NAME.search(words) or any(map(_AMOUNT.search, cells)):
        return "fee"
    return "grace" if _TIME_NAME.search(words) else ""


def _significant_digits(amount: str) -> str:
    return re.sub("[^0-9]", "", amount).strip("0")
