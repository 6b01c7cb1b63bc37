"""Guesses the columns of rate decks without a header."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

_COUNT: Final = re.compile(r"[0-9]+")
_PREFIX: Final = re.compile(r"\+?[0-9][0-9 ,;+-]*")
_DECIMAL: Final = re.compile(r"[^0-9A-Za-z]{0,3}[0-9]*[.,][0-9]+")
_LETTER: Final = re.compile(r"[^\W\d_]")


def guess_price_columns(rows: Sequence[Sequence[str]]) -> tuple[str, ...]:
    """Return the column names of a price list without a header; an empty tuple if the cells do not show them.

    The price per minute must come after prefix and destination. In the columns after the price, numbers with decimals
    are prices per call, and whole numbers are billing increments in seconds.
    """
    width = len(rows[0]) if rows else 0
    if width < 2 or any(len(row) != width for row in rows):
        return ()
    columns = list(zip(*rows, strict=True))
    prefix = next((at for at, cells in enumerate(columns) if all(map(_PREFIX.fullmatch, cells))), None)
    rate = next((at for at, cells in enumerate(columns) if at != prefix and all(map(_DECIMAL.fullmatch, cells))), None)
    if prefix is None or rate is None or rate < prefix:
        return ()
    names = [""] * width
    names[prefix], names[rate] = "prefix", "rate"
    if (words := next((at for at in range(rate) if any(map(_LETTER.search, columns[at]))), None)) is not None:
        names[words] = "destination"
    steps = [at for at in range(rate + 1, width) if all(map(_COUNT.fullmatch, columns[at]))]
    for at, name in zip(steps, ("minimum", "increment") if len(steps) > 1 else ("increment",), strict=False):
        names[at] = name
    fee = next((at for at in range(rate + 1, width) if all(map(_DECIMAL.fullmatch, columns[at]))), None)
    if fee is not None:
        names[fee] = "fee"
    return tuple(names)
