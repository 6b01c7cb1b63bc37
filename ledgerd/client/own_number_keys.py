"""The keys and signatures of users of phone numbers, and the private fields of their calls.

Source: docs/spec/protocol.md, "Registrations" and "What users say of calls".
"""

import os
import secrets
from base64 import b64encode
from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import Prehashed, decode_dss_signature
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledgerd.client.encoding import CURVE_ORDER, hash_of
from ledgerd.client.errors import WrongArgument
from ledgerd.client.genesis import Source, read_source
from ledgerd.client.json_structs import HEX, protocol_values
from ledgerd.client.receipt_file import PRIVATE_FIELDS, with_revealed

SALT_BYTES: Final = 32
NONCE_BYTES: Final = 12


class NumberCertificate(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A carrier's signed statement that a phone number belongs to the user with a certain key.

    ``ledgerctl numbers certificate`` prints it.
    """

    number: Annotated[str, HEX]
    public_key: Annotated[str, HEX]
    until_ms: int
    key_id: Annotated[str, HEX]
    signature: Annotated[str, HEX]


class UserKey:
    """The P-256 key with which the user of a phone number signs registrations and calls."""

    def __init__(self, key: ec.EllipticCurvePrivateKey) -> None:
        self._key = key
        points = serialization.Encoding.X962, serialization.PublicFormat.CompressedPoint
        self.public_key = key.public_key().public_bytes(*points)

    @classmethod
    def read(cls, source: Source) -> UserKey:
        """Read a PEM file. Raises WrongArgument."""
        try:
            key = serialization.load_pem_private_key(read_source(source, "key"), None)
        except ValueError, TypeError:
            key = None
        if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
            raise WrongArgument("invalid key", where="key", expected="an unencrypted P-256 private key in PEM format")
        return cls(key)

    @classmethod
    def make(cls, path: Path) -> UserKey:
        """Create a key in a new file that only its owner can read. Raises WrongArgument if the file exists."""
        user_key = cls(ec.generate_private_key(ec.SECP256R1()))
        form = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        data = user_key._key.private_bytes(serialization.Encoding.PEM, *form)
        try:
            with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                file.write(data)
        except OSError as error:
            raise WrongArgument(f"cannot write the file: {error.strerror}", where=f"key {path}") from None
        return user_key

    def sign(self, tag: str, value: Any) -> str:
        """Sign the protocol's hash ``H(tag, value)``; return the signature in hex."""
        digest = hash_of(tag, value)
        r, s = decode_dss_signature(self._key.sign(digest, ec.ECDSA(Prehashed(hashes.SHA256()))))
        return (r.to_bytes(32) + min(s, CURVE_ORDER - s).to_bytes(32)).hex()


def read_certificate(source: Source, number: bytes, key: UserKey) -> NumberCertificate:
    """Read a number certificate. Raises WrongArgument if it is for another number or key."""
    where = "certificate"
    try:
        certificate = msgspec.json.decode(read_source(source, where), type=NumberCertificate)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        expected = "the output of ledgerctl numbers certificate"
        raise WrongArgument("invalid number certificate", where=where, expected=expected) from None
    if certificate.public_key != key.public_key.hex():
        raise WrongArgument(
            "the certificate is for a different key",
            where=where,
            expected=key.public_key.hex(),
            actual=certificate.public_key,
        )
    if certificate.number != number.hex():
        raise WrongArgument(
            "the certificate is for a different number or chain",
            where=where,
            expected=number,
            actual=certificate.number,
        )
    return certificate


def hash_number(chain_id: bytes, digits: str) -> bytes:
    """Return the hash that stands for a phone number in certificates and signatures."""
    return hash_of("number", [chain_id, digits])[:16]


def sign_registration(
    chain_id: bytes,
    digits: str,
    address: str,
    certificate: NumberCertificate,
    key: UserKey,
    *,
    from_ms: int,
    until_ms: int,
    member_id: str | None = None,
) -> dict[str, Any]:
    """Return the signed registration of a user's SIP address.

    member_id: the carrier for which the registration is valid; None: any.
    """
    nonce = secrets.token_bytes(NONCE_BYTES)
    place = nonce + AESGCM(hash_of("whereabouts", [chain_id, digits])).encrypt(nonce, address.encode(), None)
    signed = [chain_id, bytes.fromhex(certificate.number), place, from_ms, until_ms, protocol_values(certificate)]
    if member_id is not None:
        signed.append(member_id)
    return {
        "number": certificate.number,
        "place": place.hex(),
        "from_ms": from_ms,
        "until_ms": until_ms,
        "card": msgspec.to_builtins(certificate),
        "signature": key.sign("registration", signed),
    }


# -- the private part ----------------------------------------------------------------------------------------------


class PrivatePart:
    """The salted private fields of a record. With them, anyone can prove who took part in the call."""

    def __init__(self, values: dict[str, str]) -> None:
        self.fields = {name: (secrets.token_hex(SALT_BYTES), values.get(name, "")) for name in PRIVATE_FIELDS}
        self._leaves = [
            hash_of("private", [name, bytes.fromhex(salt), value.encode()])
            for name, (salt, value) in self.fields.items()
        ]

    @property
    def commitment(self) -> str:
        """Return the hash over all private fields in hex, which the record has as ``party_commitment``."""
        return _merkle_root(self._leaves).hex()

    def revealed(self, names: Sequence[str]) -> list[dict[str, str]]:
        """Return the named private fields in the form that receipts have, each with its proof."""
        return [
            {"name": name, "value": value, "salt": salt, "path": b64encode(b"".join(_path(self._leaves, at))).decode()}
            for at, (name, (salt, value)) in enumerate(self.fields.items())
            if name in names
        ]

    def add_to_receipt(self, receipt: bytes) -> bytes:
        """Return the record's receipt after adding all private fields that are not empty."""
        return with_revealed(receipt, self.revealed([name for name, (_, value) in self.fields.items() if value]))


def _split_index(leaves: Sequence[bytes]) -> int:
    """Return how many leaves are in the left half of a Merkle tree: the largest power of two below their number."""
    return 1 << ((len(leaves) - 1).bit_length() - 1)


def _merkle_root(leaves: Sequence[bytes]) -> bytes:
    if len(leaves) == 1:
        return sha256(b"\0" + leaves[0]).digest()
    at = _split_index(leaves)
    return sha256(b"\1" + _merkle_root(leaves[:at]) + _merkle_root(leaves[at:])).digest()


def _path(leaves: Sequence[bytes], index: int) -> list[bytes]:
    """Return the hashes that prove that a leaf is in the Merkle tree (its inclusion proof)."""
    if len(leaves) == 1:
        return []
    at = _split_index(leaves)
    if index < at:
        return [*_path(leaves[:at], index), _merkle_root(leaves[at:])]
    return [*_path(leaves[at:], index - at), _merkle_root(leaves[:at])]
