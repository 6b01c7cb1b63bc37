"""What a node uses of billing and the file checks. It imports neither, so its caller passes these in."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from ledgerd.node.api.settlement_api import AskSettlement, SettlementApi

if TYPE_CHECKING:
    from ledgerd.agent.chain_agent import ChainAgent
    from ledgerd.agent.program.agent_sources import ReadExport
    from ledgerd.records.vault.vault import Vault


@dataclass(frozen=True, slots=True, kw_only=True)
class Extensions:
    """The parts that a node runs without, unless it is given them.

    Attributes:
        load_settlement_api: imports the routes under ``/v1/settlement``.
        ask_settlement: reaches the settlement service; None if there is none.
        read_export: reads the files of the node's watches that have a profile.
        erase: answers a request of ``ledgerctl erase`` with its report, both in JSON.
    """

    load_settlement_api: Callable[[], SettlementApi] = SettlementApi
    ask_settlement: AskSettlement | None = None
    read_export: ReadExport | None = None
    erase: Callable[[Vault, ChainAgent | None, bytes], Awaitable[bytes]] | None = None


NO_EXTENSIONS: Final = Extensions()
