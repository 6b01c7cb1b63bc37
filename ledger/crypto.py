"""Hashes, keys and signatures: SHA-256 with a tag for each use, ECDSA on P-256.

A key signs a SHA-256 hash, such as the id of a transaction. An HSM gets this hash; WebCrypto in a browser gets the data
and computes the same hash itself. A signature is ``r || s``, 64 bytes. Only the form with a low ``s`` is valid, so that
each signature has one form. This program signs with the deterministic nonces of RFC 6979, but verifies signatures with
any nonce.

Source: docs/spec/protocol.md, "Hashes, keys, signatures".
"""

import hashlib
from collections.abc import Callable
from functools import lru_cache
from hashlib import sha256
from typing import Any

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import Prehashed, decode_dss_signature, encode_dss_signature

from ledger.codec import encode
from ledger.errors import BadSignature, ConfigError
from ledger.texts import Command, Text

ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The order n of P-256 (FIPS 186-5)."""
HALF_ORDER = ORDER // 2

HMAC_BLOCK_BYTES = 64
"""Block length of SHA-256."""

TAGS = (
    *("genesis", "tx", "header", "vote", "key", "hello", "record", "private", "state", "rules", "table", "schedule"),
    *("decision", "counted", "agreement", "award", "card", "notice"),
    *("number", "whereabouts", "usercard", "registration", "usual"),
    *("userstream", "useranswer", "userrecord", "jointcall", "anchor", "report"),
)
"""The uses of hashes. Each has its own tag, so that a hash made for one use is never valid for another."""

_PREFIX = {tag: b"ledgerd/" + tag.encode() + b"/1\x00" for tag in TAGS}
_STARTED = {tag: sha256(prefix) for tag, prefix in _PREFIX.items()}
_PREHASHED = ec.ECDSA(Prehashed(hashes.SHA256()))
_DETERMINISTIC = ec.ECDSA(Prehashed(hashes.SHA256()), deterministic_signing=True)


def tagged_hash(tag: str, data: bytes) -> bytes:
    """Return the hash of ``data`` for the use ``tag``: ``SHA-256("ledgerd/<tag>/1" || 00 || data)``.

    data: canonical MessagePack.
    """
    digest = _STARTED[tag].copy()
    digest.update(data)
    return digest.digest()


def tagged_preimage(tag: str, data: bytes) -> bytes:
    """Return the bytes whose SHA-256 is ``tagged_hash(tag, data)``, for WebCrypto, which hashes before it signs."""
    return _PREFIX[tag] + data


def hash_of(tag: str, value: Any) -> bytes:
    """Return the tagged hash of a protocol value, encoded as canonical MessagePack: ``H(tag, value)``."""
    return tagged_hash(tag, encode(value))


@lru_cache(maxsize=4096)
def key_id_of(public_key: bytes) -> bytes:
    """Return the 20-byte id of a compressed public key (33 bytes)."""
    return hash_of("key", public_key)[:20]


@lru_cache(maxsize=4096)
def _load_public_key(public_key: bytes) -> ec.EllipticCurvePublicKey:
    """Return the point of a compressed public key; cached, because decompressing a key is slow. Raises ValueError."""
    if len(public_key) != 33 or public_key[0] not in (2, 3):
        raise ValueError("invalid public key encoding")
    return ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), public_key)


def check_public_key(public_key: bytes, *, where: str = "public_key") -> None:
    """Raise BadSignature, with ``where``, unless ``public_key`` is a compressed point (33 bytes) on P-256."""
    try:
        _load_public_key(public_key)
    except ValueError:
        raise BadSignature(
            "invalid P-256 public key", where=where, expected="33 bytes starting with 02 or 03", actual=public_key
        ) from None


def is_valid_signature(public_key: bytes, digest: bytes, signature: bytes) -> bool:
    """Tell whether ``signature`` (64 bytes, low s) is by ``public_key`` over the 32-byte ``digest``."""
    r = int.from_bytes(signature[:32])
    s = int.from_bytes(signature[32:])
    if len(signature) != 64 or not (0 < r < ORDER and 0 < s <= HALF_ORDER):
        return False
    try:
        _load_public_key(public_key).verify(encode_dss_signature(r, s), digest, _PREHASHED)
    except InvalidSignature, ValueError:
        return False
    return True


def verify(public_key: bytes, digest: bytes, signature: bytes, *, where: str) -> None:
    """Raise BadSignature, with ``where``, unless ``signature`` is by ``public_key`` over ``digest``."""
    if not is_valid_signature(public_key, digest, signature):
        raise BadSignature(
            "invalid signature",
            where=where,
            expected=f"a 64-byte signature (r || s, low s) by key {key_id_of(public_key).hex()}",
            actual=signature,
        )


class PrivateKey:
    """A P-256 private key that signs 32-byte digests, such as the ids of blocks and transactions.

    Attributes:
        public_key: compressed point, 33 bytes.
        key_id: its 20-byte id.
    """

    is_external = False
    """Whether a device has the key. Its signatures then take time, are random, and may raise SignerUnavailable."""

    def __init__(self, key: ec.EllipticCurvePrivateKey) -> None:
        self._key = key
        self.public_key = key.public_key().public_bytes(
            serialization.Encoding.X962, serialization.PublicFormat.CompressedPoint
        )
        self.key_id = key_id_of(self.public_key)

    @classmethod
    def generate(cls) -> PrivateKey:
        """Return a fresh key from the operating system's randomness."""
        return cls(ec.generate_private_key(ec.SECP256R1()))

    @classmethod
    def from_seed(cls, seed: bytes) -> PrivateKey:
        """Return the key that follows from ``seed``, which must be as secret and as random as a key."""
        number = int.from_bytes(sha256(seed).digest()) % (ORDER - 1) + 1
        return cls(ec.derive_private_key(number, ec.SECP256R1()))

    @classmethod
    def from_pem(cls, data: bytes, *, where: str) -> PrivateKey:
        """Read an unencrypted PKCS #8 or SEC1 PEM key on P-256. Raises ConfigError naming ``where``."""
        try:
            key = serialization.load_pem_private_key(data, password=None)
        except ValueError, TypeError, UnsupportedAlgorithm:
            key = None
        if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
            raise ConfigError(
                "unsupported private key",
                where=where,
                expected="an unencrypted P-256 private key in PEM format",
                hint=Text("Generate a new key", Text(" with: ", Command("ledgerctl keygen FILE"))),
            )
        return cls(key)

    def to_pem(self) -> bytes:
        """Return the key as unencrypted PKCS #8 PEM; only the owner may have access to the file with it."""
        return self._key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )

    def sign(self, digest: bytes) -> bytes:
        """Return ``r || s`` (64 bytes, low s) over a 32-byte digest, with an RFC 6979 nonce."""
        r, s = decode_dss_signature(self._key.sign(digest, _DETERMINISTIC))
        s = min(s, ORDER - s)
        return r.to_bytes(32) + s.to_bytes(32)

    def derive_secret(self, digest: bytes) -> bytes:
        """Return 64 bytes that nobody else knows and that never change, for the purpose that ``digest`` names."""
        return self.sign(digest)

    def exchange(self, public_key: bytes) -> bytes:
        """Return the 32-byte secret that this key and another one have in common (ECDH).

        Use the secret only to derive keys from it, and never sign with a key that is used for this. Raises BadSignature
        for an invalid public key.
        """
        check_public_key(public_key)
        return self._key.exchange(ec.ECDH(), _load_public_key(public_key))


