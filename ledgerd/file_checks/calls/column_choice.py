"""Settles what one call file leaves open by comparing it with the other, which has mostly the same calls.

The right column of called numbers is the one whose numbers are also in the other file, the right durations are equal to
those there, and the right order of day and month gives the same days.
"""

from dataclasses import replace
from datetime import timedelta
from itertools import product
from typing import TYPE_CHECKING, Final

from ledgerd.base.tables.phone_numbers import dialled_digits_sql

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.calls.talk_sources import TalkSource

DAYS_TOLERANCE: Final = timedelta(days=2)
"""The days of both files may differ by this much, because of time zones and calls past midnight."""
PAIRS_MAX: Final = 2_000
"""Number of calls in both files whose durations are compared."""
PAIRS_MIN: Final = 3
"""At least this many calls must agree to choose a source of the duration."""
TALK_TOLERANCE_MS: Final = 1_100
"""Tolerance for the duration of one call: a carrier may cut off fractions of a second."""
TALK_MS_MIN: Final = 2_000
"""Shorter durations are not compared, because they may be equal by chance."""
WRONG_UNIT_FACTOR: Final = 10
"""If the average durations of the files differ by this factor, one of them is read in the wrong unit."""
RIGHT_UNIT_FACTOR: Final = 2
"""In the right unit they differ by less than this factor."""
ADVANTAGE_MIN: Final = 0.2
"""An unlikely column is chosen only if this share of the calls fits better than with the most likely column."""


def choose_by_agreement(db: DuckDBPyConnection, ours: CallFile, theirs: CallFile) -> None:
    """Choose the date order, the called number and the source of the duration in both files."""
    _choose_date_orders(ours, theirs)
    if any(len(file.roles.candidates["called"]) > 1 for file in (ours, theirs)):
        _choose_called_columns(ours, theirs)
    if any(file.talk_sources[0].column is not None for file in (ours, theirs)):
        _choose_talk_sources(db, ours, theirs)


def _choose_date_orders(ours: CallFile, theirs: CallFile) -> None:
    if len(ours.date_orders) < 2 and len(theirs.date_orders) < 2:
        return
    mine, yours = (
        {order: (min(days), max(days)) for order, days in file.date_orders.items()} or {"": file.days()}
        for file in (ours, theirs)
    )

    def distance(orders: tuple[str, str]) -> timedelta:
        a, b = mine[orders[0]]
        c, d = yours[orders[1]]
        return abs(a - c) + abs(b - d)

    pairs = list(product(mine, yours))
    fitting = [pair for pair in pairs if distance(pair) <= min(map(distance, pairs)) + 2 * DAYS_TOLERANCE]
    a, b = mine[fitting[0][0]]
    c, d = yours[fitting[0][1]]
    if a > d + DAYS_TOLERANCE or c > b + DAYS_TOLERANCE:
        return
    for file, orders in zip((ours, theirs), zip(*fitting, strict=True), strict=True):
        file.use_date_order(orders[0])
        if len(set(orders)) == 1:
            file.evidence["dates"] = "the other file covers the same days"


def _choose_called_columns(ours: CallFile, theirs: CallFile) -> None:
    """Choose the two columns with the most numbers in common; numbers that agree only in the last digits count half.

    Callers agree as well as called numbers do, so agreement settles the question only if one column has a known name.
    """
    numbers = {
        column: {digits.lstrip("+0") for digits in file.dialled_numbers(column)}
        for file in (ours, theirs)
        for column in file.roles.candidates["called"]
    }
    endings = {column: {digits[-7:] for digits in found} for column, found in numbers.items()}
    named = [
        [column for column in file.roles.candidates["called"] if column in file.roles.named_columns("called")]
        if "called" not in file.roles.by_content
        else []
        for file in (ours, theirs)
    ]
    common = {
        (a, b): len(numbers[a] & numbers[b]) + len(endings[a] & endings[b])
        for a, b in product(ours.roles.candidates["called"], theirs.roles.candidates["called"])
        if a in named[0] or b in named[1] or not any(named)
    }
    first = ours.columns["called"], theirs.columns["called"]
    best = max(common, key=lambda pair: common[pair])
    # Without names, a pair that agrees somewhat better may just be the callers.
    advantage = 1 + ADVANTAGE_MIN if any(named) else RIGHT_UNIT_FACTOR**2
    best = best if common[best] > advantage * common[first] else first
    for file, column in zip((ours, theirs), best, strict=True):
        file.roles.choose_called(column)
        if any(named) and 2 * len(endings[best[0]] & endings[best[1]]) >= min(len(endings[side]) for side in best):
            file.evidence["called"] = "the other file contains the same numbers"


