"""Turns counts into each member's verdicts and figures for a month, and those into words.

Source: docs/operate/service-levels.md, "Verdicts".
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.cdr import AudioBand, MosKind, QualityMethod
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.schemas.levels import (
    LevelDay,
    LevelResult,
    LevelResults,
    MemberFigures,
    MonthResults,
    MosSum,
    Verdict,
)
from ledgerd.governance.levels.counting_loop import TRAFFIC, Conditions, LevelCounts, TrafficCounts
from ledgerd.governance.levels.tally import Cell, MonthTally, Tally, add_columns, date_of, month_of
from ledgerd.governance.service_level import PPM, Level, format_limit

EARLY_DAYS: Final = 7
EARLY_BAD_CALLS_MIN: Final = 3


class AdoptedLevel(NamedTuple):
    """A level, with the block and the time of the decision that adopted it, if they are known."""

    level: Level
    height: int | None = None
    time_ms: int | None = None


class MonthLevels(NamedTuple):
    """The levels in force at a month's end, and the block of the last decision on written rules before then."""

    levels: Sequence[AdoptedLevel]
    vote_height: int | None = None

    @property
    def counted(self) -> list[Conditions]:
        """Return what has to be counted for the month's results."""
        return [TRAFFIC, *(Conditions.of_level(adopted.level) for adopted in self.levels)]


class CountedRange(NamedTuple):
    """How far a month has been counted; see ``MonthResults``."""

    month: str
    to_height: int
    to_time_ms: int
    is_closed: bool = False
    is_partial: bool = False


def month_results(
    counted: CountedRange, levels: MonthLevels, tallies: Mapping[Conditions, Tally], members: Iterable[str]
) -> MonthResults:
    """Return the results of these members, and of all others that have records in the month."""
    cells = {key: tallies[key].months.get(counted.month, MonthTally()).by_member() for key in levels.counted}
    names = sorted({*members, *cells[TRAFFIC]})
    level_results = []
    for level, height, time_ms in levels.levels:
        by_member = cells[Conditions.of_level(level)]
        results = LevelResults(
            name=level.name,
            max_ppm=level.max_ppm,
            covered_if=level.covered,
            bad_if=level.bad,
            adopted_height=height,
            adopted_ms=time_ms,
            members=[
                level_result(level, name, by_member.get(name, {}), is_partial=counted.is_partial) for name in names
            ],
        )
        level_results.append(results)
    return MonthResults(
        **counted._asdict(),
        vote_height=levels.vote_height,
        levels=level_results,
        members=[_figures(name, cells[TRAFFIC].get(name, {})) for name in names],
    )


def only_member(results: MonthResults, member_id: str) -> MonthResults:
    """Return results without those of other members."""
    levels = [
        replace(level, members=[result for result in level.members if result.member_id == member_id])
        for level in results.levels
    ]
    return replace(results, levels=levels, members=[each for each in results.members if each.member_id == member_id])


def level_result(level: Level, member_id: str, cells: Mapping[Cell, list[int]], *, is_partial: bool) -> LevelResult:
    """Return a member's result for some days."""
    total = LevelCounts(*add_columns(cells.values()))
    days = {date_of(cell.day): LevelCounts(*columns) for cell, columns in cells.items()}
    return LevelResult(
        member_id=member_id,
        verdict=verdict_of(level.max_ppm, total.covered, total.bad, is_partial=is_partial),
        covered=total.covered,
        bad=total.bad,
        unmeasured=total.unmeasured,
        user_covered=total.user_covered,
        user_bad=total.user_bad,
        days=[LevelDay(day, counts.covered, counts.bad, counts.unmeasured) for day, counts in days.items()],
    )


