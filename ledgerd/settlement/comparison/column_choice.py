"""Chooses the columns for called number and talk time by comparing both files, if several are possible.

Both files have mostly the same calls. The right column of called numbers is therefore the one whose numbers are also in
the other file, and the right column of durations has the same durations as there. If nearly all durations differ by the
same factor, such as 60, the unit is wrong.
"""

from __future__ import annotations

from itertools import product
from typing import TYPE_CHECKING, Final

from ledgerd.tables.phone_numbers import LAST_DIGITS

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.settlement.comparison.call_file import CallFile, TalkSource

PAIRS_MAX: Final = 2_000
"""Number of calls in both files whose talk times are compared."""
PAIRS_MIN: Final = 3
"""At least this many calls must agree to choose a source of the talk time."""
TALK_TOLERANCE_MS: Final = 1_100
"""Tolerance for the talk time of one call: a carrier may cut off fractions of a second."""
TALK_MS_MIN: Final = 2_000
"""Shorter talk times are not compared, because they may be equal by chance."""
WRONG_UNIT_FACTOR: Final = 10
"""If the median talk times of the files differ by this factor, one of them is read in the wrong unit."""
RIGHT_UNIT_FACTOR: Final = 2
"""In the right unit they differ by less than this factor."""
ADVANTAGE_MIN: Final = 0.2
"""An unlikely column is chosen only if this share of the calls fits better than with the most likely column."""


def choose_ambiguous_columns(db: DuckDBPyConnection, ours: CallFile, theirs: CallFile) -> None:
    """Choose the columns for called number and talk time in both files, and the unit of the talk time.

    The choice is stored in the two files: ``columns["called"]``, and the first of ``talk_sources``.
    """
    if len(ours.called) > 1 or len(theirs.called) > 1:
        _choose_called_columns(db, ours, theirs)
    if len(ours.talk_sources) > 1 or len(theirs.talk_sources) > 1:
        _choose_talk_sources(db, ours, theirs)


def _choose_called_columns(db: DuckDBPyConnection, ours: CallFile, theirs: CallFile) -> None:
    """Choose the two columns with the most numbers in common; numbers that agree only in the last digits count half."""
    found = {}
    for mine, yours in product(ours.called, theirs.called):
        a, b = (
            f"(SELECT DISTINCT {file.called_sql(place)} AS number FROM {file.head})"
            for file, place in ((ours, mine), (theirs, yours))
        )
        same, alike = db.execute(f"""SELECT count(*) FILTER (a.number = b.number), count(DISTINCT a.number)
            FROM {a} a JOIN {b} b ON a.number % {LAST_DIGITS} = b.number % {LAST_DIGITS}""").fetchone() or (0, 0)
        found[mine, yours] = same + alike
    first = ours.columns["called"], theirs.columns["called"]
    best = max(found, key=lambda places: found[places])
    if found[best] > (1 + ADVANTAGE_MIN) * found[first]:
        ours.columns["called"], theirs.columns["called"] = best


def _choose_talk_sources(db: DuckDBPyConnection, ours: CallFile, theirs: CallFile) -> None:
    """Choose the source of the talk time in each file so that the talk times of as many calls as possible agree."""
    rows = db.execute(f"""SELECT a.talks, b.talks FROM ({_talk_time_samples_sql(ours)}) a
        JOIN ({_talk_time_samples_sql(theirs)}) b
        USING (digits) LIMIT {PAIRS_MAX}""").fetchall()
    agreed = {
        (mine, yours): sum(_is_same_duration(a[mine], b[yours]) for a, b in rows)
        for mine, yours in product(range(len(ours.talk_sources)), range(len(theirs.talk_sources)))
        if _is_match_conclusive(ours, mine, theirs.talk_sources[yours])
        and _is_match_conclusive(theirs, yours, ours.talk_sources[mine])
    }
    best = max(agreed.values())
    if best < PAIRS_MIN:
        _correct_talk_unit(db, ours, theirs)
        return
    # Sources are in order of likelihood by name: take the most likely pair that agrees nearly as well as the best.
    mine, yours = min((pair for pair, count in agreed.items() if count >= best - ADVANTAGE_MIN * len(rows)), key=sum)
    for file, place in ((ours, mine), (theirs, yours)):
        file.talk_sources.insert(0, file.talk_sources.pop(place))


def _correct_talk_unit(db: DuckDBPyConnection, ours: CallFile, theirs: CallFile) -> None:
    """Change the unit of the talk time in one file if its median is ten times longer or shorter than in the other file.

    This works even if no single call can be recognised in both files.
    """
    usual = []
    for file in (ours, theirs):
        talks = ", ".join(f"median({source.sql}) FILTER ({source.sql} > 0)" for source in file.talk_sources)
        usual.append(db.execute(f"SELECT {talks} FROM {file.head}").fetchone() or ())
    if not (usual[0][0] and usual[1][0]) or 1 / WRONG_UNIT_FACTOR < usual[0][0] / usual[1][0] < WRONG_UNIT_FACTOR:
        return
    found = [
        (max(mine[place] / other, other / mine[place]), file.name, place)
        for file, mine, other in ((ours, usual[0], usual[1][0]), (theirs, usual[1], usual[0][0]))
        for place, reading in enumerate(file.talk_sources)
        if reading.column == file.talk_sources[0].column >= 0 and mine[place]
    ]
    times, name, place = min(found, default=(WRONG_UNIT_FACTOR, "", 0))
    if times < RIGHT_UNIT_FACTOR:
        durations = ours.talk_sources if name == ours.name else theirs.talk_sources
        durations.insert(0, durations.pop(place))


def _is_match_conclusive(file: CallFile, source: int, other: TalkSource) -> bool:
    """Return whether ``file.talk_sources[source]`` must be right if its talk times equal those of the other file.

    Equal talk times prove nothing if both files may be read in the same wrong unit, or both with ringing time.
    other: the source of the talk time in the other file.
    """
    first, reading = file.talk_sources[0], file.talk_sources[source]
    if first.is_certain:
        return source == 0
    return (reading.is_usual or other.is_usual) and (reading.column == first.column or other.is_certain)


def _talk_time_samples_sql(file: CallFile) -> str:
    """Return SQL that selects calls to numbers that were called once, with the talk time by each possible source."""
    talks = ", ".join(source.sql for source in file.talk_sources)
    return f"""SELECT number % {LAST_DIGITS} AS digits, any_value(talks) AS talks
        FROM (SELECT {file.called_sql(file.columns["called"])} AS number, [{talks}] AS talks FROM {file.head})
        GROUP BY digits HAVING count(*) = 1"""


def _is_same_duration(ours_ms: int | None, theirs_ms: int | None) -> bool:
    return (
        ours_ms is not None
        and theirs_ms is not None
        and min(ours_ms, theirs_ms) >= TALK_MS_MIN
        and abs(ours_ms - theirs_ms) <= TALK_TOLERANCE_MS
    )
