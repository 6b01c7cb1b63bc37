"""The limits and scores by which two records count as one call, in ``pairing`` and in the comparison of files."""

from typing import Final

from ledger.util.time_units import DAY_MS

SHIFT_MS_MAX: Final = 2 * DAY_MS
"""Two records that began further apart are never of one call."""
RINGING_MS_MAX: Final = 120_000
"""No call rings for longer than this."""
BUSY_CALLS: Final = 10
"""If a number has more calls than this at the same time, those that agree in everything are paired in their order."""
SIMULTANEOUS_CALLS_MAX: Final = 100
"""More calls than this to one number at the same time are never compared each with each, which would take time and
memory that grow with their square.
"""
CLOCK_OFFSETS_MAX: Final = 3
"""Number of different clock offsets that are tried for one file."""
TIME_SCORE_MAX: Final = 1 << 28
"""Upper limit of the mismatch score for the time between two calls."""
TIME_SCORE: Final = 10_000
"""Mismatch score of two calls whose times differ as much as those of matching calls usually do."""
TALK_SCORE_MAX: Final = 6_000
"""Mismatch score if only one of the calls is answered, or if their talk times differ by 3 s or more."""
RINGING_SCORE_MAX: Final = 4_000
"""Mismatch score if the ringing times differ by 2 s or more."""
RINGING_TOLERANCE_MS: Final = 1_000
"""Tolerance for the ringing time of a call in both files."""
DUPLICATE_MS: Final = 2_000
"""Rows of one file with the same Call-ID and number are one call if they start this close together."""
UNANSWERED_TOLERANCE_MS: Final = 5_000
"""Tolerance for the start of unanswered calls whose ringing time is unknown."""
