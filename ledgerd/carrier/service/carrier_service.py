"""The service: keeps the running chains, the intake and the routes in step with the carrier's directory.

Source: docs/operate/service.md.
"""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from aiohttp import web

from ledger.errors import LedgerError, StoreError
from ledger.genesis import chain_id_of
from ledger.storage.durable_files import is_present
from ledgerd.agent.building.record_builder import BuilderCopy
from ledgerd.agent.building.worker_pricing import PricingCopy
from ledgerd.base.http.access import Tokens
from ledgerd.base.http.local_api import LocalApi
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.disk_usage import DiskMonitor
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.keyfile import Token, read_tokens
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.tasks import cancel_tasks, wait_for_event
from ledgerd.base.runtime.ticks import until_tick_s
from ledgerd.carrier.billing.journal.own_journal import JournalEntry
from ledgerd.carrier.billing.legs.new_legs import NewLegs
from ledgerd.carrier.installation.chain_list import add_to_chain_list
from ledgerd.carrier.installation.directory import Carrier, Chain, ChainKeys
from ledgerd.carrier.installation.mail_outbox import MailOutbox
from ledgerd.carrier.installation.mail_server import read_mail_server
from ledgerd.carrier.installation.own_chains import OWN_SUFFIX
from ledgerd.carrier.installation.service_status import ServiceTask
from ledgerd.carrier.mediation.routed_calls.table import HISTORY_MS
from ledgerd.carrier.mediation.router.dead_calls import DeadCallFinder
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.router.trunk_changes import TrunkChanges, TrunkState
from ledgerd.carrier.mediation.trunks.move_gate import MoveGate
from ledgerd.carrier.mediation.trunks.trunks_file import check_for_older_trunks
from ledgerd.carrier.service.account import RunningAccount
from ledgerd.carrier.service.account_lag import AccountLag
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.chain_settings import read_platform, read_routing
from ledgerd.carrier.service.closing_notice import announce_closing
from ledgerd.carrier.service.conversions import Conversions
from ledgerd.carrier.service.destinations import ChainFacts, destinations_of
from ledgerd.carrier.service.former_chains import FormerChains
from ledgerd.carrier.service.own_chain import found_own_chain
from ledgerd.carrier.service.platform import RunningRouter, StartRouter, vault_of
from ledgerd.carrier.service.service_tls import ServiceTls
from ledgerd.setup.config.options import Address, AgentConfig
from p2p.transport import Transport

POLL_S: Final = 1.0
"""How often the directory is checked for changes."""


class _Started(NamedTuple):
    """The task of a chain, and the contents of its ``chain.toml`` when it was started."""

    task: asyncio.Task[None]
    settings: bytes


