"""Recognises separators in numbers: ``4,477`` is one prefix with a thousands separator, or a list of two prefixes.

The other cells of the column decide. If they do not, the user is asked.
"""

from collections import Counter
from typing import TYPE_CHECKING

from ledger.errors import InputError
from ledgerd.base.tables.amounts import LONG_DIGITS, thousands_pattern
from ledgerd.rating.decks.calling_codes import calling_code_of

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection


def single_prefix_pattern(db: DuckDBPyConnection, column: str, where: str, *, is_international: bool) -> str:
    """Return the regular expression for cells that are a single prefix although they have commas; empty if none is.

    column: a column of the table ``price_list_text``. is_international: prefixes include the country code. Raises
    InputError if a cell may also be a list of prefixes.
    """
    pattern = thousands_pattern(",")
    text = f"trim({column})"
    cells = db.execute(f"""SELECT DISTINCT {text} FROM price_list_text
        WHERE contains({text}, ',') AND regexp_full_match({text}, '{pattern}')""")
    if not (grouped := [cell for (cell,) in cells.fetchall()]):
        return ""
    (has_lists,) = db.execute(f"""SELECT count(*) > 0 FROM price_list_text
        WHERE regexp_full_match({text}, '[0-9]{{{LONG_DIGITS},}}')
        OR contains({text}, ',') AND NOT regexp_full_match({text}, '{pattern}')""").fetchone() or (False,)
    are_single = _are_single_prefixes(grouped, where, has_lists=has_lists, is_international=is_international)
    return pattern if are_single else ""


def _are_single_prefixes(cells: list[str], where: str, *, has_lists: bool, is_international: bool) -> bool:
    """Return whether each cell is a single prefix, and not a list. Raises InputError if that cannot be decided.

    cells: cells such as ``4,477``. has_lists: other cells of the column are certainly lists.
    """
    parts = {cell: cell.split(",") for cell in cells}
    # In a list, no prefix occurs twice, begins with a 0, or has no country's code.
    often = Counter(part for each in parts.values() for part in set(each))
    no_prefixes = {part for part in often if often[part] > 1 or (is_international and not calling_code_of(part))}
    no_lists = [cell for cell, each in parts.items() if each[1][0] == "0" or not no_prefixes.isdisjoint(each)]
    if bool(no_lists) != has_lists:
        return not has_lists
    if len(no_lists) == len(cells):
        return True
    example = next(cell for cell in cells if cell not in no_lists)
    raise InputError(
        "ambiguous prefix",
        where=where,
        expected=f"{example.replace(',', '')} for one prefix, or {example.replace(',', ';')} for a list",
        actual=example,
        hint="Format the column as text without thousands separators, and separate prefixes with semicolons",
    )
