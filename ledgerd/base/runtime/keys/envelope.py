"""Encrypts and decrypts the contents of key files and secret files with a passphrase.

A private key becomes standard encrypted PKCS #8 (RFC 5958): PBES2 with PBKDF2-HMAC-SHA256 and AES-256-CBC (RFC 8018).
The envelope is built here because ``cryptography`` writes it with only 2,048 rounds and a new salt each time. The files
of a directory share one salt, so a service with hundreds of chains derives the key once. PBKDF2 is used because
``openssl`` refuses to read scrypt with enough memory to be stronger.

Any other secret has the same envelope under a label of its own. CBC does not detect damage, so the secret's SHA-256
follows it inside the envelope.

Source: docs/reference/stored-data.md, "Encrypted keys".
"""

from __future__ import annotations

import base64
import binascii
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
_KEY_LABEL: Final = b"ENCRYPTED PRIVATE KEY"
_SECRET_LABEL: Final = b"LEDGERD ENCRYPTED SECRET"
_PEM_BLOCK: Final = re.compile(
    rb"-----BEGIN (?P<label>(?:EC |RSA |ENCRYPTED )?PRIVATE KEY|LEDGERD ENCRYPTED SECRET)-----"
    rb"(?P<body>.*?)-----END (?P=label)-----(?:\r?\n)?",
    re.DOTALL,
)
_INTEGER: Final = 0x02
_OCTETS: Final = 0x04
_SEQUENCE: Final = 0x30
_PBES2: Final = bytes.fromhex("06092a864886f70d01050d")
_PBKDF2: Final = bytes.fromhex("06092a864886f70d01050c")
_HMAC_SHA256: Final = bytes.fromhex("300c06082a864886f70d02090500")
_AES_256_CBC: Final = bytes.fromhex("060960864801650304012a")
_PARAMETERS: Final = re.compile(
    re.escape(_PBKDF2) + rb"\x30.\x04\x10(?P<salt>.{16})\x02\x03(?P<rounds>[\x00-\x7f]..)"
    + re.escape(_HMAC_SHA256) + rb"\x30." + re.escape(_AES_256_CBC) + rb"\x04\x10(?P<iv>.{16})"
    rb"\x04(?:[\x00-\x7f]|\x81.|\x82..|\x83...|\x84....)(?P<ciphertext>.+)",
    re.DOTALL,
)  # fmt: skip
"""Matches what ``_seal`` writes. Keys in other forms, such as those of ``openssl``, go to ``cryptography``."""
_KEY_FAULTS: Final = (ValueError, TypeError, UnsupportedAlgorithm, InternalError)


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
    parameters = None if block is None else _parameters_of(block)
    return None if parameters is None else parameters["salt"]


def encrypt_keys(data: bytes, lock: Lock) -> bytes:
    """Encrypt the plain private keys in a PEM file, and keep its comments and certificates. Raises ValueError."""

    def encrypt(block: re.Match[bytes]) -> bytes:
        if _is_encrypted_block(block):
            return block[0]
        try:
            key = serialization.load_pem_private_key(block[0], None)
        except _KEY_FAULTS:
            raise ValueError("invalid private key") from None
        return _to_pem(_KEY_LABEL, _seal(_to_pkcs8(key, serialization.Encoding.DER), lock))

    return _PEM_BLOCK.sub(encrypt, data)


def encrypt_secret(data: bytes, lock: Lock) -> bytes:
    """Encrypt the whole contents of a file."""
    return _to_pem(_SECRET_LABEL, _seal(data + hashlib.sha256(data).digest(), lock))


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
    parameters = _parameters_of(block)
    if parameters is None:
        raise ValueError("invalid envelope")
    plain = _open(parameters, passphrase)
    secret = plain[:-_DIGEST_BYTES]
    if hashlib.sha256(secret).digest() != plain[-_DIGEST_BYTES:]:
        raise ValueError("wrong digest")
    return secret


def _decrypt_key(block: re.Match[bytes], passphrase: bytes) -> bytes:
    parameters = _parameters_of(block)
    if parameters is None:
        key = serialization.load_pem_private_key(block[0], passphrase)
    else:
        key = serialization.load_der_private_key(_open(parameters, passphrase), None)
    return _to_pkcs8(key, serialization.Encoding.PEM)


def _to_pkcs8(key: PrivateKeyTypes, encoding: serialization.Encoding) -> bytes:
    return key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


def _parameters_of(block: re.Match[bytes]) -> re.Match[bytes] | None:
    try:
        return _PARAMETERS.search(base64.b64decode(block["body"]))
    except binascii.Error:
        return None


@lru_cache(maxsize=32)
def _derive_key(passphrase: bytes, salt: bytes, rounds: int) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", passphrase, salt, rounds)


def _seal(plain: bytes, lock: Lock) -> bytes:
    """Return the DER of an ``EncryptedPrivateKeyInfo``."""
    iv = secrets.token_bytes(_BLOCK_BYTES)
    padder = padding.PKCS7(8 * _BLOCK_BYTES).padder()
    encryptor = Cipher(algorithms.AES(_derive_key(lock.passphrase, lock.salt, ROUNDS)), modes.CBC(iv)).encryptor()
    ciphertext = encryptor.update(padder.update(plain) + padder.finalize()) + encryptor.finalize()
    pbkdf2 = _der(_SEQUENCE, _der(_OCTETS, lock.salt), _der(_INTEGER, ROUNDS.to_bytes(3)), _HMAC_SHA256)
    pbes2 = _der(_SEQUENCE, _der(_SEQUENCE, _PBKDF2, pbkdf2), _der(_SEQUENCE, _AES_256_CBC, _der(_OCTETS, iv)))
    return _der(_SEQUENCE, _der(_SEQUENCE, _PBES2, pbes2), _der(_OCTETS, ciphertext))


def _open(parameters: re.Match[bytes], passphrase: bytes) -> bytes:
    """Return the plain text of an envelope. Raises ValueError for most wrong passphrases, but not for all."""
    key = _derive_key(passphrase, parameters["salt"], int.from_bytes(parameters["rounds"]))
    decryptor = Cipher(algorithms.AES(key), modes.CBC(parameters["iv"])).decryptor()
    unpadder = padding.PKCS7(8 * _BLOCK_BYTES).unpadder()
    return unpadder.update(decryptor.update(parameters["ciphertext"]) + decryptor.finalize()) + unpadder.finalize()


def _der(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    if len(content) < 0x80:
        return bytes([tag, len(content)]) + content
    length = len(content).to_bytes((len(content).bit_length() + 7) // 8)
    return bytes([tag, 0x80 + len(length)]) + length + content


def _to_pem(label: bytes, der: bytes) -> bytes:
    text = base64.b64encode(der)
    lines = [text[start : start + 64] for start in range(0, len(text), 64)]
    return b"\n".join([b"-----BEGIN " + label + b"-----", *lines, b"-----END " + label + b"-----", b""])
