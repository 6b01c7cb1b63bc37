"""Hashes, encrypts or sorts many values in one call.

The C module ``ledger._native`` does it, if it was built, which takes a C compiler and OpenSSL's headers. Without it the
functions here do the same in Python, in three to five times the time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from hashlib import sha256
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.crypto import hmac_function

try:
    from ledger import _native
except ImportError:
    IS_NATIVE = False
else:
    IS_NATIVE = True

NONCE_BYTES: Final = 12
"""Length of a nonce of AES-GCM."""


def sha256_in_python(prefix: bytes, values: list[bytes], size: int) -> list[bytes]:
    """Return the first ``size`` bytes of ``SHA-256(prefix || value)`` of each value."""
    begin = sha256(prefix).copy
    found = []
    for value in values:
        digest = begin()
        digest.update(value)
        found.append(digest.digest()[:size])
    return found


def hmac_in_python(key: bytes, prefix: bytes, values: list[bytes], size: int) -> list[bytes]:
    """Return the first ``size`` bytes of ``HMAC-SHA256(key, prefix || value)`` of each value; key: 32 bytes."""
    compute = hmac_function(key, prefix)
    return [compute(value)[:size] for value in values]


def encrypt_in_python(keys: list[bytes], nonces: bytes, values: list[bytes], bounds: list[bytes]) -> list[bytes]:
    """Return each value encrypted by AES-256-GCM under its key: nonce, encrypted data, tag.

    nonces: 12 bytes for each, never used twice with a key. bounds: for each value the associated data, which is
    authenticated with it, but not part of the result.
    """
    starts = range(0, len(nonces), NONCE_BYTES)
    each = zip(keys, (nonces[start : start + NONCE_BYTES] for start in starts), values, bounds, strict=True)
    return [nonce + AESGCM(key).encrypt(nonce, value, bound) for key, nonce, value, bound in each]


def decrypt_in_python(keys: list[bytes], values: list[bytes], bounds: list[bytes], /) -> list[bytes | None]:
    """Return the data of each result of ``encrypt_in_python``; None for one that is not authentic."""

    def decrypt(cipher: AESGCM, value: bytes, bound: bytes) -> bytes | None:
        try:
            return cipher.decrypt(value[:NONCE_BYTES], value[NONCE_BYTES:], bound)
        except InvalidTag, ValueError:
            return None

    return [decrypt(AESGCM(key), value, bound) for key, value, bound in zip(keys, values, bounds, strict=True)]


def sorted_row_in_python(keys: AbstractSet[bytes]) -> bytes:
    """Return record keys of 16 bytes, joined in ascending order."""
    return b"".join(sorted(keys))


def mark_cells_in_python(cells: bytearray, masks: bytes, keys: Iterable[bytes]) -> None:
    """Add keys to a Bloom filter: Python's hash of each selects a cell, and its first byte one of 256 masks."""
    size = len(cells)
    for number in map(hash, keys):
        cells[number % size] |= masks[number >> 56]


def native_or[F](name: str, in_python: F) -> F:
    """Return a function of the C module, or its equivalent if the module is missing or built from an older source."""
    return getattr(_native, name, in_python) if IS_NATIVE else in_python


unseal_each = native_or("unseal_each", decrypt_in_python)
sorted_row: Callable[[AbstractSet[bytes]], bytes] = native_or("sorted_row", sorted_row_in_python)
mark_cells: Callable[[bytearray, bytes, Iterable[bytes]], None] = native_or("mark_cells", mark_cells_in_python)
if IS_NATIVE:
    sha256_each = _native.sha256_each
    hmac_each = _native.hmac_each
    seal_each = _native.seal_each
    private_parts = _native.private_parts
else:
    sha256_each = sha256_in_python
    hmac_each = hmac_in_python
    seal_each = encrypt_in_python
