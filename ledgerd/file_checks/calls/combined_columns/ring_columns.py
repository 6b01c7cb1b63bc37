"""Finds a column with the time for which calls rang, and what it shows about their durations.

Source: docs/settle/call-files.md, "Times and durations".
"""

import re
from typing import Final, Literal, NamedTuple

from ledgerd.base.tables.column_names import normalize_column_name, split_column_name
from ledgerd.file_checks.calls.column_contents import FITTING_SHARE
from ledgerd.file_checks.calls.column_roles import ColumnRoles
from ledgerd.file_checks.calls.talk_sources import TalkSource, spans_ms

CLOCK_STEP_MS: Final = 1_000
"""Times in whole seconds may differ from a duration by this much."""
RANG_OUT_SHARE: Final = 0.03
"""If so many durations equal the ringing, and none is shorter, these are the unanswered calls."""
TALK_NAME: Final = re.compile(
    r"bill|talk|convers|connect|charg|answered|incall|holdtime|sessiontime|real|actual|rated|feetime|accounted|"
    r"gesprae?ch|通话"
)
"""Finds the names of durations that begin with the answer."""
_RING_NAME: Final = re.compile(
    r"(?:call |total )?(?:ring(?:ing)?|alert(?:ing)?|(?:time|secs?|seconds) to answer|klingel|sonnerie)"
    r" ?(?:time|duration|length|dauer|zeit)? ?(?:in )?(?:s|secs?|seconds|ms|msec)?"
)


class RingColumn(NamedTuple):
    """The ringing times of a file that has no answer times."""

    source: TalkSource
    in_durations: Literal["included", "excluded", "unknown"]


def find_ring_column(roles: ColumnRoles, talk: TalkSource) -> RingColumn | None:
    """Return the column, unless the file's times or names show that its durations begin with the answer."""
    start = roles.chosen.get("start")
    names = [column.name for column in (start, talk.column) if column]
    is_from_answer = any(TALK_NAME.search(name) or "answer" in name for name in map(normalize_column_name, names))
    if start is None or "answer" in roles.chosen or is_from_answer:
        return None
    named = (column for column in roles.free() if _RING_NAME.fullmatch(split_column_name(column.name)))
    column = next((each for each in named if each is not talk.column and each.duration_formats), None)
    if column is None:
        return None
    ring = TalkSource(column, column.duration_formats[0])
    spans = spans_ms(roles)
    durations = talk.durations_ms if talk.column else spans
    rows = [(whole, rang) for whole, rang in zip(durations, ring.durations_ms, strict=True) if whole and rang]
    if not rows:
        return None
    if shorter := sum(whole < rang - CLOCK_STEP_MS for whole, rang in rows):
        return RingColumn(ring, "excluded" if shorter > 1 else "unknown")
    if spans:
        rests = [span - whole for span, whole in zip(spans, durations, strict=True) if span is not None and whole]
        # Times in whole minutes show nothing.
        has_seconds = any(moment.ms % 60_000 for moment in start.moments())
        is_whole_call = sum(abs(rest) <= CLOCK_STEP_MS for rest in rests) >= FITTING_SHARE * len(rests)
        return RingColumn(ring, "included" if is_whole_call else "excluded" if has_seconds else "unknown")
    if any(whole == 0 and rang for whole, rang in zip(durations, ring.durations_ms, strict=True)):
        return RingColumn(ring, "excluded")
    rang_out = sum(whole == rang for whole, rang in rows)
    return RingColumn(ring, "included" if rang_out > max(1, RANG_OUT_SHARE * len(rows)) else "unknown")
