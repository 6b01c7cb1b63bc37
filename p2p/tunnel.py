"""An encrypted channel between two nodes, through a peer that both are connected to.

The two ends agree on keys with ephemeral X25519 keys. The handshake then signs these keys as it signs a TLS
certificate, so the relay can interrupt the channel, but cannot read or forge a message.

Source: docs/spec/protocol.md, "Relays".
"""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from p2p import limits
from p2p.handshake import Side
from p2p.messages import TunnelStep

CONTEXT: Final = b"ledgerd/tunnel/1/"


class Tunnel:
    """One end of a tunnel. Its methods raise ConnectionError once it has ended.

    send: passes a step to the other end, and waits while the relay is busy.

    Attributes:
        waiting_bytes: what was delivered and not read yet.
    """

    def __init__(self, side: Side, send: Callable[[TunnelStep, bytes], Awaitable[None]]) -> None:
        self.side = side
        self.closed = False
        self.waiting_bytes = 0
        self._send = send
        self._inbox: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._sent = count()
        self._received = count()

    async def exchange_keys(self) -> bytes:
        """Agree on keys with the other end; return the bytes that the handshake must sign in place of a certificate."""
        secret = X25519PrivateKey.generate()
        is_dialler = self.side is Side.DIALLER
        own = secret.public_key().public_bytes_raw()
        await self._send(TunnelStep.OPEN if is_dialler else TunnelStep.DATA, own)
        other = await self._next(limits.HANDSHAKE_TIMEOUT_MS)
        binding = CONTEXT + (own + other if is_dialler else other + own)
        try:
            shared = secret.exchange(X25519PublicKey.from_public_bytes(other))
        except ValueError:
            raise ConnectionError("invalid tunnel key") from None
        keys = HKDF(SHA256(), 64, None, binding).derive(shared)
        of_dialler = AESGCM(keys[:32])
        of_acceptor = AESGCM(keys[32:])
        self._outgoing, self._incoming = (of_dialler, of_acceptor) if is_dialler else (of_acceptor, of_dialler)
        return binding

    async def send_bytes(self, frame: bytes) -> None:
        """Send a frame."""
        if self.closed:
            raise ConnectionError("the tunnel was closed")
        await self._send(TunnelStep.DATA, self._outgoing.encrypt(next(self._sent).to_bytes(12), frame, None))

    async def receive_bytes(self) -> bytes:
        """Return the next frame."""
        data = await self._next(limits.TUNNEL_SILENCE_MS)
        try:
            return self._incoming.decrypt(next(self._received).to_bytes(12), data, None)
        except InvalidTag:
            raise ConnectionError("the relay altered, repeated or dropped a message") from None

    async def close(self) -> None:
        """End the tunnel, and tell the other end."""
        if not self.closed:
            self.end()
            await self._send(TunnelStep.CLOSE, b"")

    def deliver(self, data: bytes) -> None:
        """Queue what the relay has passed on."""
        self.waiting_bytes += len(data) + limits.TUNNEL_MESSAGE_OVERHEAD_BYTES
        self._inbox.put_nowait(data)

    def end(self) -> None:
        """Note that nothing more will be delivered."""
        self.closed = True
        self._inbox.put_nowait(None)

    async def _next(self, timeout_ms: int) -> bytes:
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                data = await self._inbox.get()
        except TimeoutError:
            raise ConnectionError(f"no message received through the relay for {timeout_ms // 1000} s") from None
        if data is None:
            raise ConnectionError("the tunnel was closed")
        self.waiting_bytes -= len(data) + limits.TUNNEL_MESSAGE_OVERHEAD_BYTES
        return data
