"""Loads one carrier's call file into an SQL table, which has the same columns for each file.

The table, ``ours`` or ``theirs``, has a row for each call attempt:

    row           position in the file, from 0
    start_ms      when it began, by the carrier's clock; null if only the answer is known
    answer_ms     null: not answered
    talk_ms       0: not answered
    rang_ms       ringing time, until the answer or the end of an unanswered call; null if unknown
    number        called number in international format
    is_national   the number lacks its country code
    call_key      hash of the Call-ID, null if there is none
    caller        last digits of the calling number, null if unknown
    is_timed_out  a timer ended the call, because its BYE was lost
    trunks        hash of the columns that say where it came from and went
    caller_number on request: the caller's whole number; -1 if its country is unknown
    lrn           if the file has them: the location routing number

``ours_text`` has further values of each row, by ``rowid``: ``call_id``, ``direction``, ``charge``, ``billed_ms``,
``part_number``, ``part_flag``, ``is_media_timeout``, ``group_0`` and so on for columns that may name a trunk, and
``outcome_0`` and so on. Rows that are not calls to the supplier move to ``ours_excluded``.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.tables.cell_lookup import NO_VALUE
from ledgerd.base.tables.phone_numbers import EXTENSION_DIGITS_MAX, dialled_digits_sql, is_mistyped_sql, last_digits_sql
from ledgerd.base.tables.time_columns import NO_TIME
from ledgerd.cdr.platforms.questions import MEDIA_TIMEOUT
from ledgerd.file_checks.calls.call_labels import TIMED_OUT, has_failure_sql, is_answered_sql
from ledgerd.file_checks.calls.direction_columns import apply_stated_directions, find_direction_columns
from ledgerd.file_checks.calls.part_columns import PartColumns, find_part_columns
from ledgerd.file_checks.calls.side_columns import CHANNEL_SUFFIX, trunk_columns, trunks_sql
from ledgerd.file_checks.calls.unknown_outcomes import outcome_columns
from ledgerd.file_checks.verdict.reconciliation import INBOUND, INTERNAL, OTHER_TRUNK, UNREADABLE
from ledgerd.pairs.tolerances import RINGING_MS_MAX

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.base.tables.table_file import TableFile
    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.calls.column_contents import Column

TALK_MS_MAX: Final = 31 * DAY_MS
"""A longer duration counts as unreadable."""
TOTAL_ROWS_MAX: Final = 2
EMPTY_ANSWERS_MIN: Final = 3
EMPTY_ANSWERS_SHARE: Final = 0.05
"""Fewer calls than both of these may really end within a second of their answer."""
WITHOUT_NUMBER: Final = "without a called number"
CUT_NUMBER: Final = "whose called number Excel has cut to 15 digits or fewer (export the calls as CSV instead)"
MISTYPED_NUMBER: Final = "with a letter in the called number"
CUT_OFF: Final = "at which the file is cut off"
INVALID_TIME: Final = "without a valid time"
INVALID_DURATION: Final = "with an invalid duration"
WITHOUT_DURATION: Final = "that is answered, but has no duration"
INVALID_RINGING: Final = "with an invalid ringing time"
ENDS_TOO_EARLY: Final = "that ends before it is answered"
NOT_A_CALL: Final = "with neither a time nor a called number"
"""Such rows are totals, titles or repeated headers."""


class EmptyAnswers(NamedTuple):
    """The calls without a duration that count as answered only because they have an answer time."""

    calls: int
    first_ms: int
    last_ms: int


class CallTable(NamedTuple):
    """Describes the SQL table with one carrier's calls."""

    file: CallFile
    rows: int
    """Number of rows in the file that are not empty."""
    groups: tuple[Column, ...]
    """The columns ``group_0`` and so on."""
    has_ringing: bool
    """The duration includes ringing: unanswered calls have one as well."""
    parts: PartColumns
    empty_answers: EmptyAnswers | None
    """None unless there are so many that they may be failed calls."""
    kinds: tuple[Column, ...] = ()
    """The columns ``kind_0`` and so on, which may give the direction."""

    @property
    def sheet(self) -> TableFile:
        """Return the file's table."""
        return self.file.sheet


