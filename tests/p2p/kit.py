"""Samples and helpers that several test files share."""

from ledger.crypto import PrivateKey
from ledger.state_entries import KeyEntry
from p2p.handshake import Handshake, NonceMemory, Side

CHAIN = b"\x01" * 32
KEYS = {name: PrivateKey.from_seed(name.encode()) for name in ("carrier-a", "carrier-b")}
ENTRIES = {key.key_id: KeyEntry(name, key.public_key, 1, 1) for name, key in KEYS.items()}


def side(which, key=None, *, chain_id=CHAIN, nonce=None, nonces=None, endpoint="", fingerprints=()):
    """Return a handshake of carrier-a (dialling) or carrier-b (accepting)."""
    default = KEYS["carrier-a" if which is Side.DIALLER else "carrier-b"]
    return Handshake(
        which,
        key=key or default,
        chain_id=chain_id,
        nonce=nonce or bytes([int(which) + 1]) * 32,
        node_key=ENTRIES.get,
        nonces=nonces or NonceMemory(),
        endpoint=endpoint,
        fingerprints=fingerprints,
    )
