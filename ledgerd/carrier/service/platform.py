"""What the service knows of the intake that all chains share, and what the intake knows of a chain."""

import ssl
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple, Protocol

from ledgerd.agent.http_api import AgentHttpApi
from ledgerd.agent.sources.watches import Watch
from ledgerd.base.runtime.keyfile import Token
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.mediation.duplicates.chain_vaults import ChainVault
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.workers.hub import WorkerHub
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.partner_rates import ChainHost
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.node.service.vault_maintenance import chain_time_ms
from ledgerd.setup.config.options import Address, AgentConfig


class RunningRouter(NamedTuple):
    """The router, its HTTP API, the address of that, its workers, and its configured sources."""

    router: Router
    api: AgentHttpApi
    listen: Address
    workers: WorkerHub
    watches: Sequence[Watch]


class StartRouter(Protocol):
    """Starts the intake. Its sources depend on the service, so the service is given this function."""

    def __call__(
        self,
        carrier: Carrier,
        config: AgentConfig,
        table: RoutingTable,
        tokens: Sequence[Token],
        *,
        accounts: ChainHost,
        tls: ssl.SSLContext | None,
    ) -> AbstractAsyncContextManager[RunningRouter]:
        """Return a context that accepts and routes CDRs. Raises ConfigError or StoreError."""


def latest_final_time_ms(host: ChainHost) -> int:
    """Return the time of the latest final block of any chain; 0 if none is running.

    One partner's outage thus delays no deletion. A carrier without open chains has only its clock.
    """
    if not host.chains:
        return TIME_MS_MAX
    nodes = (runner.running.node for runner in host.chains.values() if runner.running is not None)
    return max(map(chain_time_ms, nodes), default=0)


def vault_of(chain: Chain, runner: ChainRunner | None = None, *, is_retired: bool = False) -> ChainVault:
    """Return a chain's vault, in which the router looks for repeated calls."""
    agent = None if runner is None else runner.agent
    running = None if runner is None else runner.running
    accounts = runner.partners if runner is not None and chain.is_carriers_own else ()
    return ChainVault(
        chain.data / "vault",
        chain.member_secret,
        is_retired=is_retired,
        opened=None if agent is None else agent.vault,
        accounts=accounts,
        is_spooling=lambda: agent is not None and agent.unrecorded_count > 0,
        read_transaction=lambda tx_id: None if running is None else running.node.store.body(tx_id),
    )
