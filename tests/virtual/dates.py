"""The dates from which tests derive those of their calls."""

from datetime import UTC, datetime

from harness.virtual_clock import current_clock

START = datetime(2026, 6, 17, 14, 20, tzinfo=UTC)
"""When virtual time begins: a Wednesday in the middle of a month. It must be months in the past; see ``file_times``."""
PRESENT = datetime.now(UTC)
"""When this run began, for tests with a browser or other programs, which have the real time."""


def first_noon():
    """Return noon on the day on which the caller's clock began, for helpers that are used on both kinds of time."""
    began = PRESENT if current_clock() is None else START
    return began.replace(hour=12, minute=0, second=0, microsecond=0)
