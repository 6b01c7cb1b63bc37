"""Keys for temporary copies of a vault's data. They exist only in memory, and are destroyed when that data changes.

A copy is therefore either current or unreadable, and an erasure reaches it without knowing where it is.
"""

import secrets
import threading

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledgerd.records.vault.key_lines import NONCE_BYTES


class TemporaryKey:
    """Encrypts what was read from the vault after this key was obtained. Any thread can use it."""

    def __init__(self) -> None:
        self._cipher: AESGCM | None = AESGCM(AESGCM.generate_key(256))

    @property
    def is_destroyed(self) -> bool:
        """Whether the vault has changed since the key was created."""
        return self._cipher is None

    def encrypt(self, data: bytes) -> bytes | None:
        """Return the encrypted data; None if the key was destroyed."""
        cipher = self._cipher
        nonce = secrets.token_bytes(NONCE_BYTES)
        return None if cipher is None else nonce + cipher.encrypt(nonce, data, None)

    def decrypt(self, encrypted: bytes) -> bytes | None:
        """Return the data; None if the key was destroyed. Raises InvalidTag."""
        cipher = self._cipher
        return None if cipher is None else cipher.decrypt(encrypted[:NONCE_BYTES], encrypted[NONCE_BYTES:], None)

    def destroy(self) -> None:
        """Make everything that it has encrypted unreadable."""
        self._cipher = None


class TemporaryKeys:
    """Has the current temporary key of one vault. Any thread can use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._key: TemporaryKey | None = None

    def current(self) -> TemporaryKey:
        """Return the key for data that is read from now on."""
        with self._lock:
            if self._key is None:
                self._key = TemporaryKey()
            return self._key

    def destroy(self) -> None:
        """Destroy the current key. Call it with the vault's lock, when stored fields or routes change."""
        with self._lock:
            if self._key is not None:
                self._key.destroy()
                self._key = None