class CarrierService:
    """The chains and the intake of a carrier. Set ``api``, ``listen`` and ``certificate`` before ``run``.

    Attributes:
        chains: the open chains, by name.
        closed: the closed chains, by name.
        tokens: the tokens in ``tokens.json``.
        local_api: how the service's own agents and settlement call its API.
        trunks: the trunks of all partners.
        problems: by file, why its latest contents are not in use.
        disk: measures the whole directory; None at first.
        outbox: sends e-mail; None without a mail server.
    """

    api: Address
    listen: Address
    intake: RunningRouter

    def __init__(self, carrier: Carrier, running_intake: StartRouter, conversions: Conversions) -> None:
        """Read the directory. Raises ConfigError."""
        self.carrier = carrier
        self._running_intake = running_intake
        self.conversions = conversions
        self.tls = ServiceTls(carrier)
        self.chains: dict[str, ChainRunner] = {}
        self.closed: dict[str, ChainFacts] = {}
        self.problems: dict[Path, str] = {}
        self.disk: DiskMonitor | None = None
        self.outbox: MailOutbox | None = None
        self._mail_server = read_mail_server(carrier)
        self.failed_jobs = FailedJobs()
        self.alert_counts: dict[str, int] = {}
        self.anchor_task: ServiceTask | None = None
        self.account_lag = AccountLag(self.chains)
        self.dead_calls = DeadCallFinder()
        self.routes_changed = asyncio.Event()
        self.local_api = LocalApi("service", ["transactions", "private", "settle"])
        self._contents = self._read_files()
        self.tokens_in_force: Sequence[Token] = read_tokens(carrier.tokens)
        self.tokens = Tokens(self.tokens_in_force, now_ms)
        self.platform = read_platform(carrier)
        self.trunks = read_routing(self.carrier, self.platform)
        self._started: dict[str, _Started] = {}
        self._notices: dict[str, asyncio.Task[None]] = {}
        self._intake_stack = AsyncExitStack()
        self._intake_lock = asyncio.Lock()
        self._trunks_lock = asyncio.Lock()
        self.former = FormerChains(self)
        self.handover_lock = asyncio.Lock()
        self.moves_lock = asyncio.Lock()
        self.moves_due = asyncio.Event()
        self.move_gate = MoveGate()
        self.trunk_changes = TrunkChanges()
        self.moves_checked = asyncio.Event()
        """Set at the end of the next round of completing moves, which ``moves_due`` starts early."""
        self._log = get_log("service")

    @property
    def router(self) -> Router:
        """The router, which is replaced when ``agent.toml`` changes."""
        return self.intake.router

    @property
    def local_url(self) -> str:
        """The URL of the API on this machine."""
        return f"{self.carrier.api_url.rpartition(':')[0]}:{self.api.port}"

    @property
    def certificate(self) -> bytes:
        """The TLS certificate (DER) of ``listen``."""
        return self.tls.peers.certificate.der

    def reload_certificates(self) -> None:
        """Present the certificates in the files to new connections. An invalid one is logged, and does not apply."""
        has_failed = False
        for reload in (self.tls.reload_peer_certificate, self.tls.reload_api_certificate):
            try:
                reload()
            except LedgerError as error:
                has_failed = True
                self._log.error("configuration reload failed", error=error.sentence())
        # Each handshake signs the fingerprint of the certificate that its connection has.
        for runner in self.chains.values():
            if runner.running is not None and (transport := runner.running.node.driver.transport) is not None:
                transport.certificate = self.certificate
        if not has_failed:
            self._log.info("configuration reloaded")

    async def read_router[T](self, read: Callable[[Router], T]) -> T:
        """Return ``read(router)``, called in a thread. Waits while the router is being replaced."""
        async with self._intake_lock:
            return await asyncio.to_thread(read, self.router)

    @contextlib.asynccontextmanager
    async def paused_router(self) -> AsyncIterator[Router]:
        """Yield the router, which is neither replaced nor routes calls meanwhile."""
        async with self._intake_lock, self.router.stepping:
            yield self.router

    @property
    def own_runner(self) -> ChainRunner | None:
        """The carrier's chain; None until it has a partner without ledgerd."""
        return self.chains.get(self.carrier.own_chain.name)

    def accounts_with(self, partner: str) -> list[RunningAccount]:
        """Return a partner's accounts. It has two if it joined a chain after being added by name."""
        return [RunningAccount(partner, runner) for runner in self.chains.copy().values() if partner in runner.partners]

    def own_account(self, partner: str) -> RunningAccount | None:
        """Return a partner's account that is based on our records alone; None if it has none."""
        return next((account for account in self.accounts_with(partner) if account.runner.accounts), None)

    async def apply_step(self, account: RunningAccount, step: JournalEntry | None) -> None:
        """Add any step to an own account's journal, and route all further calls accordingly. Raises StoreError."""
        if step is not None:
            await asyncio.to_thread(account.files.journal.append, step)
        async with self.paused_router():
            account.runner.read_accounts()
            self.update_routes()

    def find_chain(self, name: str) -> tuple[ChainRunner | None, str]:
        """Return the open chain with a name, or the carrier's chain and the partner whose view has that name."""
        own = self.own_runner
        partner = name.removesuffix(OWN_SUFFIX)
        if own is None or name in self.chains:
            return self.chains.get(name), ""
        if partner != name and partner in own.partners:
            return own, partner
        # The name of a former chain may be shortened.
        return next(((own, moved) for moved, move in own.moves.items() if move.chain == name), (None, ""))

    def record_windows(self) -> dict[str, int]:
        """Return for how many milliseconds after its end each running chain accepts a call."""
        return {name: runner.agent.record_window_ms for name, runner in self.chains.items() if runner.agent is not None}

    async def wait_until_routed(self) -> None:
        """Wait for the calls that are on their way to a chain's agent."""
        await self.router.wait_until_routed()

    def transport_of(self, chain_id: bytes) -> Transport | None:
        """Return the transport of the running chain with an id."""
        nodes = (runner.running.node for runner in self.chains.values() if runner.running is not None)
        return next((node.driver.transport for node in nodes if node.chain_id == chain_id), None)

    def is_closed(self, chain_id: bytes) -> bool:
        """Return whether this carrier has closed the chain with an id."""
        return any(chain.chain_id == chain_id for chain in self.closed.values())

    def chain_facts(self) -> Iterator[ChainFacts]:
        """Yield the facts about each chain, closed ones included."""
        yield from self.closed.values()
        for runner in self.chains.values():
            is_current = runner.linking is not None and runner.linking.everyone is self.trunks.references
            yield _facts_of(runner)._replace(is_ready=is_current and runner.agent is not None)

    async def start(self) -> None:
        """Start the intake. Raises ConfigError or StoreError."""
        if self.carrier.settings.other_calls == self.carrier.name and not is_present(
            Chain(self.carrier, self.carrier.name).path
        ):
            found_own_chain(self.carrier, self.carrier.name, ChainKeys.generate())
        await self._check_trunks()
        await self._open_intake(self.platform)
        if self._mail_server is not None:
            self.outbox = MailOutbox(self.carrier.outbox, self._mail_server)

    async def measure_disk(self) -> None:
        """Measure the directory until cancelled."""
        self.disk = await asyncio.to_thread(DiskMonitor, self.carrier.path)
        await self.disk.run()

    async def run(self, stop: asyncio.Event) -> None:
        """Follow the directory until ``stop`` is set. Raises what has ended the router."""
        seen = None
        self.former.start()
        while not stop.is_set():
            is_changed = self.routes_changed.is_set()
            self.routes_changed.clear()
            if self.router.failure is not None:
                raise self.router.failure
            await self._apply_files()
            before = seen
            seen = _state_of_chains(self.carrier.chains_path)
            if is_changed or seen != before:
                self._list_chains()
                self._start_and_stop_chains()
                self._announce_closings()
                self.update_routes()
            await wait_for_event(self.routes_changed, until_tick_s(POLL_S))

    async def close(self) -> None:
        """Accept no more CDRs, and then stop all chains."""
        await self.former.close()
        await self._intake_stack.aclose()
        for runner in self.chains.values():
            runner.stop.set()
        await cancel_tasks(*self._notices.values())
        await asyncio.gather(*(started.task for started in self._started.values()))
        if self.outbox is not None:
            await asyncio.to_thread(self.outbox.close)

    def reload_trunks(self) -> None:
        """Read the trunks again. Raises ConfigError."""
        trunks = read_routing(self.carrier, self.platform)
        if trunks != self.trunks:
            self.trunks = trunks
            self.update_routes()

    async def _check_trunks(self) -> None:
        # On a full disk, the next change or start checks them again.
        with contextlib.suppress(StoreError):
            await asyncio.to_thread(check_for_older_trunks, self.carrier)

    def _read_files(self) -> dict[Path, bytes]:
        carrier = self.carrier
        return {file: _contents_of(file) for file in (carrier.tokens, carrier.agent_config, carrier.trunks)}

    async def _apply_files(self) -> None:
        await self._apply_file(self.carrier.tokens)
        await self._apply_file(self.carrier.agent_config)
        await self.apply_trunks()

    async def apply_trunks(self) -> None:
        """Apply any change of the trunks. The router calls this before each step, because a call keeps its trunks."""
        async with self._trunks_lock:
            await self._apply_file(self.carrier.trunks)

    async def _before_step(self, router: Router) -> None:
        await self.apply_trunks()
        await self._note_trunks(router)

    async def _note_trunks(self, router: Router) -> None:
        if not self.trunk_changes.is_current(router):
            with contextlib.suppress(StoreError):
                await asyncio.to_thread(self.trunk_changes.note_between_steps, router)

    async def read_trunk_state(self) -> TrunkState:
        """Return the trunks, with the changes whose calls may need a decision. Raises StoreError."""
        await self.apply_trunks()
        if not self.trunk_changes.is_current(self.router):
            # Otherwise, a request right after a change would wait for calls that are about to be ruled out.
            async with self.paused_router() as router:
                await self._note_trunks(router)
        return await self.read_router(self.trunk_changes.note)

    async def _apply_file(self, file: Path) -> None:
        """Apply a file if it has changed. If it is invalid, its earlier contents stay in use."""
        if (contents := _contents_of(file)) == self._contents[file]:
            return
        try:
            if file == self.carrier.tokens:
                self.reload_tokens()
            elif file == self.carrier.trunks:
                await self._check_trunks()
                self.reload_trunks()
            else:
                await self._reload_platform()
        except LedgerError as error:
            self.problems[file] = error.sentence()
            self._log.warning("file reload failed, keeping previous contents", what=file.name, error=error.sentence())
        else:
            self.problems.pop(file, None)
            self._log.info("file reloaded", what=file.name, file=str(file))
        # Only now, because the router's task may be cancelled meanwhile.
        self._contents[file] = contents

    def reload_tokens(self) -> None:
        """Read the tokens again. Raises ConfigError."""
        self.tokens_in_force = read_tokens(self.carrier.tokens)
        self.tokens.set_tokens(self.tokens_in_force)
        self.intake.api.set_tokens(self.tokens_in_force)
        for runner in self.chains.values():
            runner.set_tokens()

    async def _reload_platform(self) -> None:
        """Restart the intake with the new ``agent.toml``. The chains follow, unless only its sources have changed."""
        fresh = read_platform(self.carrier)
        trunks = read_routing(self.carrier, fresh)
        async with self._intake_lock:
            await self._intake_stack.aclose()
            try:
                await self._open_intake(fresh)
            except LedgerError:
                await self._open_intake(self.platform)
                raise
        self.platform = fresh
        self.trunks = trunks
        # A change that was applied during the restart would be lost. If it is invalid, its own reload reports that.
        with contextlib.suppress(LedgerError):
            self.reload_trunks()

    async def _open_intake(self, platform: AgentConfig) -> None:
        intake = self._running_intake(
            self.carrier, platform, self.trunks, self.tokens_in_force, accounts=self, tls=self.tls.api.context
        )
        self.intake = await self._intake_stack.enter_async_context(intake)
        self.router.plans.builders = self._builder_copies
        self.router.plans.pricing = self._pricing_copy
        self.router.before_step = partial(self._before_step, self.router)
        self.routes_changed.set()

    def _builder_copies(self) -> dict[str, BuilderCopy]:
        """Return the builder of each running chain. The router's thread calls this too."""
        agents = {name: runner.agent for name, runner in self.chains.copy().items()}
        return {name: copy for name, agent in agents.items() if agent is not None and (copy := agent.builder_copy)}

    @property
    def new_legs(self) -> NewLegs | None:
        """What prices the records of the carrier's chain, while that runs. Any thread may read this."""
        return next(filter(None, (runner.new_legs for runner in self.chains.copy().values())), None)

    def _pricing_copy(self) -> PricingCopy | None:
        return None if (new_legs := self.new_legs) is None else new_legs.pricing_copy

    def _list_chains(self) -> None:
        try:
            add_to_chain_list(self.carrier.path, [chain.name for chain in self.carrier.stored_chains()])
        except StoreError as error:
            # The chains have to start on a full disk too. Their next change or start adds them.
            get_log("service").warning("list of chains not updated", error=error.sentence())

    def _start_and_stop_chains(self) -> None:
        chains = self.carrier.chains()
        wanted = {chain.name: chain for chain in chains if not chain.is_closed}
        self.closed = {
            chain.name: self.closed.get(chain.name) or self._closed_facts(chain)
            for chain in chains
            if chain.name not in wanted
        }
        for name, (task, settings) in list(self._started.items()):
            runner = self.chains[name]
            if task.done():
                del self._started[name], self.chains[name]
            elif (
                name not in wanted
                or settings != _contents_of(runner.chain.settings_file)
                or _for_chains(runner.platform) != _for_chains(self.platform)
            ):
                runner.stop.set()
        for name in sorted(wanted.keys() - self.chains.keys()):
            settings = _contents_of(wanted[name].settings_file)
            self.chains[name] = runner = ChainRunner(wanted[name], self.platform, self)
            self._started[name] = _Started(asyncio.create_task(runner.run(), name=f"chain {name}"), settings)
            self._started[name].task.add_done_callback(lambda _: self.routes_changed.set())

    def _announce_closings(self) -> None:
        """Tell the partners of closed chains that have stopped. With an endpoint, the port for partners does so."""
        wanted = set() if self.carrier.settings.endpoint else self.closed.keys() - self.chains.keys()
        for name in self._notices.keys() - wanted:
            self._notices.pop(name).cancel()
        for name in wanted - self._notices.keys():
            self._notices[name] = run_in_background(announce_closing(Chain(self.carrier, name)))

    def _closed_facts(self, chain: Chain) -> ChainFacts:
        return _facts_of(ChainRunner(chain, self.platform, self))._replace(is_closed=True)

    def update_routes(self) -> None:
        """Give the router the present chains, agreements and trunks."""
        facts = [each for each in self.chain_facts() if each.is_closed or each.name not in self.closed]
        destinations = destinations_of(facts, self.carrier.name, self.carrier.settings.other_calls)
        agents = {name: take for name, runner in self.chains.items() if (take := runner.take_documents) is not None}
        self.router.store.earlier.vaults.by_chain = {
            chain.name: vault_of(chain, self.chains.get(chain.name), is_retired=chain.is_closed or chain.has_moved)
            for chain in self.carrier.stored_chains()
        }
        present = self.router.table
        if (present.assignments, present.destinations, self.router.chains) != (
            self.trunks.assignments,
            destinations,
            agents,
        ):
            self.router.set_routes(replace(self.trunks, destinations=destinations), agents)


