"""Runs the node, agent and settlement of one chain, and starts them again after a failure.

Source: docs/operate/service.md, "When a chain fails".
"""

import asyncio
import contextlib
import os
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

import structlog
from aiohttp import web

from ledger.errors import LedgerError, StoreDamaged
from ledger.genesis import Genesis
from ledger.partner_references import AgreementStarts
from ledger.storage.durable_files import is_present
from ledger.util.time_units import DAY_MS
from ledgerd.agent.agent import Agent
from ledgerd.agent.call_counts import CallCount
from ledgerd.agent.chain_agent import ChainAgent
from ledgerd.base.http.client_limits import ClientLimits
from ledgerd.base.http.connection_limits import PortLimits
from ledgerd.base.http.draining import drain_on_shutdown
from ledgerd.base.http.local_api import LocalApi
from ledgerd.base.runtime.file_owner import describe_permission_error, name_unusable_file
from ledgerd.base.runtime.keyfile import Token, make_private_directory, read_secret
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.base.runtime.threads import run_in_thread
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.carrier.billing.accounts.former_vaults import find_all_destinations
from ledgerd.carrier.billing.journal.own_accounts import OwnAccounts
from ledgerd.carrier.billing.journal.own_journal import Listing, Move, OwnJournal
from ledgerd.carrier.billing.legs.new_legs import NewLegs
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.billing.statements.sorted_numbers import LocalVault
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.installation.mail_outbox import MailOutbox
from ledgerd.carrier.installation.own_chains import (
    account_names,
    keeps_own_accounts,
)
from ledgerd.carrier.mediation.routed_calls.table import ChainReferences, Cover, RoutingTable
from ledgerd.carrier.mediation.router.chain_inlets import ChainInlet, Committer
from ledgerd.carrier.mediation.router.own_chain_agent import OwnChainAgent
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.trunks.move_gate import MoveGate
from ledgerd.carrier.service.account_api.api.extension import SETTLEMENT_API
from ledgerd.carrier.service.chain_settings import agent_settings, node_config, read_links, settlement_settings
from ledgerd.carrier.service.closing_notice import recall_closing, remember_closing
from ledgerd.carrier.service.conversions import Conversions
from ledgerd.carrier.service.destinations import cover_of_agreements
from ledgerd.carrier.service.link_key_check import LinkKeyState, check_link_keys
from ledgerd.carrier.service.local_settlement import local_page_requester, wake_after_final_blocks
from ledgerd.carrier.service.routed_posts import RoutedPosts
from ledgerd.carrier.service.settlement_service import SettlementControl, serve_settlement
from ledgerd.carrier.service.sole_copy import check_no_block_is_lost
from ledgerd.node.api.context import CDR_INTAKE, CONTEXT, ROUTER
from ledgerd.node.programs.extensions import Extensions
from ledgerd.node.programs.ledgerd import FOR_CLIENTS, STOP_SECONDS, RunningNode, running_node, serve_app
from ledgerd.node.service.node import Node
from ledgerd.node.service.snapshot_start import Stopped
from ledgerd.node.service.store_rebuild import can_rebuild, rebuild_store
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.partners.call_ids import SECRET_PURPOSE
from ledgerd.records.partners.partner_references import Partner
from ledgerd.records.vault.call_destinations import CallDestinations, DestinationQuery
from ledgerd.records.vault.key_files import derive_key
from ledgerd.records.vault.vault import RoutedRecords, Vault
from ledgerd.remote.local_client import LocalClient
from ledgerd.setup.config.options import Address, AgentConfig, NodeConfig
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from p2p.farewells import Farewells

RESTART_MIN_S: Final = 1.0
RESTART_MAX_S: Final = 60.0
CLOSING_S: Final = 20.0
POLL_S: Final = 1.0
"""How often a running chain checks for new agreements, members and trunks."""