def hmac_sha256(key: bytes, data: bytes) -> bytes:
    """Return HMAC-SHA256 (RFC 2104). If many values have the same key, it takes half as long as ``hmac.digest``."""
    inner, outer = _start_hmac(key)
    inner = inner.copy()
    outer = outer.copy()
    inner.update(data)
    outer.update(inner.digest())
    return outer.digest()


def hmac_function(key: bytes, prefix: bytes = b"") -> Callable[[bytes], bytes]:
    """Return a function that computes the HMAC-SHA256 of ``prefix`` and its argument, for many values under one key."""
    inner, outer = _start_hmac(key)
    with_prefix = inner.copy()
    with_prefix.update(prefix)
    begin_inner = with_prefix.copy
    begin_outer = outer.copy

    def compute(data: bytes) -> bytes:
        first = begin_inner()
        second = begin_outer()
        first.update(data)
        second.update(first.digest())
        return second.digest()

    return compute


@lru_cache(maxsize=64)
def _start_hmac(key: bytes) -> tuple[hashlib._Hash, hashlib._Hash]:
    """Return the inner and outer hasher of RFC 2104, which have read the key."""
    block = (sha256(key).digest() if len(key) > HMAC_BLOCK_BYTES else key).ljust(HMAC_BLOCK_BYTES, b"\0")
    return sha256(bytes(byte ^ 0x36 for byte in block)), sha256(bytes(byte ^ 0x5C for byte in block))
