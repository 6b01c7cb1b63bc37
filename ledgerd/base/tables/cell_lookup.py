"""Lets SQL use a parser that is written in Python: each distinct cell is parsed once, and rows look up the result."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from ledgerd.base.tables.sql import render_sql

DISTINCT_CELLS_MAX: Final = 200_000
"""The most cells of a column that are parsed in Python. Rarer ones count as unreadable."""
NO_VALUE: Final = r"[-?]*|null|nil|none|nan|#?n/?a|\\N"
"""Regular expression for what programs write instead of a missing value. Letter case is ignored."""

DistinctValues = Callable[[str], Iterable[str]]
"""Returns the distinct values that an SQL expression has in a table."""


def lookup_sql(key: str, values: Mapping[str, int | None]) -> str:
    """Return SQL for the value that belongs to the text ``key``, null for any other text."""
    known = {text: value for text, value in values.items() if value is not None and "\0" not in text}
    if not known:
        return "CAST(NULL AS BIGINT)"
    # The cast to an enumeration is a hash lookup, and unlike a join it keeps the order of the rows.
    position = render_sql(t"enum_code(try_cast({key:sql} AS ENUM({known})))::BIGINT + 1")
    return f"('{list(known.values())}'::BIGINT[])[{position}]"
