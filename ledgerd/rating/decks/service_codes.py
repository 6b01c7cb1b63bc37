"""Recognises the codes of a deck that are not prefixes of telephone numbers, such as ``*2010`` for voicemail.

Without its star, that code would price the calls to Egyptian mobiles. Only separators and wildcards may be removed.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.sql import quote_sql
from ledgerd.rating.decks.row_places import find_lines

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.base.tables.table_file import TableFile

LISTED_ROWS_MAX: Final = 20
_KEY: Final = r"[*#\x{ff0a}\x{ff03}]"
_SERVICE_CODE: Final = rf"{_KEY}[^,;/|]*[0-9][^,;/|]*|[0-9] *#"
"""A star after the last digit is a wildcard, as in ``44*``."""
_HARMLESS_WORDS: Final = r"(?i)\([^0-9()]*\)|\s(?:to|and|or|und|et|y)\s|([0-9]) ?x+\b"
"""Matches a remark in brackets, a word between two codes, and the wildcards in ``4420xxxx``."""


def remove_service_codes(db: DuckDBPyConnection, sheet: TableFile, *, column: str, rate: str) -> list[str]:
    """Remove such codes from a column of ``price_list_text``, and return a note that lists their rows.

    rate: the SQL of the rate's cell. A row without a rate is a note, and is not listed.
    """
    may_be_affected = f"regexp_matches({column}, '{_KEY}|\\pL') AND regexp_matches({column}, '[0-9]')"
    if db.execute(f"SELECT count(*) FROM price_list_text WHERE {may_be_affected}").fetchone() == (0,):
        return []
    # A tech prefix, as in 9901#44, begins most codes of its deck. ``CodeForms`` removes it.
    (tech_prefix, is_usual), *_ = db.execute(f"""SELECT regexp_extract({column}, '^ *([0-9]+[*#])[0-9]', 1) AS start,
        2 * count(*) > (SELECT count({column}) FROM price_list_text) FROM price_list_text
        GROUP BY start ORDER BY count(*) DESC LIMIT 1""").fetchall()
    code = f"replace({column}, {quote_sql(tech_prefix)}, '')" if tech_prefix and is_usual else column

    def is_service(text: str) -> str:
        has_word = f"regexp_matches(regexp_replace({text}, '{_HARMLESS_WORDS}', '\\1', 'g'), '\\pL')"
        return f"(regexp_matches({text}, '{_SERVICE_CODE}') OR {has_word})"

    is_affected = f"{may_be_affected} AND regexp_matches({rate}, '[0-9]') AND {is_service(code)}"
    rows = db.execute(f"""SELECT rowid + {sheet.head_lines + 1}, trim({column}) FROM price_list_text
        WHERE {is_affected} ORDER BY rowid""").fetchall()
    if not rows:
        return []
    kept = f"list_filter(regexp_split_to_array({column}, '[,;/|]'), lambda item: NOT {is_service('item')})"
    # An empty cell would stand for the whole country, if that has a column of its own.
    db.execute(f"UPDATE price_list_text SET {column} = array_to_string({kept}, ';') || ';' WHERE {is_affected}")
    listed = [f"{cell[:40]} ({_describe_line(db, sheet, line)})" for line, cell in rows[:LISTED_ROWS_MAX]]
    more = f", and {len(rows) - len(listed):,} more" if len(rows) > len(listed) else ""
    what = f"left out the codes in {format_count(len(rows), 'row')} that are not prefixes of telephone numbers"
    return [f"{Path(sheet.name).name}: {what}: {', '.join(listed)}{more}"]


def _describe_line(db: DuckDBPyConnection, sheet: TableFile, line: int) -> str:
    ((part, (number,)),) = find_lines(db, sheet, [line]).items()
    return f"line {number} of sheet {part.title}" if part.title else f"line {number}"
