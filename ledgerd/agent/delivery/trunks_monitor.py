"""Asks a separate agent's nodes for its member's trunks, and for the other members' pair keys.

Source: docs/operate/pairs.md, "Several nodes and agents".
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from ledger.errors import StoreDamaged
from ledgerd.agent.delivery.delivery import AskNode
from ledgerd.records.vault.pair_settings import PairSettings, open_pair_settings
from ledgerd.records.vault.vault import Vault

POLL_INTERVAL_S: Final = 10.0


async def ask_for_pair_settings(nodes: Sequence[str], ask: AskNode, vault: Vault) -> PairSettings | None:
    """Return the settings of the first of the member's own nodes that has trunks; None if one may not have answered."""
    without_trunks = None
    is_complete = True
    for url in nodes:
        answer = await ask("GET", f"{url}/v1/pair-trunks/sealed", None)
        is_complete &= 0 < answer.status < 500
        # Another member's node encrypts with another secret.
        with suppress(StoreDamaged):
            if answer.status == 200:
                settings = open_pair_settings(vault, answer.body)
                if settings.trunks:
                    return settings
                without_trunks = PairSettings()
    return without_trunks if is_complete else None
