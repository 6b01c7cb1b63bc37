"""Cleans the cells of codes before they are split into prefixes, and refuses those that ``code_grammar`` cannot read.

``336 07`` is one code, and ``4420 4421`` is a list of two. The digits decide, then the destination's name, and then the
other cells of the column. If none does, the deck is refused.
"""

import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

from ledger.errors import InputError
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.amounts import thousands_pattern
from ledgerd.base.tables.sql import render_sql
from ledgerd.base.tables.table_file import TableFile
from ledgerd.rating.decks.calling_codes import calling_code_of
from ledgerd.rating.decks.codes.code_grammar import MARK, is_abbreviated, is_whole, spell_out, spell_out_dashes
from ledgerd.rating.decks.destination_names import country_codes_of
from ledgerd.rating.decks.prefix_ranges import RANGE_DIGITS_MAX
from ledgerd.rating.decks.row_places import describe_lines, find_lines

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

CodeKind = Literal["called", "area", "caller"]
"""What a column lists: international codes of called numbers, area codes without their country, or callers' codes."""
_Meaning = Literal["code", "list"]

_SEPARATOR: Final = re.compile(r"\s*[,;/|]\s*")
_RANGE_SIGN: Final = re.compile(r"\s*-\s*")
_CONJUNCTION: Final = re.compile(r"[&/,+]|\b(?:and|und|et|y)\b", re.IGNORECASE)
_INTERNATIONAL: Final = re.compile(r"\(?(?:\+|00)")
LISTED_ROWS_MAX: Final = 20
_KEY: Final = r"[*#\x{ff0a}\x{ff03}]"
_SERVICE_CODE: Final = rf"{_KEY}[^,;/|]*[0-9][^,;/|]*|[0-9] *#"
_QUALIFIED_CODE: Final = r"^ *[+(]?[0-9]+[ ,;(].*\pL[.:]? +\+?[0-9]"
"""Finds a prefix with a remark about others, as in ``5255 except 52551``. Leaving out either would change its rate."""
_NOT_PLAIN: Final = r"[0-9].*[^0-9]|[^0-9+].*[0-9]"
"""Finds the cells that have more than the digits of one code."""


def spell_out_codes(db: DuckDBPyConnection, column: str, *, kind: CodeKind) -> None:
    """Rewrite the cells in a column of ``price_list_text`` as plain lists of codes and ranges."""
    query = f"SELECT DISTINCT {column} FROM price_list_text WHERE regexp_matches({column}, '{_NOT_PLAIN}', 's')"
    cells = {cell: spell_out(cell) for (cell,) in db.execute(query).fetchall()}
    if kind == "caller":
        cells = {cell: spell_out_dashes(plain) for cell, plain in cells.items()}
    _replace_cells(db, column, {cell: plain for cell, plain in cells.items() if plain != cell})


def _replace_cells(db: DuckDBPyConnection, column: str, replacements: dict[str, str]) -> None:
    if replacements:
        # DuckDB reads one text much faster than a list.
        db.execute(
            f"""UPDATE price_list_text SET {column} = pair[2]
                FROM (SELECT unnest(from_json(?, '[["VARCHAR"]]')) AS pair) WHERE {column} = pair[1]""",
            [json.dumps(list(replacements.items()))],
        )


def note_marked_codes(db: DuckDBPyConnection, sheet: TableFile, column: str) -> None:
    """Add the cells such as ``30(M)`` to the table ``marked_code``, before they lose their marks."""
    db.execute(
        render_sql(t"""CREATE TEMP TABLE IF NOT EXISTS marked_code (path VARCHAR, line BIGINT, cell VARCHAR);
        INSERT INTO marked_code SELECT {sheet.path}, rowid + {sheet.head_lines + 1}, trim({column:sql})
        FROM price_list_text WHERE regexp_matches({column:sql}, '[0-9]{MARK:sql}')""")
    )


def refuse_partial_codes(
    db: DuckDBPyConnection, sheet: TableFile, column: str, *, kind: CodeKind, destination: str, is_priced: str
) -> None:
    """Raise InputError for the first cell of which only a part would be read.

    destination: the SQL of the name of a row's destination. is_priced: the SQL condition for a row that is no note.
    """
    rows = db.execute(f"""SELECT {column}, coalesce({destination}, ''), min(rowid) FROM price_list_text
        WHERE regexp_matches({column}, '{_NOT_PLAIN}', 's') AND {is_priced} GROUP BY ALL ORDER BY 3""").fetchall()
    for cell, name, row in rows:
        is_list = kind == "called" and _SEPARATOR.search(cell) and not re.fullmatch(thousands_pattern(","), cell)
        if not is_whole(cell):
            what = "invalid prefix"
            expected = "e.g. 4420, 4420;4421 or 4420-4429"
        elif is_list and not _CONJUNCTION.search(name) and is_abbreviated(cell, country_codes_of(name)):
            what = "ambiguous prefix"
            expected = "each prefix in full, with its country code"
        else:
            continue
        where = describe_lines(db, sheet, row + sheet.head_lines + 1, column=sheet.names[int(column[1:])])
        raise InputError(what, where=where, expected=expected, actual=cell)


