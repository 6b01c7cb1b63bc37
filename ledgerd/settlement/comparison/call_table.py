"""Loads one carrier's call file into an SQL table, which has the same columns for each file.

The table has a row for each call attempt:

    row          position in the file, from 0
    start_ms     when it began, by the carrier's clock; null if only the answer is known
    answer_ms    null: not answered
    talk_ms      0: not answered
    rang_ms      ringing time, until the answer or the end of an unanswered call; null if unknown
    number       called number in international format; null if there is none
    is_national  the number lacks its country code
    call_key     hash of the Call-ID, null if there is none
    caller       last digits of the calling number, null if unknown
    is_timed_out a timer ended the call, because its BYE was lost
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from ledger.errors import ConfigError
from ledgerd.settlement.call_matching import RINGING_MS_MAX

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.settlement.comparison.call_file import CallFile
    from ledgerd.tables.table_file import TableFile

HOUR_MS: Final = 3_600_000
"""A call that ends up to an hour before its answer, or lasts an hour too long, includes the end or begin of summer
time.
"""


@dataclass(frozen=True, slots=True)
class CallTable:
    """Describes the SQL table ``name`` with one carrier's calls.

    Attributes:
        sheet: the file.
        texts: name of a second table with the Call-IDs as they are in the file.
        columns: the number of the file's column for each field, such as ``start``.
        talk: where the talk time is from, in words for the user.
        unused: names of other columns that may also have the called number or the talk time.
        rows: number of rows in the file.
        unread: number of rows that were left out, by reason.
        has_directions: the file has incoming and outgoing calls (column ``is_incoming`` of ``texts``).
        is_by_minute: the times have no seconds.
        has_ringing: the talk time includes ringing: unanswered calls have a talk time as well.
    """

    name: str
    sheet: TableFile
    texts: str
    columns: dict[str, int]
    talk: str
    unused: tuple[str, ...]
    rows: int
    unread: dict[str, int]
    has_directions: bool
    is_by_minute: bool
    has_ringing: bool


def load_call_table(db: DuckDBPyConnection, file: CallFile, *, has_callers: bool = False) -> CallTable:
    """Load a file into the table ``ours`` or ``theirs``. has_callers: with the callers' complete numbers.

    Raises ConfigError if no row is a call.
    """
    name, texts = file.name, f"{file.name}_text"
    columns = file.value_columns_sql(has_callers=has_callers)
    # Read the file once, into a table that also has the Call-IDs. The other columns move to the table of calls below.
    call_id = file.columns.get("call_id")
    is_incoming = file.is_incoming_sql()
    db.execute(f"""
        CREATE TABLE {texts} AS SELECT {"NULL" if call_id is None else f"c{call_id}"} AS call_id,
            {f"{is_incoming} AS is_incoming," if is_incoming else ""}
            {", ".join(f"{sql} AS {as_}" for as_, sql in columns.items())}
        FROM {file.sheet.rows_sql()}
    """)
    # A file with a single time does not show how long a call rang: the difference is 0.
    rang = "(coalesce(answer_ms, end_ms) - start_ms)"
    # A file with neither answer times nor durations only has the time from start to end.
    is_whole = not file.has_column("answer") and file.talk_sources[0].column < 0
    is_answered = "TRUE" if is_whole else "talk_read > 0 OR says_answered"
    is_answered = "FALSE" if file.has_column("answer") else is_answered
    db.execute(f"""
        CREATE TABLE {name} AS
        WITH timed AS (
            SELECT rowid AS row, number, is_national, call_key, caller, {"caller_number," if has_callers else ""}
                is_timed_out,
                coalesce(start_ms, CASE WHEN answer_read IS NULL THEN end_ms END) AS start_ms,
                CASE WHEN NOT says_answered THEN NULL
                     WHEN answer_read IS NOT NULL THEN answer_read
                     WHEN {is_answered}
                        THEN {"start_ms" if is_whole else "coalesce(end_ms - talk_read, start_ms)"} END AS answer_ms,
                end_ms, talk_read
            FROM {texts}
        )
        SELECT row, start_ms, answer_ms, {_talk_sql(is_by_column=file.talk_sources[0].column >= 0)} AS talk_ms,
            {rang if file.has_column("answer") else f"nullif({rang}, 0)"} AS rang_ms,
            number, is_national, call_key, caller, is_timed_out{", caller_number" if has_callers else ""}
        FROM timed
    """)
    has_ringing = file.talk_sources[0].column >= 0 and _talk_includes_ringing(db, texts)
    for column in columns:
        db.execute(f"ALTER TABLE {texts} DROP COLUMN {column}")
    rows, unread = _remove_unreadable(db, file)
    return CallTable(
        name,
        file.sheet,
        texts,
        file.columns,
        file.talk_sources[0].label,
        file.alternative_columns(),
        rows,
        unread,
        has_directions=bool(is_incoming),
        is_by_minute=file.has_no_seconds(),
        has_ringing=has_ringing,
    )


def _talk_includes_ringing(db: DuckDBPyConnection, texts: str) -> bool:
    """Return whether the talk time in a file includes ringing.

    That is the case if most calls with an unanswered status have a talk time. texts: the table ``CallTable.texts``.
    """
    found = db.execute(f"SELECT median(talk_read) > 0 FROM {texts} WHERE NOT says_answered").fetchone()
    return found == (True,)


def _talk_sql(*, is_by_column: bool) -> str:
    """Return the SQL of the talk time in milliseconds, 0 for unanswered calls.

    is_by_column: use the column of durations. Otherwise use the time from answer to end, corrected if summer time began
    or ended during the call.
    """
    if is_by_column:
        return "CASE WHEN answer_ms IS NULL THEN 0 ELSE greatest(coalesce(talk_read, end_ms - answer_ms, 0), 0) END"
    return f"""CASE WHEN answer_ms IS NULL THEN 0
        WHEN end_ms - answer_ms BETWEEN {-HOUR_MS} AND -1000 THEN end_ms - answer_ms + {HOUR_MS}
        WHEN talk_read > 0 AND end_ms - answer_ms - talk_read BETWEEN {HOUR_MS - RINGING_MS_MAX} AND {HOUR_MS + 1000}
            THEN greatest(end_ms - answer_ms - {HOUR_MS}, 0)
        ELSE greatest(coalesce(end_ms - answer_ms, talk_read, 0), 0) END"""


def _remove_unreadable(db: DuckDBPyConnection, file: CallFile) -> tuple[int, dict[str, int]]:
    """Delete rows that lack the called number or the time of the call.

    Returns the number of rows in the file, and the number of deleted rows by reason. Raises ConfigError if no row is
    left.
    """
    query = f"""SELECT count(*), count(*) FILTER (number IS NULL),
        count(*) FILTER (number IS NOT NULL AND coalesce(start_ms, answer_ms) IS NULL) FROM {file.name}"""
    rows, numberless, timeless = db.execute(query).fetchone() or (0, 0, 0)
    db.execute(f"DELETE FROM {file.name} WHERE number IS NULL OR coalesce(start_ms, answer_ms) IS NULL")
    unread = {"without a called number": numberless, "without a time": timeless}
    if rows and rows == numberless + timeless:
        raise ConfigError(
            "none of the rows can be read as a call",
            where=file.sheet.name,
            expected="a called number and a time",
            actual=", ".join(f"{count} {why}" for why, count in unread.items() if count),
            hint="Name the columns: --columns called=NAME --columns start=NAME",
        )
    return rows, unread


def remove_unmatched_direction(db: DuckDBPyConnection, side: CallTable) -> None:
    """Delete all calls of one direction, incoming or outgoing, if only calls of the other direction were matched.

    The deleted calls are with third carriers, so the other carrier's file cannot have them.
    """
    alone = f"(SELECT row FROM alone_{side.name})"
    found = db.execute(f"""SELECT is_incoming, count(*), count(*) FILTER (row NOT IN {alone})
        FROM {side.name} JOIN {side.texts} texts ON texts.rowid = row GROUP BY is_incoming""").fetchall()
    calls = {is_incoming: (count, matched) for is_incoming, count, matched in found}
    for is_incoming, word in ((True, "incoming"), (False, "outgoing")):
        count, matched = calls.get(is_incoming, (0, 0))
        if count and not matched and calls.get(not is_incoming, (0, 0))[1]:
            rows = f"SELECT rowid FROM {side.texts} WHERE is_incoming = {is_incoming}"
            for table in (side.name, f"alone_{side.name}"):
                db.execute(f"DELETE FROM {table} WHERE row IN ({rows})")
            side.unread[f"{word} calls, of which the other file has none"] = count