def load_call_table(
    db: DuckDBPyConnection, file: CallFile, extras: Mapping[str, str], *, has_callers: bool
) -> CallTable:
    """Load a file into the table ``ours`` or ``theirs``. Raises InputError if no row is a call.

    extras: SQL of further columns of ``ours_text``, by name; ``is_selected`` is the user's ``--where``.
    has_callers: with the callers' whole numbers.
    """
    name = file.name
    groups = tuple(file.roles.group_columns())
    parts = find_part_columns(file)
    direction = apply_stated_directions(file)
    kinds = find_direction_columns(file)
    media_timeouts = (f"{column.sql} = '{MEDIA_TIMEOUT}'" for column in file.roles.named_columns("cause"))
    kept = {
        "call_id": file.columns["call_id"].sql if "call_id" in file.columns else "NULL::VARCHAR",
        "direction": direction,
        **{f"kind_{place}": f"coalesce(trim({column.sql}), '')" for place, column in enumerate(kinds)},
        **{
            f"group_{place}": f"regexp_replace(coalesce(trim({column.sql}), ''), '{CHANNEL_SUFFIX}', '-*')"
            for place, column in enumerate(groups)
        },
        **{name: f"coalesce(trim({column.sql}), '')" for name, column in outcome_columns(file).items()},
        "is_media_timeout": " OR ".join(media_timeouts) or "FALSE",
        "part_number": parts.number_sql,
        "part_flag": parts.flag_sql,
        **extras,
    }
    values = _read_rows(db, file, kept, has_callers=has_callers)
    rows, timeless = db.execute(f"""SELECT count(*), count(*) FILTER (is_time_invalid) FROM {name}_text""").fetchall()[
        0
    ]
    if timeless > TOTAL_ROWS_MAX and file.learn_other_time_formats():
        _read_rows(db, file, kept, has_callers=has_callers)
    _create_call_table(db, file, [column for column in ("caller_number", "lrn") if column in values])
    if file.subtracted_ringing:
        _subtract_ringing(db, name)
    _exclude_rows(db, file, has_selection="is_selected" in extras)
    is_by_column = file.talk_sources[0].column is not None and not file.subtracted_ringing
    query = f"SELECT median(talk_read) > 0 FROM {name}_text WHERE NOT says_answered"
    has_ringing = is_by_column and "status" in file.columns and db.execute(query).fetchone() == (True,)
    empty_answers = _find_empty_answers(db, name) if "answer" in file.columns else None
    for column in values:
        db.execute(f"ALTER TABLE {name}_text DROP COLUMN {column}")
    return CallTable(file, rows, groups, has_ringing, parts, empty_answers, kinds=kinds)


def _subtract_ringing(db: DuckDBPyConnection, name: str) -> None:
    """Move each answer by its ringing time. The start and the end stay, because they identify the row."""
    is_answered = "(talk_ms > ring_read OR coalesce(says_answered, FALSE))"
    ring = "least(ring_read, talk_ms)"
    db.execute(f"""UPDATE {name} SET start_ms = least(start_ms, answer_ms),
            answer_ms = CASE WHEN {is_answered} THEN answer_ms + {ring} END, talk_ms = talk_ms - {ring},
            rang_ms = answer_ms + {ring} - least(start_ms, answer_ms)
        FROM {name}_text texts WHERE texts.rowid = row AND answer_ms IS NOT NULL AND ring_read > 0""")


