"""Runs an agent in the process of a node, with the node's keys and vault.

Source: docs/connect/agent.md, "As a service".
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

from ledger.errors import ConfigError
from ledgerd.base.http.local_api import LocalApi
from ledgerd.base.http.server_tls import ApiTls
from ledgerd.intake.agent.agent import Agent
from ledgerd.intake.agent.chain_agent import AgentSettings
from ledgerd.intake.agent.delivery.node_client import LocalNode
from ledgerd.intake.cdr.builder import CarrierProfile
from ledgerd.intake.config.energy_options import parse_energy_profile
from ledgerd.intake.config.options import Address, NodeConfig
from ledgerd.intake.vault.vault import Vault
from ledgerd.node.programs.agent_sources import ReadExport
from ledgerd.node.programs.ledger_agent import read_join_timeouts, read_proxy_tokens, serving_agent
from ledgerd.node.service.node import Node


def agent_in_node(
    config: NodeConfig,
    node: Node,
    api: Address,
    local_api: LocalApi,
    tls: ApiTls,
    vault: Vault | None,
    profile_of: Callable[[bytes], CarrierProfile],
    *,
    read_export: ReadExport | None,
) -> AbstractAsyncContextManager[tuple[Agent, Address]]:
    """Return a context that runs an agent, and yields the agent and its address.

    api: names the node in logs and metrics. The agent submits its records through ``local_api``.
    profile_of: returns the settings for building call records (``CarrierProfile``) from the member secret.
    Raises ConfigError if the node has no submit key, no member secret or no member.
    """
    return serving_agent(
        _agent_settings(config, node, api, local_api, profile_of),
        read_proxy_tokens(config.tokens, "--tokens"),
        config.agent_listen,
        option="--agent-listen",
        tls=tls,
        vault=vault,
        watch=config.watch,
        kafka_config=config.kafka_config,
        read_export=read_export,
    )


def _agent_settings(
    config: NodeConfig, node: Node, api: Address, local_api: LocalApi, profile_of: Callable[[bytes], CarrierProfile]
) -> AgentSettings:
    """Return the settings of the agent."""
    assert config.agent_spool is not None
    if node.submit_key is None or node.member_secret is None:
        missing = "--submit-key" if node.submit_key is None else "--member-secret"
        raise ConfigError("the embedded agent requires this option to sign records", where=missing)
    if node.member_id is None:
        raise ConfigError("this node's member is not registered on the chain yet", where="--agent-spool")
    host = "127.0.0.1" if api.host in {"0.0.0.0", "::", "*", ""} else api.host  # noqa: S104 - compared, not bound
    scheme = "https" if config.api_tls_certificate else "http"
    return AgentSettings(
        spool=config.agent_spool,
        nodes=(f"{scheme}://{Address(host, api.port)}",),
        genesis=node.genesis,
        member_id=node.member_id,
        submit_key=node.submit_key,
        profile=profile_of(node.member_secret),
        energy_on=lambda terms: parse_energy_profile(config.energy, carbon_basis=terms.carbon_basis, rules=terms.rules),
        vault=config.data / "vault",
        connection=LocalNode(local_api),
        sources=config.sources,
        times=read_join_timeouts(config.sources),
    )
