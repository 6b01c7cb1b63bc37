"""Finds the billed rows of an export whose status or record type sets them apart, in words that are not known.

Source: docs/connect/import.md, "Calls in doubt".
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from ledgerd.base.tables.cell_lookup import quote_sql
from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.file_checks.calls.call_labels import is_success
from ledgerd.file_checks.calls.direction_columns import is_class

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_file import CallFile

VALUES_MAX: Final = 16
"""A column with more values describes calls rather than classifying them."""
_NAME: Final = re.compile(r"(?:call)?(?:status|state|result|outcome|disposition)|(?:record|rec|event|cdr)type")
_ENDING: Final = re.compile(r"[0-9]{2}|normal|bye|clear|hang|hung|complet|ended|release|disconnect", re.IGNORECASE)
"""A code or a word for how an answered call ended."""


def unknown_outcome_sql(db: DuckDBPyConnection, file: CallFile) -> str:
    """Return the condition for such rows of ``ours`` joined with ``ours_text``."""
    if file.switch is not None or file.is_from_platform:
        return "FALSE"
    conditions = []
    for place, column in enumerate(file.sample.columns, 1):
        if not _NAME.fullmatch(normalize_column_name(column.name)) or column is file.columns.get("direction"):
            continue
        cell = f"coalesce(trim(cells[{place}]), '')"
        query = f"""SELECT DISTINCT {cell} FROM ours JOIN ours_text ON ours_text.rowid = row
            WHERE talk_ms > 0 LIMIT {VALUES_MAX + 1}"""
        values = [value for (value,) in db.execute(query).fetchall()]
        unknown = [value for value in values if not (is_success(value) or is_class(value) or _ENDING.search(value))]
        # The only value of all answered calls means that they were answered.
        if unknown and 1 < len(values) <= VALUES_MAX:
            conditions.append(f"{cell} IN ({', '.join(map(quote_sql, unknown))})")
    return " OR ".join(conditions) or "FALSE"