def _find_empty_answers(db: DuckDBPyConnection, name: str) -> EmptyAnswers | None:
    calls, first_ms, last_ms, answered = db.execute(f"""
        SELECT count(*), min(least(start_ms, answer_ms)), max(answer_ms), (SELECT count(answer_ms) FROM {name})
        FROM {name} WHERE talk_ms = 0 AND answer_ms IS NOT NULL
            AND row IN (SELECT rowid FROM {name}_text WHERE says_answered IS NULL)""").fetchall()[0]
    is_many = calls >= EMPTY_ANSWERS_MIN and calls > EMPTY_ANSWERS_SHARE * answered
    return EmptyAnswers(calls, first_ms, last_ms) if is_many else None


def _read_rows(db: DuckDBPyConnection, file: CallFile, kept: Mapping[str, str], *, has_callers: bool) -> list[str]:
    """Read the file into the table ``ours_text``; return the names of the columns other than ``kept``."""
    columns = file.columns
    null = "CAST(NULL AS VARCHAR)"
    has_lrn = "lrn" in file.columns
    # Even beside the times of answer and end, a duration shows when summer time began or ended during a call.
    talk = next((source for source in file.talk_sources if source.column is not None), None)
    ring = file.subtracted_ringing
    read = {
        "ring_read": file.talk_sql(ring, is_whole_file=True) if ring else "CAST(NULL AS BIGINT)",
        "start_read": file.time_sql("start"),
        "answer_read": file.time_sql("answer"),
        "end_read": file.time_sql("end"),
        "talk_read": file.talk_sql(talk, is_whole_file=True) if talk else "CAST(NULL AS BIGINT)",
        **{
            f"{field}_digits": dialled_digits_sql(columns[field].sql) if field in columns else null
            for field in ("called", *(["caller"] if has_callers else []), *(["lrn"] if has_lrn else []))
        },
    }
    causes = (f"regexp_matches({column.sql}, '{TIMED_OUT}', 'i')" for column in file.roles.named_columns("cause"))
    caller = columns.get("caller")
    call_id = kept["call_id"]
    values = {
        **{name: name for name in ("start_read", "answer_read", "end_read", "talk_read", "ring_read")},
        "number": file.numbering.plan.sql("called_digits"),
        "call_key": f"CASE WHEN {call_id} <> '' THEN hash({call_id}) END",
        "caller": last_digits_sql(caller.sql, caller.filled) if caller else null,
        "says_answered": _says_answered_sql(file),
        "is_timed_out": " OR ".join(causes) or "FALSE",
        "trunks": trunks_sql(trunk_columns(file)),
        "is_time_invalid": _is_time_invalid_sql(file),
        "is_number_cut": f"CASE WHEN called_digits IS NULL THEN regexp_matches({columns['called'].sql}, '[0-9]') END",
        "is_number_mistyped": is_mistyped_sql(columns["called"].sql, columns["called"].filled),
        "is_talk_invalid": _is_talk_invalid_sql(file),
        "lacks_talk": _lacks_talk_sql(file),
        "is_ring_invalid": (
            f"coalesce(ring_read < 0, {_has_text_sql(ring.column)}) AND {_may_be_answered_sql(file)}"
            if ring and ring.column
            else "FALSE"
        ),
        "ends_too_early": _ends_too_early_sql(file),
    }
    if has_callers:
        values["caller_number"] = (
            f"nullif({file.callers_plan.sql('caller_digits')}, 0)" if caller else "CAST(-1 AS BIGINT)"
        )
    if has_lrn:
        values["lrn"] = (
            "try_cast('1' || nullif(regexp_extract(lrn_digits, '^\\+?1?([2-9][0-9]{9})$', 1), '') AS BIGINT)"
        )
    db.execute(f"""
        CREATE OR REPLACE TABLE {file.name}_text AS
        SELECT {", ".join(f"{sql} AS {name}" for name, sql in (*kept.items(), *values.items()))}
        FROM (SELECT *, {", ".join(f"{sql} AS {name}" for name, sql in read.items())} FROM {file.sheet.rows_sql()}
            WHERE {has_cells_sql(file)})
    """)
    return list(values)


