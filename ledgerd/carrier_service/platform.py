"""Runs the intake that all chains share: the router, with the sources and the port of an agent.

Source: docs/operate/service.md, "Connect your platform".
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import NamedTuple

from ledgerd.agent.http_api import AgentHttpApi
from ledgerd.agent.intake.watches import Watches
from ledgerd.agent.routing.quotes import PriceCalls
from ledgerd.agent.routing.router import Router, RouterSettings
from ledgerd.agent.routing.table import RoutingTable
from ledgerd.backup.files_to_copy import BackupParts
from ledgerd.backup.live_backup import serve_backups
from ledgerd.carrier.directory import Carrier
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.sensitive_calls import parse_sensitive
from ledgerd.config.options import Address, AgentConfig, parse_address
from ledgerd.http.http_server import HttpServer
from ledgerd.programs.agent_sources import ConfiguredSources, cdr_source_settings
from ledgerd.programs.ledger_agent import MIB, STOP_S, read_join_timeouts, start_server
from ledgerd.runtime.keyfile import Token, read_secret


class RunningIntake(NamedTuple):
    """The router, its HTTP API, and the address of that."""

    router: Router
    api: AgentHttpApi
    listen: Address


@asynccontextmanager
async def running_intake(
    carrier: Carrier, config: AgentConfig, table: RoutingTable, tokens: Sequence[Token], *, price_calls: PriceCalls
) -> AsyncIterator[RunningIntake]:
    """Accept and route CDRs while the context is open. Raises ConfigError or StoreError."""
    adapters, where = Adapters(config.sources), f"{carrier.settings_file}: agent_listen"
    sources = ConfiguredSources(cdr_source_settings(config), adapters, config.kafka_config)
    address = parse_address(carrier.settings.agent_listen, where=where)
    settings = RouterSettings(
        carrier.spool,
        read_secret(carrier.secret),
        adapters=adapters,
        times=read_join_timeouts(config.sources, config.incomplete_call_timeout_s),
        sensitive=parse_sensitive(config.sensitive, config.region),
        reserve_bytes=config.reserve_mib * MIB,
        price_calls=price_calls,
    )
    router = Router(settings, table)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(router.stop)
        stack.enter_context(serve_backups(BackupParts("agent", carrier.spool, None, router.vault, carrier.spool)))
        watches = Watches(sources.open(router, f"ledgerd.{carrier.name}"))
        stack.push_async_callback(watches.stop)
        api = AgentHttpApi(router, tokens, watches.watches)
        server = HttpServer(api)
        stack.push_async_callback(server.close, STOP_S)
        listen = await start_server(server, address, where)
        router.start()
        watches.start()
        yield RunningIntake(router, api, listen)
