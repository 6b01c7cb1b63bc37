"""Tells a partner that cannot connect to this carrier that a chain is closed, and remembers such a notice.

Source: docs/operate/leaving.md, "Close the chain".
"""

import asyncio
import contextlib
from typing import Final

from ledger.errors import LedgerError
from ledger.genesis import chain_id_of
from ledger.storage.durable_files import is_present
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.carrier.installation.directory import Chain
from p2p.farewells import CHAIN_CLOSED, Farewells
from p2p.transport import Transport, TransportConfig

NOTICE_INTERVAL_S: Final = 600.0
"""The notice is repeated, because the partner may be down."""
DIALLING_S: Final = 5.0


def recall_closing(chain: Chain, farewells: Farewells) -> None:
    """Restore what the partner said before this node started. The partner's service may be gone by now."""
    if is_present(chain.partner_closed):
        farewells.absence = CHAIN_CLOSED


def remember_closing(chain: Chain, farewells: Farewells) -> None:
    """Store whether the partner has said, since it was last connected, that the chain is closed."""
    with contextlib.suppress(OSError):
        if farewells.absence != CHAIN_CLOSED:
            chain.partner_closed.unlink(missing_ok=True)
        elif not is_present(chain.partner_closed):
            chain.partner_closed.touch(mode=0o600)


async def announce_closing(chain: Chain) -> None:
    """Connect to the partner at intervals, and close each connection after the handshake, until cancelled."""
    while True:
        with contextlib.suppress(LedgerError):
            transport = Transport(
                TransportConfig(tuple(chain.read_settings().peers), refusal=CHAIN_CLOSED),
                key=read_key(chain.node_key, is_dev=False),
                chain_id=chain_id_of(chain.read_genesis()),
                node_key=lambda _key_id: None,
                may_have_joined=lambda _key_id: True,
                on_message=lambda _peer, _message, _size: None,
                on_peer_up=lambda _peer: None,
                on_peer_down=lambda _peer, _reason: None,
            )
            try:
                await transport.start()
                await asyncio.sleep(DIALLING_S)
            finally:
                await transport.stop()
        await asyncio.sleep(NOTICE_INTERVAL_S)
