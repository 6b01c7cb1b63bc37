"""Reads what stands around the number in a price, as in ``$0.02``, ``1.2 cents`` or ``0.0002/sec``. No I/O.

A column of prices or amounts has one currency and one unit. A cell that states another is not read.

Source: docs/settle/rate-decks.md, "Columns".
"""

import re
from collections import Counter
from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from ledgerd.base.tables.amount_grammar import UNIT_LETTERS, amount_pattern
from ledgerd.base.tables.amounts import CACHED_CELLS, find_currency
from ledgerd.rating.decks.increments import RateUnit, find_stated_unit

_PER: Final = re.compile(r"/|\b(?:per|pro|par|por)\b", re.IGNORECASE)
_MINUTE: Final = re.compile(r"m|mn|min\w*|мин\w*|dk|perc", re.IGNORECASE)
_CENTS: Final = re.compile(r"\b(?:c|cts?|cents?|p|pence)\b|¢", re.IGNORECASE)
_CURRENCY_WORDS: Final = {"euro": "EUR", "euros": "EUR", "pounds": "GBP", "dollar": "$", "dollars": "$"}
_NEUTRAL_WORDS: Final = frozenset(
    {"cr", "dr", "net", "due", "fr", "sfr", "kr", "zł", "kč", "lei", "ft", "rs", "rp", "rm"}
)
"""Signs and local names of currencies, which an invoice may write only beside its total."""
_WITHOUT_DOLLAR_SIGN: Final = frozenset({"EUR", "GBP", "CHF"})
"""A bare ``$`` may stand for any dollar or peso, but not for these."""


class PriceMarks(NamedTuple):
    """What a cell says about its number."""

    currency: str = ""
    """An ISO code, or ``$``."""
    is_in_cents: bool = False
    per: str = ""
    """What the price is for, such as ``min`` or ``call``."""
    word: str = ""
    """Any other word. It may be a currency, such as ``kr``, or a condition, such as ``peak``."""

    @property
    def seconds(self) -> int | None:
        """The time for which the price pays, as in ``RateUnit``; None unless ``per`` is one."""
        if _MINUTE.fullmatch(self.per):
            return 60
        seconds = find_stated_unit(f"per {self.per}").seconds
        return None if seconds == 60 else seconds

    def fits_currency(self, currency: str) -> bool:
        """Return whether the price may be in a currency. Any price fits an unknown one, which is empty."""
        if "$" in {self.currency, currency}:
            return _WITHOUT_DOLLAR_SIGN.isdisjoint({self.currency, currency})
        return not (self.currency and currency) or self.currency == currency

    def fits_unit(self, unit: RateUnit, *, is_per_call: bool) -> bool:
        """Return whether the price may be in a unit. is_per_call: it is a fee, and not a rate."""
        fits_time = self.seconds is None if is_per_call else not self.per or self.seconds == unit.seconds
        # Among pence, £1.20 is no 1.2 pence.
        states_size = self.is_in_cents or bool(self.currency)
        return fits_time and (self.is_in_cents == unit.is_in_cents or not states_size)


@lru_cache(CACHED_CELLS)
def read_marks(cell: str) -> PriceMarks:
    """Return the marks of a price; none if the cell has no amount."""
    parts = re.fullmatch(amount_pattern(UNIT_LETTERS), cell.strip())
    if parts is None:
        return PriceMarks()
    after, *per = _PER.split(parts[3], maxsplit=1)
    text = f"{parts[1]} {after}"
    word = " ".join(re.findall(r"[^\W\d_]+", _CENTS.sub("", text))).lower()
    currency = find_currency(text, dollar="$") or _CURRENCY_WORDS.get(word, "")
    is_in_cents = _CENTS.search(text) is not None
    has_one_currency = PriceMarks(find_currency(parts[1], dollar="$")).fits_currency(find_currency(after, dollar="$"))
    if not has_one_currency:
        return PriceMarks(word=cell)
    # In "0.02 min", the slash is left out.
    if not per and word in {"min", "sec", "s"}:
        return PriceMarks(currency, is_in_cents, per=word)
    is_part_of_currency = bool(currency) and (word in _CURRENCY_WORDS or len(word) < 3 or word.upper() == currency)
    return PriceMarks(currency, is_in_cents, re.sub(r"\W", "", "".join(per)), "" if is_part_of_currency else word)


def _marks_of_prices(cells: Sequence[str]) -> list[PriceMarks]:
    """Return the marks of the cells that have a price above zero, which alone needs a unit."""
    pattern = re.compile(amount_pattern(UNIT_LETTERS))
    return [read_marks(cell) for cell in cells if re.search("[1-9]", cell) and pattern.fullmatch(cell.strip())]


def detect_rate_unit(name: str, cells: Sequence[str]) -> RateUnit:
    """Return the unit of a column's rates, as its name shows it, or else all of its cells."""
    unit = find_stated_unit(name)
    marks = _marks_of_prices(cells)
    if marks and all(mark.is_in_cents for mark in marks):
        unit = unit._replace(is_in_cents=True)
    times = {mark.seconds for mark in marks}
    seconds = times.pop() if len(times) == 1 else None
    is_time_named = unit.seconds != 60 or "min" in name.lower()
    return unit if seconds is None or is_time_named else unit._replace(seconds=seconds)


def find_usual_words(cells: Sequence[str]) -> Collection[str]:
    """Return the words that most prices of a column have, and that therefore tell none of them apart."""
    words = [mark.word for mark in _marks_of_prices(cells)]
    return {"", *(word for word in set(words) if 2 * words.count(word) > len(words))}


class ColumnMarks(NamedTuple):
    """What the name and most cells of a column of amounts say about its numbers."""

    unit: RateUnit
    currency: str
    """Empty if they name none."""
    words: Collection[str]

    @classmethod
    def of(cls, name: str, cells: Sequence[str]) -> ColumnMarks:
        """Return the marks of a column."""
        currencies = Counter(marks.currency for marks in _marks_of_prices(cells) if marks.currency)
        currency = find_currency(name, dollar="$") or max(currencies, key=currencies.__getitem__, default="")
        return cls(detect_rate_unit(name, cells), currency, {*find_usual_words(cells), *_NEUTRAL_WORDS})

    def has_other_unit(self, cell: str) -> bool:
        """Return whether a cell's number is not in the column's unit, as with ``12 cents`` or ``1.2 mio``."""
        marks = read_marks(cell)
        is_in_other_cents = marks.is_in_cents and not self.unit.is_in_cents
        is_for_other_time = marks.seconds not in {None, self.unit.seconds}
        has_other_word = marks.word not in self.words
        return bool(re.search("[1-9]", cell)) and (is_in_other_cents or is_for_other_time or has_other_word)

    def contradicts(self, cell: str) -> bool:
        """Return whether a cell has another unit or currency."""
        return self.has_other_unit(cell) or not read_marks(cell).fits_currency(self.currency)
