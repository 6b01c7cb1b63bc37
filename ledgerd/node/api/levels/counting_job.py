"""Counts the levels and flag rules in force as blocks become final, and earlier months on request.

Invariants:

- Each pair of conditions has the counts of one unbroken range of blocks. A new one begins at the final block and grows
  in both directions, so the alerts work at once, while the rest of the month is counted backwards.
- A thread only reads and counts. The event loop adds the results of a whole round at once, so a request never sees half
  a block, and all pairs that have caught up end at the same block.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from aiohttp import web

from consensus.held_blocks import read_held_blocks
from ledger.block import Header
from ledger.errors import ArchiveUnavailable, LedgerError
from ledger.state.transition import ChainState, block_time_ms
from ledger.state_entries import RuleEffect, WrittenRule
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.audit.chain.month_blocks import MonthBounds
from ledgerd.audit.chain.raw_blocks import read_final_block_range
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.governance.levels.counting_loop import TRAFFIC, Conditions
from ledgerd.governance.levels.level_history import read_final_block, read_final_header
from ledgerd.governance.levels.tally import BlockCounter, Tally, month_of
from ledgerd.governance.service_level import levels_in
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.levels.stored_tally import RECENT_MS, StoredTally, read_tally

JOB: Final = "counting service levels"
POLL_S: Final = 1.0
STEP_BLOCKS: Final = 2_000
STEP_RECORDS: Final = 20_000
"""A step ends with the block that reaches either limit, so that a request waits for it only briefly."""
PAUSE_S: Final = 0.005
"""Leaves the interpreter to the event loop between the steps of a long count."""
SAVE_INTERVAL_MS: Final = MINUTE_MS
RETRY_DELAY_MS: Final = MINUTE_MS
REQUEST_LIFETIME_MS: Final = 2 * MINUTE_MS
"""How long the job goes on counting something that nobody has asked for again."""


class MonthBlocks(NamedTuple):
    """The final blocks that a node has, and that can contain a month's calls."""

    month: str
    heights: range
    is_closed: bool
    lacks_earlier_blocks: bool


class _Goal(NamedTuple):
    """The blocks to count. Without a last height, they go on with the chain."""

    first_height: int
    last_height: int | None
    until_ms: int = 0

    def widened(self, other: _Goal | None) -> _Goal:
        if other is None:
            return self
        last = (
            None if self.last_height is None or other.last_height is None else max(self.last_height, other.last_height)
        )
        return _Goal(min(self.first_height, other.first_height), last, max(self.until_ms, other.until_ms))


class _Step(NamedTuple):
    heights: range
    time_ms: int
    tallies: dict[Conditions, Tally]


def find_month_blocks(node: Backend, final: ChainState, month: str) -> MonthBlocks:
    """Return the blocks to count for a month; for all months if it is empty. Reads the store, so use a thread."""
    first_held = read_held_blocks(node.store).first_height
    # The engine's final block may not be on disk yet.
    final_height = min(final.height, read_final_block_range(node.store, node.chain_id).final_height)
    heights = range(first_held, final_height + 1)
    is_closed = False

    def header_at(height: int) -> Header | None:
        return None if height < first_held else read_final_header(node.store, height)

    if month:
        bounds = MonthBounds(node.genesis, month, final.state.protocol, final.state.parameters.record_window_ms)
        heights = bounds.find_heights(header_at, final_height)
        is_closed = bool(heights) and bounds.is_closed_by(read_final_header(node.store, heights[-1]))
    return MonthBlocks(month, heights, is_closed, lacks_earlier_blocks=heights.start == first_held > 1)


def conditions_in_force(written: Iterable[WrittenRule]) -> set[Conditions]:
    """Return what a node counts without being asked: nothing, unless there is a level or a flag rule."""
    flags = [rule for rule in written if rule.verdict is RuleEffect.FLAG]
    levels = levels_in(flags)
    level_rules = [level.to_rule() for level in levels]
    counted = {Conditions.of_rule(rule.text) for rule in flags if rule not in level_rules}
    return {TRAFFIC, *counted, *map(Conditions.of_level, levels)} if flags else set()


