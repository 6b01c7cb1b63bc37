"""Endpoint ``GET /v1/levels/why``: ranks the groups of the member's own calls by their bad calls above a level's limit.

An analysis exists only in memory, until its result is fetched or nobody has asked for some seconds. An erasure
therefore has nothing to remove here.

Source: docs/operate/service-levels.md, "Find the cause of a breach".
"""

import asyncio
from bisect import bisect_left
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from aiohttp import web

from ledger.errors import ArchiveUnavailable, FieldError
from ledger.state.daily_record_digests import AHEAD_SLOTS
from ledger.state.transition import block_time_ms
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.month_blocks import has_call_shape, month_span_ms
from ledgerd.base.http.routes import Parameter, Route
from ledgerd.base.schemas.levels import LevelCauses, LevelCausesAnswer, LevelDay
from ledgerd.governance.levels.causes import ERASED, UNKNOWN, CauseCounter, PrivateGroups
from ledgerd.governance.levels.counting_loop import Conditions, LevelCounts
from ledgerd.governance.levels.level_history import read_final_block, read_final_header
from ledgerd.governance.levels.tally import MonthTally, date_of, judge_calls, month_of
from ledgerd.governance.service_level import Level
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.day_parameters import DAY, read_day, read_days
from ledgerd.node.api.levels.counting_job import COUNTING_JOB, PAUSE_S, CountingJob, find_month_blocks
from ledgerd.node.api.long_requests import WAIT_S, LongRequests
from ledgerd.node.api.month_levels import find_level, stored_final
from ledgerd.node.api.records.own_fields import ends_of, is_erased, require_vault
from ledgerd.node.api.vault_reader import VaultReader
from ledgerd.records.vault.call_destinations import shown_digits
from ledgerd.records.vault.vault import Vault

SAMPLE_CALLS: Final = 200_000
"""Of more covered calls, about this many are decrypted."""
SLICE_CALLS: Final = 1_000
SLICE_BLOCKS: Final = 500
"""A slice ends at either limit, so that the agent and other requests wait only briefly for the vault."""
PREFIX_DIGITS: Final = 4
"""Enough for a country code and an area or a mobile network."""
ANALYSES_MAX: Final = 4
_HASH_RANGE: Final = 1 << 32


class _Question(NamedTuple):
    level: Level
    days: range
    """Since 1970."""


class _Counted(NamedTuple):
    """The member's exact counts for some days, and the blocks that they are from."""

    days: list[LevelDay]
    heights: range
    is_partial: bool


class _Analysis:
    """Answers a question from the node's blocks, counts and vault."""

    def __init__(self, node: Backend, job: CountingJob) -> None:
        self._node = node
        self._job = job

    async def run(self, question: _Question, vault_reader: VaultReader) -> LevelCauses:
        """Return the rankings. Raises LedgerError."""
        node = self._node
        member_id = node.member_id or ""
        level = question.level
        counted = await self._count_days(level, member_id, question.days)
        covered = sum(day.covered for day in counted.days)
        counter = CauseCounter(member_id, partial(_find_groups, vault_reader.vault))
        slices = _slices(node, level, question.days, counted.heights, covered=covered)

        def count_slice(_vault: Vault) -> bool:
            judged = next(slices, None)
            counter.add(judged or ())
            return judged is not None

        # Closing the API waits for the reader's thread, so no slice outlives the store.
        while covered and await vault_reader.run(count_slice):  # noqa: ASYNC110 - a pause, not a poll
            await asyncio.sleep(PAUSE_S)
        return LevelCauses(
            level=level.name,
            member_id=member_id,
            max_ppm=level.max_ppm,
            first_day=date_of(question.days[0]),
            last_day=date_of(question.days[-1]),
            covered=covered,
            bad=sum(day.bad for day in counted.days),
            analysed=counter.calls,
            is_partial=counted.is_partial,
            days=counted.days,
            rankings=counter.rankings(level.max_ppm),
        )

    async def _count_days(self, level: Level, member_id: str, days: range) -> _Counted:
        job = self._job
        conditions = Conditions.of_level(level)
        final = await stored_final(self._node)
        months = [
            await asyncio.to_thread(find_month_blocks, self._node, final, month)
            for month in dict.fromkeys(map(month_of, days))
        ]
        blocks = months[-1]._replace(heights=range(months[0].heights.start, months[-1].heights.stop))
        obstacle = None
        while obstacle is None and not job.has_counted([conditions], blocks):
            await job.wait_for([conditions], blocks, timeout_s=WAIT_S)
            obstacle = job.obstacle([conditions], blocks)
        if obstacle is not None and not isinstance(obstacle, ArchiveUnavailable):
            raise obstacle
        stored = job.tallies[conditions]
        counts = {
            cell.day: LevelCounts(*columns)
            for month in months
            for cell, columns in stored.tally.months.get(month.month, MonthTally()).cells.items()
            if cell.member_id == member_id and cell.day in days
        }
        last_height = blocks.heights.stop - 1 if blocks.is_closed else stored.to_height
        return _Counted(
            [LevelDay(date_of(day), row.covered, row.bad, row.unmeasured) for day, row in sorted(counts.items())],
            range(max(blocks.heights.start, stored.from_height), min(last_height, stored.to_height) + 1),
            is_partial=months[0].lacks_earlier_blocks or obstacle is not None,
        )


