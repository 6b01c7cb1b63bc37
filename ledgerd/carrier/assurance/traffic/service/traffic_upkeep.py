"""Runs the queries of the Traffic page and the alarms on the legs of the service's chains, and keeps their sums."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from threading import Lock
from typing import Final, NamedTuple, Protocol

from aiohttp import web

from ledger.errors import LedgerError, StoreError
from ledger.storage.durable_files import is_present
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.base.runtime.ticks import until_tick_s
from ledgerd.carrier.assurance.traffic.alarm_source import LegCalls
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRates
from ledgerd.carrier.assurance.traffic.leg_reader import Source, Sources, Span, current_sources, read_until_ms
from ledgerd.carrier.assurance.traffic.summing import QUIET_S, UNSUMMED_MAX, Summer
from ledgerd.carrier.assurance.traffic.table import (
    TrafficDatabase,
    TrafficTable,
    delete_database,
    delete_temporary_files,
)
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, FOREVER_MS, open_read_only
from ledgerd.carrier.billing.legs.rereading import reread_height
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.service.chain_runner import ChainRunner

UPDATE_INTERVAL_S: Final = 15.0
BUSY_LEGS: Final = 2_000
BUSY_INTERVAL_FACTOR: Final = 5 / 3
"""After an update with so many new legs, the next is later. A call still reaches the alarms within 30 seconds."""
WAIT_S: Final = 3.0
"""How long a request waits for the sums of the newest calls."""


class _Host(Protocol):
    carrier: Carrier
    chains: dict[str, ChainRunner]


class _PausedError(Exception):
    """The chains' databases must be left alone, so the work begins again later."""


class _Opened(NamedTuple):
    database: TrafficDatabase
    summer: Summer