def has_cells_sql(file: CallFile) -> str:
    """Return the SQL condition for the rows that are loaded. The others count as empty."""
    used = (column.sql for field, column in file.columns.items() if field in {"start", "answer", "end", "called"})
    return f"coalesce(c0, {', '.join(used)}) IS NOT NULL"


def _says_answered_sql(file: CallFile) -> str:
    """Return the SQL of a row's status. Without a duration, any failure overrides an answer time."""
    status = is_answered_sql(file.columns["status"]) if "status" in file.columns else "CAST(NULL AS BOOLEAN)"
    named = dict.fromkeys(column for field in ("status", "cause") for column in file.roles.named_columns(field))
    # A plain "Code" may be the dial code.
    failures = [has_failure_sql(column) for column in named if column.name.lower() != "code"]
    if not failures or "answer" not in file.columns:
        return status
    is_empty = "answer_read IS NOT NULL AND coalesce(talk_read, end_read - answer_read, 0) = 0"
    return f"coalesce({status}, CASE WHEN {is_empty} THEN CASE WHEN {' OR '.join(failures)} THEN FALSE END END)"


def _is_time_invalid_sql(file: CallFile) -> str:
    """Return the SQL condition for a row without any time, or whose answer or needed end cannot be read."""
    needed = ["answer", *(["end"] if file.talk_sources[0].column is None else [])]
    invalid = (
        f"CASE WHEN {field}_read IS NULL "
        f"THEN NOT regexp_full_match(trim({file.columns[field].sql}), '{NO_TIME}', 'i') END"
        for field in needed
        if field in file.columns
    )
    return f"coalesce({' OR '.join(['coalesce(start_read, answer_read, end_read) IS NULL', *invalid])}, FALSE)"


def _is_talk_invalid_sql(file: CallFile) -> str:
    column = file.talk_sources[0].column
    if column is None:
        return "FALSE"
    return f"""coalesce(CASE WHEN talk_read IS NULL THEN {_has_text_sql(column)}
        WHEN abs(talk_read) > {TALK_MS_MAX} THEN TRUE
        WHEN talk_read < 0 THEN {_may_be_answered_sql(file)} END, FALSE)"""


def _has_text_sql(column: Column) -> str:
    return f"NOT regexp_full_match(trim({column.sql}), '{NO_VALUE}', 'i')"


def _lacks_talk_sql(file: CallFile) -> str:
    """Return the SQL condition for an answered row that has neither a duration nor both its answer and its end."""
    begun = "start_read" if file.talk_sources[0].begun == "start" else "answer_read"
    is_unknown = f"talk_read IS NULL AND end_read - {begun} IS NULL"
    column = file.talk_sources[0].column
    if {"start", "answer"} <= file.columns.keys():
        seems_answered = "answer_read IS NOT NULL"
    else:
        # Failed calls have a file's only time too, and often no duration. But a spreadsheet's #N/A is a lost value.
        seems_answered = f"starts_with(trim({column.sql}), '#')" if column else "FALSE"
    return f"CASE WHEN {is_unknown} THEN coalesce({_says_answered_sql(file)}, {seems_answered}, FALSE) ELSE FALSE END"


def _may_be_answered_sql(file: CallFile) -> str:
    """Some switches give failed calls a duration of -1, which is valid if the row shows the failure in another way."""
    has_answer = "answer_read IS NOT NULL" if "answer" in file.columns else "TRUE"
    return f"coalesce({_says_answered_sql(file)}, {has_answer})"


