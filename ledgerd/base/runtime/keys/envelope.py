"""Encrypts and decrypts the contents of key files and secret files with a passphrase.

A private key becomes standard encrypted PKCS #8 (RFC 5958): PBES2 with PBKDF2-HMAC-SHA256 and AES-256-CBC (RFC 8018).
The envelope is built here because ``cryptography`` writes it with only 2,048 rounds and a new salt each time. The files
of a directory share one salt, so a service with hundreds of chains derives the key once. PBKDF2 is used because
``openssl`` refuses to read scrypt with enough memory to be stronger.

Any other secret has the same envelope under a label of its own. CBC does not detect damage, so the secret's SHA-256
follows it inside the envelope.

Source: docs/spec/file-formats.md, "Encrypted keys".
"""

import base64
import hashlib
import re
import secrets
from functools import lru_cache
from typing import Final, NamedTuple

from cryptography.exceptions import InternalError, UnsupportedAlgorithm
from cryptography.hazmat.primitives import padding, serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

ROUNDS: Final = 600_000
"""OWASP's figure for PBKDF2-HMAC-SHA256."""
SALT_BYTES: Final = 16
_BLOCK_BYTES: Final = 16
_DIGEST_BYTES: Final = 32
_ROUNDS_MAX: Final = 1 << 23
"""A damaged file must not keep a start waiting for hours."""
_KEY_LABEL: Final = b"ENCRYPTED PRIVATE KEY"
_SECRET_LABEL: Final = b"LEDGERD ENCRYPTED SECRET"
_PEM_BLOCK: Final = re.compile(
    rb"-----BEGIN (?P<label>(?:EC |RSA |ENCRYPTED )?PRIVATE KEY|LEDGERD ENCRYPTED SECRET)-----"
    rb"(?P<body>.*?)-----END (?P=label)-----(?:\r?\n)?",
    re.DOTALL,
)
_KEY_FAULTS: Final = (ValueError, TypeError, UnsupportedAlgorithm, InternalError)


class _Envelope(NamedTuple):
    salt: bytes
    rounds: int
    iv: bytes
    ciphertext: bytes


class Lock(NamedTuple):
    """A passphrase, and the salt that it is used with."""

    passphrase: bytes
    salt: bytes

    @classmethod
    def with_new_salt(cls, passphrase: bytes) -> Lock:
        """Return a lock for a new passphrase."""
        return cls(passphrase, secrets.token_bytes(SALT_BYTES))

    def __repr__(self) -> str:
        """Hide the passphrase from tracebacks and logs."""
        return f"Lock(salt={self.salt.hex()})"


def is_encrypted(data: bytes) -> bool:
    """Return whether a file's contents need a passphrase."""
    return any(map(_is_encrypted_block, _PEM_BLOCK.finditer(data)))


def is_encrypted_secret(data: bytes) -> bool:
    """Return whether a file's contents are the result of ``encrypt_secret``."""
    return any(block["label"] == _SECRET_LABEL for block in _PEM_BLOCK.finditer(data))


def has_plain_key(data: bytes) -> bool:
    """Return whether a file's contents include an unencrypted private key."""
    return not all(map(_is_encrypted_block, _PEM_BLOCK.finditer(data)))


def salt_of(data: bytes) -> bytes | None:
    """Return the salt of contents that this module has encrypted; None for others."""
    block = _PEM_BLOCK.search(data)
    envelope = None if block is None else _read_envelope(block)
    return None if envelope is None else envelope.salt


def encrypt_keys(data: bytes, lock: Lock) -> bytes:
    """Encrypt the plain private keys in a PEM file, and keep its comments and certificates. Raises ValueError."""

    def encrypt(block: re.Match[bytes]) -> bytes:
        if _is_encrypted_block(block):
            return block[0]
        try:
            key = serialization.load_pem_private_key(block[0], None)
        except _KEY_FAULTS:
            raise ValueError("invalid private key") from None
        return _seal(_KEY_LABEL, _to_pkcs8(key, serialization.Encoding.DER), lock)

    return _PEM_BLOCK.sub(encrypt, data)


def encrypt_secret(data: bytes, lock: Lock) -> bytes:
    """Encrypt the whole contents of a file."""
    return _seal(_SECRET_LABEL, data + hashlib.sha256(data).digest(), lock)


