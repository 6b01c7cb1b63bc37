"""Decides what a space between digits means: ``336 07`` is one code, and ``4420 4421`` is a list of two.

The digits decide, then the destination's name, and then the other cells of the column. If none does, the deck is
refused.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Literal

from ledger.errors import InputError
from ledgerd.rating.decks.calling_codes import calling_code_of
from ledgerd.rating.decks.destination_names import country_codes_of
from ledgerd.rating.decks.prefix_ranges import RANGE_DIGITS_MAX

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

CodeKind = Literal["called", "area", "caller"]
"""What a column lists: international codes of called numbers, area codes without their country, or callers' codes."""
_Meaning = Literal["code", "list"]

_SEPARATOR: Final = re.compile(r"\s*[,;/|]\s*")
_RANGE_SIGN: Final = re.compile(r"\s*-\s*|\s+to\s+")
_CONJUNCTION: Final = re.compile(r"[&/,+]|\b(?:and|und|et|y)\b", re.IGNORECASE)
_INTERNATIONAL: Final = re.compile(r"\(?(?:\+|00)")


def resolve_spaces(db: DuckDBPyConnection, column: str, *, kind: CodeKind, destination: str, where: str) -> None:
    """Remove the spaces within codes from a column of the table ``price_list_text``. Raises InputError.

    destination: the SQL of the name of a row's destination.
    """
    rows = db.execute(rf"""SELECT {column}, coalesce(min({destination}), '') FROM price_list_text
        WHERE regexp_matches({column}, '[0-9)]\s+[0-9(]') AND regexp_full_match({column}, '([0-9+(),;/|\s-]|to)+')
        GROUP BY 1 ORDER BY min(rowid)""").fetchall()
    if not rows:
        return
    items = {cell: _SEPARATOR.split(_RANGE_SIGN.sub("-", cell.strip())) for cell, _ in rows}
    meanings = {
        item: _find_meaning(item.split(), kind, name, is_listed=len(items[cell]) > 1)
        for cell, name in rows
        for item in items[cell]
        if len(item.split()) > 1
    }
    certain = {meaning for meaning in meanings.values() if meaning}
    usual = certain.pop() if len(certain) == 1 else None
    replacements = []
    for cell, own in items.items():
        spaced = {item: meanings[item] or usual for item in own if item in meanings}
        if unclear := next((item for item, meaning in spaced.items() if meaning is None), ""):
            expected = f"{''.join(unclear.split())} for one prefix, or {';'.join(unclear.split())} for a list"
            hint = "Remove the spaces within prefixes, and separate prefixes with semicolons"
            raise InputError("ambiguous prefix", where=where, expected=expected, actual=cell, hint=hint)
        codes = ["".join(item.split()) if spaced.get(item) == "code" else ";".join(item.split()) for item in own]
        if kind == "called" and spaced.get(own[0]) == "code":
            _refuse_abbreviations(cell, codes[0], [item for item in own if item and item not in spaced], where)
        replacements.append(f"{cell}={';'.join(codes)}")
    # DuckDB reads one text much faster than a list.
    db.execute(
        f"""UPDATE price_list_text SET {column} = pair[2]
            FROM (SELECT string_split(unnest(string_split(?, '#')), '=') AS pair) WHERE {column} = pair[1]""",
        ["#".join(replacements)],
    )


def are_countries(groups: Sequence[str]) -> bool:
    """Return whether callers' codes are a list of country codes. ``1 242`` is not, because 242 is also an area code."""
    return all(calling_code_of(group) == group for group in groups) and {"1", "7"}.isdisjoint(groups[:1])


def _find_meaning(groups: Sequence[str], kind: CodeKind, destination: str, *, is_listed: bool) -> _Meaning | None:
    """Return what groups of digits are; None if they may be either. is_listed: their cell has other separators."""
    first, *later = digits = [_digits(group) for group in groups]
    if sum(map(len, digits)) > RANGE_DIGITS_MAX * (1 + any("-" in group for group in groups)):
        return "list"
    if kind == "area":
        if len(set(map(len, digits))) == 1 and not is_listed:
            return "list"
        return "code" if any(group.startswith("0") for group in later) and not first.startswith("0") else None
    if _INTERNATIONAL.match(groups[0]):
        return "list" if all(map(_INTERNATIONAL.match, groups)) else "code"
    if first.startswith("0"):
        return "list" if all(group.startswith("0") for group in later) else "code"
    countries = [calling_code_of(group) for group in digits]
    if not all(countries):
        return "code"
    if len(set(countries)) == 1 and countries[0] not in digits:
        return "list"
    if kind == "caller":
        return "list" if are_countries(digits) else None
    names_only_first = set(country_codes_of(destination)) == {countries[0]} and not _CONJUNCTION.search(destination)
    return "code" if is_listed or (names_only_first and len(set(countries)) > 1) else None


def _refuse_abbreviations(cell: str, first: str, unspaced: Sequence[str], where: str) -> None:
    """Raise InputError for a list such as ``61 38, 39``, whose later codes may omit the digits before the space."""
    country = calling_code_of(_digits(first))
    if any(calling_code_of(_digits(code)) != country for code in unspaced):
        hint = "Write each prefix in full, with its country code"
        raise InputError("ambiguous prefix", where=where, expected="e.g. 6138;6139", actual=cell, hint=hint)


def _digits(code: str) -> str:
    """Return the digits of a code, or of the first code of a range, without an international prefix."""
    return re.sub(r"^00(?=[1-9])", "", re.sub(r"\D", "", code.partition("-")[0]))
