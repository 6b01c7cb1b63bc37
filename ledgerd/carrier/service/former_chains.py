"""Retires the chains that have a single partner without ledgerd, and opens one when it is read.

Source: docs/reference/stored-data.md, "Former chains".
"""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Final, Protocol

from ledger.errors import ConfigError, LedgerError, StoreError
from ledger.storage.durable_files import locked
from ledgerd.agent.chain_agent import RETAIN_S, ChainAgent
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.threads import run_in_thread
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.carrier.billing.accounts.former_vaults import open_vault
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.installation.own_chains import account_names, read_own_partner
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.service.account_api.api.extension import SETTLEMENT_API
from ledgerd.carrier.service.account_api.page_requests import page_requester
from ledgerd.carrier.service.chain_runner import ChainHost, ChainRunner
from ledgerd.carrier.service.chain_settings import settlement_settings
from ledgerd.carrier.service.own_chain import ensure_own_chain
from ledgerd.node.programs.extensions import Extensions
from ledgerd.node.programs.ledgerd import running_node
from ledgerd.setup.config.options import AgentConfig, NodeConfig

POLL_S: Final = 0.1
STEP_INTERVAL_S: Final = 1.0
RETRY_DELAY_S: Final = 600.0
DRAIN_S: Final = 60.0
"""How long a partner's new calls are held for its chain to record the earlier ones."""
IDLE_S: Final = 120.0
"""A former chain's node stops after this long without a request."""


class MoveHost(ChainHost, Protocol):
    """What a move needs from the service."""

    carrier: Carrier
    platform: AgentConfig
    chains: dict[str, ChainRunner]

    def update_routes(self) -> None:
        """Give the router the present chains."""

    def paused_router(self) -> AbstractAsyncContextManager[Router]:
        """Yield the router between two steps."""


class _FormerRunner(ChainRunner):
    """Runs only the node of a chain."""

    async def _run_node(self, config: NodeConfig) -> None:
        with open_vault(self.chain, wait_s=0) as vault:
            pages = page_requester(self.chain.settlement)
            extensions = Extensions(load_settlement_api=lambda: SETTLEMENT_API, ask_settlement=pages)
            async with running_node(
                config, self.stop, serve=self._serve, vault=vault, extensions=extensions
            ) as running:
                self.running = running
                self.error = ""
                try:
                    await self.stop.wait()
                finally:
                    self.running = None