class ChainHost(Protocol):
    """What a chain needs from the service."""

    api: Address
    listen: Address
    local_api: LocalApi
    outbox: MailOutbox | None
    tokens_in_force: Sequence[Token]
    trunks: RoutingTable
    """The trunks of all partners, without destinations."""
    routes_changed: asyncio.Event
    move_gate: MoveGate
    conversions: Conversions

    @property
    def local_url(self) -> str:
        """The URL of the API on this machine."""

    @property
    def certificate(self) -> bytes:
        """The TLS certificate (DER) of ``listen``."""

    @property
    def router(self) -> Router:
        """The present router."""

    async def wait_until_routed(self) -> None:
        """Wait for the calls that are on their way to a chain's agent."""


class ChainRunner:
    """One chain of the service.

    Attributes:
        genesis: None until it has been read.
        is_shared: whether the chain is a consortium's, or has come to have more than two members.
        partners: the other members, as far as they are known.
        error: why the chain is not running; empty while it runs or first starts.
        settlement_error: why its settlement is not running.
        running: the node and its agent; None while they are not running.
        api: serves the requests to the chain's API; None while nothing does.
        linking: the partners and agreements with which the agent builds records.
        link_keys: whether ``linking`` has the keys of the latest agreements.
        accounts: set if the chain keeps the accounts of partners that are not members.
        handovers: by such partner, from when its calls belong on another chain.
        listings: how each is listed.
        unreadable: those whose journals are damaged. Their calls wait.
        moves: by such partner, how its account came from a former chain.
        is_moving: whether this chain's account is moving to the carrier's chain. Its calls wait.
    """

    def __init__(self, chain: Chain, platform: AgentConfig, host: ChainHost) -> None:
        self.chain = chain
        self.platform = platform
        self.genesis: Genesis | None = None
        # Until its files can be read, a chain counts as the private one of the partner that it is named after.
        self.is_shared = False
        self.partners = frozenset({chain.name} - {chain.carrier.name, chain.carrier.own_chain.name})
        self.error = self.settlement_error = ""
        self.running: RunningNode | None = None
        self.api: web.AppRunner | None = None
        self.linking: ChainReferences | None = None
        self.link_keys = LinkKeyState()
        self.settlement = SettlementControl()
        self.config: NodeConfig | None = None
        self.stop = asyncio.Event()
        self._host = host
        self._database_lock = asyncio.Lock()
        self._is_declared_shared = False
        self.accounts: OwnAccounts | None = None
        self.handovers: dict[str, int] = {}
        self.listings: dict[str, Listing] = {}
        self.unreadable = frozenset[str]()
        self.moves: dict[str, Move] = {}
        self.is_moving = False
        self._revisions: dict[str, int] = {}
        self._new_legs: NewLegs | None = None
        self._call_secret = b""
        self._starts: AgreementStarts = {}
        self._url = f"{host.local_url}/chains/{chain.name}"
        self._log = get_log("service").bind(chain=chain.name)
        with contextlib.suppress(LedgerError):
            self._read_files()

    @property
    def agent(self) -> ChainAgent | None:
        """The chain's agent, while it can take calls."""
        running = self.running
        return None if running is None or self.stop.is_set() else running.agent

    @property
    def new_legs(self) -> NewLegs | None:
        """What prices the records of the carrier's chain, while it can take calls."""
        return None if self.agent is None else self._new_legs

    @property
    def take_documents(self) -> ChainInlet | None:
        """What gives the chain calls, while it can take them.

        A private chain collects them first, because the size of a transaction would show its partner their share.
        """
        if isinstance(agent := self.agent, OwnChainAgent):
            return Committer(agent.commit_sides, agent.last_late_batch)
        return agent.add_documents if isinstance(agent, Agent) else None

    @property
    def sole_partner(self) -> str:
        """The partner whose calls are the only ones that the chain can have; otherwise empty."""
        return "" if self.is_shared or self.chain.is_carriers_own else next(iter(self.partners), "")

    @property
    def held_partners(self) -> frozenset[str]:
        """The partners whose calls must wait although the chain runs."""
        if self.is_moving:
            return self.partners
        unknown_to_agent = self.partners - self.linking.members if self.linking is not None else frozenset()
        return self.link_keys.held_partners | self.unreadable | unknown_to_agent

    @property
    def agreements(self) -> list[str]:
        """The partners with whom there is, or was, an agreement on this chain."""
        return sorted({link.member_id for link in self.linking.links}) if self.linking is not None else []

    @property
    def cover(self) -> dict[str, Cover]:
        """What the agreements with each partner cover."""
        return cover_of_agreements(self.linking.links, self._starts) if self.linking is not None else {}

    @property
    def expected_cover(self) -> dict[str, Cover]:
        """The same, but with the first day of an agreement whose terms settlement has yet to read."""
        links = self.linking.links if self.linking is not None else ()
        first_days = {(link.member_id, link.number): link.day * DAY_MS for link in links}
        return cover_of_agreements(links, {**first_days, **self._starts, **self.settlement.starts})

    @property
    def record_window_ms(self) -> int:
        """The chain's record window; that of its genesis while it is not running."""
        if self.running is not None:
            return self.running.node.state.parameters.record_window_ms
        return (DEFAULT_PARAMETERS if self.genesis is None else self.genesis.parameters).record_window_ms

    def journal_of(self, partner: str) -> OwnJournal | None:
        """Return the journal of an account; None if the chain has its steps. Raises LedgerError."""
        return None if self.accounts is None else self.accounts.of(partner).journal

    def former_chain(self, partner: str) -> Chain | None:
        """Return the chain on which a partner's account began; None if it began here, or that one was deleted."""
        # Settlement may find a new account before ``moves`` has it.
        account = self.accounts.find(partner) if self.accounts is not None else None
        if account is None or not account.revision or (move := account.journal.move) is None:
            return None
        chain = Chain(self.chain.carrier, move.chain).as_former()
        return chain if is_present(chain.path) else None

    def with_present_trunks(self, profile: CarrierProfile) -> CarrierProfile:
        """Return the agent's profile with the trunks that were last saved, which reach the agent a moment later."""
        everyone = self._host.trunks.references
        linking = profile.linking
        if not isinstance(linking, ChainReferences) or linking.everyone is everyone:
            return profile
        partners = _partners_among(everyone.partners, self.partners)
        return replace(profile, linking=replace(linking, partners=partners, everyone=everyone))

    def make_client(self) -> LocalClient:
        """Return a client with which threads call the chain's routes."""
        return LocalClient(self._host.local_api, self._url)

    def set_tokens(self) -> None:
        """Give the chain's API the service's present tokens."""
        if self.api is not None and CONTEXT in self.api.app:
            self.api.app[CONTEXT].tokens.set_tokens(self._host.tokens_in_force)

    @asynccontextmanager
    async def pausing_settlement(self) -> AsyncIterator[None]:
        """Keep the settlement database closed until the ``with`` block ends. Calls are still recorded."""
        self.settlement.stop()
        async with self._database_lock:
            yield

    async def run(self) -> None:
        """Run the chain until ``stop`` is set."""
        structlog.contextvars.bind_contextvars(chain=self.chain.name)
        await self._keep_running(self._run_once, self.stop, self._report_failure)

    async def _keep_running(
        self, work: Callable[[], Awaitable[None]], stop: asyncio.Event, report: Callable[[Exception], None]
    ) -> None:
        """Repeat ``work`` until ``stop`` is set, with a growing pause after each failure."""
        pause_s = RESTART_MIN_S
        clock = asyncio.get_running_loop().time
        while not stop.is_set():
            began_s = clock()
            try:
                await work()
            except Stopped:
                return
            except Exception as error:  # noqa: BLE001 - whatever ends one chain must not end the others
                report(error)
                pause_s = RESTART_MIN_S if clock() - began_s > RESTART_MAX_S else pause_s
                await wait_for_event(stop, pause_s)
                pause_s = min(2 * pause_s, RESTART_MAX_S)

    def _report_failure(self, error: Exception) -> None:
        self.error = _describe(error, self.chain.path)
        self._log.error("chain failed, restarting it", error=self.error, **_traceback_of(error))

    def _report_settlement_failure(self, error: Exception) -> None:
        self.settlement_error = _describe(error, self.chain.settlement)
        self._log.error("settlement failed, restarting it", error=self.settlement_error, **_traceback_of(error))

    def _read_files(self) -> None:
        chain = self.chain
        if keeps_own_accounts(chain.settlement):
            self.partners = frozenset(account_names(chain.settlement))
            self._revisions = {}
            self.accounts = OwnAccounts(chain.settlement, read_secret(chain.member_secret), chain.carrier.name)
        self._call_secret = derive_key(read_secret(chain.carrier.secret), SECRET_PURPOSE)
        self._is_declared_shared = chain.read_settings().shared
        self.genesis = chain.read_genesis()
        self._set_members([member.member_id for member in self.genesis.members])
        self.read_accounts()

    def read_accounts(self) -> None:
        """Apply new accounts that are based on our records alone, and their new steps. Raises StoreError."""
        if self.accounts is None or (revisions := self.accounts.revisions()) == self._revisions:
            return
        handovers = {name: self.accounts.of(name).journal.handover_ms for name, steps in revisions.items() if steps}
        self.handovers = {name: from_ms for name, from_ms in handovers.items() if from_ms is not None}
        self.listings = {name: self.accounts.of(name).journal.listing for name in handovers}
        removed = {name for name, listing in self.listings.items() if listing.standing == "removed"}
        self.handovers = {name: from_ms for name, from_ms in self.handovers.items() if name not in removed}
        self.partners = frozenset(revisions.keys() - removed)
        self.unreadable = frozenset(revisions.keys() - handovers)
        self._revisions = revisions
        self.moves = {name: move for name in handovers if (move := self.accounts.of(name).journal.move)}
        self.settlement.woken.set()
        self._host.routes_changed.set()

    def _set_members(self, members: Sequence[str]) -> None:
        if self.accounts is None:
            self.partners = frozenset(members) - {self.chain.carrier.name}
            self.is_shared = self._is_declared_shared or len(self.partners) > 1

    async def _run_once(self) -> None:
        is_rebuild_off = self.config is not None and self.config.rebuild == "no"
        self._read_files()
        async with self._database_lock:
            await asyncio.to_thread(check_no_block_is_lost, self.chain)
        config = node_config(self.chain, self.platform)
        self.config = config = replace(config, rebuild="no") if is_rebuild_off else config
        try:
            await self._run_node(config)
        except StoreDamaged as damage:
            if self.genesis is None or not can_rebuild(config, damage):
                raise
            self.error = "the store is damaged and is being rebuilt from peers"
            if not await rebuild_store(config, self.genesis, damage, self._serve, self.stop):
                # Not tried again as long as the damaged index works: the chain lacks a node during each attempt.
                self.config = replace(config, rebuild="no")

    async def _run_node(self, config: NodeConfig) -> None:
        pages = local_page_requester(self.chain.settlement, lambda: self.settlement)
        async with running_node(
            config,
            self.stop,
            serve=self._serve,
            start_agent=self._running_agent,
            extensions=Extensions(load_settlement_api=lambda: SETTLEMENT_API, ask_settlement=pages),
            has_own_accounts=self.chain.is_carriers_own,
        ) as running:
            assert running.agent is not None
            assert running.node.driver.transport is not None
            # Until the next SIGHUP, the port keeps its certificate, even if the file was replaced.
            running.node.driver.transport.certificate = self._host.certificate
            farewells = running.node.driver.transport.farewells
            if not running.node.status().peers:
                recall_closing(self.chain, farewells)
            ending = asyncio.Event()
            settlement = asyncio.create_task(
                self._keep_running(
                    partial(self._run_settlement, running.agent, ending), ending, self._report_settlement_failure
                )
            )
            waking = run_in_background(wake_after_final_blocks(running.node.events, lambda: self.settlement))
            self.running = running
            self.error = ""
            self._host.routes_changed.set()
            self._log.info("chain started", partners=sorted(self.partners))
            if self.is_shared:  # Any other chain needs all its members by design.
                running.node.warn_without_fault_tolerance()
            if not running.node.identity.is_known:
                self._log.warning("waiting for admission", key_id=running.node.identity.connection_key.key_id.hex())
            try:
                await self._watch(running, running.agent, farewells)
            finally:
                remember_closing(self.chain, farewells)
                self.running = None
                self._host.routes_changed.set()
                waking.cancel()
                ending.set()
                self.settlement.stop()
                await settlement

    async def _watch(self, running: RunningNode, agent: ChainAgent, farewells: Farewells) -> None:
        """Keep the agent's partners up to date until the chain is to stop. Raises what has ended one of its parts."""
        node = running.node
        driver = running.node.start()
        events = [asyncio.create_task(event.wait()) for event in (self.stop, agent.ended)]
        ends: set[asyncio.Future[Any]] = {driver, running.index_damage, *events}
        links = os.fspath(self.chain.links)
        seen = tuple[object, ...]()

        def has_news() -> bool:
            nonlocal seen
            self.read_accounts()
            # Each block, at least the heartbeat, also has the files read again.
            before = seen
            seen = (node.engine.head.slot, _version_of(links), farewells.absence, self.settlement.starts)
            is_current = self.linking is not None and self.linking.everyone is self._host.trunks.references
            has_new_partners = self.linking is not None and not self.partners <= self.linking.members
            return seen != before or not is_current or has_new_partners or bool(self.link_keys.held_partners)

        try:
            while await _wait_for_news(has_news, ends):
                await self._update_linking(node, agent)
                if (starts := self.settlement.starts) and starts != self._starts:
                    self._starts = starts
                    self._host.routes_changed.set()
                remember_closing(self.chain, farewells)
        finally:
            for event in events:
                event.cancel()
        failure = running.index_damage.result() if running.index_damage.done() else node.driver.failure
        failure = failure or agent.failure or (driver.exception() if driver.done() else None)  # type: ignore[assignment]
        if failure is not None:
            raise failure
        if self.chain.is_closed:
            await _finish_building(agent)

    async def _update_linking(self, node: Node, agent: ChainAgent) -> None:
        before = self.linking
        linking = self._read_linking(node, agent.profile.record_key)
        if linking != before or before is None or linking.everyone is not before.everyone:
            await agent.set_partner_references(linking)
            # Only now may the router send calls that need them.
            self.linking = linking
            self._host.routes_changed.set()
        self._check_link_keys(node, linking, agent.profile.record_key)

    def _check_link_keys(self, node: Node, linking: ChainReferences, secret: bytes) -> None:
        before = self.link_keys
        self.link_keys = check_link_keys(self.chain, node, self.partners, linking.links, secret)
        if self.link_keys != before:
            self._host.routes_changed.set()
        for partner in sorted(self.link_keys.lost - before.lost):
            self._log.error("link keys are missing, holding calls", partner=partner, see="ledgerctl doctor")

    def _read_linking(self, node: Node, secret: bytes) -> ChainReferences:
        self._set_members(list(node.state.members))
        everyone = self._host.trunks.references
        links = read_links(self.chain, secret)
        return ChainReferences(
            _partners_among(everyone.partners, self.partners),
            links,
            self.is_shared and self.platform.links_on == "all",
            everyone=everyone,
            tags_accounts=self.chain.is_carriers_own,
            call_secret=self._call_secret,
            sole_partner=self.sole_partner,
            members=self.partners.union(self.listings),
        )

    @asynccontextmanager
    async def _running_agent(self, node: Node, vault: Vault) -> AsyncIterator[ChainAgent]:
        secret = read_secret(self.chain.member_secret)
        self.linking = self._read_linking(node, secret)
        self._check_link_keys(node, self.linking, secret)
        settings = agent_settings(self.chain, self.platform, self.linking, url=self._url, api=self._host.local_api)
        settings = replace(settings, is_admitted=lambda: node.identity.member_id is not None)
        moved_counts = [CallCount(*count) for move in self.moves.values() for count in move.counts]
        await asyncio.to_thread(self._host.conversions.before_agent, self.chain, vault, moved_counts)
        agent: ChainAgent
        if self.chain.is_carriers_own:
            self._new_legs = NewLegs(vault, settings.genesis)
            agent = OwnChainAgent(
                settings,
                vault,
                price_records=self._new_legs.price,
                manifested_batch=self._host.router.store.manifests.last_batch,
                wake_router=self._wake_router,
                open_leftover_spool=self._host.conversions.open_leftover_spool,
            )
        else:
            agent = Agent(replace(settings, collect=self._host.wait_until_routed), vault)
        try:
            agent.start()
            yield agent
        finally:
            await agent.stop()

    def _wake_router(self) -> None:
        self._host.router.hurry()

    async def _run_settlement(self, agent: ChainAgent, ending: asyncio.Event) -> None:
        self.settlement = control = SettlementControl(self._host.move_gate if self.chain.is_carriers_own else None)
        if ending.is_set():
            return

        def find_in_vault(query: DestinationQuery, known: RoutedRecords | None = None) -> CallDestinations:
            assert agent.profile.linking is not None
            return find_all_destinations(self, agent.vault, agent.profile.linking, query, known)

        def serve() -> None:
            structlog.contextvars.bind_contextvars(chain=self.chain.name)
            make_private_directory(self.chain.settlement)
            self._host.conversions.before_settlement(self.chain, agent.vault)
            settings = settlement_settings(self.chain, self.make_client(), outbox=self._host.outbox)
            if isinstance(settings.settlement, OwnAccountLog):
                settings.settlement.final_records.local_vault = LocalVault(agent.vault, find_in_vault)
            convert = self._host.conversions.convert_database
            settings = replace(settings, local_agent=find_in_vault, new_legs=self._new_legs, convert_database=convert)
            serve_settlement(settings, control)

        try:
            async with self._database_lock:
                await run_in_thread(serve)
        finally:
            control.stop()

    async def _serve(
        self,
        stack: AsyncExitStack,
        app: web.Application,
        address: Address,
        option: str,
        tls: ssl.SSLContext | None = None,
        limits: PortLimits = FOR_CLIENTS,
        clients: ClientLimits | None = None,
    ) -> Address:
        """Serve a node's API under the service's port. Peers reach the node through ``peer_port``."""
        if option == "--listen":
            return self._host.listen
        if option != "--api":
            return await serve_app(
                stack=stack, app=app, address=address, option=option, tls=tls, limits=limits, clients=clients
            )
        if CONTEXT in app and (reader := app[CONTEXT].vault_reader) is not None:
            app[CDR_INTAKE] = lambda partner: RoutedPosts(self.chain.name, reader, lambda: self._host.router, partner)
            app[ROUTER] = lambda: self._host.router
        drain_on_shutdown(app, STOP_SECONDS)
        runner = web.AppRunner(app, shutdown_timeout=STOP_SECONDS)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        self.api = runner
        stack.callback(setattr, self, "api", None)
        self.set_tokens()
        return self._host.api