SERVICE: Final = web.AppKey("service", CarrierService)


def _facts_of(runner: ChainRunner) -> ChainFacts:
    founded_ms = runner.genesis.genesis_time_ms if runner.genesis is not None else 0
    return ChainFacts(
        runner.chain.name,
        runner.is_shared,
        runner.partners,
        founded_ms,
        runner.cover,
        without_keys=runner.held_partners,
        chain_id=chain_id_of(runner.genesis) if runner.genesis is not None else b"",
        is_own_records=runner.accounts is not None,
        handovers=runner.handovers,
        takes_history=runner.accounts is not None and runner.record_window_ms > HISTORY_MS,
    )


def _for_chains(platform: AgentConfig) -> AgentConfig:
    """Return the platform's settings without those that only the intake uses."""
    return replace(platform, watch={}, partners={})


def _state_of_chains(folder: Path) -> dict[str, tuple[bytes, bool]]:
    """Return a value that changes when a chain is added, removed, closed or configured. Paths would be too slow."""
    try:
        with os.scandir(folder) as entries:
            paths = [entry.path for entry in entries]
    except OSError:
        return {}
    return {path: (_contents_of(f"{path}/chain.toml"), os.access(f"{path}/data/closed", os.F_OK)) for path in paths}


def _contents_of(file: Path | str) -> bytes:
    try:
        with open(file, "rb", buffering=0) as stream:  # noqa: PTH123 - also takes a string
            return stream.read()
    except OSError:
        return b""
