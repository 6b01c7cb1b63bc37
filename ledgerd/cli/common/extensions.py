"""Gives a standalone node or agent its parts of the packages above it, which are imported on first use."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ledgerd.agent.chain_agent import ChainAgent
    from ledgerd.cdr.files.document_reader import DocumentChunk, Read
    from ledgerd.node.api.settlement_api import SettlementApi
    from ledgerd.node.programs.extensions import Extensions
    from ledgerd.records.vault.vault import Vault
    from ledgerd.setup.config.options import NodeConfig


def node_extensions(config: NodeConfig) -> Extensions:
    """Return the extensions of a standalone node."""
    from ledgerd.node.programs.extensions import Extensions

    ask_settlement = None
    if config.settle_folder is not None:
        from ledgerd.carrier.service.account_api.page_requests import page_requester

        ask_settlement = page_requester(config.settle_folder)
    return Extensions(
        load_settlement_api=load_settlement_api,
        ask_settlement=ask_settlement,
        read_export=read_export,
        erase=partial(erase, config),
    )


async def erase(config: NodeConfig, vault: Vault, agent: ChainAgent | None, request: bytes) -> bytes:
    """Erase a person from the running node."""
    from ledgerd.carrier.upkeep.erasures.standalone_node import erase_from_running

    return await erase_from_running(config, vault, agent, request)


def load_settlement_api() -> SettlementApi:
    """Import and return the routes under ``/v1/settlement``."""
    from ledgerd.carrier.service.account_api.api.extension import SETTLEMENT_API

    return SETTLEMENT_API


def read_export(profile: Path, source: str, read: Read) -> Iterator[DocumentChunk]:
    """Read a watched call file with the reader of the file checks. Raises EncodingError or ConfigError."""
    from ledgerd.file_checks.exports import worker

    return worker.read_export(profile, source, read)


def find_calls(vault: Vault, region: str, body: bytes) -> bytes:
    """Search a separate agent's vault as a node does. This loads the whole API of a node."""
    from ledgerd.node.api.records import agent_vault_search

    return agent_vault_search.find_calls(vault, region, body)
