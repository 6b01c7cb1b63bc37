"""Reads the number in a price cell of a rate deck, in SQL: ``0,05``, ``EUR 0.05``, ``1 200.50`` or ``2E-2``."""

from __future__ import annotations

from typing import Final

from ledgerd.rating.money import RATE_PLACES

_BLANK: Final = r"[ \x{27}\x{2019}\x{a0}\x{202f}]"
_NUMBER: Final = rf"(?:[0-9]{{1,3}}(?:{_BLANK}[0-9]{{3}})+(?:[.,][0-9]+)?|[0-9.,]*[0-9])(?:[eE][-+]?[0-9]+)?"
_PRICE: Final = rf"^(?:[A-Za-z]\.\s|[^0-9.,#])*({_NUMBER})[^0-9%-]*$"
"""Matches exactly one number, with a currency or unit around it. A spreadsheet error such as #DIV/0! does not match."""
_AMBIGUOUS: Final = (
    rf"(?:^|[^A-Za-z])[OoIl]+{_BLANK}?[0-9]|[0-9][.,]?(?:[Oo]|[Il]+[pc]?\b)|[A-Za-z][.,][0-9]"
    r"|[0-9][ABDF-OQ-Zabdf-oq-z](?:$|\PL)"
)
"""Finds a letter that may have been typed for a digit, and a point that may end an abbreviation, as in Rs.5. The only
single letters that may directly follow the number are p for pence, c for cents and the e of an exponent."""
_NEGATIVE: Final = r"^[^0-9]*[-\x{2212}]|^\s*\([^)]*[0-9][^)]*\)"


def price_sql(cell: str) -> str:
    """Return the SQL of the number in a cell, with either decimal separator; null unless it has exactly one."""
    decimal = f"DECIMAL(18, {RATE_PLACES})"
    text = f"regexp_replace(regexp_extract({cell}, '{_PRICE}', 1), '{_BLANK}', '', 'g')"
    plain = f"""CASE WHEN regexp_matches({cell}, '{_AMBIGUOUS}') THEN NULL
        WHEN regexp_matches({text}, '[.].*,') THEN replace(replace({text}, '.', ''), ',', '.')
        WHEN contains({text}, '.') THEN replace({text}, ',', '') ELSE replace({text}, ',', '.') END"""
    sign = f"CASE WHEN regexp_matches({cell}, '{_NEGATIVE}') THEN '-' ELSE '' END"
    # Try the text as it is first: most cells are numbers already.
    return f"coalesce(try_cast({cell} AS {decimal}), try_cast({sign} || {plain} AS {decimal}))"
