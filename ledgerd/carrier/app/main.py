"""Starts the service with its ports and signal handlers.

Source: docs/operate/service.md, "Start it".
"""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, AsyncExitStack, asynccontextmanager, closing, nullcontext
from functools import partial
from pathlib import Path
from typing import Final

from aiohttp import web

from ledgerd.base.http.connection_limits import PortLimits
from ledgerd.base.runtime.disk_usage import warn_world_readable
from ledgerd.base.runtime.keys.protected_files import MARKER, unlock_for_service
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.process.file_limit import raise_file_limit
from ledgerd.base.runtime.process.service_manager import report_ready
from ledgerd.base.runtime.python_process import CARRIER_GC_OBJECTS, run_main
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.base.runtime.uncompiled_rules import log_if_uncompiled
from ledgerd.carrier.app.access.auth_proxy import HEADER_BYTES_MAX
from ledgerd.carrier.app.gateway import make_gateway
from ledgerd.carrier.app.notifications import sending_notifications
from ledgerd.carrier.app.peer_port import PeerPort
from ledgerd.carrier.assurance.alarms.routes import ALARMS
from ledgerd.carrier.assurance.overview import OVERVIEW
from ledgerd.carrier.assurance.traffic.service.traffic_upkeep import TrafficService
from ledgerd.carrier.backoffice.imports.intake import running_intake
from ledgerd.carrier.backoffice.payments.anchoring import anchoring
from ledgerd.carrier.backoffice.payments.money_routes import MONEY
from ledgerd.carrier.backoffice.trunks.moves.completion import completing_moves
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.invitations.server import routes as invitation_routes
from ledgerd.carrier.installation.last_run import guarding_clock, keep_noting_run
from ledgerd.carrier.mediation.workers.messages import PATH as WORKER_PATH
from ledgerd.carrier.mediation.workers.worker import run_worker
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_settings import check_carrier_listeners, node_options, settlement_options
from ledgerd.carrier.service.conversions import Conversions
from ledgerd.carrier.service.service_tls import open_peer_tls
from ledgerd.carrier.upkeep.standby.follower import follow
from ledgerd.carrier.upkeep.standby.link import TAKE_OVER_ADVICE, WAITING_ADVICE
from ledgerd.carrier.upkeep.standby.primary import Primary
from ledgerd.node.programs.ledgerd import FOR_CLIENTS, FOR_PEERS, serve_app
from ledgerd.records.vault.vault import Vault
from ledgerd.setup.carrier_location import is_standby, is_worker
from ledgerd.setup.config.options import load_config, parse_address
from p2p.transport import PATH

STANDBY_POLL_S: Final = 0.1
STANDBY_OVERDUE_S: Final = 30.0
"""A running standby reports every five seconds."""
THREADS_MAX: Final = 256
"""Threads for blocking work, started as needed. With the default of a few, one slow chain could occupy them all."""


def run_service(home: Path, conversions: Conversions) -> int:
    """Run the service until SIGTERM or SIGINT; return the exit status. Raises LedgerError if it cannot start."""
    os.umask(0o077)
    raise_file_limit()
    if is_worker(home):
        return run_worker(home)
    if is_standby(home):
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: sys.exit(0))
        signal.signal(signal.SIGHUP, signal.SIG_DFL if sys.stderr.isatty() else signal.SIG_IGN)
        report_ready()
        follow(home)
    carrier = Carrier.open(home)
    check_carrier_listeners(carrier)
    unlock_for_service([home / MARKER, carrier.secret, carrier.tls_key, carrier.api_tls_files[1]])
    return run_main(_serve(carrier, conversions), CARRIER_GC_OBJECTS)


async def _serve(carrier: Carrier, conversions: Conversions) -> int:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.set_default_executor(ThreadPoolExecutor(THREADS_MAX))
    had_terminal = sys.stderr.isatty()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    reload = asyncio.Event()

    def on_hangup() -> None:
        is_terminal_closed = had_terminal and not sys.stderr.isatty()
        (stop if is_terminal_closed else reload).set()

    loop.add_signal_handler(signal.SIGHUP, on_hangup)
    await serve_carrier(carrier, conversions, stop, _announce, reload)
    return 0


def _announce(service: CarrierService) -> None:
    log = get_log("service")
    carrier = service.carrier
    log_if_uncompiled("ledgerd")
    warn_world_readable([carrier.path])
    log.info(
        "ready",
        api=service.local_url,
        listen=f"wss://{service.listen}",
        agent=f"{service.tls.api.scheme}://{service.intake.listen}",
        member=carrier.name,
    )
    sys.stdout.write(f"{service.local_url}/\n")
    sys.stdout.flush()
    report_ready()


async def serve_carrier(
    carrier: Carrier,
    conversions: Conversions,
    stop: asyncio.Event,
    on_ready: Callable[[CarrierService], None],
    reload: asyncio.Event | None = None,
) -> None:
    """Run the service until ``stop`` is set or the standby takes over. Raises LedgerError if it cannot start.

    reload: set whenever the certificates are to be read again.
    """
    log = get_log("service")
    with closing(Primary(carrier.path, on_retired=stop.set)) as primary:
        while not stop.is_set() and not primary.is_released:
            if not primary.may_serve():
                await _serve_only_standby(carrier, primary, stop)
                continue
            async with running_service(carrier, conversions, primary) as service, AsyncExitStack() as tasks:
                if reload is not None:
                    tasks.callback(run_in_background(_reload_certificates(service, reload)).cancel)
                on_ready(service)
                await service.run(stop)
                log.info("stopping", reason="take-over" if primary.is_retired else "signal")
            primary.open_vaults = None
            if primary.is_retired:
                # The standby still needs the last changes.
                stop.clear()


