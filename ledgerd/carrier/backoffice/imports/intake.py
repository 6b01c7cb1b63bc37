"""Runs the intake that all chains share: the router, with the sources and the port of an agent.

Source: docs/operate/service.md, "Connect your platform".
"""

import sqlite3
import ssl
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

from ledgerd.agent.http_api import AgentHttpApi
from ledgerd.agent.program.agent_sources import ConfiguredSources, cdr_source_settings
from ledgerd.agent.program.ledger_agent import MIB, STOP_S, read_join_timeouts, start_server
from ledgerd.agent.sources.watches import Watches
from ledgerd.backup.files_to_copy import BackupParts
from ledgerd.backup.live_backup import serve_backups
from ledgerd.base.http.http_server import HttpServer
from ledgerd.base.runtime.keyfile import Token, read_secret
from ledgerd.carrier.backoffice.imports.checks.watch_observer import WatchObserver
from ledgerd.carrier.backoffice.imports.rereading.row_filter import RereadRowFilter
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.router import Router, RouterSettings
from ledgerd.carrier.mediation.workers.hub import WorkerHub
from ledgerd.carrier.service.partner_rates import ChainHost, quote_calls
from ledgerd.carrier.service.platform import RunningRouter, latest_final_time_ms, vault_of
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.file_checks.exports.worker import read_export
from ledgerd.records.sensitive_calls import parse_sensitive
from ledgerd.setup.config.options import AgentConfig, parse_address


@asynccontextmanager
async def running_intake(
    carrier: Carrier,
    config: AgentConfig,
    table: RoutingTable,
    tokens: Sequence[Token],
    *,
    accounts: ChainHost,
    tls: ssl.SSLContext | None,
    convert_tables: Callable[[sqlite3.Connection], None],
) -> AsyncIterator[RunningRouter]:
    """Accept and route CDRs while the context is open. Raises ConfigError or StoreError."""
    adapters = Adapters(config.sources)
    where = f"{carrier.settings_file}: agent_listen"
    sources = ConfiguredSources(cdr_source_settings(config), adapters, config.kafka_config, read_export)
    address = parse_address(carrier.settings.agent_listen, where=where)
    settings = RouterSettings(
        carrier.spool,
        read_secret(carrier.secret),
        adapters=adapters,
        times=read_join_timeouts(config.sources, config.incomplete_call_timeout_s),
        sensitive=parse_sensitive(config.sensitive, config.region),
        reserve_bytes=config.reserve_mib * MIB,
        final_time_ms=partial(latest_final_time_ms, accounts),
        price_calls=partial(quote_calls, accounts),
        vaults={chain.name: vault_of(chain) for chain in carrier.stored_chains()},
        convert_tables=convert_tables,
    )
    router = Router(settings, table)
    router.intake.row_filter = RereadRowFilter(router)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(router.stop)
        stack.enter_context(serve_backups(BackupParts("agent", carrier.spool, None, router.vault, carrier.spool)))
        workers = WorkerHub(carrier, router, config.kafka_config, sources.names)
        stack.push_async_callback(workers.close)
        observer = WatchObserver(router, accounts, carrier, config.region)
        watches = Watches(sources.open(router, f"ledgerd.{carrier.name}", workers.share_topic, observer))
        stack.push_async_callback(watches.stop)
        api = AgentHttpApi(router, tokens, watches.watches)
        server = HttpServer(api)
        stack.push_async_callback(server.close, STOP_S)
        listen = await start_server(server, address, where, tls)
        router.start()
        watches.start()
        yield RunningRouter(router, api, listen, workers, watches.watches)
