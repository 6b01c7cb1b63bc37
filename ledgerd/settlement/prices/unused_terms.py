"""Finds the terms of a rate deck that are not applied: figures in its titles and notes, and in unused columns.

They are not interpreted. Any amount, percentage or duration that may apply to calls puts the result in doubt.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledgerd.settlement.prices.column_names import DECK_COLUMNS
from ledgerd.settlement.prices.deck_columns import FITTING_SHARE, NO_COLUMN, NOT_CHARGED
from ledgerd.settlement.prices.deck_guesses import DECK_COLUMN
from ledgerd.settlement.prices.increments import find_stated_increments, find_stated_rounding, find_stated_seconds
from ledgerd.settlement.reading.assumptions import Alternative, Guess
from ledgerd.settlement.reading.choices import format_options
from ledgerd.tables.amounts import CURRENCY
from ledgerd.tables.column_names import guess_columns, split_column_name

if TYPE_CHECKING:
    from ledgerd.settlement.prices.price_list_reader import PriceListReader

DECK_NOTE: Final = "rate deck note"
"""The subject of the guesses about titles and notes."""
QUOTED_MAX: Final = 3
"""Number of sentences that are quoted."""

_SENTENCE_END: Final = re.compile(r"(?<=[\w%)]{2}[.;!])\s+(?=[A-Z][a-z ])")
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
_TIME_NAME: Final = re.compile(r"\b(?:free|grace|sec|secs|seconds|s)\b")


class UnusedTerms:
    """The figures of one deck that do not enter the prices of calls."""

    def __init__(self, reader: PriceListReader, given: Collection[str]) -> None:
        """Prepare the search. given: the fields whose column, or lack of one, the user has stated."""
        self._reader, self._given, self._file = reader, given, Path(reader.sheet.name).name

    def note_guesses(self, seconds: Collection[int]) -> list[Guess]:
        """Return doubts about the titles and notes. seconds: the minimums, increments and grace periods of the rows."""
        # A label and its value may be in two cells.
        lines = (re.sub(r"(?<![0-9])[,;\t]+ ?", ", ", line) for line in self._reader.sheet.above)
        sentences = (part.strip('" ') for line in lines for part in _SENTENCE_END.split(line))
        fields = {text: self._field_of_sentence(text, seconds) for text in sentences}
        return [
            self._doubt(DECK_NOTE, f'{self._file} says "{text[:160]}", which is not applied', field)
            for text, field in fields.items()
            if field and field not in self._given
        ][:QUOTED_MAX]

    def _field_of_sentence(self, text: str, seconds: Collection[int]) -> str:
        """Return the field for the term in a sentence; empty if it has none, or the rows have it too."""
        if _NOT_PER_CALL.search(text) and not re.search(r"(?:per|each|every) call", text, re.IGNORECASE):
            return ""
        if _AMOUNT.search(text) and not find_stated_rounding(text):
            field = "surcharge" if _ADJUSTMENT.search(text) else "minimum_charge" if _MINIMUM.search(text) else "fee"
            return "" if self._reader.column_name(field) else field
        if _PERCENTAGE.search(text) and (_ADJUSTMENT.search(text) or not _OTHER_PERCENTAGE.search(text)):
            return "surcharge"
        if _WITH_TAX.search(text):
            return "surcharge"
        stated = find_stated_seconds(text)
        if stated and _FREE.search(text):
            return "" if stated.issubset(seconds) else "grace"
        stated |= {part for increment in find_stated_increments(text) for part in increment[:2]}
        # The increment of rows that have none is a guess of its own.
        return "" if self._reader.uses_default_increment or stated.issubset(seconds) else "minimum"

    def column_guesses(self, rows: Sequence[Sequence[str]], used: Collection[int]) -> Iterator[tuple[int, Guess]]:
        """Yield the columns of figures that may be terms, each with a doubt. used: those that are accounted for."""
        names = self._reader.sheet.names
        known = guess_columns(names, DECK_COLUMNS)
        rates = {*known.get("rate", ()), *known.get("next_rate", ())} - set(known.get("fee", ()))
        for column, name in enumerate(names):
            cells = [row[column] for row in rows if re.search("[1-9]", row[column])]
            is_numeric = cells and sum(map(bool, map(_FIGURE.fullmatch, cells))) >= FITTING_SHARE * len(cells)
            # Further columns of rates are guesses of their own, but one figure for all destinations is no rate.
            is_rate = column in rates and (len(set(cells)) > 1 or len(rows) == 1 or "rate" in self._given)
            field = _field_of_column(name, cells) if is_numeric and column not in used and not is_rate else ""
            if not field or field in self._given:
                continue
            reading = f"{self._file}: the values in {name}, such as {cells[0]}, are not applied"
            if field == "surcharge" or self._reader.column_name(field):
                yield column, self._doubt(DECK_COLUMN, reading, field)
            else:
                what = "a connection fee" if field == "fee" else "a grace period"
                other = Alternative(f"they are {what}", {"price_columns": {field: name}})
                yield column, Guess(DECK_COLUMN, reading, (other,), confirm=self._confirmation(field))

    def _confirmation(self, field: str) -> Mapping[str, dict[str, str]]:
        # Naming one of these two columns ends the search for the other.
        fields = ("minimum", "increment") if field == "minimum" else (field,)
        return {"price_columns": {name: self._reader.column_name(name) or NO_COLUMN for name in fields}}

    def _doubt(self, subject: str, reading: str, field: str) -> Guess:
        confirm = self._confirmation(field)
        advice = (
            f"if this affects your calls, add it to the rows of the deck, or confirm with {format_options(confirm)}"
        )
        return Guess(subject, f"{reading}: {advice}", confirm=confirm)


def _field_of_column(name: str, cells: Sequence[str]) -> str:
    """Return the field that an unused column of figures is closest to; empty if it is no term of a price."""
    words = split_column_name(name)
    if NOT_CHARGED.search(words) or _OTHER_PERCENTAGE.search(words):
        return ""
    if (_ADJUSTMENT.search(words) and not _MONEY_NAME.search(words)) or "%" in name + cells[0]:
        return "surcharge"
    if _MONEY_NAME.search(words) or any(map(_AMOUNT.search, cells)):
        return "fee"
    return "grace" if _TIME_NAME.search(words) else ""