def resolve_spaces(db: DuckDBPyConnection, column: str, *, kind: CodeKind, destination: str, where: str) -> None:
    """Remove the spaces within codes from a column of the table ``price_list_text``. Raises InputError.

    destination: the SQL of the name of a row's destination.
    """
    rows = db.execute(rf"""SELECT {column}, coalesce(min({destination}), '') FROM price_list_text
        WHERE regexp_matches({column}, '[0-9)]\s+[0-9(]') AND regexp_full_match({column}, '[0-9+(),;/|\s-]+')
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
    replacements = {}
    for cell, own in items.items():
        spaced = {item: meanings[item] or usual for item in own if item in meanings}
        if unclear := next((item for item, meaning in spaced.items() if meaning is None), ""):
            expected = f"{''.join(unclear.split())} for one prefix, or {';'.join(unclear.split())} for a list"
            hint = "Remove the spaces within prefixes, and separate prefixes with semicolons"
            raise InputError("ambiguous prefix", where=where, expected=expected, actual=cell, hint=hint)
        codes = ["".join(item.split()) if spaced.get(item) == "code" else ";".join(item.split()) for item in own]
        if kind == "called" and spaced.get(own[0]) == "code":
            _refuse_abbreviations(cell, codes[0], [item for item in own if item and item not in spaced], where)
        replacements[cell] = ";".join(codes)
    _replace_cells(db, column, replacements)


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


def remove_service_codes(db: DuckDBPyConnection, sheet: TableFile, *, column: str, rate: str) -> list[str]:
    """Remove codes such as ``*2010`` from a column of ``price_list_text``, and return a note that lists their rows.

    Without its star, that code would price the calls to Egyptian mobiles.
    rate: the SQL of the rate's cell. A row without a rate is a note, and is not listed.
    """
    may_be_affected = f"regexp_matches({column}, '{_KEY}|\\pL') AND regexp_matches({column}, '[0-9]')"
    if db.execute(f"SELECT count(*) FROM price_list_text WHERE {may_be_affected}").fetchone() == (0,):
        return []
    # A tech prefix, as in 9901#44, begins most codes of its deck. ``CodeForms`` removes it.
    (tech_prefix, is_usual), *_ = db.execute(f"""SELECT regexp_extract({column}, '^ *([0-9]+[*#])[0-9]', 1) AS start,
        2 * count(*) > (SELECT count({column}) FROM price_list_text) FROM price_list_text
        GROUP BY start ORDER BY count(*) DESC LIMIT 1""").fetchall()
    code = render_sql(t"replace({column:sql}, {tech_prefix}, '')") if tech_prefix and is_usual else column

    def is_service(text: str) -> str:
        return f"regexp_matches({text}, '{_SERVICE_CODE}|\\pL')"

    is_affected = f"{may_be_affected} AND regexp_matches({rate}, '[0-9]') AND {is_service(code)}"
    is_affected += f" AND NOT regexp_matches({column}, '{_QUALIFIED_CODE}')"
    rows = db.execute(f"""SELECT rowid, trim({column}) FROM price_list_text
        WHERE {is_affected} ORDER BY rowid""").fetchall()
    if not rows:
        return []
    kept = f"list_filter(regexp_split_to_array({column}, '[,;/|]'), lambda item: NOT {is_service('item')})"
    # An empty cell would stand for the whole country, if that has a column of its own.
    db.execute(f"UPDATE price_list_text SET {column} = array_to_string({kept}, ';') || ';' WHERE {is_affected}")
    what = f"left out the codes in {format_count(len(rows), 'row')} that are not prefixes of telephone numbers"
    return [f"{Path(sheet.name).name}: {what}: {list_rows(db, sheet, rows)}"]


def list_rows(db: DuckDBPyConnection, sheet: TableFile, rows: Sequence[tuple[int, str]]) -> str:
    """Return the first of some cells with their lines. rows: each with its ``rowid`` in ``price_list_text``."""
    listed = [
        f"{cell[:40]} ({_describe_line(db, sheet, row + sheet.head_lines + 1)})" for row, cell in rows[:LISTED_ROWS_MAX]
    ]
    return ", ".join(listed) + (f", and {len(rows) - len(listed):,} more" if len(rows) > len(listed) else "")


def _describe_line(db: DuckDBPyConnection, sheet: TableFile, line: int) -> str:
    ((part, (number,)),) = find_lines(db, sheet, [line]).items()
    return f"line {number} of sheet {part.title}" if part.title else f"line {number}"
