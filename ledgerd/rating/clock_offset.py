"""Measures how far the clocks of two carriers are apart, from two tables of calls.

Reliable pairs are calls with the same Call-ID, or else calls to rarely called numbers or of equal length.
"""

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from ledger.util.time_units import HOUR_MS
from ledgerd.pairs.clock_fit import (
    ANSWER_TIME,
    CALL_ID_PAIRS,
    RARE_CALLS_MAX,
    START_TIME,
    STRETCH_PAIRS,
    STRETCHES_MAX,
    TALK_MS_MIN,
    TALK_STEP_MS,
    ClockOffset,
    Pair,
    fit_clock_offset,
    fit_remaining_offset,
)

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

OFFSET_MS_MAX: Final = 27 * HOUR_MS
"""Larger differences are not measured: time zones are at most 26 hours apart."""
SAMPLE_PAIRS: Final = 200_000
"""Number of pairs that are read from the database."""
SAMPLE_CALL_IDS: Final = 40_000
"""Number of calls of the smaller file that are looked up by Call-ID; more would not change the result."""
RARE_NUMBER_PAIRS: Final = 300
"""With this many pairs of calls to rarely called numbers, no other pairs are needed."""
RINGING_STEP_MS: Final = 500
"""Ringing times are compared in steps of this length."""
SAMPLE_CALLS_OURS: Final = 5_000
SAMPLE_CALLS_THEIRS: Final = 2_000_000
"""Number of calls of each file that are compared by talk time."""


def measure_clock_offset(db: DuckDBPyConnection, ours: str, theirs: str, near_ms: int = 0) -> ClockOffset:
    """Return the clock offset between two tables of calls.

    near_ms: tolerance for the time of a call in both tables, after the correction; 0: determined from the calls.
    """
    found = [fit_clock_offset(_find_pairs(db, ours, theirs, moment), moment) for moment in (START_TIME, ANSWER_TIME)]
    # Files with a single time do not say which one it is: take the one on which both files agree best.
    best = min(found, key=lambda clocks: clocks.rank)
    return replace(best, near_ms=near_ms, far_ms=near_ms) if near_ms else best


def measure_offset_of_unmatched_calls(db: DuckDBPyConnection, clocks: ClockOffset) -> ClockOffset | None:
    """Return the clock offset of the unmatched calls, None if too few of them agree on an offset.

    If a clock was changed during the day, the calls on one side of the change do not match with the offset in
    ``clocks``. They need an offset of their own.
    """
    return fit_remaining_offset(_find_pairs_by_number(db, "alone_ours", "alone_theirs", "recorded"), clocks)


def _find_pairs(db: DuckDBPyConnection, ours: str, theirs: str, moment: str) -> list[Pair]:
    """Find calls that are in both files; return the other carrier's times, and how much later they are than ours."""
    pairs = _find_pairs_by_call_id(db, ours, theirs, moment)
    return pairs if len(pairs) >= CALL_ID_PAIRS else _find_pairs_by_number(db, ours, theirs, moment)


def _find_pairs_by_number(db: DuckDBPyConnection, ours: str, theirs: str, moment: str) -> list[Pair]:
    """Find calls that are in both files, recognised by the called number. The result is like that of ``_find_pairs``.

    A call to a rarely called number is recognised by the number alone. If there are too few such calls, calls to other
    numbers are used as well, if their ringing and talk times agree.
    """
    for seldom in (1, RARE_CALLS_MAX):
        numbers = f"""SELECT number, unnest(list({moment})) AS moment FROM {{}}
            GROUP BY number HAVING count(*) <= {seldom}"""
        pairs = db.execute(f"""SELECT b.moment, b.moment - a.moment FROM ({numbers.format(ours)}) a
            JOIN ({numbers.format(theirs)}) b USING (number)
            WHERE abs(b.moment - a.moment) <= {OFFSET_MS_MAX} LIMIT {SAMPLE_PAIRS}""").fetchall()
        if len(pairs) >= RARE_NUMBER_PAIRS:
            return pairs
    # If few numbers are called again and again, recognise calls by their ringing and talk time.
    for likeness, at_least in ((f"coalesce(rang_ms, 0) // {RINGING_STEP_MS}", RINGING_STEP_MS), ("0", TALK_MS_MIN)):
        sides = (
            f"""SELECT number, talk_ms // {TALK_STEP_MS} AS talk, {likeness} AS rang, {moment} AS moment FROM {side}
                WHERE greatest(talk_ms, {"rang_ms" if at_least == RINGING_STEP_MS else "0"}) > {at_least}
                ORDER BY hash(row) LIMIT {most}"""
            for side, most in ((ours, SAMPLE_CALLS_OURS), (theirs, SAMPLE_CALLS_THEIRS))
        )
        alike = db.execute(f"""SELECT b.moment, b.moment - a.moment FROM ({next(sides)}) a JOIN ({next(sides)}) b
            USING (number, talk, rang) WHERE abs(b.moment - a.moment) <= {OFFSET_MS_MAX} LIMIT {SAMPLE_PAIRS}""")
        pairs += alike.fetchall()
        if len(pairs) >= RARE_NUMBER_PAIRS:
            break
    return pairs


def _find_pairs_by_call_id(db: DuckDBPyConnection, ours: str, theirs: str, moment: str) -> list[Pair]:
    """Find calls that are in both files, recognised by the Call-ID. The result is like that of ``_find_pairs``.

    Call-IDs that occur more than once in a file are ignored. In large files, only a sample of the calls is compared.
    """
    counted = db.execute(f"SELECT least((SELECT count(*) FROM {ours}), (SELECT count(*) FROM {theirs}))").fetchone()
    parts = (counted or (0,))[0] // SAMPLE_CALL_IDS
    for part in (parts, 1) if parts > 1 else (1,):
        sides = [
            f"""SELECT call_key, any_value({moment}) AS moment FROM {side} WHERE call_key % {part} = 0
                GROUP BY call_key HAVING count(*) = 1"""
            for side in (ours, theirs)
        ]
        pairs = db.execute(f"""SELECT b.moment, b.moment - a.moment FROM ({sides[0]}) a JOIN ({sides[1]}) b
            USING (call_key) WHERE b.moment - a.moment IS NOT NULL LIMIT {SAMPLE_PAIRS}""").fetchall()
        if len(pairs) >= STRETCHES_MAX * STRETCH_PAIRS:
            break
    return pairs