def _choose_talk_sources(db: DuckDBPyConnection, ours: CallFile, theirs: CallFile) -> None:
    """Choose the source of the duration in each file so that as many calls as possible agree."""
    rows = db.execute(f"""SELECT a.talks, b.talks FROM ({_durations_sql(ours)}) a JOIN ({_durations_sql(theirs)}) b
        USING (digits) ORDER BY digits LIMIT {PAIRS_MAX}""").fetchall()
    agreed = {
        (mine, yours): sum(_is_same_duration(a[mine], b[yours]) for a, b in rows)
        for mine, yours in product(range(len(ours.talk_sources)), range(len(theirs.talk_sources)))
        if _is_match_conclusive(ours, mine, theirs.talk_sources[yours])
        and _is_match_conclusive(theirs, yours, ours.talk_sources[mine])
    }
    best = max(agreed.values())
    if best < max(PAIRS_MIN, ADVANTAGE_MIN * len(rows) / 2):
        _choose_unit_by_average(db, ours, theirs)
        return
    # Sources are in order of likelihood: take the most likely pair that agrees nearly as well as the best.
    near = [pair for pair, count in agreed.items() if count >= best * (1 - ADVANTAGE_MIN)]

    def unlikelihood(pair: tuple[int, int]) -> tuple[int, int]:
        sources = ours.talk_sources[pair[0]], theirs.talk_sources[pair[1]]
        return sum(source.column is not None and not _is_believable(source) for source in sources), sum(pair)

    places = min(near, key=unlikelihood)
    _use_sources(ours, theirs, places, "the other file contains the same durations")
    for file, other in ((ours, theirs), (theirs, ours)):
        if "talk" not in other.roles.by_content or other.talk_sources[0].column is None:
            file.evidence["talk"] = "the other file contains the same durations"


def _is_believable(source: TalkSource) -> bool:
    return source.has_known_unit or source.is_plausible


def _use_sources(ours: CallFile, theirs: CallFile, places: tuple[int, int], evidence: str) -> None:
    """Put two sources that agree first. If the unit of one is known, or the units differ, that proves the other's."""
    sources = [file.talk_sources.pop(place) for file, place in zip((ours, theirs), places, strict=True)]
    is_proven = any(source.has_known_unit for source in sources) or sources[0].unit_option != sources[1].unit_option
    for file, source in zip((ours, theirs), sources, strict=True):
        file.talk_sources.insert(
            0, replace(source, evidence=evidence) if is_proven and not source.has_known_unit else source
        )


def _choose_unit_by_average(db: DuckDBPyConnection, ours: CallFile, theirs: CallFile) -> None:
    """Choose the units in which the typical calls of both files are about equally long.

    This works even if no single call can be recognised in both files.
    """
    medians = []
    for file in (ours, theirs):
        talks = [file.talk_sql(source) for source in file.talk_sources if source.column is file.talk_sources[0].column]
        query = (
            f"SELECT {', '.join(f'median(nullif(greatest({talk}, 0), 0))' for talk in talks)} FROM {file.sample.head}"
        )
        medians.append(db.execute(query).fetchone() or ())
    factors = {
        (mine, yours): max(a / b, b / a)
        for (mine, a), (yours, b) in product(enumerate(medians[0]), enumerate(medians[1]))
        if a and b and not (mine and yours)
    }
    if factors.get((0, 0), 0) < WRONG_UNIT_FACTOR:
        if 0 < factors.get((0, 0), 0) < RIGHT_UNIT_FACTOR:
            _use_sources(ours, theirs, (0, 0), "the calls in the other file have similar durations")
        return

    def unlikelihood(pair: tuple[int, int]) -> tuple[bool, bool, float]:
        changed = ours.talk_sources if pair[0] else theirs.talk_sources
        return changed[0].has_known_unit, not changed[max(pair)].is_plausible, factors[pair]

    if fitting := [pair for pair, factor in factors.items() if factor < RIGHT_UNIT_FACTOR]:
        _use_sources(ours, theirs, min(fitting, key=unlikelihood), "the calls in the other file have similar durations")


def _is_match_conclusive(file: CallFile, place: int, other: TalkSource) -> bool:
    """Return whether one of a file's sources must be right if its durations equal those of the other file's source.

    Equal durations prove nothing if both files may be read in the same wrong unit, or both with ringing time.
    """
    first = file.talk_sources[0]
    source = file.talk_sources[place]
    if first.is_certain:
        return place == 0
    # Of columns without known names, the shortest may have something else, but longer ones may include ringing.
    is_open = "talk" in file.roles.by_content and not file.has_only_longer_durations()
    return (source.is_usual or other.is_usual) and (source.column is first.column or other.is_certain or is_open)


def _durations_sql(file: CallFile) -> str:
    """Return SQL that selects the calls to numbers that were called once, with their duration by each source."""
    talks = ", ".join(map(file.talk_sql, file.talk_sources))
    number = dialled_digits_sql(file.columns["called"].sql)
    return f"""SELECT right({number}, 7) AS digits, any_value([{talks}]) AS talks
        FROM {file.sample.head} GROUP BY digits HAVING count(*) = 1"""


def _is_same_duration(ours_ms: int | None, theirs_ms: int | None) -> bool:
    return (
        ours_ms is not None
        and theirs_ms is not None
        and min(ours_ms, theirs_ms) >= TALK_MS_MIN
        and abs(ours_ms - theirs_ms) <= TALK_TOLERANCE_MS
    )
