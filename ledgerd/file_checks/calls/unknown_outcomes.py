"""Finds the billed rows of a call file whose status, cause or record type sets them apart from the answered calls.

They are not left out, because a cause such as ``USER_BUSY`` can also end a call that an announcement has answered.
Imports and file checks both ask about them.

Source: docs/connect/import.md, "Calls in doubt".
"""

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.sql import render_sql
from ledgerd.file_checks.calls.call_labels import (
    confirms_answers,
    has_causes,
    is_failure,
    is_success,
    names_failed_attempt,
)
from ledgerd.file_checks.calls.direction_columns import is_class

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.calls.column_contents import Column

ANSWER_STATUS: Final = "answer status"
VALUES_MAX: Final = 16
"""A column with more values describes calls rather than classifying them."""
CAUSES_MAX: Final = 1_000
"""Number of values among which known causes are sought."""
_NAME: Final = re.compile(r"(?:call)?(?:status|state|result|outcome|disposition)|(?:record|rec|event|cdr)type")
_ENDING: Final = re.compile(r"[0-9]{2}|normal|bye|clear|hang|hung|complet|ended|release|disconnect", re.IGNORECASE)
"""A code or a word for how an answered call ended."""


class UnknownOutcomes(NamedTuple):
    """The values of a column that may mark unanswered calls, and how many rows with a duration have each."""

    column: Column
    text_column: str
    """Its name in ``ours_text`` or ``theirs_text``."""
    calls: dict[str, int]


def outcome_columns(file: CallFile) -> dict[str, Column]:
    """Return the columns that may give a call's outcome, by the name that they get in the table of texts."""
    if file.switch is not None or file.is_from_platform:
        return {}
    status = file.columns.get("status")
    needs_causes = status is None or not confirms_answers(status)
    return {
        f"outcome_{place}": column
        for place, column in enumerate(file.sample.columns)
        if _is_named(column) or (needs_causes and has_causes(column))
    }


def _is_named(column: Column) -> bool:
    return _NAME.fullmatch(normalize_column_name(column.name)) is not None


def find_unknown_outcomes(db: DuckDBPyConnection, file: CallFile) -> Iterator[UnknownOutcomes]:
    """Yield the columns of a loaded file that have such values."""
    side = file.name
    for name, column in outcome_columns(file).items():
        if column is file.columns.get("direction"):
            continue
        query = f"""SELECT {name}, count(*) FROM {side} JOIN {side}_text texts ON texts.rowid = row
            WHERE talk_ms > 0 GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT {CAUSES_MAX}"""
        calls: dict[str, int] = dict(db.execute(query).fetchall())
        # Any unknown word counts in a column that is named like a status, but only a known cause in any other.
        is_classifying = _is_named(column) and len(calls) <= VALUES_MAX
        unknown = {
            value: count
            for value, count in calls.items()
            if (is_classifying and not _is_understood(value)) or names_failed_attempt(value, column.name)
        }
        # The only value of all answered calls means that they were answered.
        if unknown and len(calls) > 1:
            yield UnknownOutcomes(column, name, unknown)


def _is_understood(value: str) -> bool:
    return is_success(value) or is_class(value) or _ENDING.search(value) is not None


def unknown_outcome_sql(db: DuckDBPyConnection, file: CallFile) -> str:
    """Return the condition for such rows in the table of texts."""
    found = find_unknown_outcomes(db, file)
    return " OR ".join(render_sql(t"{each.text_column:sql} IN ({each.calls})") for each in found) or "FALSE"


def unknown_outcome_guesses(db: DuckDBPyConnection, file: CallFile) -> Iterator[Guess]:
    """Yield a question for each such column, unless the user has confirmed all its values."""
    for column, _, calls in find_unknown_outcomes(db, file):
        confirmation = f"{column.name}=*"
        if confirmation in file.choices.where:
            continue
        if all(map(is_failure, calls)) and column is not file.columns.get("status"):
            other = Alternative("they were not answered", file.column_option("status", column))
        else:
            other = Alternative("they are excluded", {"where": tuple(f"{column.name}!={value}" for value in calls)})
        listed = ", ".join(f"{value}: {format_count(count, 'call')}" for value, count in calls.items())
        reading = f"calls in {file.file} with the following {column.name} values are rated as answered ({listed})"
        yield Guess(ANSWER_STATUS, reading, (other,), confirm={"where": (confirmation,)})