class FormerChains:
    """Moves one account at a time. A chain whose account cannot be moved keeps running.

    Attributes:
        failures: by chain, why its last move failed.
        move_count: grows with each account that leaves its chain.
    """

    def __init__(self, host: MoveHost) -> None:
        self._host = host
        self._log = get_log("service")
        self._moving = asyncio.Lock()
        self._opening = asyncio.Lock()
        self._open: dict[str, tuple[ChainRunner, asyncio.Task[None]]] = {}
        self._readers = Counter[str]()
        self._read_s = dict[str, float]()
        self._unfinished = host.carrier.former_chains()
        self._arriving = {chain.path.name for chain in self._unfinished if _has_account(chain)}
        self._copied: ChainRunner | None = None
        """The chain whose account is being copied. The service may remove it before the move has ended."""
        self.failures: dict[str, str] = {}
        self.failed_jobs = FailedJobs()
        self.move_count = 0
        self._unread = set[str]()
        """The partners whose accounts have moved, and whose calls the carrier's chain may not have read yet."""
        self._retry_s: dict[str, float] = {}
        self._retention_s = 0.0
        self._stop = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin to move accounts, if any has a chain of its own."""
        chains = self._host.carrier.chains()
        if self._unfinished or any(chain.has_single_account for chain in chains):
            self._task = asyncio.create_task(self._run(), name="former chains")

    async def close(self) -> None:
        """Wait for a copy that is being made, and stop the nodes."""
        self._stop.set()
        if self._task is not None:
            await self._task
        await self._stop_nodes(list(self._open))

    def is_arriving(self, name: str) -> bool:
        """Return whether the account of a chain has left it, and the carrier's chain does not serve it yet."""
        if any(runner.chain.name == name for runner in self._left_chains()):
            return True
        if name in self._host.chains:
            return False
        own = self._host.chains.get(self._host.carrier.own_chain.name)
        if name in self._arriving and own is not None and any(move.chain == name for move in own.moves.values()):
            self._arriving.remove(name)
        return name in self._arriving

    def _left_chains(self) -> Iterator[ChainRunner]:
        """Return the chains that an account has just left."""
        runners = filter(None, (self._copied, *self._host.chains.values()))
        return (runner for runner in runners if runner.is_moving and runner.chain.has_moved)

    def is_about_to_move(self, partner: str) -> bool:
        """Return whether a partner's account is still on a chain of its own, and its move has not failed."""
        runners = (runner for name, runner in self._host.chains.items() if name not in self.failures)
        return any(partner in runner.partners and runner.chain.has_single_account for runner in runners)

    async def is_any_between_chains(self) -> bool:
        """Return whether a sum over all chains would count an account twice, or lack it."""
        own = self._host.chains.get(self._host.carrier.own_chain.name)
        for partner in list(self._unread):
            if own is None or await asyncio.to_thread(_has_arrived, own, partner):
                self._unread.discard(partner)
        return any(self._left_chains()) or bool(self._unread)

    def lacks_checks(self, name: str) -> bool:
        """Return whether the invoice checks of a former chain may not have followed its account yet."""
        return any(chain.path.name == name for chain in self._unfinished)

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Neither move data nor run a former chain until the ``with`` block ends."""
        async with self._moving, self._opening:
            await self._stop_nodes(list(self._open))
            yield

    @asynccontextmanager
    async def reading(self, chain: Chain) -> AsyncIterator[ChainRunner]:
        """Yield a former chain once its node runs, or has failed to start."""
        name = chain.name
        async with self._opening:
            await poll_until(lambda: chain.path.name not in self._host.chains or self._stop.is_set(), POLL_S)
            if self._stop.is_set():
                raise StoreError("the service is stopping")
            if name not in self._open:
                started = _FormerRunner(chain, self._host.platform, self._host)
                self._open[name] = started, asyncio.create_task(started.run(), name=f"chain {name}")
            runner, task = self._open[name]
            self._readers[name] += 1
        try:
            await poll_until(lambda: runner.running is not None or bool(runner.error) or task.done(), POLL_S)
            runner.set_tokens()
            yield runner
        finally:
            self._readers[name] -= 1
            self._read_s[name] = time.monotonic()

    async def _stop_nodes(self, names: list[str]) -> None:
        for runner, task in [self._open.pop(name) for name in names]:
            runner.stop.set()
            await task

    async def _run(self) -> None:
        while not self._stop.is_set():
            await self._finish_moves()
            for runner in list(self._host.chains.values()):
                if _can_move(runner) and self._is_due(runner.chain.name):
                    await self._attempt(runner.chain.name, self._move(runner))
                    await self._finish_moves()
            await self._apply_retention()
            async with self._opening:
                unread = [name for name in self._open if not self._readers[name]]
                await self._stop_nodes([name for name in unread if time.monotonic() > self._read_s[name] + IDLE_S])
            await asyncio.sleep(STEP_INTERVAL_S)

    def _is_due(self, name: str) -> bool:
        return not self._stop.is_set() and time.monotonic() >= self._retry_s.get(name, 0)

    async def _attempt(self, name: str, step: Awaitable[None]) -> bool:
        try:
            async with self._moving:
                await step
        except Exception as error:  # noqa: BLE001 - whatever ends one move must not end the others
            reason = error.sentence() if isinstance(error, LedgerError) else repr(error)
            self._log.warning("moving an account failed", chain=name, error=reason)
            self._retry_s[name] = time.monotonic() + RETRY_DELAY_S
            self.failures[name] = reason
            return False
        self.failures.pop(name, None)
        return True

    def _own_agent(self) -> ChainAgent | None:
        own = self._host.chains.get(self._host.carrier.own_chain.name)
        return None if own is None else own.agent

    async def _move(self, runner: ChainRunner) -> None:
        host = self._host
        chain = runner.chain
        if chain.read_settings().peers:
            raise ConfigError("another machine also runs this chain", hint="Remove the peers from its chain.toml")
        await asyncio.to_thread(_create_own_chain, host.carrier)
        await self._wait_until(lambda: self._own_agent() is not None, "the carrier's chain is not running")
        own = self._own_agent()
        agent = runner.agent
        follower = runner.settlement.follower
        if own is None or agent is None or follower is None:
            return
        await asyncio.to_thread(host.conversions.adopt_retention, agent.vault, own.vault, host.carrier.own_chain)
        settlement = settlement_settings(chain, runner.make_client()).settlement
        try:
            async with host.paused_router():
                runner.is_moving = True
                self._copied = runner
                host.update_routes()
            async with agent.without_retries():
                await self._wait_until(lambda: not agent.backlog, "it has calls that are not recorded yet")
                try:
                    move = host.conversions.move_account
                    await run_in_thread(partial(move, chain, settlement, follower.tables, agent.vault))
                finally:
                    # A move may fail after its rename, and the service may have stopped the chain by then.
                    if chain.has_moved:
                        await self._retire(runner)
        finally:
            self._copied = None
            if not chain.has_moved:
                runner.is_moving = False
            host.routes_changed.set()

    async def _retire(self, runner: ChainRunner) -> None:
        runner.stop.set()
        self._unfinished.append(runner.chain.as_former())
        self._arriving.add(runner.chain.name)
        self._unread |= runner.partners
        self.move_count += 1
        self._log.info("account moved to the carrier's chain", chain=runner.chain.name)
        self._host.routes_changed.set()
        await poll_until(lambda: runner.api is None, POLL_S)

    async def _wait_until(self, condition: Callable[[], bool], problem: str) -> None:
        deadline_s = time.monotonic() + DRAIN_S
        await poll_until(lambda: condition() or self._stop.is_set() or time.monotonic() > deadline_s, POLL_S)
        if not condition():
            raise StoreError(problem)

    async def _finish_moves(self) -> None:
        for chain in list(self._unfinished):
            if (agent := self._own_agent()) is None or chain.path.name in self._host.chains:
                continue
            if self._is_due(chain.name) and await self._attempt(chain.name, self._finish(chain, agent)):
                self._unfinished.remove(chain)
                self.failures.pop(chain.path.name, None)

    async def _finish(self, chain: Chain, own_agent: ChainAgent) -> None:
        await asyncio.to_thread(self._host.conversions.finish_move, chain)
        await own_agent.reload_dead_letters()

    async def _apply_retention(self) -> None:
        """Apply the policy of the carrier's vault to the former vaults, which have no agent to do so."""
        agent = self._own_agent()
        if time.monotonic() < self._retention_s or agent is None or (time_ms := agent.confirmed_time_ms) is None:
            return
        self._retention_s = time.monotonic() + RETAIN_S
        async with self._moving:
            await asyncio.to_thread(self._delete_expired, agent, time_ms)

    def _delete_expired(self, agent: ChainAgent, time_ms: int) -> None:
        for chain in self._host.carrier.former_chains():
            log = self._log.bind(chain=chain.name)
            job = f"deleting expired private fields of chain {chain.name}"
            with (
                self.failed_jobs.attempt(job, LedgerError, log.error, "retention: deletion failed"),
                open_vault(chain) as vault,
            ):
                if (policy := agent.vault.erasure.retention) != vault.erasure.retention:
                    vault.erasure.set_retention(policy)
                for month in vault.erasure.apply_retention(time_ms):
                    log.info("retention: month deleted", month=month.what, records=month.records, held=month.held)
                vault.erasure.note_confirmed_time(time_ms)


def _has_account(former: Chain) -> bool:
    """Return whether the account of a former chain is on the carrier's chain, and was not removed since."""
    with suppress(StoreError, ValueError):
        return read_own_partner(former.settlement) in account_names(former.carrier.own_chain.settlement)
    return False


def _has_arrived(own: ChainRunner, partner: str) -> bool:
    """Return whether the carrier's chain has a moved account's calls, or itself reports that it lacks them. Blocks."""
    import duckdb

    follower = own.settlement.follower
    if follower is None or partner in own.unreadable:
        return True
    with suppress(duckdb.Error):
        return partner in own.moves and partner in follower.billing_zones() and follower.wait_until_synced(0, 0)
    return False


def _can_move(runner: ChainRunner) -> bool:
    follower = runner.settlement.follower
    is_running = runner.agent is not None and follower is not None and follower.caught_up.is_set()
    return is_running and runner.accounts is not None and not runner.chain.is_carriers_own


def _create_own_chain(carrier: Carrier) -> None:
    with locked(carrier.invitations_path):
        ensure_own_chain(carrier)