def _ends_too_early_sql(file: CallFile) -> str:
    """Return the SQL condition for an end before the answer, unless the end of summer time explains it."""
    source = file.talk_sources[0]
    if source.column is not None:
        return "FALSE"
    begun = f"{source.begun}_read"
    span = f"({_after_midnight_sql(file, 'end')}) - ({_after_midnight_sql(file, source.begun)})"
    # Clocks are put back at a weekend in spring or autumn, depending on the hemisphere.
    day = f"epoch_ms({begun})"
    may_repeat_hour = f"""(month({day}) IN (3, 4, 9, 10, 11) AND isodow({day}) >= 6)
        OR abs({span} + {HOUR_MS} - talk_read) <= {RINGING_MS_MAX}"""
    return f"""coalesce(CASE WHEN {span} <= -1000 THEN {_may_be_answered_sql(file)}
        AND NOT ({span} >= {-HOUR_MS} AND coalesce({may_repeat_hour}, FALSE)) END, FALSE)"""


def _create_call_table(db: DuckDBPyConnection, file: CallFile, optional: list[str]) -> None:
    has_answer = "answer" in file.columns
    source = file.talk_sources[0]
    # A file with neither answer times nor durations only has the time from start to end.
    is_whole = not has_answer and source.column is None
    is_answered = "FALSE" if has_answer else "end_ms > start_read" if is_whole else "talk_read > 0 OR says_answered"
    answer = "start_read" if is_whole else "coalesce(end_ms - talk_read, start_read)"
    # A file with a single time does not show how long a call rang: the difference is 0.
    rang = "(coalesce(answer_ms, end_ms) - start_ms)"
    more = {"caller_number": "CASE WHEN caller_number < 0 THEN -1 ELSE caller_number END AS caller_number"}
    db.execute(f"""
        CREATE TABLE {file.name} AS
        WITH dated AS (
            SELECT rowid AS row, *, {_after_midnight_sql(file, "answer")} AS answered,
                {_after_midnight_sql(file, "end")} AS end_ms
            FROM {file.name}_text
        ),
        timed AS (
            SELECT *,
                coalesce(start_read, CASE WHEN answered IS NULL THEN end_ms - coalesce(talk_read, 0) END) AS start_ms,
                CASE WHEN NOT says_answered THEN NULL WHEN answered IS NOT NULL THEN answered
                     WHEN {is_answered} THEN {answer} END AS answer_ms
            FROM (SELECT * REPLACE (CASE WHEN NOT is_talk_invalid THEN talk_read END AS talk_read) FROM dated)
        )
        SELECT row, coalesce(start_ms, CASE WHEN answer_ms IS NULL THEN answered END) AS start_ms, answer_ms,
            {_talk_sql(is_by_column=source.column is not None)} AS talk_ms,
            {rang if has_answer else f"nullif({rang}, 0)"} AS rang_ms,
            abs(number) AS number, number < {10**EXTENSION_DIGITS_MAX} AS is_national,
            call_key, caller, is_timed_out, trunks
            {"".join(f", {more.get(column, column)}" for column in optional)}
        FROM timed
    """)


def _after_midnight_sql(file: CallFile, field: str) -> str:
    """Return the SQL of the answer or end. If it has only a time of day, it may be on the day after the start."""
    if field in file.columns and file.columns[field].is_joined:
        return f"{field}_read + CASE WHEN {field}_read < start_read - {2 * HOUR_MS} THEN {DAY_MS} ELSE 0 END"
    return f"{field}_read"


def _talk_sql(*, is_by_column: bool) -> str:
    """Return the SQL of the talk time in milliseconds, 0 for unanswered calls.

    is_by_column: use the column of durations. Otherwise use the time from answer to end, corrected if summer time began
    or ended during the call.
    """
    if is_by_column:
        return "CASE WHEN answer_ms IS NULL THEN 0 ELSE greatest(coalesce(talk_read, end_ms - answer_ms, 0), 0) END"
    # A call that ends up to an hour before its answer, or lasts an hour too long, includes a change of summer time.
    return f"""CASE WHEN answer_ms IS NULL THEN 0
        WHEN end_ms - answer_ms BETWEEN {-HOUR_MS} AND -1000 THEN end_ms - answer_ms + {HOUR_MS}
        WHEN talk_read > 0 AND end_ms - answer_ms - talk_read BETWEEN {HOUR_MS - RINGING_MS_MAX} AND {HOUR_MS + 1000}
            THEN greatest(end_ms - answer_ms - {HOUR_MS}, 0)
        ELSE greatest(coalesce(end_ms - answer_ms, talk_read, 0), 0) END"""


