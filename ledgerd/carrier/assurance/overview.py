"""Keeps all that the start page shows of the accounts, so that the page appears without waiting for any database.

Source: docs/settle/books.md, "Who owes whom".
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import msgspec
from aiohttp import web

from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.base.http.routes import Parameter, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.carrier.assurance.reconciliation.service.reconcile import reconcile
from ledgerd.carrier.backoffice.payments.money import CHAINS_AT_ONCE, MoneyKeeper
from ledgerd.carrier.billing.books.views import MoneyOverview
from ledgerd.carrier.billing.journal.own_accounts import OwnAccounts
from ledgerd.carrier.installation.reconciliation import Reconciliation
from ledgerd.carrier.service.account_api.page_service import ChainOverview, PageService
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.json_requests import read_query

WAIT_S: Final = 20.0
"""How long a request waits for changed chains, before it answers with their previous state."""
FIRST_READING_S: Final = 30.0
REFRESH_S: Final = 300.0
"""Interval at which changed chains are read without a request."""
_RECONCILIATION: Final = ""
"""The name of the task that is not for a chain."""


class ServiceOverview(msgspec.Struct, frozen=True):
    """What the start page shows of all accounts."""

    money: MoneyOverview | None
    chains: dict[str, ChainOverview]
    """The running chains with partners, as far as they have been read."""
    reconciliation: Reconciliation | None
    """Null until it has been computed."""
    money_error: str
    chain_errors: dict[str, str]
    reconciliation_error: str
    is_current: bool
    """False if any part is from an earlier reading, or is still missing."""


class _Query(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    previous: bool = False


class OverviewKeeper:
    """Reads each chain again after it has changed: on request, and otherwise at long intervals."""

    def __init__(self, service: CarrierService, money: MoneyKeeper) -> None:
        self._service = service
        self._money = money
        self._chains: dict[str, ChainOverview] = {}
        self._reconciliation: Reconciliation | None = None
        self._errors: dict[str, str] = {}
        self._versions: dict[str, Hashable] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._turn = asyncio.Semaphore(CHAINS_AT_ONCE)

    async def read(self, *, is_previous: bool = False) -> ServiceOverview:
        """Return the overview. is_previous: as it was last read, without reading anything."""
        deadline_s = time.monotonic() + WAIT_S
        if not is_previous:
            for name in self._running_chains():
                self._start_reading(name)
            self._start(_RECONCILIATION, self._reconcile)
            # Reading the accounts also yields their amounts, so these come second. But only the amounts report that a
            # chain was still starting, and that the other parts may lack its calls.
            if self._have_all_started():
                await self._wait(WAIT_S / 2)
        money = None
        money_error = ""
        wait_s = deadline_s - time.monotonic()
        try:
            money = self._money.previous_overview() if is_previous else await self._money.overview(wait_s)
        except LedgerError as error:
            money_error = error.sentence()
        if not is_previous:
            await self._wait(deadline_s - time.monotonic())
        names = self._running_chains()
        return ServiceOverview(
            money=money,
            chains={view: part for name in names if name in self._chains for view, part in self._split(name).items()},
            reconciliation=self._reconciliation,
            money_error=money_error,
            chain_errors={
                view: self._errors[name] for name in names if name in self._errors for view in self._views(name)
            },
            reconciliation_error=self._errors.get(_RECONCILIATION, ""),
            is_current=not (is_previous or self._tasks or (money is not None and money.updating)),
        )

    def _views(self, name: str) -> set[str]:
        """Return the names under which users know a chain."""
        runner = self._service.chains[name]
        return {runner.chain.name_for(partner) for partner in runner.partners}

    def _split(self, name: str) -> dict[str, ChainOverview]:
        """Return the overview of a chain, or of each partner's view of the carrier's chain."""
        whole = self._chains[name]
        chain = self._service.chains[name].chain
        if not chain.is_carriers_own:
            return {name: whole}
        views = defaultdict[str, ChainOverview](lambda: ChainOverview([], [], [], []))
        for account in whole.accounts:
            views[chain.name_for(account.partner)].accounts.append(account)
        for problem in whole.problems:
            views[chain.name_for(problem.partner)].problems.append(problem)
        for terms in whole.partners:
            views[chain.name_for(terms.partner)].partners.append(terms)
        return views

    def forget(self) -> None:
        """Discard the last reading, which may name a trunk that was erased since."""
        self._chains = {}
        self._versions = {}
        self._reconciliation = None

    @asynccontextmanager
    async def refreshing(self) -> AsyncIterator[None]:
        """Keep the previous overview recent until the ``with`` block ends."""
        task = run_in_background(self._keep_refreshing())
        try:
            yield
        finally:
            await cancel_tasks(task, *self._tasks.values())

    async def _keep_refreshing(self) -> None:
        seen: dict[str, Hashable] = {}
        await asyncio.sleep(FIRST_READING_S)
        while True:
            before = seen
            seen = {name: self._changes_of(name) for name in self._running_chains()}
            changed = [name for name in seen if seen[name] != before.get(name)]
            for name in changed:
                self._start_reading(name)
                await self._wait(None)
                # The next request reports what is wrong with the books.
                with suppress(LedgerError):
                    await self._money.refresh(only=name)
            if changed:
                self._start(_RECONCILIATION, self._reconcile)
            await asyncio.sleep(REFRESH_S)

    def _running_chains(self) -> list[str]:
        service = self._service
        runners = service.chains.items()
        return [name for name, each in runners if each.running and each.partners and name not in service.closed]

    def _have_all_started(self) -> bool:
        service = self._service
        followers = [each.settlement.follower for name, each in service.chains.items() if name not in service.closed]
        return all(follower is not None and follower.caught_up.is_set() for follower in followers)

    def _changes_of(self, name: str) -> Hashable:
        """Return a value that changes with the calls, messages and statements of a chain, and every day."""
        follower = self._service.chains[name].settlement.follower
        return follower and (id(follower), follower.change_count, follower.message_version, now_ms() // DAY_MS)

    def _steps_of(self, accounts: OwnAccounts) -> Hashable:
        """Return a value that changes with each closing, fee and note. None of these makes a block."""
        with suppress(LedgerError):
            return sum(accounts.revisions().values()), len(self._money.books.read().log)
        return None

    def _start_reading(self, name: str) -> None:
        runner = self._service.chains.get(name)
        if runner is None or runner.running is None:
            return
        if (pages := runner.settlement.pages) is None:
            self._errors[name] = "The settlement service is not running."
            self._versions.pop(name, None)
            return
        # Periods end and records become overdue without a new block.
        height = runner.running.node.engine.final.height
        minute = now_ms() // MINUTE_MS
        version = self._changes_of(name), height, minute, runner.accounts and self._steps_of(runner.accounts)
        if version != self._versions.get(name):
            self._start(name, partial(self._read_chain, name, pages, version))

    def _start(self, name: str, read: Callable[[], Awaitable[object]]) -> None:
        if name not in self._tasks:
            self._tasks[name] = asyncio.create_task(self._run(name, read))
            self._tasks[name].add_done_callback(lambda _: self._tasks.pop(name))

    async def _run(self, name: str, read: Callable[[], Awaitable[object]]) -> None:
        try:
            await read()
        except Exception as error:  # noqa: BLE001 - one chain must not hide the others
            self._versions.pop(name, None)
            if isinstance(error, LedgerError):
                self._errors[name] = error.sentence()
            else:
                get_log("service").error("explorer request failed", exc_info=error)
                self._errors[name] = "The service failed; see its log for details."

    async def _wait(self, timeout_s: float | None) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks.values(), timeout=timeout_s)

    async def _read_chain(self, name: str, pages: PageService, version: Hashable) -> None:
        async with self._turn:
            self._chains[name] = overview = await asyncio.to_thread(pages.read_chain_overview)
        self._versions[name] = version if overview.is_complete() else None
        self._errors.pop(name, None)

    async def _reconcile(self) -> None:
        self._reconciliation = await reconcile(self._service)
        self._errors.pop(_RECONCILIATION, None)


OVERVIEW: Final = web.AppKey("overview", OverviewKeeper)


async def get_overview(request: web.Request) -> ServiceOverview:
    """Return the amounts, accounts, disputes and agreements of all chains, and the reconciliation."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    query = read_query(request, _Query)
    return await request.app[OVERVIEW].read(is_previous=query.previous)


OVERVIEW_ROUTE: Final = Route(
    "GET",
    "/v1/overview",
    get_overview,
    "getOverview",
    "Get all that the start page shows of the accounts",
    parameters=[Parameter("previous", bool, "Respond at once with the last reading, instead of waiting for changes.")],
    roles=["settle-read"],
)