async def _reload_certificates(service: CarrierService, reload: asyncio.Event) -> None:
    """Reload on each request, including one that came while the service was starting."""
    while True:
        await reload.wait()
        reload.clear()
        service.reload_certificates()


async def _serve_only_standby(carrier: Carrier, primary: Primary, stop: asyncio.Event) -> None:
    """Answer the standby until it has either taken over or shown that it has not."""
    where = f"{carrier.settings_file}: listen"
    app = web.Application()
    app.router.add_routes([primary.route])
    tls = open_peer_tls(carrier).context
    async with AsyncExitStack() as port:
        await serve_app(port, app, parse_address(carrier.settings.listen, where=where), where, tls, FOR_PEERS)
        report_ready()
        port.callback(asyncio.create_task(_report_waiting(primary)).cancel)
        await poll_until(lambda: stop.is_set() or primary.is_released or primary.may_serve(), STANDBY_POLL_S)


async def _report_waiting(primary: Primary) -> None:
    """Log why the service is down: first as a warning, and then as an error until cancelled."""
    log = get_log("service")
    log.warning("waiting for the standby, which may have taken over", see="ledgerctl doctor")
    while True:
        await asyncio.sleep(STANDBY_OVERDUE_S)
        hint = f"Send your CDRs to the standby. {TAKE_OVER_ADVICE}" if primary.is_retired else WAITING_ADVICE
        log.error("CDRs are refused because of the standby", see="ledgerctl doctor", hint=hint)


async def _answer_worker(service: CarrierService, request: web.Request) -> web.Response:
    return await service.intake.workers.handle(request)


def _open_vaults(service: CarrierService) -> list[Vault]:
    agents = (runner.running.agent for runner in service.chains.values() if runner.running is not None)
    return [service.router.vault, *(agent.vault for agent in agents if agent is not None)]


def _defer_checkpoints(service: CarrierService, folder: Path) -> AbstractContextManager[None]:
    runner = service.chains.get(folder.parent.name)
    follower = None if runner is None else runner.settlement.follower
    return nullcontext() if follower is None else follower.tables.deferring_checkpoints()


@asynccontextmanager
async def running_service(
    carrier: Carrier, conversions: Conversions, primary: Primary | None = None
) -> AsyncIterator[CarrierService]:
    """Convert the directory, and open the ports and the intake; the chains start with ``run``. Raises LedgerError."""
    with guarding_clock(carrier):
        await asyncio.to_thread(conversions.convert_directory, carrier)
        async with _open_service(carrier, conversions, primary) as service:
            yield service


@asynccontextmanager
async def _open_service(
    carrier: Carrier, conversions: Conversions, primary: Primary | None
) -> AsyncIterator[CarrierService]:
    settings = carrier.settings
    file = carrier.settings_file
    listen = parse_address(settings.listen, where=f"{file}: listen")
    api = parse_address(settings.api, where=f"{file}: api")
    hosts = load_config(node_options(settings.node, file), {}).allowed_hosts
    settlement_options(carrier)
    open_intake = partial(running_intake, convert_tables=conversions.convert_router_tables)
    service = CarrierService(carrier, open_intake, conversions)
    peers = web.Application()
    peers.router.add_routes(
        [web.get(PATH, PeerPort(service.transport_of, service.is_closed).handle), *invitation_routes(carrier)]
    )
    peers.router.add_post(WORKER_PATH, partial(_answer_worker, service))
    if primary is not None:
        primary.open_vaults = partial(_open_vaults, service)
        primary.large_databases.defer_checkpoints = partial(_defer_checkpoints, service)
        peers.router.add_routes([primary.route])
    async with AsyncExitStack() as ports, AsyncExitStack() as stack:
        stack.push_async_callback(service.close)
        # The intake first: its lock tells a second service on this directory why it cannot start.
        await service.start()
        service.tls.publish_api_certificate()
        stack.callback(asyncio.create_task(service.measure_disk()).cancel)
        stack.callback(run_in_background(service.account_lag.run()).cancel)
        stack.callback(asyncio.create_task(keep_noting_run(carrier)).cancel)
        traffic = TrafficService(service)
        await stack.enter_async_context(traffic.running())
        gateway = make_gateway(service, traffic, (*hosts, api.host))
        limits = PortLimits(header_bytes=HEADER_BYTES_MAX) if carrier.settings.auth_proxy else FOR_CLIENTS
        service.api = await serve_app(ports, gateway, api, f"{file}: api", service.tls.api.context, limits)
        service.listen = await serve_app(ports, peers, listen, f"{file}: listen", service.tls.peers.context, FOR_PEERS)
        await stack.enter_async_context(sending_notifications(service, gateway[MONEY], gateway[ALARMS]))
        await stack.enter_async_context(gateway[OVERVIEW].refreshing())
        await stack.enter_async_context(completing_moves(service))
        await stack.enter_async_context(anchoring(service))
        yield service
