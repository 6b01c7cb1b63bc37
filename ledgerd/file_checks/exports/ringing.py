"""Finds out whether the durations of an export include the time for which its calls rang.

Source: docs/connect/import.md, "Calls in doubt".
"""

import re
from typing import TYPE_CHECKING, Final

from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.file_checks.calls.call_file import CallFile
from ledgerd.file_checks.calls.call_table import CallTable
from ledgerd.file_checks.calls.combined_columns.ring_columns import CLOCK_STEP_MS, TALK_NAME

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

UNANSWERED_SHARE: Final = 0.1
"""If so many calls have no duration, these are not only the ones that failed before they rang."""
_SETUP_NAME: Final = re.compile(r"setup|invite|seiz|initiat|attempt|originat")


def explain_ringing(table: CallTable) -> str:
    """Return why a file's durations seem to include ringing; empty if they do not."""
    file = table.file
    source = table.file.talk_sources[0]
    if (ring := file.ring_column) and ring.source.column:
        is_open = ring.in_durations == "unknown"
        return f"calls in {file.file} last at least as long as their {ring.source.column.name}" if is_open else ""
    if source.column is None:
        return f"{file.file} contains only start and end times" if source.begun == "start" else ""
    if table.has_ringing or _has_unanswered_durations(file):
        return f"unanswered calls in {file.file} also have a {source.column.name} value"
    if _spans_ringing(file) or (_may_be_whole_call(file) and _begins_at_setup(file)):
        return f"{source.column.name} in {file.file} is the time from start to end"
    return ""


def is_talk_time_assumed(db: DuckDBPyConnection, file: CallFile) -> bool:
    """Return whether neither the name of the durations nor the calls show that ringing is left out."""
    if file.ring_column or not _may_be_whole_call(file):
        return False
    # A duration leaves out ringing if it is shorter than that, or than the time from start to end.
    is_shorter = (
        f"talk_ms + {CLOCK_STEP_MS} < rang_ms" if "answer" in file.columns else f"rang_ms > {2 * CLOCK_STEP_MS}"
    )
    # Kamailio's acc_cdrs ends a failed call at its start, even if the durations of the others include ringing.
    has_only_span = "end" in file.columns and "answer" not in file.columns
    is_evidence = "rang_ms > 0" if has_only_span else "true"
    calls, unanswered, shorter = db.execute(f"""SELECT count(*), count(*) FILTER (talk_ms = 0 AND {is_evidence}),
        count(*) FILTER (talk_ms > 0 AND {is_shorter}) FROM {file.name}""").fetchall()[0]
    has_unanswered = unanswered > (0 if {"status", "answer"} & file.columns.keys() else UNANSWERED_SHARE * calls)
    return not (has_unanswered or shorter > (0 if "answer" in file.columns else calls / 2))


def _may_be_whole_call(file: CallFile) -> bool:
    """Return whether no profile, name or time says that the durations begin with the answer."""
    column = file.talk_sources[0].column
    if column is None or file.switch is not None or TALK_NAME.search(normalize_column_name(column.name)):
        return False
    return "answer" not in file.columns or ("start" in file.columns and "end" not in file.columns)


def _begins_at_setup(file: CallFile) -> bool:
    """Return whether most durations are the time until the end, from a start that is named as a setup."""
    start = file.columns.get("start")
    end = file.columns.get("end")
    if start is None or end is None or file.is_by_minute or not _SETUP_NAME.search(normalize_column_name(start.name)):
        return False
    rows = zip(start.times_ms(), end.times_ms(), file.sample_durations_ms(), strict=True)
    matches = [abs(last - first - talk) <= CLOCK_STEP_MS for first, last, talk in rows if first and last and talk]
    return 2 * matches.count(True) > len(matches)


def _has_unanswered_durations(file: CallFile) -> bool:
    """Return whether most calls without an answer time have a duration. A status would overrule that time."""
    if "answer" not in file.columns or "status" in file.columns or "start" not in file.columns:
        return False
    rows = zip(
        file.columns["start"].times_ms(), file.columns["answer"].times_ms(), file.sample_durations_ms(), strict=True
    )
    unanswered = [talk for start, answer, talk in rows if start and not answer]
    return 2 * sum(map(bool, unanswered)) > len(unanswered)


def _spans_ringing(file: CallFile) -> bool:
    """Return whether most calls that rang have the time from their start, not from their answer, as duration."""
    if file.is_by_minute or not {"start", "answer", "end"} <= file.columns.keys():
        return False
    times = (file.columns[field].times_ms() for field in ("start", "answer", "end"))
    matches = [
        abs(end - start - talk) <= CLOCK_STEP_MS
        for start, answer, end, talk in zip(*times, file.sample_durations_ms(), strict=True)
        if start and answer and end and talk and answer - start > 2 * CLOCK_STEP_MS
    ]
    return 2 * matches.count(True) > len(matches)
