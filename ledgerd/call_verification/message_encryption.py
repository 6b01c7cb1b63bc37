"""Encrypts messages between two nodes: AES-256-GCM with a key for each direction and a counter as nonce.

The keys are derived from the two nodes' call keys, which exist in memory only.

Source: docs/spec/protocol.md, "Calls".
"""

from enum import Enum
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from ledger.codec import encode

NONCE_BYTES: Final = 12
HEAD_BYTES: Final = 10
"""Time and length of the content."""
UNIT_BYTES: Final = 128
"""Messages are padded to a multiple of this, so that their length does not show what is in them."""
CONTENT_BYTES_MAX: Final = 2_048 - HEAD_BYTES
LATE_MS: Final = 60_000
"""Messages are dropped if the time in them differs from this node's clock by more than this."""
WINDOW: Final = 4_096
"""A late message is accepted if its number is at most so far below the highest received: about a second's messages."""
_ALL_SEEN: Final = (1 << WINDOW) - 1


class DropReason(Enum):
    """Why an encrypted message is dropped."""

    FORGED = "forged"
    """The message was not encrypted by the other node, or was changed."""
    REPLAYED = "replayed"
    """The message was received before, or so many later ones were that this node cannot tell any more."""
    LATE = "late"
    """The message's time is too far from this node's clock."""


class UndecryptableError(Exception):
    """Raised for an encrypted message that has to be dropped; ``fault`` is the reason."""

    def __init__(self, fault: DropReason) -> None:
        super().__init__(fault.value)
        self.fault = fault


class DecryptedMessage(NamedTuple):
    """The content of a decrypted message, and how many messages before it are missing."""

    content: bytes
    missed: int
    """How many messages before this one have not arrived."""


def derive_key(shared: bytes, chain_id: bytes, nodes: tuple[bytes, bytes], call_keys: tuple[bytes, bytes]) -> bytes:
    """Return the key with which one node encrypts for another.

    shared: the shared secret of the two call keys. nodes, call_keys: ids of the node keys and public call keys, of
    sender and addressee.
    """
    info = b"ledgerd/call/1/" + encode([chain_id, *nodes, *call_keys])
    return HKDF(algorithm=SHA256(), length=32, salt=None, info=info).derive(shared)


class MessageEncryptor:
    """Encrypts and numbers the messages to one other node."""

    __slots__ = ("_cipher", "_number")

    def __init__(self, key: bytes) -> None:
        self._cipher = AESGCM(key)
        self._number = 0

    def encrypt(self, content: bytes, *, now_ms: int) -> tuple[int, bytes]:
        """Encrypt at most ``CONTENT_BYTES_MAX`` bytes; return the message's number and the ciphertext."""
        if len(content) > CONTENT_BYTES_MAX:
            raise ValueError(f"the content is too large for an encrypted message ({len(content)} bytes)")
        number = self._number
        self._number = self._number + 1
        padded = now_ms.to_bytes(8) + len(content).to_bytes(2) + content
        padded += bytes(-len(padded) % UNIT_BYTES)
        return number, self._cipher.encrypt(number.to_bytes(NONCE_BYTES), padded, None)

    def skip_number(self) -> None:
        """Leave out a number, so that the other node notices that a message could not be sent."""
        self._number += 1


class MessageDecryptor:
    """Decrypts the messages of one node, and rejects messages that were received before."""

    __slots__ = ("_cipher", "_highest", "_seen")

    def __init__(self, key: bytes) -> None:
        self._cipher = AESGCM(key)
        self._highest = -1
        self._seen = 0
        """Bit n is set if the message with the highest number minus n was received."""

    def decrypt(self, number: int, text: bytes, *, now_ms: int) -> DecryptedMessage:
        """Decrypt a message; ``number``: from ``MessageEncryptor.encrypt``. Raises UndecryptableError."""
        below = self._highest - number
        if below >= WINDOW or (below >= 0 and (self._seen >> below) & 1):
            raise UndecryptableError(DropReason.REPLAYED)
        try:
            padded = self._cipher.decrypt(number.to_bytes(NONCE_BYTES), text, None)
        except InvalidTag:
            raise UndecryptableError(DropReason.FORGED) from None
        missed = max(0, -below - 1)
        if below < 0:
            # A number far ahead clears the window; a longer shift would take time.
            self._seen = (self._seen << -below if -below < WINDOW else 0) & _ALL_SEEN | 1
            self._highest = number
        else:
            self._seen |= 1 << below
        if abs(now_ms - int.from_bytes(padded[:8])) > LATE_MS:
            raise UndecryptableError(DropReason.LATE)
        length = int.from_bytes(padded[8:HEAD_BYTES])
        return DecryptedMessage(padded[HEAD_BYTES : HEAD_BYTES + length], missed)