def _figures(member_id: str, cells: Mapping[Cell, list[int]]) -> MemberFigures:
    total = TrafficCounts(*add_columns(cells.values()))._asdict()
    del total["mos_calls"], total["mos_milli"]
    mos = []
    for scale in sorted({cell.scale for cell in cells}):
        counts = TrafficCounts(*add_columns(columns for cell, columns in cells.items() if cell.scale == scale))
        if counts.mos_calls:
            parts = QualityMethod(scale // 100), AudioBand(scale // 10 % 10), MosKind(scale % 10)
            mos.append(MosSum(" ".join(part.name.lower() for part in parts), counts.mos_calls, counts.mos_milli))
    return MemberFigures(member_id=member_id, mos=mos, **total)


def level_in(results: LevelResults) -> Level:
    """Return the level that some results are for."""
    return Level(results.name, results.max_ppm, results.covered_if, results.bad_if)


def allowance_left(max_ppm: int, covered: int, bad: int) -> int:
    """Return how many more of these calls could have been bad within the limit; negative if it is exceeded."""
    return max_ppm * covered // PPM - bad


def verdict_of(max_ppm: int, covered: int, bad: int, *, is_partial: bool) -> Verdict:
    """Return the verdict on a member's month."""
    if is_partial:
        return "partial"
    if not covered:
        return "no verdict"
    return "breached" if allowance_left(max_ppm, covered, bad) < 0 else "met"


def is_worth_a_warning(max_ppm: int, result: LevelResult, time_ms: int) -> bool:
    """Return whether the share in the month of ``time_ms`` is above the limit, and not merely because it is young.

    The first bad call of a month often exceeds any limit. In the first week, the excess must therefore be more than
    two standard deviations of a Poisson count that is exactly at the limit.
    """
    excess_ppm = result.bad * PPM - max_ppm * result.covered
    if excess_ppm <= 0:
        return False
    is_early = int(date_of(time_ms // DAY_MS)[-2:]) <= EARLY_DAYS
    is_beyond_chance = result.bad >= EARLY_BAD_CALLS_MIN and excess_ppm**2 > 4 * max_ppm * result.covered * PPM
    return is_beyond_chance or not is_early


def format_share(part: int, whole: int) -> str:
    """Return a share in percent, rounded half up to two decimals; a dash if there is none."""
    if not whole:
        return "-"
    hundredths = (20_000 * part + whole) // (2 * whole)
    return f"{hundredths // 100}.{hundredths % 100:02} %"


def describe_result(max_ppm: int, result: LevelResult) -> str:
    """Return the counts behind a verdict, with all that they leave out, as a sentence without a full stop."""
    text = "no calls are covered"
    if result.covered:
        share = format_share(result.bad, result.covered)
        text = (
            f"{format_count(result.bad, 'bad call')} among {result.covered:,} covered, "
            f"which is {share} against a limit of {format_limit(max_ppm)}"
        )
    if result.unmeasured:
        text += f"; left out: {format_count(result.unmeasured, 'unmeasured record')}"
    if result.user_covered:
        share = format_share(result.bad + result.user_bad, result.covered + result.user_covered)
        records = format_count(result.user_covered, "record")
        text += f"; left out: {records} marked as users' own, with which the share is {share}"
    return text


def describe_range(results: MonthResults) -> str:
    """Return how far a month was counted, and whether its results can still change, as sentences."""
    text = f"Counted up to block {results.to_height:,}, dated {format_time(results.to_time_ms)}."
    if results.is_partial:
        return f"{text} The counts are partial, because earlier blocks that may contain calls are missing."
    if results.is_closed:
        return f"{text} The month is closed: no later block can add calls."
    if month_of(results.to_time_ms // DAY_MS) <= results.month:
        return f"{text} The month was not over then, so the results can still change."
    return f"{text} Late records can still change the results."


def describe_adoption(level: LevelResults) -> str:
    """Return when a level was adopted, as a sentence."""
    if level.adopted_ms is None:
        return "The block in which it was adopted was not available."
    day = date_of(level.adopted_ms // DAY_MS)
    return f"Adopted on {day}, in block {level.adopted_height:,}. It applies to that whole month."
