"""A handshake or tunnel that cannot be completed ends with the error that the transport expects."""

from unittest.mock import AsyncMock, Mock

import pytest

from ledger.crypto import PrivateKey
from ledger.errors import PeerError, SignerUnavailable
from p2p import limits
from p2p.handshake import Side
from p2p.tunnel import Tunnel
from tests.p2p.kit import side


def test_handshake_fails_while_the_key_cannot_sign(monkeypatch):
    """An unavailable hardware token causes an error of the connection, not one that would stop the node."""
    monkeypatch.setattr(PrivateKey, "sign", Mock(side_effect=SignerUnavailable("the token was not found")))
    with pytest.raises(PeerError, match="cannot sign at present"):
        side(Side.ACCEPTOR).receive(side(Side.DIALLER).start())


@pytest.mark.parametrize("key", [b"short", bytes(32)], ids=["short", "zero"])
async def test_tunnel_rejects_an_invalid_key(key):
    """A tunnel refuses a key of the wrong length, and one that would make the shared secret predictable."""
    tunnel = Tunnel(Side.DIALLER, AsyncMock())
    tunnel.deliver(key)
    with pytest.raises(ConnectionError, match="invalid tunnel key"):
        await tunnel.exchange_keys()


async def test_unanswered_tunnel_times_out(monkeypatch):
    """A tunnel whose other end sends no key fails after the handshake timeout."""
    monkeypatch.setattr(limits, "HANDSHAKE_TIMEOUT_MS", 0)
    with pytest.raises(ConnectionError, match="no message received"):
        await Tunnel(Side.DIALLER, AsyncMock()).exchange_keys()
