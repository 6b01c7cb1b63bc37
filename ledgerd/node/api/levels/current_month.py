"""The levels of the current month as far as they are counted, for metrics and warnings. Nothing is read or waited for.

Source: docs/operate/service-levels.md, "Alarms".
"""

from typing import NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.base.schemas.levels import Breach, LevelResult, LevelWarning, MonthResults
from ledgerd.governance.levels.counting_loop import TRAFFIC, Conditions
from ledgerd.governance.levels.established import Judge
from ledgerd.governance.levels.measured_shares import find_collapses
from ledgerd.governance.levels.results import (
    AdoptedLevel,
    CountedRange,
    MonthLevels,
    describe_result,
    is_worth_a_warning,
    month_results,
)
from ledgerd.governance.service_level import Level, levels_in
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.levels.counting_job import CountingJob


class CurrentMonth(NamedTuple):
    """The results of the final block's month, and the breaches to warn of."""

    results: MonthResults
    breaches: list[Breach]


def current_month(node: Backend, job: CountingJob) -> CurrentMonth | None:
    """Return the current month; None without a level or flag rule. It has only the levels that the job has begun."""
    blocks = job.current
    if blocks is None or TRAFFIC not in job.tallies:
        return None
    state = node.engine.final.chain.state
    begun = [level for level in levels_in(state.written) if Conditions.of_level(level) in job.tallies]
    levels = MonthLevels([AdoptedLevel(level) for level in begun])
    stored = {conditions: job.tallies[conditions] for conditions in levels.counted}
    unfinished = {key for key, tally in stored.items() if tally.from_height > blocks.heights.start}
    last = stored[TRAFFIC]
    is_partial = blocks.lacks_earlier_blocks or bool(unfinished)
    counted = CountedRange(blocks.month, last.to_height, last.to_time_ms, is_partial=is_partial)
    results = month_results(counted, levels, {key: each.tally for key, each in stored.items()}, state.members)
    breaches = [
        Breach(level.name, blocks.month, result.member_id, _sentence(level, blocks.month, result))
        for level, level_results in zip(begun, results.levels, strict=True)
        for result in level_results.members
        if Conditions.of_level(level) not in unfinished and is_worth_a_warning(level.max_ppm, result, last.to_time_ms)
    ]
    return CurrentMonth(results, breaches)


def breaches_of(node: Backend, job: CountingJob) -> list[Breach]:
    """Return the breaches to warn of."""
    month = current_month(node, job)
    return [] if month is None else month.breaches


def warnings_of(node: Backend, job: CountingJob) -> list[LevelWarning]:
    """Return the levels that are not established, and the collapses of a member's measured share."""
    month = current_month(node, job)
    if month is None:
        return []
    traffic = job.tallies[TRAFFIC]
    collapses = () if month.results.is_partial else find_collapses(traffic.tally, traffic.to_time_ms // DAY_MS)
    return [*Judge.of_month(node.genesis, month.results).doubts(month.results.levels), *collapses]


def _sentence(level: Level, month: str, result: LevelResult) -> str:
    return f"{result.member_id} is in breach of {level.name} in {month}: {describe_result(level.max_ppm, result)}"
