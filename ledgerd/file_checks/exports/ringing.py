"""Finds out whether the durations of an export include the time for which its calls rang.

Source: docs/connect/import.md, "Calls in doubt".
"""

from __future__ import annotations

from typing import Final

from ledgerd.file_checks.calls.call_file import CallFile
from ledgerd.file_checks.calls.call_table import CallTable

CLOCK_STEP_MS: Final = 1_000
"""Times in whole seconds may differ from a duration by this much."""


def explain_ringing(table: CallTable) -> str:
    """Return why a file's durations seem to include ringing; empty if they do not."""
    file, source = table.file, table.file.talk_sources[0]
    if source.column is None:
        return f"{file.file} contains only start and end times" if source.begun == "start" else ""
    if table.has_ringing or _has_unanswered_durations(file):
        return f"unanswered calls in {file.file} also have a {source.column.name} value"
    return f"{source.column.name} in {file.file} is the time from start to end" if _spans_ringing(file) else ""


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
