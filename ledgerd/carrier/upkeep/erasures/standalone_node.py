"""Erases a person from a standalone node, which has one vault and no billing.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import asyncio
from pathlib import Path

import msgspec

from ledger.errors import config_errors
from ledger.storage.durable_files import is_present
from ledgerd.agent.chain_agent import ChainAgent
from ledgerd.carrier.mediation.routed_calls.held_calls import HeldCalls
from ledgerd.carrier.upkeep.erasures.whole_carrier import CarrierErasure, ErasureReport, ErasureRequest, Place
from ledgerd.records.vault.vault import Vault
from ledgerd.setup.config.options import NodeConfig
from ledgerd.setup.data_directory import PERMIT_FILE, has_note, has_store


def erase_from_stopped(config: NodeConfig, request: ErasureRequest) -> ErasureReport:
    """Erase from a node that is not running. Raises ConfigError."""
    erasure = _begin(config, request)
    erasure.visit_watches()
    erasure.visit_files(_place_of(config))
    return erasure.finish()


async def erase_from_running(config: NodeConfig, vault: Vault, agent: ChainAgent | None, request: bytes) -> bytes:
    """Erase from the node of this process. The request and the report are JSON. Raises ConfigError."""
    erasure = _begin(config, msgspec.json.decode(request, type=ErasureRequest))
    await asyncio.to_thread(erasure.visit_watches)
    if agent is not None:
        # CDRs that are still in the spool must first reach the vault, where the search finds them.
        await agent.build_collected()
        await agent.wait_until_purged()
    await asyncio.to_thread(
        erasure.visit_running, _place_of(config), vault, lambda calls: HeldCalls(vault).erase(calls)
    )
    return msgspec.json.encode(erasure.finish())


def _begin(config: NodeConfig, request: ErasureRequest) -> CarrierErasure:
    erasure = CarrierErasure.without_billing(config.data, config, request)
    if config.settle_folder is not None:
        erasure.report.uncertain.append(f"{config.settle_folder}: the data of ledger-settle was not searched")
    if config.publish_fields:
        erasure.report.notes.append("The private fields that this node has published to Kafka were not changed")
    return erasure


def _place_of(config: NodeConfig) -> Place:
    with config_errors("cannot read the data directory", str(config.data)):
        # With a mistyped path, an empty search must not pass for a clean one.
        has_run = has_store(config.data) or (has_note(config, b"") and not is_present(config.data / PERMIT_FILE))
    return Place("", config.data / "vault", config.member_secret or Path(), config.spool, has_run, label="node")