class CountingJob:
    """Keeps the counts of a node.

    Attributes:
        tallies: what is being counted at present. Use them only in the event loop.
        current: the blocks of the final block's month, as of its first round; None without levels and flag rules.
    """

    def __init__(self, node: Backend) -> None:
        self.tallies: dict[Conditions, StoredTally] = {}
        self.current: MonthBlocks | None = None
        self._node = node
        self._requested: dict[Conditions, _Goal] = {}
        self._failed: dict[int, tuple[int, LedgerError]] = {}
        """For each height from which a step has failed: when to retry, and why."""
        self._counted_height = -1
        self._save_due_ms = 0
        self._is_requested = asyncio.Event()
        self._round_ended = asyncio.Event()
        self._reading: asyncio.Future[Any] | None = None

    def request(self, counted: Iterable[Conditions], blocks: MonthBlocks) -> None:
        """Have a month counted."""
        last_height = blocks.heights.stop - 1 if blocks.is_closed else None
        goal = _Goal(blocks.heights.start, last_height, steady_ms() + REQUEST_LIFETIME_MS)
        for conditions in counted:
            self._requested[conditions] = goal.widened(self._requested.get(conditions))
        self._is_requested.set()

    def has_counted(self, counted: Iterable[Conditions], blocks: MonthBlocks) -> bool:
        """Return whether the counts include all these blocks, and the same later ones."""
        ends = set()
        for conditions in counted:
            stored = self.tallies.get(conditions)
            if (
                stored is None
                or stored.from_height > blocks.heights.start
                or stored.to_height < blocks.heights.stop - 1
            ):
                return False
            ends.add(stored.to_height)
        return blocks.is_closed or len(ends) <= 1

    def obstacle(self, counted: Iterable[Conditions], blocks: MonthBlocks) -> LedgerError | None:
        """Return why a month cannot be counted any further at present."""
        for stored in filter(None, map(self.tallies.get, counted)):
            if stored.from_height > blocks.heights.start and stored.from_height - 1 in self._failed:
                return self._failed[stored.from_height - 1][1]
            if stored.to_height < blocks.heights.stop - 1 and stored.to_height + 1 in self._failed:
                return self._failed[stored.to_height + 1][1]
        return None

    async def wait_for(self, counted: list[Conditions], blocks: MonthBlocks, *, timeout_s: float) -> None:
        """Have a month counted, and wait until that is done, fails, or takes too long."""
        self.request(counted, blocks)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not self.has_counted(counted, blocks) and self.obstacle(counted, blocks) is None:
                    await self._round_ended.wait()

    async def run(self) -> None:
        """Count until cancelled."""
        poll = asyncio.create_task(poll_until(self._wake_if_due, POLL_S))
        try:
            while True:
                await self._is_requested.wait()
                self._is_requested.clear()
                with self._node.failed_jobs.attempt(JOB, LedgerError, get_log("levels").error, "counting failed"):
                    await self.count()
        finally:
            poll.cancel()
            # The store is about to be closed.
            await asyncio.wait([poll, *([self._reading] if self._reading else [])])

    def _wake_if_due(self) -> None:
        final = self._node.engine.final
        if final.height != self._counted_height and (self.tallies or conditions_in_force(final.chain.state.written)):
            self._is_requested.set()

    async def count(self) -> None:
        """Count all that is due, and save it at intervals. Raises LedgerError."""
        while await self.count_round():
            await self._save_if_due()
            await asyncio.sleep(PAUSE_S)
        await self._save_if_due()
        for _, error in self._failed.values():
            # A node need not have its archive. The months there are then partial.
            if not isinstance(error, ArchiveUnavailable):
                raise error

    async def count_round(self) -> bool:
        """Take a step at each end of each range that is short of its goal; return whether any is left."""
        final = self._node.engine.final.chain
        goals = await self._goals(final)
        for conditions in self.tallies.keys() - goals.keys():
            # Counts that cannot be saved are counted again if they are needed.
            with suppress(LedgerError):
                await self._save([self.tallies[conditions]])
            del self.tallies[conditions]
        final_height = min(final.height, read_final_block_range(self._node.store, self._node.chain_id).final_height)
        for conditions in goals.keys() - self.tallies.keys():
            last_height = goals[conditions].last_height or final_height
            self.tallies[conditions] = await self._read(partial(self._open, conditions, last_height, final_height))
        now_ms = steady_ms()
        self._failed = {height: failure for height, failure in self._failed.items() if failure[0] > now_ms}
        steps = []
        for heights, counted in self._gaps(goals, final_height).items():
            try:
                steps.append(await self._read(partial(self._count_step, heights, counted, final)))
            except LedgerError as error:
                self._failed[heights.start] = now_ms + RETRY_DELAY_MS, error
        for step in steps:
            for conditions, tally in step.tallies.items():
                self.tallies[conditions].add(step.heights, step.time_ms, tally)
        self._counted_height = final_height
        self._round_ended.set()
        self._round_ended = asyncio.Event()
        return bool(self._gaps(goals, final_height))

    async def _goals(self, final: ChainState) -> dict[Conditions, _Goal]:
        now_ms = steady_ms()
        in_force = conditions_in_force(final.state.written)
        month = month_of(block_time_ms(self._node.genesis, max(0, self._node.engine.final.slot)) // DAY_MS)
        if not in_force:
            self.current = None
        # A backfill may have brought earlier blocks.
        elif self.current is None or self.current.month != month or self.current.lacks_earlier_blocks:
            self.current = await self._read(partial(find_month_blocks, self._node, final, month))
        self._requested = {key: goal for key, goal in self._requested.items() if goal.until_ms > now_ms}
        goals = dict(self._requested)
        for conditions in in_force:
            assert self.current is not None
            goals[conditions] = _Goal(self.current.heights.start, None).widened(goals.get(conditions))
        return goals

    def _gaps(self, goals: dict[Conditions, _Goal], final_height: int) -> dict[range, list[Conditions]]:
        """Return the missing heights in the order in which to count them, each with the pairs that lack them."""
        gaps: dict[range, list[Conditions]] = {}
        for conditions, goal in goals.items():
            stored = self.tallies[conditions]
            later = range(stored.to_height + 1, min(goal.last_height or final_height, final_height) + 1)
            earlier = range(stored.from_height - 1, goal.first_height - 1, -1)
            for heights in (later, earlier):
                if heights and heights.start not in self._failed:
                    gaps.setdefault(heights, []).append(conditions)
        return gaps

    async def _read[T](self, work: Callable[[], T]) -> T:
        """Run work in a thread, for whose end ``run`` waits even if it is cancelled."""
        reading = asyncio.ensure_future(asyncio.to_thread(work))
        self._reading = reading
        return await asyncio.shield(reading)

    def _open(self, conditions: Conditions, last_height: int, final_height: int) -> StoredTally:
        """Return the stored counts, or else an empty range after ``last_height``."""
        store = self._node.store
        stored = read_tally(store, conditions)
        first_held = read_held_blocks(store).first_height
        # A repair may have taken the node back, or have left a gap between the counts and its blocks.
        if stored is not None and first_held - 1 <= stored.to_height <= final_height:
            return stored
        slot = read_final_header(store, last_height).slot if last_height >= first_held else self._node.engine.final.slot
        return StoredTally(conditions, last_height + 1, last_height, block_time_ms(self._node.genesis, max(0, slot)))

    def _count_step(self, gap: range, counted: list[Conditions], final: ChainState) -> _Step:
        store = self._node.store
        headers = []
        records = 0
        for height in gap[:STEP_BLOCKS]:
            headers.append(read_final_header(store, height))
            records += headers[-1].totals.records
            if records >= STEP_RECORDS:
                break
        headers.sort(key=lambda header: header.height)
        genesis = self._node.genesis
        counter = BlockCounter(counted, recent_ms=block_time_ms(genesis, final.slot) - RECENT_MS)
        for header in headers:
            if header.totals.records:
                counter.add(read_final_block(store, header.height))
        heights = range(headers[0].height, headers[-1].height + 1)
        return _Step(heights, block_time_ms(genesis, headers[-1].slot), counter.tallies())

    async def _save_if_due(self) -> None:
        if steady_ms() >= self._save_due_ms:
            self._save_due_ms = steady_ms() + SAVE_INTERVAL_MS
            await self._save(self.tallies.values())

    async def _save(self, tallies: Iterable[StoredTally]) -> None:
        unsaved = [stored for stored in tallies if not stored.is_saved]
        if unsaved:
            await self._node.write_rows([row for stored in unsaved for row in stored.rows()])
        for stored in unsaved:
            stored.mark_saved()


COUNTING_JOB: web.AppKey[CountingJob] = web.AppKey("counting job", CountingJob)