def _slices(
    node: Backend, level: Level, days: range, heights: range, *, covered: int
) -> Iterator[Sequence[tuple[bytes, bool]]]:
    """Yield the member's covered calls for a ``CauseCounter``; of too many, those of some transactions."""
    store = node.store
    genesis = node.genesis

    def can_have_calls(height: int) -> bool:
        latest_ms = block_time_ms(genesis, read_final_header(store, height).slot + AHEAD_SLOTS)
        return latest_ms >= days.start * DAY_MS or not has_call_shape(genesis)

    def is_sampled(tx_id: bytes) -> bool:
        # An ID is a hash, so this follows no pattern of the traffic, and chooses the same ones each time.
        return int.from_bytes(tx_id[:4]) * covered < SAMPLE_CALLS * _HASH_RANGE

    judged: list[tuple[bytes, bool]] = []
    for height in heights[bisect_left(heights, True, key=can_have_calls) :]:
        if read_final_header(store, height).totals.records:
            block = read_final_block(store, height)
            for calls in judge_calls(block, Conditions.of_level(level), node.member_id or "", days, is_sampled):
                judged += calls
                while len(judged) >= SLICE_CALLS:
                    yield judged[:SLICE_CALLS]
                    del judged[:SLICE_CALLS]
        if height % SLICE_BLOCKS == 0:
            yield ()
    yield judged


def _find_groups(vault: Vault, keys: list[bytes]) -> dict[bytes, PrivateGroups]:
    return {key: _groups_of(fields) for key, (_, fields) in vault.routes_and_values(keys).items()}


def _groups_of(fields: Mapping[str, bytes]) -> PrivateGroups:
    if is_erased(fields):
        return PrivateGroups.all_named(ERASED)
    ends = ends_of(fields)
    callee = fields["callee"].decode("utf-8", "replace")
    digits = callee.removeprefix("+")
    shown = min(PREFIX_DIGITS, shown_digits(digits))
    prefix = callee[: len(callee) - len(digits) + shown] if shown else UNKNOWN
    return PrivateGroups(ends.gateways or [UNKNOWN], ends.sources or [UNKNOWN], prefix)


_ANALYSES: Final = web.AppKey("analyses of levels", LongRequests)


async def keep_analyses(app: web.Application) -> AsyncIterator[None]:
    """Give ``app`` its analyses, and end them with it."""
    app[_ANALYSES] = LongRequests(ANALYSES_MAX)
    yield
    await app[_ANALYSES].close()


async def get_level_causes(request: web.Request) -> LevelCausesAnswer:
    """Rank your own gateways, sources, prefixes, codecs and hours by their bad calls above a level's limit.

    The level is the one in force at the end of the last day's month. Repeat the request while `is_counting` is true.
    """
    request.app[CONTEXT].tokens.require(request, "private")
    if "level" not in request.query:
        raise FieldError("a level is required", where="level")
    node = request.app[CONTEXT].node
    today = block_time_ms(node.genesis, max(0, node.engine.final.slot)) // DAY_MS
    last = read_day(request, "to", today)
    days = read_days(request, first_by_default=min(last, month_span_ms(month_of(last))[0] // DAY_MS), last=last)
    question = _Question(await find_level(node, request.query["level"], month_of(last)), days)
    work = partial(_Analysis(node, request.app[COUNTING_JOB]).run, question, require_vault(request))
    causes = await request.app[_ANALYSES].wait_for(question, work)
    return LevelCausesAnswer(is_counting=causes is None, causes=causes)


ROUTES: Final = (
    Route(
        "GET",
        "/v1/levels/why",
        get_level_causes,
        "getLevelCauses",
        "Find where your own bad calls are",
        parameters=[
            Parameter("level", str, "The level's name.", is_required=True, example="good-calls"),
            Parameter("from", DAY, "The first day (UTC). By default, the first of the last day's month."),
            Parameter("to", DAY, "The last day (UTC), which is included. By default, today."),
        ],
        roles=["private"],
        errors=[404, 503],
    ),
)
