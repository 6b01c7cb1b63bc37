"""Writes and reads the files of an account's journal piece by piece, so that they need not fit into memory.

A file is a nonce, followed by AES-256-GCM with the file's name as associated data. Its only tag is at the end, so a
reader makes two passes: the first authenticates the file, and the second yields pieces that equal those of the first.
"""

import io
import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import disk_errors, replacing_file, store_error_of
from ledgerd.carrier.billing.link_keys import NONCE_BYTES

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

RESTORE_HINT: Final = "Restore the directory from a backup"
PIECE_BYTES: Final = 1 << 20
_TAG_BYTES: Final = 16

Write = Callable[[bytes], object]


@contextmanager
def encrypting(path: Path, key: bytes) -> Iterator[Write]:
    """Yield a function that appends to a file, which exists only once the block has ended. Raises StoreError."""
    nonce = secrets.token_bytes(NONCE_BYTES)
    encryptor = Cipher(algorithms.AES(key), modes.GCM(nonce)).encryptor()
    encryptor.authenticate_additional_data(path.name.encode())
    with disk_errors(path), replacing_file(path) as file:
        file.write(nonce)
        yield lambda data: file.write(encryptor.update(data))
        file.write(encryptor.finalize() + encryptor.tag)


def hash_contents(path: Path, key: bytes) -> str:
    """Return the SHA-256 of a decrypted file. Raises StoreError."""
    digest = sha256()
    for piece in _decrypt(path, key):
        digest.update(piece)
    return digest.hexdigest()


class AuthenticatedFile(io.RawIOBase):
    """The decrypted contents of a file. Opening and reading raise StoreError."""

    def __init__(self, path: Path, key: bytes) -> None:
        self._path = path
        self._digests = iter([sha256(piece).digest() for piece in _decrypt(path, key)])
        self._pieces = _decrypt(path, key)
        self._unread = memoryview(b"")

    def readable(self) -> bool:
        """Return True."""
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
        """Fill the beginning of a buffer, and return the number of bytes; 0 at the end of the file."""
        if not self._unread and (digest := next(self._digests, None)) is not None:
            piece = next(self._pieces, b"")
            if sha256(piece).digest() != digest:
                raise _damaged(self._path)
            self._unread = memoryview(piece)
        target = memoryview(buffer)
        size = min(len(target), len(self._unread))
        target[:size] = self._unread[:size]
        self._unread = self._unread[size:]
        return size


@contextmanager
def reading_errors(path: Path) -> Iterator[None]:
    """Turn a failure to read or decrypt a file into a StoreError."""
    try:
        yield
    except FileNotFoundError, InvalidTag, ValueError:
        raise _damaged(path) from None
    except OSError as error:
        raise store_error_of(error, path) from None


def _decrypt(path: Path, key: bytes) -> Iterator[bytes]:
    """Yield the pieces of a file. They are authentic only if the iteration ends without a StoreError."""
    with reading_errors(path), path.open("rb") as file:
        size = os.fstat(file.fileno()).st_size - NONCE_BYTES - _TAG_BYTES
        decryptor = Cipher(algorithms.AES(key), modes.GCM(file.read(NONCE_BYTES))).decryptor()
        decryptor.authenticate_additional_data(path.name.encode())
        for remaining in range(size, 0, -PIECE_BYTES):
            yield decryptor.update(file.read(min(remaining, PIECE_BYTES)))
        decryptor.finalize_with_tag(file.read(_TAG_BYTES))


def _damaged(path: Path) -> StoreDamaged:
    return StoreDamaged("a file of the account is missing or damaged", where=str(path), hint=RESTORE_HINT)
