"""Runs the agent of a standalone node, with the node's keys and vault. It is the only writer of that node's records.

Source: docs/connect/agent.md, "In a node".
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Final

from aiohttp import web

from ledger.errors import ConfigError
from ledgerd.agent.chain_agent import AgentSettings, ChainAgent
from ledgerd.agent.delivery.node_client import LocalNode
from ledgerd.agent.http_api import AgentHttpApi
from ledgerd.agent.program.agent_sources import ReadExport, cdr_source_settings
from ledgerd.agent.program.ledger_agent import (
    MIB,
    check_sources,
    energy_on,
    listening,
    read_join_timeouts,
    read_proxy_tokens,
    running_intake,
)
from ledgerd.agent.spool.spool import Spool
from ledgerd.base.http.local_api import LOCAL_API
from ledgerd.base.http.server_tls import ApiTls
from ledgerd.base.runtime.keyfile import ReloadableFile, read_tokens
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.records.agent_vault_search import find_calls
from ledgerd.node.service.node import Node
from ledgerd.records.vault.vault import Vault
from ledgerd.setup.config.options import Address, NodeConfig

ADMISSION_POLL_S: Final = 0.2


def check_agent_options(config: NodeConfig, read_export: ReadExport | None) -> None:
    """Raise ConfigError for a wrong source, or if the node is configured to take CDRs that it could not record."""
    needs_agent = config.agent_address is not None or bool(cdr_source_settings(config))
    for option, path in {"--submit-key": config.submit_key, "--member-secret": config.member_secret}.items():
        if needs_agent and path is None:
            raise ConfigError("required to record the CDRs of the agent's port or sources", where=option)
    if config.agent_address is not None:
        read_proxy_tokens(config.tokens, "--tokens")
    check_sources(config, read_export)


def connect_agent(node: Node, app: web.Application, agent: ChainAgent, http_api: AgentHttpApi | None = None) -> None:
    """Let a node and its API use an agent that has started, and report on it."""
    node.agent = agent
    if node.scrubber is not None:
        agent.vault_damaged = partial(node.scrubber.count_damaged_places, "vault")
    if http_api is not None:
        app[CONTEXT].metrics.registry.register(http_api.metrics)
    app[CONTEXT].agent_link.connect(agent, http_api)


class AgentInNode:
    """Starts the agent as soon as the node knows its member."""

    def __init__(
        self,
        config: NodeConfig,
        node: Node,
        app: web.Application,
        *,
        vault: Vault,
        api: Address,
        tls: ApiTls,
        read_export: ReadExport | None,
    ) -> None:
        """app: the node's API, through which the agent submits. api: names the node in logs and metrics."""
        self._config = config
        self._node = node
        self._app = app
        self._vault = vault
        self._api = api
        self._tls = tls
        self._read_export = read_export

    async def start(self, stack: AsyncExitStack) -> tuple[Address | None, asyncio.Task[BaseException | None]]:
        """Run the agent until ``stack`` is closed. Raises ConfigError, StoreError.

        Returns the address of its own port, if that is open already, and a task. That task ends if the agent does, with
        the error that stopped it, and raises what kept it from starting after the node's admission.
        """
        own = await stack.enter_async_context(AsyncExitStack())
        address = None
        if self._node.member_id is not None:
            address = await own.enter_async_context(self._running())
        else:
            # A backup expects the directory.
            Spool(self._config.spool).close()
        supervising = asyncio.create_task(self._supervise(own))
        stack.push_async_callback(cancel_tasks, supervising)
        return address, supervising

    async def _supervise(self, stack: AsyncExitStack) -> BaseException | None:
        if self._node.agent is None:
            await poll_until(lambda: self._node.member_id is not None, ADMISSION_POLL_S)
            if (address := await stack.enter_async_context(self._running())) is not None:
                get_log("ledgerd").info("agent ready", listen=f"{self._tls.scheme}://{address}")
        agent = self._node.agent
        assert agent is not None
        await agent.ended.wait()
        return agent.failure

    @asynccontextmanager
    async def _running(self) -> AsyncIterator[Address | None]:
        """Run the agent of an admitted node; yield the address of its own port, if it has one."""
        config = self._config
        async with AsyncExitStack() as stack:
            intake = running_intake(
                self._settings(),
                config,
                ReloadableFile(config.tokens, read_tokens) if config.tokens else None,
                vault=self._vault,
                read_export=self._read_export,
                find_calls=find_calls,
                can_assign_trunks=config.links is not None,
            )
            agent, http_api = await stack.enter_async_context(intake)
            address = config.agent_address
            if address is not None:
                address = await stack.enter_async_context(listening(http_api, address, "--agent-listen", self._tls))
            connect_agent(self._node, self._app, agent, http_api)
            yield address

    def _settings(self) -> AgentSettings:
        config = self._config
        node = self._node
        profile = self._app[CONTEXT].parts.profile
        assert profile is not None
        assert node.member_id is not None
        assert node.submit_key is not None
        is_any_host = self._api.host in {"0.0.0.0", "::", "*", ""}  # noqa: S104 - compared, not bound
        api = Address("127.0.0.1", self._api.port) if is_any_host else self._api
        return AgentSettings(
            spool=config.spool,
            nodes=(f"{self._tls.scheme}://{api}",),
            genesis=node.genesis,
            member_id=node.member_id,
            submit_key=node.submit_key,
            profile=profile,
            energy_on=partial(energy_on, config),
            vault=self._vault.directory,
            connection=LocalNode(self._app[LOCAL_API]),
            reserve_bytes=config.reserve_mib * MIB,
            sources=config.sources,
            times=read_join_timeouts(config.sources, config.incomplete_call_timeout_s),
        )