def _exclude_rows(db: DuckDBPyConnection, file: CallFile, *, has_selection: bool) -> None:
    """Move rows that are unreadable, not selected or internal to ``ours_excluded``. Raises InputError."""
    name = file.name
    has_no_number = f"coalesce(number, 0) < {10**EXTENSION_DIGITS_MAX}"
    # A short last line without a time may be a total.
    is_last_call = f"rowid = (SELECT max(rowid) FROM {name}_text) AND coalesce(start_read, answer_read, end_read) > 0"
    why = f"""CASE WHEN {is_last_call if file.sheet.ends_within_row() else "FALSE"} THEN '{CUT_OFF}'
        WHEN is_time_invalid AND ({has_no_number}) THEN '{NOT_A_CALL}'
        WHEN is_time_invalid THEN '{INVALID_TIME}' WHEN is_number_cut THEN '{CUT_NUMBER}'
        WHEN is_number_mistyped THEN '{MISTYPED_NUMBER}' WHEN number IS NULL THEN '{WITHOUT_NUMBER}'
        WHEN is_talk_invalid THEN '{INVALID_DURATION}' WHEN lacks_talk THEN '{WITHOUT_DURATION}'
        WHEN is_ring_invalid THEN '{INVALID_RINGING}' WHEN ends_too_early THEN '{ENDS_TOO_EARLY}' END"""
    # Two files that have nothing but extensions can still be compared.
    has_external = db.execute(f"SELECT max(number) >= {10**EXTENSION_DIGITS_MAX} FROM {name}").fetchone() == (True,)
    is_internal = (
        "number = 0"
        if file.choices.direction == "all" or not has_external
        else f"{has_no_number} OR direction = '{INTERNAL}'"
    )
    kind = f"""CASE WHEN why IS NOT NULL THEN '{UNREADABLE}'
        {f"WHEN NOT is_selected THEN '{OTHER_TRUNK}'" if has_selection else ""}
        WHEN {is_internal}
            THEN CASE WHEN direction = '{INBOUND}' THEN '{INBOUND}' ELSE '{INTERNAL}' END END"""
    db.execute(f"""
        CREATE TABLE {name}_excluded AS
        WITH excluded AS (
            SELECT row, {kind} AS kind, why
            FROM (SELECT rowid AS row, * REPLACE (abs(number) AS number), {why} AS why FROM {name}_text)
            WHERE kind IS NOT NULL
        )
        SELECT row, kind, why, CASE WHEN why = '{NOT_A_CALL}' THEN 0 ELSE (talk_ms + 999) // 1000 END AS seconds,
            CASE WHEN why IN ('{WITHOUT_NUMBER}', '{CUT_NUMBER}', '{MISTYPED_NUMBER}')
                THEN coalesce(answer_ms, start_ms) END AS numberless_call_ms,
            least(start_ms, answer_ms) AS begun_ms
        FROM {name} JOIN excluded USING (row);
        DELETE FROM {name} WHERE row IN (SELECT row FROM {name}_excluded)
    """)
    if db.execute(f"SELECT count(*) FROM {name}").fetchone() == (0,):
        counts = db.execute(f"SELECT count(*), coalesce(why, kind) FROM {name}_excluded GROUP BY ALL").fetchall()
        raise InputError(
            "none of the rows can be read as a call",
            where=file.sheet.name,
            expected="a called number and a time",
            actual=", ".join(f"{count} {reason}" for count, reason in counts),
            hint=Text(
                "Specify the columns with ", Setting("columns", key="called"), " and ", Setting("columns", key="start")
            ),
        )