async def _finish_building(agent: ChainAgent) -> None:
    """Wait until the calls in a closed chain's spool are records, which can be carried over to its successor."""
    await agent.build_collected()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(CLOSING_S):
            while agent.unrecorded_count:  # noqa: ASYNC110 - the builder's thread changes it
                await asyncio.sleep(0.1)


async def _wait_for_news(has_news: Callable[[], bool], ends: set[asyncio.Future[Any]]) -> bool:
    """Return True once there is news, or False once one of ``ends`` is done. Raises what ``has_news`` raises."""
    news = asyncio.create_task(poll_until(has_news, POLL_S))
    try:
        await asyncio.wait({news, *ends}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        news.cancel()
    if news.done():
        news.result()
    return not any(end.done() for end in ends)


def _version_of(file: str) -> tuple[int, ...]:
    """Return a value that changes when a file is written, replaced, removed or made unreadable."""
    try:
        status = os.stat(file)  # noqa: PTH116 - a Path costs more than the system call
    except OSError:
        return ()
    return status.st_ino, status.st_size, status.st_ctime_ns


def _partners_among(partners: Sequence[Partner], members: frozenset[str]) -> tuple[Partner, ...]:
    return tuple(partner for partner in partners if partner.member_id in members)


def _describe(error: Exception, directory: Path) -> str:
    if isinstance(error, PermissionError):
        error = describe_permission_error(error)
    if not isinstance(error, LedgerError):
        return f"internal error: {type(error).__name__}"
    name_unusable_file(error, directory)
    return error.sentence()


def _traceback_of(error: Exception) -> dict[str, Exception]:
    return {} if isinstance(error, LedgerError) else {"exc_info": error}