def decrypt(data: bytes, passphrase: bytes) -> bytes | None:
    """Return a file's plain contents; None if the passphrase is wrong or the file is damaged."""
    plain = b""
    position = 0
    for block in filter(_is_encrypted_block, _PEM_BLOCK.finditer(data)):
        try:
            if block["label"] == _SECRET_LABEL:
                return _decrypt_secret(block, passphrase)
            plain += data[position : block.start()] + _decrypt_key(block, passphrase)
        except _KEY_FAULTS:
            return None
        position = block.end()
    return plain + data[position:]


def _is_encrypted_block(block: re.Match[bytes]) -> bool:
    # OpenSSL's traditional format marks encryption in a header.
    return block["label"] in {_KEY_LABEL, _SECRET_LABEL} or b"Proc-Type: 4,ENCRYPTED" in block["body"]


def _decrypt_secret(block: re.Match[bytes], passphrase: bytes) -> bytes:
    envelope = _read_envelope(block)
    if envelope is None:
        raise ValueError("invalid envelope")
    plain = _open(envelope, passphrase)
    secret = plain[:-_DIGEST_BYTES]
    if hashlib.sha256(secret).digest() != plain[-_DIGEST_BYTES:]:
        raise ValueError("wrong digest")
    return secret


def _decrypt_key(block: re.Match[bytes], passphrase: bytes) -> bytes:
    envelope = _read_envelope(block)
    if envelope is None:
        key = serialization.load_pem_private_key(block[0], passphrase)
    else:
        key = serialization.load_der_private_key(_open(envelope, passphrase), None)
    return _to_pkcs8(key, serialization.Encoding.PEM)


def _to_pkcs8(key: PrivateKeyTypes, encoding: serialization.Encoding) -> bytes:
    return key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


@lru_cache(maxsize=32)
def _derive_key(passphrase: bytes, salt: bytes, rounds: int) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", passphrase, salt, rounds)


def _seal(label: bytes, plain: bytes, lock: Lock) -> bytes:
    """Return a PEM block with an ``EncryptedPrivateKeyInfo``."""
    from asn1crypto import core, keys, pem

    iv = secrets.token_bytes(_BLOCK_BYTES)
    padder = padding.PKCS7(8 * _BLOCK_BYTES).padder()
    encryptor = Cipher(algorithms.AES(_derive_key(lock.passphrase, lock.salt, ROUNDS)), modes.CBC(iv)).encryptor()
    ciphertext = encryptor.update(padder.update(plain) + padder.finalize()) + encryptor.finalize()
    pbkdf2 = {
        "salt": {"specified": lock.salt},
        "iteration_count": ROUNDS,
        "prf": {"algorithm": "sha256", "parameters": core.Null()},
    }
    pbes2 = {
        "key_derivation_func": {"algorithm": "pbkdf2", "parameters": pbkdf2},
        "encryption_scheme": {"algorithm": "aes256_cbc", "parameters": iv},
    }
    info = {"encryption_algorithm": {"algorithm": "pbes2", "parameters": pbes2}, "encrypted_data": ciphertext}
    return bytes(pem.armor(label.decode(), keys.EncryptedPrivateKeyInfo(info).dump()))


def _read_envelope(block: re.Match[bytes]) -> _Envelope | None:
    """Return what ``_seal`` has written; None for other forms, which go to ``cryptography``."""
    if not _is_encrypted_block(block):
        return None
    from asn1crypto import keys

    try:
        info = keys.EncryptedPrivateKeyInfo.load(base64.b64decode(block["body"]))
        method = info["encryption_algorithm"]
        form = method.kdf, method.kdf_hmac, method.encryption_cipher, method.encryption_mode, method.key_length
        envelope = _Envelope(
            method.kdf_salt, method.kdf_iterations, method.encryption_iv, info["encrypted_data"].native
        )
    except ValueError, TypeError, KeyError, AttributeError:
        return None
    is_ours = form == ("pbkdf2", "sha256", "aes", "cbc", 32) and len(envelope.salt) == SALT_BYTES
    return envelope if is_ours and 0 < envelope.rounds < _ROUNDS_MAX else None


def _open(envelope: _Envelope, passphrase: bytes) -> bytes:
    """Return the plain text of an envelope. Raises ValueError for most wrong passphrases, but not for all."""
    key = _derive_key(passphrase, envelope.salt, envelope.rounds)
    decryptor = Cipher(algorithms.AES(key), modes.CBC(envelope.iv)).decryptor()
    unpadder = padding.PKCS7(8 * _BLOCK_BYTES).unpadder()
    return unpadder.update(decryptor.update(envelope.ciphertext) + decryptor.finalize()) + unpadder.finalize()