class TrafficService:
    """The traffic of a running service.

    Attributes:
        updated: set when legs have changed.
        missing_chains: those that cannot be read, are catching up or are being read again.
        problem: why the last update of the sums failed; empty if it did not.
    """

    def __init__(self, host: _Host) -> None:
        self._host = host
        self._path = host.carrier.traffic
        self.updated = asyncio.Event()
        self.missing_chains: list[str] = []
        self.problem = ""
        self._opened: _Opened | None = None
        # A thread that needs several of these locks takes them in this order.
        self._writing = Lock()
        self._learning = Lock()
        self._checking = Lock()
        self._reading = Lock()
        self._comparing = Lock()
        self._opening = Lock()
        self._closed_sources: dict[Path, Source | None] = {}
        self._seen: Hashable = None
        self._announced: Hashable = None
        """The state of the chains when ``updated`` was last set."""
        self._compared: object = None
        """The state of the chains and the exchange rates when they were last compared with the sums."""
        self._legs = 0
        """Their number at that comparison."""
        self._used_s: float | None = None
        """When the database was last used; None once it has released its memory."""
        self._wanted = asyncio.Event()
        self._waiting = list[asyncio.Event]()
        self._resumed = asyncio.Event()
        self._is_stopped = False
        self._resumed.set()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Update the sums while the context is open. Enter it before the chains start."""
        # A chain may be about to remove the traces of deleted prefixes, which the sums have too.
        has_deleted = any(self._host.carrier.chains_path.glob(f"*/settlement/{FILE_NAME}.deleted"))
        (delete_database if has_deleted else delete_temporary_files)(self._path)
        task = run_in_background(self._run())
        try:
            yield
        finally:
            task.cancel()
            self._is_stopped = True
            await asyncio.to_thread(self._close, is_deleted=False)

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Read no chain's database while the context is open. Requests wait."""
        self._resumed.clear()
        try:
            await asyncio.to_thread(self._close, is_deleted=False)
            yield
        finally:
            self._resumed.set()

    def delete(self) -> None:
        """Delete the sums, which the next update rebuilds. This blocks. Raises OSError."""
        self._close(is_deleted=True)

    async def catch_up(self) -> bool:
        """Wait briefly until the sums have the calls that the accounts have now; return whether they do."""
        await self._resumed.wait()
        self._waiting.append(done := asyncio.Event())
        self._wanted.set()
        await wait_for_event(done, WAIT_S)
        return done.is_set()

    async def read[T](self, read: Callable[[TrafficTable], T]) -> T:
        """Return ``read(table)``, called in a thread. Views take turns, which limits memory. Raises StoreError."""

        def run() -> T:
            with self._reading, self._open().database.transaction(self._list_sources(), self._check_paused) as table:
                self._used_s = time.monotonic()
                return read(table)

        return await self._in_thread(run)

    async def check[T](self, check: Callable[[LegCalls, bool], T]) -> T:
        """Return ``check(calls, is_complete)``, called in a thread. Views do not wait for it. Raises StoreError."""

        def run() -> T:
            with self._checking:
                database, summer = self._open()
                sources = self._compare(summer)
                summer.sum_hours(sources, self._check_paused)
                self._used_s = self._used_s or time.monotonic()
                with database.transaction(sources, self._check_paused) as table:
                    return check(LegCalls(table, summer), len(current_sources(sources)) == len(sources))

        return await self._in_thread(run)

    async def learn(self, span: Span, learn: Callable[[LegCalls], None]) -> None:
        """Sum the outdated days of a span, and call ``learn`` in a thread. Checks do not wait. Raises StoreError."""

        def find_days() -> tuple[Summer, set[Span]]:
            with self._writing:
                _, summer = self._open()
                self._compare(summer)
                return summer, summer.find_outdated_days(span)

        def sum_step(days: set[Span]) -> set[Span]:
            with self._writing:
                _, summer = self._open()
                sources = self._compare(summer)
                days = days & summer.find_outdated_days(span)
                return days and days - summer.sum_latest(sources, days, self._check_paused)

        def run(summed_by: Summer) -> bool:
            with self._learning:
                database, summer = self._open()
                # Otherwise the sums may have been deleted meanwhile.
                if summer is summed_by:
                    self._used_s = time.monotonic()
                    with database.transaction(self._list_sources(), self._check_paused) as table:
                        learn(LegCalls(table, summer))
                return summer is summed_by

        is_learned = False
        while not is_learned:
            # Each day is summed once, because an import could keep changing it.
            summer, days = await self._in_thread(find_days)
            while days:
                days = await self._in_thread(partial(sum_step, days))
            is_learned = await self._in_thread(partial(run, summer))

    def read_rates(self) -> ExchangeRates:
        """Return the exchange rates; none if they are damaged, because fraud must still be found."""
        try:
            return ExchangeRates.load(self._host.carrier.exchange_rates)
        except LedgerError:
            return ExchangeRates()

    async def _in_thread[T](self, run: Callable[[], T]) -> T:
        while True:
            await self._resumed.wait()
            with suppress(_PausedError):
                return await asyncio.to_thread(run)

    async def _run(self) -> None:
        has_work = False
        waiting = list[asyncio.Event]()
        counted_legs = 0
        while True:
            is_busy = self._legs - counted_legs >= BUSY_LEGS
            counted_legs = self._legs
            delay_s = BUSY_INTERVAL_FACTOR * UPDATE_INTERVAL_S if is_busy else until_tick_s(UPDATE_INTERVAL_S)
            await wait_for_event(self._wanted, 0 if has_work else delay_s)
            self._wanted.clear()
            # Otherwise a burst would keep outdating the sums, long after the request that wanted them.
            is_finishing = bool(waiting) and not self._waiting
            waiting = waiting + self._waiting
            self._waiting = []
            try:
                has_work = await self._in_thread(
                    partial(self._update, is_wanted=bool(waiting), is_finishing=is_finishing)
                )
                self.problem = ""
            except (LedgerError, OSError) as error:
                text = error.sentence() if isinstance(error, LedgerError) else str(error)
                if text != self.problem:
                    get_log("service").warning("traffic update failed", error=text)
                self.problem = text
                has_work = False
            if self._seen != self._announced:
                self._announced = self._seen
                self.updated.set()
            while waiting and not has_work:
                waiting.pop().set()

    def _update(self, *, is_wanted: bool, is_finishing: bool) -> bool:
        """Sum some outdated periods, compact the sums or release memory; return whether more is left to do.

        Args:
            is_wanted: a view needs all periods, even those that are still changing.
            is_finishing: it does not need the legs that have arrived since the last update.
        """
        if self._opened is not None and self._opened.database.is_damaged:
            self._close(is_deleted=True)
        with self._writing:
            database, summer = self._open()
            sources = self._list_sources() if is_finishing and self._compared else self._compare(summer)
            quiet = [] if is_wanted or self.missing_chains else summer.find_quiet(now_ms())
            if quiet or (is_wanted and not summer.is_current):
                self._used_s = time.monotonic()
                summer.sum_latest(sources, quiet, self._check_paused)
                return not summer.is_current
            if is_wanted:
                return False
            is_idle = self._used_s is not None and time.monotonic() - self._used_s > 2 * QUIET_S
            if summer.compact(0 if is_idle else UNSUMMED_MAX):
                return True
            if is_idle and not self._checking.locked() and not self._learning.locked():
                with self._learning, self._checking, self._reading:
                    database.release_memory()
                    self._used_s = None
            return False

    def _compare(self, summer: Summer) -> Sources:
        """Find the outdated periods, if the chains or the exchange rates have changed. Return the chains."""
        with self._comparing:
            sources = self._list_sources()
            rates = self.read_rates()
            self._seen = tuple((name, source and source[1:]) for name, source in sources.items())
            if (state := (self._seen, rates.rates)) != self._compared:
                self._used_s = time.monotonic()
                summer.find_outdated(sources, rates, now_ms())
                self._legs = summer.stamp_of(Span(0, FOREVER_MS)).legs
                self._compared = state
            return sources

    def _list_sources(self) -> Sources:
        sources = dict[str, Source | None]()
        for chain in self._host.carrier.chains():
            path = chain.settlement / FILE_NAME
            runner = self._host.chains.get(chain.name)
            if not is_present(path):
                continue
            if runner is None and chain.is_closed:
                self._closed_sources[path] = self._closed_sources.get(path) or _closed_source(path)
            sources[chain.name] = self._closed_sources.get(path) if runner is None else _source_of(runner)
        self.missing_chains = sorted(sources.keys() - current_sources(sources).keys())
        return sources

    def _check_paused(self) -> None:
        if self._is_stopped:
            raise StoreError("the service is stopping")
        if not self._resumed.is_set():
            raise _PausedError

    def _open(self) -> _Opened:
        with self._opening:
            self._check_paused()
            if self._opened is None:
                database = TrafficDatabase(self._path)
                self._opened = _Opened(database, Summer(database))
            return self._opened

    def _close(self, *, is_deleted: bool) -> None:
        with self._writing, self._learning, self._checking, self._reading, self._opening:
            if self._opened is not None:
                self._opened.database.close()
            self._opened = self._compared = None
            if is_deleted:
                delete_database(self._path)
            else:
                delete_temporary_files(self._path)


TRAFFIC: Final = web.AppKey("traffic", TrafficService)


def _source_of(runner: ChainRunner) -> Source | None:
    import duckdb

    if (follower := runner.settlement.follower) is None:
        return None
    tables = follower.tables
    terms_version = follower.terms_version
    changes = follower.change_count
    try:
        dropped = tables.fetch_cached("SELECT count(*) FROM book.dropped_day")[0]
        if follower.caught_up.is_set() and not reread_height(tables):
            return Source(tables.snapshot, (tables, terms_version, dropped), changes)
    except duckdb.Error:
        return None
    return Source(tables.snapshot, None, None)


def _closed_source(path: Path) -> Source | None:
    import duckdb

    with suppress(StoreError, duckdb.Error), open_read_only(path) as tables:
        return Source(partial(open_read_only, path), path, None, until_ms=read_until_ms(tables))
    return None
